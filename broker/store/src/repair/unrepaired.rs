//! The damaged parts that a start of a replicated store has found, until they are repaired or given up.
//!
//! The file `unrepaired` has a line for each: first offset and end offset, separated by a tab. The last part may begin at the end
//! of the log, if recovery has cut it off. The store must not become master meanwhile: new messages would take the offsets of the
//! missing ones, in the log or in their queues.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use minimq_protocol::message::{Verdict, VerifyBody, check};
use parking_lot::Mutex;

use crate::commit_log::scanner::LogScanner;
use crate::damage::{DamagedRange, has_unwritten_parts, read_all, replace_file};
use crate::error::StoreError;
use crate::io::Disk;
use crate::recovery::scan::{Scan, Scanned};

/// So many bytes of a damaged part are searched for signs of an incomplete write. No record is longer.
const SEARCHED: i64 = 20 << 20;

/// The parts, sorted by offset.
#[derive(Debug)]
pub struct Unrepaired {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    any: AtomicBool,
    parts: Mutex<Vec<Range<i64>>>,
}

impl Unrepaired {
    /// Reads the file, if it exists.
    pub(crate) fn load(disk: &Arc<dyn Disk>, root: &Path) -> Result<Self, StoreError> {
        let path = root.join("unrepaired");
        let mut parts = Vec::new();
        if disk.exists(&path) {
            let text = disk.open(&path).and_then(|file| read_all(&file));
            let text = text.map_err(|error| StoreError::io(&path, "read", error))?;
            parts.extend(String::from_utf8_lossy(&text).lines().filter_map(parse));
        }
        Ok(Self {
            disk: Arc::clone(disk),
            path,
            any: AtomicBool::new(!parts.is_empty()),
            parts: Mutex::new(parts),
        })
    }

    /// The first part. Takes no lock while there is none.
    #[must_use]
    pub fn first(&self) -> Option<Range<i64>> {
        let any = self.any.load(Ordering::Acquire);
        any.then(|| self.parts.lock().first().cloned())?
    }

    /// All parts.
    #[must_use]
    pub fn parts(&self) -> Vec<Range<i64>> {
        self.parts.lock().clone()
    }

    /// Stops waiting for a repair of this part.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn remove(&self, part: &Range<i64>) -> Result<(), StoreError> {
        let mut rest = self.parts();
        rest.retain(|other| other != part);
        self.set(rest)
    }

    pub(crate) fn set(&self, new: Vec<Range<i64>>) -> Result<(), StoreError> {
        if self.parts() == new {
            return Ok(());
        }
        let line = |part: &Range<i64>| format!("{}\t{}\n", part.start, part.end);
        let text: String = new.iter().map(line).collect();
        replace_file(&*self.disk, &self.path, text.as_bytes())?;
        self.any.store(!new.is_empty(), Ordering::Release);
        *self.parts.lock() = new;
        Ok(())
    }
}

fn parse(line: &str) -> Option<Range<i64>> {
    let (from, to) = line.split_once('\t')?;
    Some(from.parse().ok()?..to.parse().ok()?)
}

/// Tells damage from the writes that a crash has left incomplete. Needs the files as they were before recovery cut them.
pub(crate) struct Findings<'a> {
    pub(crate) scan: &'a Scan<'a>,
    pub(crate) scanned: &'a Scanned,
    /// What was unrepaired before this start.
    pub(crate) earlier: Vec<Range<i64>>,
    /// Where the queues said that the log ended.
    pub(crate) queues_end: i64,
}

impl Findings<'_> {
    /// The parts that are unrepaired after this start.
    pub(crate) fn parts(&self) -> Result<Vec<Range<i64>>, StoreError> {
        let report = &self.scanned.report;
        let known = || self.scan.known_damage.iter().map(DamagedRange::place);
        let first = self.scan.files.first().map_or(0, |file| file.base);
        let unscanned =
            known().filter(|part| (first..report.scanned_from.get()).contains(&part.start));
        let found = report.damaged.iter().map(DamagedRange::place);
        let mut parts = Vec::new();
        for part in unscanned.chain(found) {
            let covers = |other: Range<i64>| other.start <= part.start && part.end <= other.end;
            let was_unrepaired = self.earlier.iter().cloned().any(covers);
            if was_unrepaired || !known().any(covers) && !self.is_incomplete_write(&part)? {
                parts.push(part);
            }
        }
        let cut_off = report.end.get()..self.former_end()?;
        parts.extend((!cut_off.is_empty()).then_some(cut_off));
        parts.sort_by_key(|part| part.start);
        parts.dedup();
        Ok(parts)
    }

    /// The offset below which no crash can have taken anything.
    fn safe_end(&self) -> i64 {
        let flushed = self.scan.checkpoint.flushed_offset.unwrap_or(0);
        if !self.scan.is_intact_replica {
            return flushed;
        }
        let seen_end = self.scanned.cut_records_end.unwrap_or(0);
        flushed.max(self.queues_end).max(seen_end)
    }

    /// How long the log is known to have been, without what a slave cuts on purpose.
    fn former_end(&self) -> Result<i64, StoreError> {
        let earlier_end = self.earlier.last().map_or(0, |part| part.end);
        let mut end = self.safe_end().max(earlier_end);
        let cut = self.scanned.report.cut.iter().flat_map(|cut| &cut.records);
        for record in cut
            .map(DamagedRange::place)
            .chain(self.last_record_with_damaged_head()?)
        {
            if !self.is_incomplete_write(&record)? {
                end = end.max(record.end);
            }
        }
        Ok(end.min(self.scan.end_at_most))
    }

    /// The bytes that recovery has cut, if either their stated size or their inner lengths show that they were one whole record.
    fn last_record_with_damaged_head(&self) -> Result<Option<Range<i64>>, StoreError> {
        let Some(cut) = &self.scanned.report.cut else {
            return Ok(None);
        };
        let at = cut.at.get();
        let mut log = self.log_at(at);
        let bytes = log.peek(at, SEARCHED as usize)?;
        let len = bytes
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |last| last + 1);
        let Some((stated_size, rest)) = bytes[..len].split_first_chunk() else {
            return Ok(None);
        };
        let size = (len as i32).to_be_bytes();
        let was_whole = *stated_size == size
            || matches!(
                check(&[&size, rest].concat(), VerifyBody::Crc),
                Verdict::Whole(_)
            );
        Ok(was_whole.then_some(at..at + len as i64))
    }

    fn log_at(&self, at: i64) -> LogScanner {
        LogScanner::over_files(Arc::clone(&self.scan.files), at, VerifyBody::Skip)
    }

    fn is_incomplete_write(&self, part: &Range<i64>) -> Result<bool, StoreError> {
        // A process that is killed leaves no hole in the middle of the log.
        let is_in_middle = part.end <= self.scanned.report.end.get();
        if part.end <= self.safe_end() || self.scan.is_intact_replica && is_in_middle {
            return Ok(false);
        }
        let mut log = self.log_at(part.start);
        let bytes = log.peek(part.start, SEARCHED.min(part.end - part.start) as usize)?;
        Ok(has_unwritten_parts(bytes) || bytes.last().is_none_or(|byte| *byte == 0))
    }
}
