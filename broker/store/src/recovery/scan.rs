//! Scans the log after a stop and finds its end.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use minimq_protocol::message::{
    BLANK_LEN, MAGIC_AT, MAGIC_BLANK, MAGIC_V1, MAGIC_V2, MIN_RECORD_LEN, PHYSICAL_OFFSET_AT,
    RecordRef, SEAL_LEN, TOTAL_SIZE_AT, VerifyBody,
};
use minimq_protocol::properties::PAIR_SEPARATOR;

use super::tail::{Tail, Torn};
use super::{Cut, Derived, RecoveryProgress, RecoveryReport};
use crate::append::queue_offsets::{QueueOffsets, has_number};
use crate::checkpoint::CheckpointContent;
use crate::commit_log::file::LogFile;
use crate::commit_log::scanner::{LogScanner, MOST_BESIDE_BODY, Step, fault_of, read_i32};
use crate::config::StoreConfig;
use crate::damage::{DamagedRange, DamagedRecord, SECTOR};
use crate::delay_level::DelayLevels;
use crate::dispatch_record::DispatchRecord;
use crate::error::StoreError;
use crate::offset::PhysicalOffset;
use crate::repair::sound::Search;

/// The last files of the log, which are always scanned.
const LAST_FILES: usize = 3;
/// RocketMQ subtracts this margin from the checkpoint's times, ms.
const CHECKPOINT_MARGIN_MS: i64 = 3_000;
/// Progress is reported once per this many bytes.
const PROGRESS_BYTES: i64 = 16 << 20;
/// Bytes after the end that are searched to find out whether something was cut.
const CUT_LOOK: i64 = 4 << 20;
const SEAL_NAME: &[u8] = b"__CRC32#";
/// Why a log ends at [`Scan::end_at_most`].
const CUT_HERE: &str = "from here on it differs from its master's log";

/// Result of the scan.
pub(crate) struct Scanned {
    pub(crate) report: RecoveryReport,
    /// Next queue offsets according to the records.
    pub(crate) queues: QueueOffsets,
    /// Store time of the last whole record.
    pub(crate) last_store_timestamp: i64,
    /// Records from here on were passed to [`Derived::accept`].
    pub(crate) dispatched_from: i64,
    pub(crate) remains: Remains,
}

/// What lies behind the end of the log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Remains {
    /// Whether it begins with damage that the crash explains.
    pub(crate) is_tail: bool,
    /// The end of its last record that was written completely, if it has one.
    pub(crate) records_end: Option<i64>,
}

/// Input of the scan.
pub(crate) struct Scan<'a> {
    pub(crate) config: &'a StoreConfig,
    pub(crate) files: Arc<Vec<Arc<LogFile>>>,
    pub(crate) checkpoint: CheckpointContent,
    pub(crate) clean: bool,
    pub(crate) tail: Tail,
    pub(crate) delay_levels: &'a DelayLevels,
    /// Damage that was found by earlier scans.
    pub(crate) known_damage: Vec<DamagedRange>,
    /// The log ends here at the latest, even if valid records follow.
    pub(crate) end_at_most: i64,
    /// Called before queue entries are written again for records from an offset on.
    pub(crate) before_rewind: &'a dyn Fn(i64) -> Result<(), StoreError>,
}

/// A part that is probably damaged. It is reported once a whole record follows it.
#[derive(Clone)]
struct Suspect {
    range: DamagedRange,
    /// The record, if its lengths are valid.
    bytes: Vec<u8>,
}

impl Suspect {
    /// Whether it is a record whose last byte was written.
    fn is_complete(&self) -> bool {
        self.bytes.last().is_some_and(|byte| *byte != 0)
    }

    /// Damage without a readable record.
    fn without_record(from: i64, to: i64, reason: String) -> Self {
        Self {
            range: DamagedRange::without_record(from..to, reason),
            bytes: Vec::new(),
        }
    }
}

