//! `mqadmin topic produce` (`topic produce`): sends messages from arguments, a file or a pipe. With `--count` it is a simple
//! benchmark.

use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::ProgressBar;
use minimq_client::Error;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::operations::sending::{PRODUCER_GROUP, Stored, chosen_queue};
use minimq_ops::options::values::{FreeText, integer, refuse_without, variant, within};
use minimq_ops::output::report::{Report, warn};
use minimq_ops::output::{terminal, text};
use minimq_ops::process::{self, Stream};
use minimq_ops::queries::brokers::config;
use minimq_protocol::message::dedup::DEDUP_ID;
use minimq_protocol::message::properties::name::SHARDING_KEY;
use serde_json::json;

use super::send_input::{Delay, Envelope, Framing, Input, MAX_CHUNK_MESSAGES, Messages, Source};
use super::send_pipeline::TopicSender;
use crate::syntax::command::{CommandSpec, Outcome, Run};

const MAX_REPORTED_IDS: usize = 1000;
const DEFAULT_DELAY_LEVELS: i32 = 18;
const DEFAULT_BODY_SIZE: usize = 1024;
/// The default of a broker's `maxMessageSize`.
const MAX_BODY_SIZE: usize = 4 << 20;
const INTERRUPTED: &str = "a signal came before the end of the input";

pub(crate) const PRODUCE: CommandSpec = CommandSpec {
    name: "topic produce",
    about: "Send messages from arguments, files or standard input",
    example: "topic produce Orders first second\n  mqadmin topic produce Orders --file orders.jsonl --each json\n  mqadmin topic produce Trial \
              --count 100000",
    confirmation: None,
    run: &Run::of(send),
};

#[derive(Args)]
struct SendArgs {
    /// The topic
    topic: String,
    /// Sends one message with this body
    #[arg(short = 'p', long)]
    body: Option<FreeText>,
    /// Reads this file (-: standard input). Without it, each argument after the topic is a message; without arguments,
    /// reads standard input
    #[arg(short, long)]
    file: Option<String>,
    /// What counts as one message: line, json (a line from consume; keeps queues, order, ids and born times), or file
    /// (the whole input) [default: line]
    #[arg(long, value_parser = variant::<Framing>)]
    each: Option<Framing>,
    #[command(flatten)]
    envelope: Envelope,
    /// Sends to one queue of the broker with this name, in input order
    #[arg(short, long)]
    broker: Option<String>,
    /// The queue's id, 0 if omitted; needs -b
    #[arg(short = 'i', long = "qid", value_parser = integer::<i32>)]
    queue_id: Option<i32>,
    /// Sends this many messages, --parallel at a time (by default up to 256), and shows their rate and latency. Repeats
    /// the given bodies, or a random one
    #[arg(long, conflicts_with_all = ["file", "each"], value_parser = within(1..=u32::MAX as usize))]
    count: Option<usize>,
    /// With --count: size of the random body in bytes [default: 1024]
    #[arg(long, conflicts_with_all = ["body", "words"], value_parser = within(1..=MAX_BODY_SIZE))]
    size: Option<usize>,
    #[arg(hide = true, value_name = "BODY")]
    words: Vec<FreeText>,
}

fn message_source(args: &SendArgs) -> Result<Source, Failure> {
    refuse_without(
        args.size.is_some() && args.count.is_none(),
        "--size",
        "--count",
    )?;
    let mut bodies = Vec::from_iter(
        args.body
            .iter()
            .chain(&args.words)
            .map(|word| word.to_string()),
    );
    if bodies.is_empty() && args.count.is_some() {
        bodies.push(random_text(args.size.unwrap_or(DEFAULT_BODY_SIZE)));
    }
    if bodies.is_empty() {
        return Ok(Source::File {
            path: args.file.as_deref().unwrap_or("-").to_owned(),
            framing: args.each,
        });
    }
    if args.file.is_some() {
        return Err(Failure::Usage(
            "give messages as words or with --file, not both".to_owned(),
        ));
    }
    if args.each.is_some() {
        return Err(Failure::Usage(
            "--each has no effect on messages that are given as words: to read a file, put --file before its name"
                .to_owned(),
        ));
    }
    Ok(Source::Arguments {
        count: args.count.unwrap_or(bodies.len()),
        bodies,
    })
}

