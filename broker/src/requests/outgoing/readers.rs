//! Asks the other broker sets which groups read this master's topics, for `consume/positions/new_sets.rs`.
//!
//! Each set is asked once about each topic, as early as possible: a group that begins later is new, and chooses its own start. What
//! was asked is not stored, so a new master asks again.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use minimq_protocol::body::{BrokerData, ConsumeStats, ConsumerOffsetWrapper};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{GetConsumeStatsRequest, GetTopicStatsInfoRequest};
use minimq_protocol::{Command, name, perm};
use minimq_store::StoreError;
use tokio::task::JoinError;

use crate::base::{PeerError, Peers, Refusal, Target, in_thread, name_servers_of};
use crate::services::Broker;

use super::peers::{RemotePeers, refused};

/// A field of request 43: only these topics, separated by `;`. A broker that does not know it answers with all.
pub(crate) const TOPIC_LIST: &str = "topicList";
/// A field of request 43: the sender asks for the first time, so the receiver may not know its set yet.
pub(crate) const GREETING: &str = "greeting";

const MASTER_ID: i64 = 0;
const MAX_TOPICS_PER_REQUEST: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a failed round doubles from this up to [`PERIOD`].
const FIRST_RETRY: Duration = Duration::from_millis(250);
/// Interval between searches for sets that have not greeted.
const PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
enum AdoptionError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Thread(#[from] JoinError),
    #[error("{}", .0.remark)]
    Refused(Refusal),
}

struct Topic {
    /// This master has created it, so the groups that a set names at the first question are older.
    is_new: bool,
    is_readable: bool,
}

#[derive(Default)]
struct OtherSet {
    /// The topics about which it is not asked again.
    settled: HashSet<String>,
    is_greeted: bool,
    /// Keeps a lasting failure to one line in the log.
    is_failing: bool,
}

/// What a broker has found out since it became master.
#[derive(Default)]
struct Survey {
    has_begun: bool,
    topics: HashMap<String, Topic>,
    sets: HashMap<String, OtherSet>,
}

/// Runs a round after each change of topics or of the role, and when a set appears. Ends when the broker stops.
pub(crate) async fn adopt_readers(broker: Arc<Broker>) {
    broker
        .stopping
        .run_until_cancelled(repeat_rounds(&broker))
        .await;
    broker.positions.new_sets.covered.send_replace(None);
}

