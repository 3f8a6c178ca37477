//! The known damaged parts of the commit log, with the repair state of each. The broker decides whether to wait for an
//! intact copy from another member of its set, or to give a part up. Readers consult the list, and report offsets at
//! which they find no intact record.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::panic::UnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};

use super::DamagedRange;
use super::files::DamageFiles;
use super::report::RecoveryReport;
use crate::error::StoreError;
use crate::io::Disk;
use crate::offset::PhysicalOffset;

/// Reports beyond this number are dropped. Blocked readers report their offsets again when they retry.
const MAX_REPORTS: usize = 1024;

/// Three states wait for a copy: `Waiting`, `Unrepaired` and `LostEnd`. They differ in how the damage was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageState {
    /// Found while the store was open, and waiting for an intact copy from another broker. The consume queues have the
    /// part's entries, so it can be repaired in place.
    Waiting,
    /// Was `Waiting`, but no copy was found. Readers skip the part, and the repair is tried again after a restart.
    Skipped,
    /// Found by recovery at startup, and waiting for a copy. Recovery has built the queues without the part, so a
    /// repair requires reopening the store. Until then the broker must not become master, because new messages would
    /// take the queue offsets of the missing ones.
    Unrepaired,
    /// Missing from the end of the log after recovery. Waits for a copy as an `Unrepaired` part does.
    LostEnd,
    /// Accepted as lost. The queues omit the part permanently.
    GivenUp,
}

impl DamageState {
    fn is_skipped_by_readers(self) -> bool {
        matches!(self, Self::Skipped | Self::Unrepaired | Self::GivenUp)
    }

