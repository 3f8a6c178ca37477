//! Protects waiting messages from commit log retention. Masters and slaves retain the log from the oldest waiting
//! message on. To free an old file, the master moves its waiting messages to the end of the log, and disk space is
//! reserved for those copies.
//!
//! The log file with the journal's last snapshot can be deleted only after a new snapshot is written, so space is
//! reserved for a snapshot as well.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use minimq_store::{PhysicalOffset, Store};

use super::Waiting;
use super::queue::{WaitKind, WaitQueue};
use crate::base::may_block;
use crate::log::DiskAllowance;

/// Moving messages is worthwhile only if more than 1/8 of the log is other data.
const MIN_GAIN_DIVISOR: i64 = 8;

/// The offset from which the log must be retained.
///
/// The offset advances when waiting messages are delivered or moved. But a power cut or a failover could lose the new
/// copies, and the originals would then be needed again. So a new offset stays `pending` until the log is durable up
/// to where it ended when that offset was computed.
#[derive(Debug, Default)]
pub(super) struct RetainedLog {
    from: i64,
    /// The next value of `from`, and the end of the log when it was computed.
    pending: Option<(i64, i64)>,
    /// For each queue in which a message waits, `(queue offset, log offset)` of the first one. With this cache, an idle
    /// broker need not read the queues.
    first_waiting: HashMap<(WaitKind, String), (i64, i64)>,
}

impl RetainedLog {
    /// The lowest log offset among the messages at these queue offsets. If one cannot be read, it counts as the current
    /// `from`, so that retention does not advance.
    fn lowest_log_offset<'q>(
        &mut self,
        store: &Store,
        first_waiting: impl Iterator<Item = (&'q WaitQueue<'q>, i64)>,
    ) -> Option<i64> {
        let cache = std::mem::take(&mut self.first_waiting);
        let log_offset_of = |(queue, queue_offset): (&WaitQueue<'_>, i64)| {
            let key = (queue.kind, queue.topic().to_owned());
            // A dead-letter topic that is deleted and created again uses its queue offsets anew.
            let cached = cache.get(&key).filter(|(cached_offset, at)| {
                *cached_offset == queue_offset
                    && !store.is_topic_deleted(queue.topic(), PhysicalOffset(*at))
            });
            let read = || may_block(|| queue.log_offset(queue_offset)).ok().flatten();
            let Some(log_offset) = cached.map(|(_, at)| *at).or_else(read) else {
                return self.from;
            };
            self.first_waiting.insert(key, (queue_offset, log_offset));
            log_offset
        };
        first_waiting.map(log_offset_of).min()
    }
}

/// The inputs for the size of the disk reserve.
#[derive(Debug, Default)]
pub(super) struct DiskReserve {
    is_any_waiting: AtomicBool,
    snapshot_len: AtomicI64,
}

impl Waiting {
    /// Lets retention delete more of the log, but no record that the journal or a waiting message still needs.
    pub(crate) fn advance_retention(&self) {
        self.log.advance_retention(
            |len| self.reserve_for_snapshot(len),
            |durable_end, snapshot_start| self.retain_from(durable_end, snapshot_start),
        );
    }

