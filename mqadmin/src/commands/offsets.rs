//! Offsets of groups: resetting, skipping, copying.

use minimq_client::MessageQueue;
use minimq_client::admin::QueueReset;
use minimq_protocol::code::response;
use serde_json::json;

use crate::columns::same;
use crate::command::{CommandSpec, Outcome, default, flag, optional, required};
use crate::context::Context;
use crate::failure::Failure;
use crate::report::Report;
use crate::when;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "resetOffsetByTime",
        about: "Move a group's offsets to a point in time, to replay or skip messages",
        example: "resetOffsetByTime -g billing -t Orders -s 2026-01-05#09:30:00:000",
        options: &[
            required('g', "group", "The consumer group"),
            required('t', "topic", "The topic"),
            required(
                's',
                "timestamp",
                "now, beginning, yesterday, \"2026-12-23 13:00\", -2h, or milliseconds",
            ),
            default('f', "force", "true", "Offsets may move forward too"),
            flag('c', "cplus", "The clients are C++ clients"),
        ],
        danger: Some("moves the group: messages are consumed again or skipped"),
        run: |cx| Box::pin(reset(cx)),
    },
    CommandSpec {
        name: "skipAccumulatedMessage",
        about: "Move a group's offsets to the end of a topic, past its backlog",
        example: "skipAccumulatedMessage -g billing -t Orders",
        options: &[
            required('g', "group", "The consumer group"),
            required('t', "topic", "The topic"),
            default('f', "force", "true", "Offsets may move forward"),
        ],
        danger: Some("skips every message the group has not consumed"),
        run: |cx| Box::pin(skip(cx)),
    },
    CommandSpec {
        name: "cloneGroupOffset",
        about: "Copy a group's offsets for one topic to another group",
        example: "cloneGroupOffset -s billing -d billing-new -t Orders",
        options: &[
            required('s', "srcGroup", "The group to copy from"),
            required('d', "destGroup", "The group to copy to"),
            required('t', "topic", "The topic"),
            optional(
                'o',
                "offline",
                "true: also topics the source group does not subscribe now",
            ),
        ],
        danger: Some("overwrites the offsets of the other group in that topic"),
        run: |cx| Box::pin(clone(cx)),
    },
];

async fn reset(cx: &Context) -> Outcome {
    let when = cx.text("timestamp")?;
    let timestamp = when::reset_target(when).map_err(Failure::Usage)?;
    let force = cx.boolean("force")?;
    let (group, topic) = (cx.text("group")?, cx.text("topic")?);
    let first = format!(
        "rollback consumer offset by specified group[{group}], topic[{topic}], force[{force}], timestamp(string)[{when}], timestamp(long)[{timestamp}]"
    );
    move_to(cx, timestamp, force, cx.flag("cplus"), Some(first)).await
}

async fn skip(cx: &Context) -> Outcome {
    if !cx.boolean("force")? {
        return Err(Failure::Usage(
            "with --force false no offset moves forward, so skipping has no effect".to_owned(),
        ));
    }
    move_to(cx, when::LATEST, true, false, None).await
}

async fn move_to(
    cx: &Context,
    timestamp: i64,
    force: bool,
    for_cpp: bool,
    first: Option<String>,
) -> Outcome {
    let (group, topic) = (cx.text("group")?, cx.text("topic")?);

    cx.expect_sets_of(topic).await?;
    let route = cx.admin.topic_route(topic).await?;
    let addrs: Vec<String> = route
        .each_broker()
        .map(|(_, addr)| addr.to_owned())
        .collect();
    let (done, missing) = cx
        .each(&addrs, |addr| async move {
            let answer = if for_cpp {
                cx.admin
                    .reset_cpp_offsets_at(addr, topic, group, timestamp, force)
                    .await
            } else {
                cx.admin
                    .reset_offsets_at(addr, topic, group, timestamp, force)
                    .await
            };
            match answer {
                Err(error) if error.code() == Some(response::CONSUMER_NOT_ONLINE) => Ok(None),
                answer => answer.map(Some),
            }
        })
        .await?;
    let report = Report::default().lines(first).missing(missing);
    if done.iter().all(|(_, table)| table.is_some()) {
        let tables = done.into_iter().filter_map(|(_, table)| table);
        return Ok(online_report(report, tables.flatten().collect()));
    }
    // No member is connected, so change the offsets at the brokers.
    let addrs: Vec<String> = done.iter().map(|(addr, _)| (*addr).to_owned()).collect();
    let (done, missing) = cx
        .each(&addrs, |addr| {
            let is_there = |queue: &&MessageQueue| {
                route
                    .each_broker()
                    .any(|broker| broker == (&*queue.broker_name, addr))
            };
            let queues: Vec<_> = route.readable.iter().filter(is_there).cloned().collect();
            async move {
                cx.admin
                    .reset_queues_offline(&queues, group, timestamp, force)
                    .await
            }
        })
        .await?;
    let resets = done.into_iter().flat_map(|(_, resets)| resets).collect();
    Ok(offline_report(report.missing(missing), resets))
}

