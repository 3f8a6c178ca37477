//! The commands that change a consumer group's offsets in a topic: reset them to a time, skip the backlog, or copy them
//! from another group.

use clap::ArgAction::Set;
use clap::Args;
use minimq_client::MessageQueue;
use minimq_client::admin::QueueReset;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::operations::offsets::{NewOffsets, Reset, ResetOutcome};
use minimq_ops::operations::one_queue::Position;
use minimq_ops::options::times;
use minimq_ops::options::times::Moment;
use minimq_ops::options::values::{check_range, integer, refuse_without};
use minimq_ops::output::columns::plain_cell;
use minimq_ops::output::report::Report;
use serde_json::json;

use crate::group::queue_offset::offset_change_report;
use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "resetOffsetByTime",
        about: "Move a group's offsets to a point in time, to replay or skip messages",
        example: "resetOffsetByTime -g billing -t Orders -s 2026-01-05#09:30:00:000",
        confirmation: Some("moves the group: messages are consumed again or skipped"),
        run: &Run::of(reset),
    },
    CommandSpec {
        name: "skipAccumulatedMessage",
        about: "Move a group's offsets to the end of a topic, past its backlog",
        example: "skipAccumulatedMessage -g billing -t Orders",
        confirmation: Some("skips every message the group has not consumed"),
        run: &Run::of(skip),
    },
    CommandSpec {
        name: "cloneGroupOffset",
        about: "Copy a group's offsets for one topic to another group",
        example: "cloneGroupOffset -s billing -d billing-new -t Orders",
        confirmation: Some("overwrites the offsets of the other group in that topic"),
        run: &Run::of(clone_offsets),
    },
];

#[derive(Args)]
#[command(mut_arg("broker", |arg| arg.help("Only this broker, name or host:port").long("broker")))]
#[command(mut_arg("cluster", |arg| {
    arg.short(None).long("cluster").help("Only this cluster's brokers; -c NAME means the same")
}))]
struct ResetOffsetByTimeArgs {
    /// The consumer group
    #[arg(short, long)]
    group: String,
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// Target time, such as start, end, yesterday, "2026-12-23 13:00", -2h, or milliseconds
    #[arg(short = 's', long, value_parser = Moment::reset_target)]
    timestamp: Moment,
    /// Offsets may move forward too
    #[arg(short, long, default_value = "true", action = Set)]
    force: bool,
    /// The group's consumers are C++ clients
    #[arg(short, long)]
    cplus: bool,
    #[command(flatten)]
    target: Target,
    /// Only this queue, with -b
    #[arg(short, long, value_parser = integer::<i32>, conflicts_with = "cplus")]
    queue: Option<i32>,
    /// With -q: the target offset, which overrides -s. -o json means --output json
    #[arg(short, long, value_parser = integer::<i64>)]
    offset: Option<i64>,
}

#[derive(Args)]
struct SkipAccumulatedMessageArgs {
    /// The consumer group
    #[arg(short, long)]
    group: String,
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// Must be true: skipping moves offsets forward
    #[arg(short, long, default_value = "true", action = Set)]
    force: bool,
    /// Only this cluster's brokers
    #[arg(short, long)]
    cluster: Option<String>,
}

#[derive(Args)]
struct CloneGroupOffsetArgs {
    /// The group to copy from
    #[arg(short, long = "srcGroup")]
    src_group: String,
    /// The group to copy to
    #[arg(short, long = "destGroup")]
    dest_group: String,
    /// The topic
    #[arg(short, long)]
    topic: String,
    /// Copies even if the source group no longer subscribes to the topic
    #[arg(short, long)]
    offline: Option<bool>,
}

async fn reset(cx: &Context, args: &ResetOffsetByTimeArgs) -> Outcome {
    let target = &args.target;
    refuse_without(
        args.queue.is_some() && target.broker.is_none(),
        "--queue",
        "--broker",
    )?;
    refuse_without(
        args.offset.is_some() && args.queue.is_none(),
        "--offset",
        "--queue",
    )?;
    if let (Some(broker), Some(queue_id)) = (&target.broker, args.queue) {
        return reset_queue(cx, args, broker, queue_id).await;
    }
    let (when, timestamp) = (&args.timestamp.text, args.timestamp.ms);
    let force = args.force;
    let (group, topic) = (&args.group, &args.topic);
    let heading = format!(
        "rollback consumer offset by specified group[{group}], topic[{topic}], force[{force}], \
         timestamp(string)[{when}], timestamp(long)[{timestamp}]"
    );
    let reset = Reset {
        force,
        for_cpp: args.cplus,
        ..Reset::to(timestamp, group, topic)
    };
    Ok(report(Some(heading), reset.run(cx, target).await?))
}

async fn reset_queue(
    cx: &Context,
    args: &ResetOffsetByTimeArgs,
    broker: &str,
    queue_id: i32,
) -> Outcome {
    let position = Position::read(cx, &args.group, &args.topic, broker, queue_id).await?;
    let requested = match (args.offset, args.timestamp.ms) {
        (Some(offset), _) => {
            check_range(offset, &position.bounds).map_err(|wrong| wrong.for_option("--offset"))?
        }
        (None, times::LATEST) => *position.bounds.end(),
        (None, ms) => cx.admin.search_offset(&position.queue, ms).await?,
    };
    let from = position.offset();
    let to = if args.force {
        requested
    } else {
        requested.min(from)
    };
    let change = position.plan_move(from, to)?;
    position.apply(cx, &change).await?;
    Ok(offset_change_report(&position, &change))
}

