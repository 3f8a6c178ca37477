//! Appends changes to the journal.
//!
//! Most changes are written first and then applied (`write`). Offset commits and the progress of waiting messages are
//! applied at once, buffered, and written later in a batch.

use std::collections::BTreeMap;
use std::ops::Range;

use minimq_journal::{HEADER_LEN, RecordHeader, RecordKind};

use crate::base::{MutexGuard, Refusal, rank};
use crate::state::{Change, EndedTransactions, FinishedTimers, Tables, offset_changes};

use super::{Journal, JournalLog, State, TableSource};

/// Progress of waiting messages that is in the tables, but in no record yet.
#[derive(Debug, Default)]
pub(super) struct BufferedProgress {
    /// The next queue offset to deliver, by delay level.
    levels: BTreeMap<i32, i64>,
    ended_transactions: EndedTransactions,
    timers: FinishedTimers,
    /// The queue offset of the next dead letter to move, by topic.
    letters: BTreeMap<String, i64>,
}

impl BufferedProgress {
    pub(super) fn apply_and_buffer(&mut self, tables: &Tables, progress: Change) {
        match &progress {
            Change::Delivered { level, next } => _ = self.levels.insert(*level, *next),
            Change::TransactionsEnded(range) => self.ended_transactions.insert(range.clone()),
            Change::TimersDone { blocks, bits } => self.timers.insert(blocks.clone(), *bits),
            Change::Offsets { topic, queues, .. } if queues.len() == 1 => {
                let (_queue_id, next) = queues[0];
                debug_assert!(progress == Change::letters_moved(topic, next));
                self.letters.insert(topic.clone(), next);
            }
            other => debug_assert!(false, "{other:?} is no progress"),
        }
        tables.apply(progress);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.levels.is_empty()
            && self.ended_transactions.is_empty()
            && self.timers.is_empty()
            && self.letters.is_empty()
    }

    /// A new topic of this name numbers its messages from 0, so the progress in the deleted one would hide them.
    pub(super) fn forget_topic(&mut self, topic: &str) {
        self.letters.remove(topic);
    }

    fn changes(&self) -> Vec<Change> {
        let levels = self
            .levels
            .iter()
            .map(|(&level, &next)| Change::Delivered { level, next });
        let letters = self.letters.iter();
        levels
            .chain(letters.map(|(topic, next)| Change::letters_moved(topic, *next)))
            .chain(
                self.ended_transactions
                    .ranges()
                    .into_iter()
                    .map(Change::TransactionsEnded),
            )
            .chain(self.timers.changes())
            .collect()
    }
}

pub(crate) struct Writer<'j, L> {
    pub(super) journal: &'j Journal<L>,
    pub(super) state: MutexGuard<'j, State, { rank::JOURNAL }>,
}

