//! All known damage of the log. The broker decides what becomes of a part: it copies it from another member of its set, waits, or
//! gives it up.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::panic::UnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};

use super::DamagedRange;
use super::files::Stored;
use super::report::RecoveryReport;
use crate::error::StoreError;
use crate::io::Disk;
use crate::offset::PhysicalOffset;

/// At most so many reports are kept. Readers that wait report the other places again.
const MOST_REPORTS: usize = 1024;

/// What has become of a damaged part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageState {
    /// It was found in the open store. The queues are right, so a copy repairs it in place.
    Waiting,
    /// Such a part for which no copy was found. It is tried again after a restart.
    Skipped,
    /// A start has found it, and has built the queues without it. So its repair takes another start. The store must not become master
    /// meanwhile: new messages would take the offsets of the missing ones.
    Unrepaired,
    /// The same for the end of the log, which recovery has cut off.
    LostEnd,
    /// The queues go on without it for good.
    GivenUp,
}

impl DamageState {
    fn is_passed_over(self) -> bool {
        matches!(self, Self::Skipped | Self::Unrepaired | Self::GivenUp)
    }

    fn needs_start(self) -> bool {
        matches!(self, Self::Unrepaired | Self::LostEnd)
    }
}

/// An entry of the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedPart {
    pub(crate) range: DamagedRange,
    /// What has become of it.
    pub state: DamageState,
}

impl DamagedPart {
    fn lost_end(place: Range<i64>) -> Self {
        Self {
            range: DamagedRange::without_record(place, "the end of the log is lost"),
            state: DamageState::LostEnd,
        }
    }

    /// Its log offsets.
    #[must_use]
    pub fn place(&self) -> Range<i64> {
        self.range.place()
    }

    /// What is left of it in a range of the log.
    fn within(&self, kept: Range<i64>) -> Option<Self> {
        let mut rest = self.clone();
        rest.range.to = rest.range.to.min(PhysicalOffset(kept.end));
        if rest.range.from.get() < kept.start {
            rest.range.from = PhysicalOffset(kept.start);
            rest.range.record = None;
        }
        (rest.range.from < rest.range.to).then_some(rest)
    }
}

/// All damaged parts, sorted by offset.
#[derive(Debug)]
pub struct DamageList {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    /// Spares readers the lock while there is no damage.
    any: AtomicBool,
    parts: RwLock<Vec<DamagedPart>>,
    /// Locked while the files are written.
    stored: Mutex<Stored>,
    /// Where readers have found no sound record. A queue entry may be wrong, so only a check of the log makes that a part.
    reports: Mutex<BTreeSet<i64>>,
    readers_wait: AtomicBool,
}

// Programs may rely on this trait, which the handle of the disk would take away.
impl UnwindSafe for DamageList {}

impl DamageList {
    pub(crate) fn load(disk: &Arc<dyn Disk>, root: &Path) -> Result<Self, StoreError> {
        let stored = Stored::read(&**disk, root)?;
        let mut parts = Vec::new();
        for range in stored.damaged.iter().cloned() {
            let state = if stored.is_waiting(&range) {
                DamageState::Unrepaired
            } else {
                DamageState::GivenUp
            };
            parts.push(DamagedPart { range, state });
        }
        let listed_end = parts.iter().map(|part| part.place().end).max();
        let beyond = stored
            .unrepaired
            .last()
            .filter(|place| Some(place.end) > listed_end);
        parts.extend(beyond.cloned().map(DamagedPart::lost_end));
        parts.sort_by_key(|part| part.range.from);
        Ok(Self {
            disk: Arc::clone(disk),
            root: root.to_owned(),
            any: AtomicBool::new(!parts.is_empty()),
            parts: RwLock::new(parts),
            stored: Mutex::new(stored),
            reports: Mutex::default(),
            readers_wait: AtomicBool::new(false),
        })
    }

    /// The part that contains the byte at `at`.
    pub(crate) fn part_at(&self, at: PhysicalOffset) -> Option<DamagedPart> {
        if !self.any.load(Ordering::Acquire) {
            return None;
        }
        let parts = self.parts.read();
        let index = parts.partition_point(|part| part.range.to <= at);
        parts
            .get(index)
            .filter(|part| part.range.from <= at)
            .cloned()
    }

    pub(crate) fn state_at(&self, at: PhysicalOffset) -> Option<DamageState> {
        Some(self.part_at(at)?.state)
    }

