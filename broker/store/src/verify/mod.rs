//! Read-only access to a broker's store, for offline tools. A broker must not have the store open, unless the caller
//! allows it. A *finding* is one problem that verification reports.
//!
//! [`StoreReader::open`] needs no configuration. [`StoreReader::for_each_record`] visits every intact record.
//! [`StoreReader::verify`] checks every record of the log, compares queues and index with it, and reports what a
//! broker's next recovery would truncate, mark as damaged or rebuild.
//!
//! Nothing is written: files are opened for reading only, and the `lock` file is only queried.

mod files;
mod index;
mod queues;
mod report;

use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use minimq_protocol::message::RecordRef;

use self::files::Layout;
pub use self::files::StoreSizes;
use self::index::IndexCheck;
use self::queues::QueueCheck;
pub use self::report::{Finding, Findings, VerifyReport};
use crate::checkpoint::{CheckpointContent, CheckpointFile};
use crate::commit_log::file::LogFile;
use crate::config::StoreConfig;
use crate::consume_queue::{Deletions, QueueIdsByTopic};
use crate::damage::files::{DAMAGED, parse_damaged};
use crate::damage::list::{DamageState, DamagedPart};
use crate::damage::{DamageList, DamagedRange};
use crate::delay_level::DelayLevels;
use crate::dispatch_record::DispatchRecord;
use crate::epochs::EpochsContent;
use crate::error::StoreError;
use crate::io::{Disk, RealDisk, is_in_use};
use crate::log_store::unfinished_restore::refuse_unfinished_restore;
use crate::offset::{PhysicalOffset, QueueOffset};
use crate::recovery::scan::Scan;
use crate::recovery::tail::TailRule;
use crate::recovery::{Derived, RecordPlace, RecoveryProgress, RecoveryReport};

/// Receives a record and returns whether to continue.
pub type Visit<'a> = dyn FnMut(&RecordRef<'_>) -> ControlFlow<()> + 'a;

type RecordObserver<'a> = dyn FnMut(&RecordRef<'_>) + 'a;

/// Options for reading a store, including settings that cannot be inferred from its files.
#[derive(Clone, Debug)]
pub struct ReaderOptions {
    /// Read the store even if a broker has it open. The end of the log then changes during the read, and may be
    /// reported as damaged.
    pub while_running: bool,
    /// Folders of the commit log (`storePathCommitLog` and read-only ones); `commitlog` under the root if empty.
    pub commit_log_folders: Vec<PathBuf>,
    /// Known sizes. Those that are `None` are determined from the files.
    pub sizes: StoreSizes,
    /// The broker's `messageDelayLevel`. Used only to show a delayed message's expected delivery time in a finding.
    /// Queue entries that were written with other delay levels are accepted.
    pub message_delay_level: String,
    /// Maximum number of findings that are kept. All are counted.
    pub most_findings: usize,
}

impl Default for ReaderOptions {
    fn default() -> Self {
        Self {
            while_running: false,
            commit_log_folders: Vec::new(),
            sizes: StoreSizes::default(),
            message_delay_level: StoreConfig::new("").message_delay_level,
            most_findings: 1_000,
        }
    }
}

/// A store on disk, opened for reading.
#[derive(Debug)]
pub struct StoreReader {
    root: PathBuf,
    layout: Layout,
    delay_levels: DelayLevels,
    checkpoint: CheckpointContent,
    /// The range at the start of the log whose files are missing, although retention has not deleted them.
    lost_start: Option<Range<i64>>,
    /// False if the store's last broker has crashed.
    clean: bool,
    max_findings: usize,
}

