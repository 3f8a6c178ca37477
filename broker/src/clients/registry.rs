//! The registry of connected producers and consumers, built from their heartbeats. It does no I/O: callers pass in the
//! time and the connections, and act on the changes that are returned. Maps with a `u64` key are keyed by connection
//! id.
//!
//! Its memory is limited: a `Charge` counts an entry's bytes towards `maxSubscriptionBytes` until it is dropped.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use minimq_common::acl::Rights;
use minimq_common::byte_count::{ByteCount, Charge};
use minimq_protocol::Language;
use minimq_protocol::body::{
    ConsumeFromWhere, ConsumeType, ConsumerData, HeartbeatData, MessageModel, SubscriptionData,
};
use minimq_remoting::Connection;

use super::filters_in_use::{FilterUser, FiltersInUse, Reason, Use};
use super::subscription::{ENTRY_BYTES, Subscription};
use crate::base::{Refusal, RwLock, rank};

const EXPIRY_MS: i64 = 120_000;
/// How long a member's filter still counts after its connection has closed, in a group whose filters differ. A client
/// that reconnects sends its next heartbeat within 30 s.
const RECONNECT_MS: i64 = 35_000;

/// One client's connection in a group.
#[derive(Debug, Clone)]
pub struct Member {
    /// Its connection.
    pub connection: Connection,
    /// The client's address. Behind a proxy it is not the peer of the connection.
    pub address: SocketAddr,
    /// Client id.
    pub client_id: Arc<str>,
    /// The client's programming language, from its heartbeat.
    pub language: Language,
    /// The client's RocketMQ version number, from its heartbeat.
    pub version: i32,
    /// Version of its library, if the heartbeat names one.
    pub library_version: Option<Arc<str>>,
    /// Time of the last heartbeat, ms since 1970.
    pub seen_ms: i64,
    /// The rights of the account that has signed the last heartbeat.
    pub(crate) rights: Rights,
    /// Whether the broker can send requests to the client. False for a gRPC client if its proxy has no open stream to
    /// it.
    pub(crate) accepts_requests: bool,
    /// This member's own topics, which may differ from its group's.
    pub(crate) topics: Arc<BTreeSet<String>>,
    /// Whether it is a consumer in pull mode.
    pub(crate) pulls: bool,
}

impl Member {
    /// This client as a member of the consumer group that `data` describes.
    pub(crate) fn as_consumer(&self, data: &ConsumerData) -> Self {
        let topics = data.subscription_data_set.iter();
        Self {
            topics: Arc::new(topics.map(|data| data.topic.clone()).collect()),
            pulls: !self.is_behind_proxy() && data.consume_type != Some(ConsumeType::ConsumePop),
            ..self.clone()
        }
    }

    pub(super) fn subscribes_to(&self, topic: &str) -> bool {
        self.topics.contains(topic)
    }

    /// Whether a subscription in its heartbeat tells its filter. If not, its requests do.
    fn tells_filter(&self, group: &ConsumerData, subscription: &SubscriptionData) -> bool {
        // All HTTP workers of an address are one member, whose heartbeat has only the filter that came last.
        let is_http = self.is_behind_proxy() && self.language == Language::Http;
        // Java's `DefaultMQPullConsumer` names each topic with `*` and version 0.
        let is_placeholder = group.consume_type == Some(ConsumeType::ConsumeActively)
            && subscription.sub_version == 0;
        !is_http && !is_placeholder
    }

    fn is_behind_proxy(&self) -> bool {
        self.address != self.connection.peer()
    }

    /// A client that uses several proxies is a member once for each proxy. This keeps only its entry with the latest
    /// heartbeat.
    pub(crate) fn deduplicated(mut members: Vec<Self>) -> Vec<Self> {
        members.sort_by(|a, b| (&a.client_id, b.seen_ms).cmp(&(&b.client_id, a.seen_ms)));
        members.dedup_by(|a, b| {
            a.client_id == b.client_id
                && a.is_behind_proxy()
                && b.is_behind_proxy()
                && a.rights.is_same_account(&b.rights)
        });
        members
    }
}

