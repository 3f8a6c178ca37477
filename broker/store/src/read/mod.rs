//! Reads messages by queue offset, by offset in the log, by key, and by time (`DefaultMessageStore` of RocketMQ 4.9.8).
//!
//! A method with a `Blocking` argument waits for the disk only with `Blocking::Allowed`. Otherwise
//! [`ReadError::WouldBlock`] asks the caller to repeat the call where waiting is allowed.

pub mod archived;
mod blocks;
pub mod cursor;
pub mod get;
mod pool;
mod query;
pub(crate) mod rebuild;
mod record;
mod sparse;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::RwLock;

use self::blocks::BlockCache;
use self::pool::BufferPool;
use crate::commit_log::CommitLog;
use crate::config::{StoreConfig, StoreRole};
use crate::consume_queue::entry::entries;
use crate::consume_queue::{Blocking, ConsumeQueues, ReadError};
use crate::damage::DamageList;
use crate::delay_level::DelayLevels;
use crate::error::StoreError;
use crate::index::Index;
use crate::offset::{PhysicalOffset, QueueOffset};

pub use get::{GetRequest, GetResult, GetStatus, MessageFilter, NoFilter};
pub use query::QueryResult;

const FAR_BEHIND_MESSAGES: i64 = 1024;

/// Reads from a store. Shared by all readers.
#[derive(Debug)]
pub struct Reader {
    log: Arc<CommitLog>,
    queues: Arc<ConsumeQueues>,
    index: Arc<Index>,
    damage: Arc<DamageList>,
    pub(crate) delay_levels: Arc<DelayLevels>,
    pool: Arc<BufferPool>,
    blocks: BlockCache,
    limits: RwLock<Limits>,
    pub(crate) archive: OnceLock<Arc<dyn archived::Archive>>,
}

/// Limits for the result of one read. `memory_*` applies to recent messages, and `disk_*` to older ones.
#[derive(Debug, Clone, Copy)]
struct Limits {
    memory_max_bytes: usize,
    memory_max_count: usize,
    disk_max_bytes: usize,
    disk_max_count: usize,
    /// Messages within this many bytes of the log's end count as recent: they are assumed to be in the page cache.
    memory_window: i64,
    /// Whether a consumer's out-of-range offset stays uncorrected, because a slave may lack messages that its master
    /// has.
    keep_wrong_offsets: bool,
    max_query_results: usize,
}

impl Limits {
    fn of(config: &StoreConfig) -> Self {
        let percent = u64::from(config.access_message_in_memory_max_ratio);
        let window = minimq_common::memory::available() / 100 * percent;
        Self {
            memory_max_bytes: config.max_transfer_bytes_on_message_in_memory,
            memory_max_count: config.max_transfer_count_on_message_in_memory,
            disk_max_bytes: config.max_transfer_bytes_on_message_in_disk,
            disk_max_count: config.max_transfer_count_on_message_in_disk,
            memory_window: i64::try_from(window).unwrap_or(i64::MAX),
            keep_wrong_offsets: config.role == StoreRole::Slave && !config.offset_check_in_slave,
            max_query_results: config.max_msgs_num_batch,
        }
    }
}

impl Reader {
    pub(crate) fn new(
        config: &StoreConfig,
        log: Arc<CommitLog>,
        queues: Arc<ConsumeQueues>,
        index: Arc<Index>,
        damage: Arc<DamageList>,
        delay_levels: Arc<DelayLevels>,
    ) -> Self {
        Self {
            limits: RwLock::new(Limits::of(config)),
            log,
            queues,
            index,
            damage,
            delay_levels,
            pool: Arc::default(),
            blocks: BlockCache::default(),
            archive: OnceLock::new(),
        }
    }

    pub(crate) fn reconfigure(&self, config: &StoreConfig) {
        *self.limits.write() = Limits::of(config);
    }

    pub(crate) fn release_idle_memory(&self) {
        if self.blocks.clear_if_idle() {
            self.pool.clear();
        }
    }

    /// Needed after a damaged range has been overwritten with a replica's copy.
    pub(crate) fn invalidate_block_cache(&self) {
        self.blocks.clear();
    }

    fn limits(&self) -> Limits {
        *self.limits.read()
    }

    /// The offset of the first readable message of a queue, in the archive or on the local disk; 0 if the queue does
    /// not exist.
    #[must_use]
    pub fn min_offset(&self, topic: &str, queue_id: i32) -> QueueOffset {
        let tiers = self.tiered_queue(topic, queue_id);
        QueueOffset(tiers.min_offset(tiers.local().start))
    }

