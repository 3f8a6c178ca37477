//! The recovery scan: reads the commit log at startup, finds its end and its damaged ranges, and passes the records to
//! the derived data.
//!
//! Normally only the last part of the log is read. Three offsets decide which part:
//!
//! - `needed_from` is the first record that the derived data says it lacks.
//! - `start` is where reading begins. It lies further back, so that the newest data is verified in any case.
//! - `dispatch_from` is the first record whose entries are written again: `needed_from` after a clean stop, and `start`
//!   after a crash.
//!
//! A record between `start` and `dispatch_from` must already have its queue entry. If one does not, the queues cannot
//! be trusted, and the scan is repeated over the whole log.

mod suspects;

use std::sync::Arc;
use std::time::Instant;

use minimq_protocol::message::{RecordRef, VerifyBody};

use self::suspects::{Suspect, confirm_holes};
use super::tail::TailRule;
use super::{Cut, Derived, RecoveryProgress, RecoveryReport};
use crate::append::queue_offsets::{QueueOffsets, has_queue_offset};
use crate::checkpoint::CheckpointContent;
use crate::commit_log::file::LogFile;
use crate::commit_log::resync::RecordSearch;
use crate::commit_log::scanner::{LogScanner, Step};
use crate::config::StoreConfig;
use crate::damage::list::{DamageState, DamagedPart};
use crate::damage::{DamagedRange, DamagedRecord};
use crate::delay_level::DelayLevels;
use crate::dispatch_record::DispatchRecord;
use crate::error::StoreError;
use crate::offset::PhysicalOffset;

/// At least this many files at the end of the log are scanned, unless the scan can start near the checkpoint.
const TAIL_FILES_TO_SCAN: usize = 3;
/// This many bytes before the checkpointed offset are scanned anyway. Readers and the scrub check older data.
const RECHECKED_BYTES: i64 = 64 << 20;
/// To start in the middle of a file, the scan asks the consume queues for a record that starts within a range of this
/// many bytes.
const RECORD_SEARCH_BYTES: i64 = 8 << 20;
/// RocketMQ subtracts this margin from the checkpoint's times, ms.
const CHECKPOINT_MARGIN_MS: i64 = 3_000;
const PROGRESS_BYTES: i64 = 16 << 20;
const DIVERGED_REASON: &str = "from here on it differs from its master's log";

pub(crate) struct ScanResult {
    pub(crate) report: RecoveryReport,
    /// Next queue offsets according to the records.
    pub(crate) queues: QueueOffsets,
    pub(crate) last_store_timestamp: i64,
    /// Records from here on were passed to [`Derived::accept`].
    pub(crate) dispatched_from: i64,
    pub(crate) trailing: TrailingData,
}

/// The data that the scan has found after the end of the log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TrailingData {
    /// Whether the data begins with damage that the crash explains.
    pub(crate) is_torn_tail: bool,
    /// The end of the last completely written record in the data, if there is one.
    pub(crate) records_end: Option<i64>,
}

pub(crate) struct Scan<'a> {
    pub(crate) config: &'a StoreConfig,
    pub(crate) files: Arc<Vec<Arc<LogFile>>>,
    pub(crate) checkpoint: CheckpointContent,
    /// Whether the last shutdown was clean.
    pub(crate) clean: bool,
    pub(crate) tail: TailRule,
    pub(crate) delay_levels: &'a DelayLevels,
    /// Damage that was found by earlier scans.
    pub(crate) known_damage: Vec<DamagedPart>,
    /// The log ends here at the latest, even if valid records follow. `i64::MAX`, unless a slave truncates its log to
    /// match its master's.
    pub(crate) max_end: i64,
    /// Called with `dispatch_from`, before the queue entries of the records from that offset on are written again.
    pub(crate) before_rewind: &'a dyn Fn(i64) -> Result<(), StoreError>,
}