async fn skip(cx: &Context, args: &SkipAccumulatedMessageArgs) -> Outcome {
    if !args.force {
        return Err(Failure::Usage(
            "with --force false no offset moves forward, so skipping has no effect".to_owned(),
        ));
    }
    let target = Target::of_cluster(args.cluster.as_deref());
    let reset = Reset::to(times::LATEST, &args.group, &args.topic);
    Ok(report(None, reset.run(cx, &target).await?))
}

/// The table of new offsets. As in RocketMQ, its columns depend on whether the group had members online.
pub(crate) fn report(heading: Option<String>, done: ResetOutcome) -> Report {
    let report = Report::default()
        .lines(heading)
        .with_failures(done.failures);
    match done.queues {
        NewOffsets::Online(queues) => online_report(report, queues),
        NewOffsets::Offline(queues) => offline_report(report, queues),
    }
}

fn online_report(report: Report, mut rows: Vec<(MessageQueue, i64)>) -> Report {
    rows.sort();
    let report = report.columns(
        &rows,
        &[
            ("#brokerName", "broker", |(queue, _)| {
                plain_cell(&*queue.broker_name)
            }),
            ("#queueId", "queueId", |(queue, _)| {
                plain_cell(queue.queue_id)
            }),
            ("#offset", "offset", |(_, offset)| plain_cell(*offset)),
        ],
    );
    report.wrap_json(|queues| json!({ "online": true, "queues": queues }))
}

fn offline_report(report: Report, mut resets: Vec<QueueReset>) -> Report {
    resets.sort_by(|a, b| a.queue.cmp(&b.queue));
    let report = report.columns(
        &resets,
        &[
            ("#brokerName", "broker", |reset| {
                plain_cell(&*reset.queue.broker_name)
            }),
            ("#queueId", "queueId", |reset| {
                plain_cell(reset.queue.queue_id)
            }),
            ("#brokerOffset", "brokerOffset", |reset| {
                plain_cell(reset.broker_offset)
            }),
            ("#consumerOffset", "consumerOffset", |reset| {
                plain_cell(reset.consumer_offset.unwrap_or(-1))
            }),
            ("#timestampOffset", "timestampOffset", |reset| {
                plain_cell(reset.timestamp_offset)
            }),
            ("#rollbackOffset", "rollbackOffset", |reset| {
                plain_cell(reset.new_offset)
            }),
        ],
    );
    report.wrap_json(|queues| json!({ "online": false, "queues": queues }))
}

async fn clone_offsets(cx: &Context, args: &CloneGroupOffsetArgs) -> Outcome {
    let (from, to, topic) = (&args.src_group, &args.dest_group, &args.topic);
    let includes_unsubscribed = args.offline.unwrap_or(false);
    if from == to {
        return Err(Failure::Usage(format!(
            "-s and -d are both {from}, so a copy has no effect"
        )));
    }
    cx.record_unreached_sets_of_topic(topic).await?;
    // Called only to fail if the source group is unknown.
    cx.admin.brokers_of_group(from).await?;
    let brokers = cx.admin.brokers_of(topic).await?;
    let addrs: Vec<String> = brokers.into_iter().map(|(_, addr)| addr).collect();
    check_source(cx, &addrs, (from, topic), includes_unsubscribed).await?;
    let (_, failures) = cx
        .fan_out(&addrs, |addr| {
            cx.admin
                .clone_offsets_at(addr, from, to, Some(topic), includes_unsubscribed)
        })
        .await?;
    let line =
        format!("clone group offset success. srcGroup[{from}], destGroup=[{to}], topic[{topic}]");
    Ok(Report::done(line).with_failures(failures))
}

/// Fails if the source group has nothing to copy, because brokers would copy nothing and still report success. Failed
/// queries are ignored: an account may be allowed to copy offsets but not to read them.
async fn check_source(
    cx: &Context,
    addrs: &[String],
    (group, topic): (&str, &str),
    includes_unsubscribed: bool,
) -> Result<(), Failure> {
    let key = format!("{topic}@{group}");
    let tables = cx
        .map_concurrently(addrs, |addr| cx.admin.all_consumer_offsets(addr))
        .await;
    if tables
        .into_iter()
        .all(|answer| answer.is_ok_and(|all| !all.offset_table.contains_key(&key)))
    {
        return Err(Failure::NotFound(format!(
            "group {group} has no offsets in topic {topic}, so nothing is copied"
        )));
    }
    if !includes_unsubscribed
        && let Ok(members) = cx.admin.consumer_connections(group, None).await
        && !members.subscription_table.is_empty()
        && !members.subscription_table.contains_key(topic)
    {
        return Err(Failure::Refused(format!(
            "group {group} does not subscribe to {topic} now: -o true copies its offsets all the same"
        )));
    }
    Ok(())
}
