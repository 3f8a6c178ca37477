//! The table of dropped topics: topics for which a consumer group still has offsets, although its most recent members
//! no longer subscribed to them. It is persisted in the journal (the metadata changes in the commit log).

use super::change::Change;
use super::nested_map::NestedMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DroppedTopic {
    pub(crate) group: String,
    pub(crate) topic: String,
    /// The sum of the group's offsets in the topic when it was dropped. A different sum later shows that the group has
    /// consumed since, which is possible without a heartbeat. `None` removes the entry: the group subscribes to the
    /// topic again.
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
    /// The sum of the group's offsets when it dropped the topic; `None` if it has not dropped it.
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

    /// The changes that rebuild this table, for a journal snapshot.
    pub(crate) fn snapshot_items(&self) -> impl Iterator<Item = Vec<Change>> {
        self.0
            .batches()
            .map(|batch| batch.into_iter().map(Change::DroppedTopic).collect())
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
