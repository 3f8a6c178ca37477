//! Builds the tables from the journal. A snapshot is written as several part records and an end record. Each record's
//! header points to the previous record and to the newest complete snapshot.
//!
//! A gap is never ignored: the tables are not trusted until a later snapshot is loaded.
//!
//! There are two ways to read:
//!
//! - From scratch (`reload`), as at startup. `replay` builds temporary tables from the newest snapshot and the changes
//!   after it, and `install` makes them the live tables.
//! - Incrementally (`apply_new_records`), on a slave and when a broker becomes master. Each new change goes directly to
//!   the live tables.

use std::ops::Range;

use minimq_journal::{Gap, GapCause, Record, RecordHeader, RecordKind};
use minimq_store::StoreError;

use crate::state::{Change, Tables};

use super::log::RecordBody;
use super::{Journal, JournalLog, ReadLimit, State, TableSource};

impl<L: JournalLog> Journal<L> {
    /// Rebuilds the tables from the log, unless they already match it. They stay unchanged if the log has neither a
    /// snapshot nor a gap.
    pub(crate) fn reload(&self) -> Result<(), StoreError> {
        let state = &mut *self.lock();
        if state.source == TableSource::Log && (state.is_master || !state.is_ahead_of_log) {
            return Ok(());
        }
        // The header of the last readable record has the offset of the newest snapshot, or -1 if there is none. Without
        // a snapshot, the replay starts at that last record, and serves only to find gaps.
        let end = self.log.last_below(i64::MAX)?.map_or(0, |last| last.end);
        let last_readable = self.last_header_below(end)?;
        let snapshot_start = last_readable
            .map(|(_, header)| header.snapshot)
            .filter(|start| *start >= self.log.start().max(0));
        let replay_start = snapshot_start
            .or(last_readable.map(|(offset, _)| offset))
            .unwrap_or(0);
        let (tables, mut loaded) = self.replay(replay_start..end)?;
        // Recovery may have truncated a damaged journal record at the end of the log. That is a gap too, unless new
        // journal records have since been written from that offset on.
        let lost_tail = self
            .log
            .lost_tail()
            .filter(|lost| lost.start >= loaded.read_to());
        loaded
            .gaps
            .extend(lost_tail.map(|lost| Gap::of_record(&lost, GapCause::Damaged)));
        if snapshot_start.is_none() && loaded.gaps.is_empty() {
            state.last_record = loaded.last_record;
            return Ok(());
        }
        // The replay learns a snapshot's range from its end record. If that record was unreadable, remember at least
        // the start, as an empty range.
        loaded.snapshot =
            snapshot_start.map(|start| loaded.snapshot.take().unwrap_or(start..start));
        self.install(state, &tables, loaded)
    }

    /// Offset and header of the last readable record that begins below an offset.
    pub(super) fn last_header_below(
        &self,
        mut below: i64,
    ) -> Result<Option<(i64, RecordHeader)>, StoreError> {
        while let Some(record_range) = self.log.last_below(below)? {
            if let RecordBody::Intact(body) = self.log.body(&record_range)?
                && let Some((header, _)) = RecordHeader::decode(&body)
            {
                return Ok(Some((record_range.start, header)));
            }
            below = record_range.start;
        }
        Ok(None)
    }

    /// Builds new tables from the snapshot at the start of `range` and the readable changes after it. The returned
    /// state lists the gaps.
    pub(super) fn replay(&self, range: Range<i64>) -> Result<(Tables, State), StoreError> {
        let tables = Tables::empty(self.tables.filters.clone());
        // A missing record is detected by comparing each header's predecessor with the last record read. Pretend that a
        // record was read right before the range, so that this works for the first record too.
        let sentinel = range.start - 1..range.start;
        let mut state = State {
            last_record: Some(sentinel.clone()),
            ..State::default()
        };
        let mut gaps = Vec::new();
        let ranges = self.log.record_ranges(range.start, ReadLimit::End)?;
        for record_range in ranges
            .iter()
            .take_while(|record_range| record_range.end <= range.end)
        {
            let Some(Record { header, changes }) =
                self.next_record(&mut state, record_range, &mut gaps)?
            else {
                continue;
            };
            // Apply ordinary changes and the parts of the snapshot at `range.start`, but no parts of later snapshots.
            // The wanted parts come before the first end record, which sets `state.snapshot`. Their headers still point
            // to the previous snapshot, which lies below `range`.
            let is_of_wanted_snapshot = state.snapshot.is_none() && header.snapshot < range.start;
            if header.kind == RecordKind::Changes || is_of_wanted_snapshot {
                for change in changes {
                    self.apply(&tables, &mut state, change, record_range)?;
                }
            }
            state.advance_past(record_range, &header);
        }
        state.last_record.take_if(|last| *last == sentinel);
        Ok((tables, State { gaps, ..state }))
    }