impl StoreReader {
    /// Finds the files of a store.
    ///
    /// # Errors
    /// [`StoreError::Locked`] if a broker has the store open. Other errors if there is no store, or if its files
    /// contradict each other.
    pub fn open(root: &Path, options: &ReaderOptions) -> Result<Self, StoreError> {
        if !root.is_dir() {
            let missing = std::io::ErrorKind::NotFound.into();
            return Err(StoreError::io(root, "open the store", missing));
        }
        let lock = root.join("lock");
        let in_use = is_in_use(&lock).map_err(|e| StoreError::io(&lock, "look at", e))?;
        if in_use && !options.while_running {
            return Err(StoreError::Locked { path: lock });
        }
        let layout = Layout::of(root, options)?;
        // A running broker updates the checkpoint before it deletes a file. Read the checkpoint after listing the
        // files, so that a file just deleted by retention does not look lost.
        let checkpoint =
            CheckpointFile::parse(&std::fs::read(root.join("checkpoint")).unwrap_or_default());
        Ok(Self {
            lost_start: layout
                .log
                .first()
                .and_then(|first| checkpoint.lost_prefix(first.base)),
            layout,
            delay_levels: DelayLevels::parse_setting(&options.message_delay_level)?,
            checkpoint: checkpoint.content,
            // The `abort` file exists while a broker runs, so it indicates a crash only if the store is not in use.
            clean: in_use || !root.join("abort").exists(),
            root: root.to_owned(),
            max_findings: options.most_findings,
        })
    }

