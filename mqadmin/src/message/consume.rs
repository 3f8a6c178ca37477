//! `mqadmin topic consume`: copies the messages of a topic to a file or to standard output. With `-g` it consumes as that
//! group and commits its offsets; otherwise it only reads the queues.

use std::io::Write;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use minimq_client::admin::Expression;
use minimq_client::{Delivery, Error, Filter, PullConsumer, RefusalKind};
use minimq_common::escape::escape_line;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::{Failure, cannot};
use minimq_ops::options::period::Period;
use minimq_ops::options::values::{integer, refuse_without, seconds, variant};
use minimq_ops::output::pipe::{is_reader_gone, wait_until_read};
use minimq_ops::output::report::{OutputFormat, Report, print_bytes, warn};
use minimq_ops::output::text;
use minimq_ops::process::{self, Stream};
use minimq_ops::queries::selection::{Content, Selection};
use minimq_ops::wording;
use minimq_protocol::{name, perm};
use serde_json::json;

use super::last::newest;
use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::views::formats::{Charset, message_json, message_line};

const DEFAULT_IDLE: Duration = Duration::from_secs(2);
/// A commit waits for a round of syncs, so the offsets are committed only after this time or this many messages.
/// A kill repeats the messages since the last commit.
const COMMIT_INTERVAL: Duration = Duration::from_millis(100);
const MAX_UNCOMMITTED: u64 = 5000;
const COMMIT_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long the final offset commit is retried, so that it can outlast a failover.
const COMMIT_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) const CONSUME: CommandSpec = CommandSpec {
    name: "topic consume",
    about: "Read messages of a topic to standard output or a file",
    example: "topic consume Orders --each json --file orders.jsonl",
    confirmation: None,
    run: &Run::of(consume),
};

#[derive(Args)]
struct ConsumeArgs {
    /// The topic
    topic: String,
    /// Consumes as this group and commits its offsets; without it, commits nothing
    #[arg(short, long)]
    group: Option<String>,
    /// With -g and --tags or --sql: a group that exists skips the messages that do not match
    #[arg(long, requires = "group")]
    skip_rest: bool,
    #[command(flatten)]
    period: Period,
    #[command(flatten)]
    content: Content,
    /// Writes to this file instead of standard output
    #[arg(short, long)]
    file: Option<String>,
    /// Format of each message: text, body (only the body and a newline), or json [default: text]
    #[arg(long, value_parser = variant::<MessageFormat>)]
    each: Option<MessageFormat>,
    /// Maximum number of messages; 0: no limit
    #[arg(short = 'c', long, default_value = "0", value_parser = integer::<u64>)]
    max: u64,
    /// Shows the newest N messages that match
    #[arg(long, conflicts_with = "group", value_parser = integer::<usize>)]
    last: Option<usize>,
    /// With -g: stops after this time without a message; 0: never [default: 2s]
    #[arg(long, value_parser = seconds)]
    idle: Option<Duration>,
}

/// How a message is written.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum MessageFormat {
    Text,
    Body,
    Json,
}

struct Output<'g> {
    path: Option<&'g str>,
    /// Created only when the first message is written, so that a command that fails early does not truncate an existing
    /// file.
    file: Option<std::io::BufWriter<std::fs::File>>,
    message_format: MessageFormat,
    written: u64,
    max_messages: u64,
}

impl<'g> Output<'g> {
    fn from_args(args: &'g ConsumeArgs, output_format: OutputFormat) -> Result<Self, Failure> {
        let path = args.file.as_deref().filter(|path| *path != "-");
        let message_format = match (args.each, output_format) {
            (Some(MessageFormat::Text | MessageFormat::Body), OutputFormat::Json)
                if path.is_none() =>
            {
                return Err(Failure::Usage(
                    "--each and --output json ask for different forms: give only one of them"
                        .to_owned(),
                ));
            }
            (Some(message_format), _) => message_format,
            (None, OutputFormat::Json) => MessageFormat::Json,
            (None, OutputFormat::Text) => MessageFormat::Text,
        };
        Ok(Self {
            path,
            file: None,
            message_format,
            written: 0,
            max_messages: match args.max {
                0 => u64::MAX,
                max_messages => max_messages,
            },
        })
    }

