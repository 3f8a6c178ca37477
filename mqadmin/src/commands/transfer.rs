//! Copies messages between a topic and files or pipes: `send` and `consume`.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use minimq_client::admin::Expression;
use minimq_client::{
    Delivery, Error, Filter, Message, MessageQueue, PullConsumer, SendStatus, StartFrom,
};
use minimq_common::internal::escape_line;
use minimq_protocol::body::TopicExtras;
use minimq_protocol::internal::dedup::{DEDUP_ID, WINDOW_ATTRIBUTE};
use serde_json::json;

use super::import::{Import, Original};
use super::message_files::{Described, Lines, read_whole};
use super::sending::PRODUCER_GROUP;
use super::shape::{message_json, message_line};
use crate::command::{CommandSpec, Kind, Opt, Outcome, default, long, optional, word};
use crate::context::Context;
use crate::failure::Failure;
use crate::queries::pairs;
use crate::queries::selection::{BEGIN, END, SQL, Selection, TAGS, TEXT};
use crate::report::{Form, Report, print, warn};
use crate::{text, when};

/// How many messages are sent at the same time, and how many are listed in the report.
const CHUNK: usize = 256;
const TOLD: usize = 1000;
/// Largest message read from a file as a whole, bytes.
const MAX_BODY: u64 = 64 << 20;
/// The number of delay levels that a broker has by default.
const USUAL_LEVELS: i32 = 18;
const TOPIC: Opt = word("TOPIC", "The topic");

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "send",
        about: "Send messages from arguments, files or standard input",
        example: "send Orders first second\n  mqadmin send Orders --file orders.jsonl --each json",
        options: &[
            TOPIC,
            optional('p', "body", "One message with this body"),
            optional(
                'f',
                "file",
                "Reads this file (-: standard input). Without it, each argument after the topic is a message; without arguments, reads standard input",
            ),
            long(
                "each",
                Kind::Default("line"),
                "What a message is: line, json (as consume writes; keeps queues, order, ids and born times), or file",
            ),
            optional('k', "key", "Key of every message"),
            optional('c', "tags", "Tag of every message"),
            long(
                "property",
                Kind::Many,
                "A property of every message, name=value; may be repeated, or list several with ,",
            ),
            long(
                "delay",
                Kind::Optional,
                "Delay level of every message; brokers have 1 to 18 unless messageDelayLevel says otherwise",
            ),
            long(
                "after",
                Kind::Optional,
                "Delivers every message after this time: 90s, 2h, 300d",
            ),
            long(
                "at",
                Kind::Optional,
                "Delivers every message at this time: +2h, 13:00, tomorrow, \"2027-01-31 08:00\"",
            ),
            long(
                "priority",
                Kind::Optional,
                "Priority of every message, from 0; it chooses the queue",
            ),
            long(
                "dedup-id",
                Kind::Optional,
                "Identity of the one message; a topic with dedup.window stores it once, however often it is sent",
            ),
            optional('b', "broker", "The broker's name, in file order"),
            optional('i', "qid", "The queue, with -b"),
        ],
        danger: None,
        run: |cx| Box::pin(send(cx)),
    },
    CommandSpec {
        name: "consume",
        about: "Read messages of a topic to standard output or a file",
        example: "consume Orders --each json --file orders.jsonl",
        options: &[
            TOPIC,
            optional(
                'g',
                "group",
                "Consumes as this group and stores its offsets; without it nothing is stored",
            ),
            BEGIN,
            END,
            TAGS,
            SQL,
            TEXT,
            optional('f', "file", "To this file instead of standard output"),
            long(
                "each",
                Kind::Default("text"),
                "How a message is written: text, body (and a line end), or json",
            ),
            default('c', "max", "0", "Maximum number of messages; 0: no limit"),
            long(
                "idle",
                Kind::Default("2"),
                "With -g: stops after this many seconds without a message; 0: never",
            ),
        ],
        danger: None,
        run: |cx| Box::pin(consume(cx)),
    },
];

