//! Groups that receive single messages: the mode of stock consumers, and what waits and is in flight.

use minimq_protocol::body::ReceivedQueue;
use serde_json::json;

use crate::columns::{Column, same, shown};
use crate::command::{CommandSpec, Outcome, default, optional, required};
use crate::context::Context;
use crate::failure::Failure;
use crate::report::Report;
use crate::text;

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "setConsumeMode",
    about: "Let the stock Java consumers of a group pull, or receive single messages (POP)",
    example: "setConsumeMode -c DefaultCluster -t Orders -g billing -m POP",
    options: &[
        optional('b', "brokerAddr", "The broker, name or host:port"),
        optional('c', "clusterName", "All masters of this cluster"),
        required('t', "topicName", "The topic"),
        required('g', "groupName", "The consumer group"),
        required('m', "mode", "PULL or POP"),
        default(
            'q',
            "popShareQueueNum",
            "0",
            "A member also receives from the queues of so many others; 0: of all",
        ),
    ],
    danger: None,
    run: |cx| Box::pin(set_mode(cx)),
}];

async fn set_mode(cx: &Context) -> Outcome {
    let (topic, group, mode) = (
        cx.text("topicName")?,
        cx.text("groupName")?,
        cx.text("mode")?.to_uppercase(),
    );
    let share = match &*mode {
        "POP" => Some(cx.number_in("popShareQueueNum", -1..=i32::MAX)?.max(0)),
        "PULL" if cx.number::<i32>("popShareQueueNum")? != 0 => {
            return Err(Failure::Usage(
                "--popShareQueueNum has no effect without --mode POP".to_owned(),
            ));
        }
        "PULL" => None,
        _ => {
            return Err(Failure::Usage(format!(
                "--mode is PULL or POP, not {mode:?}"
            )));
        }
    };
    let brokers = cx.brokers().await?;
    let (done, missing) = cx
        .each(&brokers, |addr| {
            cx.admin.set_consume_mode(addr, group, topic, share)
        })
        .await?;
    let done = Vec::from_iter(done.into_iter().map(|(addr, ())| addr));
    Ok(Report::new(json!({ "topic": topic, "group": group, "mode": mode, "brokers": done }))
        .lines(done.iter().map(|addr| format!("set consume mode to {addr} success.")))
        .line("Java consumers 5.x with setClientRebalance(false) follow at their next rebalance. Other consumers choose in their code.")
        .missing(missing))
}

pub(super) const COLUMNS: &[Column<ReceivedQueue>] = &[
    ("#Topic", "topic", |one| same(&*one.queue.topic)),
    ("#Broker Name", "broker", |one| {
        same(&*one.queue.broker_name)
    }),
    ("#QID", "queueId", |one| same(one.queue.queue_id)),
    ("#Waiting", "waiting", |one| same(one.waiting)),
    ("#In Flight", "inFlight", |one| same(one.in_flight)),
    ("#Oldest Offset", "oldestOffset", |one| {
        same(one.oldest_offset)
    }),
    ("#Oldest Stored", "oldestStored", |one| {
        shown(one.oldest_timestamp, text::time_or_na(one.oldest_timestamp))
    }),
];