    /// Whether readers pass over the record at `at`.
    #[must_use]
    pub fn contains(&self, at: PhysicalOffset) -> bool {
        self.state_at(at).is_some_and(DamageState::is_passed_over)
    }

    pub(crate) fn parts(&self) -> Vec<DamagedPart> {
        self.parts.read().clone()
    }

    /// The parts that readers pass over.
    #[must_use]
    pub fn ranges(&self) -> Vec<DamagedRange> {
        self.select(DamageState::is_passed_over)
            .map(|part| part.range)
            .collect()
    }

    /// The parts that are neither repaired nor given up.
    #[must_use]
    pub fn undecided(&self) -> Vec<DamagedPart> {
        self.select(|state| state == DamageState::Waiting || state.needs_start())
            .collect()
    }

    /// The first of them whose messages the queues lack.
    #[must_use]
    pub fn first_unrepaired(&self) -> Option<Range<i64>> {
        Some(self.select(DamageState::needs_start).next()?.place())
    }

    /// The end of the log that recovery has cut off, while it waits for a copy.
    #[must_use]
    pub fn lost_end(&self) -> Option<Range<i64>> {
        Some(
            self.select(|state| state == DamageState::LostEnd)
                .next()?
                .place(),
        )
    }

    fn select(&self, is_wanted: impl Fn(DamageState) -> bool) -> std::vec::IntoIter<DamagedPart> {
        let mut selected = Vec::new();
        if self.any.load(Ordering::Acquire) {
            let parts = self.parts.read();
            selected.extend(parts.iter().filter(|part| is_wanted(part.state)).cloned());
        }
        selected.into_iter()
    }

    /// From now on readers get an error for a damaged record until it is repaired or given up. Otherwise they skip it.
    pub fn let_readers_wait(&self) {
        self.readers_wait.store(true, Ordering::Relaxed);
    }

    /// Whether another member of the set may have a copy of a damaged record.
    pub(crate) fn do_readers_wait(&self) -> bool {
        self.readers_wait.load(Ordering::Relaxed)
    }

    /// A reader has found no sound record at `at`. Fails if the reader has to wait for it.
    pub(crate) fn report(&self, at: i64) -> Result<(), StoreError> {
        if self.state_at(PhysicalOffset(at)).is_none() {
            let mut reports = self.reports.lock();
            if reports.len() < MOST_REPORTS {
                reports.insert(at);
            }
        }
        if !self.do_readers_wait() {
            return Ok(());
        }
        let reason = format!(
            "the record at offset {at} is damaged, and the broker asks the other members of its set for a copy. Try again; if \
             this lasts, run `mqadmin cluster health`"
        );
        Err(StoreError::io("the log", "read", io::Error::other(reason)))
    }

    /// Whether readers have reported a place that is not checked yet.
    #[must_use]
    pub fn has_reports(&self) -> bool {
        !self.reports.lock().is_empty()
    }

    pub(crate) fn take_reports(&self) -> BTreeSet<i64> {
        std::mem::take(&mut self.reports.lock())
    }

    /// Adds a part, unless it begins in a listed one.
    pub(crate) fn add(&self, mut range: DamagedRange, state: DamageState) {
        self.change(|parts| {
            let index = parts.partition_point(|part| part.range.to <= range.from);
            if let Some(next) = parts.get(index) {
                range.to = range.to.min(next.range.from);
            }
            match parts[..index].last_mut() {
                _ if range.to <= range.from => {}
                // A slave gets a long hole in pieces.
                Some(before) if before.state == state && before.range.goes_on_in(&range) => {
                    before.range.to = range.to
                }
                _ => parts.insert(index, DamagedPart { range, state }),
            }
        });
    }

    /// Takes a range off the list. What a part has before and after it stays.
    pub fn remove(&self, place: &Range<i64>) {
        let around = |part: &DamagedPart| {
            [
                part.within(0..place.start),
                part.within(place.end..i64::MAX),
            ]
        };
        self.change(|parts| *parts = parts.iter().flat_map(around).flatten().collect());
    }

    pub(crate) fn set_state(&self, part: &DamagedPart, state: DamageState) {
        self.change(|parts| {
            if let Some(listed) = parts.iter_mut().find(|listed| *listed == part) {
                listed.state = state;
            }
        });
    }

