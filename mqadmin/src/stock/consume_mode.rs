//! `setConsumeMode` switches stock Java consumers between pulling and receive mode. With `--popShareQueueNum N`, each
//! consumer also receives from the queues assigned to N other consumers; 0 or -1 means from all queues.

use std::str::FromStr;

use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::reachability::Needs;
use minimq_ops::connection::target::Target;
use minimq_ops::operations::catalog::applied::{ApplyOutcome, ChangedEntries};
use minimq_ops::operations::catalog::change_setting;
use minimq_ops::options::values::{WrongValue, refuse_without, within};
use minimq_ops::output::columns::{Column, formatted_cell, plain_cell};
use minimq_ops::output::report::Report;
use minimq_ops::output::text;
use minimq_ops::wording;
use minimq_protocol::body::ReceivedQueue;
use serde_json::json;

use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[CommandSpec {
    name: "setConsumeMode",
    about: "Switch a group's stock Java consumers between pull and receive (POP) mode",
    example: "setConsumeMode -c DefaultCluster -t Orders -g billing -m POP",
    confirmation: None,
    run: &Run::of(async |cx, args: &SetConsumeModeArgs| set_mode_at(cx, args, &args.target).await),
}];

#[derive(Args)]
pub(crate) struct SetConsumeModeArgs {
    #[command(flatten)]
    pub(crate) target: Target,
    /// The topic
    #[arg(short, long = "topicName")]
    topic: String,
    /// The consumer group
    #[arg(short, long = "groupName")]
    group: String,
    /// pull, or pop to receive single messages
    #[arg(short, long)]
    mode: Mode,
    /// In pop mode, each member also reads the queues of this many other members; 0 means all
    #[arg(short = 'q', long = "popShareQueueNum", default_value = "0", value_parser = within(-1..=i32::MAX))]
    pop_share_queue_num: i32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Pull,
    Pop,
}

impl FromStr for Mode {
    type Err = WrongValue;

    fn from_str(text: &str) -> Result<Self, WrongValue> {
        match &*text.trim().to_uppercase() {
            "PULL" => Ok(Self::Pull),
            "POP" => Ok(Self::Pop),
            other => Err(WrongValue(format!("is PULL or POP, not {other:?}"))),
        }
    }
}

pub(crate) async fn set_mode_at(
    cx: &Context,
    args: &SetConsumeModeArgs,
    target: &Target,
) -> Outcome {
    let (topic, group, mode) = (&args.topic, &args.group, args.mode);
    let share_count = args.pop_share_queue_num;
    let shares_without_pop = mode == Mode::Pull && share_count != 0;
    refuse_without(shares_without_pop, "--popShareQueueNum", "--mode POP")?;
    let (mode, share) = match mode {
        Mode::Pop => ("POP", Some(share_count.max(0))),
        Mode::Pull => ("PULL", None),
    };
    let send = async |addr: &str| cx.admin.set_consume_mode(addr, group, topic, share).await;
    let ApplyOutcome {
        brokers: changed_brokers,
        failures,
    } = change_setting(
        cx,
        target,
        Needs::Master,
        ChangedEntries::Group(group),
        send,
    )
    .await?;
    Ok(Report::new(json!({ "topic": topic, "group": group, "mode": mode, "brokers": changed_brokers }))
        .lines(changed_brokers.iter().map(|addr| wording::success_message("set consume mode", addr)))
        .line("Java consumers 5.x with setClientRebalance(false) follow at their next rebalance. Other consumers \
               choose in their code.")
        .with_failures(failures))
}

/// The columns in which `consumerProgress` shows the waiting and in-flight messages of a group in receive mode.
pub(super) const COLUMNS: &[Column<ReceivedQueue>] = &[
    ("#Topic", "topic", |received| {
        plain_cell(&*received.queue.topic)
    }),
    ("#Broker Name", "broker", |received| {
        plain_cell(&*received.queue.broker_name)
    }),
    ("#QID", "queueId", |received| {
        plain_cell(received.queue.queue_id)
    }),
    ("#Waiting", "waiting", |received| {
        plain_cell(received.waiting)
    }),
    ("#In Flight", "inFlight", |received| {
        plain_cell(received.in_flight)
    }),
    ("#Oldest Offset", "oldestOffset", |received| {
        plain_cell(received.oldest_offset)
    }),
    ("#Oldest Stored", "oldestStored", |received| {
        formatted_cell(
            received.oldest_timestamp,
            text::time_or_na(received.oldest_timestamp),
        )
    }),
];
