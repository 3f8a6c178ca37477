//! `timer list` and `timer recall`: list and cancel timed messages.

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::options::values::within;
use minimq_ops::output::columns::{Column, formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::queries::timers::fetch_timed_messages;
use minimq_protocol::body::WaitingMessage;
use serde_json::json;

use crate::syntax::command::Outcome;

const MAX_LISTED: usize = 100_000;
/// Maximum number of messages that one command recalls by key.
const MAX_RECALLED: usize = 1000;

#[derive(Args)]
pub(crate) struct TimerListArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// Only messages with this key or id
    #[arg(short, long)]
    key: Option<String>,
    /// Maximum number of messages
    #[arg(long, default_value = "100", value_parser = within::<usize>(1..=MAX_LISTED))]
    max: usize,
}

#[derive(Args)]
pub(crate) struct TimerRecallArgs {
    /// The topic; needs -k
    #[arg(short, long)]
    topic: Option<String>,
    /// Recalls all waiting messages with this key or id
    #[arg(short, long)]
    key: Option<String>,
    /// The recall handle of one message, instead of a topic and key
    #[arg(long)]
    handle: Option<String>,
}

const COLUMNS: &[Column<WaitingMessage>] = &[
    ("Due", "due", |message| {
        formatted_cell(message.due_timestamp, text::time(message.due_timestamp))
    }),
    ("Broker", "broker", |message| {
        plain_cell(message.broker_name.as_str())
    }),
    ("Queue", "queueId", |message| plain_cell(message.queue_id)),
    ("Message ID", "id", |message| {
        plain_cell(message.id.as_str())
    }),
    ("Broker's ID", "offsetId", |message| {
        plain_cell(message.offset_id.as_str())
    }),
    ("Tags", "tags", |message| plain_cell(message.tags.as_str())),
    ("Keys", "keys", |message| {
        formatted_cell(
            Vec::from_iter(message.keys.split_whitespace()),
            &message.keys,
        )
    }),
    ("", "born", |message| plain_cell(message.born_timestamp)),
    ("", "bodyLength", |message| plain_cell(message.body_length)),
    ("", "recallHandle", |message| {
        plain_cell(message.recall_handle.as_deref())
    }),
];

pub(crate) async fn list(cx: &Context, args: &TimerListArgs) -> Outcome {
    let max = args.max;
    cx.record_unreached_sets_of_topic(&args.topic).await?;
    // Ask for one extra message, to learn whether the list is complete.
    let (mut messages, error_lines) =
        fetch_timed_messages(cx, &args.topic, args.key.as_deref(), max + 1).await?;
    let has_more = messages.len() > max;
    messages.truncate(max);
    let more = has_more.then(|| "More messages wait: --max shows them.".to_owned());
    Ok(Report::default()
        .columns(&messages, COLUMNS)
        .lines(more)
        .with_failures(error_lines))
}

pub(crate) async fn recall(cx: &Context, args: &TimerRecallArgs) -> Outcome {
    let mut searched_brokers_hint = None;
    // A handle is `None` for a message that cannot be recalled.
    let (handles, mut error_lines) = match (
        args.handle.as_deref(),
        args.topic.as_deref(),
        args.key.as_deref(),
    ) {
        (Some(handle), None, None) => (vec![Some(handle.to_owned())], Vec::new()),
        (None, Some(topic), Some(key)) => {
            cx.record_unreached_sets_of_topic(topic).await?;
            let (messages, mut error_lines) =
                fetch_timed_messages(cx, topic, Some(key), MAX_RECALLED).await?;
            // Tell the user which brokers were searched. Name servers forget a broker that has been down for long, so
            // only the user can notice that one is missing.
            let route = cx.admin.topic_route(topic).await?;
            let names = Vec::from_iter(route.each_broker().map(|(name, _)| name)).join(", ");
            let hint = &*searched_brokers_hint.insert(format!(
                "Looked at {names}. If the topic has a broker that is away, repeat this when it is back."
            ));
            if messages.is_empty() && error_lines.is_empty() {
                return Err(Failure::NotFound(format!(
                    "no message with the key or id {key} waits for topic {topic}. {hint}"
                )));
            }
            error_lines.extend(
                (messages.len() == MAX_RECALLED).then(|| {
                    "more messages may wait with this key: run the command again".to_owned()
                }),
            );
            (
                messages
                    .into_iter()
                    .map(|message| message.recall_handle)
                    .collect(),
                error_lines,
            )
        }
        _ => {
            return Err(Failure::Usage(
                "give either --handle, or a topic and --key".to_owned(),
            ));
        }
    };
    let answers = cx.map_concurrently(&handles, async |handle| match handle {
        Some(handle) => Ok(cx.admin.recall(handle).await?),
        None => Err(Failure::Refused(
            "a message cannot be recalled: its producer gave it no id".to_owned(),
        )),
    });
    let (mut recalled, mut failures) = (Vec::new(), Vec::new());
    for answer in answers.await {
        match answer {
            Ok(id) => recalled.push(id),
            Err(failure) => failures.push(failure),
        }
    }
    // If nothing was recalled, the command fails with the last failure.
    if let Some(failure) = failures.pop_if(|_| recalled.is_empty()) {
        return Err(failure);
    }
    error_lines.extend(failures.iter().map(Failure::describe));
    let lines = recalled.iter().map(|id| format!("{id} is recalled"));
    Ok(Report::new(json!({ "recalled": recalled }))
        .lines(lines.chain(searched_brokers_hint))
        .with_failures(error_lines))
}
