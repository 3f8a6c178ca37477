//! The commands that list, show, replay and discard a consumer group's dead letters. They see only the letters that are
//! not yet handled.

use clap::Args;
use minimq_client::Delivery;
use minimq_journal::FirstStored;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::failure::Failure;
use minimq_ops::operations::dead_letters;
use minimq_ops::operations::dead_letters::{DeadLetterAction, DeadLetterOutcome};
use minimq_ops::options::values::within;
use minimq_ops::output::columns::{Column, formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::queries::dead_letters::{
    DeadLetters, Letter, MAX_LISTED_LETTERS, Selection, counts_by_group,
};
use minimq_protocol::name;
use serde_json::json;

use crate::syntax::command::Outcome;
use crate::views::formats::{body_text, message_json};

/// The most characters of a letter's error that the list shows.
const ERROR_WIDTH: usize = 120;
const FULL_WIDTH: usize = usize::MAX;
const DEFAULT_MAX: usize = 100;

#[derive(Args)]
pub(crate) struct DeadLetterListArgs {
    /// The consumer group; without it, counts each group's dead letters
    #[arg(short, long)]
    group: Option<String>,
    #[command(flatten)]
    selection: Selection,
    /// Maximum number of dead letters [default: 100]
    #[arg(long, value_parser = within(1..=MAX_LISTED_LETTERS))]
    max: Option<usize>,
}

#[derive(Args)]
pub(crate) struct HandleArgs {
    /// The consumer group
    #[arg(short, long)]
    group: String,
    #[command(flatten)]
    selection: Selection,
    /// Selects all the group's unhandled dead letters
    #[arg(long)]
    all: bool,
}

#[derive(Args)]
pub(crate) struct ShowArgs {
    /// The consumer group
    group: String,
    #[command(flatten)]
    selection: Selection,
    /// Maximum number of dead letters, oldest first
    #[arg(long, default_value = "10", value_parser = within::<usize>(1..=1000))]
    max: usize,
}

const COLUMNS: &[Column<Letter>] = &[
    ("Since", "stored", |letter| {
        formatted_cell(letter.stored_ms, text::time_or_na(letter.stored_ms))
    }),
    ("Message ID", "id", |letter| {
        formatted_cell(&*letter.id, text::one_line(&letter.id, FULL_WIDTH))
    }),
    ("Topic", "topic", |letter| {
        formatted_cell(&*letter.topic, text::one_line(&letter.topic, FULL_WIDTH))
    }),
    ("Tags", "tags", |letter| {
        let tag = letter.tag.as_deref();
        formatted_cell(tag, text::one_line(tag.unwrap_or_default(), FULL_WIDTH))
    }),
    ("Keys", "keys", |letter| {
        let keys = text::one_line(&letter.keys.join(" "), FULL_WIDTH);
        formatted_cell(letter.keys.clone(), keys)
    }),
    ("Attempts", "attempts", |letter| plain_cell(letter.attempts)),
    ("Error", "error", |letter| {
        let error = letter.error.as_deref();
        formatted_cell(error, text::one_line(error.unwrap_or("-"), ERROR_WIDTH))
    }),
    ("", "broker", |letter| plain_cell(&*letter.broker)),
    ("", "queueOffset", |letter| plain_cell(letter.offset)),
    ("", "offsetId", |letter| plain_cell(&*letter.offset_id)),
];

pub(crate) async fn list(cx: &Context, args: &DeadLetterListArgs) -> Outcome {
    let (selection, max) = (&args.selection, args.max.unwrap_or(DEFAULT_MAX));
    let Some(group) = args.group.as_deref() else {
        if !selection.is_all() || args.max.is_some() {
            let why = "a selection and --max need a group, as in `mqadmin dlq list GROUP`";
            return Err(Failure::Usage(why.to_owned()));
        }
        // Brokers that are down may have dead letters too.
        cx.record_all_unreached_sets(Needs::AnyMember).await?;
        let (counts, failures) = counts_by_group(cx).await?;
        let columns: &[Column<(String, i64)>] = &[
            ("Group", "group", |(group, _)| plain_cell(&**group)),
            ("Dead Letters", "count", |(_, count)| plain_cell(*count)),
        ];
        return Ok(Report::default()
            .columns(&counts, columns)
            .with_failures(failures));
    };
    cx.record_unreached_sets_of_topic(&name::dlq_topic(group))
        .await?;
    let unhandled = DeadLetters::fetch(cx, group).await?;
    // Read one more than `max`, to learn whether the list is truncated.
    let mut letters = unhandled
        .oldest(
            cx,
            selection,
            max + 1,
            &unhandled.progress_bar(),
            Letter::of,
        )
        .await?;
    let (total, has_more) = (unhandled.count(), letters.len() > max);
    letters.truncate(max);
    Ok(Report::default()
        .columns(&letters, COLUMNS)
        .wrap_json(
            |letters| json!({ "group": group, "total": total, "more": has_more, "letters": letters }),
        )
        .line(summary(letters.len(), total, has_more))
        .with_failures(unhandled.failures))
}

pub(crate) async fn show(cx: &Context, args: &ShowArgs) -> Outcome {
    let group = &args.group;
    cx.record_unreached_sets_of_topic(&name::dlq_topic(group))
        .await?;
    let unhandled = DeadLetters::fetch(cx, group).await?;
    let selection = &args.selection;
    let mut letters = unhandled
        .oldest(
            cx,
            selection,
            args.max + 1,
            &unhandled.progress_bar(),
            Delivery::clone,
        )
        .await?;
    if letters.is_empty() && !selection.is_all() && unhandled.failures.is_empty() {
        return Err(unhandled.no_match_error(group));
    }
    let (total, has_more) = (unhandled.count(), letters.len() > args.max);
    letters.truncate(args.max);
    let messages = Vec::from_iter(letters.iter().map(message_json));
    let mut report = Report::new(
        json!({ "group": group, "total": total, "more": has_more, "messages": messages }),
    );
    for message in &letters {
        let letter = Letter::of(message);
        let facts = [
            ("Message ID:", letter.id),
            ("Sent to:", letter.topic),
            ("Attempts:", letter.attempts.to_string()),
            ("Error:", letter.error.unwrap_or_else(|| "-".to_owned())),
        ];
        let body = body_text(message.body()).into_owned();
        report = add_details(report, message, body, &facts);
        report = report.line("");
    }
    Ok(report
        .line(summary(letters.len(), total, has_more))
        .with_failures(unhandled.failures))
}

fn add_details(
    report: Report,
    message: &Delivery,
    body: String,
    facts: &[(&str, String)],
) -> Report {
    let origin = [
        ("Sent at:", text::time_or_na(message.born_ms())),
        ("Sent by:", message.born_host().to_string()),
        (
            "Dead since:",
            text::time_or_na(FirstStored::of(message.record()).at_ms),
        ),
    ];
    report
        .line(body)
        .lines(
            facts
                .iter()
                .chain(&origin)
                .map(|(label, value)| format!("  {label:<11} {value}")),
        )
        .line("  Properties:")
        .lines(
            message
                .properties()
                .iter()
                .map(|(name, value)| format!("    {name}={value}")),
        )
}

fn summary(shown: usize, total: i64, has_more: bool) -> String {
    let hint = if has_more { " --max shows more." } else { "" };
    format!("{shown} of {}.{hint}", text::count(total, "dead letter"))
}

pub(crate) async fn replay_or_discard(
    cx: &Context,
    args: &HandleArgs,
    handling: DeadLetterAction,
) -> Outcome {
    let (group, selection) = (&args.group, &args.selection);
    if selection.is_all() != args.all {
        return Err(Failure::Usage(
            "give either --all, or a selection with --begin, --end, --tag, -k or -i".to_owned(),
        ));
    }
    let DeadLetterOutcome {
        count,
        remaining,
        failures,
    } = dead_letters::handle(cx, group, selection, handling).await?;
    let line = match handling {
        DeadLetterAction::Replay => format!("Dead letters sent to group {group} again: {count}"),
        DeadLetterAction::Discard => format!("Dead letters of group {group} discarded: {count}"),
    };
    // The query for the group's connections fails if no member is online.
    let letters_wait_for_member = handling == DeadLetterAction::Replay
        && count > 0
        && cx.admin.consumer_connections(group, None).await.is_err();
    let offline_hint = letters_wait_for_member.then(|| {
        let topic = name::retry_topic(group);
        format!("No running member was found. They wait in {topic}, which push consumers, receivers and `mqadmin \
                 topic consume -g` read. Other pull consumers do not.")
    });
    Ok(
        Report::new(json!({ "group": group, "count": count, "left": remaining }))
            .line(format!("{line}, left: {remaining}"))
            .lines(offline_hint)
            .with_failures(failures),
    )
}