#[derive(Debug, Default)]
pub(super) struct ConsumerGroup {
    pub(super) consume_type: Option<ConsumeType>,
    model: Option<MessageModel>,
    from_where: Option<ConsumeFromWhere>,
    subscriptions: BTreeMap<String, Arc<Subscription>>,
    pub(super) members: HashMap<u64, Member>,
    /// The memory of each member's `topics`.
    topic_list_charges: HashMap<u64, Charge>,
}

/// A consumer group as it is now.
#[derive(Debug, Clone)]
pub struct GroupView {
    /// Push or pull.
    pub consume_type: Option<ConsumeType>,
    /// Clustering or broadcasting.
    pub model: Option<MessageModel>,
    /// Where a new group starts.
    pub from_where: Option<ConsumeFromWhere>,
    /// Topic → subscription.
    pub subscriptions: BTreeMap<String, Arc<Subscription>>,
    /// All members.
    pub members: Vec<Member>,
}

#[derive(Debug, Default)]
pub(super) struct Tables {
    pub(super) consumers: HashMap<String, ConsumerGroup>,
    /// Apart from `consumers`, because a filter can count while its group has no member.
    pub(super) filters: FiltersInUse,
    /// Group → the times of the first and the last review that found its subscriptions to differ.
    pub(super) mismatch_seen_ms: HashMap<String, Range<i64>>,
    producers: HashMap<String, HashMap<u64, Member>>,
    /// For request-reply messaging: client id → the producer that has named this id in a heartbeat.
    producer_clients: HashMap<Arc<str>, Member>,
    /// Client id → the connection on which the client has sent a request, and the reverse map. Replies need these
    /// besides `producer_clients`, because a client may send a request before its first heartbeat.
    requesters: HashMap<Arc<str>, Requester>,
    requester_by_connection: HashMap<u64, Arc<str>>,
    /// Connection → the names of its groups, each with the charge for that membership.
    groups_of: HashMap<u64, HashMap<String, Charge>>,
    pub(super) bytes: ByteCount,
}

/// Where a member of a consumer group keeps its offsets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Membership {
    /// A push consumer of a clustering group stores its offsets at the broker.
    SharesOffsets,
    /// The member broadcasts, or its application pulls by itself.
    MayKeepOwnOffsets,
}

#[derive(Debug)]
struct Requester {
    connection: Connection,
    /// The access key with which the request was signed.
    account: Option<String>,
}

/// What a registration has changed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Changed {
    /// Members or topics have changed, so the group must be notified.
    pub membership: bool,
    /// The member has joined or resubscribed, and its subscriptions differ from another member's. Its topics are
    /// compared with those of only one member, so this can miss a difference in a group that already had one.
    pub mixed: bool,
    /// The group already has a member with the same client id at another IP address.
    pub duplicate_id: bool,
}

/// All clients.
#[derive(Debug, Default)]
pub struct ClientRegistry {
    pub(super) tables: RwLock<Tables, { rank::TABLE }>,
    /// When this broker was last seen to be a slave. 0 if it never was.
    pub(super) last_slave_ms: AtomicI64,
}

