//! The topics for which a group has offsets, although its last members no longer subscribed them.

use std::collections::BTreeMap;

use crate::base::RwLock;

use super::change::Change;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DroppedTopic {
    pub(crate) group: String,
    pub(crate) topic: String,
    /// The sum of the group's offsets in the topic. Another sum shows that the group has consumed since, which needs no heartbeat.
    /// `None`: the group subscribes the topic again.
    pub(crate) offset_sum: Option<i64>,
}

impl DroppedTopic {
    pub(super) fn to_text(&self) -> String {
        let sum = self.offset_sum.map(|sum| sum.to_string());
        format!(
            "{}\n{}\n{}",
            sum.unwrap_or_default(),
            self.topic,
            self.group
        )
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut lines = text.splitn(3, '\n');
        Some(Self {
            offset_sum: lines.next()?.parse().ok(),
            topic: lines.next()?.to_owned(),
            group: lines.next()?.to_owned(),
        })
    }
}

/// By group, then by topic.
#[derive(Debug, Default)]
pub(crate) struct DroppedTopics(RwLock<BTreeMap<String, BTreeMap<String, DroppedTopic>>>);

impl DroppedTopics {
    /// See [`DroppedTopic::offset_sum`].
    pub(crate) fn offset_sum(&self, group: &str, topic: &str) -> Option<i64> {
        self.0.read().get(group)?.get(topic)?.offset_sum
    }

    pub(super) fn set(&self, dropped: DroppedTopic) {
        if dropped.offset_sum.is_none() {
            return self.remove(&dropped.group, Some(&dropped.topic));
        }
        let mut all = self.0.write();
        all.entry(dropped.group.clone())
            .or_default()
            .insert(dropped.topic.clone(), dropped);
    }

    /// Forgets one topic of a group, or all.
    pub(super) fn remove(&self, group: &str, topic: Option<&str>) {
        let mut all = self.0.write();
        if let Some((topics, topic)) = all.get_mut(group).zip(topic) {
            topics.remove(topic);
            if !topics.is_empty() {
                return;
            }
        }
        all.remove(group);
    }

    pub(super) fn remove_topic(&self, topic: &str) {
        self.0.write().retain(|_, topics| {
            topics.remove(topic);
            !topics.is_empty()
        });
    }

    /// The items of a snapshot.
    pub(crate) fn items(&self) -> impl Iterator<Item = Vec<Change>> {
        let groups = Vec::from_iter(self.0.read().keys().cloned());
        groups.into_iter().filter_map(|group| {
            let topics = self.0.read().get(&group)?.clone();
            Some(topics.into_values().map(Change::DroppedTopic).collect())
        })
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
