//! Prints the messages of a topic or queue, optionally of a period.

use std::collections::BTreeMap;

use minimq_client::admin::Expression;
use minimq_client::{Delivery, MessageQueue};
use minimq_protocol::name::TOOLS_CONSUMER_GROUP;
use serde_json::json;

use super::shape::{message_json, message_line};
use crate::command::{CommandSpec, Opt, Outcome, default, optional, required};
use crate::context::Context;
use crate::failure::Failure;
use crate::queries::reading::{MAX, Span, Walk};
use crate::report::Report;
use crate::text;

const SINCE: &str = "Stored not before, as yesterday, \"2026-12-23 13:00\", -2h, or milliseconds";
const TOPIC: Opt = required('t', "topic", "The topic");
const TAGS: Opt = default('s', "subExpression", "*", "Tags, as TagA || TagB");
const CHARSET: Opt = default(
    'c',
    "charsetName",
    "UTF-8",
    "UTF-8, ISO-8859-1, or hex to see bytes",
);
const BEGIN: Opt = optional('b', "beginTimestamp", SINCE);
const END: Opt = optional('e', "endTimestamp", "Stored before");

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "printMsg",
        about: "Print the messages of a topic, selected by tag and time",
        example: "printMsg -t Orders -s TagA",
        options: &[
            TOPIC,
            CHARSET,
            TAGS,
            BEGIN,
            END,
            default('d', "printBody", "true", "With the bodies"),
            MAX,
        ],
        danger: None,
        run: |cx| Box::pin(print(cx)),
    },
    CommandSpec {
        name: "printMsgByQueue",
        about: "Print the messages of one queue (-p true), or count them by tag (-f true)",
        example: "printMsgByQueue -t Orders -a broker-a -i 0 -p true -d true",
        options: &[
            TOPIC,
            required('a', "brokerName", "The broker's name"),
            required('i', "queueId", "The queue"),
            CHARSET,
            TAGS,
            BEGIN,
            END,
            default('p', "print-msg", "false", "Prints the messages"),
            default('d', "printBody", "false", "With the bodies"),
            default('f', "calculate", "false", "Counts the messages by tag"),
            MAX,
        ],
        danger: None,
        run: |cx| Box::pin(print_queue(cx)),
    },
    CommandSpec {
        name: "consumeMessage",
        about: "Print messages from a topic, queue or offset without committing offsets",
        example: "consumeMessage -t Orders -b broker-a -i 0 -c 10",
        options: &[
            TOPIC,
            optional('b', "brokerName", "Only this broker"),
            optional('i', "queueId", "Only this queue, with -b"),
            optional('o', "offset", "The first offset, with -i"),
            default(
                'g',
                "consumerGroup",
                TOOLS_CONSUMER_GROUP,
                "The group in whose name it is read; no offset is stored",
            ),
            optional('s', "beginTimestamp", SINCE),
            optional('e', "endTimestamp", "Stored before"),
            default('c', "MessageNumber", "128", "Maximum number of messages"),
        ],
        danger: None,
        run: |cx| Box::pin(consume(cx)),
    },
];

/// The range of a queue between two times. The whole queue if no times are given.
pub(crate) async fn span(cx: &Context, queue: &MessageQueue) -> Result<Span, Failure> {
    let (begin, end) = cx.period("beginTimestamp", "endTimestamp")?;
    let (min, max) = (
        cx.admin.min_offset(queue).await?,
        cx.admin.max_offset(queue).await?,
    );
    let mut span = Span::all(min, max);
    if let Some(when) = begin.filter(|when| *when >= 0) {
        span.from = cx.admin.search_offset(queue, when).await?.max(min);
        span.since_ms = when;
    }
    if let Some(when) = end.filter(|when| *when >= 0) {
        span.until_ms = when;
    }
    Ok(span)
}

/// The character set of bodies.
#[derive(Clone, Copy)]
enum Charset {
    Utf8,
    Latin1,
    Hex,
}

impl Charset {
    fn of(cx: &Context) -> Result<Self, Failure> {
        let name = cx.text("charsetName")?;
        match name.to_ascii_lowercase().as_str() {
            "utf-8" | "utf8" | "us-ascii" | "ascii" => Ok(Self::Utf8),
            "iso-8859-1" | "latin1" => Ok(Self::Latin1),
            "hex" => Ok(Self::Hex),
            _ => Err(Failure::Usage(format!(
                "--charsetName is \"{name}\", it must be UTF-8, ISO-8859-1 or hex"
            ))),
        }
    }

    fn line(self, message: &Delivery, body: bool) -> String {
        let other = match self {
            Self::Utf8 => return message_line(message, body),
            _ if !body => return message_line(message, false),
            Self::Latin1 => message.body().iter().map(|b| char::from(*b)).collect(),
            Self::Hex => message
                .body()
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect::<String>(),
        };
        message_line(message, false).replace("NOT PRINT BODY", &other)
    }
}

fn limit(cx: &Context) -> Result<usize, Failure> {
    Ok(cx.optional_number("max")?.unwrap_or(usize::MAX))
}

