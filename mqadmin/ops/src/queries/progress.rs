//! Reads the progress of consumer groups: their offsets and lag, the owner of each queue, and the members' client
//! versions.

use std::collections::{BTreeMap, BTreeSet};

use minimq_client::Error;
use minimq_protocol::body::{
    Connection, ConsumeStats, ConsumeType, ConsumerConnection, MessageModel, MessageQueue,
    OffsetWrapper, ReceivedQueue, Recipient,
};
use minimq_protocol::code::response;

use super::lag::{self, GroupLag, Lag, Scope};
use crate::connection::context::Context;
use crate::failure::Failure;

/// A group's offsets in each queue. Its brokers are found through the route of its retry topic; without that route, all
/// masters are asked.
pub async fn group_stats(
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
        // Filter by topic here: if the request named the topic, the broker would list its queues even for a group that
        // has never read it.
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

/// The client id of the member that consumes each queue. Members that do not answer are left out.
pub async fn owners(cx: &Context, group: &str) -> BTreeMap<MessageQueue, String> {
    let ids = cx.admin.consumer_ids(group, None).await;
    let ids = ids.unwrap_or_default();
    let with_thread_stacks = false;
    let reports = cx
        .map_concurrently(&ids, |id| {
            cx.admin.running_info(group, id, with_thread_stacks)
        })
        .await;
    let mut owners = BTreeMap::new();
    for (id, info) in ids.iter().zip(reports) {
        if let Ok(info) = info {
            owners.extend(info.mq_table.into_keys().map(|queue| (queue, id.clone())));
        }
    }
    owners
}

/// The consumers that have messages of these queues in flight. The one that has had a message longest is first.
pub fn recipients(queues: &[ReceivedQueue]) -> Vec<Recipient> {
    let mut by_name = BTreeMap::<&str, Recipient>::new();
    for in_queue in queues.iter().flat_map(|queue| &queue.recipients) {
        let merge = |total: &mut Recipient| {
            total.in_flight += in_queue.in_flight;
            total.since_timestamp = total.since_timestamp.min(in_queue.since_timestamp);
        };
        let entry = by_name.entry(&in_queue.name).and_modify(merge);
        entry.or_insert_with(|| in_queue.clone());
    }
    let mut all = Vec::from_iter(by_name.into_values());
    all.sort_by_key(|recipient| recipient.since_timestamp);
    all
}

pub fn queue_lag(offsets: &OffsetWrapper) -> i64 {
    offsets
        .broker_offset
        .saturating_sub(offsets.consumer_offset)
}

/// A member's client library. A newer one compares as greater.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientSoftware {
    protocol_version: i32,
    /// The numeric parts of `version`, so that 1.10 sorts after 1.9.
    version_parts: Vec<u64>,
    pub language: String,
    pub version: String,
}

/// A group's members and lag, merged from all masters.
#[derive(Default)]
pub struct GroupProgress {
    pub group: String,
    pub clients: BTreeSet<String>,
    /// The members' connections, by the address of the master that has them.
    pub connections: BTreeMap<String, Vec<Connection>>,
    pub newest_client: Option<ClientSoftware>,
    pub consume_type: Option<ConsumeType>,
    pub model: Option<MessageModel>,
    pub tps: f64,
    pub lag_messages: i64,
    pub queues: usize,
    pub topics: BTreeSet<String>,
    /// The topics that the members subscribe to, whether or not they exist.
    pub subscribed: BTreeSet<String>,
    pub is_paused: bool,
    /// The complete lag statistics. `tps`, `lag_messages` and `queues` are copied from here.
    pub lag: Lag,
}

impl GroupProgress {
    fn of(group: &GroupLag) -> Self {
        Self {
            group: group.group.clone(),
            clients: group.members.clone(),
            tps: group.total.delivery_rate,
            lag_messages: group.total.messages,
            queues: group.total.queues,
            topics: group.topics.keys().cloned().collect(),
            lag: group.total,
            is_paused: group.is_paused,
            ..Self::default()
        }
    }

    fn add_members(&mut self, master: &str, members: &ConsumerConnection) {
        self.connections
            .insert(master.to_owned(), members.connection_set.clone());
        for member in &members.connection_set {
            let library_version = members.client_versions.of(member);
            let software = ClientSoftware {
                protocol_version: member.version,
                version_parts: library_version
                    .split('.')
                    .map_while(|n| n.parse().ok())
                    .collect(),
                language: member.language.clone().unwrap_or_default(),
                version: library_version,
            };
            self.newest_client = self.newest_client.take().max(Some(software));
        }
        self.subscribed
            .extend(members.subscription_table.keys().cloned());
        self.consume_type = self.consume_type.or(members.consume_type);
        self.model = self.model.or(members.message_model);
    }

    pub fn consume_type_label(&self) -> &'static str {
        match self.consume_type {
            Some(ConsumeType::ConsumeActively) => "PULL",
            Some(ConsumeType::ConsumePop) => "POP",
            Some(_) => "PUSH",
            None => "",
        }
    }
}

/// Returns the progress of all groups, and an error message for each read that failed. Asks each master for its own
/// groups, so no topic routes are needed.
pub async fn all_groups(cx: &Context) -> Result<(Vec<GroupProgress>, Vec<String>), Failure> {
    let masters = cx.master_addrs().await?;
    let (lags, mut failures) = lag::read(cx, &masters, Scope::All).await?;
    Ok((with_members(cx, &lags, &mut failures).await, failures))
}

/// Extends each group's lag with its members' consume type, message model and newest client version.
pub async fn with_members(
    cx: &Context,
    groups: &[GroupLag],
    failures: &mut Vec<String>,
) -> Vec<GroupProgress> {
    let answers = cx.map_concurrently(groups, |group| {
        cx.map_concurrently(&group.masters_with_members, move |addr| {
            cx.admin
                .consumer_connections(&group.group, Some(addr.as_str()))
        })
    });
    let mut all = Vec::new();
    for (group, answers) in groups.iter().zip(answers.await) {
        let mut progress = GroupProgress::of(group);
        for (addr, answer) in group.masters_with_members.iter().zip(answers) {
            match answer {
                Ok(members) => progress.add_members(addr, &members),
                // The last member has just left.
                Err(error) if error.code() == Some(response::CONSUMER_NOT_ONLINE) => {}
                Err(error) => failures.push(format!("{} at {addr}: {error}", group.group)),
            }
        }
        all.push(progress);
    }
    all
}
