//! Replays or discards a consumer group's dead letters, in batches at each broker.

use std::ops::Range;

use indicatif::ProgressBar;
use minimq_client::Delivery;
use minimq_journal::moved_from;
use minimq_protocol::name;

use crate::connection::context::Context;
use crate::failure::Failure;
use crate::queries::answers::is_unsupported_request;
use crate::queries::dead_letters::{DeadLetterQueue, DeadLetters, Selection};
use crate::queries::one_queue::message_at;

/// Maximum number of dead letters, or of offset ranges, in one request.
const BATCH_SIZE: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DeadLetterAction {
    Replay,
    Discard,
}

pub struct DeadLetterOutcome {
    pub count: i64,
    pub remaining: i64,
    pub failures: Vec<String>,
}

pub async fn handle(
    cx: &Context,
    group: &str,
    selection: &Selection,
    action: DeadLetterAction,
) -> Result<DeadLetterOutcome, Failure> {
    cx.record_unreached_sets_of_topic(&name::dlq_topic(group))
        .await?;
    let dead_letters = DeadLetters::fetch(cx, group).await?;
    let (progress, mut count, mut failures) = (dead_letters.progress_bar(), 0, Vec::new());
    for dlq in &dead_letters.queues {
        let handling = handle_queue(cx, dlq, (group, selection, action), &progress, &mut count);
        failures.extend(handling.await.err().map(|failure| (&dlq.addr, failure)));
    }
    drop(progress);
    // If no letter was handled, the last failure becomes the error of the whole operation.
    if let Some((_, failure)) = failures.pop_if(|_| count == 0) {
        return Err(failure);
    }
    // Fail if the selection matched nothing although all brokers were read. In a dry run `count` is always 0, so a
    // planned request is the only sign of a match.
    let dry_run_has_matches = !cx.admin.planned().is_empty();
    if count == 0 && !dry_run_has_matches && !selection.is_all() && dead_letters.failures.is_empty()
    {
        return Err(dead_letters.no_match_error(group));
    }
    let remaining = (dead_letters.count() - count).max(0);

    let failures = failures.iter().map(|(addr, failure)| {
        format!(
            "{}; the same command handles the rest",
            failure.describe_at(addr)
        )
    });
    let failures = failures
        .chain(dead_letters.failures.iter().cloned())
        .collect();
    Ok(DeadLetterOutcome {
        count,
        remaining,
        failures,
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Over the letters that were listed at the start.
    First,
    /// Over the letters that the broker has moved to the end of the queue since. It leaves out new letters, so that a
    /// replay ends even if replayed messages fail again meanwhile.
    Moved,
}

/// Handles the selected dead letters at one broker.
async fn handle_queue(
    cx: &Context,
    dlq: &DeadLetterQueue,
    task @ (group, ..): (&str, &Selection, DeadLetterAction),
    progress: &ProgressBar,
    count: &mut i64,
) -> Result<(), Failure> {
    if dlq.unhandled.is_empty() {
        return Ok(());
    }
    handle_pass(cx, dlq, task, Pass::First, progress, count).await?;
    let mut added = dlq.added_letters(cx, group).await?;
    loop {
        let count_before = *count;
        handle_pass(cx, &added, task, Pass::Moved, progress, count).await?;
        if *count == count_before {
            return Ok(());
        }
        added = added.added_letters(cx, group).await?;
    }
}

/// Adds to `count` after each batch, so that the count is right after an error too.
async fn handle_pass(
    cx: &Context,
    dlq: &DeadLetterQueue,
    (group, selection, action): (&str, &Selection, DeadLetterAction),
    pass: Pass,
    progress: &ProgressBar,
    count: &mut i64,
) -> Result<(), Failure> {
    let (admin, addr) = (&cx.admin, &dlq.addr);
    let mut handle_batch = async |offsets: &[Range<i64>]| {
        *count += match action {
            _ if offsets.is_empty() => 0,
            DeadLetterAction::Replay => admin.replay_dead_letters(addr, group, offsets).await?,
            DeadLetterAction::Discard => admin.discard_dead_letters(addr, group, offsets).await?,
        };
        Ok::<(), Failure>(())
    };
    // Discarding everything needs no reads, so damaged messages are discarded too.
    if action == DeadLetterAction::Discard && selection.is_all() && pass == Pass::First {
        for offsets in dlq.unhandled.chunks(BATCH_SIZE) {
            handle_batch(offsets).await?;
        }
        progress.inc(dlq.count() as u64);
        return Ok(());
    }
    let (mut batch, mut letter_count) = (Vec::<Range<i64>>::new(), 0);
    dlq.scan(cx, selection, progress, async |message| {
        if pass == Pass::Moved && moved_from(message.record()).is_none() {
            return Ok(true);
        }
        let offset = message.queue_offset();
        match batch.last_mut() {
            Some(last) if last.end == offset => last.end += 1,
            _ => batch.push(offset..offset + 1),
        }
        letter_count += 1;
        if letter_count % BATCH_SIZE == 0 {
            handle_batch(&std::mem::take(&mut batch)).await?;
        }
        Ok(true)
    })
    .await?;
    handle_batch(&batch).await
}

/// Sends one dead letter to its group again, even if it was replayed or discarded before. Afterwards it counts as
/// handled.
pub async fn send_again(cx: &Context, group: &str, letter: &Delivery) -> Result<(), Failure> {
    let offset = letter.queue_offset();
    // Search the brokers for the message, because the address stored in it may be that of a former master.
    for dlq in DeadLetters::fetch(cx, group).await?.queues {
        if !dlq.unhandled.iter().any(|range| range.contains(&offset)) {
            continue;
        }
        let stored = message_at(cx, &dlq.queue, offset).await?;
        if stored.is_some_and(|message| message.offset_id() == letter.offset_id()) {
            let range = offset..offset + 1;
            let replay =
                cx.admin
                    .replay_dead_letters(&dlq.addr, group, std::slice::from_ref(&range));
            match replay.await {
                Err(error) if is_unsupported_request(&error) => break,
                other => return Ok(other.map(drop)?),
            }
        }
    }
    // The letter was handled before, or its broker does not support replays.
    Ok(cx.admin.deliver_again(group, letter).await?)
}
