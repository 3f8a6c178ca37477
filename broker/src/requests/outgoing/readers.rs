//! Finds the readers of each topic by asking the other broker sets. Unlike a new group, a reader must consume this
//! set's queues from the beginning (see `consume/positions/new_sets.rs`). The task runs in rounds:
//!
//! 1. `find_sets` gets the other broker sets from the name servers.
//! 2. `announce_starts` tells them about new groups that have started here.
//! 3. `ask_sets` asks them for their readers, and *adopts* each reader: gives it offsets at the beginning of the queues
//!    here.
//! 4. `publish` gives the request handlers the topics about which all sets have answered. Until a topic is published,
//!    any group without offsets may be a reader, and so starts at the beginning.
//!
//! Each set is asked about each topic once, as early as possible: a group that appears after the answer really is new,
//! and chooses its own start. A topic is *pending* at a set until that set has answered about it. That state is not
//! persisted, so a new master asks again.
//!
//! The first request to a set is a *greeting*, which makes that set run its own discovery and find this one.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use minimq_protocol::body::{BrokerData, MASTER_ID};
use minimq_protocol::catalog::entries::SetState;
use minimq_protocol::{name, perm};
use tokio::task::JoinError;
use tokio::time::Instant;

use crate::base::{
    PeerError, Peers, Refusal, Scope, SetLookup, Target, TopicReader, in_thread, name_servers_of,
};
use crate::consume::positions::{EndRule, KnownReaders, StartedGroup};
use crate::services::Broker;
use crate::state::ChangeCursor;

const MAX_TOPICS_PER_REQUEST: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(2);
/// The backoff after a failed round. It doubles up to `DISCOVERY_INTERVAL`.
const INITIAL_BACKOFF: Duration = Duration::from_millis(250);
/// Interval between rounds when nothing triggers one. These rounds find the sets that have sent no greeting.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(30);
/// A set that the name servers have not listed for this long counts as removed.
const MAX_ABSENCE: Duration = Duration::from_secs(600);

#[derive(Debug, thiserror::Error)]
enum AdoptionError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Thread(#[from] JoinError),
    #[error("{}", .0.remark)]
    Refused(Refusal),
    #[error("it hides groups from this broker's account")]
    Hidden,
    #[error("its master is away")]
    NoMaster,
}

impl AdoptionError {
    fn remedy(&self) -> &'static str {
        match self {
            Self::Hidden | Self::Peer(PeerError::Refused { .. }) => {
                ". With access control, give this broker an admin account in accessKey and secretKey"
            }
            _ => "",
        }
    }
}

struct OtherSet {
    /// The set's brokers by id. Empty while the name servers do not list the set.
    addresses: BTreeMap<i64, String>,
    last_listed: Instant,
    /// Usually empty, so a round normally sends this set no request.
    pending_topics: BTreeSet<String>,
    is_greeted: bool,
}

struct Discovery<'a> {
    client: DiscoveryClient<'a>,
    /// This master's application topics. The value says whether the topic is readable.
    topics: BTreeMap<String, bool>,
    topic_changes: ChangeCursor,
    /// The broker's role when `topics` was last refreshed.
    was_slave: bool,
    /// The topics that `publish` has to check: those that have changed since its last call, or were pending then.
    unpublished_topics: BTreeSet<String>,
    /// `None`: no name server has answered yet.
    sets: Option<BTreeMap<String, OtherSet>>,
}

#[derive(Clone, Copy)]
struct DiscoveryClient<'a> {
    broker: &'a Arc<Broker>,
    peers: &'a dyn Peers,
}

/// Runs a discovery round after each change of topics or of the broker's role, and when a set appears. Ends when the
/// broker stops.
pub(crate) fn adopt_readers(
    broker: Arc<Broker>,
    peers: Arc<dyn Peers>,
) -> impl Future<Output = ()> {
    // `Some` marks the task as running. Set it outside the future, so that requests that arrive before its first poll
    // also wait for a round.
    broker
        .positions
        .new_sets
        .last_covered_registration
        .set(Some(0));
    async move {
        let client = DiscoveryClient {
            broker: &broker,
            peers: &*peers,
        };
        broker
            .stopping
            .run_until_cancelled(repeat_rounds(client))
            .await;
        broker
            .positions
            .new_sets
            .last_covered_registration
            .set(None);
    }
}