impl ClientRegistry {
    /// Refuses a heartbeat that would take the registry's memory over `limit` bytes. A heartbeat that adds nothing
    /// always passes.
    pub(crate) fn check_memory_limit(
        &self,
        data: &HeartbeatData,
        connection: u64,
        limit: u64,
    ) -> Result<(), Refusal> {
        let tables = self.tables.read();
        let joined = tables.groups_of.get(&connection);
        let producers = data
            .producer_data_set
            .iter()
            .map(|producer| &producer.group_name);
        let consumers = data
            .consumer_data_set
            .iter()
            .map(|consumer| &consumer.group_name);
        let is_new = |group: &&String| {
            !group.is_empty() && joined.is_none_or(|joined| !joined.contains_key(*group))
        };
        let mut added: usize = producers
            .chain(consumers)
            .filter(is_new)
            .map(|group| member_bytes(group))
            .sum();
        for consumer in &data.consumer_data_set {
            let group = tables.consumers.get(&consumer.group_name);
            let list_charge = group.and_then(|group| group.topic_list_charges.get(&connection));
            added +=
                topic_list_bytes(consumer).saturating_sub(list_charge.map_or(0, Charge::bytes));
            for requested in &consumer.subscription_data_set {
                let names = (&*consumer.group_name, &*requested.topic);
                let own = tables.filters.of_member(names, connection);
                if own.is_some_and(|(_, version)| version >= requested.sub_version) {
                    continue;
                }
                let replaced = group.and_then(|group| {
                    let known = group.subscriptions.get(&requested.topic)?;
                    let is_only_member = group.members.keys().all(|id| *id == connection);
                    (is_only_member || known.has_expression_of(requested)).then_some(known)
                });
                added += Subscription::bytes_for(requested)
                    .saturating_sub(replaced.map_or(0, |known| known.charge.bytes()));
            }
        }
        if added == 0 || (tables.bytes.get() + added) as u64 <= limit {
            return Ok(());
        }
        Err(subscription_limit_refusal(limit))
    }

    /// Adds or refreshes a consumer group's member from a heartbeat, and updates the group's subscriptions.
    pub fn register_consumer(&self, data: &ConsumerData, member: Member) -> Changed {
        let mut tables = self.tables.write();
        let connection_id = member.connection.id();
        tables.join(&data.group_name, connection_id);
        let bytes = tables.bytes.clone();
        let Tables {
            consumers, filters, ..
        } = &mut *tables;
        let group = consumers.entry(data.group_name.clone()).or_default();
        let mut changed = Changed::default();
        group.consume_type = data.consume_type;
        group.model = data.message_model;
        group.from_where = data.consume_from_where;
        // Clients behind proxies are exempt, since one client may be connected through several proxies.
        changed.duplicate_id = !group.members.contains_key(&connection_id)
            && !member.is_behind_proxy()
            && group.members.values().any(|other| {
                other.client_id == member.client_id && other.address.ip() != member.address.ip()
            });
        let topics_changed = group
            .members
            .get(&connection_id)
            .is_none_or(|before| before.topics != member.topics);
        changed.mixed = topics_changed && group.has_other_topics_than(&member);
        changed.membership = group
            .members
            .insert(connection_id, member.clone())
            .is_none();
        if topics_changed && !changed.membership {
            filters.remove(&data.group_name, connection_id, |topic| {
                !member.subscribes_to(topic)
            });
        }
        group
            .topic_list_charges
            .insert(connection_id, bytes.charge(topic_list_bytes(data)));

        for requested in &data.subscription_data_set {
            match group.subscriptions.get(&requested.topic) {
                Some(known) if known.data.sub_version >= requested.sub_version => {}
                known => {
                    changed.membership |= known.is_none();
                    let subscription = Arc::new(Subscription::new(requested.clone(), &bytes));
                    if subscription.filter.is_none() {
                        let why = subscription.compile().err();
                        tracing::warn!(
                            group = data.group_name,
                            topic = requested.topic,
                            expression = format!("{:.200}", requested.sub_string),
                            why,
                            "the subscription's expression is wrong: its pulls are refused until it is mended"
                        );
                    }
                    group
                        .subscriptions
                        .insert(requested.topic.clone(), subscription);
                }
            }
            if member.tells_filter(data, requested) {
                let name = &data.group_name;
                changed.mixed |= group.record_filter(filters, name, &member, requested, &bytes);
            }
        }
        changed.mixed &= group.model != Some(MessageModel::Broadcasting);
        changed.membership |= group.remove_unused_subscriptions(data);
        changed
    }