impl Scan<'_> {
    /// Scans the log and passes its records to `derived`.
    pub(crate) fn run(
        &self,
        derived: &mut dyn Derived,
        progress: &mut dyn FnMut(RecoveryProgress),
    ) -> Result<Scanned, StoreError> {
        let begun = Instant::now();
        let Some(min) = self.files.first().map(|file| file.base) else {
            return Ok(Scanned {
                report: RecoveryReport {
                    clean: self.clean,
                    ..RecoveryReport::default()
                },
                queues: QueueOffsets::default(),
                last_store_timestamp: 0,
                dispatched_from: 0,
                remains: Remains::default(),
            });
        };
        let needed = derived.needed_from(PhysicalOffset(min)).get().max(min);
        let durable = self.durable(derived);
        match self.pass(needed, durable, derived, progress, begun)? {
            Some(scanned) => Ok(scanned),
            // For example, because the folder of a queue was lost.
            None => {
                tracing::warn!("consume queues lack records of the log: all of them are rebuilt");
                self.pass(min, durable, derived, progress, begun)?
                    .map_or_else(|| unreachable_pass(self), Ok)
            }
        }
    }

    /// Scans the whole log and passes all records to `derived`. `durable` is the durable offset that was found before.
    pub(crate) fn run_all(
        &self,
        durable: i64,
        derived: &mut dyn Derived,
        progress: &mut dyn FnMut(RecoveryProgress),
    ) -> Result<Scanned, StoreError> {
        let min = self.files.first().map_or(0, |file| file.base);
        self.pass(min, durable, derived, progress, Instant::now())?
            .map_or_else(|| unreachable_pass(self), Ok)
    }

    /// Whether queues end before the records in `seen`. This happens if an entry was dropped because it pointed beyond
    /// the log's end, although its record existed.
    pub(crate) fn lacks_records(&self, seen: &QueueOffsets, derived: &dyn Derived) -> bool {
        let mut known = QueueOffsets::default();
        derived.next_offsets(&mut |topic, queue_id, next| known.raise(topic, queue_id, next.get()));
        seen.iter()
            .any(|(topic, queue_id, next)| next > known.get(topic, queue_id).unwrap_or(0))
    }

    /// Scans the log once and passes records from `needed` on to `derived`. Returns `None` if it lacks earlier ones
    /// too.
    fn pass(
        &self,
        needed: i64,
        durable: i64,
        derived: &mut dyn Derived,
        progress: &mut dyn FnMut(RecoveryProgress),
        begun: Instant,
    ) -> Result<Option<Scanned>, StoreError> {
        let start = self.start(needed);
        let dispatch_from = if self.clean {
            needed
        } else {
            start.min(needed)
        };
        (self.before_rewind)(dispatch_from)?;
        derived.rewind(PhysicalOffset(dispatch_from))?;
        let mut known = QueueOffsets::default();
        derived.next_offsets(&mut |topic, queue_id, next| known.raise(topic, queue_id, next.get()));
        let verify = if self.config.check_crc_on_recover {
            VerifyBody::Crc
        } else {
            VerifyBody::Skip
        };
        let mut pass = Pass {
            scan: self,
            derived,
            scanner: LogScanner::over_files(Arc::clone(&self.files), start, verify),
            search: Search::new(&self.files),
            end_of_files: self.files.last().map_or(0, |file| file.end()),
            dispatch_from,
            durable,
            known,
            queues: QueueOffsets::default(),
            suspects: Vec::new(),
            damaged: self.gaps_below(start),
            records: 0,
            last_store_timestamp: 0,
            end: start,
            reported: start,
            has_met_tail: false,
        };
        let Some(reason) = pass.walk(start, progress, begun)? else {
            return Ok(None);
        };
        let end = pass
            .suspects
            .first()
            .map_or(pass.end, |suspect| suspect.range.from.get());
        let anything_behind = !pass.suspects.is_empty() || pass.anything_at(end)?;
        let remains = Remains {
            is_tail: pass.has_met_tail,
            records_end: match anything_behind && reason != CUT_HERE {
                true => pass.end_of_complete_records(end)?,
                false => None,
            },
        };
        let cut = anything_behind.then(|| Cut {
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
            elapsed: begun.elapsed(),
        });
        Ok(Some(Scanned {
            report: RecoveryReport {
                clean: self.clean,
                scanned_from: PhysicalOffset(start),
                end: PhysicalOffset(end),
                durable: PhysicalOffset(durable),
                records: pass.records,
                damaged: pass.damaged,
                cut,
                elapsed: begun.elapsed(),
                ..RecoveryReport::default()
            },
            queues: pass.queues,
            last_store_timestamp: pass.last_store_timestamp,
            dispatched_from: dispatch_from,
            remains,
        }))
    }

    /// Offset of the file at which the scan starts.
    fn start(&self, needed: i64) -> i64 {
        // Files that were created in advance and are still empty do not count.
        let used = |file: &Arc<LogFile>| self.first_store_timestamp(file).is_some();
        let last = self.files.iter().rposition(used).unwrap_or(0);
        let first = (last + 1).saturating_sub(LAST_FILES);
        let mut start = self
            .files
            .get(first)
            .map_or(0, |file| file.base)
            .min(self.file_start(needed.min(self.end_at_most - 1)));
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

    /// The range without records around `at` that an earlier scan found. Whole records in it are ignored, because their
    /// numbers have been given to other messages since.
    fn range_without_records(&self, at: i64, end_of_files: i64) -> Option<&DamagedRange> {
        self.known_damage.iter().find(|range| {
            range.record.is_none()
                && range.from.get() <= at
                && at < range.to.get()
                && range.to.get() < end_of_files
        })
    }

    /// A record without a seal and without properties looks whole if a power cut has taken only its last bytes.
    fn has_torn_topic(&self, record: &RecordRef<'_>) -> bool {
        let is_unflushed = |flushed| record.physical_offset() + record.size() as i64 > flushed;
        !self.clean
            && self.checkpoint.flushed_offset.is_some_and(is_unflushed)
            && record.topic().ends_with('\0')
            && record.properties().as_bytes().is_empty()
    }

    /// Missing files before the start of the scan.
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

    /// RocketMQ's rule: the last file whose first record was stored before log and queues were last on disk.
    fn start_by_time(&self) -> i64 {
        let times = self
            .checkpoint
            .physic_timestamp
            .min(self.checkpoint.logics_timestamp);
        let mut safe = (times - CHECKPOINT_MARGIN_MS).max(0);
        if self.config.message_index_enable && self.config.message_index_safe {
            safe = safe.min(self.checkpoint.index_timestamp);
        }
        let begins_before = |file: &&Arc<LogFile>| {
            self.first_store_timestamp(file)
                .is_some_and(|stored| stored != 0 && stored <= safe)
        };
        self.files
            .iter()
            .rev()
            .find(begins_before)
            .or(self.files.first())
            .map_or(0, |file| file.base)
    }

    /// Store time of the first record of a file, if the record is whole.
    fn first_store_timestamp(&self, file: &LogFile) -> Option<i64> {
        let mut scanner =
            LogScanner::over_files(Arc::clone(&self.files), file.base, VerifyBody::Crc);
        match scanner.step(file.end()) {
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

    /// The durable offset; see the module `recovery`.
    fn durable(&self, derived: &dyn Derived) -> i64 {
        let flushed = self.checkpoint.flushed_offset.unwrap_or(0);
        let begun = self
            .files
            .iter()
            .rev()
            .find(|file| self.first_store_timestamp(file).is_some());
        flushed
            .max(derived.largest_end().get())
            .max(begun.map_or(0, |file| file.base))
            .min(self.end_at_most)
    }
}

/// A scan from the start of the log cannot lack earlier records.
fn unreachable_pass(scan: &Scan<'_>) -> Result<Scanned, StoreError> {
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

struct Pass<'a, 'd> {
    scan: &'a Scan<'a>,
    derived: &'d mut dyn Derived,
    scanner: LogScanner,
    search: Search,
    end_of_files: i64,
    dispatch_from: i64,
    durable: i64,
    /// Next offsets according to the queues, before this pass.
    known: QueueOffsets,
    /// Next offsets according to the records read.
    queues: QueueOffsets,
    suspects: Vec<Suspect>,
    damaged: Vec<DamagedRange>,
    records: u64,
    last_store_timestamp: i64,
    /// End of the last whole record, or of its file if an end mark follows.
    end: i64,
    reported: i64,
    has_met_tail: bool,
}

/// Result of reading one place.
enum Next {
    Go,
    /// The queues lack a record.
    Lacking,
    /// There is no record here. Contains the reason.
    Broken(String),
    /// A damaged record with a valid head.
    Suspect(Suspect),
}

impl Pass<'_, '_> {
    /// Scans to the end of the log and returns why it ends there; `None` if queues lack records before `dispatch_from`.
    fn walk(
        &mut self,
        start: i64,
        progress: &mut dyn FnMut(RecoveryProgress),
        begun: Instant,
    ) -> Result<Option<String>, StoreError> {
        loop {
            let at = self.scanner.position();
            if at >= self.scan.end_at_most {
                return Ok(Some(CUT_HERE.into()));
            }
            if let Some(range) = self.scan.range_without_records(at, self.end_of_files) {
                // A range that starts before the scan is already in the list.
                if range.from.get() >= start {
                    let (to, reason) = (range.to.get(), range.reason.clone());
                    self.suspects.push(Suspect::without_record(at, to, reason));
                }
                self.scanner.seek(range.to.get());
                continue;
            }
            if at - self.reported >= PROGRESS_BYTES {
                self.reported = at;
                progress(RecoveryProgress {
                    scanned: (at - start) as u64,
                    total: (self.end_of_files - start) as u64,
                    records: self.records,
                    elapsed: begun.elapsed(),
                });
            }
            match self.look()? {
                Next::Go if self.scanner.position() == at => {
                    let missing =
                        Suspect::without_record(at, at, "a file of the log is missing".into());
                    if self.begins_tail(&missing)? || !self.search_on(missing)? {
                        return Ok(Some("end of the last file".into()));
                    }
                }
                Next::Go => {}
                Next::Lacking => return Ok(None),
                Next::Suspect(suspect) => {
                    let reason = suspect.range.reason.clone();
                    if self.begins_tail(&suspect)? || !self.pass_over(suspect.clone())? {
                        self.suspects.push(suspect);
                        return Ok(Some(reason));
                    }
                }
                Next::Broken(reason) => {
                    let damage = Suspect::without_record(at, at, reason.clone());
                    if self.begins_tail(&damage)? || !self.search_on(damage)? {
                        return Ok(Some(reason));
                    }
                }
            }
        }
    }

    /// Reads the record at the present position.
    fn look(&mut self) -> Result<Next, StoreError> {
        let at = self.scanner.position();
        match self.scanner.step(self.end_of_files)? {
            Step::CaughtUp => Ok(Next::Go),
            Step::EndOfFile => {
                // Slaves have copied the end mark. Without it this log would be shorter than theirs, and could continue
                // in another way.
                if self.scanner.position() <= self.scan.end_at_most {
                    self.end = self.scanner.position();
                }
                Ok(Next::Go)
            }
            Step::Record(record) => {
                if is_stale(&record, &self.queues, self.last_store_timestamp) {
                    self.scanner.seek(at);
                    return Ok(Next::Broken(
                        "a stale record, older than the one before it".into(),
                    ));
                }
                if at + record.size() as i64 > self.scan.end_at_most {
                    self.scanner.seek(at);
                    return Ok(Next::Broken(CUT_HERE.into()));
                }
                if self.scan.has_torn_topic(&record) {
                    let end = at + record.size() as i64;
                    let reason = "the end of its topic was never written".into();
                    return Ok(Next::Suspect(Suspect::without_record(at, end, reason)));
                }
                self.derived.see(&record)?;
                let deleted = self.derived.is_deleted(&record);
                let dispatch = at >= self.dispatch_from;
                if !dispatch && !deleted && lacks(&self.known, &record) {
                    return Ok(Next::Lacking);
                }
                confirm(
                    &mut self.suspects,
                    &mut self.damaged,
                    &mut self.queues,
                    dispatch,
                    &mut *self.derived,
                )?;
                if dispatch && !deleted {
                    self.derived
                        .accept(&DispatchRecord::of(&record, self.scan.delay_levels))?;
                }
                if !deleted {
                    self.queues.count(&record);
                }
                self.last_store_timestamp = record.store_timestamp();
                self.end = at + record.size() as i64;
                self.records += 1;
                Ok(Next::Go)
            }
            Step::Damaged {
                size,
                record,
                reason,
            } => {
                let mut suspect = Suspect::without_record(at, at + size as i64, reason);
                suspect.range.record = record.as_ref().map(DamagedRecord::of);
                suspect.bytes = self.scanner.peek(at, size)?.to_vec();
                Ok(Next::Suspect(suspect))
            }
            Step::Nothing { reason, size } => {
                let stated_end = size.map(|size| at + size as i64);
                Ok(match self.end_despite_damaged_head(at)?.or(stated_end) {
                    Some(end) => Next::Suspect(Suspect::without_record(at, end, reason)),
                    None => Next::Broken(reason),
                })
            }
        }
    }

    /// The end of the record at `at`, if only its size is wrong, or if its size leads to another record.
    fn end_despite_damaged_head(&mut self, at: i64) -> Result<Option<i64>, StoreError> {
        let size = read_i32(self.scanner.peek(at, BLANK_LEN)?, TOTAL_SIZE_AT).unwrap_or(0);
        let magic = read_i32(self.scanner.peek(at, BLANK_LEN)?, MAGIC_AT);
        if matches!(magic, Some(MAGIC_V1 | MAGIC_V2))
            && let Some(end) = self.end_of_next_seal(at)?
        {
            let mut corrected = self.scanner.peek(at, (end - at) as usize)?.to_vec();
            corrected.splice(..size_of::<i32>(), ((end - at) as i32).to_be_bytes());
            if fault_of(&corrected, at).is_none() {
                return Ok(Some(end));
            }
        }
        let stated_end = at + i64::from(size);
        Ok((size > 0 && self.may_begin_at(stated_end, at)?).then_some(stated_end))
    }

    /// Whether the last crash explains this damage.
    fn begins_tail(&mut self, damage: &Suspect) -> Result<bool, StoreError> {
        let at = damage.range.from.get();
        let is_torn = match self.scan.tail.torn {
            Torn::LastWrite => false,
            Torn::AnyFrom(start) => at >= start,
            Torn::ZerosFrom(start) => at >= start && self.has_sector_of_zeros(damage)?,
        };
        // If other damage comes directly before, the log ends at that.
        self.has_met_tail = is_torn && self.suspects.is_empty();
        Ok(is_torn)
    }

    fn has_sector_of_zeros(&mut self, damage: &Suspect) -> Result<bool, StoreError> {
        let file_size = self.scan.config.mapped_file_size_commit_log as i64;
        let mut at = damage.range.from.get();
        let base = at - at % file_size;
        let to = damage.range.to.get().max(at + MIN_RECORD_LEN as i64);
        while at < to.min(base + file_size) {
            let len = SECTOR - (at - base) as usize % SECTOR;
            // A record begins with its size, whose first bytes are zero even if they were written.
            let is_in_right_size = len < size_of::<i32>() && !damage.bytes.is_empty();
            if !is_in_right_size && self.scanner.peek(at, len)?.iter().all(|byte| *byte == 0) {
                return Ok(true);
            }
            at += len as i64;
        }
        Ok(false)
    }

    /// Where the record at `at` ends, if its lengths do not tell. The seal is written last, so that record was complete.
    fn end_of_next_seal(&mut self, at: i64) -> Result<Option<i64>, StoreError> {
        let bytes = self
            .scanner
            .peek(at, self.scan.config.max_message_size + MOST_BESIDE_BODY)?;
        let len = memchr::memmem::find(bytes, SEAL_NAME).map(|start| start + SEAL_LEN);
        let is_complete = |len: &usize| bytes.get(len - 1) == Some(&PAIR_SEPARATOR);
        Ok(len.filter(is_complete).map(|len| at + len as i64))
    }

    /// Moves the scanner behind a damaged record that states its size. Returns false if the log ends at it.
    fn pass_over(&mut self, damage: Suspect) -> Result<bool, StoreError> {
        if let Ok(record) = RecordRef::parse_slice(&damage.bytes)
            && damage.is_complete()
        {
            self.derived.see_damaged(&record);
        }
        let Range { start, end } = damage.range.place();
        // If its lengths do not add up, its size may be wrong and still lead to a record.
        let is_size_doubtful = damage.bytes.is_empty() && start < self.durable;
        if is_size_doubtful || !self.may_begin_at(end, start)? {
            return self.search_on(damage);
        }
        self.scanner.seek(end);
        self.suspects.push(damage);
        Ok(true)
    }

    /// Whether a record or an end mark seems to start at `at`, in the file that contains `before`. Checks only its
    /// head.
    fn may_begin_at(&mut self, at: i64, before: i64) -> Result<bool, StoreError> {
        let file_end =
            self.scan.file_start(before) + self.scan.config.mapped_file_size_commit_log as i64;
        if at + BLANK_LEN as i64 > file_end {
            return Ok(false);
        }
        let head = self.scanner.peek(at, PHYSICAL_OFFSET_AT + 8)?;
        let word = |from: usize| {
            head.get(from..)
                .and_then(|rest| rest.first_chunk())
                .map(|word| i32::from_be_bytes(*word))
        };
        let own = head
            .get(PHYSICAL_OFFSET_AT..)
            .and_then(|rest| rest.first_chunk())
            .map(|own| i64::from_be_bytes(*own));
        Ok(match (word(TOTAL_SIZE_AT), word(MAGIC_AT)) {
            (Some(size), Some(MAGIC_BLANK)) => i64::from(size) == file_end - at,
            (Some(size), Some(MAGIC_V1 | MAGIC_V2)) => {
                own == Some(at) && size >= MIN_RECORD_LEN as i32 && at + i64::from(size) <= file_end
            }
            _ => false,
        })
    }

    /// After damage, moves the scanner to the next whole record. Returns false if the log ends here.
    fn search_on(&mut self, mut damage: Suspect) -> Result<bool, StoreError> {
        let at = damage.range.from.get();
        if at >= self.durable {
            return Ok(false);
        }
        let (queues, last_stored) = (&self.queues, self.last_store_timestamp);
        let is_current = |record: &RecordRef<'_>| !is_stale(record, queues, last_stored);
        let queued_in = |range| self.derived.record_starts(range);
        let Some(next) = self
            .search
            .end_of_hole(at, self.durable, is_current, queued_in)?
        else {
            return Ok(false);
        };
        damage.range.to = PhysicalOffset(next);
        self.suspects.push(damage);
        self.scanner.seek(next);
        Ok(true)
    }

    /// The end of the last record from the damage at `from` on that was written completely. An imitation in a body may count: it
    /// only causes a copy or an alarm.
    fn end_of_complete_records(&mut self, from: i64) -> Result<Option<i64>, StoreError> {
        let longest_gap = CUT_LOOK + self.scan.config.max_message_size as i64;
        let (queues, last_stored) = (&self.queues, self.last_store_timestamp);
        let is_current = |record: &RecordRef<'_>| !is_stale(record, queues, last_stored);
        let (mut at, mut end) = (from + 1, None);
        while let Some(record) = self.search.next_record(at..at + longest_gap, is_current)? {
            (at, end) = (record.end, Some(record.end));
        }
        if end.is_some() || self.has_met_tail {
            return Ok(end);
        }
        match self
            .suspects
            .first()
            .filter(|first| !first.bytes.is_empty())
        {
            Some(damaged) => Ok(damaged.is_complete().then_some(damaged.range.to.get())),
            None => self.end_of_next_seal(from),
        }
    }

    /// Whether there is anything but zeros after the end. Searches only a few megabytes.
    fn anything_at(&mut self, end: i64) -> Result<bool, StoreError> {
        let is_blank = |head: &[u8]| {
            head.get(MAGIC_AT..).and_then(|rest| rest.first_chunk())
                == Some(&MAGIC_BLANK.to_be_bytes())
        };
        // An end mark with nothing after it is no loss.
        if is_blank(self.scanner.peek(end, BLANK_LEN)?) {
            let next =
                self.scan.file_start(end) + self.scan.config.mapped_file_size_commit_log as i64;
            return Ok(self
                .scanner
                .peek(next, 1 << 16)?
                .iter()
                .any(|byte| *byte != 0));
        }
        let mut at = end;
        while at < end + CUT_LOOK {
            let bytes = self.scanner.peek(at, 1 << 16)?;
            if bytes.iter().any(|byte| *byte != 0) {
                return Ok(true);
            }
            if bytes.is_empty() {
                break;
            }
            at += bytes.len() as i64;
        }
        Ok(false)
    }
}

/// Called when a whole record was found: the damaged parts before it are in the middle of the log.
fn confirm(
    suspects: &mut Vec<Suspect>,
    damaged: &mut Vec<DamagedRange>,
    queues: &mut QueueOffsets,
    dispatch: bool,
    derived: &mut dyn Derived,
) -> Result<(), StoreError> {
    for suspect in suspects.drain(..) {
        tracing::error!(
            from = suspect.range.from.get(),
            to = suspect.range.to.get(),
            reason = %suspect.range.reason,
            "damaged part of the commit log: never served"
        );
        // For a deleted topic, not even the queue offset is kept.
        if suspect.range.record.is_some()
            && let Ok(record) = RecordRef::parse_slice(&suspect.bytes)
            && !derived.is_deleted(&record)
        {
            if dispatch {
                derived.accept(&DispatchRecord::damaged(&record))?;
            }
            queues.count(&record);
        }
        damaged.push(suspect.range);
    }
    Ok(())
}

/// Whether a record is a stale one; see the module `recovery`.
fn is_stale(record: &RecordRef<'_>, queues: &QueueOffsets, last_store_timestamp: i64) -> bool {
    let given = queues.get(record.topic(), record.queue_id()).unwrap_or(0);
    record.store_timestamp() < last_store_timestamp
        && has_number(record.sys_flag())
        && record.queue_offset() < given
}

/// Whether the queues lack a record that they should have had before this start.
fn lacks(known: &QueueOffsets, record: &RecordRef<'_>) -> bool {
    has_number(record.sys_flag())
        && known.get(record.topic(), record.queue_id()).unwrap_or(0) <= record.queue_offset()
}
