//! The archive table, which says what the archive holds of each topic.
//!
//! A segment goes through these stages:
//!
//! 1. Listed in `segments`, once its object is written.
//! 2. *Expired*: the topic's low watermark has passed it. It stays listed for a grace period, in which lowering the
//!    watermark brings its messages back.
//! 3. Retired: moved to `retired`, and no longer read.
//! 4. Forgotten, once its object is deleted.
//!
//! An operator's purge raises the watermark too, but must not be undone. So `purged` records how far purges have
//! reached.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use minimq_archive::{Losses, Segment};
use minimq_journal::{ArchiveEdit, ArchiveOwner, Change};

use crate::base::{RwLock, rank};

use super::low_watermarks::LowWatermark;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ArchivedTopic {
    /// The topic's recorded retention; 0 if the topic is not archived. This retention stays in effect if the topic
    /// attribute or the broker setting gets lost, as on a replica with another configuration, or after RocketMQ 4.9.8
    /// has run on the store.
    pub(crate) hours: i64,
    /// The listed segments, in log order and without overlaps. A segment's `from..to` are commit log offsets. Expired
    /// segments stay listed for `archiveGraceMillis`.
    pub(crate) segments: Arc<Vec<Segment>>,
    /// The range of archived offsets of each queue. The low watermark may be above its start.
    pub(crate) queues: BTreeMap<i32, Range<i64>>,
    /// The archiver has given up uploading the messages below this log offset.
    pub(crate) skipped_to: i64,
    /// How many messages are missing from the archive: they were damaged, or deleted from a full disk before their
    /// upload, or an operator has given up their missing segments.
    pub(crate) lost: i64,
    /// The offsets of the lost messages, which readers skip.
    pub(crate) losses: Losses,
    /// Segments whose objects are to be deleted, by upload id. They stay here even after the topic is deleted.
    pub(crate) retired: BTreeMap<u64, Segment>,
    /// How far purges have reached. The low watermark cannot be lowered below this. `None` if the limit is unknown,
    /// because release 0.1.3 does not distinguish purges from expiry. The watermark then cannot be lowered at all.
    pub(crate) purged: Option<LowWatermark>,
    /// The range of the log whose messages are read from the archive, because a restore has removed them from the
    /// topic's queues.
    pub(crate) restored: Option<Range<i64>>,
}

impl ArchivedTopic {
    /// A placeholder for the start of a range in `queues`, used if the journal records with the real start are lost.
    /// Readers then take the queue's start from the low watermark.
    pub(crate) const UNKNOWN_START: i64 = -1;

    /// The log offset at which the next segment begins.
    pub(crate) fn end(&self) -> i64 {
        let listed_end = self.segments.last().map_or(0, |last| last.to);
        listed_end.max(self.skipped_to)
    }

    /// How many lost messages have no known offsets. Release 0.1.3 records only their count.
    pub(crate) fn unlocated_losses(&self) -> i64 {
        let located = self.losses.ranges().map(|range| range.count()).sum::<i64>();
        (self.lost - located).max(0)
    }

    pub(crate) fn has(&self, segment: &Segment) -> bool {
        self.retired.contains_key(&segment.upload_id) || self.segments.contains(segment)
    }

    /// Whether the topic is being archived, or still has listed segments.
    pub(crate) fn is_in_use(&self) -> bool {
        self.hours > 0 || !self.segments.is_empty()
    }

    /// The edit that makes a purge final, by raising `purged` to the topic's low watermark. `None` if there is nothing
    /// to record.
    ///
    /// Expiry may have raised `watermark` beyond the purge's cutoff time. The caller then passes that time as
    /// `before_ms`, and the edit covers only the segments that begin before it, so that later segments stay
    /// recoverable.
    pub(crate) fn purge_edit(
        &self,
        mut watermark: LowWatermark,
        before_ms: Option<i64>,
    ) -> Option<ArchiveEdit> {
        // Without `purged`, the low watermark cannot be lowered anyway.
        self.purged.as_ref()?;
        if let Some(before_ms) = before_ms {
            let last_purged = self
                .segments
                .iter()
                .take_while(|segment| segment.first_ms < before_ms)
                .last()?;
            if last_purged.to < watermark.below {
                watermark = LowWatermark {
                    below: last_purged.to,
                    before_ms,
                    ..LowWatermark::default()
                };
            }
        }
        Some(ArchiveEdit::Purged(watermark))
    }

    fn apply(&mut self, edit: ArchiveEdit) {
        match edit {
            // A purge limit at log offset 0 encodes "unknown".
            ArchiveEdit::Purged(watermark) if watermark.below == 0 => self.purged = None,
            ArchiveEdit::Purged(watermark) => self.purged.get_or_insert_default().raise(watermark),
            ArchiveEdit::Restored(log) => self.restored = Some(log),
            ArchiveEdit::Skipped(range) => self.losses.insert(range),
            ArchiveEdit::Regained(range) => self.losses.remove(&range),
            ArchiveEdit::Cleared => *self = Self::default(),
            ArchiveEdit::RetentionHours(hours) => self.hours = hours,
            ArchiveEdit::Queues(queues) => self.queues.extend(queues),
            ArchiveEdit::Added(added) => {
                let segments = Arc::make_mut(&mut self.segments);
                for segment in added {
                    if let Err(at) =
                        segments.binary_search_by_key(&segment.from, |known| known.from)
                    {
                        segments.insert(at, segment);
                    }
                }
            }
            ArchiveEdit::Retired(retired) => self.retire(&retired),
            ArchiveEdit::Deleted(upload_ids) => {
                for upload_id in upload_ids {
                    self.retired.remove(&upload_id);
                }
            }
            ArchiveEdit::Lost { skipped_to, total } => {
                self.skipped_to = skipped_to;
                self.lost = total;
            }
        }
    }

