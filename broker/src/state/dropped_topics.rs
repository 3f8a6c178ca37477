//! The topics for which a group has offsets, although its last members no longer subscribed them.

use super::change::Change;
use super::nested_map::NestedMap;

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
pub(crate) struct DroppedTopics(NestedMap<DroppedTopic>);

impl DroppedTopics {
    /// See [`DroppedTopic::offset_sum`].
    pub(crate) fn offset_sum(&self, group: &str, topic: &str) -> Option<i64> {
        self.0.get(group, topic)?.offset_sum
    }

    pub(super) fn set(&self, dropped: DroppedTopic) {
        match dropped.offset_sum {
            Some(_) => self
                .0
                .insert(dropped.group.clone(), dropped.topic.clone(), dropped),
            None => self.0.remove(&dropped.group, &dropped.topic),
        }
    }

    /// Forgets one topic of a group, or all.
    pub(super) fn remove(&self, group: &str, topic: Option<&str>) {
        match topic {
            Some(topic) => self.0.remove(group, topic),
            None => self.0.remove_outer(group),
        }
    }

    pub(super) fn remove_topic(&self, topic: &str) {
        self.0.remove_inner(topic);
    }

    /// The items of a snapshot.
    pub(crate) fn items(&self) -> impl Iterator<Item = Vec<Change>> {
        self.0
            .batches()
            .map(|batch| batch.into_iter().map(Change::DroppedTopic).collect())
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
