//! The progress of consumer groups.

use std::collections::{BTreeMap, BTreeSet};

use minimq_client::Error;
use minimq_protocol::body::{
    ConsumeStats, ConsumeType, FullConsumerConnection, MessageModel, MessageQueue, OffsetWrapper,
};
use minimq_protocol::code::{request, response};
use minimq_protocol::internal::WITHOUT_DROPPED_FIELD;
use minimq_protocol::{Command, name};

use crate::context::Context;
use crate::failure::Failure;

/// The route of its retry topic leads to a group's brokers. For a group without one, all masters are asked.
pub(crate) async fn group_stats(
    cx: &Context,
    group: &str,
    topic: Option<&str>,
) -> Result<ConsumeStats, Failure> {
    let not_found = match cx.admin.consume_stats(group, topic).await {
        Err(error @ Error::GroupNotFound { .. }) => error,
        answer => return Ok(answer?),
    };
    let mut all = ConsumeStats::default();
    for master in &cx.master_addrs().await? {
        // With a topic, a broker also lists the queues of a group that has never read it.
        let mut part = cx.admin.consume_stats_at(master, group, None).await?;
        part.offset_table
            .retain(|queue, _| topic.is_none_or(|topic| queue.topic == topic));
        all.consume_tps += part.consume_tps;
        all.offset_table.extend(part.offset_table);
    }
    if all.offset_table.is_empty() {
        return Err(not_found.into());
    }
    Ok(all)
}

/// The owners of queues, as far as members report them.
pub(crate) async fn owners(cx: &Context, group: &str) -> BTreeMap<MessageQueue, String> {
    let ids = cx.admin.consumer_ids(group, None).await;
    let ids = ids.unwrap_or_default();
    let told = cx
        .all(&ids, |id| cx.admin.running_info(group, id, false))
        .await;
    let mut owners = BTreeMap::new();
    for (id, info) in ids.iter().zip(told) {
        if let Ok(info) = info {
            owners.extend(info.mq_table.into_keys().map(|queue| (queue, id.clone())));
        }
    }
    owners
}

/// Whether to show a group. Every broker has some groups of its own, which are not shown.
pub(crate) fn is_shown(group: &str) -> bool {
    !name::is_system_group(group)
        && !["TOOLS_CONSUMER", "FILTERSRV_CONSUMER", "SELF_TEST_C_GROUP"].contains(&group)
        && !group.starts_with("CID_ONS")
}

/// The number of messages by which a group is behind in a queue.
pub(crate) fn behind(offsets: &OffsetWrapper) -> i64 {
    offsets
        .broker_offset
        .saturating_sub(offsets.consumer_offset)
}

/// A stopped group's lag at a master, without the topics that it has dropped. `None` if the master does not say.
pub(crate) async fn subscribed_lag(cx: &Context, master: &str, group: &str) -> Option<i64> {
    let request = Command::request(request::GET_CONSUME_STATS)
        .with_ext("consumerGroup", group)
        .with_ext(WITHOUT_DROPPED_FIELD, "true");
    let answer = cx
        .admin
        .raw(master, request)
        .await
        .ok()
        .filter(|answer| answer.code == response::SUCCESS)?;
    let stats = ConsumeStats::from_json(&answer.body).ok()?;
    Some(stats.offset_table.values().map(behind).sum())
}

/// What one broker reports about a group.
struct Part {
    stats: Result<ConsumeStats, Error>,
    members: Result<FullConsumerConnection, Error>,
}

/// What a member runs, ordered from old to new.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Software {
    number: i32,
    parts: Vec<u64>,
    pub(crate) language: String,
    pub(crate) version: String,
}

/// A group with the reports of all brokers.
#[derive(Default)]
pub(crate) struct GroupProgress {
    pub(crate) group: String,
    /// At one broker or more.
    pub(crate) is_paused: bool,
    pub(crate) clients: BTreeSet<String>,
    pub(crate) newest: Option<Software>,
    pub(crate) consume_type: Option<ConsumeType>,
    pub(crate) model: Option<MessageModel>,
    pub(crate) tps: f64,
    pub(crate) diff: i64,
    pub(crate) queues: usize,
    pub(crate) topics: BTreeSet<String>,
}

impl GroupProgress {
    pub(crate) fn kind(&self) -> &'static str {
        match self.consume_type {
            Some(ConsumeType::ConsumeActively) => "PULL",
            Some(ConsumeType::ConsumePop) => "POP",
            Some(_) => "PUSH",
            None => "",
        }
    }
}

/// All groups of all masters, and what could not be read. Each master is asked only for its own groups, which needs
/// no routes.
pub(crate) async fn all_groups(cx: &Context) -> Result<(Vec<GroupProgress>, Vec<String>), Failure> {
    groups_at(cx, &cx.master_addrs().await?).await
}

/// As [`all_groups`], for some masters.
pub(crate) async fn groups_at(
    cx: &Context,
    masters: &[String],
) -> Result<(Vec<GroupProgress>, Vec<String>), Failure> {
    let (known, mut missing) = cx.each(masters, |addr| cx.admin.groups(addr)).await?;
    let (mut asked, mut paused) = (Vec::new(), BTreeSet::new());
    for (addr, groups) in known {
        let disabled = groups
            .subscription_group_table
            .iter()
            .filter(|(_, group)| !group.consume_enable);
        paused.extend(disabled.map(|(name, _)| name.clone()));
        let names = groups.subscription_group_table.into_keys();
        asked.extend(
            names
                .filter(|group| is_shown(group))
                .map(|group| (addr, group)),
        );
    }
    let parts = cx
        .all(&asked, |(addr, group)| async move {
            Part {
                stats: cx.admin.consume_stats_at(addr, group, None).await,
                members: cx.admin.full_consumer_connections(group, Some(addr)).await,
            }
        })
        .await;
    let mut groups: BTreeMap<&str, GroupProgress> = BTreeMap::new();
    for ((addr, group), part) in asked.iter().zip(parts) {
        let one = groups.entry(group).or_default();
        match part.stats {
            Ok(stats) => {
                one.tps += stats.consume_tps;
                one.queues += stats.offset_table.len();
                for (queue, offsets) in stats.offset_table {
                    one.diff += behind(&offsets);
                    one.topics.insert(queue.topic);
                }
            }
            Err(error) => missing.push(format!("{group} at {addr}: {error}")),
        }
        match part.members {
            Ok(members) => {
                for member in &members.connection_set {
                    let version = members.extras.of(member);
                    let software = Software {
                        number: member.version,
                        parts: version.split('.').map_while(|n| n.parse().ok()).collect(),
                        language: member.language.clone().unwrap_or_default(),
                        version,
                    };
                    one.newest = one.newest.take().max(Some(software));
                    one.clients.insert(member.client_id.clone());
                }
                one.consume_type = one.consume_type.or(members.consume_type);
                one.model = one.model.or(members.message_model);
            }
            // No member is connected to this broker.
            Err(error) if error.code() == Some(response::CONSUMER_NOT_ONLINE) => {}
            Err(error) => missing.push(format!("{group} at {addr}: {error}")),
        }
    }
    let groups = groups.into_iter().map(|(group, one)| GroupProgress {
        group: group.to_owned(),
        is_paused: paused.contains(group),
        ..one
    });
    Ok((groups.collect(), missing))
}