    /// Adds or refreshes a producer group's member from a heartbeat.
    pub fn register_producer(&self, group: &str, member: Member) {
        let mut tables = self.tables.write();
        let connection_id = member.connection.id();
        let client = member.client_id.clone();
        let is_held_by_other_account = tables.producer_clients.get(&client).is_some_and(|known| {
            !known.rights.is_same_account(&member.rights) && !known.connection.is_closed()
        });
        let is_id_unclaimed = !tables.producer_clients.contains_key(&client);
        let members = tables.producers.entry(group.to_owned()).or_default();
        let previous_id = members
            .insert(connection_id, member.clone())
            .map(|before| before.client_id);
        let is_new_id = previous_id.as_ref() != Some(&client);
        if let Some(previous_id) = previous_id.filter(|_| is_new_id) {
            tables.forget_producer_client(&previous_id, connection_id);
        }
        // Replies for an unclaimed client id go to this connection. A connection that has just joined with a claimed id
        // takes the id over, unless an open connection of another account holds it.
        if is_id_unclaimed || is_new_id && !is_held_by_other_account {
            tables.producer_clients.insert(client, member);
        }
        tables.join(group, connection_id);
    }

    /// Removes a connection from a producer group.
    pub fn unregister_producer(&self, group: &str, connection: &Connection) {
        self.tables.write().remove_producer(group, connection.id());
    }

    /// Removes a connection from a consumer group. Returns whether it was a member.
    pub fn unregister_consumer(&self, group: &str, connection: &Connection) -> bool {
        let mut tables = self.tables.write();
        tables.filters.remove(group, connection.id(), |_| true);
        tables.remove_consumer(group, connection.id())
    }

    /// Removes a closed connection from all groups. Returns the consumer groups that it belonged to.
    pub fn connection_closed(&self, connection: &Connection, now_ms: i64) -> Vec<String> {
        let mut tables = self.tables.write();
        tables.forget_requester(connection.id());
        let groups = tables
            .groups_of
            .remove(&connection.id())
            .unwrap_or_default();
        let id = connection.id();
        groups
            .into_keys()
            .filter(|group| {
                tables.filters.disconnect(group, id, now_ms + RECONNECT_MS);
                tables.remove_producer(group, id);
                tables.remove_consumer(group, id)
            })
            .collect()
    }

    /// Removes the clients that have sent no heartbeat for `EXPIRY_MS`. Returns their connections, which must be
    /// closed, each with the group that it has left.
    pub(crate) fn remove_silent(&self, now_ms: i64) -> Vec<(String, Connection)> {
        let mut tables = self.tables.write();
        let mut silent: Vec<(String, Connection)> = Vec::new();
        let is_expired = |member: &Member| now_ms - member.seen_ms > EXPIRY_MS;
        let consumers = tables.consumers.iter();
        let consumers = consumers.map(|(name, group)| (name, &group.members));
        for (group, members) in tables.producers.iter().chain(consumers) {
            silent.extend(
                members
                    .values()
                    .filter(|m| is_expired(m))
                    .map(|m| (group.clone(), m.connection.clone())),
            );
        }
        for (group, connection) in &silent {
            tables.filters.remove(group, connection.id(), |_| true);
            tables.remove_producer(group, connection.id());
            tables.remove_consumer(group, connection.id());
        }
        silent
    }

    /// A consumer group that is online.
    pub fn group(&self, group: &str) -> Option<GroupView> {
        let tables = self.tables.read();
        tables.consumers.get(group).map(|group| GroupView {
            consume_type: group.consume_type,
            model: group.model,
            from_where: group.from_where,
            subscriptions: group.subscriptions.clone(),
            members: Member::deduplicated(group.members.values().cloned().collect()),
        })
    }

    /// A group's message model and its subscription to `topic`, if it has one. `None` if the group is offline.
    pub fn subscription(
        &self,
        group: &str,
        topic: &str,
    ) -> Option<(Option<MessageModel>, Option<Arc<Subscription>>)> {
        let tables = self.tables.read();
        let group = tables.consumers.get(group)?;
        Some((group.model, group.subscriptions.get(topic).cloned()))
    }