impl Scan<'_> {
    pub(crate) fn run(
        &self,
        derived: &mut dyn Derived,
        progress: &mut dyn FnMut(RecoveryProgress),
    ) -> Result<ScanResult, StoreError> {
        let started = Instant::now();
        let Some(log_start) = self.files.first().map(|file| file.base) else {
            return Ok(ScanResult {
                report: RecoveryReport {
                    clean: self.clean,
                    ..RecoveryReport::default()
                },
                queues: QueueOffsets::default(),
                last_store_timestamp: 0,
                dispatched_from: 0,
                trailing: TrailingData::default(),
            });
        };
        let needed_from = derived
            .needed_from(PhysicalOffset(log_start))
            .get()
            .max(log_start);
        let durable = self.durable_offset(derived);
        match self.scan_once(needed_from, durable, derived, progress, started)? {
            Some(scanned) => Ok(scanned),
            // The queues lack older records, for example because the folder of a queue was lost.
            None => {
                tracing::warn!("consume queues lack records of the log: all of them are rebuilt");
                self.scan_once(log_start, durable, derived, progress, started)?
                    .map_or_else(|| full_scan_error(self), Ok)
            }
        }
    }

    /// Scans the whole log and passes all records to `derived`. This is needed after `run` if a topic's deletion was
    /// undone, or if `lacks_records` is true. `durable` is the offset up to which `run` has reported the log to be
    /// on disk.
    pub(crate) fn run_all(
        &self,
        durable: i64,
        derived: &mut dyn Derived,
        progress: &mut dyn FnMut(RecoveryProgress),
    ) -> Result<ScanResult, StoreError> {
        let log_start = self.files.first().map_or(0, |file| file.base);
        self.scan_once(log_start, durable, derived, progress, Instant::now())?
            .map_or_else(|| full_scan_error(self), Ok)
    }

    /// Whether any queue lacks entries for its last messages in the log. This happens if truncation has removed a
    /// damaged entry that pointed beyond the log's end. `seen` has the next offsets according to the scan.
    pub(crate) fn lacks_records(&self, seen: &QueueOffsets, derived: &dyn Derived) -> bool {
        let mut consume_queue_ends = QueueOffsets::default();
        derived.next_offsets(&mut |topic, queue_id, next| {
            consume_queue_ends.raise(topic, queue_id, next.get())
        });
        seen.iter().any(|(topic, queue_id, next)| {
            next > consume_queue_ends.get(topic, queue_id).unwrap_or(0)
        })
    }

    /// Scans the log once and passes the records from `needed_from` on to `derived`. Returns `None` if `derived` turns
    /// out to lack earlier records too.
    fn scan_once(
        &self,
        needed_from: i64,
        durable: i64,
        derived: &mut dyn Derived,
        progress: &mut dyn FnMut(RecoveryProgress),
        started: Instant,
    ) -> Result<Option<ScanResult>, StoreError> {
        let first_file_start = self.first_file_to_scan(needed_from);
        let start = self
            .start_near_checkpoint(needed_from, first_file_start, derived)
            .unwrap_or(first_file_start);
        // After a crash, the entries of all scanned records are written again, because they may not have reached the
        // disk.
        let dispatch_from = if self.clean {
            needed_from
        } else {
            start.min(needed_from)
        };
        (self.before_rewind)(dispatch_from)?;
        derived.rewind(PhysicalOffset(dispatch_from))?;
        let mut consume_queue_ends = QueueOffsets::default();
        derived.next_offsets(&mut |topic, queue_id, next| {
            consume_queue_ends.raise(topic, queue_id, next.get())
        });
        let verify = if self.config.check_crc_on_recover {
            VerifyBody::Crc
        } else {
            VerifyBody::Skip
        };
        let mut pass = Pass {
            scan: self,
            derived,
            scanner: LogScanner::over_files(Arc::clone(&self.files), start, verify),
            search: RecordSearch::new(&self.files),
            end_of_files: self.files.last().map_or(0, |file| file.end()),
            dispatch_from,
            durable,
            consume_queue_ends,
            queues: QueueOffsets::default(),
            suspects: Vec::new(),
            damaged: self.gaps_below(start),
            records: 0,
            last_store_timestamp: 0,
            end: start,
            progress_reported_at: start,
            found_torn_tail: false,
        };
        let Some(reason) = pass.walk(start, progress, started)? else {
            return Ok(None);
        };
        // No intact record follows the remaining damaged ranges, so the log ends at the first of them.
        let end = pass
            .suspects
            .first()
            .map_or(pass.end, |suspect| suspect.range.from.get());
        let has_trailing_data = !pass.suspects.is_empty() || pass.has_data_after(end)?;
        let trailing = TrailingData {
            is_torn_tail: pass.found_torn_tail,
            records_end: match has_trailing_data && reason != DIVERGED_REASON {
                true => pass.end_of_complete_records(end)?,
                false => None,
            },
        };
        let cut = has_trailing_data.then(|| Cut {
            at: PhysicalOffset(end),
            records: pass
                .suspects
                .iter()
                .map(|suspect| suspect.range.clone())
                .collect(),
            reason,
        });
        progress(RecoveryProgress {
            scanned: (end - start).max(0) as u64,
            total: (end - start).max(0) as u64,
            records: pass.records,
            elapsed: started.elapsed(),
        });
        Ok(Some(ScanResult {
            report: RecoveryReport {
                clean: self.clean,
                scanned_from: PhysicalOffset(start),
                end: PhysicalOffset(end),
                durable: PhysicalOffset(durable),
                records: pass.records,
                damaged: pass.damaged,
                cut,
                elapsed: started.elapsed(),
                ..RecoveryReport::default()
            },
            queues: pass.queues,
            last_store_timestamp: pass.last_store_timestamp,
            dispatched_from: dispatch_from,
            trailing,
        }))
    }

    /// Returns the offset of a record after `first_file_start` at which the scan can start, because the checkpoint
    /// shows that log and queues are complete and on disk up to there.
    fn start_near_checkpoint(
        &self,
        needed_from: i64,
        first_file_start: i64,
        derived: &dyn Derived,
    ) -> Option<i64> {
        let on_disk = self
            .checkpoint
            .flushed_offset?
            .min(self.checkpoint.dispatched_offset?);
        let from = on_disk.min(needed_from).min(self.max_end) - RECHECKED_BYTES;
        // Known damage needs the longer scan, which shows whether the damage is still there.
        if from <= first_file_start || !self.known_damage.is_empty() {
            return None;
        }
        let searched = PhysicalOffset(from)..PhysicalOffset(from + RECORD_SEARCH_BYTES);
        let at = derived.record_starts(searched).ok()?.first()?.at.get();
        // The queue entry may be damaged, so verify that a record starts there.
        self.store_timestamp_at(at).map(|_| at)
    }

    /// The start of the first file to scan. The scan must include the last `TAIL_FILES_TO_SCAN` used files, and the
    /// file that contains the lower of `needed_from` and `max_end`. After a crash it must also include everything that
    /// the checkpoint does not show to be on disk.
    fn first_file_to_scan(&self, needed_from: i64) -> i64 {
        // Files that were created in advance and are still empty do not count.
        let is_used = |file: &Arc<LogFile>| self.store_timestamp_at(file.base).is_some();
        let last_used_index = self.files.iter().rposition(is_used).unwrap_or(0);
        let first_index = (last_used_index + 1).saturating_sub(TAIL_FILES_TO_SCAN);
        let mut start = self
            .files
            .get(first_index)
            .map_or(0, |file| file.base)
            .min(self.file_start(needed_from.min(self.max_end - 1)));
        if !self.clean {
            start = start.min(
                match (
                    self.checkpoint.flushed_offset,
                    self.checkpoint.dispatched_offset,
                ) {
                    (Some(flushed), Some(dispatched)) => self.file_start(flushed.min(dispatched)),
                    _ => self.start_by_time(),
                },
            );
        }
        start
    }

    /// The hole that contains `at`, if an earlier scan found it and could identify no record in it. The scan skips such
    /// a hole even if it is readable now, because the queue offsets of its records have since been given to other
    /// messages.
    fn known_hole_at(&self, at: i64, end_of_files: i64) -> Option<&DamagedRange> {
        let holes = self
            .known_damage
            .iter()
            .filter(|part| part.state != DamageState::LostEnd);
        holes.map(|part| &part.range).find(|range| {
            range.record.is_none()
                && range.from.get() <= at
                && at < range.to.get()
                && range.to.get() < end_of_files
        })
    }

    /// Detects a torn record that passes validation. A record ends with its topic and then its properties, which hold
    /// its checksum. If a power cut zeroes the record from the middle of the topic on, it looks like a valid record
    /// without properties, whose topic ends in NUL.
    fn has_torn_topic(&self, record: &RecordRef<'_>) -> bool {
        let is_unflushed = |flushed| record.physical_offset() + record.size() as i64 > flushed;
        !self.clean
            && self.checkpoint.flushed_offset.is_some_and(is_unflushed)
            && record.topic().ends_with('\0')
            && record.properties().as_bytes().is_empty()
    }

    /// The ranges of the log files that are missing before the start of the scan.
    fn gaps_below(&self, start: i64) -> Vec<DamagedRange> {
        let gap = |pair: &[Arc<LogFile>]| match pair {
            [file, next] if file.end() < next.base && next.base <= start => Some(
                Suspect::without_record(
                    file.end(),
                    next.base,
                    "a file of the log is missing".into(),
                )
                .range,
            ),
            _ => None,
        };
        self.files.windows(2).filter_map(gap).collect()
    }

    /// RocketMQ's rule for where to start: the last file whose first record is older than the last flush of log and
    /// queues.
    fn start_by_time(&self) -> i64 {
        let last_flush_ms = self
            .checkpoint
            .physic_timestamp
            .min(self.checkpoint.logics_timestamp);
        let mut flushed_until_ms = (last_flush_ms - CHECKPOINT_MARGIN_MS).max(0);
        if self.config.message_index_enable && self.config.message_index_safe {
            flushed_until_ms = flushed_until_ms.min(self.checkpoint.index_timestamp);
        }
        let begins_before = |file: &&Arc<LogFile>| {
            self.store_timestamp_at(file.base)
                .is_some_and(|stored| stored != 0 && stored <= flushed_until_ms)
        };
        self.files
            .iter()
            .rev()
            .find(begins_before)
            .or(self.files.first())
            .map_or(0, |file| file.base)
    }

    /// Store time of the record at `at`, if a whole one starts there.
    fn store_timestamp_at(&self, at: i64) -> Option<i64> {
        let mut scanner = LogScanner::over_files(Arc::clone(&self.files), at, VerifyBody::Crc);
        match scanner.step(self.file_start(at) + self.config.mapped_file_size_commit_log as i64) {
            Ok(Step::Record(record)) => Some(record.store_timestamp()),
            _ => None,
        }
    }

    /// The start of the file that contains `at`, or of the first file.
    fn file_start(&self, at: i64) -> i64 {
        let index = self.files.partition_point(|file| file.base <= at);
        self.files
            .get(index.saturating_sub(1))
            .map_or(0, |file| file.base)
    }

    /// The offset up to which the log is believed to be on disk. The parent module explains its three sources.
    fn durable_offset(&self, derived: &dyn Derived) -> i64 {
        let flushed = self.checkpoint.flushed_offset.unwrap_or(0);
        let last_used_file = self
            .files
            .iter()
            .rev()
            .find(|file| self.store_timestamp_at(file.base).is_some());
        flushed
            .max(derived.largest_end().get())
            .max(last_used_file.map_or(0, |file| file.base))
            .min(self.max_end)
    }
}