    #[must_use]
    pub fn sizes(&self) -> &StoreSizes {
        &self.layout.sizes
    }

    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.clean
    }

    #[must_use]
    pub fn checkpoint(&self) -> CheckpointContent {
        self.checkpoint
    }

    /// Path, start and end offset of each file of the commit log.
    #[must_use]
    pub fn log_files(&self) -> Vec<(PathBuf, PhysicalOffset, PhysicalOffset)> {
        let describe = |file: &Arc<LogFile>| {
            (
                file.path.clone(),
                PhysicalOffset(file.base),
                PhysicalOffset(file.end()),
            )
        };
        self.layout.log.iter().map(describe).collect()
    }

    /// Calls `visit` for every intact record of the log in order. Returns a report of what is damaged or would be
    /// truncated, or `None` if `visit` stopped the scan.
    ///
    /// # Errors
    /// When files cannot be read.
    pub fn for_each_record(
        &self,
        mut visit: impl FnMut(&RecordRef<'_>) -> ControlFlow<()>,
        progress: &mut dyn FnMut(RecoveryProgress),
    ) -> Result<Option<RecoveryReport>, StoreError> {
        let mut queues = QueueCheck::new(&self.layout, self.log_min())?;
        let mut verifier = Verifier {
            visit: Some(&mut visit),
            observe: None,
            deletions: Deletions::default(),
            delay_levels: &self.delay_levels,
            queues: &mut queues,
            index: None,
            findings: Findings::new(0),
            stopped: false,
        };
        match self.scan(&mut verifier, progress) {
            Err(_) if verifier.stopped => Ok(None),
            result => result.map(Some),
        }
    }

    /// Checks log, queues and index.
    ///
    /// # Errors
    /// When files cannot be read.
    pub fn verify(
        &self,
        progress: &mut dyn FnMut(RecoveryProgress),
    ) -> Result<VerifyReport, StoreError> {
        self.check(progress, &mut |_| {})
    }

    fn check(
        &self,
        progress: &mut dyn FnMut(RecoveryProgress),
        observe: &mut dyn FnMut(&RecordRef<'_>),
    ) -> Result<VerifyReport, StoreError> {
        let log_min = self.log_min();
        let mut queues = QueueCheck::new(&self.layout, log_min)?;
        let mut index = IndexCheck::new(&self.layout, log_min, self.clean)?;
        let mut verifier = Verifier {
            visit: None,
            observe: Some(&mut |record| observe(record)),
            deletions: self.deletions(&queues),
            delay_levels: &self.delay_levels,
            queues: &mut queues,
            index: Some(&mut index),
            findings: Findings::new(self.max_findings),
            stopped: false,
        };
        // After a crash, recovery rewrites queues and index from the checkpoint on, so findings in that part of the log
        // are harmless. The exception is a checkpoint that points into a missing file, which no crash explains.
        let files_end = self.layout.log.last().map_or(0, |file| file.end());
        let has_all_files = self
            .checkpoint
            .flushed_offset
            .is_none_or(|flushed| flushed <= files_end);
        verifier.findings.rebuilt_from = (!self.clean && has_all_files)
            .then(|| self.checkpoint.dispatched_offset.unwrap_or(log_min));
        for (path, len, expected) in &self.layout.short_files {
            verifier.findings.add(Finding::ShortFile {
                path: path.clone(),
                len: *len,
                expected: *expected,
            });
        }
        let log = self.scan(&mut verifier, progress)?;
        let mut findings = verifier.findings;
        findings.rebuilt_from = findings.rebuilt_from.map(|from| from.min(log.end.get()));
        if let Some(lost) = self.lost_start.clone() {
            let reason = "the oldest files are gone, but retention has not deleted them";
            findings.add(Finding::Damaged(DamagedRange::without_record(lost, reason)));
        }
        for range in &log.damaged {
            findings.add(Finding::Damaged(range.clone()));
        }
        if let Some(cut) = &log.cut {
            findings.add(Finding::Cut(cut.clone()));
        }
        queues.finish(&mut findings)?;
        index.finish(&mut findings)?;
        Ok(VerifyReport {
            sizes: self.layout.sizes,
            clean: self.clean,
            checkpoint: self.checkpoint,
            log_min: PhysicalOffset(log_min),
            log,
            queues: queues.counts(),
            index: index.counts(),
            findings,
        })
    }

    /// Finds the deleted topics, as the broker's next start would. Their records are expected to have no queue entries.
    fn deletions(&self, queues: &QueueCheck) -> Deletions {
        let (flushed, dispatched) = (
            self.checkpoint.flushed_offset,
            self.checkpoint.dispatched_offset,
        );
        let queue_list = std::fs::read(self.root.join("queues"));
        // If the checkpoint has both offsets, mini-MQ ran last, and has listed its deletions in the queue list.
        // Otherwise RocketMQ ran last, which leaves an empty consume queue folder for a deleted topic.
        match (flushed.and(dispatched), queue_list) {
            (Some(_), Ok(list)) => {
                let mut on_disk = QueueIdsByTopic::new();
                for (topic, queue_id) in self.layout.queues.keys() {
                    let ids = on_disk.entry(topic.as_str().into()).or_default();
                    ids.insert(*queue_id);
                }
                Deletions::read(&String::from_utf8_lossy(&list), &self.checkpoint, on_disk)
            }
            (None, _) if self.clean => {
                let empty = self.layout.topics_without_queues(&self.root);
                Deletions::by_empty_folders(empty, queues.largest_end())
            }
            _ => Deletions::default(),
        }
    }

    pub fn obstacles_to_start(&self) -> Vec<StoreError> {
        let (disk, root): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), &self.root);
        let errors = [
            refuse_unfinished_restore(&*disk, root).err(),
            EpochsContent::read(&*disk, root).err(),
            DamageList::load(&disk, root).err(),
        ];
        errors.into_iter().flatten().collect()
    }

    fn log_min(&self) -> i64 {
        self.layout.log.first().map_or(0, |file| file.base)
    }

    /// Uses the same scan as a broker's recovery, so that both agree on what is damaged.
    fn scan(
        &self,
        verifier: &mut Verifier<'_>,
        progress: &mut dyn FnMut(RecoveryProgress),
    ) -> Result<RecoveryReport, StoreError> {
        let mut config = StoreConfig::new(&self.root);
        if let Some(file_size) = self.layout.sizes.commit_log_file {
            config.mapped_file_size_commit_log = file_size;
        }
        let scan = Scan {
            config: &config,
            files: Arc::clone(&self.layout.log),
            checkpoint: self.checkpoint,
            clean: self.clean,
            delay_levels: &self.delay_levels,
            max_end: i64::MAX,
            // If the checkpoint has no flushed offset, RocketMQ has used the store last, so the list of damaged ranges
            // may be outdated.
            known_damage: match self.checkpoint.flushed_offset {
                Some(_) => {
                    let bytes = std::fs::read(self.root.join(DAMAGED)).unwrap_or_default();
                    let ranges = parse_damaged(&String::from_utf8_lossy(&bytes));
                    let given_up = |range| DamagedPart {
                        range,
                        state: DamageState::GivenUp,
                    };
                    ranges.into_iter().map(given_up).collect()
                }
                None => Vec::new(),
            },
            // Under this rule, any damage before an intact record is reported, even where a broker's recovery would
            // take it for a torn tail and truncate the log.
            tail: TailRule::UNKNOWN,
            before_rewind: &|_| Ok(()),
        };
        Ok(scan.run(verifier, progress)?.report)
    }
}

