//! Diagnostic commands that only mini-MQ's brokers support: they list damaged records, consumers whose subscriptions
//! differ from their group's, waiting long polls, and queue locks.

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::output::columns::{formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_protocol::body::MessageQueue;
use serde_json::{Value, json};

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "damagedRecords",
        about: "List the damaged parts of the commit log, which are never delivered",
        example: "damagedRecords -b broker-a",
        confirmation: None,
        run: &Run::of(list_damaged_records),
    },
    CommandSpec {
        name: "mixedSubscriptions",
        about: "List the consumers whose subscriptions differ from their group's",
        example: "mixedSubscriptions",
        confirmation: None,
        run: &Run::of(list_mixed_subscriptions),
    },
    CommandSpec {
        name: "heldPulls",
        about: "List the pulls that wait for new messages, by queue",
        example: "heldPulls -b broker-a",
        confirmation: None,
        run: &Run::of(list_long_polls),
    },
    CommandSpec {
        name: "queueLocks",
        about: "List the queues that are locked for ordered consumption, and by whom",
        example: "queueLocks -c DefaultCluster",
        confirmation: None,
        run: &Run::of(list_locks),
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
pub(crate) fn flatten_answers<A, T, I: IntoIterator<Item = T>>(
    answers: Vec<(&str, A)>,
    items_of: impl Fn(A) -> I,
) -> Vec<(&str, T)> {
    let items = answers
        .into_iter()
        .flat_map(|(addr, answer)| items_of(answer).into_iter().map(move |item| (addr, item)));
    items.collect()
}

async fn list_damaged_records(cx: &Context, args: &MastersArgs) -> Outcome {
    let brokers = args.target.masters_or_all(cx).await?;
    let (answers, failures) = cx
        .fan_out(&brokers, |addr| cx.admin.damaged_records(addr))
        .await?;
    let records = flatten_answers(answers, |list| list.records);
    let report = Report::default().columns(
        &records,
        &[
            ("Address", "addr", |(addr, _)| plain_cell(*addr)),
            ("Offset", "from", |(_, record)| plain_cell(record.from)),
            ("", "to", |(_, record)| plain_cell(record.to)),
            ("Bytes", "", |(_, record)| {
                plain_cell(record.to - record.from)
            }),
            ("Queue", "queue", |(_, record)| match &record.queue {
                Some(q) => formatted_cell(queue_json(q), format!("{}-{}", q.topic, q.queue_id)),
                None => formatted_cell(Value::Null, "unknown"),
            }),
            ("Queue Offset", "queueOffset", |(_, record)| {
                let offset = record.queue_offset;
                formatted_cell((offset >= 0).then_some(offset), offset)
            }),
            ("Reason", "reason", |(_, record)| {
                plain_cell(&*record.reason)
            }),
        ],
    );
    Ok(report.with_failures(failures))
}

async fn list_mixed_subscriptions(cx: &Context, args: &MastersArgs) -> Outcome {
    let brokers = args.target.masters_or_all(cx).await?;
    let (answers, failures) = cx
        .fan_out(&brokers, |addr| cx.admin.mixed_subscriptions(addr))
        .await?;
    let members = flatten_answers(answers, |found| {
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
            ("Address", "addr", |(addr, _)| plain_cell(*addr)),
            ("Group", "group", |(_, (group, _))| plain_cell(&**group)),
            ("ClientId", "clientId", |(_, (_, member))| {
                plain_cell(&*member.client_id)
            }),
            ("Topics", "topics", |(_, (_, member))| {
                formatted_cell(member.topics.clone(), member.topics.join(", "))
            }),
        ],
    );
    Ok(report.with_failures(failures))
}

async fn list_long_polls(cx: &Context, args: &MastersArgs) -> Outcome {
    let brokers = args.target.masters_or_all(cx).await?;
    let (answers, failures) = cx
        .fan_out(&brokers, |addr| cx.admin.held_pulls(addr))
        .await?;
    let polls_by_queue = flatten_answers(answers, |mut list| {
        list.pulls.sort_by(|a, b| a.queue.cmp(&b.queue));
        list.pulls
    });
    let report = Report::default().columns(
        &polls_by_queue,
        &[
            ("Address", "addr", |(addr, _)| plain_cell(*addr)),
            ("", "queue", |(_, polls)| {
                plain_cell(queue_json(&polls.queue))
            }),
            ("Topic", "", |(_, polls)| plain_cell(&*polls.queue.topic)),
            ("Queue", "", |(_, polls)| plain_cell(polls.queue.queue_id)),
            ("Count", "count", |(_, polls)| plain_cell(polls.count)),
            ("Longest(ms)", "longestMs", |(_, polls)| {
                plain_cell(polls.longest_ms)
            }),
        ],
    );
    Ok(report.with_failures(failures))
}

async fn list_locks(cx: &Context, args: &MastersArgs) -> Outcome {
    let brokers = args.target.masters_or_all(cx).await?;
    let (answers, failures) = cx
        .fan_out(&brokers, |addr| cx.admin.queue_locks(addr))
        .await?;
    let locks = flatten_answers(answers, |mut list| {
        list.locks.sort_by(|a, b| a.queue.cmp(&b.queue));
        list.locks
    });
    let report = Report::default().columns(
        &locks,
        &[
            ("Address", "addr", |(addr, _)| plain_cell(*addr)),
            ("", "queue", |(_, lock)| plain_cell(queue_json(&lock.queue))),
            ("Topic", "", |(_, lock)| plain_cell(&*lock.queue.topic)),
            ("Queue", "", |(_, lock)| plain_cell(lock.queue.queue_id)),
            ("Group", "group", |(_, lock)| plain_cell(&*lock.group)),
            ("ClientId", "clientId", |(_, lock)| {
                plain_cell(&*lock.client_id)
            }),
            ("Refreshed", "refreshed", |(_, lock)| {
                let time = lock.refreshed_timestamp;
                formatted_cell(time, text::time_or_na(time))
            }),
        ],
    );
    Ok(report.with_failures(failures))
}