/// A scan from the start of the log cannot find that earlier records are missing, so this error should never occur.
fn full_scan_error(scan: &Scan<'_>) -> Result<ScanResult, StoreError> {
    let path = scan
        .files
        .first()
        .map(|file| file.path.clone())
        .unwrap_or_default();
    Err(StoreError::StrayFile {
        path,
        reason: "consume queues still lack records after a scan of the whole log",
    })
}

/// The state of one reading of the log. A `Scan` may need a second one.
struct Pass<'a, 'd> {
    scan: &'a Scan<'a>,
    derived: &'d mut dyn Derived,
    scanner: LogScanner,
    search: RecordSearch,
    end_of_files: i64,
    dispatch_from: i64,
    durable: i64,
    /// Next offsets according to the queues, before this pass.
    consume_queue_ends: QueueOffsets,
    /// Next offsets according to the records read.
    queues: QueueOffsets,
    /// Damaged ranges that no intact record has followed yet. Each may turn out to be a hole or the end of the log.
    suspects: Vec<Suspect>,
    damaged: Vec<DamagedRange>,
    records: u64,
    last_store_timestamp: i64,
    /// End of the last intact record, or of its file if the end mark follows it.
    end: i64,
    progress_reported_at: i64,
    found_torn_tail: bool,
}

