//! The journal, from which the tables are built. The crate `minimq_journal` has the format of its records.
//!
//! A master appends a change and then applies it (`writer`). When a broker starts, follows a master or becomes master,
//! it loads the newest snapshot and applies the records after it (`reader`).
//!
//! The progress of waiting messages is applied first, and journaled later in batches:
//!
//! 1. The master writes the marker `CopiesFollow`.
//! 2. It appends copies, applies their progress to its tables, and buffers that progress.
//! 3. It writes the buffered progress, followed by `CopiesRecorded`, which cancels the marker.
//!
//! If the master fails before step 3, the next master finds the open marker, and recovers the progress from the copies
//! after it.

mod log;
#[cfg(test)]
pub(crate) mod memory;
mod reader;
mod salvage;
mod snapshot;
#[cfg(test)]
mod tests;
mod upkeep;
mod writer;

use std::ops::Range;

use minimq_journal::{RecordHeader, RecordKind};
use minimq_protocol::refusal::RefusalKind;
use minimq_store::StoreError;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::base::{Mutex, MutexGuard, Refusal, may_block, rank};
use crate::state::{Change, Tables};

use writer::BufferedProgress;

pub(crate) use log::{JournalLog, ReadLimit, StoreLog};
pub(crate) use minimq_journal::{Gap, GapCause, Origin, first_half_offset};
pub(crate) use upkeep::Activity;
pub(crate) use writer::Writer;

/// The estimated size of one queue id and its offset in a record. Overestimated, to leave room for the group and topic
/// names.
const BYTES_PER_OFFSET: usize = 64;

#[derive(Debug)]
pub(crate) struct Journal<L> {
    log: L,
    tables: Tables,
    state: Mutex<State, { rank::JOURNAL }>,
    /// The first gap, while `state.source` is `Incomplete`. Readable without locking `state`.
    gap: watch::Sender<Option<Gap>>,
}

/// Where the tables come from. `Log` is the normal state, and the only one in which new records are applied one by
/// one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum TableSource {
    /// From files, or from a master without a journal. Records are ignored until a snapshot is loaded or written.
    #[default]
    External,
    /// From all journal records up to the log offset `State::read_to`.
    Log,
    /// From a log with gaps. Records are ignored until a snapshot is loaded.
    Incomplete,
}

#[derive(Debug, Default)]
struct State {
    is_master: bool,
    source: TableSource,
    /// The log range of the last journal record that was read or written.
    last_record: Option<Range<i64>>,
    /// The newest complete snapshot.
    snapshot: Option<Range<i64>>,
    /// Bytes of the journal records after the snapshot.
    bytes_since_snapshot: i64,
    /// The log offset after the open `CopiesFollow` marker, if there is one. Copies from there on may have progress
    /// that is not journaled yet.
    copies_from: Option<i64>,
    /// On a master: the progress of those copies, until it is written.
    buffered_progress: BufferedProgress,
    /// The log offset after the last record that changed a queue lock. Lock requests wait until the log is durable up
    /// to here.
    locks_end: i64,
    /// The records since the snapshot's start that could not be applied.
    gaps: Vec<Gap>,
    /// The log offset of the snapshot record that lists the next offset of each consume queue. A new slave needs that
    /// list once the start of the log is deleted. Snapshots of earlier releases lack that record.
    queue_ends_at: Option<i64>,
    /// Set if this broker stopped being master with progress still buffered. Its tables then have changes that the log
    /// lacks, so `reload` must rebuild them.
    is_ahead_of_log: bool,
    /// While a snapshot is being written: where the log ended when it began.
    snapshot_started_at: Option<i64>,
    /// When and why the last snapshot failed.
    snapshot_failure: Option<(Instant, Refusal)>,
}

impl State {
    fn read_to(&self) -> i64 {
        self.last_record.as_ref().map_or(0, |last| last.end)
    }

