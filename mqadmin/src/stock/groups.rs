//! RocketMQ's commands that create, change, delete and show the settings of a consumer group, which RocketMQ calls a
//! "subscription group".

use clap::ArgAction::Set;
use clap::Args;
use minimq_ops::connection::context::Context;
use minimq_ops::connection::target::Target;
use minimq_ops::failure::Failure;
use minimq_ops::operations::groups::{GroupUpdate, delete_group};
use minimq_ops::output::report::Report;
use minimq_ops::queries::body_text::json_of;
use minimq_protocol::body::SubscriptionGroupConfig;
use serde_json::json;

use super::topics::deletion_lines;
use crate::syntax::command::{CommandSpec, Outcome, Run};

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "updateSubGroup",
        about: "Create a consumer group, or change its retry limit and other settings",
        example: "updateSubGroup -c DefaultCluster -g billing -r 3",
        confirmation: None,
        run: &Run::of(update),
    },
    CommandSpec {
        name: "deleteSubGroup",
        about: "Remove a consumer group; with -c also its retry and dead-letter topics",
        example: "deleteSubGroup -c DefaultCluster -g billing",
        confirmation: Some("deletes the consumer group"),
        run: &Run::of(delete),
    },
    CommandSpec {
        name: "getConsumerConfig",
        about: "Show the settings of a consumer group on each master",
        example: "getConsumerConfig -g billing",
        confirmation: None,
        run: &Run::of(show_config),
    },
];

#[derive(Args)]
struct UpdateSubGroupArgs {
    #[command(flatten)]
    target: Target,
    /// The consumer group
    #[arg(short, long = "groupName")]
    group: String,
    #[command(flatten)]
    update: GroupUpdate<'static>,
}

#[derive(Args)]
struct DeleteSubGroupArgs {
    #[command(flatten)]
    target: Target,
    /// The consumer group
    #[arg(short, long = "groupName")]
    group: String,
    /// Deletes the group's offsets too
    #[arg(short, long = "removeOffset", default_value = "false", action = Set)]
    remove_offset: bool,
}

#[derive(Args)]
struct GetConsumerConfigArgs {
    /// The consumer group
    #[arg(short, long = "groupName")]
    group: String,
}

/// Formats a group's settings as RocketMQ's `mqadmin` prints them, followed by those that RocketMQ 5 adds.
fn describe(group: &SubscriptionGroupConfig) -> String {
    let (all, of_rocketmq_4) = (json_of(group), json_of(&SubscriptionGroupConfig::default()));
    let all = all.as_object().into_iter().flatten();
    let added: String = all
        .filter(|(key, _)| of_rocketmq_4.get(key.as_str()).is_none())
        .map(|(key, value)| format!(", {key}={value}"))
        .collect();
    format!(
        "SubscriptionGroupConfig [groupName={}, consumeEnable={}, consumeFromMinEnable={}, consumeBroadcastEnable={}, \
         retryQueueNums={}, retryMaxTimes={}, brokerId={}, whichBrokerWhenConsumeSlowly={}, \
         notifyConsumerIdsChangedEnable={}{added}]",
        group.group_name,
        group.consume_enable,
        group.consume_from_min_enable,
        group.consume_broadcast_enable,
        group.retry_queue_nums,
        group.retry_max_times,
        group.broker_id,
        group.which_broker_when_consume_slowly,
        group.notify_consumer_ids_changed_enable
    )
}

async fn update(cx: &Context, args: &UpdateSubGroupArgs) -> Outcome {
    let update = GroupUpdate {
        name: &args.group,
        ..args.update.clone()
    };
    let outcome = update.run(cx, &args.target).await?;
    let lines = outcome
        .brokers
        .iter()
        .map(|addr| format!("create subscription group to {addr} success."));
    Ok(
        Report::new(json!({ "group": args.group, "brokers": outcome.brokers }))
            .lines(lines)
            .lines(outcome.last_sent.as_ref().map(describe))
            .with_failures(outcome.failures),
    )
}

async fn delete(cx: &Context, args: &DeleteSubGroupArgs) -> Outcome {
    let group = &args.group;
    let outcome = delete_group(cx, &args.target, group, args.remove_offset).await?;
    let in_cluster = args
        .target
        .cluster
        .as_ref()
        .map(|cluster| format!(" in cluster [{cluster}]"))
        .unwrap_or_default();
    let lines = outcome.brokers.iter().map(|addr| {
        format!("delete subscription group [{group}] from broker [{addr}]{in_cluster} success.")
    });
    let topics = Vec::from_iter(outcome.topics.iter().map(|deleted| &deleted.topic));
    Ok(
        Report::new(json!({ "group": group, "brokers": outcome.brokers, "topics": topics }))
            .lines(lines)
            .lines(outcome.topics.iter().flat_map(deletion_lines))
            .with_warnings(outcome.warning)
            .with_failures(outcome.failures),
    )
}

async fn show_config(cx: &Context, args: &GetConsumerConfigArgs) -> Outcome {
    let group = &args.group;
    let any_cluster = None;
    let masters = cx.masters(any_cluster).await?;
    let (answers, failures) = cx
        .fan_out_to_brokers(&masters, |master| {
            cx.admin.group_config(&master.addr, group)
        })
        .await;
    let (mut json, mut report) = (Vec::new(), Report::default().with_failures(failures));
    for (master, settings) in answers {
        let Some(settings) = settings else { continue };
        let config = json_of(&settings);
        let separator = "=".repeat(29);
        report = report.line(format!(
            "{separator}{}:{}{separator}",
            master.cluster, master.broker_name
        ));
        for (key, value) in config.as_object().into_iter().flatten() {
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            report = report.line(format!("{key:<40}=  {text}"));
        }
        json.push(
            json!({ "cluster": master.cluster, "broker": master.broker_name, "config": config }),
        );
    }
    if json.is_empty() && report.failures().is_empty() {
        return Err(Failure::NotFound(format!(
            "no broker knows consumer group {group}"
        )));
    }
    Ok(report.with_json(json.into()))
}