/// The options of `send` that apply to every message.
struct Common<'g> {
    topic: &'g str,
    key: Option<&'g str>,
    tag: Option<&'g str>,
    properties: Vec<(&'g str, &'g str)>,
    wait: Option<Wait>,
    priority: Option<u16>,
}

enum Wait {
    Level(i32),
    For(Duration),
    Until(SystemTime),
}

impl Wait {
    fn of(cx: &Context) -> Result<Option<Self>, Failure> {
        let at = cx
            .optional("at")
            .map(when::due)
            .transpose()
            .map_err(Failure::Usage)?;
        Ok(Some(
            match (cx.optional("delay"), cx.optional("after"), at) {
                (None, None, None) => return Ok(None),
                (Some(_), None, None) => Self::Level(cx.number_in("delay", 1..=i32::MAX)?),
                (None, Some(after), None) => {
                    Self::For(when::duration(after).map_err(Failure::Usage)?)
                }
                (None, None, Some(ms)) if ms > text::now_ms() => {
                    Self::Until(UNIX_EPOCH + Duration::from_millis(ms as u64))
                }
                (None, None, Some(_)) => {
                    return Err(Failure::Usage(format!(
                        "--at {} is in the past: give a later time, with its day",
                        cx.text("at")?
                    )));
                }
                _ => {
                    return Err(Failure::Usage(
                        "give only one of --delay, --after and --at".to_owned(),
                    ));
                }
            },
        ))
    }
}

fn properties(cx: &Context) -> Result<Vec<(&str, &str)>, Failure> {
    let mut properties = Vec::new();
    for pair in cx
        .many("property")
        .flat_map(|list| list.trim().split_terminator(','))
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
        properties.push((name, value));
    }
    if let Some(id) = cx.optional("dedup-id") {
        if properties.iter().any(|(name, _)| *name == DEDUP_ID) {
            return Err(Failure::Usage(format!(
                "give only one of --dedup-id and --property {DEDUP_ID}"
            )));
        }
        properties.push((DEDUP_ID, id));
    }
    Ok(properties)
}

/// A broker takes its highest level in place of one that it does not have, and says nothing. Only unusual levels are checked, because an
/// account that sends may lack the right to read settings.
async fn check_level(cx: &Context, level: i32) -> Result<(), Failure> {
    if level <= USUAL_LEVELS {
        return Ok(());
    }
    let places = cx.places(None).await?;
    let configs = cx
        .all(&places, |place| cx.admin.broker_config(&place.addr))
        .await;
    let levels = configs.iter().flatten().filter_map(|config| {
        Some(
            pairs(config)
                .get("messageDelayLevel")?
                .split_whitespace()
                .count(),
        )
    });
    match levels.max() {
        Some(highest) if level as usize > highest => Err(Failure::Usage(format!(
            "--delay is {level}, but the highest level is {highest}: for a length of time, use --after {level}s"
        ))),
        _ => Ok(()),
    }
}

/// Whether a topic is known to lack a setting at one of its brokers. An account that sends may lack the right to read settings.
async fn topic_lacks(cx: &Context, topic: &str, has_setting: fn(&TopicExtras) -> bool) -> bool {
    let brokers = match cx.admin.brokers_of(topic).await {
        Ok(brokers) => brokers,
        Err(error) => return matches!(error, Error::TopicNotFound { .. }),
    };
    let tables = cx
        .all(&brokers, |(_, addr)| cx.admin.full_topics(addr))
        .await;
    tables
        .iter()
        .flatten()
        .filter_map(|table| table.topic_config_table.get(topic))
        .any(|known| !has_setting(&known.extras))
}

/// A topic without a window would take the id, and store every repeat.
async fn check_window(cx: &Context, topic: &str) -> Result<(), Failure> {
    let has_window = |extras: &TopicExtras| {
        extras
            .attributes
            .as_ref()
            .is_some_and(|all| all.contains_key(WINDOW_ATTRIBUTE))
    };
    if topic_lacks(cx, topic, has_window).await {
        return Err(Failure::Usage(format!(
            "--dedup-id needs a topic with {WINDOW_ATTRIBUTE}: set it with `mqadmin updateTopic -c CLUSTER -t {topic} -a +{WINDOW_ATTRIBUTE}=120`, and add --patch if the topic exists"
        )));
    }
    Ok(())
}

