//! Settings of consumer groups.

use clap::ArgAction::Set;
use clap::Args;
use minimq_protocol::body::{Attributes, FullGroup, RetryPolicy, attribute_changes};
use minimq_protocol::json::Flavour;

use serde_json::json;

use super::shape::value_of;
use super::topics::deletion_lines;
use crate::command::{CommandSpec, Outcome, Run};
use crate::context::Context;
use crate::failure::Failure;
use crate::operations::groups::{GroupUpdate, delete_group};
use crate::report::Report;
use crate::target::Target;
use crate::values::integer;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "updateSubGroup",
        about: "Create a consumer group, or change its retry limit and other settings",
        example: "updateSubGroup -c DefaultCluster -g billing -r 3",
        danger: None,
        run: &Run::of(update),
    },
    CommandSpec {
        name: "deleteSubGroup",
        about: "Remove a consumer group; with -c also its retry and dead-letter topics",
        example: "deleteSubGroup -c DefaultCluster -g billing",
        danger: Some("deletes the consumer group"),
        run: &Run::of(delete),
    },
    CommandSpec {
        name: "getConsumerConfig",
        about: "Show the settings of a consumer group on each master",
        example: "getConsumerConfig -g billing",
        danger: None,
        run: &Run::of(config),
    },
];

#[derive(Args)]
struct UpdateSubGroupArgs {
    #[command(flatten)]
    target: Target,
    /// The consumer group
    #[arg(short, long = "groupName")]
    group: String,
    /// May consume at all [default: true]
    #[arg(short = 's', long = "consumeEnable")]
    consume_enable: Option<bool>,
    /// May begin at the smallest offset [default: true]
    #[arg(short = 'm', long = "consumeFromMinEnable")]
    consume_from_min_enable: Option<bool>,
    /// May consume as broadcast [default: true]
    #[arg(short = 'd', long = "consumeBroadcastEnable")]
    consume_broadcast_enable: Option<bool>,
    /// Queues of the retry topic [default: 1]
    #[arg(short = 'q', long = "retryQueueNums", value_parser = integer::<i32>)]
    retry_queue_nums: Option<i32>,
    /// Deliveries before a message is a dead letter [default: 16]
    #[arg(short, long = "retryMaxTimes", value_parser = integer::<i32>)]
    retry_max_times: Option<i32>,
    /// Broker id to read from [default: 0]
    #[arg(short = 'i', long = "brokerId", value_parser = integer::<i64>)]
    broker_id: Option<i64>,
    /// Broker id suggested when far behind [default: 1]
    #[arg(short, long = "whichBrokerWhenConsumeSlowly", value_parser = integer::<i64>)]
    which_broker_when_consume_slowly: Option<i64>,
    /// Tell members of changes [default: true]
    #[arg(short = 'a', long = "notifyConsumerIdsChanged")]
    notify_consumer_ids_changed: Option<bool>,
    /// Consumers of the 5.x SDKs get messages in order. -o json means --output json
    #[arg(short = 'o', long = "consumeMessageOrderly")]
    consume_message_orderly: Option<bool>,
    /// Their pauses between attempts, as JSON
    #[arg(short = 'p', long = "groupRetryPolicy", value_parser = retry_policy)]
    group_retry_policy: Option<RetryPolicy>,
    /// Changes: +key=value or -key, several with ,
    #[arg(long, value_parser = |text: &str| attribute_changes(text.trim()))]
    attributes: Option<Attributes>,
    /// Changes the settings given and leaves the others as they are
    #[arg(long)]
    patch: bool,
}

#[derive(Args)]
struct DeleteSubGroupArgs {
    #[command(flatten)]
    target: Target,
    /// The consumer group
    #[arg(short, long = "groupName")]
    group: String,
    /// Delete its offsets too
    #[arg(short, long = "removeOffset", default_value = "false", action = Set)]
    remove_offset: bool,
}

#[derive(Args)]
struct GetConsumerConfigArgs {
    /// The consumer group
    #[arg(short, long = "groupName")]
    group: String,
}

