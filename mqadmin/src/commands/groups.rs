//! Settings of consumer groups.

use std::sync::Arc;

use minimq_client::Error;
use minimq_protocol::body::{FullGroup, RetryPolicy, SubscriptionGroupConfig, attribute_changes};
use minimq_protocol::json::Flavour;
use minimq_protocol::name;
use serde_json::json;

use super::shape::value_of;
use super::topics::delete_in_cluster;
use crate::command::{CommandSpec, Kind, Outcome, default, long, optional, required};
use crate::context::Context;
use crate::failure::Failure;
use crate::report::Report;

pub(crate) const COMMANDS: &[CommandSpec] = &[
    CommandSpec {
        name: "updateSubGroup",
        about: "Create a consumer group, or change its retry limit and other settings",
        example: "updateSubGroup -c DefaultCluster -g billing -r 3",
        options: &[
            optional('b', "brokerAddr", "The broker, name or host:port"),
            optional('c', "clusterName", "All masters of this cluster"),
            required('g', "groupName", "The consumer group"),
            default('s', "consumeEnable", "true", "May consume at all"),
            default(
                'm',
                "consumeFromMinEnable",
                "true",
                "May begin at the smallest offset",
            ),
            default(
                'd',
                "consumeBroadcastEnable",
                "true",
                "May consume as broadcast",
            ),
            default('q', "retryQueueNums", "1", "Queues of the retry topic"),
            default(
                'r',
                "retryMaxTimes",
                "16",
                "Deliveries before a message is a dead letter",
            ),
            default('i', "brokerId", "0", "Broker id to read from"),
            default(
                'w',
                "whichBrokerWhenConsumeSlowly",
                "1",
                "Broker id suggested when far behind",
            ),
            default(
                'a',
                "notifyConsumerIdsChanged",
                "true",
                "Tell members of changes",
            ),
            optional(
                'o',
                "consumeMessageOrderly",
                "Consumers of the 5.x SDKs get messages in order. -o json means --output json",
            ),
            optional(
                'p',
                "groupRetryPolicy",
                "Their pauses between attempts, as JSON",
            ),
            long(
                "attributes",
                Kind::Optional,
                "Changes: +key=value or -key, several with ,",
            ),
            long(
                "patch",
                Kind::Flag,
                "Changes the settings given and leaves the others as they are",
            ),
        ],
        danger: None,
        run: |cx| Box::pin(update(cx)),
    },
    CommandSpec {
        name: "deleteSubGroup",
        about: "Remove a consumer group; with -c also its retry and dead-letter topics",
        example: "deleteSubGroup -c DefaultCluster -g billing",
        options: &[
            optional('b', "brokerAddr", "The broker, name or host:port"),
            optional('c', "clusterName", "All masters of this cluster"),
            required('g', "groupName", "The consumer group"),
            default('r', "removeOffset", "false", "Delete its offsets too"),
        ],
        danger: Some("deletes the consumer group"),
        run: |cx| Box::pin(delete(cx)),
    },
    CommandSpec {
        name: "getConsumerConfig",
        about: "Show the settings of a consumer group on each master",
        example: "getConsumerConfig -g billing",
        options: &[required('g', "groupName", "The consumer group")],
        danger: None,
        run: |cx| Box::pin(config(cx)),
    },
];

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