fn priority_of(cx: &Context) -> Result<Option<u16>, Failure> {
    if cx.optional("priority").is_none() {
        return Ok(None);
    }
    for other in ["delay", "after", "at", "qid"] {
        if cx.optional(other).is_some() {
            return Err(Failure::Usage(format!(
                "give only one of --priority and --{other}"
            )));
        }
    }
    cx.number_in("priority", 0..=u16::MAX).map(Some)
}

async fn check_priority_topic(cx: &Context, topic: &str) -> Result<(), Failure> {
    if !topic_lacks(cx, topic, |extras| {
        extras.message_type() == Some("PRIORITY")
    })
    .await
    {
        return Ok(());
    }
    Err(Failure::Usage(format!(
        "--priority has no effect on the order of delivery in {topic}: give the topic `updateTopic -a +message.type=PRIORITY`"
    )))
}

impl<'g> Common<'g> {
    fn of(cx: &'g Context) -> Result<Self, Failure> {
        Ok(Self {
            topic: cx.text("TOPIC")?,
            key: cx.optional("key"),
            tag: cx.optional("tags"),
            properties: properties(cx)?,
            wait: Wait::of(cx)?,
            priority: priority_of(cx)?,
        })
    }

    fn add(&self, mut message: Message) -> Message {
        for key in self.key.unwrap_or_default().split_whitespace() {
            message = message.key(key);
        }
        if let Some(tag) = self.tag {
            message = message.tag(tag);
        }
        for (name, value) in &self.properties {
            message = message.property(*name, *value);
        }
        if let Some(priority) = self.priority {
            message = message.priority(priority);
        }
        match self.wait {
            Some(Wait::Level(level)) => message.delay_level(level),
            Some(Wait::For(time)) => message.deliver_after(time),
            Some(Wait::Until(time)) => message.deliver_at(time),
            None => message,
        }
    }
}

/// Returns the messages of the input one by one.
struct Input<'g> {
    common: Common<'g>,
    source: Source<'g>,
    /// A message that was read ahead.
    first: Option<(Message, Original)>,
}

enum Source<'g> {
    /// Messages from the command line.
    Words(std::vec::IntoIter<&'g str>),
    /// A file with a single message. `None` after it was read.
    File(Option<&'g str>),
    /// A text with one message on each line.
    Text(Lines),
    /// A message in JSON on each line, as `consume` writes it.
    Json(Lines),
}

impl<'g> Input<'g> {
    fn of(cx: &'g Context) -> Result<Self, Failure> {
        let words: Vec<&str> = cx.verbatim("body").into_iter().chain(cx.words()).collect();
        let file = cx.optional("file");
        let path = file.unwrap_or("-");
        let source = match cx.text("each")? {
            "line" | "json" | "file" if !words.is_empty() => {
                if file.is_some() {
                    return Err(Failure::Usage(
                        "give messages as words or with --file, not both".to_owned(),
                    ));
                }
                if cx.was_given("each") {
                    return Err(Failure::Usage("--each has no effect on messages that are given as words: to read a file, put --file before its name".to_owned()));
                }
                Source::Words(words.into_iter())
            }
            "line" => Source::Text(Lines::open(path)?),
            "json" => Source::Json(Lines::open(path)?),
            "file" => Source::File(Some(path)),
            each => {
                return Err(Failure::Usage(format!(
                    "--each is \"{each}\", it must be line, json or file"
                )));
            }
        };
        let mut input = Self {
            common: Common::of(cx)?,
            source,
            first: None,
        };
        if cx.optional("dedup-id").is_some() {
            let first = input.next()?;
            if input.next()?.is_some() {
                return Err(Failure::Usage(format!(
                    "--dedup-id is for one message, as all others would be its repeats: with --each json, give each the property {DEDUP_ID}"
                )));
            }
            input.first = first;
            input.source = Source::File(None);
        }
        Ok(input)
    }

    fn next(&mut self) -> Result<Option<(Message, Original)>, Failure> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        let (topic, mut original) = (self.common.topic, Original::default());
        let message = match &mut self.source {
            Source::Words(words) => words
                .next()
                .map(|body| Message::new(topic, body.to_owned())),
            Source::File(path) => match path.take() {
                Some(path) => Some(Message::new(topic, read_whole(path, MAX_BODY)?)),
                None => None,
            },
            Source::Text(lines) => lines.next()?.map(|(_, line)| Message::new(topic, line)),
            Source::Json(lines) => match lines.next()? {
                Some((number, line)) => {
                    let described = Described::read(&line)
                        .map_err(|why| Failure::Usage(format!("line {number}: {why}")))?;
                    original = described.original.clone();
                    Some(described.message(topic))
                }
                None => None,
            },
        };
        Ok(message.map(|message| (self.common.add(message), original)))
    }
}

