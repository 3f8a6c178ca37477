//! Information that only mini-MQ's brokers have: damaged records, members whose subscriptions differ, waiting pulls,
//! and locks.

use clap::Args;
use minimq_protocol::body::MessageQueue;
use serde_json::{Value, json};

use crate::connection::context::Context;
use crate::connection::target::Target;
use crate::output::columns::{same, shown};
use crate::syntax::command::{CommandSpec, Outcome, Run};

use crate::output::report::Report;
use crate::output::text;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "damagedRecords",
        about: "List the damaged parts of the commit log, which are never delivered",
        example: "damagedRecords -b broker-a",
        danger: None,
        run: &Run::of(damaged),
    },
    CommandSpec {
        name: "mixedSubscriptions",
        about: "List the consumers whose subscriptions differ from their group's",
        example: "mixedSubscriptions",
        danger: None,
        run: &Run::of(mixed),
    },
    CommandSpec {
        name: "heldPulls",
        about: "List the pulls that wait for new messages, by queue",
        example: "heldPulls -b broker-a",
        danger: None,
        run: &Run::of(held),
    },
    CommandSpec {
        name: "queueLocks",
        about: "List the queues that are locked for ordered consumption, and by whom",
        example: "queueLocks -c DefaultCluster",
        danger: None,
        run: &Run::of(locks),
    },
];

#[derive(Args)]
#[command(mut_arg("broker", |arg| arg.help(Target::BROKER_OR_ALL)))]
pub(crate) struct MastersArgs {
    #[command(flatten)]
    pub(crate) target: Target,
}

fn queue_json(queue: &MessageQueue) -> Value {
    json!({ "topic": queue.topic, "broker": queue.broker_name, "queueId": queue.queue_id })
}

/// The items that brokers returned, each with the address of its broker.
pub(crate) fn parts<A, T, I: IntoIterator<Item = T>>(
    told: Vec<(&str, A)>,
    of: impl Fn(A) -> I,
) -> Vec<(&str, T)> {
    let parts = told
        .into_iter()
        .flat_map(|(addr, answer)| of(answer).into_iter().map(move |part| (addr, part)));
    parts.collect()
}

async fn damaged(cx: &Context, args: &MastersArgs) -> Outcome {
    let brokers = args.target.masters_or_all(cx).await?;
    let (done, missing) = cx
        .each(&brokers, |addr| cx.admin.damaged_records(addr))
        .await?;
    let records = parts(done, |list| list.records);
    let report = Report::default().columns(
        &records,
        &[
            ("#Addr", "addr", |(addr, _)| same(*addr)),
            ("#Offset", "from", |(_, one)| same(one.from)),
            ("", "to", |(_, one)| same(one.to)),
            ("#Bytes", "", |(_, one)| same(one.to - one.from)),
            ("#Queue", "queue", |(_, one)| match &one.queue {
                Some(q) => shown(queue_json(q), format!("{}-{}", q.topic, q.queue_id)),
                None => shown(Value::Null, "unknown"),
            }),
            ("#Queue Offset", "queueOffset", |(_, one)| {
                let offset = one.queue_offset;
                shown((offset >= 0).then_some(offset), offset)
            }),
            ("#Reason", "reason", |(_, one)| same(&*one.reason)),
        ],
    );
    Ok(report.missing(missing))
}

async fn mixed(cx: &Context, args: &MastersArgs) -> Outcome {
    let brokers = args.target.masters_or_all(cx).await?;
    let (done, missing) = cx
        .each(&brokers, |addr| cx.admin.mixed_subscriptions(addr))
        .await?;
    let members = parts(done, |found| {
        let groups = found.groups.into_iter();
        groups.flat_map(|(group, members)| {
            members
                .into_iter()
                .map(move |member| (group.clone(), member))
        })
    });
    let report = Report::default().columns(
        &members,
        &[
            ("#Addr", "addr", |(addr, _)| same(*addr)),
            ("#Group", "group", |(_, (group, _))| same(&**group)),
            ("#ClientId", "clientId", |(_, (_, one))| {
                same(&*one.client_id)
            }),
            ("#Topics", "topics", |(_, (_, one))| {
                shown(one.topics.clone(), one.topics.join(", "))
            }),
        ],
    );
    Ok(report.missing(missing))
}

async fn held(cx: &Context, args: &MastersArgs) -> Outcome {
    let brokers = args.target.masters_or_all(cx).await?;
    let (done, missing) = cx.each(&brokers, |addr| cx.admin.held_pulls(addr)).await?;
    let pulls = parts(done, |mut list| {
        list.pulls.sort_by(|a, b| a.queue.cmp(&b.queue));
        list.pulls
    });
    let report = Report::default().columns(
        &pulls,
        &[
            ("#Addr", "addr", |(addr, _)| same(*addr)),
            ("", "queue", |(_, one)| same(queue_json(&one.queue))),
            ("#Topic", "", |(_, one)| same(&*one.queue.topic)),
            ("#QID", "", |(_, one)| same(one.queue.queue_id)),
            ("#Count", "count", |(_, one)| same(one.count)),
            ("#Longest(ms)", "longestMs", |(_, one)| same(one.longest_ms)),
        ],
    );
    Ok(report.missing(missing))
}

async fn locks(cx: &Context, args: &MastersArgs) -> Outcome {
    let brokers = args.target.masters_or_all(cx).await?;
    let (done, missing) = cx.each(&brokers, |addr| cx.admin.queue_locks(addr)).await?;
    let locks = parts(done, |mut list| {
        list.locks.sort_by(|a, b| a.queue.cmp(&b.queue));
        list.locks
    });
    let report = Report::default().columns(
        &locks,
        &[
            ("#Addr", "addr", |(addr, _)| same(*addr)),
            ("", "queue", |(_, one)| same(queue_json(&one.queue))),
            ("#Topic", "", |(_, one)| same(&*one.queue.topic)),
            ("#QID", "", |(_, one)| same(one.queue.queue_id)),
            ("#Group", "group", |(_, one)| same(&*one.group)),
            ("#ClientId", "clientId", |(_, one)| same(&*one.client_id)),
            ("#Refreshed", "refreshed", |(_, one)| {
                let time = one.refreshed_timestamp;
                shown(time, text::time_or_na(time))
            }),
        ],
    );
    Ok(report.missing(missing))
}
