//! Appends to the journal: changes, and what was gathered.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::base::{MutexGuard, Refusal, rank};
use crate::state::{Change, Ended, FinishedTimers, Tables, offset_changes};

use super::record::{HEAD_LEN, Head, Kind};
use super::{Journal, JournalLog, Source, State};

/// Progress of delayed messages, timers and transactions that is in the tables, but in no record yet.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    levels: BTreeMap<i32, i64>,
    ended: Ended,
    timers: FinishedTimers,
}

impl Gathered {
    pub(super) fn note(&mut self, tables: &Tables, progress: Change) {
        match &progress {
            Change::Delivered { level, next } => _ = self.levels.insert(*level, *next),
            Change::Ended(range) => self.ended.insert(range.clone()),
            Change::TimersDone { blocks, bits } => self.timers.insert(blocks.clone(), *bits),
            other => debug_assert!(false, "{other:?} is no progress"),
        }
        tables.apply(progress);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.levels.is_empty() && self.ended.is_empty() && self.timers.is_empty()
    }

    fn changes(&self) -> Vec<Change> {
        let levels = self
            .levels
            .iter()
            .map(|(&level, &next)| Change::Delivered { level, next });
        levels
            .chain(self.ended.ranges().into_iter().map(Change::Ended))
            .chain(self.timers.changes())
            .collect()
    }
}

/// See [`Journal::writer`].
pub(crate) struct Writer<'j, L> {
    pub(super) journal: &'j Journal<L>,
    pub(super) state: MutexGuard<'j, State, { rank::JOURNAL }>,
}

impl<L: JournalLog> Writer<'_, L> {
    /// End of the last record: everything that was written is durable when the log is durable up to here.
    pub(crate) fn end(&self) -> i64 {
        self.state.read_to()
    }

    /// As [`Writer::end`], for locks only.
    pub(crate) fn locks_end(&self) -> i64 {
        self.state.locks_end
    }

    /// Appends changes and applies them. After an error, those of the records that were appended are applied.
    pub(crate) fn write(
        &mut self,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<(), Refusal> {
        let mut changes = changes.into_iter().peekable();
        if changes.peek().is_some() {
            self.begin()?;
        }
        let before = self.end();
        match self.pack(Kind::Changes, changes, true) {
            Err(refusal) if self.end() > before => Err(refusal.after_a_part()),
            written => written.map(drop),
        }
    }

    /// Makes the journal the source of the tables, before it gets its first change.
    pub(crate) fn begin(&mut self) -> Result<(), Refusal> {
        if self.state.source != Source::Log {
            self.journal.refuse_snapshot_without_room()?;
            // No change may come between its parts: it would begin a snapshot of its own.
            self.append_snapshot(Kind::ReplacingEnd, |_| Ok(()))?;
            self.state.gaps.clear();
            self.state.source = Source::Log;
            self.state.copies_from = None;
            self.state.gathered = Gathered::default();
        }
        self.journal.log.claim_files()
    }

    /// To be called before copies of waiting messages are appended. [`Writer::note`] follows them.
    pub(crate) fn before_copies(&mut self) -> Result<(), Refusal> {
        self.begin()?;
        // A new master looks for copies only near the mark, and an append that failed leaves a mark without any.
        let log = &self.journal.log;
        if self
            .state
            .copies_from
            .is_some_and(|from| log.end() - from < log.copies_within() / 2)
        {
            return Ok(());
        }
        if !self.state.gathered.is_empty() {
            self.write_gathered()?;
        }
        self.write([Change::CopiesFollow])
    }

    /// Applies progress of delayed messages or transactions. A later record names it.
    pub(crate) fn note(&mut self, progress: impl IntoIterator<Item = Change>) {
        for change in progress {
            self.state.gathered.note(&self.journal.tables, change);
        }
    }

    /// Writes the offsets that were committed and the progress that was noted since the last time.
    pub(crate) fn write_gathered(&mut self) -> Result<(), Refusal> {
        let offsets = &self.journal.tables.offsets;
        let most = self.most_queues();
        if self.state.gathered.is_empty() && !offsets.has_unwritten() {
            return Ok(());
        }
        self.begin()?;
        let mut progress = self.state.gathered.changes();
        let has_progress = !progress.is_empty();
        progress.extend(has_progress.then_some(Change::CopiesNoted));
        let commits = offsets.take_unwritten();
        let changes = commits
            .iter()
            .flat_map(|(group, topic, queues)| offset_changes(group, topic, queues, most));
        // The table has these offsets already, or newer ones.
        if let Err(refusal) = self.pack(Kind::Changes, changes.chain(progress), false) {
            offsets.put_back(commits);
            return Err(refusal);
        }
        if has_progress {
            self.state.copies_from = None;
            self.state.gathered = Gathered::default();
        }
        Ok(())
    }

    /// How many offsets fit into a change.
    pub(crate) fn most_queues(&self) -> usize {
        self.journal.most_queues()
    }

    /// How many bytes of a module fit into a change.
    pub(crate) fn longest_part(&self) -> usize {
        self.journal.longest_part()
    }

    /// Appends changes in as few records as possible. Returns the offset of the first record.
    pub(super) fn pack(
        &mut self,
        kind: Kind,
        changes: impl Iterator<Item = Change>,
        applies: bool,
    ) -> Result<Option<i64>, Refusal> {
        let most = self.journal.log.longest_body().saturating_sub(HEAD_LEN);
        let mut bytes = Vec::new();
        let mut packed = Vec::new();
        let mut first = None;
        let mut changes = changes.peekable();
        while let Some(change) = changes.next() {
            let before = bytes.len();
            change.encode(&mut bytes);
            // A deletion counts from the end of its record, so it has one of its own.
            let deletes = matches!(change, Change::TopicDeleted(..));
            if before > 0 && (deletes || bytes.len() > most) {
                let start = self.append_packed(kind, &bytes[..before], &mut packed)?;
                first.get_or_insert(start);
                bytes.drain(..before);
            }
            packed.extend(applies.then_some(change));
            if deletes || changes.peek().is_none() {
                let start = self.append_packed(kind, &bytes, &mut packed)?;
                first.get_or_insert(start);
                bytes.clear();
            }
        }
        Ok(first)
    }

    fn append_packed(
        &mut self,
        kind: Kind,
        bytes: &[u8],
        changes: &mut Vec<Change>,
    ) -> Result<i64, Refusal> {
        let deletes = match changes.first() {
            Some(Change::TopicDeleted(_, topic)) => Some(topic.as_str()),
            _ => None,
        };
        let place = self.append(kind, None, bytes, deletes)?;
        for change in changes.drain(..) {
            let applied = self
                .journal
                .apply(&self.journal.tables, &mut self.state, change, &place);
            applied.map_err(|error| {
                Refusal::error(format!("the change is recorded, but the topic's queues still have their messages: {error}"))
            })?;
        }
        Ok(place.start)
    }

    /// `ends`: the offset of the snapshot that this record ends.
    pub(super) fn append(
        &mut self,
        kind: Kind,
        ends: Option<i64>,
        changes: &[u8],
        deletes: Option<&str>,
    ) -> Result<Range<i64>, Refusal> {
        let start = |range: &Option<Range<i64>>| range.as_ref().map_or(-1, |range| range.start);
        let head = Head {
            kind,
            snapshot: ends.unwrap_or(start(&self.state.snapshot)),
            previous: start(&self.state.last),
        };
        let place = self.journal.log.append(&head.with(changes), deletes)?;
        self.state.passes(&place, &head);
        Ok(place)
    }
}