enum ReadOutcome {
    Continue,
    /// A record before `dispatch_from` has no queue entry.
    MissingInQueues,
    /// No usable record starts here, and the length of the damage is unknown. The string is the reason.
    NoRecord(String),
    /// A damaged record whose length is known.
    Suspect(Suspect),
}

impl Pass<'_, '_> {
    /// Scans to the end of the log and returns why it ends there; `None` if queues lack records before `dispatch_from`.
    fn walk(
        &mut self,
        start: i64,
        progress: &mut dyn FnMut(RecoveryProgress),
        started: Instant,
    ) -> Result<Option<String>, StoreError> {
        loop {
            let at = self.scanner.position();
            if at >= self.scan.max_end {
                return Ok(Some(DIVERGED_REASON.into()));
            }
            if let Some(range) = self.scan.known_hole_at(at, self.end_of_files) {
                // Do not list the hole twice: `gaps_below` has listed the files that are missing before `start`.
                if range.from.get() >= start {
                    let (to, reason) = (range.to.get(), range.reason.clone());
                    self.suspects.push(Suspect::without_record(at, to, reason));
                }
                self.scanner.seek(range.to.get());
                continue;
            }
            if at - self.progress_reported_at >= PROGRESS_BYTES {
                self.progress_reported_at = at;
                progress(RecoveryProgress {
                    scanned: (at - start) as u64,
                    total: (self.end_of_files - start) as u64,
                    records: self.records,
                    elapsed: started.elapsed(),
                });
            }
            match self.read_next()? {
                // The scanner has not moved, so no file contains this offset.
                ReadOutcome::Continue if self.scanner.position() == at => {
                    let missing =
                        Suspect::without_record(at, at, "a file of the log is missing".into());
                    if self.starts_torn_tail(&missing)? || !self.resync(missing)? {
                        return Ok(Some("end of the last file".into()));
                    }
                }
                ReadOutcome::Continue => {}
                ReadOutcome::MissingInQueues => return Ok(None),
                ReadOutcome::Suspect(suspect) => {
                    let reason = suspect.range.reason.clone();
                    if self.starts_torn_tail(&suspect)?
                        || !self.skip_damaged_record(suspect.clone())?
                    {
                        self.suspects.push(suspect);
                        return Ok(Some(reason));
                    }
                }
                ReadOutcome::NoRecord(reason) => {
                    let damage = Suspect::without_record(at, at, reason.clone());
                    if self.starts_torn_tail(&damage)? || !self.resync(damage)? {
                        return Ok(Some(reason));
                    }
                }
            }
        }
    }

