//! Keeps a consumer group from skipping messages when its topic is extended to this broker set.
//!
//! A new group may start at the end of a queue. But a reader must start this set's queues at the beginning. A discovery
//! task (`requests/outgoing/readers.rs`) asks the other sets for their readers, and each reader gets ordinary committed
//! offsets here. Until the other sets have answered, every group starts at the beginning.
//!
//! A set that the name servers do not list cannot be asked, so its readers may be mistaken for new groups. That mistake
//! is corrected later. For example, group G reads the topic at set A, and A is down:
//!
//! 1. G starts here at the end of a queue. `record_late_start` writes this late start to the journal, with the sets
//!    that have answered so far. A is not among them.
//! 2. A returns, and names G as a reader. A message at A that is older than G's start proves that A existed then, so
//!    `rewind_reader` moves G back to the first message. A reader without offsets here gets them from `adopt_reader`.
//! 3. `confirm_starts` records in the topic's other late starts that A has answered. Those groups were not readers at
//!    A, so they are not rewound if they read from A later.
//!
//! The discovery task also *announces* the start of a new group to the other sets. They start the group at the same
//! point in time, so the group misses no message if it reaches their queues only later.

use std::collections::{BTreeSet, HashSet};

use tokio::sync::Notify;

use crate::base::{Mutex, OrderedWatch, Refusal, may_block, name_servers_of};
use crate::metadata::REGISTRATION_WAIT;
use crate::state::{Change, LateStart, LateStarts};

use super::{EndRule, Positions};

/// The topics for which all readers at the other sets are known and have offsets here.
#[derive(Default)]
pub(crate) enum KnownReaders {
    /// No name server has said yet which sets there are.
    #[default]
    OfNoTopic,
    Of(HashSet<String>),
    /// There is no other set.
    OfAllTopics,
}

/// A new group, which gets the topic's messages from `since_ms` on.
pub(crate) struct StartedGroup {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) since_ms: i64,
    pub(crate) end_rule: EndRule,
}

/// State shared between request handlers and the discovery task.
#[derive(Default)]
pub(crate) struct NewSets {
    /// Notified when another set has appeared or has a new master, and when there is a start to announce.
    pub(crate) has_news: Notify,
    pub(crate) unannounced: Mutex<Vec<StartedGroup>>,
    /// The topics that were deleted since the task's last round. They may exist again.
    pub(crate) deleted_topics: Mutex<HashSet<String>>,
    /// A registration with the name servers is numbered by the count of topic changes that it includes. This is the
    /// last one whose topics the discovery task has processed. `None` if the task does not run.
    pub(crate) last_covered_registration: OrderedWatch<Option<u64>>,
    pub(crate) known_readers: Mutex<KnownReaders>,
    /// Why the last discovery round could not find the readers of some topics.
    pub(crate) failure: Mutex<Option<String>>,
    /// The other sets that have named their readers of the topics in `known_readers`.
    pub(crate) asked_sets: Mutex<BTreeSet<String>>,
    /// The late starts that could not be written to the journal, for example on a slave.
    pub(crate) unwritten_starts: LateStarts,
}

impl NewSets {
    pub(super) fn announce(&self, group: &str, topic: &str, since_ms: i64, end_rule: EndRule) {
        if self.asked_sets.lock().is_empty() {
            return;
        }
        let mut unannounced = self.unannounced.lock();
        if !unannounced
            .iter()
            .any(|started| started.group == group && started.topic == topic)
        {
            unannounced.push(StartedGroup {
                group: group.to_owned(),
                topic: topic.to_owned(),
                since_ms,
                end_rule,
            });
            self.has_news.notify_one();
        }
    }

    pub(crate) fn problem(&self) -> Option<String> {
        let failure = self.failure.lock().clone()?;
        Some(format!(
            "this broker cannot find out which groups read its topics at other sets, so new groups start at the first \
             message here, and the lag of stopped ones is too low: {failure}"
        ))
    }