    fn open_file_if_needed(&mut self) -> Result<(), Failure> {
        if let Some(path) = self.path.filter(|_| self.file.is_none()) {
            let file = std::fs::File::create(path).map_err(cannot("write", path))?;
            self.file = Some(std::io::BufWriter::new(file));
        }
        Ok(())
    }

    fn has_reached_max(&self) -> bool {
        self.written >= self.max_messages
    }

    fn write(&mut self, message: &Delivery) -> Result<(), Failure> {
        // Control characters are escaped, except in raw bodies that go to a file or a pipe.
        let is_on_terminal = || self.path.is_none() && process::is_terminal(Stream::Output);
        let escaped = |line: &str| escape_line(line).into_owned().into_bytes();
        let with_body = true;
        let mut bytes = match self.message_format {
            MessageFormat::Body if is_on_terminal() => {
                escaped(&String::from_utf8_lossy(message.body()))
            }
            MessageFormat::Body => message.body().to_vec(),
            MessageFormat::Json => escaped(&message_json(message).to_string()),
            MessageFormat::Text if self.path.is_some() => {
                escaped(&Charset::Utf8.rocketmq_style_line(
                    &message.queue().broker_name,
                    message,
                    with_body,
                ))
            }
            MessageFormat::Text => escaped(&message_line(message, with_body)),
        };
        bytes.push(b'\n');
        self.written += 1;
        self.open_file_if_needed()?;
        match &mut self.file {
            Some(file) => file
                .write_all(&bytes)
                .map_err(|error| Failure::io("cannot write the message", error)),
            None => print_bytes(&bytes),
        }
    }

    /// Returns once the messages since the last commit have reached their file or their reader.
    async fn prepare_commit(&mut self) -> Result<(), Failure> {
        let has_reached_max = self.has_reached_max();
        match &mut self.file {
            Some(file) => file
                .flush()
                .map_err(|error| Failure::io("cannot write the messages", error)),
            None if self.path.is_some() => Ok(()),
            // A reader that has got all that `--max` has asked for need not wait for the end.
            None if has_reached_max => wait_until_read().await,
            None => {
                wait_until_read().await?;
                // `head` takes more from a pipe than it shows.
                match is_reader_gone() {
                    true => Err(Failure::ReaderGone),
                    false => Ok(()),
                }
            }
        }
    }

    fn finish(mut self) -> Outcome {
        self.open_file_if_needed()?;
        let (Some(path), Some(file)) = (self.path, &mut self.file) else {
            return Ok(Report::already_printed());
        };
        file.flush()
            .map_err(|error| Failure::io("cannot write the last messages", error))?;

        Ok(
            Report::new(json!({ "file": path, "messages": self.written })).line(format!(
                "{} written to {path}",
                text::count(self.written, "message")
            )),
        )
    }
}

