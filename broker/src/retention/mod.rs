//! Raises the floors of topics: when messages are older than `reserve.time`, and when an operator purges them.
//!
//! | module | what |
//! |---|---|
//! | `search` | finds the floor that stands for a time |
//! | `expiry` | the periodic look at topics with `reserve.time` |

mod expiry;
mod search;

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_common::clock::Clock;
use minimq_store::{PhysicalOffset, Store, internal};
use tokio_util::sync::CancellationToken;

use crate::base::{Mutex, Refusal};
use crate::consume::positions::Positions;
use crate::log::{Log, PendingChange};
use crate::metadata::Metadata;
use crate::state::{Change, Corrections, Floors, LowWatermark, TopicTable};

pub(crate) use expiry::{Tier, log_expiry};

/// The service that removes old messages of single topics.
pub(crate) struct Retention {
    pub(crate) clock: Clock,
    pub(crate) store: Arc<Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) floors: Arc<Floors>,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) positions: Arc<Positions>,
    pub(crate) stopping: CancellationToken,
    pub(crate) rounds: Mutex<BTreeMap<Tier, expiry::Round>>,
}

impl Retention {
    /// Removes a topic's messages, or those that were stored before a time. Returns their number. May wait for the archive.
    pub(crate) fn purge(
        &self,
        topic: &str,
        before_ms: Option<i64>,
    ) -> Result<(PendingChange, i64), Refusal> {
        self.metadata.check_name(topic)?;
        self.log.refuse_changes()?;
        if !self.topics.contains(topic) {
            return Err(Refusal::no_topic(topic));
        }
        let (_, count) = self.remove(topic, before_ms, &Corrections::default())?;
        let change = self
            .log
            .record_purge(topic, before_ms.filter(|_| count == 0))?;
        tracing::info!(topic, before_ms, count, "topic purged");
        Ok((change, count))
    }

    fn remove(
        &self,
        topic: &str,
        before_ms: Option<i64>,
        corrections: &Corrections,
    ) -> Result<(PendingChange, i64), Refusal> {
        // With the writer, no deletion is half done.
        let begun_at = self.log.writer().map(|_writer| self.log.end())?;
        let floor = match before_ms {
            Some(time_ms) => self.floor_at(topic, time_ms, corrections)?,
            None => self.floor_at_end(topic),
        };
        let durability = self.log.begin_change().synced();
        let mut writer = self.log.writer()?;
        // The queue offsets of a topic that was deleted during the search would hide messages of its successor.
        if floor.first_offsets.is_empty() || self.store.is_deleted(topic, PhysicalOffset(begun_at))
        {
            return Ok((durability.until(writer.end()), 0));
        }
        let count = count_below(&self.store, topic, &floor);
        let changes = Change::raising(&floor, topic, writer.most_queues());
        writer.write(changes)?;
        Ok((durability.until(writer.end()), count))
    }

    /// The floor above all messages, also those that consumers cannot see yet, or that only a slave still has.
    fn floor_at_end(&self, topic: &str) -> LowWatermark {
        let (mut firsts, end) = internal::next_offsets_at_end(&self.store, topic);
        firsts.retain(|(id, next)| *next > self.floors.first(topic, *id));
        LowWatermark {
            below: end.get(),
            before_ms: self.clock.now_ms(),
            first_offsets: firsts.into_iter().collect(),
        }
    }

    fn start_of(&self, topic: &str, queue_id: i32) -> i64 {
        self.store.reader().min_offset(topic, queue_id).get()
    }
}

/// How many messages a topic loses if it is raised to this floor.
pub(crate) fn count_below(store: &Store, topic: &str, floor: &LowWatermark) -> i64 {
    let removed =
        |(&id, first): (&i32, &i64)| (first - store.reader().min_offset(topic, id).get()).max(0);
    floor.first_offsets.iter().map(removed).sum()
}