    fn read_next(&mut self) -> Result<ReadOutcome, StoreError> {
        let at = self.scanner.position();
        match self.scanner.step(self.end_of_files)? {
            Step::CaughtUp => Ok(ReadOutcome::Continue),
            Step::EndOfFile => {
                // Count the end mark as part of the log, because slaves have copied it. Without it this log would be
                // shorter than theirs, and could diverge.
                if self.scanner.position() <= self.scan.max_end {
                    self.end = self.scanner.position();
                }
                Ok(ReadOutcome::Continue)
            }
            Step::Record(record) => {
                if is_stale(&record, &self.queues, self.last_store_timestamp) {
                    self.scanner.seek(at);
                    return Ok(ReadOutcome::NoRecord(
                        "a stale record, older than the one before it".into(),
                    ));
                }
                if at + record.size() as i64 > self.scan.max_end {
                    self.scanner.seek(at);
                    return Ok(ReadOutcome::NoRecord(DIVERGED_REASON.into()));
                }
                if self.scan.has_torn_topic(&record) {
                    let end = at + record.size() as i64;
                    let reason = "the end of its topic was never written".into();
                    return Ok(ReadOutcome::Suspect(Suspect::without_record(
                        at, end, reason,
                    )));
                }
                self.derived.see(&record)?;
                let is_topic_deleted = self.derived.is_deleted(&record);
                let should_dispatch = at >= self.dispatch_from;
                if !should_dispatch
                    && !is_topic_deleted
                    && is_missing_in_queues(&self.consume_queue_ends, &record)
                {
                    return Ok(ReadOutcome::MissingInQueues);
                }
                confirm_holes(
                    &mut self.suspects,
                    &mut self.damaged,
                    &mut self.queues,
                    should_dispatch,
                    &mut *self.derived,
                )?;
                if should_dispatch && !is_topic_deleted {
                    self.derived
                        .accept(&DispatchRecord::of(&record, self.scan.delay_levels))?;
                }
                if !is_topic_deleted {
                    self.queues.advance_past(&record);
                }
                self.last_store_timestamp = record.store_timestamp();
                self.end = at + record.size() as i64;
                self.records += 1;
                Ok(ReadOutcome::Continue)
            }
            Step::Damaged {
                size,
                record,
                reason,
            } => {
                let mut suspect = Suspect::without_record(at, at + size as i64, reason);
                suspect.range.record = record.as_ref().map(DamagedRecord::of);
                suspect.bytes = self.scanner.peek(at, size)?.to_vec();
                Ok(ReadOutcome::Suspect(suspect))
            }
            Step::Nothing { reason, size } => {
                let stated_end = size.map(|size| at + size as i64);
                Ok(match self.end_despite_damaged_head(at)?.or(stated_end) {
                    Some(end) => ReadOutcome::Suspect(Suspect::without_record(at, end, reason)),
                    None => ReadOutcome::NoRecord(reason),
                })
            }
        }
    }
}

/// Whether the record is older than the one before it, and also repeats an offset that its queue has already used.
fn is_stale(record: &RecordRef<'_>, queues: &QueueOffsets, last_store_timestamp: i64) -> bool {
    let next_offset = queues.get(record.topic(), record.queue_id()).unwrap_or(0);
    record.store_timestamp() < last_store_timestamp
        && has_queue_offset(record.sys_flag())
        && record.queue_offset() < next_offset
}

fn is_missing_in_queues(consume_queue_ends: &QueueOffsets, record: &RecordRef<'_>) -> bool {
    has_queue_offset(record.sys_flag())
        && consume_queue_ends
            .get(record.topic(), record.queue_id())
            .unwrap_or(0)
            <= record.queue_offset()
}