async fn group_exists(cx: &Context, group: &str, topic: &str) -> Result<bool, Failure> {
    for (_, addr) in cx.admin.brokers_of(topic).await? {
        if cx.admin.group_config(&addr, group).await?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The group's offsets move past the messages that the command does not select. A group that the command creates has
/// never wanted those.
async fn refuse_accidental_skips(
    cx: &Context,
    args: &ConsumeArgs,
    group: &str,
) -> Result<(), Failure> {
    for (option, is_given) in [
        ("--begin", args.period.begin.is_some()),
        ("--end", args.period.end.is_some()),
        ("--where", args.content.condition.is_some()),
        ("--text", args.content.text.is_some()),
    ] {
        if is_given {
            return Err(Failure::Usage(format!(
                "with -g, the group would lose the messages that {option} passes over: leave out -g"
            )));
        }
    }
    let has_tags = !matches!(&*args.content.tags, "" | "*");
    let why = match (has_tags, args.content.sql.is_some(), args.skip_rest) {
        (false, false, false) | (true, false, true) | (false, true, true) => return Ok(()),
        (false, false, true) => "--skip-rest needs --tags or --sql",
        // The broker would know only the SQL filter, and could not keep the rest for the group's running members.
        (true, true, _) => "with -g, give either --tags or --sql. In SQL, the tag is TAGS",
        (_, _, false) if !group_exists(cx, group, &args.topic).await? => return Ok(()),
        (_, _, false) => {
            "with -g, the group would lose the messages that do not match: leave out -g to look at messages, or add \
             --skip-rest if the group wants no others"
        }
    };
    Err(Failure::Usage(why.to_owned()))
}

async fn consume(cx: &Context, args: &ConsumeArgs) -> Outcome {
    let topic = &args.topic;
    let is_idle_without_group = args.idle.is_some() && args.group.is_none();
    refuse_without(is_idle_without_group, "--idle", "--group")?;
    let selection = Selection::new(&args.period, &args.content)?;
    if let Some(group) = &args.group {
        refuse_accidental_skips(cx, args, group).await?;
    }
    let mut output = Output::from_args(args, cx.form)?;
    cx.record_unreached_sets_of_topic(topic).await?;
    let route = cx.admin.topic_route(topic).await?;
    for queue_data in route
        .data
        .queue_datas
        .iter()
        .filter(|queue_data| !perm::is_readable(queue_data.perm))
    {
        cx.reach.warn(format!(
            "the messages at {} are left out, because topic {topic} is {} there",
            queue_data.broker_name,
            wording::permission(queue_data.perm)
        ));
    }
    if let Some(path) = args
        .file
        .as_deref()
        .filter(|path| cx.dry_run && *path != "-")
    {
        return Ok(Report::done(format!(
            "would write messages of {topic} to {path}"
        )));
    }
    if let Some(last) = args.last {
        let found = newest(cx, topic, &selection, last).await?;
        for message in found
            .matches
            .iter()
            .rev()
            .take(output.max_messages as usize)
        {
            output.write(message)?;
        }
        return Ok(output
            .finish()?
            .with_warnings(selection.take_warning())
            .with_failures(found.errors));
    }
    let Some(group) = args.group.as_deref() else {
        for queue in route.readable.iter() {
            if output.has_reached_max() {
                break;
            }
            let offsets = selection.offset_range(cx, queue).await?;
            let write = |message| {
                output.write(&message)?;
                let continues_scan = !output.has_reached_max();
                Ok(continues_scan)
            };
            selection.scan(cx, queue, offsets, write).await?;
        }
        return Ok(output.finish()?.with_warnings(selection.take_warning()));
    };
    consume_as_group(cx, args, group, &selection, output).await
}

/// Whether a group has ever had retries, or dead letters that a replay could turn into retries. If not, subscribing to
/// its retry topic would only leave the group with offsets in an unused topic.
async fn has_failed_messages(cx: &Context, group: &str) -> bool {
    for topic in [name::dlq_topic(group), name::retry_topic(group)] {
        if let Ok(route) = cx.admin.topic_route(&topic).await {
            let ends = cx
                .map_concurrently(&route.readable, |queue| cx.admin.max_offset(queue))
                .await;
            if ends.iter().flatten().any(|end| *end > 0) {
                return true;
            }
        }
    }
    false
}

/// Pauses a retry queue and rewinds it to `retry`, a message of another topic, or one that the selection excludes.
/// All topics of a group share its retry queues, so committing past the message would lose it.
async fn pause_at_retry(consumer: &PullConsumer, retry: &Delivery) -> Result<(), Failure> {
    consumer.pause(std::slice::from_ref(retry.queue()))?;
    consumer.seek(retry.queue(), retry.queue_offset()).await?;
    warn(&format!(
        "mqadmin: warning: the group's retries at {} wait behind a message of topic {} that this command does not \
         select",
        retry.queue().broker_name,
        retry.topic()
    ));
    Ok(())
}

async fn consume_as_group(
    cx: &Context,
    args: &ConsumeArgs,
    group: &str,
    selection: &Selection,
    mut output: Output<'_>,
) -> Outcome {
    let topic = &args.topic;
    if cx.dry_run {
        return Ok(Report::done(format!(
            "would consume {topic} as group {group}"
        )));
    }
    let filter = match selection.broker_filter() {
        Expression::Tags(tags) => Filter::tags(tags),
        Expression::Sql(sql) => Filter::sql(sql),
    };
    // With one message in each poll, the offsets can end exactly at `--max`. The consumer holds a message until it is
    // committed, so its limits must leave room to fetch the next ones.
    let mut builder = cx
        .client
        .pull_consumer(group)
        .subscribe(topic, filter)
        .auto_commit(false)
        .max_held_messages(2 * MAX_UNCOMMITTED as usize)
        .max_span(i64::MAX)
        .max_polled(1);
    let retry_topic = name::retry_topic(group);
    if *topic != retry_topic
        && *topic != name::dlq_topic(group)
        && has_failed_messages(cx, group).await
    {
        builder = builder.subscribe(&retry_topic, Filter::all());
    }
    let consumer = builder.start().await?;
    let idle = match args.idle.unwrap_or(DEFAULT_IDLE) {
        Duration::ZERO => Duration::MAX,
        idle => idle,
    };
    // The consumer must stop even after a failure, or its queue locks would block the next run.
    let copy_result = copy_until_idle(&consumer, topic, selection, &mut output, idle).await;
    // Once `--max` messages are written, an unreadable queue no longer matters.
    let failing = consumer
        .failing()
        .into_iter()
        .filter(|_| !output.has_reached_max());
    let failing = Vec::from_iter(failing.map(|(queue, error)| {
        format!("queue {} of {}: {error}", queue.queue_id, queue.broker_name)
    }));
    // The consumer retries a refused pull, and `poll` returns no error for it, so a fenced site would look
    // empty. If nothing was written, look for such an error in the consumer's status.
    let mut errors = consumer
        .status()
        .problems
        .into_iter()
        .map(|problem| problem.error);
    let refusal = errors
        .find(|error| error.refusal_kind() == Some(RefusalKind::Fenced))
        .filter(|_| output.written == 0);
    let stopped = consumer.stop().await;
    copy_result?;
    if let Some(refusal) = refusal {
        return Err(refusal.into());
    }
    stopped?;
    Ok(output.finish()?.with_failures(failing))
}

async fn copy_until_idle(
    consumer: &PullConsumer,
    topic: &str,
    selection: &Selection,
    output: &mut Output<'_>,
    idle: Duration,
) -> Result<(), Failure> {
    let shutdown = process::listen_for_signals()
        .map_err(|error| Failure::io("cannot listen for signals", error))?;
    let wants_no_more = |output: &Output<'_>| output.has_reached_max() || shutdown.is_requested();
    let mut last_activity = Instant::now();
    let (mut committed_at, mut committed_count) = (Instant::now(), 0);
    let mut commit_failing_since = None;
    loop {
        let polled = if wants_no_more(output) {
            Vec::new()
        } else {
            consumer.poll(COMMIT_INTERVAL).await?
        };
        for message in polled {
            let is_selected = selection.matches(&message);
            // A retried message comes from the group's retry queue, but `topic()` gives its original topic.
            let is_retry = message.queue().topic != topic;
            if is_retry && !(is_selected && message.topic() == topic) {
                pause_at_retry(consumer, &message).await?;
            } else if is_selected {
                output.write(&message)?;
            }
            last_activity = Instant::now();
        }
        let is_done = wants_no_more(output) || last_activity.elapsed() >= idle;
        let is_due = committed_at.elapsed() >= COMMIT_INTERVAL
            || output.written - committed_count >= MAX_UNCOMMITTED;
        if !is_done && !is_due {
            continue;
        }
        output.prepare_commit().await?;
        let committed = consumer.commit().await;
        if committed.is_ok() {
            (committed_at, committed_count) = (Instant::now(), output.written);
        }
        match committed {
            // Commits work again. Restart the idle timer, since the outage may have held messages back.
            Ok(()) if commit_failing_since.take().is_some() => last_activity = Instant::now(),
            Ok(()) if is_done => return Ok(()),
            Ok(()) => {}
            Err(error) => {
                let since = *commit_failing_since.get_or_insert_with(Instant::now);
                // The queue has gone to another member, or a new master lacks messages that were read. The group
                // continues at an earlier offset, so nothing is lost.
                let is_lost = matches!(error, Error::CommitLost { .. });
                let may_recover =
                    is_lost || matches!(error, Error::NotOwner { .. }) || error.is_retryable();
                if !may_recover || is_done && since.elapsed() > COMMIT_RETRY_TIMEOUT {
                    return Err(error.into());
                }
                if is_lost {
                    warn(&format!("mqadmin: warning: {error}"));
                }
                tokio::time::sleep(COMMIT_RETRY_PAUSE).await;
            }
        }
    }
}
