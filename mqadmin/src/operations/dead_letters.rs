//! Sends dead letters to their group again, or discards them.

use std::ops::Range;

use indicatif::ProgressBar;
use minimq_client::Delivery;
use minimq_protocol::name;

use crate::connection::context::Context;
use crate::failure::Failure;
use crate::queries::answers::is_foreign;
use crate::queries::dead_letters::{DeadLetters, Pile, Selection};
use crate::queries::one_queue::message_at;

/// Dead letters in one request.
const BATCH: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handling {
    Replay,
    Discard,
}

pub(crate) struct Handled {
    pub(crate) count: i64,
    pub(crate) left: i64,
    pub(crate) missing: Vec<String>,
}

pub(crate) async fn handle(
    cx: &Context,
    group: &str,
    selection: &Selection,
    handling: Handling,
) -> Result<Handled, Failure> {
    cx.expect_sets_of(&name::dlq_topic(group)).await?;
    // Letters that fail again meanwhile are not among these, so a replay ends.
    let all = DeadLetters::of(cx, group).await?;
    let (bar, mut count, mut failures) = (all.bar(), 0, Vec::new());
    for pile in &all.piles {
        let done = handle_pile(cx, pile, (group, selection, handling), &bar, &mut count);
        failures.extend(done.await.err().map(|failure| (&pile.addr, failure)));
    }
    drop(bar);
    if let Some((_, failure)) = failures.pop_if(|_| count == 0) {
        return Err(failure);
    }
    let is_planned = !cx.admin.planned().is_empty();
    if count == 0 && !is_planned && !selection.is_all() && all.missing.is_empty() {
        return Err(all.none_matches(group));
    }
    let left = all.count() - count;

    let failures = failures.iter().map(|(addr, failure)| {
        format!(
            "{}; the same command handles the rest",
            failure.describe_at(addr)
        )
    });
    let missing = failures.chain(all.missing.iter().cloned()).collect();
    Ok(Handled {
        count,
        left,
        missing,
    })
}

/// Adds to `count` as it goes, so that it is right after an error too.
async fn handle_pile(
    cx: &Context,
    pile: &Pile,
    (group, selection, handling): (&str, &Selection, Handling),
    bar: &ProgressBar,
    count: &mut i64,
) -> Result<(), Failure> {
    let (admin, addr) = (&cx.admin, &pile.addr);
    let mut send = async |offsets: &[Range<i64>]| {
        *count += match handling {
            _ if offsets.is_empty() => 0,
            Handling::Replay => admin.replay_dead_letters(addr, group, offsets).await?,
            Handling::Discard => admin.discard_dead_letters(addr, group, offsets).await?,
        };
        Ok::<(), Failure>(())
    };
    // These need not be read, so damaged ones go too.
    if handling == Handling::Discard && selection.is_all() {
        for offsets in pile.open.chunks(BATCH) {
            send(offsets).await?;
        }
        bar.inc(pile.count() as u64);
        return Ok(());
    }
    let (mut batch, mut size) = (Vec::<Range<i64>>::new(), 0);
    pile.walk(cx, selection, bar, async |message| {
        let offset = message.queue_offset();
        match batch.last_mut() {
            Some(last) if last.end == offset => last.end += 1,
            _ => batch.push(offset..offset + 1),
        }
        size += 1;
        if size % BATCH == 0 {
            send(&std::mem::take(&mut batch)).await?;
        }
        Ok(true)
    })
    .await?;
    send(&batch).await
}

/// Sends one dead letter to its group again, even if it was handled before. From then on it does not count.
pub(crate) async fn send_again(
    cx: &Context,
    group: &str,
    letter: &Delivery,
) -> Result<(), Failure> {
    let offset = letter.queue_offset();
    // The address in the message may be that of a former master.
    for pile in DeadLetters::of(cx, group).await?.piles {
        if !pile.open.iter().any(|one| one.contains(&offset)) {
            continue;
        }
        let there = message_at(cx, &pile.queue, offset).await?;
        if there.is_some_and(|one| one.offset_id() == letter.offset_id()) {
            let one = offset..offset + 1;
            let sent = cx
                .admin
                .replay_dead_letters(&pile.addr, group, std::slice::from_ref(&one));
            match sent.await {
                Err(error) if is_foreign(&error) => break,
                other => return Ok(other.map(drop)?),
            }
        }
    }
    Ok(cx.admin.deliver_again(group, letter).await?)
}