async fn repeat_rounds(broker: &Arc<Broker>) {
    let shared = &broker.positions.new_sets;
    let mut registered = broker.registration.told.subscribe();
    let mut survey = Survey::default();
    let mut retry = FIRST_RETRY;
    shared.covered.send_replace(Some(0));
    // A set that is greeted must find this one at the name servers.
    broker.registration.all_told().await;
    loop {
        let registration = *registered.borrow_and_update();
        let mut pause = PERIOD;
        if broker.config.get().is_slave() {
            survey = Survey::default();
        } else if survey.round(broker).await {
            retry = FIRST_RETRY;
        } else {
            pause = retry;
            retry = PERIOD.min(retry * 2);
        }
        shared.covered.send_replace(Some(registration));
        tokio::select! {
            _ = registered.changed() => {}
            () = shared.greeted.notified() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

impl Survey {
    /// Returns whether every question was answered.
    async fn round(&mut self, broker: &Arc<Broker>) -> bool {
        self.note_topics(broker);
        if self.topics.is_empty() || name_servers_of(&broker.config.get()).is_empty() {
            return true;
        }
        let Some(routes) = other_sets(broker).await else {
            return false;
        };
        for name in routes.keys() {
            self.sets.entry(name.clone()).or_default();
        }
        let topics = &self.topics;
        let questions = self
            .sets
            .iter_mut()
            .filter_map(|(name, set)| Some(set.ask(broker, routes.get(name)?, topics)));
        !join_all(questions).await.contains(&false)
    }

    fn note_topics(&mut self, broker: &Broker) {
        let mut outdated = std::mem::take(&mut *broker.positions.new_sets.deleted_topics.lock());
        for name in &outdated {
            self.topics.remove(name);
        }
        for settings in broker.topics.snapshot().1 {
            let name = &settings.topic_name;
            let is_readable = perm::is_readable(settings.perm) && settings.read_queue_nums > 0;
            if let Some(topic) = self.topics.get_mut(name) {
                // The groups that began while it was closed have not seen its queues.
                if is_readable && !topic.is_readable {
                    topic.is_new = false;
                    outdated.insert(name.clone());
                }
                topic.is_readable = is_readable;
            } else if !name.starts_with(name::RETRY_PREFIX)
                && broker.catalog.check_name(name).is_ok()
            {
                let is_new = self.has_begun;
                self.topics.insert(
                    name.clone(),
                    Topic {
                        is_new,
                        is_readable,
                    },
                );
            }
        }
        for set in self.sets.values_mut() {
            for name in &outdated {
                set.settled.remove(name);
            }
        }
        self.has_begun = true;
    }
}

impl OtherSet {
    /// Asks about the topics that are not settled. Returns whether that has succeeded.
    async fn ask(
        &mut self,
        broker: &Arc<Broker>,
        route: &BrokerData,
        topics: &HashMap<String, Topic>,
    ) -> bool {
        let outcome = self.try_ask(broker, route, topics).await;
        if let Err(error) = &outcome
            && !self.is_failing
        {
            tracing::warn!(
                set = route.broker_name, %error,
                "the groups of another set get no offsets here, so a stopped one may skip messages. \
                 With access control, give this broker an admin account in accessKey and secretKey"
            );
        }
        self.is_failing = outcome.is_err();
        outcome.is_ok()
    }

    async fn try_ask(
        &mut self,
        broker: &Arc<Broker>,
        route: &BrokerData,
        topics: &HashMap<String, Topic>,
    ) -> Result<(), AdoptionError> {
        let Some((&id, address)) = route.broker_addrs.first_key_value() else {
            return Ok(());
        };
        let member = Member {
            broker,
            peers: RemotePeers(broker.client.clone()),
            target: Target::new(address, TIMEOUT),
        };
        let open: Vec<&str> = topics
            .keys()
            .map(String::as_str)
            .filter(|topic| !self.settled.contains(*topic))
            .collect();
        let mut outcome = Ok(());
        for asked in open.chunks(MAX_TOPICS_PER_REQUEST) {
            let offsets = member.offsets(asked, !self.is_greeted).await?;
            self.is_greeted = true;
            let mut done = asked.to_vec();
            for key in offsets.offset_table.keys() {
                if let Some((topic, group)) = key.split_once('@')
                    && asked.contains(&topic)
                {
                    match member.adopt(group, topic, topics[topic].is_new).await {
                        Ok(()) => {}
                        Err(error @ AdoptionError::Peer(PeerError::Call(_))) => return Err(error),
                        // One group must not keep the others from their offsets.
                        Err(error) => {
                            done.retain(|other| *other != topic);
                            outcome = Err(error);
                        }
                    }
                }
            }
            // A slave may lack offsets that its master has.
            if id == MASTER_ID {
                self.settled.extend(done.into_iter().map(str::to_owned));
            }
        }
        outcome
    }
}

/// The broker that answers for another set.
struct Member<'a> {
    broker: &'a Arc<Broker>,
    peers: RemotePeers,
    target: Target<'a>,
}

impl Member<'_> {
    async fn offsets(
        &self,
        topics: &[&str],
        greets: bool,
    ) -> Result<ConsumerOffsetWrapper, PeerError> {
        let mut request = Command::request(request::GET_ALL_CONSUMER_OFFSET)
            .with_ext(TOPIC_LIST, &topics.join(";"));
        if greets {
            request.ext.push(GREETING, "true");
        }
        let read = |answer: Command| {
            ConsumerOffsetWrapper::from_json(&answer.body).map_err(|error| refused(&answer, error))
        };
        self.peers.call(self.target, request, read).await
    }

    async fn adopt(
        &self,
        group: &str,
        topic: &str,
        is_new_topic: bool,
    ) -> Result<(), AdoptionError> {
        let is_internal = name::is_system_group(group) || name::BUILT_IN_GROUPS.contains(&group);
        if is_internal || self.broker.offsets.reads(group, topic) {
            return Ok(());
        }
        if !is_new_topic && !self.predates_messages(group, topic).await? {
            return Ok(());
        }
        // Tools ask for a group's lag at the brokers that have its retry topic.
        let retry_topic = name::retry_topic(group);
        let lacks_retry_topic =
            !self.broker.topics.contains(&retry_topic) && self.has_topic(&retry_topic).await?;
        let broker = self.broker.clone();
        let (group, topic) = (group.to_owned(), topic.to_owned());
        let store = move || {
            broker.positions.adopt_reader(&group, &topic)?;
            let queues = broker
                .groups
                .get(&group)
                .map_or(1, |group| group.retry_queue_nums);
            if lacks_retry_topic {
                broker.catalog.topic_or_create(
                    &retry_topic,
                    queues,
                    perm::READ | perm::WRITE,
                    0,
                )?;
            }
            Ok(())
        };
        in_thread(store).await?.map_err(AdoptionError::Refused)
    }

    async fn predates_messages(&self, group: &str, topic: &str) -> Result<bool, AdoptionError> {
        let header = GetConsumeStatsRequest {
            consumer_group: group,
            topic: Some(topic),
            topic_list: None,
        };
        let request = Command::request_with(request::GET_CONSUME_STATS, &header);
        let read = |answer: Command| {
            ConsumeStats::from_json(&answer.body).map_err(|error| refused(&answer, error))
        };
        let stats = self.peers.call(self.target, request, read).await?;
        let progress = Vec::from_iter(stats.offset_table.into_values());
        let (positions, topic) = (self.broker.positions.clone(), topic.to_owned());
        Ok(in_thread(move || positions.predates_messages(&topic, &progress)).await??)
    }

    async fn has_topic(&self, topic: &str) -> Result<bool, PeerError> {
        let request = Command::request_with(
            request::GET_TOPIC_STATS_INFO,
            &GetTopicStatsInfoRequest { topic },
        );
        match self.peers.call(self.target, request, |_| Ok(true)).await {
            Err(PeerError::Refused { code, .. }) if code != response::SYSTEM_BUSY => Ok(false),
            outcome => outcome,
        }
    }
}

/// The other sets by name, of any cluster, as a topic's route has them. `None`: no name server knows this set.
async fn other_sets(broker: &Broker) -> Option<BTreeMap<String, BrokerData>> {
    let servers = name_servers_of(&broker.config.get());
    let peers = RemotePeers(broker.client.clone());
    let mut answers: FuturesUnordered<_> = servers
        .iter()
        .map(|server| peers.broker_sets(Target::new(server, TIMEOUT)))
        .collect();
    while let Some(answer) = answers.next().await {
        let mut sets = answer.unwrap_or_default();
        if sets.remove(&broker.identity.name).is_some() {
            return Some(sets);
        }
    }
    None
}
