//! RocketMQ's commands `printMsg`, `printMsgByQueue` and `consumeMessage`, which print the messages of a topic or
//! queue, optionally within a time range. None of them commits offsets.

use std::collections::BTreeMap;

use clap::ArgAction::Set;
use clap::Args;
use minimq_client::MessageQueue;
use minimq_client::admin::Expression;
use minimq_ops::connection::context::Context;
use minimq_ops::failure::Failure;
use minimq_ops::options::period::{RocketMqPeriod, TimeRange};
use minimq_ops::options::values::{integer, refuse_without};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::queries::reading::QueueScan;
use minimq_protocol::name::TOOLS_CONSUMER_GROUP;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};
use crate::views::formats::{Charset, message_json, message_line};

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "printMsg",
        about: "Print the messages of a topic, selected by tag and time",
        example: "printMsg -t Orders -s TagA",
        confirmation: None,
        run: &Run::of(print),
    },
    CommandSpec {
        name: "printMsgByQueue",
        about: "Print the messages of one queue (-p true), or count them by tag (-f true)",
        example: "printMsgByQueue -t Orders -a broker-a -i 0 -p true -d true",
        confirmation: None,
        run: &Run::of(print_queue),
    },
    CommandSpec {
        name: "consumeMessage",
        about: "Print messages from a topic, queue or offset without committing offsets",
        example: "consumeMessage -t Orders -b broker-a -i 0 -c 10",
        confirmation: None,
        run: &Run::of(consume),
    },
];

#[derive(Args)]
struct PrintMsgArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// UTF-8, ISO-8859-1, or hex to see bytes [default: UTF-8]
    #[arg(short, long = "charsetName")]
    charset: Option<Charset>,
    /// Only these tags, such as TagA || TagB
    #[arg(short = 's', long = "subExpression", default_value = "*")]
    tags: String,
    #[command(flatten)]
    period: RocketMqPeriod,
    /// Prints the bodies too
    #[arg(short = 'd', long = "printBody", default_value = "true", action = Set)]
    print_body: bool,
    /// Maximum number of messages
    #[arg(long, value_parser = integer::<usize>)]
    max: Option<usize>,
    /// Must equal -t: light message queues are not supported
    #[arg(short, long = "lmqParentTopic")]
    lmq_parent_topic: Option<String>,
}

#[derive(Args)]
struct PrintMsgByQueueArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// The broker's name
    #[arg(short = 'a', long = "brokerName")]
    broker: String,
    /// The queue
    #[arg(short = 'i', long = "queueId", value_parser = integer::<i32>)]
    queue_id: i32,
    /// UTF-8, ISO-8859-1, or hex to see bytes [default: UTF-8]
    #[arg(short, long = "charsetName")]
    charset: Option<Charset>,
    /// Only these tags, such as TagA || TagB
    #[arg(short = 's', long = "subExpression", default_value = "*")]
    tags: String,
    #[command(flatten)]
    period: RocketMqPeriod,
    /// Prints the messages
    #[arg(short, long, default_value = "false", action = Set)]
    print_msg: bool,
    /// Prints the bodies too
    #[arg(short = 'd', long = "printBody", default_value = "false", action = Set)]
    print_body: bool,
    /// Counts the messages by tag
    #[arg(short = 'f', long, default_value = "false", action = Set)]
    calculate: bool,
    /// Maximum number of messages
    #[arg(long, value_parser = integer::<usize>)]
    max: Option<usize>,
}

#[derive(Args)]
#[command(mut_arg("begin", |arg| arg.short('s')))]
struct ConsumeMessageArgs {
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// Only this broker
    #[arg(short, long = "brokerName")]
    broker: Option<String>,
    /// Only this queue, with -b
    #[arg(short = 'i', long = "queueId", value_parser = integer::<i32>)]
    queue_id: Option<i32>,
    /// The first offset, with -i
    #[arg(short, long, value_parser = integer::<i64>)]
    offset: Option<i64>,
    /// Reads as this group, without committing offsets
    #[arg(short, long = "consumerGroup", default_value = TOOLS_CONSUMER_GROUP)]
    group: String,
    #[command(flatten)]
    period: RocketMqPeriod,
    /// Maximum number of messages
    #[arg(short = 'c', long = "MessageNumber", default_value = "128", value_parser = integer::<i64>)]
    max: i64,
}

fn checked_charset(given: Option<Charset>, prints_body: bool) -> Result<Charset, Failure> {
    refuse_without(
        given.is_some() && !prints_body,
        "--charsetName",
        "--printBody true",
    )?;
    Ok(given.unwrap_or(Charset::Utf8))
}

/// Refuses to read a topic through the route of another. RocketMQ 5 does that for light message queues (LMQ), which are
/// not supported here.
pub(super) fn refuse_light_queues(route_topic: Option<&str>, topic: &str) -> Result<(), Failure> {
    match route_topic {
        Some(other) if other != topic => Err(Failure::Usage(format!(
            "light message queues are not supported, so {topic} cannot be read through the route of {other}: leave \
             that option out"
        ))),
        _ => Ok(()),
    }
}