/// Draws from the 94 visible ASCII characters. Producers compress large bodies, so one repeated letter would inflate
/// the benchmark's results.
fn random_text(len: usize) -> String {
    let random = RandomState::new();
    String::from_iter((0..len).map(|index| char::from(b'!' + (random.hash_one(index) % 94) as u8)))
}

fn progress_bar(source: &Source) -> ProgressBar {
    let is_useful = match source {
        Source::Arguments { bodies, count } => *count > bodies.len(),
        Source::File { path, .. } => path != "-" || !process::is_terminal(Stream::Input),
    };
    if !is_useful || !process::is_terminal(Stream::Error) {
        return ProgressBar::hidden();
    }
    let Some(count) = source.count() else {
        return terminal::bar("{human_pos} messages sent");
    };
    let bar = terminal::bar("{bar:40} {human_pos} of {human_len} messages sent, {eta} left");
    bar.set_length(count as u64);
    bar
}

fn check_delay_options(envelope: &Envelope) -> Result<(), Failure> {
    match (envelope.delay, envelope.after, &envelope.at) {
        (None, None, Some(at)) if at.ms <= text::now_ms() => Err(Failure::Usage(format!(
            "--at {} is in the past: give a later time, with its day",
            at.text
        ))),
        // At most one of the three options is given.
        (_, None, None) | (None, _, None) | (None, None, _) => Ok(()),
        _ => Err(Failure::Usage(
            "give only one of --delay, --after and --at".to_owned(),
        )),
    }
}

fn parse_properties(envelope: &Envelope) -> Result<Vec<(String, String)>, Failure> {
    let mut properties = Vec::new();
    for pair in envelope
        .properties
        .iter()
        .flat_map(|list| list.split_terminator(','))
    {
        let Some((name, value)) = pair.split_once('=').filter(|(name, _)| !name.is_empty()) else {
            return Err(Failure::Usage(format!(
                "--property holds \"{pair}\", it must be name=value"
            )));
        };
        if properties.iter().any(|(known, _)| *known == name) {
            return Err(Failure::Usage(format!(
                "the property {name} is given twice"
            )));
        }
        properties.push((name.to_owned(), value.to_owned()));
    }
    for (option, property, value) in [
        ("--dedup-id", DEDUP_ID, &envelope.dedup_id),
        ("--message-group", SHARDING_KEY, &envelope.message_group),
    ] {
        let Some(value) = value else { continue };
        if properties.iter().any(|(name, _)| *name == property) {
            return Err(Failure::Usage(format!(
                "give only one of {option} and --property {property}"
            )));
        }
        properties.push((property.to_owned(), value.clone()));
    }
    Ok(properties)
}

/// Rejects a delay level that no broker has, since a broker would silently use its highest level instead. Levels up to
/// `DEFAULT_DELAY_LEVELS` are not checked, because a producer's account may not be allowed to read the brokers'
/// settings.
async fn check_delay_level(cx: &Context, level: i32) -> Result<(), Failure> {
    if level <= DEFAULT_DELAY_LEVELS {
        return Ok(());
    }
    let brokers = cx.list_brokers(None).await?;
    let configs = cx
        .map_concurrently(&brokers, |broker| config(cx, &broker.addr))
        .await;
    let level_counts = configs
        .iter()
        .flatten()
        .filter_map(|config| Some(config.get("messageDelayLevel")?.split_whitespace().count()));
    match level_counts.max() {
        Some(highest) if level as usize > highest => Err(Failure::Usage(format!(
            "--delay is {level}, but the highest level is {highest}: for a length of time, use --after {level}s"
        ))),
        _ => Ok(()),
    }
}

/// Whether the topic does not exist, or is not of the type `PRIORITY` at one of its brokers. A failure to read the
/// settings is ignored, because a producer's account may not be allowed to read them.
async fn lacks_priorities(cx: &Context, topic: &str) -> bool {
    let brokers = match cx.admin.brokers_of(topic).await {
        Ok(brokers) => brokers,
        Err(error) => return matches!(error, Error::TopicNotFound { .. }),
    };
    let tables = cx
        .map_concurrently(&brokers, |(_, addr)| cx.admin.topic_configs(addr))
        .await;
    tables
        .iter()
        .flatten()
        .filter_map(|table| table.topic_config_table.get(topic))
        .any(|settings| settings.message_type() != Some("PRIORITY"))
}

