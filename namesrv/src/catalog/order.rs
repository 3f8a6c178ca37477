//! Reads and changes order configurations in the catalogs. Each is stored in its topic's entry. If several clusters
//! have the topic, one of their entries holds the configuration for all.
//!
//! A *resize* changes an ordered topic's queues, and pauses its sends meanwhile.

use std::collections::BTreeSet;
use std::fmt;

use minimq_protocol::body::QueueData;
use minimq_protocol::catalog::entries::{SetState, TopicEntry};
use minimq_protocol::catalog::map::Proposal;
use minimq_protocol::catalog::setting::{Kind, Setting};
use minimq_protocol::perm::READ_WRITE;
use serde::{Deserialize, Serialize};

use super::state::{Catalog, Catalogs};

/// A change of an order configuration, which a name server forwards to the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum OrderChange {
    Set(String),
    Remove,
    /// Imports a value from a name server's local KV file, unless the entry already has one.
    Adopt(String),
}

/// One item of an order configuration, such as `broker-a:4`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Part<'p> {
    set: &'p str,
    queues: u16,
}

impl fmt::Display for Part<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.set, self.queues)
    }
}

/// Parses strictly, because producers receive the value in the topic's route, and cannot send if it is malformed.
fn parse(order: &str) -> Result<Vec<Part<'_>>, OrderError> {
    let parts = order.split_terminator(';').map(|text| {
        let part = text.split_once(':').and_then(|(set, queues)| {
            let queues = queues.parse().ok()?;
            (!set.is_empty() && set == set.trim()).then_some(Part { set, queues })
        });
        part.ok_or_else(|| OrderError::Malformed(text.to_owned()))
    });
    parts.collect()
}

/// The queues that an order configuration names. A malformed one names none.
pub(crate) fn queues_of_order(order: &str) -> Vec<QueueData> {
    let parts = parse(order).unwrap_or_default().into_iter();
    Vec::from_iter(parts.map(|part| QueueData {
        broker_name: part.set.to_owned(),
        perm: READ_WRITE,
        read_queue_nums: part.queues.into(),
        topic_sys_flag: 0,
        write_queue_nums: part.queues.into(),
    }))
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum OrderError {
    #[error(
        "the order configuration has \"{0:.64}\": expected BROKER:QUEUES, as in broker-a:4;broker-b:4"
    )]
    Malformed(String),
    #[error("all sets of the order configuration are draining or retired: name an active one")]
    NoActiveSet,
}

struct CatalogTopic<'c> {
    cluster: &'c str,
    catalog: &'c Catalog,
    entry: TopicEntry,
}

impl Catalogs {
    /// If several catalogs have the topic, prefers an entry with an order configuration.
    fn find_topic(&self, topic: &str) -> Option<CatalogTopic<'_>> {
        let all = self.clusters().filter_map(|cluster| {
            let catalog = self.get(cluster)?;
            Some(CatalogTopic {
                cluster,
                catalog,
                entry: catalog.setting(topic)?,
            })
        });
        // `false` sorts first.
        all.min_by_key(|listed| listed.entry.order.is_none())
    }

    pub(crate) fn has_topic(&self, topic: &str) -> bool {
        self.find_topic(topic).is_some()
    }

    pub(crate) fn order_of(&self, topic: &str) -> Option<String> {
        self.find_topic(topic)?.entry.order
    }

    pub(crate) fn orders(&self) -> impl Iterator<Item = (String, String)> {
        let catalogs = self.clusters().filter_map(|cluster| self.get(cluster));
        catalogs
            .flat_map(|catalog| catalog.keys_with_order())
            .filter_map(|key| match Kind::split(key)? {
                (Kind::Topic, topic) => Some((topic.to_owned(), self.order_of(topic)?)),
                _ => None,
            })
    }

    /// The queues of a topic at its active sets, including sets that are down. `None` if no catalog has the topic.
    pub(crate) fn active_queues(&self, topic: &str) -> Option<Vec<QueueData>> {
        let CatalogTopic { catalog, entry, .. } = self.find_topic(topic)?;
        let active = entry
            .sets
            .iter()
            .filter(|(set, _)| catalog.state_of(set) == SetState::Active);
        let queues = active.map(|(set, placement)| QueueData {
            broker_name: set.clone(),
            perm: placement.perm,
            read_queue_nums: placement.read,
            topic_sys_flag: entry.sys_flag,
            write_queue_nums: placement.write,
        });
        Some(queues.collect())
    }

    /// The value to store when a tool asks to replace `old` with `requested`. RocketMQ's `updateTopic -c -o true` lists
    /// every set of the cluster, in arbitrary order. So inactive sets are left out, and `old` is kept if `requested`
    /// only reorders it.
    pub(crate) fn corrected_order(
        &self,
        topic: &str,
        old: Option<String>,
        requested: &str,
    ) -> Result<String, OrderError> {
        let mut parts = parse(requested)?;
        let Some(CatalogTopic { catalog, entry, .. }) = self.find_topic(topic) else {
            return Ok(requested.to_owned());
        };
        // During a resize, keep inactive sets too: the resize has chosen the sets deliberately.
        if !entry.is_paused() {
            parts.retain(|part| catalog.state_of(part.set) == SetState::Active);
        }
        if parts.is_empty() {
            return Err(OrderError::NoActiveSet);
        }
        // Reordering the parts would move message keys to other queues.
        let has_same_parts = |old: &String| {
            parse(old).is_ok_and(|old| BTreeSet::from_iter(&old) == BTreeSet::from_iter(&parts))
        };
        Ok(old
            .filter(has_same_parts)
            .unwrap_or_else(|| Vec::from_iter(parts.iter().map(Part::to_string)).join(";")))
    }

    /// Builds the proposal that makes `change`, and returns it with its cluster's name. `None` if no catalog has the
    /// topic.
    pub(super) fn propose_order(
        &self,
        topic: &str,
        change: OrderChange,
    ) -> Option<(String, Proposal)> {
        let CatalogTopic {
            cluster,
            catalog,
            mut entry,
        } = self.find_topic(topic)?;
        let order = match change {
            OrderChange::Set(order) => Some(order),
            OrderChange::Remove => None,
            OrderChange::Adopt(order) => entry.order.clone().or(Some(order)),
        };
        let mut proposal = Proposal::new(&catalog.id);
        // An urgent change may use the catalog's reserved space, so that a full catalog cannot block a resize that has
        // paused the topic.
        proposal.is_urgent = entry.is_paused();
        if order != entry.order {
            entry.order = order;
            let key = Kind::Topic.key(topic);
            let expected_revision = catalog.entries.get(key.as_str())?.revision;
            proposal.edit(key, expected_revision, Some(entry.encode().0));
        }
        Some((cluster.to_owned(), proposal))
    }
}
