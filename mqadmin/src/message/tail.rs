//! `mqadmin topic tail`: long-polls all queues of a topic and prints messages as they arrive, filtered by tags, expressions
//! or a WebAssembly module. It commits no offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use futures_util::stream::{FuturesUnordered, StreamExt};
use minimq_client::admin::{Expression, PullRequest, PullStatus};
use minimq_client::{Delivery, Error, MessageQueue, RefusalKind};
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::filter_module::{LocalFilter, read_module};
use minimq_ops::options::period::Period;
use minimq_ops::options::values::{integer, within};
use minimq_ops::output::report::{Colour, Report, warn};
use minimq_ops::queries::selection::{Content, Selection};
use minimq_protocol::name::TOOLS_CONSUMER_GROUP;

use super::last::newest;
use crate::syntax::command::{CommandSpec, Mode, Outcome, Run};
use crate::views::formats::{message_json, message_line};

/// How long a broker may hold a pull. A hung broker is noticed only after this time.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
const MAX_QUEUES: usize = 4096;

pub(crate) const TAIL: CommandSpec = CommandSpec {
    name: "topic tail",
    about: "Print a topic's messages as they arrive, without committing offsets",
    example: "topic tail Orders --sql \"price > 10\"",
    confirmation: None,
    run: &Run::in_mode(Mode::Endless("--max"), tail),
};

#[derive(Args)]
struct TailArgs {
    /// The topic
    topic: String,
    #[command(flatten)]
    content: Content,
    /// Filters the messages locally with this WebAssembly module
    #[arg(long)]
    wasm: Option<String>,
    /// Begins with the newest N messages that match
    #[arg(long, default_value = "0", value_parser = within::<i64>(0..=i64::from(i32::MAX)))]
    last: i64,
    /// Stops after this many messages
    #[arg(long, value_parser = integer::<u64>)]
    max: Option<u64>,
}

/// Whether retrying cannot help. A refusal without a kind means that the request itself is wrong, as with a syntax
/// error in the expression. A fence stays until an operator lifts it. Other causes, such as a role change, are
/// temporary.
fn is_permanent(error: &Error) -> bool {
    matches!(error, Error::Refused { .. })
        && matches!(error.refusal_kind(), None | Some(RefusalKind::Fenced))
}

/// Returns the queue, the next offset, the messages, and the error if the pull failed.
async fn pull(
    cx: &Context,
    queue: MessageQueue,
    offset: i64,
    expression: Expression<'_>,
) -> (MessageQueue, i64, Vec<Delivery>, Option<Error>) {
    let pulled = cx
        .admin
        .pull_as(PullRequest {
            queue: &queue,
            expression,
            offset,
            max: 32,
            hold: LONG_POLL_TIMEOUT,
            group: TOOLS_CONSUMER_GROUP,
        })
        .await;
    match pulled {
        Ok(pulled) => {
            let next = match pulled.status {
                PullStatus::NothingNew => offset,
                _ => pulled.next_offset,
            };
            (queue, next, pulled.messages, None)
        }
        Err(error) => {
            if !is_permanent(&error) {
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
            (queue, offset, Vec::new(), Some(error))
        }
    }
}

fn check_queue_count(topic: &str, count: usize) -> Result<(), Failure> {
    if count == 0 {
        return Err(Failure::NotFound(format!(
            "topic {topic} has no queue to read"
        )));
    }
    if count > MAX_QUEUES {
        return Err(Failure::Usage(format!(
            "topic {topic} has {count} queues, {MAX_QUEUES} can be followed"
        )));
    }
    Ok(())
}

fn message_report(message: &Delivery) -> Report {
    let with_body = true;
    let line = message_line(message, with_body);
    let report = Report::new(message_json(message));
    if message.attempts() > 0 {
        report.coloured_line(Colour::Yellow, line)
    } else {
        report.line(line)
    }
}

async fn tail(cx: &Context, args: &TailArgs) -> Outcome {
    let topic = &args.topic;
    let max_messages = args.max;
    let selection = Selection::new(&Period::default(), &args.content)?;
    let expression = selection.broker_filter();
    let mut wasm_filter = match args.wasm.as_deref() {
        Some(path) => Some(LocalFilter::compile(
            path,
            &read_module(path)?,
            topic,
            TOOLS_CONSUMER_GROUP,
        )?),
        None => None,
    };
    let route = cx.admin.topic_route(topic).await?;
    check_queue_count(topic, route.readable.len())?;
    let ends = cx
        .map_concurrently(&route.readable, |queue| cx.admin.max_offset(queue))
        .await;
    let mut batch = Vec::new();
    if args.last > 0 {
        let found = newest(cx, topic, &selection, args.last as usize).await?;
        for error in &found.errors {
            warn(&format!("mqadmin topic tail: {error}"));
        }
        batch = found.matches;
        // The search returns the newest match first.
        batch.reverse();
    }
    let mut pulls = FuturesUnordered::new();
    for (queue, end) in route.readable.iter().zip(ends) {
        let from = end?;
        // Drop the matches at offset `from` or later. The first pull returns them too, so they would be printed twice.
        batch.retain(|message| message.queue() != queue || message.queue_offset() < from);
        pulls.push(pull(cx, queue.clone(), from, expression));
    }
    let mut printed = 0;
    // The queues whose last pull failed, so that each outage causes only one warning.
    let mut failing: BTreeMap<MessageQueue, String> = BTreeMap::new();
    if max_messages == Some(0) {
        return Ok(Report::already_printed());
    }
    loop {
        if let Some(warning) = selection.take_warning() {
            warn(&format!("mqadmin topic tail: {warning}"));
        }
        for message in batch {
            if let Some(filter) = &mut wasm_filter {
                match filter.keeps(message.record()) {
                    Ok(true) => {}
                    Ok(false) => continue,
                    Err(error) => {
                        warn(&format!("mqadmin topic tail: {}: {error}", message.id()));
                        continue;
                    }
                }
            }
            cx.show(&message_report(&message))?;
            printed += 1;
            if max_messages.is_some_and(|max_messages| printed >= max_messages) {
                return Ok(Report::already_printed());
            }
        }
        let Some((queue, next, messages, pull_error)) = pulls.next().await else {
            return Ok(Report::already_printed());
        };
        match pull_error {
            Some(error) if is_permanent(&error) => return Err(error.into()),
            Some(error) => {
                let text = error.to_string();
                if failing.insert(queue.clone(), text.clone()).is_none() {
                    warn(&format!("mqadmin topic tail: {queue}: {text}"));
                }
            }
            None => {
                failing.remove(&queue);
            }
        }
        batch = messages;
        batch.retain(|message| selection.matches(message));
        pulls.push(pull(cx, queue, next, expression));
    }
}