fn check_priority_conflicts(args: &SendArgs) -> Result<(), Failure> {
    let envelope = &args.envelope;
    for (other, is_given) in [
        ("--delay", envelope.delay.is_some()),
        ("--after", envelope.after.is_some()),
        ("--at", envelope.at.is_some()),
        ("--qid", args.queue_id.is_some()),
    ] {
        if is_given && envelope.priority.is_some() {
            return Err(Failure::Usage(format!(
                "give only one of --priority and {other}"
            )));
        }
    }
    Ok(())
}

async fn check_priority_topic(cx: &Context, topic: &str) -> Result<(), Failure> {
    if !lacks_priorities(cx, topic).await {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "--priority has no effect on the order of delivery in {topic}: run `mqadmin topic alter {topic} --set \
         message.type=PRIORITY`, or `topic create` if the topic is new"
    )))
}

async fn send(cx: &Context, args: &SendArgs) -> Outcome {
    let (topic, envelope) = (&args.topic, &args.envelope);
    let input = Input {
        topic: topic.clone(),
        source: message_source(args)?,
        properties: parse_properties(envelope)?,
        envelope: envelope.clone(),
    };
    check_delay_options(envelope)?;
    check_priority_conflicts(args)?;
    if let Some(Delay::Level(level)) = envelope.delay {
        check_delay_level(cx, level).await?;
    }
    if envelope.priority.is_some() {
        check_priority_topic(cx, topic).await?;
    }
    let fixed_queue = chosen_queue(topic, args.broker.as_deref(), args.queue_id)?;
    if cx.dry_run {
        return dry_run_report(input.spawn_reader(), topic).await;
    }
    let producer = cx.client.producer(PRODUCER_GROUP).build().await?;
    // A broker may auto-create the topic at the first send. Note now whether it exists, so that the report can warn of
    // a possibly mistyped name.
    let is_new_topic = matches!(
        cx.admin.topic_route(topic).await,
        Err(Error::TopicNotFound { .. })
    );
    let (bar, speed) = (progress_bar(&input.source), RefCell::default());
    let start = Instant::now();
    let sender = TopicSender {
        fixed_queue,
        ..TopicSender::new(cx, &producer, &speed)
    };
    let summary = send_all(input.spawn_reader(), sender, &bar).await;
    let elapsed = start.elapsed();
    bar.finish_and_clear();
    producer.shutdown().await;
    let summary = summary?;
    let has_created_topic = is_new_topic && summary.sent > 0;
    let mut report = summary.report(topic, elapsed)?;
    if args.count.is_some() {
        report = speed.into_inner().add_to(report, elapsed);
    }
    if let Some(Delay::Level(level @ 1..)) = envelope.delay {
        report = report.line(format!(
            "--delay {level} is a delay level, which `timer list` does not show. For a length of time, add a unit, as \
             in --delay {level}s."
        ));
    }
    if has_created_topic {
        let notice = format!(
            "topic {topic} did not exist, and was created. If the name is wrong, `mqadmin topic delete {topic}` \
             removes it"
        );
        // Show the notice only on a terminal: some scripts treat any text on standard error as a failure.
        let notice = process::is_terminal(Stream::Error).then_some(notice);
        report = report
            .with_field("created", true.into())
            .with_warnings(notice);
    }
    Ok(report)
}

async fn dry_run_report(mut messages: Messages, topic: &str) -> Outcome {
    let (mut count, mut bytes) = (0u64, 0);
    while let Some(read) = messages.recv().await {
        let (message, _) = read?;
        count += 1;
        bytes += message.body().len();
    }
    let line = format!(
        "would send {} of {} to {topic}",
        text::count(count, "message"),
        text::count(bytes, "byte")
    );
    Ok(Report::new(json!({ "dryRun": true, "messages": count, "bytes": bytes })).line(line))
}