    fn retire(&mut self, retired: &[Segment]) {
        self.retired
            .extend(retired.iter().map(|segment| (segment.upload_id, *segment)));
        Arc::make_mut(&mut self.segments)
            .retain(|segment| !self.retired.contains_key(&segment.upload_id));
        if self.segments.is_empty() {
            self.queues.clear();
        }
    }

    /// The edits that rebuild this entry from scratch. One journal change has room for `max_queues` queue offsets. A
    /// segment is larger than an offset, so an edit gets half as many segments.
    fn edits(self, max_queues: usize) -> impl Iterator<Item = ArchiveEdit> {
        let parts = self.segments.chunks(max_queues.div_ceil(2));
        let added = Vec::from_iter(parts.map(|part| ArchiveEdit::Added(part.to_vec())));
        [
            ArchiveEdit::Cleared,
            ArchiveEdit::RetentionHours(self.hours),
            ArchiveEdit::Retired(self.retired.into_values().collect()),
            ArchiveEdit::Queues(self.queues.into_iter().collect()),
        ]
        .into_iter()
        .chain(added)
        .chain([ArchiveEdit::Lost {
            skipped_to: self.skipped_to,
            total: self.lost,
        }])
        .chain(Vec::from_iter(
            self.losses.ranges().map(ArchiveEdit::Skipped),
        ))
        .chain(self.purged.map(ArchiveEdit::Purged))
        .chain(self.restored.map(ArchiveEdit::Restored))
    }
}

/// Empty on a broker that has never archived a topic.
#[derive(Debug, Default)]
pub(crate) struct ArchiveTable(RwLock<Content, { rank::QUEUE_START }>);

#[derive(Debug, Default)]
struct Content {
    owner: Option<ArchiveOwner>,
    topics: BTreeMap<String, ArchivedTopic>,
    revision: u64,
}

impl ArchiveTable {
    /// `inspect` runs under the table's lock, and must take no other lock.
    pub(crate) fn with_entry<R>(
        &self,
        topic: &str,
        inspect: impl FnOnce(&ArchivedTopic) -> R,
    ) -> Option<R> {
        self.0.read().topics.get(topic).map(inspect)
    }

    pub(crate) fn segments(&self, topic: &str) -> Arc<Vec<Segment>> {
        self.with_entry(topic, |entry| entry.segments.clone())
            .unwrap_or_default()
    }

    pub(crate) fn topics(&self) -> Vec<String> {
        self.0.read().topics.keys().cloned().collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.read().topics.is_empty()
    }

    /// Whether no topic has ever been archived.
    pub(crate) fn is_unused(&self) -> bool {
        self.is_empty() && self.owner().is_none()
    }

    /// Grows with each change of an entry. Values from before and after a `swap` are not comparable.
    pub(crate) fn revision(&self) -> u64 {
        self.0.read().revision
    }

    pub(crate) fn owner(&self) -> Option<ArchiveOwner> {
        self.0.read().owner
    }

    pub(super) fn set_owner(&self, owner: ArchiveOwner) {
        self.0.write().owner = Some(owner);
    }

    pub(super) fn apply(&self, topic: &str, edit: ArchiveEdit) {
        self.change(topic, |entry| entry.apply(edit));
    }

    /// Retires the topic's segments and resets its entry, so that a later topic of this name starts empty.
    pub(super) fn delete_topic(&self, topic: &str) {
        self.change(topic, |entry| {
            let deleted = std::mem::take(entry);
            entry.retired = deleted.retired;
            entry.retire(&deleted.segments);
        });
    }

    /// Creates the entry if necessary, and removes it if it ends up empty.
    fn change(&self, topic: &str, change: impl FnOnce(&mut ArchivedTopic)) {
        let Content {
            topics, revision, ..
        } = &mut *self.0.write();
        *revision += 1;
        let entry = topics.entry(topic.to_owned()).or_default();
        change(entry);
        if !entry.is_in_use() {
            entry.purged = None;
        }
        if *entry == ArchivedTopic::default() {
            topics.remove(topic);
        }
    }

    pub(crate) fn snapshot_items(&self, max_queues: usize) -> impl Iterator<Item = Vec<Change>> {
        let owner = std::iter::once_with(|| Some(vec![Change::ArchiveOwner(self.owner()?)]));
        let topics = self.topics().into_iter().map(move |topic| {
            let entry = self.with_entry(&topic, Clone::clone).unwrap_or_default();
            ArchiveEdit::to_journal_changes(&topic, entry.edits(max_queues), max_queues).collect()
        });
        owner.flatten().chain(topics)
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