    /// Whether a consumer group has members.
    pub fn is_online(&self, group: &str) -> bool {
        self.tables.read().consumers.contains_key(group)
    }

    /// Whether a group subscribes to the topic. `None` if the group is offline or has no subscriptions.
    pub fn subscribes(&self, group: &str, topic: &str) -> Option<bool> {
        let tables = self.tables.read();
        let group = tables
            .consumers
            .get(group)
            .filter(|group| !group.subscriptions.is_empty())?;
        Some(group.subscriptions.contains_key(topic))
    }

    /// Where a new group starts, if it is online.
    pub fn start_of(&self, group: &str) -> Option<ConsumeFromWhere> {
        self.tables.read().consumers.get(group)?.from_where
    }

    /// Whether the members are push consumers of RocketMQ's clients or SDKs, or of the client crate in pull mode.
    pub(crate) fn pushes(&self, group: &str) -> bool {
        let tables = self.tables.read();
        let consume_type = tables
            .consumers
            .get(group)
            .and_then(|group| group.consume_type);
        consume_type == Some(ConsumeType::ConsumePassively)
    }

    pub(crate) fn broadcasts(&self, group: &str) -> bool {
        self.tables.read().broadcasts(group)
    }

    /// Like [`Self::subscribes`], but false for a broadcasting group, whose members keep their own offsets.
    pub(crate) fn commits_in(&self, group: &str, topic: &str) -> Option<bool> {
        Some(self.subscribes(group, topic)? && !self.broadcasts(group))
    }

    /// `None` if the connection is not a member of the consumer group.
    pub(crate) fn membership(&self, group: &str, connection: u64) -> Option<Membership> {
        let tables = self.tables.read();
        let group = tables.consumers.get(group)?;
        let shares_offsets = group.model != Some(MessageModel::Broadcasting)
            && group.consume_type != Some(ConsumeType::ConsumeActively);
        group
            .members
            .contains_key(&connection)
            .then_some(match shares_offsets {
                true => Membership::SharesOffsets,
                false => Membership::MayKeepOwnOffsets,
            })
    }

    /// The subscribed topics of an online group. Empty for a broadcasting group, because it commits no offsets to the
    /// broker.
    pub fn topics_of(&self, group: &str) -> Vec<String> {
        let tables = self.tables.read();
        let group = tables.consumers.get(group);
        group
            .filter(|group| group.model != Some(MessageModel::Broadcasting))
            .map(|group| group.subscriptions.keys().cloned().collect())
            .unwrap_or_default()
    }

    /// Members of a consumer group.
    pub fn members_of(&self, group: &str) -> Vec<Member> {
        let tables = self.tables.read();
        tables
            .consumers
            .get(group)
            .map(|group| group.members.values().cloned().collect())
            .unwrap_or_default()
    }

    /// Members of a producer group.
    pub fn producers_of(&self, group: &str) -> Option<Vec<Member>> {
        self.tables
            .read()
            .producers
            .get(group)
            .map(|members| members.values().cloned().collect())
    }

    /// All producer groups.
    pub fn all_producers(&self) -> BTreeMap<String, Vec<Member>> {
        let tables = self.tables.read();
        tables
            .producers
            .iter()
            .map(|(group, members)| (group.clone(), members.values().cloned().collect()))
            .collect()
    }

    /// The connection of a producer, by client id.
    pub fn producer_client(&self, client_id: &str) -> Option<Connection> {
        let tables = self.tables.read();
        Some(tables.producer_clients.get(client_id)?.connection.clone())
    }

