//! Dead letters: lists those that are not handled, sends them to their group again, or discards them. Brokers remember which are
//! handled.

use minimq_client::Delivery;
use minimq_protocol::name;
use serde_json::json;

use crate::columns::{Column, same, shown};
use crate::command::{CommandSpec, Kind, Opt, Outcome, long, optional, required};
use crate::context::Context;
use crate::failure::Failure;
use crate::queries::answers::is_foreign;
use crate::queries::dead_letters::{
    BEGIN, DeadLetters, END, Handling, ID, KEY, Letter, MOST_LISTED, Selection, TAG, counts, handle,
};
use crate::reach::Needs;
use crate::report::Report;
use crate::text;

/// Most characters of an error in a table.
const ERROR_WIDTH: usize = 120;

const GROUP: Opt = required('g', "group", "The consumer group");
const ALL: Opt = long("all", Kind::Flag, "All of them, instead of a selection");

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "deadLetterList",
        about: "List the dead letters that are not handled, with error and attempts",
        example: "deadLetterList -g billing --begin -2h",
        options: &[
            optional(
                'g',
                "group",
                "The consumer group; without it, how many each group has",
            ),
            BEGIN,
            END,
            TAG,
            KEY,
            ID,
            long("max", Kind::Default("100"), "Most dead letters"),
        ],
        danger: None,
        run: |cx| Box::pin(list(cx)),
    },
    CommandSpec {
        name: "deadLetterReplay",
        about: "Send dead letters to their group again",
        example: "deadLetterReplay -g billing --all",
        options: &[GROUP, BEGIN, END, TAG, KEY, ID, ALL],
        danger: Some("delivers dead letters to the group again"),
        run: |cx| Box::pin(handle(cx, Handling::Replay)),
    },
    CommandSpec {
        name: "deadLetterDiscard",
        about: "Give up on dead letters, so that they no longer count",
        example: "deadLetterDiscard -g billing -k order-17",
        options: &[GROUP, BEGIN, END, TAG, KEY, ID, ALL],
        danger: Some("takes dead letters off the list without delivering them"),
        run: |cx| Box::pin(handle(cx, Handling::Discard)),
    },
];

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
        let there = cx.admin.pull(&pile.queue, "*", offset, 1).await?.messages;
        if there
            .iter()
            .any(|one| one.offset_id() == letter.offset_id())
        {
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

const COLUMNS: &[Column<Letter>] = &[
    ("#Since", "stored", |one| {
        shown(one.stored_ms, text::time_or_na(one.stored_ms))
    }),
    ("#Message ID", "id", |one| {
        shown(&*one.id, text::one_line(&one.id, usize::MAX))
    }),
    ("#Topic", "topic", |one| {
        shown(&*one.topic, text::one_line(&one.topic, usize::MAX))
    }),
    ("#Tags", "tags", |one| {
        let tag = one.tag.as_deref();
        shown(tag, text::one_line(tag.unwrap_or_default(), usize::MAX))
    }),
    ("#Keys", "keys", |one| {
        let keys = text::one_line(&one.keys.join(" "), usize::MAX);
        shown(one.keys.clone(), keys)
    }),
    ("#Attempts", "attempts", |one| same(one.attempts)),
    ("#Error", "error", |one| {
        let error = one.error.as_deref();
        shown(error, text::one_line(error.unwrap_or("-"), ERROR_WIDTH))
    }),
    ("", "broker", |one| same(&*one.broker)),
    ("", "queueOffset", |one| same(one.offset)),
    ("", "offsetId", |one| same(&*one.offset_id)),
];

async fn list(cx: &Context) -> Outcome {
    let (selection, max) = (Selection::of(cx)?, cx.number_in("max", 1..=MOST_LISTED)?);
    let Some(group) = cx.optional("group") else {
        if !selection.is_all() || cx.was_given("max") {
            let why = "a selection and --max need a group: give it with -g";
            return Err(Failure::Usage(why.to_owned()));
        }
        cx.expect_all_sets(Needs::AnyMember).await?;
        let (counts, missing) = counts(cx).await?;
        let columns: &[Column<(String, i64)>] = &[
            ("#Group", "group", |(group, _)| same(&**group)),
            ("#Dead Letters", "count", |(_, count)| same(*count)),
        ];
        return Ok(Report::default().columns(&counts, columns).missing(missing));
    };
    cx.expect_sets_of(&name::dlq_topic(group)).await?;
    let all = DeadLetters::of(cx, group).await?;
    let mut letters = all.oldest(cx, &selection, max + 1, &all.bar()).await?;
    let (total, more) = (all.count(), letters.len() > max);
    letters.truncate(max);
    let hint = if more { " --max shows more." } else { "" };
    Ok(Report::default()
        .columns(&letters, COLUMNS)
        .wrap_json(
            |letters| json!({ "group": group, "total": total, "more": more, "letters": letters }),
        )
        .line(format!(
            "{} of {}.{hint}",
            letters.len(),
            text::count(total, "dead letter")
        ))
        .missing(all.missing))
}