async fn print(cx: &Context, args: &PrintMsgArgs) -> Outcome {
    let (topic, tags) = (&args.topic, &args.tags);
    let prints_bodies = args.print_body;
    let charset = checked_charset(args.charset, prints_bodies)?;
    let max_messages = args.max.unwrap_or(usize::MAX);
    refuse_light_queues(args.lmq_parent_topic.as_deref(), topic)?;
    let range = args.period.validated_range()?;
    cx.record_unreached_sets_of_topic(topic).await?;
    let route = cx.admin.topic_route(topic).await?;
    let (mut json, mut lines) = (Vec::new(), Vec::new());
    for queue in route.readable.iter() {
        let mut scan = QueueScan::within(cx, queue, range).await?;
        scan.expression = Expression::Tags(tags);
        lines.push(format!(
            "minOffset={}, maxOffset={}, {queue}",
            scan.from, scan.to
        ));
        scan.run(cx, |message| {
            if json.len() >= max_messages {
                return Ok(false);
            }
            lines.push(charset.line(&message, prints_bodies));
            json.push(message_json(&message));
            Ok(true)
        })
        .await?;
        lines.push("-".repeat(56));
    }
    Ok(Report::new(json.into()).lines(lines))
}

async fn print_queue(cx: &Context, args: &PrintMsgByQueueArgs) -> Outcome {
    let queue = MessageQueue::new(&args.topic, &args.broker, args.queue_id);
    let (prints_messages, prints_bodies, prints_tag_counts) =
        (args.print_msg, args.print_body, args.calculate);
    refuse_without(
        prints_bodies && !prints_messages,
        "--printBody",
        "--print-msg true",
    )?;
    let charset = checked_charset(args.charset, prints_bodies)?;
    let max_messages = args.max.unwrap_or(usize::MAX);
    let route = cx.admin.topic_route(&queue.topic).await?;
    // Check the route, because a broker would report a queue that does not exist as empty.
    if !route.readable.contains(&queue) {
        return Err(no_such_queue(&queue.topic));
    }
    let mut scan = QueueScan::within(cx, &queue, args.period.validated_range()?).await?;
    scan.expression = Expression::Tags(&args.tags);
    let mut by_tag: BTreeMap<String, u64> = BTreeMap::new();
    let (mut json, mut lines, mut count) = (Vec::new(), Vec::new(), 0);
    scan.run(cx, |message| {
        if count >= max_messages {
            return Ok(false);
        }
        count += 1;
        *by_tag
            .entry(message.tag().unwrap_or_default().to_owned())
            .or_default() += 1;
        if prints_messages {
            lines.push(charset.line(&message, prints_bodies));
            json.push(message_json(&message));
        }
        Ok(true)
    })
    .await?;
    let mut tags: Vec<(String, u64)> = by_tag.into_iter().collect();
    tags.sort_by(|(tag_a, count_a), (tag_b, count_b)| {
        count_b.cmp(count_a).then_with(|| tag_a.cmp(tag_b))
    });
    let counted: BTreeMap<&str, u64> = tags.iter().map(|(tag, n)| (tag.as_str(), *n)).collect();
    let report = Report::new(json!({
        "from": scan.from, "to": scan.to, "count": count, "tags": counted, "messages": json,
    }))
    .lines(lines);
    Ok(if prints_tag_counts {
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
        "topic {topic} has no such queue; `mqadmin topic describe {topic}` shows them"
    ))
}

/// Rejects the same arguments as Apache RocketMQ's mqadmin, with the same messages.
fn check_consume(args: &ConsumeMessageArgs) -> Result<(), Failure> {
    let refuse = |text: &str| Err(Failure::Usage(text.to_owned()));
    if args.max <= 0 {
        return refuse("Please input a positive messageNumber!");
    }

    if args.queue_id.is_some() && args.broker.is_none() {
        return refuse("Please set the brokerName before queueId!");
    }
    if args.offset.is_some() && args.queue_id.is_none() {
        return refuse("Please set queueId before offset!");
    }
    let TimeRange {
        begin_ms: begin,
        end_ms: end,
    } = args.period.range();
    let now = text::now_ms();
    if begin.is_some_and(|begin| begin > now) {
        return refuse("Please set the beginTimestamp before now!");
    }
    if end.is_some_and(|end| end > now) {
        return refuse("Please set the endTimestamp before now!");
    }
    // A negative end stands for "latest".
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

async fn consume(cx: &Context, args: &ConsumeMessageArgs) -> Outcome {
    check_consume(args)?;
    let (topic, broker) = (&args.topic, args.broker.as_deref());
    let max_messages = args.max as usize;
    let queue_id = args.queue_id;
    if broker.is_none() {
        cx.record_unreached_sets_of_topic(topic).await?;
    }
    let route = cx.admin.topic_route(topic).await?;
    let is_selected = |queue: &&MessageQueue| {
        broker.is_none_or(|name| queue.broker_name == name)
            && queue_id.is_none_or(|id| queue.queue_id == id)
    };
    let queues: Vec<&MessageQueue> = route.readable.iter().filter(is_selected).collect();
    if queues.is_empty() {
        return Err(no_such_queue(topic));
    }
    let (mut json, mut lines) = (Vec::new(), vec!["Consume ok".to_owned()]);
    for queue in queues {
        if json.len() >= max_messages {
            break;
        }
        let mut scan = QueueScan::within(cx, queue, args.period.range()).await?;
        scan.from = args.offset.unwrap_or(scan.from);
        scan.group = &args.group;
        scan.run(cx, |message| {
            let with_body = true;
            lines.push(message_line(&message, with_body));
            json.push(message_json(&message));
            Ok(json.len() < max_messages)
        })
        .await?;
    }
    Ok(Report::new(json.into()).lines(lines))
}