    /// Records where to deliver the replies to a client's request-reply messages. A connection has at most one client
    /// id.
    ///
    /// A new connection may take a client id over from an open one, because the open one may be dead without the broker
    /// knowing it. The new connection must have the same account, and must have sent a heartbeat with that id.
    ///
    /// The heartbeat is required because a consumer that forwards a request sends the requester's id too, and would
    /// otherwise divert the replies to itself.
    pub(crate) fn register_requester(
        &self,
        client_id: &str,
        connection: &Connection,
        account: Option<&str>,
    ) {
        let keeps_current_requester = |tables: &Tables| {
            let producer_with_id = tables.producer_clients.get(client_id);
            let has_sent_heartbeat =
                producer_with_id.is_some_and(|member| member.connection.id() == connection.id());
            tables.requesters.get(client_id).is_some_and(|known| {
                let takes_over = has_sent_heartbeat && known.account.as_deref() == account;
                known.connection.id() == connection.id()
                    || !known.connection.is_closed() && !takes_over
            })
        };
        if keeps_current_requester(&self.tables.read()) {
            return;
        }
        let mut tables = self.tables.write();
        let client = Arc::<str>::from(client_id);
        tables.forget_requester(connection.id());
        let requester = Requester {
            connection: connection.clone(),
            account: account.map(str::to_owned),
        };
        tables.requesters.insert(client.clone(), requester);
        tables
            .requester_by_connection
            .insert(connection.id(), client);
    }

    pub(crate) fn requester_connection(&self, client_id: &str) -> Option<Connection> {
        let tables = self.tables.read();
        tables
            .requesters
            .get(client_id)
            .map(|requester| requester.connection.clone())
            .filter(|connection| !connection.is_closed())
    }

    /// The online consumer groups that subscribe to a topic.
    pub fn groups_subscribing(&self, topic: &str) -> Vec<String> {
        let tables = self.tables.read();
        let subscribing = tables
            .consumers
            .iter()
            .filter(|(_, group)| group.subscriptions.contains_key(topic));
        subscribing.map(|(name, _)| name.clone()).collect()
    }

    /// The consumer groups that are online.
    pub fn consumer_groups(&self) -> Vec<String> {
        self.tables.read().consumers.keys().cloned().collect()
    }
}

impl ConsumerGroup {
    /// Removes the topics to which no member subscribes any more, and returns whether there were any.
    ///
    /// RocketMQ removes every topic that `heartbeat` lacks. During a release that adds a topic, each heartbeat of an
    /// old member then stops the pulls of the new members.
    fn remove_unused_subscriptions(&mut self, heartbeat: &ConsumerData) -> bool {
        let mut unused: HashSet<&String> = self.subscriptions.keys().collect();
        for subscription in &heartbeat.subscription_data_set {
            unused.remove(&subscription.topic);
        }
        // This is the usual case, and its cost must not grow with the number of members.
        if unused.is_empty() {
            return false;
        }
        for topic in self.members.values().flat_map(|member| &*member.topics) {
            unused.remove(topic);
        }
        let unused = Vec::from_iter(unused.into_iter().cloned());
        for topic in &unused {
            self.subscriptions.remove(topic);
        }
        !unused.is_empty()
    }

    /// Compares `member` with just one other member, so that the cost does not grow with the group. Differences among
    /// the others were detected earlier.
    fn has_other_topics_than(&self, member: &Member) -> bool {
        let mut members = self.members.values();
        let other = members.find(|other| other.connection.id() != member.connection.id());
        other.is_some_and(|other| other.loses_queues_to(member) || member.loses_queues_to(other))
    }

