//! Computes consumer lag from queue offsets, for brokers that do not support the lag request: RocketMQ's and older
//! mini-MQ ones. The age of the oldest message and the trend stay unknown.

use std::collections::BTreeSet;

use minimq_client::Error;
use minimq_protocol::Command;
use minimq_protocol::body::ConsumeStats;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::WITHOUT_DROPPED_FIELD;
use minimq_protocol::report::lag::{GroupReport, LagQuery, LagReport};

use crate::connection::context::Context;

pub(super) async fn report(cx: &Context, addr: &str, query: &LagQuery) -> Result<LagReport, Error> {
    let mut group_configs = cx.admin.groups(addr).await?.subscription_group_table;
    group_configs.retain(|group, _| {
        query
            .group
            .as_ref()
            .is_none_or(|requested| requested == group)
    });
    let only_ordered_topics = false;
    let stats = cx
        .admin
        .broker_consume_stats(addr, only_ordered_topics)
        .await?;
    let mut groups = Vec::from_iter(stats.consume_stats_list.into_iter().flatten());
    groups.retain_mut(|(group, topics)| {
        if let Some(requested) = &query.topic {
            topics.retain(|topic| {
                topic
                    .offset_table
                    .keys()
                    .any(|queue| queue.topic == *requested)
            });
        }
        group_configs.contains_key(group) && (query.topic.is_none() || !topics.is_empty())
    });
    let answers = cx
        .map_concurrently(&groups, |(group, topics)| {
            group_report(cx, addr, group, topics)
        })
        .await;
    let mut report = LagReport::default();
    for ((name, _), answer) in groups.into_iter().zip(answers) {
        let mut group = answer?;
        group.is_paused = group_configs
            .get(&name)
            .is_some_and(|settings| !settings.consume_enable);
        report.groups.insert(name, group);
    }
    Ok(report)
}

async fn group_report(
    cx: &Context,
    addr: &str,
    group: &str,
    topics: &[ConsumeStats],
) -> Result<GroupReport, Error> {
    let mut report = GroupReport::default();
    for topic in topics {
        for (queue, offsets) in &topic.offset_table {
            let lag = report.topics.entry(queue.topic.clone()).or_default();
            let messages = offsets
                .broker_offset
                .saturating_sub(offsets.consumer_offset);
            lag.messages = lag.messages.saturating_add(messages);
            lag.queues += 1;
            lag.delivery_rate = topic.consume_tps;
        }
    }
    match cx.admin.consumer_connections(group, Some(addr)).await {
        Ok(connections) => {
            report.members = connections
                .connection_set
                .into_iter()
                .map(|member| member.client_id)
                .collect()
        }
        Err(error) if error.code() == Some(response::CONSUMER_NOT_ONLINE) => {}
        Err(error) => return Err(error),
    }
    // An offline group may lag on a topic only because it no longer subscribes to it. Mark such topics.
    if report.members.is_empty()
        && report.topics.values().any(|lag| lag.messages > 0)
        && let Some(subscribed) = subscribed_topics(cx, addr, group).await
    {
        for (topic, lag) in &mut report.topics {
            lag.is_unsubscribed = !subscribed.contains(topic);
        }
    }
    Ok(report)
}

/// The topics to which an offline group's last members subscribed. `WITHOUT_DROPPED_FIELD` asks the broker to omit all
/// other topics. `None` if the request fails.
async fn subscribed_topics(cx: &Context, addr: &str, group: &str) -> Option<BTreeSet<String>> {
    let request = Command::request(request::GET_CONSUME_STATS)
        .with_ext("consumerGroup", group)
        .with_ext(WITHOUT_DROPPED_FIELD, "true");
    let answer = cx
        .admin
        .raw(addr, request)
        .await
        .ok()
        .filter(|answer| answer.code == response::SUCCESS)?;
    let stats = ConsumeStats::from_json(&answer.body).ok()?;
    Some(
        stats
            .offset_table
            .into_keys()
            .map(|queue| queue.topic)
            .collect(),
    )
}