fn describe(group: &FullGroup) -> String {
    let extras = value_of(&group.extras.to_json(Flavour::Standard));
    let extras = extras.as_object().into_iter().flatten();
    let extras: String = extras
        .map(|(key, value)| format!(", {key}={value}"))
        .collect();
    format!(
        "SubscriptionGroupConfig [groupName={}, consumeEnable={}, consumeFromMinEnable={}, consumeBroadcastEnable={}, retryQueueNums={}, retryMaxTimes={}, brokerId={}, whichBrokerWhenConsumeSlowly={}, notifyConsumerIdsChangedEnable={}{extras}]",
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

pub(super) fn retry_policy(text: &str) -> Result<RetryPolicy, Failure> {
    let wrong = |why: &dyn std::fmt::Display| {
        Failure::Usage(format!(
            r#"--groupRetryPolicy: {why}. Examples: {{"type":"CUSTOMIZED","customizedRetryPolicy":{{"next":[1000,5000]}}}} and {{"type":"EXPONENTIAL","exponentialRetryPolicy":{{"initial":5000,"max":60000,"multiplier":2}}}}"#
        ))
    };
    let given: serde_json::Value = serde_json::from_str(text).map_err(|error| wrong(&error))?;
    let policy = RetryPolicy::from_json(text.as_bytes()).map_err(|error| wrong(&error))?;
    // The reader skips unknown members and cuts fractions off.
    let understood = value_of(&policy.to_json(Flavour::Standard));
    if understood != given {
        return Err(wrong(&format!("only {understood} is understood")));
    }
    Ok(policy)
}

async fn update(cx: &Context, args: &UpdateSubGroupArgs) -> Outcome {
    let update = GroupUpdate {
        name: &args.group,
        consume_enable: args.consume_enable,
        consume_from_min_enable: args.consume_from_min_enable,
        consume_broadcast_enable: args.consume_broadcast_enable,
        retry_queue_nums: args.retry_queue_nums,
        retry_max_times: args.retry_max_times,
        broker_id: args.broker_id,
        which_broker_when_consume_slowly: args.which_broker_when_consume_slowly,
        notify_consumer_ids_changed: args.notify_consumer_ids_changed,
        consume_message_orderly: args.consume_message_orderly,
        retry_policy: args.group_retry_policy.clone(),
        attributes: args.attributes.clone(),
        consume_timeout_minute: None,
        patch: args.patch,
    };
    let done = update.run(cx, &args.target).await?;
    let lines = done
        .brokers
        .iter()
        .map(|addr| format!("create subscription group to {addr} success."));
    Ok(
        Report::new(json!({ "group": args.group, "brokers": done.brokers }))
            .lines(lines)
            .lines(done.last.as_ref().map(describe))
            .missing(done.missing),
    )
}

async fn delete(cx: &Context, args: &DeleteSubGroupArgs) -> Outcome {
    let group = &args.group;
    let done = delete_group(cx, &args.target, group, args.remove_offset).await?;
    let place = args
        .target
        .cluster
        .as_ref()
        .map(|cluster| format!(" in cluster [{cluster}]"))
        .unwrap_or_default();
    let lines = done.brokers.iter().map(|addr| {
        format!("delete subscription group [{group}] from broker [{addr}]{place} success.")
    });
    let topics = Vec::from_iter(done.topics.iter().map(|deleted| &deleted.topic));
    Ok(
        Report::new(json!({ "group": group, "brokers": done.brokers, "topics": topics }))
            .lines(lines)
            .lines(done.topics.iter().flat_map(deletion_lines))
            .with_warnings(done.warning)
            .missing(done.missing),
    )
}

async fn config(cx: &Context, args: &GetConsumerConfigArgs) -> Outcome {
    let group = &args.group;
    let places = cx.masters(None).await?;
    let answers = cx
        .all(&places, |place| cx.admin.full_group(&place.addr, group))
        .await;
    let (mut json, mut report) = (Vec::new(), Report::default());
    for (place, answer) in places.iter().zip(answers) {
        let found = match answer {
            Ok(Some(found)) => found,
            Ok(None) => continue,
            Err(error) => {
                report = report.partly(cx.reach.describe(&place.addr, &error.into()));
                continue;
            }
        };
        let value = value_of(&found.to_json(Flavour::Standard));
        let rule = "=".repeat(29);
        report = report.line(format!("{rule}{}:{}{rule}", place.cluster, place.broker));
        for (key, value) in value.as_object().into_iter().flatten() {
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            report = report.line(format!("{key:<40}=  {text}"));
        }
        json.push(json!({ "cluster": place.cluster, "broker": place.broker, "config": value }));
    }
    if json.is_empty() && report.not_done().is_empty() {
        return Err(Failure::NotFound(format!(
            "no broker knows consumer group {group}"
        )));
    }
    Ok(report.with_json(json.into()))
}