fn retry_policy(text: &str) -> Result<RetryPolicy, Failure> {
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

/// `full` with the values of the options, of all or only of those on the command line.
fn changed(cx: &Context, mut full: FullGroup, all: bool) -> Result<FullGroup, Failure> {
    let (group, extras) = (Arc::make_mut(&mut full.base), &mut full.extras);
    if cx.was_given("consumeMessageOrderly") {
        extras.consume_message_orderly = Some(cx.boolean("consumeMessageOrderly")?);
    }
    if let Some(policy) = cx.optional("groupRetryPolicy") {
        extras.group_retry_policy = Some(retry_policy(policy)?);
    }
    // A request has the changes of attributes, not those that the group has.
    let changes = cx.optional("attributes").map(attribute_changes);
    extras.attributes = changes.transpose().map_err(Failure::Usage)?;
    let wanted = |long: &str| all || cx.was_given(long);
    if wanted("consumeEnable") {
        group.consume_enable = cx.boolean("consumeEnable")?;
    }
    if wanted("consumeFromMinEnable") {
        group.consume_from_min_enable = cx.boolean("consumeFromMinEnable")?;
    }
    if wanted("consumeBroadcastEnable") {
        group.consume_broadcast_enable = cx.boolean("consumeBroadcastEnable")?;
    }
    if wanted("retryQueueNums") {
        group.retry_queue_nums = cx.number("retryQueueNums")?;
    }
    if wanted("retryMaxTimes") {
        group.retry_max_times = cx.number("retryMaxTimes")?;
    }
    if wanted("brokerId") {
        group.broker_id = cx.number("brokerId")?;
    }
    if wanted("whichBrokerWhenConsumeSlowly") {
        group.which_broker_when_consume_slowly = cx.number("whichBrokerWhenConsumeSlowly")?;
    }
    if wanted("notifyConsumerIdsChanged") {
        group.notify_consumer_ids_changed_enable = cx.boolean("notifyConsumerIdsChanged")?;
    }
    Ok(full)
}

async fn update(cx: &Context) -> Outcome {
    let name = cx.text("groupName")?;
    let patch = cx.flag("patch");
    let whole = changed(cx, SubscriptionGroupConfig::new(name).into(), true)?;
    let brokers = cx.brokers().await?;
    let (done, missing) = cx
        .each(&brokers, |addr| {
            let whole = &whole;
            async move {
                let group = match cx.admin.full_group(addr, name).await {
                    Ok(Some(old)) if patch => {
                        changed(cx, old, false).unwrap_or_else(|_| whole.clone())
                    }
                    Err(error) if patch => return Err(error),
                    _ => whole.clone(),
                };
                cx.admin.create_full_group(addr, &group).await?;
                Ok::<_, Error>(group)
            }
        })
        .await?;
    let addrs: Vec<&str> = done.iter().map(|(addr, _)| *addr).collect();
    let mut report = Report::new(json!({ "group": name, "brokers": addrs }));
    for addr in &addrs {
        report = report.line(format!("create subscription group to {addr} success."));
    }
    let last = done.last().map(|(_, group)| describe(group));
    Ok(report.lines(last).missing(missing))
}

async fn delete(cx: &Context) -> Outcome {
    let (group, offsets) = (cx.text("groupName")?, cx.boolean("removeOffset")?);
    let cluster = cx.optional("clusterName");
    let brokers = cx.brokers().await?;
    let known = cx
        .all(&brokers, |addr| cx.admin.group_config(addr, group))
        .await;
    let is_unknown = known.iter().all(|answer| matches!(answer, Ok(None)));
    let unknown = is_unknown
        .then(|| format!("no broker listed a group {group}; `mqadmin groupList` shows the groups"));
    if cluster.is_some() {
        cx.admin.check_name_server_access().await?;
    }
    let (done, mut missing) = cx
        .each(&brokers, |addr| cx.admin.delete_group(addr, group, offsets))
        .await?;
    let place = cluster.map(|cluster| format!(" in cluster [{cluster}]"));
    let place = place.unwrap_or_default();
    let mut topics = Vec::new();
    let mut lines: Vec<String> = done
        .iter()
        .map(|(addr, ())| {
            format!("delete subscription group [{group}] from broker [{addr}]{place} success.")
        })
        .collect();
    // If a group is deleted in a whole cluster, its topics are deleted too.
    if let Some(cluster) = cluster {
        for topic in [name::retry_topic(group), name::dlq_topic(group)] {
            match delete_in_cluster(cx, &topic, cluster, &brokers).await {
                Ok(deletion) => {
                    lines.extend(deletion.lines);
                    missing.extend(deletion.missing);
                    topics.push(topic);
                }
                Err(failure) => missing.push(format!("topic {topic}: {}", failure.describe())),
            }
        }
    }
    let addrs: Vec<&str> = done.iter().map(|(addr, ())| *addr).collect();
    Ok(
        Report::new(json!({ "group": group, "brokers": addrs, "topics": topics }))
            .lines(lines)
            .with_warnings(unknown)
            .missing(missing),
    )
}

async fn config(cx: &Context) -> Outcome {
    let group = cx.text("groupName")?;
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