    /// Waits briefly until discovery has covered the topics of this registration. A group that starts right after a
    /// topic's creation is then treated as new, not as a possible reader from another set.
    pub(crate) async fn wait_for_discovery(&self, registration: u64) {
        let is_covered = |covered: Option<u64>| covered.is_none_or(|last| last >= registration);
        let round = self.last_covered_registration.until(is_covered);
        let _ = tokio::time::timeout(REGISTRATION_WAIT, round).await;
    }
}

impl Positions {
    /// Whether a group without offsets here might be a reader of this topic at another set.
    pub(super) fn may_have_unknown_readers(&self, topic: &str) -> bool {
        let has_name_servers = !name_servers_of(&self.config.get()).is_empty();
        let was_deleted = self.new_sets.deleted_topics.lock().contains(topic);
        match &*self.new_sets.known_readers.lock() {
            KnownReaders::OfNoTopic => has_name_servers,
            KnownReaders::Of(topics) => was_deleted || !topics.contains(topic),
            KnownReaders::OfAllTopics => false,
        }
    }

    /// Called when a group without an offset starts a queue at `start_offset`.
    pub(super) fn record_late_start(
        &self,
        group: &str,
        topic: &str,
        queue_id: i32,
        start_offset: i64,
    ) {
        if start_offset <= self.first_offset(topic, queue_id) {
            return;
        }
        let unwritten = &self.new_sets.unwritten_starts;
        if self.late_start(group, topic).is_some()
            || !self.groups.contains(group)
            || self.log.tables().late_starts.len() + unwritten.len()
                >= self.config.get().max_offsets
        {
            return;
        }
        let start = LateStart {
            topic: topic.to_owned(),
            group: group.to_owned(),
            at_ms: Some(self.clock.now_ms()),
            confirming_sets: self.new_sets.asked_sets.lock().clone(),
        };
        let change = Change::LateStart(start.clone());
        if self
            .log
            .writer()
            .and_then(|mut writer| writer.write([change]))
            .is_err()
        {
            unwritten.set(start);
        }
    }

    pub(crate) fn late_start(&self, group: &str, topic: &str) -> Option<LateStart> {
        let written = self.log.tables().late_starts.get(group, topic);
        written.or_else(|| self.new_sets.unwritten_starts.get(group, topic))
    }

    /// Records in the topic's late starts that `set` has named its readers. Call this after those readers have been
    /// adopted or rewound.
    pub(crate) fn confirm_starts(&self, topic: &str, set: &str) -> Result<(), Refusal> {
        let unwritten = &self.new_sets.unwritten_starts;
        // `changed_starts` is first called without the journal's lock, to avoid taking it if there is nothing to write.
        let changed_starts = || {
            let mut starts = self.log.tables().late_starts.of_topic(topic);
            starts.extend(unwritten.of_topic(topic));
            starts.retain_mut(|start| start.confirming_sets.insert(set.to_owned()));
            starts
        };
        if changed_starts().is_empty() {
            return Ok(());
        }
        may_block(|| {
            let mut writer = self.log.writer()?;
            let starts = changed_starts();
            writer.write(starts.iter().cloned().map(Change::LateStart))?;
            for start in starts {
                unwritten.remove(&start.group, Some(topic));
            }
            Ok(())
        })
    }

    pub(crate) fn adopt_reader(&self, group: &str, topic: &str) -> Result<(), Refusal> {
        let mut writer = self.log.writer()?;
        if self.offsets.has_offsets(group, topic) {
            return Ok(());
        }
        self.write_starts(&mut writer, group, topic, &self.first_offsets(topic))?;
        tracing::info!(
            group,
            topic,
            "a group of another broker set gets offsets here"
        );
        Ok(())
    }

    pub(crate) fn rewind_reader(&self, group: &str, topic: &str) -> Result<(), Refusal> {
        let mut writer = self.log.writer()?;
        self.seek(&mut writer, (group, topic), &self.first_offsets(topic))?;
        // A record without a time removes the late start.
        let removal = self.late_start(group, topic).map(|start| LateStart {
            at_ms: None,
            ..start
        });
        writer.write(removal.map(Change::LateStart))?;
        self.new_sets.unwritten_starts.remove(group, Some(topic));
        tracing::warn!(
            group,
            topic,
            "a group has started here while its older broker set was away, and goes back to the first message"
        );
        Ok(())
    }
}