    fn advance_past(&mut self, range: &Range<i64>, head: &RecordHeader) {
        self.last_record = Some(range.clone());
        self.bytes_since_snapshot += range.end - range.start;
        if matches!(
            head.kind,
            RecordKind::SnapshotEnd | RecordKind::ReplacingSnapshotEnd
        ) {
            self.snapshot = Some(head.snapshot..range.end);
            self.bytes_since_snapshot = 0;
        }
    }
}

impl<L: JournalLog> Journal<L> {
    /// Builds the tables from the log. They stay empty if the log has no snapshot.
    pub(crate) fn open(log: L, tables: Tables) -> Result<Self, StoreError> {
        let journal = Self {
            log,
            tables,
            state: Mutex::default(),
            gap: watch::Sender::new(None),
        };
        journal.reload()?;
        Ok(journal)
    }

    pub(crate) fn log(&self) -> &L {
        &self.log
    }

    pub(crate) fn tables(&self) -> &Tables {
        &self.tables
    }

    /// The lock's holder may be blocked on disk I/O. So if the lock is not free soon, this waits for it inside
    /// `may_block`, which holds up no other task.
    fn lock(&self) -> MutexGuard<'_, State, { rank::JOURNAL }> {
        let guard = self
            .state
            .try_lock_for(std::time::Duration::from_micros(200));
        guard.unwrap_or_else(|| may_block(|| self.state.lock()))
    }

    /// Whether the tables come from the log, with or without gaps.
    pub(crate) fn is_source_of_tables(&self) -> bool {
        self.lock().source != TableSource::External
    }

    /// Whether the log still holds a snapshot, with no gap since its start. The tables could then be rebuilt from the
    /// log, whatever their current source.
    pub(crate) fn has_snapshot(&self) -> bool {
        let state = self.lock();
        state.gaps.is_empty()
            && state
                .snapshot
                .as_ref()
                .is_some_and(|snapshot| snapshot.start >= self.log.start())
    }

    /// The log offset at which the last record begins.
    pub(crate) fn last_record(&self) -> Option<i64> {
        self.lock().last_record.as_ref().map(|last| last.start)
    }

    /// Runs `replace`, which fills the tables from files or from a master without a journal. The log then no longer
    /// describes the tables, so this broker writes a snapshot when it becomes master.
    pub(crate) fn replace_tables<R>(&self, replace: impl FnOnce() -> R) -> R {
        let mut state = self.lock();
        debug_assert!(!state.is_master);
        self.set_source(&mut state, TableSource::External);
        replace()
    }

    fn set_source(&self, state: &mut State, source: TableSource) {
        state.source = source;
        let gap = state
            .gaps
            .first()
            .filter(|_| source == TableSource::Incomplete);
        debug_assert_eq!(gap.is_some(), source == TableSource::Incomplete);
        self.publish_gap(gap.copied());
    }

    fn publish_gap(&self, gap: Option<Gap>) {
        self.gap
            .send_if_modified(|published| std::mem::replace(published, gap) != gap);
    }

    /// The first record that could not be applied, if the tables are incomplete because of it.
    pub(crate) fn gap(&self) -> Option<Gap> {
        *self.gap.borrow()
    }

    pub(crate) fn gaps(&self) -> Vec<Gap> {
        self.lock().gaps.clone()
    }

    pub(crate) fn watch_gap(&self) -> watch::Receiver<Option<Gap>> {
        self.gap.subscribe()
    }

    fn max_queues_per_change(&self) -> usize {
        (self.log.max_body_len() / BYTES_PER_OFFSET).max(1)
    }

    fn max_module_part_len(&self) -> usize {
        (self.log.max_body_len() / 2).max(1)
    }

    /// Applies one change of the record at `range` to `tables`, and its effects to `state` and to the store.
    fn apply(
        &self,
        tables: &Tables,
        state: &mut State,
        change: Change,
        range: &Range<i64>,
    ) -> Result<(), StoreError> {
        let messages_to_delete = match &change {
            Change::TopicDeleted(_, topic) => Some((topic.clone(), range.end)),
            Change::MessagesDeleted { topic, below } => Some((topic.clone(), *below)),
            _ => None,
        };
        // A replay builds temporary tables, whose intermediate low watermarks must not reach the store.
        // `apply_low_watermarks` gives the store the final ones.
        let is_replay = !std::ptr::eq(tables, &self.tables);
        let mut watermark_topic = None;
        match &change {
            Change::LowWatermarkRaised(topic, _) | Change::LowWatermarkLowered(topic, _)
                if !is_replay =>
            {
                watermark_topic = Some(topic.clone())
            }
            Change::QueueEnds { topic, ends } => {
                self.log.restore_queue_ends(topic, ends, range.start);
                state.queue_ends_at = Some(range.start);
            }
            Change::TopicDeleted(_, topic) => state.buffered_progress.forget_topic(topic),
            Change::CopiesFollow => state.copies_from = Some(range.end),
            Change::CopiesRecorded => state.copies_from = None,
            Change::Lock { .. } => state.locks_end = range.end,
            _ => {}
        }
        tables.apply(change);
        if let Some(topic) = watermark_topic {
            self.log
                .set_low_watermark(&topic, tables.low_watermarks.log_offset(&topic))?;
        }
        messages_to_delete.map_or(Ok(()), |(topic, below)| {
            self.log.delete_messages(&topic, below)
        })
    }

    fn apply_low_watermarks(&self, tables: &Tables) -> Result<(), StoreError> {
        for topic in tables.low_watermarks.topics() {
            self.log
                .set_low_watermark(&topic, tables.low_watermarks.log_offset(&topic))?;
        }
        Ok(())
    }

    /// Applies the whole log, and accepts changes from now on. Renewals of queue locks are not journaled, so all locks
    /// count as renewed at `locks_renewed_ms`.
    pub(crate) fn become_master(&self, locks_renewed_ms: i64) -> Result<(), StoreError> {
        let state = &mut *self.lock();
        if state.is_master {
            return Ok(());
        }
        self.apply_new_records(state, ReadLimit::End)?;
        if let Some(gap) = self.gap() {
            return Err(StoreError::io(
                "the journal",
                "continue",
                std::io::Error::other(gap.operator_message()),
            ));
        }
        // The previous master may have delivered waiting messages without journaling that. Recover the progress from
        // the copies, so that no message is delivered twice.
        if let Some(from) = state.copies_from {
            let end = self.log.end().min(from + self.log.copy_scan_len());
            self.log.scan_progress(from..end, &mut |change| {
                state
                    .buffered_progress
                    .apply_and_buffer(&self.tables, change)
            })?;
        }
        self.tables.locks.renew_all(locks_renewed_ms);
        state.is_master = true;
        state.locks_end = state.read_to();
        Ok(())
    }

    pub(crate) fn stop_being_master(&self) {
        let mut state = self.lock();
        state.is_master = false;
        state.is_ahead_of_log |= !state.buffered_progress.is_empty();
        state.buffered_progress = BufferedProgress::default();
        state.snapshot_started_at = None;
        state.snapshot_failure = None;
    }

    #[cfg(test)]
    pub(crate) fn is_ahead_of_log(&self) -> bool {
        self.lock().is_ahead_of_log
    }

    /// Locks the journal for writing; fails on a slave. While the writer exists, nothing else can change the tables,
    /// except commits of consumer offsets.
    pub(crate) fn writer(&self) -> Result<Writer<'_, L>, Refusal> {
        let state = self.lock();
        if !state.is_master {
            return Err(not_master());
        }
        Ok(Writer {
            journal: self,
            state,
        })
    }
}

fn not_master() -> Refusal {
    Refusal::unavailable(
        RefusalKind::NotMaster,
        "This broker is not the master, or not yet",
    )
}