async fn send(cx: &Context) -> Outcome {
    let mut input = Input::of(cx)?;
    let topic = input.common.topic;
    if let Some(Wait::Level(level)) = input.common.wait {
        check_level(cx, level).await?;
    }
    if cx.optional("dedup-id").is_some() {
        check_window(cx, topic).await?;
    }
    if input.common.priority.is_some() {
        check_priority_topic(cx, topic).await?;
    }
    let queue_id: Option<i32> = cx.optional_number("qid")?;
    let queue = match (cx.optional("broker"), queue_id) {
        (Some(broker), id) => Some(MessageQueue::new(topic, broker, id.unwrap_or(0))),
        (None, Some(_)) => {
            return Err(Failure::Usage(
                "Broker name must be set if the queue is chosen!".to_owned(),
            ));
        }
        (None, None) => None,
    };
    if cx.dry_run {
        let (mut count, mut bytes) = (0u64, 0);
        while let Some((message, _)) = input.next()? {
            count += 1;
            bytes += message.body().len();
        }
        return Ok(
            Report::new(json!({ "dryRun": true, "messages": count, "bytes": bytes })).line(
                format!(
                    "would send {} of {} to {topic}",
                    text::count(count, "message"),
                    text::count(bytes, "byte")
                ),
            ),
        );
    }
    let producer = cx.client.producer(PRODUCER_GROUP).build().await?;
    let begin = Instant::now();
    let (mut sent, mut ids, mut failed) = (0u64, Vec::new(), Vec::new());
    let (mut wrong, mut held_back, mut unconfirmed) = (None, 0, 0);
    let mut handles = Vec::new();
    let mut duplicates = 0;
    let mut import = Import {
        cx,
        producer: &producer,
        only: queue,
        queues: None,
        stopped: Default::default(),
    };
    loop {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK {
            match input.next() {
                Ok(Some(message)) => chunk.push(message),
                Ok(None) => break,
                // Send the messages that were read before the error.
                Err(failure) => {
                    wrong = Some(failure);
                    break;
                }
            }
        }
        if chunk.is_empty() {
            break;
        }
        for outcome in import.send(chunk).await? {
            match outcome {
                None => held_back += 1,
                Some(Ok(receipt)) => {
                    sent += 1;
                    duplicates += u64::from(receipt.is_duplicate());
                    unconfirmed += u64::from(receipt.status != SendStatus::Stored);
                    if ids.len() < TOLD {
                        handles.extend(receipt.recall_handle().map(str::to_owned));
                        ids.push(receipt.id);
                    }
                }
                Some(Err(error)) => failed.push(error),
            }
        }
        if wrong.is_some() {
            break;
        }
    }
    producer.shutdown().await;
    if unconfirmed > 0 {
        warn(&format!(
            "mqadmin send: warning: the master has stored {} that its disk or its slaves did not confirm",
            text::count(unconfirmed, "message")
        ));
    }
    match (wrong, failed.pop()) {
        (Some(failure), _) if sent == 0 => Err(failure),
        (_, Some(error)) if sent == 0 => Err(error.into()),
        (wrong, last) => {
            let ms = begin.elapsed().as_millis() as u64;
            let count = held_back + failed.len() + usize::from(last.is_some());
            let mut json = json!({
                "topic": topic, "sent": sent, "failed": count, "ms": ms, "ids": ids,
            });
            let hint = (!handles.is_empty()).then(|| {
                if sent == 1 {
                    format!("It waits for its time: `mqadmin timerList -t {topic}` shows it.")
                } else {
                    format!("They wait for their time: `mqadmin timerList -t {topic}` shows them.")
                }
            });
            if hint.is_some() {
                json["recallHandles"] = json!(handles);
            }
            let line = format!(
                "{} sent to {topic} in {ms} ms",
                text::count(sent, "message")
            );
            let mut repeated = None;
            if duplicates > 0 {
                json["duplicates"] = json!(duplicates);
                repeated = Some(format!(
                    "{} not stored again ({WINDOW_ATTRIBUTE}).",
                    text::count_as(duplicates, "duplicate was", "duplicates were")
                ));
            }
            let mut report = Report::new(json).line(line).lines(repeated).lines(hint);
            if let Some(error) = last {
                report = report.partly(format!(
                    "{} not sent, the last: {error}",
                    text::count_as(count, "message was", "messages were")
                ));
            }
            if let Some(failure) = wrong {
                report = report.partly(format!("stopped there: {}", failure.describe()));
            }
            Ok(report)
        }
    }
}

