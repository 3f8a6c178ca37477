//! Tracks the topics that each group has dropped, so that its lag in them raises no alarm. A group that has switched to
//! broadcast mode counts as having dropped its topics, because its members keep their own offsets.
//!
//! Subscriptions are known only while members are connected, so dropped topics are also recorded in the journal. A
//! record holds the sum of the group's offsets in the topic, as a fingerprint. If the group consumes the topic again,
//! the sum changes and the record no longer applies.

use std::collections::HashSet;

use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_protocol::name;

use super::Positions;
use crate::state::{Change, DroppedTopic, QueueOffsets};

impl Positions {
    /// Whether the group has dropped the topic, according to its connected members, or else to the journal.
    pub(crate) fn has_unsubscribed(&self, group: &str, topic: &str) -> bool {
        if let Some(commits_offsets) = self.clients.commits_in(group, topic) {
            return !commits_offsets;
        }
        let recorded = self.log.tables().dropped_topics.offset_sum(group, topic);
        recorded.is_some() && recorded == self.offset_sum(group, topic)
    }

    /// Records which topics the group's current members have dropped or resumed. A failed write is ignored, because
    /// this is called periodically.
    pub(crate) fn record_dropped_topics(&self, group: &str) {
        let changes = self.changes_of_dropped_topics(group);
        if !changes.is_empty()
            && let Ok(mut writer) = self.log.writer()
        {
            let _ = writer.write(changes);
        }
    }

    /// An `offset_sum` of `None` marks a topic as not dropped.
    fn changes_of_dropped_topics(&self, group: &str) -> Vec<Change> {
        let members = self.clients.members_of(group);
        let topics = members.iter().flat_map(|member| &*member.topics);
        let subscribed: HashSet<&str> = topics.map(String::as_str).collect();
        // If no member subscribes to an ordinary topic, the members may be pull consumers that declare no subscription,
        // or a tool that reads the group's dead letters.
        let are_subscriptions_known = !subscribed.iter().all(|topic| is_retry_or_dlq_topic(topic));
        let broadcasts = self.clients.broadcasts(group);
        let change_for_topic = |topic: String| {
            let commits_offsets = subscribed.contains(&*topic) && !broadcasts;
            // A retry topic is never dropped: POP consumers get their retries without subscribing to it.
            let offset_sum = if commits_offsets || topic.starts_with(name::RETRY_PREFIX) {
                None
            } else if are_subscriptions_known {
                self.offset_sum(group, &topic)
            } else {
                // It is unknown whether the topic is dropped, so its record stays.
                return None;
            };
            let recorded = self.log.tables().dropped_topics.offset_sum(group, &topic);
            (offset_sum != recorded).then(|| {
                Change::DroppedTopic(DroppedTopic {
                    group: group.to_owned(),
                    topic,
                    offset_sum,
                })
            })
        };
        self.offsets
            .topics_of(group)
            .into_iter()
            .filter_map(change_for_topic)
            .collect()
    }

    fn offset_sum(&self, group: &str, topic: &str) -> Option<i64> {
        let sum = |queues: &QueueOffsets| queues.values().copied().fold(0, i64::wrapping_add);
        self.offsets.with_queues(group, topic, sum)
    }
}
