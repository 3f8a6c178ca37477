//! Per-topic retention. All topics share the commit log, so expiry and purges remove a topic's messages by raising its
//! low watermark. A watermark consists of a log offset and each queue's first visible offset, and is written to the
//! journal.
//!
//! | module | what |
//! |---|---|
//! | `search` | finds the low watermark that corresponds to a time |
//! | `expiry` | the periodic check of topics with `reserve.time` |

mod expiry;
mod search;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) use expiry::{Tier, log_expiry};
use minimq_common::clock::Clock;
use minimq_store::numbering::next_offsets_at_end;
use minimq_store::{PhysicalOffset, Store};
use tokio_util::sync::CancellationToken;

use crate::base::{Mutex, Refusal};
use crate::consume::positions::Positions;
use crate::log::{Log, PendingChange};
use crate::metadata::Metadata;
use crate::state::{Change, Corrections, LowWatermark, LowWatermarks, TopicTable};

/// The service that removes old messages of single topics.
pub(crate) struct Retention {
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) low_watermarks: Arc<LowWatermarks>,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) positions: Arc<Positions>,
    pub(crate) stopping: CancellationToken,
    /// The last round of expiry in each tier.
    pub(crate) rounds: Mutex<BTreeMap<Tier, expiry::Round>>,
}

impl Retention {
    /// Removes all of a topic's messages, or those stored before `before_ms`. Returns the change to wait for, and the
    /// number of removed messages. May wait for the archive.
    pub(crate) fn purge(
        &self,
        topic: &str,
        before_ms: Option<i64>,
    ) -> Result<(PendingChange, i64), Refusal> {
        self.metadata.check_name(topic)?;
        self.log.check_changes_allowed()?;
        if !self.topics.contains(topic) {
            return Err(Refusal::no_topic(topic));
        }
        // Drop the pending change of `remove`: `record_purge` writes later, so waiting for its change covers both.
        let (_, count) = self.remove(topic, before_ms, &Corrections::default())?;
        // Expired messages can be recovered from the archive for a grace period. `record_purge` ends that period for
        // the purged messages.
        //
        // Normally all messages below the watermark count as purged. But if this purge has removed nothing, expiry may
        // already have raised the watermark past `before_ms`. Then only the messages before that time count.
        let purged_only_before_ms = if count == 0 { before_ms } else { None };
        let change = self.log.record_purge(topic, purged_only_before_ms)?;
        tracing::info!(topic, before_ms, count, "topic purged");
        Ok((change, count))
    }

    /// Raises a topic's low watermark to `before_ms`, or past all messages. `corrections` adjusts store times for known
    /// clock jumps. Returns the change to wait for, and the number of removed messages.
    fn remove(
        &self,
        topic: &str,
        before_ms: Option<i64>,
        corrections: &Corrections,
    ) -> Result<(PendingChange, i64), Refusal> {
        // The search for the watermark runs without the journal's lock (`writer`), so the topic may be deleted
        // meanwhile. Remember the log's end to detect that. Read it under the lock, so that no deletion is half done.
        let log_end_before = self.log.writer().map(|_writer| self.log.end())?;
        let low_watermark = match before_ms {
            Some(time_ms) => self.watermark_at(topic, time_ms, corrections)?,
            None => self.watermark_at_end(topic),
        };
        let durability = self.log.capture_durability().with_forced_fsync();
        let mut writer = self.log.writer()?;
        // Write nothing if no queue loses a message, or if the topic was deleted during the search. After a deletion,
        // the old queue offsets would hide messages of a new topic with the same name.
        if low_watermark.first_offsets.is_empty()
            || self.store.is_deleted(topic, PhysicalOffset(log_end_before))
        {
            return Ok((durability.for_change_ending_at(writer.end()), 0));
        }
        let count = count_below(&self.store, topic, &low_watermark);
        let changes =
            Change::raise_low_watermark(&low_watermark, topic, writer.max_queues_per_change());
        writer.write(changes)?;
        Ok((durability.for_change_ending_at(writer.end()), count))
    }

    /// The low watermark above all messages, including those that consumers cannot see yet, or that only a slave still
    /// has.
    fn watermark_at_end(&self, topic: &str) -> LowWatermark {
        let (mut first_offsets, end) = next_offsets_at_end(&self.store, topic);
        first_offsets
            .retain(|(id, next)| *next > self.low_watermarks.first_queue_offset(topic, *id));
        LowWatermark {
            below: end.get(),
            before_ms: self.clock.now_ms(),
            first_offsets: first_offsets.into_iter().collect(),
        }
    }

    fn queue_start(&self, topic: &str, queue_id: i32) -> i64 {
        self.store.reader().min_offset(topic, queue_id).get()
    }
}

/// How many messages a topic would lose if its low watermark were raised to `low_watermark`.
pub(crate) fn count_below(store: &Store, topic: &str, low_watermark: &LowWatermark) -> i64 {
    let removed_from_queue =
        |(&id, first): (&i32, &i64)| (first - store.reader().min_offset(topic, id).get()).max(0);
    low_watermark
        .first_offsets
        .iter()
        .map(removed_from_queue)
        .sum()
}