    /// Records the filter in a member's heartbeat, unless the member has sent a newer one. Returns whether the filter
    /// is new to the group, and is not its only one for the topic.
    fn record_filter(
        &mut self,
        filters: &mut FiltersInUse,
        name: &str,
        member: &Member,
        requested: &SubscriptionData,
        bytes: &ByteCount,
    ) -> bool {
        let (topic, version) = (&*requested.topic, requested.sub_version);
        let Some(of_group) = self.subscriptions.get_mut(topic) else {
            return false;
        };
        let (connection, count) = (member.connection.id(), filters.of(name, topic).len());
        let own = filters.of_member((name, topic), connection);
        if own.is_none_or(|(_, known)| known < version) {
            let subscription = match of_group.has_expression_of(requested) {
                true => of_group.clone(),
                false => Arc::new(Subscription::new(requested.clone(), bytes)),
            };
            let used = Use {
                client_id: member.client_id.clone(),
                reason: Reason::Member { version },
            };
            filters.add(name, subscription, FilterUser::Consumer(connection), used);
        }
        // The member with the highest version may have left. Tools must not go on showing its filter as the group's.
        if let [only] = filters.of(name, topic)
            && only.subscription.has_expression_of(requested)
            && !only.subscription.selects_like(of_group)
        {
            let data = SubscriptionData {
                sub_version: of_group.data.sub_version,
                ..requested.clone()
            };
            *of_group = Arc::new(Subscription::new(data, bytes));
        }
        filters.of(name, topic).len() > count.max(1)
    }
}

pub(super) fn subscription_limit_refusal(limit: u64) -> Refusal {
    Refusal::error(format!(
        "the members of groups and their subscriptions would take more than {limit} bytes (maxSubscriptionBytes)"
    ))
}

fn member_bytes(group: &str) -> usize {
    ENTRY_BYTES + 2 * group.len()
}

fn topic_list_bytes(data: &ConsumerData) -> usize {
    let subscriptions = data.subscription_data_set.iter();
    subscriptions
        .map(|subscription| size_of::<(String, FilterUser, Use)>() + subscription.topic.len())
        .sum()
}

impl Tables {
    pub(super) fn broadcasts(&self, group: &str) -> bool {
        let model = self.consumers.get(group).and_then(|group| group.model);
        model == Some(MessageModel::Broadcasting)
    }

    pub(super) fn is_member(&self, group: &str, connection: u64) -> bool {
        let group = self.consumers.get(group);
        group.is_some_and(|group| group.members.contains_key(&connection))
    }

    fn join(&mut self, group: &str, connection: u64) {
        let groups = self.groups_of.entry(connection).or_default();
        groups
            .entry(group.to_owned())
            .or_insert_with(|| self.bytes.charge(member_bytes(group)));
    }

    /// Removes `group` from the connection's groups, unless the connection is still in a producer or consumer group of
    /// that name.
    fn release_membership(&mut self, group: &str, connection: u64) {
        let consumers = self.consumers.get(group).map(|group| &group.members);
        let mut member_maps = consumers.into_iter().chain(self.producers.get(group));
        if !member_maps.any(|members| members.contains_key(&connection))
            && let Some(groups) = self.groups_of.get_mut(&connection)
        {
            groups.remove(group);
        }
    }

    fn forget_producer_client(&mut self, client_id: &str, connection: u64) {
        if self
            .producer_clients
            .get(client_id)
            .is_some_and(|known| known.connection.id() == connection)
        {
            self.producer_clients.remove(client_id);
        }
    }

    fn forget_requester(&mut self, connection: u64) {
        if let Some(client) = self.requester_by_connection.remove(&connection)
            && self
                .requesters
                .get(&client)
                .is_some_and(|known| known.connection.id() == connection)
        {
            self.requesters.remove(&client);
        }
    }

    fn remove_producer(&mut self, group: &str, connection_id: u64) -> bool {
        let Some(members) = self.producers.get_mut(group) else {
            return false;
        };
        let Some(member) = members.remove(&connection_id) else {
            return false;
        };
        if members.is_empty() {
            self.producers.remove(group);
        }
        self.forget_producer_client(&member.client_id, connection_id);
        self.release_membership(group, connection_id);
        true
    }

    fn remove_consumer(&mut self, group: &str, connection_id: u64) -> bool {
        let Some(entry) = self.consumers.get_mut(group) else {
            return false;
        };
        let removed = entry.members.remove(&connection_id).is_some();
        entry.topic_list_charges.remove(&connection_id);
        if entry.members.is_empty() {
            self.consumers.remove(group);
        }
        self.release_membership(group, connection_id);
        removed
    }
}