    fn install(&self, state: &mut State, tables: &Tables, loaded: State) -> Result<(), StoreError> {
        self.apply_low_watermarks(tables)?;
        // Publish the gap first, so that no consumer is served from incomplete tables.
        if let Some(gap) = loaded.gaps.first() {
            self.publish_gap(Some(*gap));
        }
        self.tables.replace(tables);
        *state = loaded;
        let source = if state.gaps.is_empty() {
            TableSource::Log
        } else {
            TableSource::Incomplete
        };
        self.set_source(state, source);
        Ok(())
    }

    /// Reads the record at `record_range`. Adds a gap if it cannot be decoded, or if its predecessor was missed.
    /// Returns `None` for an undecodable or `Foreign` record.
    fn next_record(
        &self,
        state: &mut State,
        record_range: &Range<i64>,
        gaps: &mut Vec<Gap>,
    ) -> Result<Option<Record>, StoreError> {
        let record = match self.log.body(record_range)? {
            RecordBody::Foreign => return Ok(None),
            RecordBody::Damaged => Err(GapCause::Damaged),
            RecordBody::Intact(body) => Record::decode(&body).ok_or(GapCause::LaterRelease),
        };
        let previous = state.last_record.replace(record_range.clone());
        gaps.extend(match &record {
            Ok(record) => previous.and_then(|range| record.header.gap_after(range.start)),
            Err(cause) => Some(Gap::of_record(record_range, *cause)),
        });
        Ok(record.ok())
    }

    /// On a slave: applies the records that the master has confirmed.
    pub(crate) fn catch_up(&self) -> Result<(), StoreError> {
        let state = &mut *self.lock();
        if state.is_master {
            return Ok(());
        }
        self.apply_new_records(state, ReadLimit::Confirmed)
    }

    /// Reads the records after the last one that was read. Tables that come from the log are updated change by change.
    /// Tables that are `External` or have gaps wait for the next complete snapshot, which replaces them.
    pub(super) fn apply_new_records(
        &self,
        state: &mut State,
        limit: ReadLimit,
    ) -> Result<(), StoreError> {
        for record_range in self.log.record_ranges(state.read_to(), limit)? {
            let mut gaps = Vec::new();
            let record = self.next_record(state, &record_range, &mut gaps)?;
            self.stop_at_gaps(state, gaps);
            let Some(Record { header, changes }) = record else {
                continue;
            };
            match (header.kind, state.source) {
                (RecordKind::Changes, TableSource::Log) => {
                    for change in changes {
                        self.apply(&self.tables, state, change, &record_range)?;
                    }
                }
                (RecordKind::SnapshotPart, TableSource::Log) => {
                    // The tables are up to date, except for what a master writes only in snapshots: the forks, and the
                    // queue ends, which go to the store.
                    let is_only_in_snapshots = |change: &Change| {
                        matches!(change, Change::Fork(_) | Change::QueueEnds { .. })
                    };
                    for change in changes.into_iter().filter(is_only_in_snapshots) {
                        self.apply(&self.tables, state, change, &record_range)?;
                    }
                }
                (RecordKind::Changes | RecordKind::SnapshotPart, _) => {}
                // When the master writes a snapshot, it forgets the ended transactions whose half messages are deleted.
                // Do the same here.
                (RecordKind::SnapshotEnd, TableSource::Log) => self
                    .tables
                    .ended_transactions
                    .forget_below(self.log.min_half_offset()),
                // Skip a snapshot whose start is not in this log: a new slave may have begun to copy in the middle of
                // it.
                (_, TableSource::External) if header.snapshot < self.log.start() => continue,
                // Load the snapshot that ends here. Tables that are not up to date load any snapshot. Up-to-date tables
                // load only a replacing snapshot, which has content from outside the journal, such as imported files.
                (RecordKind::SnapshotEnd | RecordKind::ReplacingSnapshotEnd, _) => {
                    let (tables, loaded) = self.replay(header.snapshot..record_range.end)?;
                    if loaded.gaps.is_empty() {
                        self.install(state, &tables, loaded)?;
                    } else {
                        self.stop_at_gaps(state, loaded.gaps);
                    }
                    continue;
                }
            }
            state.advance_past(&record_range, &header);
        }
        Ok(())
    }

    fn stop_at_gaps(&self, state: &mut State, gaps: Vec<Gap>) {
        if !gaps.is_empty() && state.source != TableSource::Incomplete {
            state.gaps = gaps;
            self.set_source(state, TableSource::Incomplete);
        }
    }

    /// Records a gap if the log has no snapshot and its first files are deleted. The caller has found exports, so the
    /// store once had a snapshot, which must have been in the deleted files.
    pub(crate) fn record_gap_if_snapshot_deleted(&self) {
        let state = &mut *self.lock();
        if state.snapshot.is_none() && self.log.start() > 0 {
            self.stop_at_gaps(state, vec![Gap::of_deleted_snapshot(self.log.start())]);
        }
    }
}