    /// The offset that the next message of a queue will get; 0 if the queue does not exist.
    #[must_use]
    pub fn max_offset(&self, topic: &str, queue_id: i32) -> QueueOffset {
        QueueOffset(self.tiered_queue(topic, queue_id).local().end)
    }

    /// Whether a consumer at `offset` is far behind: more than `FAR_BEHIND_MESSAGES` follow, and the message is too old
    /// to be assumed cached. Returns false if the queue entry is not in memory.
    #[must_use]
    pub fn is_far_behind(&self, topic: &str, queue_id: i32, offset: QueueOffset) -> bool {
        let (limits, mut entry_bytes) = (self.limits(), Vec::new());
        let Some(queue) = self.queues.get(topic, queue_id) else {
            return false;
        };
        // Check the offset first, because most consumers are near the end and should not pay for reading the entry.
        (queue.min_offset()..queue.max_offset() - FAR_BEHIND_MESSAGES).contains(&offset.get())
            && queue
                .read(offset.get(), 1, &mut entry_bytes, Blocking::Refused)
                .is_ok()
            && entries(&entry_bytes).any(|entry| {
                self.log
                    .max_offset()
                    .get()
                    .saturating_sub(entry.physical_offset)
                    > limits.memory_window
            })
    }

    /// The offset of the message that was stored at `timestamp`, or of the nearest one.
    ///
    /// # Errors
    /// When the disk or the archive fails.
    pub fn offset_by_time(
        &self,
        topic: &str,
        queue_id: i32,
        timestamp: i64,
    ) -> Result<QueueOffset, StoreError> {
        self.tiered_queue(topic, queue_id)
            .nearest_offset(timestamp)
            .map(QueueOffset)
    }

    /// The store time in ms of the message at `offset` in a queue; `None` if that message does not exist.
    ///
    /// # Errors
    /// When the disk or the archive fails.
    pub fn store_time(
        &self,
        topic: &str,
        queue_id: i32,
        offset: QueueOffset,
    ) -> Result<Option<i64>, StoreError> {
        self.tiered_queue(topic, queue_id).store_time(offset.get())
    }

    /// Store time of the first message of a queue, ms; `None` if it has none.
    ///
    /// # Errors
    /// When the disk or the archive fails.
    pub fn earliest_time(&self, topic: &str, queue_id: i32) -> Result<Option<i64>, StoreError> {
        self.store_time(topic, queue_id, self.min_offset(topic, queue_id))
    }

    /// Store time of the first message of the store, ms; `None` if it has none.
    pub fn earliest_time_of_all(&self) -> Result<Option<i64>, StoreError> {
        self.time_at(self.log.min_offset().get())
    }

    /// The record that starts at `at`; `None` if there is none or it is damaged.
    ///
    /// # Errors
    /// [`ReadError::WouldBlock`] if it must be read from disk and `blocking` does not allow it. Another error if the
    /// disk fails.
    pub fn record(
        &self,
        at: PhysicalOffset,
        blocking: Blocking,
    ) -> Result<Option<Bytes>, ReadError> {
        self.record_at(at.get(), blocking)
    }

    /// Reads the records at these log offsets and lengths, with `None` for each missing record. Adjacent records share
    /// one disk read.
    ///
    /// # Errors
    /// When the disk fails, or a damaged record waits for its repair.
    pub fn records(
        &self,
        extents: &[(PhysicalOffset, usize)],
    ) -> Result<Vec<Option<Bytes>>, StoreError> {
        let records = self.intact_records(extents)?;
        for (record, (at, _)) in records.iter().zip(extents) {
            if record.is_none() {
                self.report_missing_record(at.get())?;
            }
        }
        Ok(records)
    }

    pub fn intact_records(
        &self,
        extents: &[(PhysicalOffset, usize)],
    ) -> Result<Vec<Option<Bytes>>, StoreError> {
        let mut span = blocks::Span::default();
        let extent = |(at, len): &(PhysicalOffset, usize)| (at.get(), *len);
        let read = |(index, current)| {
            let following = extents.iter().skip(index + 1).map(extent);
            self.record_of_entry(&mut span, extent(current), following, Blocking::Allowed)
        };
        let records = extents.iter().enumerate().map(read);
        records
            .collect::<Result<_, _>>()
            .map_err(ReadError::into_store_error)
    }
}
