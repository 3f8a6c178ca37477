//! How much of the log the waiting messages need, on masters and slaves, and how much room it takes to move them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use minimq_store::internal;

use crate::base::may_block;
use crate::log::CopyRoom;

use super::Waiting;
use super::queue::{Kind, WaitQueue};

/// A power cut or a failover may still remove the record by which a message is done. So the limit follows the tables only when the
/// log is safe up to where it then ended.
#[derive(Debug, Default)]
pub(super) struct Kept {
    from: i64,
    /// The next limit, and the end of the log when it was found.
    next: Option<(i64, i64)>,
    /// Queue offset and log offset of the first waiting message of each queue, so that an idle broker reads nothing.
    firsts: HashMap<Kind, (i64, i64)>,
}

impl Kept {
    /// The log offset of a queue's first waiting message. If that is not known, the limit stays where it is.
    fn place(&mut self, queue: &WaitQueue<'_>, first: i64) -> i64 {
        if let Some(&(known, at)) = self.firsts.get(&queue.kind)
            && known == first
        {
            return at;
        }
        let Ok(Some(at)) = may_block(|| queue.place(first)) else {
            return self.from;
        };
        self.firsts.insert(queue.kind, (first, at));
        at
    }
}

/// What has to be written again before the oldest log file can be deleted.
#[derive(Debug, Default)]
pub(super) struct Reserve {
    is_any_waiting: AtomicBool,
    snapshot_len: AtomicI64,
}

impl Waiting {
    /// Lets retention delete the log up to what the journal and the waiting messages need.
    pub(crate) fn advance_retention(&self) {
        self.log.advance_retention(
            |len| self.reserve_for_snapshot(len),
            |safe| self.keeps_from(safe),
        );
    }

    /// The log from this offset on has to be kept. It is on disk and confirmed up to `safe`.
    fn keeps_from(&self, safe: i64) -> i64 {
        // Messages behind this offset may not be in their queues yet.
        let dispatched = self.store.dispatcher().position().get();
        let queues: Vec<_> = WaitQueue::all(&self.store)
            .map(|queue| (queue.waiting(self.log.tables()), queue))
            .collect();
        if queues.is_empty() {
            return dispatched;
        }
        let waiting = || queues.iter().filter(|(offsets, _)| !offsets.is_empty());
        self.set_any_waiting(waiting().next().is_some());
        let kept = &mut *self.waits.kept.lock();
        if kept.next.is_none() {
            let places = waiting().map(|(offsets, queue)| kept.place(queue, offsets.start));
            let from = places.fold(dispatched, i64::min);
            kept.next = Some((from, self.log.end()));
        }
        if let Some((from, _)) = kept.next.take_if(|(_, end)| *end <= safe) {
            kept.from = from;
        }
        kept.from
    }

    /// To be called before a message begins to wait, because a small disk can fill before [`Waiting::keeps_from`] sees it.
    pub(crate) fn reserve_for_waiting(&self) {
        self.set_any_waiting(true);
    }

    /// The next snapshot of the journal takes at most so many bytes.
    fn reserve_for_snapshot(&self, len: i64) {
        let reserve = &self.waits.reserve;
        reserve.snapshot_len.store(len, Ordering::Relaxed);
        self.reserve_room();
    }

    fn set_any_waiting(&self, is_any: bool) {
        let known = &self.waits.reserve.is_any_waiting;
        if known.load(Ordering::Relaxed) != is_any {
            known.store(is_any, Ordering::Relaxed);
            self.reserve_room();
        }
    }

    fn reserve_room(&self) {
        let reserve = &self.waits.reserve;
        let file = self.store.log().file_size();
        // The oldest file may hold nothing but waiting messages, and their copies are longer.
        let moves = if reserve.is_any_waiting.load(Ordering::Relaxed) {
            file * 3 / 2
        } else {
            0
        };
        // With two files or more, sends would stop before the disk is full enough to be cleaned.
        let bytes = (moves + reserve.snapshot_len.load(Ordering::Relaxed)).min(file * 7 / 4);
        internal::reserve(&self.store, bytes as usize);
    }

    /// Waiting messages below this log offset are to be moved. `None`: no file is to be deleted.
    pub(crate) fn moves_below(&self) -> Option<i64> {
        self.log
            .wants_to_delete()
            .or_else(|| self.log.slave_wants_to_delete())
    }

    /// The room that the copy of the waiting message at this log offset may use. The reserve is only enough to free one file.
    pub(crate) fn room_for_copy(&self, at: i64) -> CopyRoom {
        let log = self.store.log();
        if self.log.wants_to_delete().is_some() && at < log.next_file_start(log.min_offset()).get()
        {
            CopyRoom::Reserve
        } else {
            CopyRoom::AboveLimit
        }
    }
}