    fn repair_needs_reopen(self) -> bool {
        matches!(self, Self::Unrepaired | Self::LostEnd)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedPart {
    pub(crate) range: DamagedRange,
    pub state: DamageState,
}

impl DamagedPart {
    fn lost_end(log_range: Range<i64>) -> Self {
        Self {
            range: DamagedRange::without_record(log_range, "the end of the log is lost"),
            state: DamageState::LostEnd,
        }
    }

    #[must_use]
    pub fn log_range(&self) -> Range<i64> {
        self.range.log_range()
    }

    /// The intersection of this part with a range of the log; `None` if it is empty.
    fn clamped_to(&self, kept: Range<i64>) -> Option<Self> {
        let mut clamped = self.clone();
        clamped.range.to = clamped.range.to.min(PhysicalOffset(kept.end));
        if clamped.range.from.get() < kept.start {
            clamped.range.from = PhysicalOffset(kept.start);
            clamped.range.record = None;
        }
        (clamped.range.from < clamped.range.to).then_some(clamped)
    }
}

/// All damaged parts, sorted by offset.
#[derive(Debug)]
pub struct DamageList {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    /// Lets readers skip the lock while the list is empty.
    has_parts: AtomicBool,
    parts: RwLock<Vec<DamagedPart>>,
    /// What the files on disk contain. Locked while they are written.
    stored: Mutex<DamageFiles>,
    /// Log offsets at which readers have found no intact record. The fault may lie in the reader's queue entry instead,
    /// so damage is listed only after a check of the log has confirmed it.
    reports: Mutex<BTreeSet<i64>>,
    /// Whether readers wait for the repair of a damaged record, instead of skipping it.
    readers_wait: AtomicBool,
}

// Users of the crate may rely on this auto trait, which the `dyn Disk` field keeps the compiler from implementing.
impl UnwindSafe for DamageList {}

impl DamageList {
    /// Loads the list from its two files. A part's state follows from which files list it:
    ///
    /// - Only `damaged`: `GivenUp`.
    /// - Both `damaged` and `unrepaired`: `Unrepaired`.
    /// - Only `unrepaired`: `LostEnd`.
    ///
    /// `Waiting` and `Skipped` parts are not saved, and have to be found again after a restart.
    pub(crate) fn load(disk: &Arc<dyn Disk>, root: &Path) -> Result<Self, StoreError> {
        let stored = DamageFiles::read(&**disk, root)?;
        let mut parts = Vec::new();
        for range in stored.damaged.iter().cloned() {
            // `is_waiting` means that `unrepaired` lists the range. It does not refer to the state `Waiting`.
            let state = if stored.is_waiting(&range) {
                DamageState::Unrepaired
            } else {
                DamageState::GivenUp
            };
            parts.push(DamagedPart { range, state });
        }
        // If the last range of `unrepaired` ends after all ranges of `damaged`, it is the lost end of the log.
        let listed_end = parts.iter().map(|part| part.log_range().end).max();
        let lost_end = stored
            .unrepaired
            .last()
            .filter(|log_range| Some(log_range.end) > listed_end);
        parts.extend(lost_end.cloned().map(DamagedPart::lost_end));
        parts.sort_by_key(|part| part.range.from);
        Ok(Self {
            disk: Arc::clone(disk),
            root: root.to_owned(),
            has_parts: AtomicBool::new(!parts.is_empty()),
            parts: RwLock::new(parts),
            stored: Mutex::new(stored),
            reports: Mutex::default(),
            readers_wait: AtomicBool::new(false),
        })
    }

    pub(crate) fn part_at(&self, at: PhysicalOffset) -> Option<DamagedPart> {
        if !self.has_parts.load(Ordering::Acquire) {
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

    /// Whether `at` lies in a part that readers skip.
    #[must_use]
    pub fn contains(&self, at: PhysicalOffset) -> bool {
        self.state_at(at)
            .is_some_and(DamageState::is_skipped_by_readers)
    }

    pub(crate) fn parts(&self) -> Vec<DamagedPart> {
        self.parts.read().clone()
    }

    /// The parts that readers skip.
    #[must_use]
    pub fn ranges(&self) -> Vec<DamagedRange> {
        self.select(DamageState::is_skipped_by_readers)
            .map(|part| part.range)
            .collect()
    }

    /// The parts that wait for a copy from another broker.
    #[must_use]
    pub fn undecided(&self) -> Vec<DamagedPart> {
        self.select(|state| state == DamageState::Waiting || state.repair_needs_reopen())
            .collect()
    }

    /// The first part that awaits repair and whose messages are missing from the consume queues.
    #[must_use]
    pub fn first_unrepaired(&self) -> Option<Range<i64>> {
        Some(
            self.select(DamageState::repair_needs_reopen)
                .next()?
                .log_range(),
        )
    }

    /// The lost end of the log, if it still waits for a copy.
    #[must_use]
    pub fn lost_end(&self) -> Option<Range<i64>> {
        Some(
            self.select(|state| state == DamageState::LostEnd)
                .next()?
                .log_range(),
        )
    }

    fn select(&self, predicate: impl Fn(DamageState) -> bool) -> std::vec::IntoIter<DamagedPart> {
        let mut selected = Vec::new();
        if self.has_parts.load(Ordering::Acquire) {
            let parts = self.parts.read();
            selected.extend(parts.iter().filter(|part| predicate(part.state)).cloned());
        }
        selected.into_iter()
    }

    /// Makes reads of a damaged record fail until it is repaired or given up, so that consumers retry it. By default,
    /// readers skip such a record.
    pub fn let_readers_wait(&self) {
        self.readers_wait.store(true, Ordering::Relaxed);
    }

    pub(crate) fn readers_wait_for_repair(&self) -> bool {
        self.readers_wait.load(Ordering::Relaxed)
    }

    /// Notes that a reader has found no intact record at `at`. Fails if the reader has to wait for the repair.
    pub(crate) fn report(&self, at: i64) -> Result<(), StoreError> {
        if self.state_at(PhysicalOffset(at)).is_none() {
            let mut reports = self.reports.lock();
            if reports.len() < MAX_REPORTS {
                reports.insert(at);
            }
        }
        if !self.readers_wait_for_repair() {
            return Ok(());
        }
        let reason = format!(
            "the record at offset {at} is damaged, and the broker asks the other members of its set for a copy. Try \
             again; if this lasts, run `mqadmin cluster health`"
        );
        Err(StoreError::io("the log", "read", io::Error::other(reason)))
    }

    /// Whether readers have reported an offset that is not checked yet.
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
            // If the new part starts inside a listed one, it becomes empty here.
            if let Some(next) = parts.get(index) {
                range.to = range.to.min(next.range.from);
            }
            match parts[..index].last_mut() {
                _ if range.to <= range.from => {}
                // Merge adjacent parts: a slave receives a long damaged range in pieces.
                Some(before) if before.state == state && before.range.can_merge_with(&range) => {
                    before.range.to = range.to
                }
                _ => parts.insert(index, DamagedPart { range, state }),
            }
        });
    }

    /// Removes a range from the list. A part that overlaps the range keeps its bytes outside of it.
    pub fn remove(&self, log_range: &Range<i64>) {
        let pieces_outside = |part: &DamagedPart| {
            [
                part.clamped_to(0..log_range.start),
                part.clamped_to(log_range.end..i64::MAX),
            ]
        };
        self.change(|parts| *parts = parts.iter().flat_map(pieces_outside).flatten().collect());
    }

    pub(crate) fn set_state(&self, part: &DamagedPart, state: DamageState) {
        self.change(|parts| {
            if let Some(listed) = parts.iter_mut().find(|listed| *listed == part) {
                listed.state = state;
            }
        });
    }

    /// Updates the list after recovery, and saves it. Within the scanned range, the newly found parts replace the
    /// listed ones. Parts before `log_min` are forgotten.
    ///
    /// A replicated store can still get a copy of a damaged part, so it passes `Unrepaired` as `state_of_new_parts`,
    /// and its lost end if it has one. A standalone store passes `GivenUp` and `None`.
    pub(crate) fn apply_recovery_report(
        &self,
        report: &RecoveryReport,
        log_min: i64,
        state_of_new_parts: DamageState,
        lost_end: Option<Range<i64>>,
    ) -> Result<(), StoreError> {
        // Recovery may find old damage again. A range stays `GivenUp` if both of its ends already have that state.
        let is_given_up = |at| self.state_at(at) == Some(DamageState::GivenUp);
        let found_parts = report.damaged.iter().map(|range| DamagedPart {
            range: range.clone(),
            state: match is_given_up(range.from) && is_given_up(range.to.plus(-1)) {
                true => DamageState::GivenUp,
                false => state_of_new_parts,
            },
        });
        let is_unscanned = |part: &DamagedPart| part.range.from < report.scanned_from;
        let mut new_list: Vec<_> = self
            .select(DamageState::is_skipped_by_readers)
            .filter(is_unscanned)
            .chain(found_parts)
            .filter(|part| part.log_range().end > log_min)
            .filter_map(|part| part.clamped_to(0..report.end.get()))
            .chain(lost_end.map(DamagedPart::lost_end))
            .collect();
        new_list.sort_by_key(|part| part.range.from);
        // Recovery also reports missing log files outside the scanned range, and their ranges may overlap parts kept
        // from the old list. Trim the overlaps, because the list is binary-searched.
        let mut listed_end = 0;
        let trim_overlap = |part: &DamagedPart| {
            let trimmed = part.clamped_to(listed_end..i64::MAX)?;
            listed_end = trimmed.log_range().end;
            Some(trimmed)
        };
        self.change(|parts| *parts = new_list.iter().filter_map(trim_overlap).collect());
        self.save()
    }

    fn change(&self, change: impl FnOnce(&mut Vec<DamagedPart>)) {
        let mut parts = self.parts.write();
        change(&mut parts);
        self.has_parts.store(!parts.is_empty(), Ordering::Release);
    }

    /// Persists the parts that the next recovery has to know, if they have changed.
    ///
    /// # Errors
    /// When the disk fails or is full.
    pub fn save(&self) -> Result<(), StoreError> {
        let mut stored = self.stored.lock();
        let is_omitted_from_queues =
            |state| matches!(state, DamageState::Unrepaired | DamageState::GivenUp);
        let new = DamageFiles {
            damaged: self
                .select(is_omitted_from_queues)
                .map(|part| part.range)
                .collect(),
            unrepaired: self
                .select(DamageState::repair_needs_reopen)
                .map(|part| part.log_range())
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
        list.apply_recovery_report(&scan(0, found), 0, DamageState::GivenUp, None)
            .unwrap();

        let reloaded = DamageList::load(&disk, root).unwrap();
        let at = |offset| reloaded.contains(PhysicalOffset(offset));
        assert_eq!(
            [at(99), at(100), at(199), at(200), at(899), at(900)],
            [false, true, true, false, true, false]
        );
        assert_eq!(reloaded.ranges()[0].record, Some(record));
        assert_eq!(reloaded.ranges()[0].reason, "body CRC");

        // A later scan from 400 on no longer finds 500..900. The part 100..200 stays listed while the log starts at
        // 150, and is forgotten once it starts at 200.
        reloaded
            .apply_recovery_report(&scan(400, vec![]), 150, DamageState::GivenUp, None)
            .unwrap();
        assert_eq!(reloaded.ranges().len(), 1);
        reloaded
            .apply_recovery_report(&scan(400, vec![]), 200, DamageState::GivenUp, None)
            .unwrap();
        assert_eq!(DamageList::load(&disk, root).unwrap().ranges(), []);
    }
}