async fn repeat_rounds(client: DiscoveryClient<'_>) {
    let broker = client.broker;
    let new_sets = &broker.positions.new_sets;
    let registered = &broker.registration.registered;
    let mut discovery = Discovery {
        client,
        topics: BTreeMap::new(),
        topic_changes: ChangeCursor::default(),
        was_slave: false,
        unpublished_topics: BTreeSet::new(),
        sets: None,
    };
    let mut backoff = INITIAL_BACKOFF;
    // Register first: a set that is greeted must find this broker at the name servers.
    broker.registration.wait_until_registered().await;
    loop {
        let registration = registered.get();
        let has_found_sets = discovery.find_sets().await;
        discovery.announce_starts().await;
        let failure = discovery.ask_sets().await.err();
        discovery.publish();
        let mut pause = DISCOVERY_INTERVAL;
        if has_found_sets && failure.is_none() {
            backoff = INITIAL_BACKOFF;
        } else {
            pause = backoff;
            backoff = DISCOVERY_INTERVAL.min(backoff * 2);
        }
        let previous_failure = std::mem::replace(&mut *new_sets.failure.lock(), failure);
        if let Some(problem) = new_sets.problem().filter(|_| previous_failure.is_none()) {
            tracing::warn!("{problem}");
        }
        new_sets.last_covered_registration.set(Some(registration));
        tokio::select! {
            biased;
            _ = registered.until(|latest| latest != registration) => {}
            () = new_sets.has_news.notified() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

impl Discovery<'_> {
    /// Returns `false` if no name server has answered.
    async fn find_sets(&mut self) -> bool {
        let Some(listed) = self.client.other_sets().await else {
            return false;
        };
        let sets = self.sets.get_or_insert_default();
        sets.values_mut().for_each(|set| set.addresses.clear());
        for (name, data) in listed {
            let set = sets.entry(name).or_insert_with(|| OtherSet {
                addresses: BTreeMap::new(),
                last_listed: Instant::now(),
                pending_topics: self.topics.keys().cloned().collect(),
                is_greeted: false,
            });
            set.addresses = data.broker_addrs;
            set.last_listed = Instant::now();
        }
        // Keep a set that the name servers no longer list, since it may return, unless the catalog says that it is
        // retired.
        let catalog = &self.client.broker.log.tables().catalog;
        let is_retired = |name: &str| {
            catalog
                .broker_set(name)
                .is_some_and(|set| set.state == SetState::Retired)
        };
        sets.retain(|name, set| !set.addresses.is_empty() || !is_retired(name));
        true
    }

    /// Tells the other masters about the groups that have started here. An announcement is not repeated. A set that
    /// misses it chooses the group's start itself, when the group first reads there.
    async fn announce_starts(&self) {
        let DiscoveryClient { broker, peers } = self.client;
        let started = std::mem::take(&mut *broker.positions.new_sets.unannounced.lock());
        let sets = self.sets.iter().flat_map(BTreeMap::values);
        let masters = Vec::from_iter(sets.filter_map(|set| set.addresses.get(&MASTER_ID)));
        let mut calls = Vec::new();
        for StartedGroup {
            group,
            topic,
            since_ms,
            end_rule,
        } in started
        {
            let age_ms = broker.clock.now_ms().saturating_sub(since_ms);
            let reader = TopicReader { group, topic };
            let is_strict = end_rule == EndRule::Strict;
            let announce = |master: &&String| {
                peers.announce_start(Target::new(master, TIMEOUT), &reader, age_ms, is_strict)
            };
            calls.extend(masters.iter().map(announce));
        }
        if let Some(error) = join_all(calls).await.into_iter().find_map(Result::err) {
            tracing::warn!(%error, "another broker set has not learnt where a new group starts");
        }
    }

    /// Asks each set about its pending topics. If a topic is still pending afterwards, the error says why.
    async fn ask_sets(&mut self) -> Result<(), String> {
        self.refresh_topics();
        let Self {
            client,
            topics,
            sets,
            ..
        } = self;
        if topics.is_empty() {
            let sets = sets.iter_mut().flat_map(BTreeMap::values_mut);
            join_all(Vec::from_iter(sets.map(|set| set.greet(*client)))).await;
            return Ok(());
        }
        let sets = sets
            .as_mut()
            .ok_or("no name server lists the broker sets")?;
        let client = *client;
        let mut queries = Vec::new();
        for (name, set) in sets.iter_mut().filter(|(_, set)| set.is_recently_listed()) {
            queries.push(async move {
                let Err(error) = set.ask(client, name).await else {
                    return Ok(());
                };
                set.resolve_by_routes(client, name).await;
                set.pending_topics.first().map_or(Ok(()), |topic| {
                    Err(format!(
                        "topic {topic} at {name}: {error}{}",
                        error.remedy()
                    ))
                })
            });
        }
        join_all(queries).await.into_iter().collect()
    }

    /// On a slave `topics` is empty, because a slave stores no offsets.
    fn refresh_topics(&mut self) {
        let broker = self.client.broker;
        let deleted_topics = &broker.positions.new_sets.deleted_topics;
        let deleted = deleted_topics.lock().clone();
        let is_slave = broker.config.get().is_slave();
        if std::mem::replace(&mut self.was_slave, is_slave) != is_slave {
            self.topic_changes = ChangeCursor::default();
        }
        let mut changed = broker
            .topics
            .names_to_refresh(&mut self.topic_changes, self.topics.keys());
        changed.extend(deleted.iter().cloned());
        for name in changed {
            // `None` if the topic does not belong in `self.topics`, for example because it was deleted.
            let is_readable = broker
                .topics
                .get(&name)
                .filter(|_| !is_slave && self.client.is_application_topic(&name))
                .map(|topic| perm::is_readable(topic.perm) && topic.read_queue_nums > 0);
            // Ask again about a topic that was recreated or has become readable. While its queues here were hidden,
            // groups may have started elsewhere.
            let is_outdated = self.topics.get(&name).is_some_and(|was_readable| {
                deleted.contains(&name)
                    || is_readable.is_none_or(|is_readable| is_readable && !was_readable)
            });
            if is_outdated {
                self.forget_topic(&name);
            }
            if let Some(is_readable) = is_readable {
                self.record_topic(&name, is_readable);
            }
            self.unpublished_topics.insert(name);
        }
        deleted_topics.lock().retain(|name| !deleted.contains(name));
    }

    fn record_topic(&mut self, name: &str, is_readable: bool) {
        if self.topics.insert(name.to_owned(), is_readable).is_none() {
            for set in self.sets.iter_mut().flat_map(BTreeMap::values_mut) {
                set.pending_topics.insert(name.to_owned());
            }
        }
    }

    fn forget_topic(&mut self, name: &str) {
        self.topics.remove(name);
        for set in self.sets.iter_mut().flat_map(BTreeMap::values_mut) {
            set.pending_topics.remove(name);
        }
        let new_sets = &self.client.broker.positions.new_sets;
        new_sets.unwritten_starts.remove_topic(name);
        if let KnownReaders::Of(topics) = &mut *new_sets.known_readers.lock() {
            topics.remove(name);
        }
    }

    /// Publishes the topics about which every set has answered.
    fn publish(&mut self) {
        let mut topics_to_check = std::mem::take(&mut self.unpublished_topics);
        let Some(sets) = &self.sets else { return };
        let broker = self.client.broker;
        let new_sets = &broker.positions.new_sets;
        let (names, sets): (BTreeSet<String>, Vec<&OtherSet>) = sets
            .iter()
            .filter(|(_, set)| set.is_recently_listed())
            .map(|(name, set)| (name.clone(), set))
            .unzip();
        // A set that appears or leaves affects every topic.
        let have_sets_changed = *new_sets.asked_sets.lock() != names;
        if have_sets_changed {
            topics_to_check.extend(broker.topics.names_where(|_| true));
        }
        let (known, unknown): (HashSet<String>, HashSet<String>) =
            topics_to_check.into_iter().partition(|topic| {
                if self.topics.contains_key(topic) {
                    !sets.iter().any(|set| set.pending_topics.contains(topic))
                } else {
                    // No set is asked about system and retry topics.
                    !self.client.is_application_topic(topic) && broker.topics.contains(topic)
                }
            });
        match &mut *new_sets.known_readers.lock() {
            published if sets.is_empty() => *published = KnownReaders::OfAllTopics,
            KnownReaders::Of(topics) if !have_sets_changed => {
                topics.extend(known);
                for topic in &unknown {
                    topics.remove(topic);
                }
            }
            published => *published = KnownReaders::Of(known),
        }
        *new_sets.asked_sets.lock() = names;
        let pending = unknown
            .into_iter()
            .filter(|topic| self.topics.contains_key(topic));
        self.unpublished_topics.extend(pending);
    }
}

impl OtherSet {
    fn is_recently_listed(&self) -> bool {
        !self.addresses.is_empty() || self.last_listed.elapsed() < MAX_ABSENCE
    }

    /// Greets the other set when this master has no topics to ask about. Otherwise that set would discover this one
    /// much later, and might needlessly rewind the groups that have started there meanwhile.
    async fn greet(&mut self, client: DiscoveryClient<'_>) {
        if !self.is_greeted
            && !client.broker.config.get().is_slave()
            && let Some(master) = self.addresses.get(&MASTER_ID)
        {
            let is_first_contact = true;
            let answer = client
                .peers
                .readers(Target::new(master, TIMEOUT), &[], is_first_contact)
                .await;
            self.is_greeted = !matches!(answer, Err(PeerError::Call(_)));
        }
    }

    /// A topic stays pending unless the set's master gives a complete answer.
    async fn ask(&mut self, client: DiscoveryClient<'_>, name: &str) -> Result<(), AdoptionError> {
        // The lowest id is the master, if the set has one.
        let (&id, address) = self
            .addresses
            .first_key_value()
            .ok_or(AdoptionError::NoMaster)?;
        let address = address.clone();
        let member = Target::new(&address, TIMEOUT);
        let mut outcome = Ok(());
        let pending_topics = self.pending_topics.clone();
        let pending_topics = Vec::from_iter(pending_topics.iter().map(String::as_str));
        for asked in pending_topics.chunks(MAX_TOPICS_PER_REQUEST) {
            let readers = client
                .peers
                .readers(member, asked, !self.is_greeted)
                .await?;
            self.is_greeted = true;
            let mut answered_topics = asked.to_vec();
            for reader in &readers.visible {
                // A broker that does not support the topic filter answers with all topics.
                if !asked.contains(&&*reader.topic) {
                    continue;
                }
                match client.adopt(name, member, reader).await {
                    Ok(()) => {}
                    Err(error @ AdoptionError::Peer(PeerError::Call(_))) => return Err(error),
                    // Keep this topic pending, but go on adopting the other groups.
                    Err(error) => {
                        answered_topics.retain(|topic| *topic != reader.topic);
                        outcome = Err(error);
                    }
                }
            }
            if readers.is_partial {
                outcome = Err(AdoptionError::Hidden);
            } else if id != MASTER_ID || readers.is_from_slave {
                // A slave may lack offsets that its master has.
                outcome = Err(AdoptionError::NoMaster);
            } else {
                for topic in answered_topics {
                    self.mark_answered(client, name, topic)?;
                }
            }
        }
        outcome
    }

    /// The fallback for a set that does not answer. If a topic's route does not include the set, the set has no readers
    /// of it, so the topic counts as answered.
    async fn resolve_by_routes(&mut self, client: DiscoveryClient<'_>, name: &str) {
        if !self.addresses.contains_key(&MASTER_ID) {
            return;
        }
        for topic in client.topics_not_at(name, &self.pending_topics).await {
            // On failure the topic stays pending, is reported, and is asked about again.
            let _ = self.mark_answered(client, name, &topic);
        }
    }

    /// Records that the set `name` has answered about `topic`. A group that has already started here will not be
    /// rewound if it later reads from that set too.
    fn mark_answered(
        &mut self,
        client: DiscoveryClient<'_>,
        name: &str,
        topic: &str,
    ) -> Result<(), AdoptionError> {
        client
            .broker
            .positions
            .confirm_starts(topic, name)
            .map_err(AdoptionError::Refused)?;
        self.pending_topics.remove(topic);
        Ok(())
    }
}

impl DiscoveryClient<'_> {
    fn is_application_topic(self, topic: &str) -> bool {
        !topic.starts_with(name::RETRY_PREFIX) && self.broker.metadata.check_name(topic).is_ok()
    }

    /// Gives a group of another set offsets at the beginning of the topic here, or rewinds it if it was mistaken for a
    /// new group.
    async fn adopt(
        self,
        set: &str,
        member: Target<'_>,
        reader: &TopicReader,
    ) -> Result<(), AdoptionError> {
        let (group, topic) = (reader.group.clone(), reader.topic.clone());
        if name::is_system_group(&group) || name::BUILT_IN_GROUPS.contains(&&*group) {
            return Ok(());
        }
        let broker = self.broker.clone();
        let was_mistaken_for_new = self.was_mistaken_for_new(set, member, reader).await?;
        if !was_mistaken_for_new && broker.offsets.has_offsets(&group, &topic) {
            return Ok(());
        }
        // Create the group's retry topic if the other set has it, because tools ask for a group's lag only at the
        // brokers with that topic.
        let retry_topic = name::retry_topic(&group);
        let lacks_retry_topic = !broker.topics.contains(&retry_topic)
            && self.peers.has_topic(member, &retry_topic).await?;
        let write_offsets = move || {
            if was_mistaken_for_new {
                broker.positions.rewind_reader(&group, &topic)?;
            } else {
                broker.positions.adopt_reader(&group, &topic)?;
            }
            if lacks_retry_topic {
                let queues = broker
                    .groups
                    .get(&group)
                    .map_or(1, |group| group.retry_queue_nums);
                let sys_flag = 0;
                broker.metadata.topic_or_create(
                    &retry_topic,
                    queues,
                    perm::READ | perm::WRITE,
                    sys_flag,
                )?;
            }
            Ok(())
        };
        in_thread(write_offsets)
            .await?
            .map_err(AdoptionError::Refused)
    }

    /// A reader was mistaken for a new group if it started here before `set` had answered, and `set` already existed
    /// then. A message at `set` that is older than the group's start proves that the set existed.
    async fn was_mistaken_for_new(
        self,
        set: &str,
        member: Target<'_>,
        reader: &TopicReader,
    ) -> Result<bool, PeerError> {
        let start = self
            .broker
            .positions
            .late_start(&reader.group, &reader.topic);
        let unconfirmed = start.filter(|start| !start.confirming_sets.contains(set));
        let Some(start_ms) = unconfirmed.and_then(|start| start.at_ms) else {
            return Ok(false);
        };
        let stats = self.peers.runtime_info(member).await?;
        let earliest_ms = stats
            .get("earliestMessageTimeStamp")
            .and_then(|ms| ms.parse().ok());
        if earliest_ms.is_some_and(|ms| (0..start_ms).contains(&ms)) {
            return Ok(true);
        }
        // The other set's oldest log files may have expired, so also check what the group has consumed there.
        let progress = self.peers.progress(member, reader).await?;
        let mut queues = progress.offset_table.values();
        Ok(queues.any(|queue| queue.consumer_offset > 0 && queue.last_timestamp < start_ms))
    }

    /// The other sets by name. `None` if no name server lists this broker's own set.
    async fn other_sets(self) -> Option<BTreeMap<String, BrokerData>> {
        let lookup = SetLookup {
            peers: self.peers,
            config: &self.broker.config.to_arc(),
            scope: Scope::AllClusters,
            timeout: TIMEOUT,
        };
        lookup.other_sets().await
    }

    /// Those of `topics` that `set` does not have, according to the first name server that can tell.
    async fn topics_not_at(self, set: &str, topics: &BTreeSet<String>) -> BTreeSet<String> {
        // A set that has just stopped is in no route at all. So the same name server must list its master, and the
        // routes are read before and after that, in case the set stops or returns between two requests.
        let ask = async |server: &String| {
            let server = Target::new(server, TIMEOUT);
            let unrouted = self.topics_not_routed_to(server, set, topics).await;
            if unrouted.is_empty() {
                return unrouted;
            }
            let sets = self.peers.broker_sets(server).await.unwrap_or_default();
            match sets.get(set) {
                Some(listed) if listed.broker_addrs.contains_key(&MASTER_ID) => {
                    self.topics_not_routed_to(server, set, &unrouted).await
                }
                _ => BTreeSet::new(),
            }
        };
        let servers = name_servers_of(&self.broker.config.get());
        let mut answers = FuturesUnordered::from_iter(servers.iter().map(ask));
        while let Some(topics) = answers.next().await {
            if !topics.is_empty() {
                return topics;
            }
        }
        BTreeSet::new()
    }

    /// Those of `topics` whose route at `server` does not include `set`. Stops at the first request that fails.
    async fn topics_not_routed_to(
        self,
        server: Target<'_>,
        set: &str,
        topics: &BTreeSet<String>,
    ) -> BTreeSet<String> {
        let mut unrouted = BTreeSet::new();
        for topic in topics {
            let Ok(sets) = self.peers.sets_with_topic(server, topic).await else {
                break;
            };
            if !sets.iter().any(|name| name == set) {
                unrouted.insert(topic.clone());
            }
        }
        unrouted
    }
}