fn online_report(report: Report, mut rows: Vec<(MessageQueue, i64)>) -> Report {
    rows.sort();
    let report = report.columns(
        &rows,
        &[
            ("#brokerName", "broker", |(queue, _)| {
                same(&*queue.broker_name)
            }),
            ("#queueId", "queueId", |(queue, _)| same(queue.queue_id)),
            ("#offset", "offset", |(_, offset)| same(*offset)),
        ],
    );
    report.wrap_json(|queues| json!({ "online": true, "queues": queues }))
}

fn offline_report(report: Report, mut resets: Vec<QueueReset>) -> Report {
    resets.sort_by(|a, b| a.queue.cmp(&b.queue));
    let report = report.columns(
        &resets,
        &[
            ("#brokerName", "broker", |one| same(&*one.queue.broker_name)),
            ("#queueId", "queueId", |one| same(one.queue.queue_id)),
            ("#brokerOffset", "brokerOffset", |one| {
                same(one.broker_offset)
            }),
            ("#consumerOffset", "consumerOffset", |one| {
                same(one.consumer_offset)
            }),
            ("#timestampOffset", "timestampOffset", |one| {
                same(one.timestamp_offset)
            }),
            ("#rollbackOffset", "rollbackOffset", |one| {
                same(one.new_offset)
            }),
        ],
    );
    report.wrap_json(|queues| json!({ "online": false, "queues": queues }))
}

async fn clone(cx: &Context) -> Outcome {
    let (from, to, topic) = (
        cx.text("srcGroup")?,
        cx.text("destGroup")?,
        cx.text("topic")?,
    );
    let offline = cx.was_given("offline") && cx.boolean("offline")?;
    if from == to {
        return Err(Failure::Usage(format!(
            "-s and -d are both {from}, so a copy has no effect"
        )));
    }
    cx.expect_sets_of(topic).await?;
    cx.admin.brokers_of_group(from).await?;
    let brokers = cx.admin.brokers_of(topic).await?;
    let addrs: Vec<String> = brokers.into_iter().map(|(_, addr)| addr).collect();
    check_source(cx, &addrs, (from, topic), offline).await?;
    let (_, missing) = cx
        .each(&addrs, |addr| {
            cx.admin
                .clone_offsets_at(addr, from, to, Some(topic), offline)
        })
        .await?;
    let line =
        format!("clone group offset success. srcGroup[{from}], destGroup=[{to}], topic[{topic}]");
    Ok(Report::done(line).missing(missing))
}

/// Brokers answer with success when they have nothing to copy. A question that fails decides nothing, because an account may have the
/// right to copy without the right to look.
async fn check_source(
    cx: &Context,
    addrs: &[String],
    (group, topic): (&str, &str),
    offline: bool,
) -> Result<(), Failure> {
    let key = format!("{topic}@{group}");
    let tables = cx
        .all(addrs, |addr| cx.admin.all_consumer_offsets(addr))
        .await;
    if tables
        .into_iter()
        .all(|answer| answer.is_ok_and(|all| !all.offset_table.contains_key(&key)))
    {
        return Err(Failure::NotFound(format!(
            "group {group} has no offsets in topic {topic}, so nothing is copied"
        )));
    }
    if !offline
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