async fn print(cx: &Context) -> Outcome {
    let (topic, tags) = (cx.text("topic")?, cx.text("subExpression")?);
    let (bodies, charset, most) = (cx.boolean("printBody")?, Charset::of(cx)?, limit(cx)?);
    // Check the times before any request is sent.
    cx.period("beginTimestamp", "endTimestamp")?;
    cx.expect_sets_of(topic).await?;
    let route = cx.admin.topic_route(topic).await?;
    let (mut json, mut lines) = (Vec::new(), Vec::new());
    for queue in route.readable.iter() {
        let span = span(cx, queue).await?;
        lines.push(format!(
            "minOffset={}, maxOffset={}, {queue}",
            span.from, span.to
        ));
        let walk = Walk {
            queue,
            expression: Expression::Tags(tags),
            group: TOOLS_CONSUMER_GROUP,
            span,
        };
        walk.run(cx, |message| {
            if json.len() >= most {
                return Ok(false);
            }
            lines.push(charset.line(&message, bodies));
            json.push(message_json(&message));
            Ok(true)
        })
        .await?;
        lines.push("-".repeat(56));
    }
    Ok(Report::new(json.into()).lines(lines))
}

async fn print_queue(cx: &Context) -> Outcome {
    let queue = MessageQueue::new(
        cx.text("topic")?,
        cx.text("brokerName")?,
        cx.number("queueId")?,
    );
    let (prints, bodies, counts) = (
        cx.boolean("print-msg")?,
        cx.boolean("printBody")?,
        cx.boolean("calculate")?,
    );
    let (charset, most) = (Charset::of(cx)?, limit(cx)?);
    let route = cx.admin.topic_route(&queue.topic).await?;
    // For a queue that does not exist, a broker answers as for an empty one.
    if !route.readable.contains(&queue) {
        return Err(no_such_queue(&queue.topic));
    }
    let span = span(cx, &queue).await?;
    let mut by_tag: BTreeMap<String, u64> = BTreeMap::new();
    let (mut json, mut lines, mut count) = (Vec::new(), Vec::new(), 0);
    let walk = Walk {
        queue: &queue,
        expression: Expression::Tags(cx.text("subExpression")?),
        group: TOOLS_CONSUMER_GROUP,
        span,
    };
    walk.run(cx, |message| {
        if count >= most {
            return Ok(false);
        }
        count += 1;
        *by_tag
            .entry(message.tag().unwrap_or_default().to_owned())
            .or_default() += 1;
        if prints {
            lines.push(charset.line(&message, bodies));
            json.push(message_json(&message));
        }
        Ok(true)
    })
    .await?;
    let mut tags: Vec<(String, u64)> = by_tag.into_iter().collect();
    tags.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    let counted: BTreeMap<&str, u64> = tags.iter().map(|(tag, n)| (tag.as_str(), *n)).collect();
    let report = Report::new(json!({
        "from": span.from, "to": span.to, "count": count, "tags": counted, "messages": json,
    }))
    .lines(lines);
    Ok(if counts {
        report.lines(
            tags.iter()
                .map(|(tag, count)| format!("Tag: {tag:<30} Count: {count}")),
        )
    } else {
        report
    })
}

fn no_such_queue(topic: &str) -> Failure {
    Failure::NotFound(format!(
        "topic {topic} has no such queue; `mqadmin topicStatus -t {topic}` shows them"
    ))
}

/// Refuses what the stock tool refuses, with its texts.
fn check_consume(cx: &Context) -> Result<(), Failure> {
    let refuse = |text: &str| Err(Failure::Usage(text.to_owned()));
    if cx.number::<i64>("MessageNumber")? <= 0 {
        return refuse("Please input a positive messageNumber!");
    }
    let has = |long| cx.optional(long).is_some();
    if has("queueId") && !has("brokerName") {
        return refuse("Please set the brokerName before queueId!");
    }
    if has("offset") && !has("queueId") {
        return refuse("Please set queueId before offset!");
    }
    let (begin, end) = (cx.time("beginTimestamp")?, cx.time("endTimestamp")?);
    let now = text::now_ms();
    if begin.is_some_and(|begin| begin > now) {
        return refuse("Please set the beginTimestamp before now!");
    }
    if end.is_some_and(|end| end > now) {
        return refuse("Please set the endTimestamp before now!");
    }
    if let (Some(begin), Some(end)) = (begin, end)
        && begin > end
        && end >= 0
    {
        return refuse(
            "Please make sure that the beginTimestamp is less than or equal to the endTimestamp",
        );
    }
    Ok(())
}

async fn consume(cx: &Context) -> Outcome {
    check_consume(cx)?;
    let (topic, broker) = (cx.text("topic")?, cx.optional("brokerName"));
    let most: usize = cx.number("MessageNumber")?;
    let queue_id: Option<i32> = cx.optional_number("queueId")?;
    let offset: Option<i64> = cx.optional_number("offset")?;
    let group = cx.text("consumerGroup")?;
    if broker.is_none() {
        cx.expect_sets_of(topic).await?;
    }
    let route = cx.admin.topic_route(topic).await?;
    let wanted = |queue: &&MessageQueue| {
        broker.is_none_or(|name| queue.broker_name == name)
            && queue_id.is_none_or(|id| queue.queue_id == id)
    };
    let queues: Vec<&MessageQueue> = route.readable.iter().filter(wanted).collect();
    if queues.is_empty() {
        return Err(no_such_queue(topic));
    }
    let (mut json, mut lines) = (Vec::new(), vec!["Consume ok".to_owned()]);
    for queue in queues {
        if json.len() >= most {
            break;
        }
        let mut span = span(cx, queue).await?;
        if let Some(offset) = offset {
            span.from = offset;
        }
        let walk = Walk {
            queue,
            expression: Expression::Tags("*"),
            group,
            span,
        };
        walk.run(cx, |message| {
            lines.push(message_line(&message, true));
            json.push(message_json(&message));
            Ok(json.len() < most)
        })
        .await?;
    }
    Ok(Report::new(json.into()).lines(lines))
}