/// Sends messages as soon as they are read. Messages read before a signal or an invalid line are still sent.
pub(crate) async fn send_all(
    mut messages: Messages,
    mut sender: TopicSender<'_>,
    bar: &ProgressBar,
) -> Result<SendSummary, Failure> {
    let shutdown = process::listen_for_signals()
        .map_err(|error| Failure::io("cannot listen for signals", error))?;
    let mut summary = SendSummary::default();
    loop {
        let mut read_results = Vec::new();
        // A signal closes the channel. The loop then drains it, and ends when it is empty.
        tokio::select! {
            biased;
            _ = shutdown.requested(), if !messages.is_closed() => {
                messages.close();
                summary.stop_reason = Some(Failure::Declined(INTERRUPTED.to_owned()));
            }
            count = messages.recv_many(&mut read_results, MAX_CHUNK_MESSAGES) => if count == 0 {
                return Ok(summary);
            }
        }
        let mut chunk = Vec::new();
        for result in read_results {
            match result {
                Ok(message) => chunk.push(message),
                Err(failure) => summary.stop_reason = Some(failure),
            }
        }
        let had_failed = summary.failed > 0;
        for outcome in sender.send(chunk).await? {
            summary.record(outcome);
        }
        bar.set_position(summary.sent);
        // Warn of the first failure now: with a pipe as input, the final report may be hours away.
        if let Some(error) = &summary.last_error
            && !had_failed
            && !messages.is_closed()
        {
            bar.suspend(|| warn(&format!("mqadmin: a send has failed: {error}")));
        }
    }
}

#[derive(Default)]
pub(crate) struct SendSummary {
    pub(crate) sent: u64,
    duplicates: u64,
    /// Messages that the master has stored, but whose flush or replication was not confirmed.
    unconfirmed: u64,
    failed: u64,
    ids: Vec<String>,
    recall_handles: Vec<String>,
    last_error: Option<Error>,
    /// Why the input was not read to its end.
    stop_reason: Option<Failure>,
}

impl SendSummary {
    /// An `outcome` of `None` means that the message was not attempted, because an earlier message had failed.
    fn record(&mut self, outcome: Option<Result<Stored, Error>>) {
        match outcome {
            None => self.failed += 1,
            Some(Err(error)) => {
                self.failed += 1;
                self.last_error = Some(error);
            }
            Some(Ok(Stored {
                receipt,
                unconfirmed,
            })) => {
                self.sent += 1;
                self.duplicates += u64::from(receipt.is_duplicate());
                self.unconfirmed += u64::from(unconfirmed.is_some());
                if self.ids.len() < MAX_REPORTED_IDS {
                    self.recall_handles
                        .extend(receipt.recall_handle().map(str::to_owned));
                    self.ids.push(receipt.id);
                }
            }
        }
    }

    pub(crate) fn fail_if_nothing_is_sent(&mut self) -> Result<(), Failure> {
        if self.sent > 0 {
            return Ok(());
        }
        let last_error = self.last_error.take().map(Failure::from);
        self.stop_reason.take().or(last_error).map_or(Ok(()), Err)
    }

    pub(crate) fn duplicates_line(&self) -> Option<String> {
        let duplicates = text::count_as(self.duplicates, "duplicate was", "duplicates were");
        (self.duplicates > 0).then(|| format!("{duplicates} not stored again."))
    }

    pub(crate) fn into_failures(self) -> impl Iterator<Item = String> {
        let unconfirmed = (self.unconfirmed > 0).then(|| {
            let messages = text::count(self.unconfirmed, "message");
            format!("the master has stored {messages} that its disk or its slaves did not confirm, and may lose them")
        });
        let failed = text::count_as(self.failed, "message was", "messages were");
        let failed = (self.last_error).map(|error| format!("{failed} not sent, the last: {error}"));
        let stopped =
            (self.stop_reason).map(|failure| format!("stopped there: {}", failure.describe()));
        [unconfirmed, failed, stopped].into_iter().flatten()
    }

    fn report(mut self, topic: &str, elapsed: Duration) -> Outcome {
        self.fail_if_nothing_is_sent()?;
        let (sent, ms) = (self.sent, elapsed.as_millis() as u64);
        let mut json = json!({ "topic": topic, "sent": sent, "failed": self.failed, "ms": ms, "ids": self.ids });
        let mut lines = vec![format!(
            "{} sent to {topic} in {ms} ms",
            text::count(sent, "message")
        )];
        if let Some(line) = self.duplicates_line() {
            json["duplicates"] = json!(self.duplicates);
            lines.push(line);
        }
        if !self.recall_handles.is_empty() {
            json["recallHandles"] = json!(self.recall_handles);
            lines.push(if sent == 1 {
                format!("It waits for its time: `mqadmin timer list {topic}` shows it.")
            } else {
                format!("They wait for their time: `mqadmin timer list {topic}` shows them.")
            });
        }
        Ok(Report::new(json)
            .lines(lines)
            .with_failures(self.into_failures()))
    }
}