    /// Returns the log offset from which waiting messages need the log. The log is flushed and confirmed up to
    /// `durable_end`.
    fn retain_from(&self, durable_end: i64, snapshot_start: Option<i64>) -> i64 {
        // Messages after this offset may not be in their consume queues yet.
        let dispatched = self.store.dispatcher().position().get();
        // A master without a journal, such as RocketMQ, never moves its dead letters.
        let letter_topics = snapshot_start.map_or_else(Vec::new, |_| self.letter_topics());
        let letter_queues = letter_topics
            .iter()
            .filter_map(|topic| WaitQueue::dead_letters(&self.store, topic));
        let queues: Vec<_> = WaitQueue::all(&self.store)
            .chain(letter_queues)
            .map(|queue| (queue.waiting_offsets(self.log.tables()), queue))
            .collect();
        if queues.is_empty() {
            return dispatched;
        }
        let nonempty_queues = || queues.iter().filter(|(offsets, _)| !offsets.is_empty());
        self.set_any_waiting(nonempty_queues().next().is_some());
        let retained = &mut *self.state.retained.lock();
        if retained.pending.is_none() {
            let first_waiting = nonempty_queues().map(|(offsets, queue)| (queue, offsets.start));
            let oldest = retained.lowest_log_offset(&self.store, first_waiting);
            // A slave's tables may still lack a dead-letter topic that was created after their snapshot.
            let limits = oldest.into_iter().chain(snapshot_start);
            let from = limits.fold(dispatched, i64::min);
            retained.pending = Some((from, self.log.end()));
        }
        if let Some((from, _)) = retained.pending.take_if(|(_, end)| *end <= durable_end) {
            retained.from = from;
        }
        retained.from
    }

    /// Reserves disk space for moves. Call it before a message begins to wait, because a small disk can fill before
    /// `retain_from` sees the message.
    pub(crate) fn reserve_for_waiting(&self) {
        self.set_any_waiting(true);
    }

    fn reserve_for_snapshot(&self, len: i64) {
        let reserve = &self.state.reserve;
        reserve.snapshot_len.store(len, Ordering::Relaxed);
        self.update_disk_reserve();
    }

    fn set_any_waiting(&self, is_any: bool) {
        let flag = &self.state.reserve.is_any_waiting;
        if flag.load(Ordering::Relaxed) != is_any {
            flag.store(is_any, Ordering::Relaxed);
            self.update_disk_reserve();
        }
    }

    fn update_disk_reserve(&self) {
        let reserve = &self.state.reserve;
        let file_size = self.store.log().file_size();
        // In the worst case the oldest file holds only waiting messages. Their copies are larger than the originals, so
        // reserve one and a half files.
        let move_bytes = if reserve.is_any_waiting.load(Ordering::Relaxed) {
            file_size * 3 / 2
        } else {
            0
        };
        // Cap the reserve below two files. Otherwise sends would be refused before the disk is full enough to trigger
        // the deletion of old files.
        let bytes =
            (move_bytes + reserve.snapshot_len.load(Ordering::Relaxed)).min(file_size * 7 / 4);
        self.store.set_reserved_bytes(bytes as usize);
    }

    /// The log offset below which waiting messages must be moved, because retention at this broker or a slave wants to
    /// delete those files. `None` if there are no such files.
    pub(crate) fn moves_below(&self) -> Option<i64> {
        self.log
            .local_deletion_offset()
            .or_else(|| self.log.slave_deletion_offset())
    }

    /// Whether moves would free a fair part of the log, in which waiting messages take `waiting_bytes`.
    pub(crate) fn has_enough_other_data(&self, waiting_bytes: i64) -> bool {
        let log = self.store.log();
        let log_bytes = log.max_offset().get() - log.min_offset().get();
        waiting_bytes < log_bytes - log_bytes / MIN_GAIN_DIVISOR
    }

    /// If only a slave wants to delete a file, a move frees nothing on this disk. Then at least half of the log after
    /// the oldest waiting message must be other data.
    pub(crate) fn is_move_worth_its_space(
        &self,
        waiting_bytes: i64,
        oldest_log_offset: i64,
    ) -> bool {
        self.log.local_deletion_offset().is_some()
            || waiting_bytes * 2 <= self.log.end() - oldest_log_offset
    }

    /// Which disk space the copy of the waiting message at this log offset may use. Any copy may exceed the disk usage
    /// limit. Only copies out of the oldest file may also use the reserve, because the reserve is just large enough to
    /// free one file.
    pub(crate) fn disk_allowance_for_copy(&self, log_offset: i64) -> DiskAllowance {
        let log = self.store.log();
        if self.log.local_deletion_offset().is_some()
            && log_offset < log.next_file_start(log.min_offset()).get()
        {
            DiskAllowance::Reserve
        } else {
            DiskAllowance::AboveLimit
        }
    }
}