/// As [`StoreReader::verify`], and calls `observe` with every record that was written completely, in log order.
///
/// # Errors
/// When files cannot be read.
pub fn verify_and_show(
    reader: &StoreReader,
    progress: &mut dyn FnMut(RecoveryProgress),
    observe: &mut dyn FnMut(&RecordRef<'_>),
) -> Result<VerifyReport, StoreError> {
    reader.check(progress, observe)
}

/// Receives the records of the recovery scan, and writes nothing.
///
/// It has two modes:
///
/// - For `for_each_record`, `visit` is set. `see` passes each record to it, and nothing is compared.
/// - For `verify`, `visit` is `None`. `accept` compares queues and index with the record, except for the records of
///   deleted topics, which `see` compares.
struct Verifier<'a> {
    visit: Option<&'a mut Visit<'a>>,
    /// The callback of `verify_and_show`. Unlike `visit`, it also gets damaged records that were once written
    /// completely, and it cannot stop the scan.
    observe: Option<&'a mut RecordObserver<'a>>,
    deletions: Deletions,
    delay_levels: &'a DelayLevels,
    queues: &'a mut QueueCheck,
    index: Option<&'a mut IndexCheck>,
    findings: Findings,
    stopped: bool,
}

impl Verifier<'_> {
    fn check_index(&mut self, record: &DispatchRecord<'_>) -> Result<(), StoreError> {
        match &mut self.index {
            Some(index) => index.check_record(record, &mut self.findings),
            None => Ok(()),
        }
    }
}

impl Derived for Verifier<'_> {
    fn largest_end(&self) -> PhysicalOffset {
        PhysicalOffset(self.queues.largest_end())
    }

    fn needed_from(&mut self, log_min: PhysicalOffset) -> PhysicalOffset {
        // Claim that the queues lack everything, so that the scan passes on the whole log.
        log_min
    }

    fn rewind(&mut self, _from: PhysicalOffset) -> Result<(), StoreError> {
        Ok(())
    }

    fn record_starts(&self, range: Range<PhysicalOffset>) -> Result<Vec<RecordPlace>, StoreError> {
        self.queues.record_starts(&range)
    }

    fn see_damaged(&mut self, record: &RecordRef<'_>) {
        if let Some(observe) = &mut self.observe {
            observe(record);
        }
    }

    fn see(&mut self, record: &RecordRef<'_>) -> Result<(), StoreError> {
        if let Some(observe) = &mut self.observe {
            observe(record);
        }
        let Some(visit) = &mut self.visit else {
            // A record of a deleted topic should have no queue entry, but the index keeps its keys.
            if self.deletions.is_deleted(record) {
                let record = DispatchRecord::of(record, self.delay_levels);
                self.queues.check_deleted_record(&record)?;
                self.check_index(&record)?;
            }
            return Ok(());
        };
        if visit(record).is_break() {
            // Only an error can end the scan. `for_each_record` ignores this one, because `stopped` is set.
            self.stopped = true;
            return Err(StoreError::io(
                "",
                "go on",
                std::io::ErrorKind::Interrupted.into(),
            ));
        }
        Ok(())
    }

    fn is_deleted(&self, record: &RecordRef<'_>) -> bool {
        self.deletions.is_deleted(record)
    }

    fn accept(&mut self, record: &DispatchRecord<'_>) -> Result<(), StoreError> {
        if self.visit.is_some() {
            return Ok(());
        }
        if record.is_consumable() {
            self.queues.check_record(record, &mut self.findings)?;
        }
        self.check_index(record)
    }

    fn truncate(&mut self, _end: PhysicalOffset) -> Result<(), StoreError> {
        Ok(())
    }

    fn next_offsets(&self, _visit: &mut dyn FnMut(&str, i32, QueueOffset)) {}
}