impl<L: JournalLog> Writer<'_, L> {
    /// The end of the last record. Everything written is durable once the log is durable up to here.
    pub(crate) fn end(&self) -> i64 {
        self.state.read_to()
    }

    /// The end of the last record that changed a queue lock.
    pub(crate) fn locks_end(&self) -> i64 {
        self.state.locks_end
    }

    /// Appends changes and applies them. After an error, the changes in the records that were already appended stay
    /// applied.
    pub(crate) fn write(
        &mut self,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<(), Refusal> {
        let mut changes = changes.into_iter().peekable();
        if changes.peek().is_some() {
            self.ensure_initial_snapshot()?;
        }
        let tables = &self.journal.tables;
        let changes = changes.flat_map(|change| {
            let former_readers = match &change {
                Change::TopicDeleted(_, topic) => tables.former_reader_changes(topic),
                _ => Vec::new(),
            };
            former_readers.into_iter().chain([change])
        });
        let end_before = self.end();
        let should_apply = true;
        match self.append_changes(RecordKind::Changes, changes, should_apply) {
            Err(refusal) if self.end() > end_before => Err(refusal.partly_applied()),
            written => written.map(drop),
        }
    }

    /// Writes a snapshot if the tables came from outside the journal, for example from the JSON files in `config/`.
    /// Later changes need that snapshot as their base.
    pub(crate) fn ensure_initial_snapshot(&mut self) -> Result<(), Refusal> {
        if self.state.source != TableSource::Log {
            self.journal.refuse_snapshot_without_room()?;
            // Keep the lock between the snapshot's batches. Otherwise another writer would begin a second snapshot.
            self.append_snapshot(RecordKind::ReplacingSnapshotEnd, |_| Ok(()))?;
            // The snapshot has the whole state, so earlier gaps, markers and buffered progress no longer matter.
            self.state.gaps.clear();
            self.state.source = TableSource::Log;
            self.state.copies_from = None;
            self.state.buffered_progress = BufferedProgress::default();
        }
        self.journal.log.mark_exports_covered()
    }

    /// Call this before appending copies of waiting messages. Ensures that a recent `CopiesFollow` marker precedes
    /// them, and that it is still *open*: no `CopiesRecorded` has followed it.
    pub(crate) fn before_copies(&mut self) -> Result<(), Refusal> {
        self.ensure_initial_snapshot()?;
        // An open marker covers these copies only if it is recent, because a new master scans just `copy_scan_len`
        // bytes after it. A failed append may have left an old marker open.
        let log = &self.journal.log;
        if self
            .state
            .copies_from
            .is_some_and(|from| log.end() - from < log.copy_scan_len() / 2)
        {
            return Ok(());
        }
        // The new marker moves the start of that scan, so earlier progress has to be written first.
        if !self.state.buffered_progress.is_empty() {
            self.write_buffered()?;
        }
        self.write([Change::CopiesFollow])
    }

    pub(crate) fn record_progress(&mut self, progress: impl IntoIterator<Item = Change>) {
        for change in progress {
            self.state
                .buffered_progress
                .apply_and_buffer(&self.journal.tables, change);
        }
    }

    pub(crate) fn write_buffered(&mut self) -> Result<(), Refusal> {
        let offsets = &self.journal.tables.offsets;
        let max_queues = self.max_queues_per_change();
        if self.state.buffered_progress.is_empty() && !offsets.has_unwritten() {
            return Ok(());
        }
        self.ensure_initial_snapshot()?;
        let mut progress = self.state.buffered_progress.changes();
        let has_progress = !progress.is_empty();
        progress.extend(has_progress.then_some(Change::CopiesRecorded));
        let commits = offsets.take_unwritten();
        let changes = commits
            .iter()
            .flat_map(|(group, topic, queues)| offset_changes(group, topic, queues, max_queues));
        // The tables already have these changes, and may have newer offsets.
        let should_apply = false;
        if let Err(refusal) =
            self.append_changes(RecordKind::Changes, changes.chain(progress), should_apply)
        {
            offsets.requeue_unwritten(commits);
            return Err(refusal);
        }
        if has_progress {
            self.state.copies_from = None;
            self.state.buffered_progress = BufferedProgress::default();
        }
        Ok(())
    }

    pub(crate) fn max_queues_per_change(&self) -> usize {
        self.journal.max_queues_per_change()
    }

    pub(crate) fn max_module_part_len(&self) -> usize {
        self.journal.max_module_part_len()
    }

    /// Appends changes in as few records as possible, and applies them to the tables if `should_apply`. Returns the
    /// offset of the first record, or `None` without changes.
    pub(super) fn append_changes(
        &mut self,
        kind: RecordKind,
        changes: impl Iterator<Item = Change>,
        should_apply: bool,
    ) -> Result<Option<i64>, Refusal> {
        let max_len = self.journal.log.max_body_len().saturating_sub(HEADER_LEN);
        let mut bytes = Vec::new();
        let mut to_apply = Vec::new();
        let mut first_record_offset = None;
        let mut changes = changes.peekable();
        while let Some(change) = changes.next() {
            let previous_len = bytes.len();
            change.encode(&mut bytes);
            // A topic deletion takes effect at the end of its record, so it gets a record of its own.
            let deletes_topic = matches!(change, Change::TopicDeleted(..));
            if previous_len > 0 && (deletes_topic || bytes.len() > max_len) {
                let start = self.append_and_apply(kind, &bytes[..previous_len], &mut to_apply)?;
                first_record_offset.get_or_insert(start);
                bytes.drain(..previous_len);
            }
            to_apply.extend(should_apply.then_some(change));
            if deletes_topic || changes.peek().is_none() {
                let start = self.append_and_apply(kind, &bytes, &mut to_apply)?;
                first_record_offset.get_or_insert(start);
                bytes.clear();
            }
        }
        Ok(first_record_offset)
    }

    /// Appends the encoded changes in `bytes` as one record, and then applies and drains `changes`. Returns the
    /// record's offset.
    fn append_and_apply(
        &mut self,
        kind: RecordKind,
        bytes: &[u8],
        changes: &mut Vec<Change>,
    ) -> Result<i64, Refusal> {
        let deleted_topic = match changes.first() {
            Some(Change::TopicDeleted(_, topic)) => Some(topic.as_str()),
            _ => None,
        };
        let record_range = self.append(kind, None, bytes, deleted_topic)?;
        for change in changes.drain(..) {
            let applied =
                self.journal
                    .apply(&self.journal.tables, &mut self.state, change, &record_range);
            applied.map_err(|error| {
                Refusal::error(format!(
                    "the change is recorded, but the topic's queues still have their messages: {error}"
                ))
            })?;
        }
        Ok(record_range.start)
    }

    /// Appends one record, and returns its range in the log. If the record completes a snapshot, `ended_snapshot` is
    /// the offset at which that snapshot starts.
    pub(super) fn append(
        &mut self,
        kind: RecordKind,
        ended_snapshot: Option<i64>,
        changes: &[u8],
        deleted_topic: Option<&str>,
    ) -> Result<Range<i64>, Refusal> {
        // The header points to the newest snapshot and to the previous record; -1 stands for none.
        let start_of = |range: &Option<Range<i64>>| range.as_ref().map_or(-1, |range| range.start);
        let header = RecordHeader {
            kind,
            snapshot: ended_snapshot.unwrap_or(start_of(&self.state.snapshot)),
            previous: start_of(&self.state.last_record),
        };
        let record_range = self
            .journal
            .log
            .append(&header.encode_with(changes), deleted_topic)?;
        self.state.advance_past(&record_range, &header);
        Ok(record_range)
    }
}
