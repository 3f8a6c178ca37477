//! Collects the current state of all topics, to plan a resize or a drain.
//!
//! Topic settings come from the catalog. The masters are asked for what the catalog lacks: auto-created topics, which
//! topics are consumed in order, and which features each set supports.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::body::TopicFilterType;
use minimq_protocol::catalog::entries::{Placement, SetState, TopicEntry};
use minimq_protocol::name;

use super::fitness::SetCapabilities;
use super::routes::{OrderConfigs, order_configs};
use super::session::Session;
use crate::failure::Failure;
use crate::operations::order::consumed_in_order;
use crate::queries::placements::has_placements;

#[derive(Default)]
pub(super) struct TopicsSnapshot {
    /// The catalog's topic entries. For an auto-created topic, an entry is built from the masters' answers.
    pub(super) topics: BTreeMap<String, TopicEntry>,
    pub(super) order_configs: OrderConfigs,
    /// The capabilities of each set that has a master and is not retired.
    pub(super) running: BTreeMap<String, SetCapabilities>,
    consumed_in_order: BTreeSet<String>,
}

impl TopicsSnapshot {
    /// Takes the snapshot, retrying until all registered masters have answered.
    pub(super) async fn take(session: &Session<'_>) -> Result<Self, Failure> {
        session
            .retry(async || {
                let mut snapshot = Self::default();
                snapshot
                    .consumed_in_order
                    .extend(session.ordered_topics.iter().cloned());
                snapshot.order_configs = order_configs(session).await?;
                for (set, addr) in session.masters().await? {
                    if session
                        .require_broker_set(&set)
                        .is_ok_and(|entry| entry.state != SetState::Retired)
                    {
                        snapshot.add_set(session, set, &addr).await?;
                    }
                }
                // The catalog's entries replace those built from the masters' answers.
                snapshot.topics.extend(session.all::<TopicEntry>()?);
                Ok(snapshot)
            })
            .await
    }

    pub(super) fn is_ordered(&self, topic: &str) -> bool {
        let message_type = self
            .topics
            .get(topic)
            .and_then(|entry| entry.attributes.get("message.type"));
        message_type.is_some_and(|name| name == "FIFO")
            || self.order_configs.contains_key(topic)
            || self.consumed_in_order.contains(topic)
    }

    async fn add_set(
        &mut self,
        session: &Session<'_>,
        set: String,
        addr: &str,
    ) -> Result<(), Failure> {
        let admin = &session.cx.admin;
        // Skip the topics that brokers create: one named after the set, one named after the cluster, and a reply topic.
        // `has_placements` excludes the other system topics, and the retry and dead-letter topics.
        let system_topics = [&set, &session.cluster, &name::reply_topic(&session.cluster)];
        for (name, topic) in admin.topic_configs(addr).await?.topic_config_table {
            if has_placements(&name) && !system_topics.contains(&&name) {
                let entry = self.topics.entry(name).or_default();
                entry.multi_tag = topic.topic_filter_type == TopicFilterType::MultiTag;
                entry.sys_flag = topic.topic_sys_flag;
                entry.place(&set, Placement::of(&topic));
            }
        }
        self.consumed_in_order
            .extend(consumed_in_order(session.cx, addr).await?);
        let capabilities = SetCapabilities::query(session, &set, addr).await?;
        self.running.insert(set, capabilities);
        Ok(())
    }
}
