//! Atomic counters of the store's activity, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! counters {
    ($(#[$attribute:meta])+ $type:ident { $($(#[doc = $doc:literal])+ $name:ident,)+ }) => {
        $(#[$attribute])+
        #[derive(Debug, Default)]
        pub struct $type {
            $($(#[doc = $doc])+ pub $name: AtomicU64,)+
        }

        impl $type {
            /// All names with their present values.
            #[must_use]
            pub fn snapshot(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name.load(Ordering::Relaxed)),)+]
            }
        }
    };
}

counters! {
    /// Totals since the store was opened.
    Counters {
        /// Append: messages stored.
        appended_messages,
        /// Append: bytes of their records.
        appended_bytes,
        /// Append: messages refused.
        refused_messages,
        /// Append: number of times the append lock was taken.
        append_holds,
        /// Append: total nanoseconds for which the lock was held, in a sample of one acquisition in 64.
        append_hold_nanos,
        /// Append: number of acquisitions in that sample.
        append_holds_timed,
        /// Append: number of times an append had to wait for the preallocator.
        room_waits,
        /// Append: files started.
        rolls,
        /// Preallocator: files created.
        files_made,
        /// Preallocator: files that could not be created.
        files_not_made,
        /// Preallocator: bytes of pages prepared.
        populated_bytes,
        /// Preallocator: bytes of old pages released.
        released_bytes,
        /// Flush: number of syncs.
        flushes,
        /// Flush: nanoseconds spent on syncs.
        flush_nanos,
        /// Flush: the longest sync, nanoseconds.
        flush_nanos_max,
        /// Flush: bytes synced.
        flushed_bytes,
        /// Flush: waiting senders answered after a sync.
        flush_waiters,
        /// Flush: waiting senders whose time limit ended during a sync.
        flush_timeouts,
        /// Flush: syncs that failed.
        flush_failures,
        /// Checkpoint: number of writes.
        checkpoints,
        /// Dispatch: messages whose queue entries were written.
        dispatched_messages,
        /// Dispatch: batches of records.
        dispatch_batches,
        /// Dispatch: nanoseconds spent on batches, including the notification of long polls.
        dispatch_nanos,
        /// Index: records read.
        indexed_records,
        /// Queue entries that disagreed with the log and were corrected.
        corrected_entries,
        /// Damaged consume queues that were rebuilt at startup. A wrong checksum of the queue list counts as one
        /// queue.
        rebuilt_queues,
        /// Scrub: number of times a damaged key index was rebuilt.
        index_rebuilds,
        /// Scrub: bytes of the log checked.
        scrubbed_bytes,
        /// Scrub: completed passes over the log.
        scrub_passes,
    }
}

pub(crate) fn add(counter: &AtomicU64, by: u64) {
    counter.fetch_add(by, Ordering::Relaxed);
}

/// Adds to a counter that is only changed under a lock. Cheaper than [`add`].
pub(crate) fn add_locked(counter: &AtomicU64, by: u64) {
    counter.store(
        counter.load(Ordering::Relaxed).wrapping_add(by),
        Ordering::Relaxed,
    );
}