/// Writes consumed messages.
struct Output<'g> {
    path: Option<&'g str>,
    /// Opened for the first message, so that a command that fails at once leaves the old file.
    file: Option<std::io::BufWriter<std::fs::File>>,
    each: &'g str,
    written: u64,
    most: u64,
}

impl<'g> Output<'g> {
    fn of(cx: &'g Context) -> Result<Self, Failure> {
        let each = match (cx.text("each")?, cx.form) {
            ("text" | "body", Form::Json)
                if cx.was_given("each") && cx.optional("file").is_none_or(|path| path == "-") =>
            {
                return Err(Failure::Usage(
                    "--each and --output json ask for different forms: give only one of them"
                        .to_owned(),
                ));
            }
            ("text", Form::Json) if !cx.was_given("each") => "json",
            (each @ ("text" | "body" | "json"), _) => each,
            (each, _) => {
                return Err(Failure::Usage(format!(
                    "--each is \"{each}\", it must be text, body or json"
                )));
            }
        };
        Ok(Self {
            path: cx.optional("file").filter(|path| *path != "-"),
            file: None,
            each,
            written: 0,
            most: match cx.number("max")? {
                0 => u64::MAX,
                most => most,
            },
        })
    }

    fn open(&mut self) -> Result<(), Failure> {
        if let Some(path) = self.path.filter(|_| self.file.is_none()) {
            let file = std::fs::File::create(path)
                .map_err(|error| Failure::io(format!("cannot write {path}"), error))?;
            self.file = Some(std::io::BufWriter::new(file));
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.written >= self.most
    }

    fn write(&mut self, message: &Delivery) -> Result<(), Failure> {
        let is_on_terminal = || self.path.is_none() && std::io::stdout().is_terminal();
        let escaped = |line: &str| escape_line(line).into_owned().into_bytes();
        let mut bytes = match self.each {
            "body" if is_on_terminal() => escaped(&String::from_utf8_lossy(message.body())),
            "body" => message.body().to_vec(),
            "json" => escaped(&message_json(message).to_string()),
            _ => escaped(&message_line(message, true)),
        };
        bytes.push(b'\n');
        self.written += 1;
        self.open()?;
        match &mut self.file {
            Some(file) => file
                .write_all(&bytes)
                .map_err(|error| Failure::io("cannot write the message", error)),
            None if self.each == "body" => std::io::stdout()
                .lock()
                .write_all(&bytes)
                .map_err(|_| Failure::ReaderGone),
            None => print(&String::from_utf8_lossy(&bytes)),
        }
    }

    fn finish(mut self, cx: &Context) -> Outcome {
        self.open()?;
        let Some(file) = &mut self.file else {
            return Ok(Report::shown());
        };
        file.flush()
            .map_err(|error| Failure::io("cannot write the last messages", error))?;
        let path = cx.text("file")?;
        Ok(
            Report::new(json!({ "file": path, "messages": self.written })).line(format!(
                "{} written to {path}",
                text::count(self.written, "message")
            )),
        )
    }
}

async fn consume(cx: &Context) -> Outcome {
    let topic = cx.text("TOPIC")?;
    let selection = Selection::of(cx)?;
    let is_given = |option: &&Opt| cx.was_given(option.long);
    if let Some(option) = [BEGIN, END, TEXT].iter().find(is_given)
        && cx.optional("group").is_some()
    {
        return Err(Failure::Usage(format!(
            "with -g, the group would lose the messages that --{} passes over: leave out -g",
            option.long
        )));
    }
    let idle: f64 = cx.number("idle")?;
    if !(0.0..=86_400.0).contains(&idle) {
        return Err(Failure::Usage(format!(
            "--idle is {idle}, it must be from 0 to 86400 seconds"
        )));
    }
    let mut output = Output::of(cx)?;
    cx.expect_sets_of(topic).await?;
    let route = cx.admin.topic_route(topic).await?;
    if let Some(path) = cx
        .optional("file")
        .filter(|path| cx.dry_run && *path != "-")
    {
        return Ok(Report::done(format!(
            "would write messages of {topic} to {path}"
        )));
    }
    let Some(group) = cx.optional("group") else {
        for queue in route.readable.iter() {
            if output.is_full() {
                break;
            }
            let offsets = selection.offsets(cx, queue).await?;
            let write = |message| {
                output.write(&message)?;
                Ok(!output.is_full())
            };
            selection.walk(cx, queue, offsets, write).await?;
        }
        return output.finish(cx);
    };
    if cx.dry_run {
        return Ok(Report::done(format!(
            "would consume {topic} as group {group}"
        )));
    }
    let filter = match selection.expression() {
        Expression::Tags(tags) => Filter::tags(tags),
        Expression::Sql(sql) => Filter::sql(sql),
    };
    let consumer = cx
        .client
        .pull_consumer(group)
        .start_from(StartFrom::Beginning)
        .subscribe(topic, filter)
        .auto_commit(false)
        .max_polled(1)
        .start()
        .await?;
    let idle = match idle {
        0.0 => Duration::MAX,
        seconds => Duration::from_secs_f64(seconds),
    };
    // Also after a failure the consumer must shut down, or its queue locks would block the next run.
    let copied = copy_until_idle(&consumer, &selection, &mut output, idle).await;
    let failing = consumer.failing().into_iter().filter(|_| !output.is_full());
    let failing = Vec::from_iter(failing.map(|(queue, error)| {
        format!("queue {} of {}: {error}", queue.queue_id, queue.broker_name)
    }));
    consumer.shutdown().await;
    copied?;
    Ok(output.finish(cx)?.missing(failing))
}

async fn copy_until_idle(
    consumer: &PullConsumer,
    selection: &Selection<'_>,
    output: &mut Output<'_>,
    idle: Duration,
) -> Result<(), Failure> {
    let mut last = Instant::now();
    while !output.is_full() && last.elapsed() < idle {
        for message in consumer.poll(Duration::from_millis(200)).await? {
            if selection.keeps(&message) {
                output.write(&message)?;
            }
            last = Instant::now();
        }
        // Commit only what was written.
        if let Some(file) = &mut output.file {
            file.flush()
                .map_err(|error| Failure::io("cannot write the messages", error))?;
        }
        consumer.commit().await?;
    }
    Ok(())
}