    /// Replaces what the list says about the part of the log that recovery has scanned, and forgets what lies before `log_min`.
    pub(crate) fn take_scan(
        &self,
        report: &RecoveryReport,
        log_min: i64,
        state_of_new_parts: DamageState,
        lost_end: Option<Range<i64>>,
    ) -> Result<(), StoreError> {
        let is_given_up = |at| self.state_at(at) == Some(DamageState::GivenUp);
        let found = report.damaged.iter().map(|range| DamagedPart {
            range: range.clone(),
            state: match is_given_up(range.from) && is_given_up(range.to.plus(-1)) {
                true => DamageState::GivenUp,
                false => state_of_new_parts,
            },
        });
        let is_unscanned = |part: &DamagedPart| part.range.from < report.scanned_from;
        let mut all: Vec<_> = self
            .select(DamageState::is_passed_over)
            .filter(is_unscanned)
            .chain(found)
            .filter(|part| part.place().end > log_min)
            .filter_map(|part| part.within(0..report.end.get()))
            .chain(lost_end.map(DamagedPart::lost_end))
            .collect();
        all.sort_by_key(|part| part.range.from);
        // A missing file is found without a scan, and may have had listed parts. The search of the list needs parts that do not overlap.
        let mut listed_end = 0;
        let new_rest = |part: &DamagedPart| {
            let rest = part.within(listed_end..i64::MAX)?;
            listed_end = rest.place().end;
            Some(rest)
        };
        self.change(|parts| *parts = all.iter().filter_map(new_rest).collect());
        self.save()
    }

    fn change(&self, change: impl FnOnce(&mut Vec<DamagedPart>)) {
        let mut parts = self.parts.write();
        change(&mut parts);
        self.any.store(!parts.is_empty(), Ordering::Release);
    }

    /// Writes what the next start has to know, if it has changed.
    ///
    /// # Errors
    /// When the disk fails or is full.
    pub fn save(&self) -> Result<(), StoreError> {
        let mut stored = self.stored.lock();
        let is_hole = |state| matches!(state, DamageState::Unrepaired | DamageState::GivenUp);
        let new = Stored {
            damaged: self.select(is_hole).map(|part| part.range).collect(),
            unrepaired: self
                .select(DamageState::needs_start)
                .map(|part| part.place())
                .collect(),
        };
        new.write(&*self.disk, &self.root, &stored)?;
        *stored = new;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::damage::DamagedRecord;
    use crate::io::SimulatedDisk;
    use crate::offset::QueueOffset;

    fn range(from: i64, to: i64, record: Option<DamagedRecord>) -> DamagedRange {
        DamagedRange {
            from: PhysicalOffset(from),
            to: PhysicalOffset(to),
            record,
            reason: "body\tCRC".into(),
        }
    }

    #[test]
    fn damage_is_remembered_until_it_is_cut_or_deleted() {
        let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
        let root = Path::new("/s");
        disk.create_folder(root).unwrap();
        let list = DamageList::load(&disk, root).unwrap();
        let record = DamagedRecord {
            topic: "T".into(),
            queue_id: 3,
            queue_offset: QueueOffset(7),
        };
        let scan = |from, damaged| RecoveryReport {
            scanned_from: PhysicalOffset(from),
            end: PhysicalOffset(1000),
            damaged,
            ..RecoveryReport::default()
        };
        let found = vec![range(100, 200, Some(record.clone())), range(500, 900, None)];
        list.take_scan(&scan(0, found), 0, DamageState::GivenUp, None)
            .unwrap();

        let again = DamageList::load(&disk, root).unwrap();
        let at = |offset| again.contains(PhysicalOffset(offset));
        assert_eq!(
            [at(99), at(100), at(199), at(200), at(899), at(900)],
            [false, true, true, false, true, false]
        );
        assert_eq!(again.ranges()[0].record, Some(record));
        assert_eq!(again.ranges()[0].reason, "body CRC");

        // A later scan from 400 on finds no damage there. The older damage is removed when its log file is deleted.
        again
            .take_scan(&scan(400, vec![]), 150, DamageState::GivenUp, None)
            .unwrap();
        assert_eq!(again.ranges().len(), 1);
        again
            .take_scan(&scan(400, vec![]), 200, DamageState::GivenUp, None)
            .unwrap();
        assert_eq!(DamageList::load(&disk, root).unwrap().ranges(), []);
    }
}
