//! The read side of the registry. Reading takes no lock of the registry, so requests never wait for a registration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arc_swap::ArcSwap;
use dashmap::DashMap;
use minimq_protocol::body::{ClusterInfo, QueueData, TopicList};
use minimq_protocol::message::sys_flag::topic::{UNIT, UNIT_SUB};

use super::MASTER_ID;
use super::absent::AbsentSets;
use super::broker::Broker;
use super::route::{Route, TopicQueue};

/// Topics, brokers and clusters. Only the [`Registry`](super::Registry) changes them.
#[derive(Debug, Default)]
pub struct View {
    pub(super) topics: DashMap<Box<str>, Arc<Route>>,
    pub(super) directory: ArcSwap<Directory>,
    pub(super) absent: AbsentSets,
}

/// Brokers and clusters at one moment.
#[derive(Debug, Clone, Default)]
pub struct Directory {
    /// Broker sets by name. Each has at least one address.
    pub brokers: BTreeMap<Arc<str>, Arc<Broker>>,
    /// Broker names by cluster. Each cluster has at least one.
    pub clusters: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
}

/// The topic lists of RocketMQ's unit mode, selected by the bits of `topicSysFlag`. The numbers are request codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnitList {
    /// 311: unit topics.
    Unit,
    /// 312: topics to which a consumer in unit mode subscribes (a *unit subscription*).
    HasUnitSub,
    /// 313: topics with a unit subscription that are not unit topics.
    HasUnitSubUnunit,
}

impl View {
    pub fn route(&self, topic: &str) -> Option<Arc<Route>> {
        self.topics.get(topic).map(|route| route.clone())
    }

    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// The broker sets and clusters, without the absent sets.
    pub fn directory(&self) -> Arc<Directory> {
        self.directory.load_full()
    }

    pub(crate) fn has_master(&self, set: &str) -> bool {
        let directory = self.directory();
        let broker = directory.brokers.get(set);
        broker.is_some_and(|broker| broker.members().addrs.contains_key(&MASTER_ID))
    }

    /// The answer to `GET_BROKER_CLUSTER_INFO`: all brokers and clusters.
    pub fn cluster_info(&self) -> ClusterInfo {
        let directory = self.directory();
        ClusterInfo {
            broker_addr_table: directory
                .brokers
                .iter()
                .map(|(name, broker)| (name.to_string(), broker.data()))
                .collect(),
            cluster_addr_table: directory
                .clusters
                .iter()
                .map(|(cluster, names)| {
                    let names = names.iter().map(ToString::to_string).collect();
                    (cluster.to_string(), names)
                })
                .collect(),
        }
    }

    pub(crate) fn cluster_info_with_absent_sets(&self) -> ClusterInfo {
        let mut info = self.cluster_info();
        self.absent.add_to_cluster_info(&mut info);
        info
    }

    /// The queues that a topic had at the sets which have recently lost their last broker. They may be back.
    pub(crate) fn last_queues_of_absent_sets(&self, topic: &str) -> Vec<QueueData> {
        self.absent.queues_of(topic)
    }

    /// All topics, sorted.
    pub fn all_topics(&self) -> TopicList {
        self.topics_with(|_| true)
    }

    /// The topics with queues at a broker of the cluster. Empty if the cluster is unknown.
    pub fn topics_of_cluster(&self, cluster: &str) -> TopicList {
        let directory = self.directory();
        let Some(names) = directory.clusters.get(cluster) else {
            return TopicList::default();
        };
        self.topics_with(|queues| {
            queues
                .iter()
                .any(|queue| names.contains(queue.broker.name()))
        })
    }

    /// The topics selected by their unit flags (RocketMQ's unit mode). Uses the flags at the topic's first broker.
    pub fn unit_topics(&self, list: UnitList) -> TopicList {
        self.topics_with(|queues| {
            let flag = queues.first().map_or(0, |queue| queue.topic_sys_flag);
            match list {
                UnitList::Unit => flag & UNIT != 0,
                UnitList::HasUnitSub => flag & UNIT_SUB != 0,
                UnitList::HasUnitSubUnunit => flag & UNIT == 0 && flag & UNIT_SUB != 0,
            }
        })
    }

    /// The system topics that a name server knows: one named after each cluster, and one after each broker set. The
    /// answer also has the address of one broker.
    pub fn system_topics(&self) -> TopicList {
        let directory = self.directory();
        let names: BTreeSet<&Arc<str>> = directory
            .clusters
            .iter()
            .flat_map(|(cluster, names)| std::iter::once(cluster).chain(names))
            .collect();
        let first_addr = |broker: &Arc<Broker>| broker.members().addrs.values().next().cloned();
        TopicList {
            broker_addr: directory
                .brokers
                .values()
                .find_map(first_addr)
                .map(|addr| addr.to_string()),
            topic_list: names.into_iter().map(ToString::to_string).collect(),
        }
    }

    fn topics_with(&self, predicate: impl Fn(&[TopicQueue]) -> bool) -> TopicList {
        let mut topic_list: Vec<String> = self
            .topics
            .iter()
            .filter(|entry| predicate(entry.value().queues()))
            .map(|entry| entry.key().to_string())
            .collect();
        topic_list.sort_unstable();
        TopicList {
            broker_addr: None,
            topic_list,
        }
    }
}
