//! Builds the tables from the log: loads the newest snapshot, and applies what follows. A record that cannot be applied is never
//! skipped. It becomes a gap, and the tables do not count until a later snapshot is loaded.

use std::ops::Range;

use minimq_store::StoreError;

use crate::state::{Change, Tables};

use super::gap::{Cause, Gap};
use super::log::Body;
use super::record::{Head, Kind, Record};
use super::{Journal, JournalLog, Reach, Source, State};

impl<L: JournalLog> Journal<L> {
    /// Builds the tables from the log again, unless they are just what it says. They stay as they are if it has
    /// neither a snapshot nor a gap.
    pub(crate) fn reload(&self) -> Result<(), StoreError> {
        let state = &mut *self.lock();
        if state.source == Source::Log && (state.is_leading || !state.is_ahead_of_log) {
            return Ok(());
        }
        let end = self.log.last_below(i64::MAX)?.map_or(0, |last| last.end);
        let newest = self.head_below(end)?;
        let snapshot = newest
            .map(|(_, head)| head.snapshot)
            .filter(|start| *start >= self.log.start().max(0));
        let from = snapshot.or(newest.map(|(at, _)| at)).unwrap_or(0);
        let (tables, mut loaded) = self.replay(from..end)?;
        let lost_end = self
            .log
            .lost_end()
            .filter(|lost| lost.start >= loaded.read_to());
        loaded
            .gaps
            .extend(lost_end.map(|lost| Gap::of_record(&lost, Cause::Damaged)));
        if snapshot.is_none() && loaded.gaps.is_empty() {
            state.last = loaded.last;
            return Ok(());
        }
        // The end of the snapshot may be one of the gaps.
        loaded.snapshot = snapshot.map(|start| loaded.snapshot.take().unwrap_or(start..start));
        self.install(state, &tables, loaded)
    }

    /// Offset and head of the last readable record that begins below an offset.
    pub(super) fn head_below(&self, mut below: i64) -> Result<Option<(i64, Head)>, StoreError> {
        while let Some(place) = self.log.last_below(below)? {
            if let Body::Sound(body) = self.log.body(&place)?
                && let Some((head, _)) = Head::of(&body)
            {
                return Ok(Some((place.start, head)));
            }
            below = place.start;
        }
        Ok(None)
    }

    /// What the snapshot at the start of `range` and the readable changes in the rest add up to. The state lists the gaps.
    pub(super) fn replay(&self, range: Range<i64>) -> Result<(Tables, State), StoreError> {
        let tables = Tables::empty(self.tables.filters.clone());
        // As if a record ended right before the range, so that a missing first record is noticed like any other.
        let before = range.start - 1..range.start;
        let mut state = State {
            last: Some(before.clone()),
            ..State::default()
        };
        let mut gaps = Vec::new();
        let places = self.log.places(range.start, Reach::End)?;
        for place in places.iter().take_while(|place| place.end <= range.end) {
            let Some(Record { head, changes }) = self.next_record(&mut state, place, &mut gaps)?
            else {
                continue;
            };
            let is_of_first_snapshot = state.snapshot.is_none() && head.snapshot < range.start;
            if head.kind == Kind::Changes || is_of_first_snapshot {
                for change in changes {
                    self.apply(&tables, &mut state, change, place)?;
                }
            }
            state.passes(place, &head);
        }
        state.last.take_if(|last| *last == before);
        Ok((tables, State { gaps, ..state }))
    }

    fn install(&self, state: &mut State, tables: &Tables, loaded: State) -> Result<(), StoreError> {
        self.hide_below_floors(tables)?;
        // Before the tables, so that no consumer is served by those with a gap.
        if let Some(gap) = loaded.gaps.first() {
            self.show_gap(Some(*gap));
        }
        self.tables.replace(tables);
        *state = loaded;
        let source = if state.gaps.is_empty() {
            Source::Log
        } else {
            Source::Damaged
        };
        self.set_source(state, source);
        Ok(())
    }

    /// Reads the record after the last one. Adds to `gaps` what cannot be applied: the record, or one before it.
    fn next_record(
        &self,
        state: &mut State,
        place: &Range<i64>,
        gaps: &mut Vec<Gap>,
    ) -> Result<Option<Record>, StoreError> {
        let record = match self.log.body(place)? {
            Body::Foreign => return Ok(None),
            Body::Damaged => Err(Cause::Damaged),
            Body::Sound(body) => Record::of(&body).ok_or(Cause::LaterRelease),
        };
        let last = state.last.replace(place.clone());
        gaps.extend(match &record {
            Ok(record) => last.and_then(|last| record.head.gap_after(last.start)),
            Err(cause) => Some(Gap::of_record(place, *cause)),
        });
        Ok(record.ok())
    }

    /// On a slave: applies the records that the master has confirmed.
    pub(crate) fn catch_up(&self) -> Result<(), StoreError> {
        let state = &mut *self.lock();
        if state.is_leading {
            return Ok(());
        }
        self.read(state, Reach::Confirmed)
    }

    pub(super) fn read(&self, state: &mut State, reach: Reach) -> Result<(), StoreError> {
        for place in self.log.places(state.read_to(), reach)? {
            let mut gaps = Vec::new();
            let record = self.next_record(state, &place, &mut gaps)?;
            self.stop_at(state, gaps);
            let Some(Record { head, changes }) = record else {
                continue;
            };
            match (head.kind, state.source) {
                (Kind::Changes, Source::Log) => {
                    for change in changes {
                        self.apply(&self.tables, state, change, &place)?;
                    }
                }
                (Kind::Part, Source::Log) => {
                    // The tables have the rest of a snapshot already.
                    let is_new = |change: &Change| matches!(change, Change::QueueEnds { .. });
                    for change in changes.into_iter().filter(is_new) {
                        self.apply(&self.tables, state, change, &place)?;
                    }
                }
                (Kind::Changes | Kind::Part, _) => {}
                (Kind::End, Source::Log) => self.tables.ended.forget_below(self.log.first_half()),
                // A new slave may have begun to copy in the middle of an old snapshot.
                (_, Source::Elsewhere) if head.snapshot < self.log.start() => continue,
                (Kind::End | Kind::ReplacingEnd, _) => {
                    let (tables, loaded) = self.replay(head.snapshot..place.end)?;
                    if loaded.gaps.is_empty() {
                        self.install(state, &tables, loaded)?;
                    } else {
                        self.stop_at(state, loaded.gaps);
                    }
                    continue;
                }
            }
            state.passes(&place, &head);
        }
        Ok(())
    }

    /// Applies no more changes if there is a gap.
    fn stop_at(&self, state: &mut State, gaps: Vec<Gap>) {
        if !gaps.is_empty() && state.source != Source::Damaged {
            state.gaps = gaps;
            self.set_source(state, Source::Damaged);
        }
    }

    /// The log should have a snapshot, because this broker has exported tables from it. Makes a gap of it if there is none.
    pub(crate) fn expect_snapshot(&self) {
        let state = &mut *self.lock();
        if state.snapshot.is_none() && self.log.start() > 0 {
            self.stop_at(state, vec![Gap::of_deleted_snapshot(self.log.start())]);
        }
    }
}
