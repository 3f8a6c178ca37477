//! Opens the commit log of a store, in this order: take the lock; read the files `checkpoint`, `abort` (present after a
//! crash) and `epochs`; open the log files; recover; remove what follows the end of the log; sync; create `abort`;
//! start the threads.
//!
//! A running store dispatches only confirmed records, but recovery dispatches the others too. So the high watermark, at
//! which dispatch had stopped, is noted before the scan. A replicated store saves it in `epochs`, so that the
//! unconfirmed records stay hidden from consumers.

use std::any::Any;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::findings::{has_replicas, record_findings, record_lost_start};
use super::unfinished_restore::refuse_unfinished_restore;
use super::{LogStore, truncation};
use crate::append::Appender;
use crate::checkpoint::{Checkpoint, CheckpointContent, CheckpointFile};
use crate::clock::StoreClock;
use crate::commit_log::CommitLog;
use crate::commit_log::file::LogFile;
use crate::commit_log::folders::LogFolders;
use crate::commit_log::preallocator::Preallocator;
use crate::config::{FlushDiskType, StoreConfig, StoreRole};
use crate::counters::Counters;
use crate::damage::DamageList;
use crate::delay_level::DelayLevels;
use crate::epochs::{Beginning, Epochs, EpochsContent};
use crate::error::{Refusal, StoreError};
use crate::flush::Flusher;
use crate::gate::Gate;
use crate::io::Disk;
use crate::offset::PhysicalOffset;
use crate::recovery::last_run::{LastRun, StopKind, mark_running};
use crate::recovery::scan::{Scan, ScanResult};
use crate::recovery::tail::TailRule;
use crate::recovery::{Derived, RecoveryProgress, RecoveryReport};
use crate::region::RegionWriter;

/// The last file of the log, if it has room for messages.
type WritableFile = (Arc<LogFile>, RegionWriter);

/// The result of the recovery: a log whose end is known, with nothing after it in the last file.
struct Recovered {
    last_run: LastRun,
    scanned: ScanResult,
    files: Vec<Arc<LogFile>>,
    writable_file: Option<WritableFile>,
    damaged_ranges: DamageList,
    epochs: Epochs,
    /// The checkpoint as it was before this startup.
    checkpoint: CheckpointContent,
    /// The offset up to which the broker set had confirmed the log before this startup.
    confirmed: i64,
    /// Up to this log offset the queues had entries before this start, so consumers may have read the messages.
    high_watermark: PhysicalOffset,
}

pub(super) fn open(
    config: &StoreConfig,
    disk: Arc<dyn Disk>,
    clock: StoreClock,
    derived: &mut dyn Derived,
    progress: &mut dyn FnMut(RecoveryProgress),
) -> Result<LogStore, StoreError> {
    config.check()?;
    let delay_levels = DelayLevels::parse_setting(&config.message_delay_level)?;
    refuse_unfinished_restore(&*disk, &config.store_path_root_dir)?;
    let lock = lock(&*disk, &config.store_path_root_dir)?;
    let recovered = recover(config, &disk, &delay_levels, derived, progress)?;
    log_report(&recovered.scanned.report);
    start(config, disk, clock, lock, recovered)
}

pub(crate) fn lock(disk: &dyn Disk, root: &Path) -> Result<Box<dyn Any + Send + Sync>, StoreError> {
    disk.create_private_folder(root)
        .map_err(|error| StoreError::io(root, "create folder", error))?;
    let path = root.join("lock");
    disk.lock(&path).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => StoreError::Locked { path },
        _ => StoreError::io(&path, "lock", error),
    })
}

/// Finds the end of the log, and gives `derived` the records that it lacks. Truncates log and `derived` at that end.
fn recover(
    config: &StoreConfig,
    shared_disk: &Arc<dyn Disk>,
    delay_levels: &DelayLevels,
    derived: &mut dyn Derived,
    progress: &mut dyn FnMut(RecoveryProgress),
) -> Result<Recovered, StoreError> {
    let (disk, root) = (&**shared_disk, &config.store_path_root_dir);
    let folders = create_log_folders(disk, config)?;
    let last_run = LastRun::read(disk, config);
    let clean = last_run.stop == StopKind::Clean;
    let checkpoint_file = CheckpointFile::read(disk, root)?;
    let mut checkpoint = checkpoint_file.content;
    let sync_flush = config.flush_disk_type == FlushDiskType::SyncFlush;
    let epochs = Epochs::load(shared_disk, root, clean, sync_flush, &checkpoint)?;
    let file_size = config.mapped_file_size_commit_log as i64;
    let mut extended_files = Vec::new();
    let mut files = folders.load(shared_disk, file_size, &mut extended_files)?;

    // A slave may have scheduled a truncation (`cut`) to match its master. If nothing would remain, empty the store.
    let truncate_at = epochs.content().and_then(|content| content.cut);
    if let Some(truncate_at) = truncate_at
        && files
            .first()
            .is_none_or(|first| truncate_at.get() <= first.base)
    {
        truncation::wipe_store(disk, root, &files)?;
        files.clear();
        checkpoint = CheckpointContent::default();
    }
    // Treat a scheduled truncation like a crash, because an interrupted earlier attempt may have left the queues half
    // truncated.
    let clean = clean && truncate_at.is_none();
    if let Some(at) = truncate_at {
        derived.will_cut(at);
    }
    derived.load(clean, &checkpoint)?;
    let queues_end = derived.largest_end().get();
    let lost_start = files
        .first()
        .and_then(|first| checkpoint_file.lost_prefix(first.base));
    if truncate_at.is_none() {
        refuse_missing_log(config, &files, queues_end, lost_start.is_some())?;
    }
    if let Some(lost) = lost_start {
        // List the files again, because a replicated store recreates the lost ones with zeros, for a later repair.
        record_lost_start(disk, config, &epochs, lost)?;
        files = folders.load(shared_disk, file_size, &mut extended_files)?;
    }
    if let (StopKind::Kill | StopKind::Crash, Some(flushed)) =
        (last_run.stop, checkpoint.flushed_offset)
    {
        // The scan writes queue entries for records that may be only in the page cache. After a power cut, an entry
        // without its record would look like the loss of synced messages.
        sync_files_from(&files, flushed)?;
    }
    let files = Arc::new(files);
    let ever_dispatched = PhysicalOffset(checkpoint.entered_offset.unwrap_or(0));
    let high_watermark = derived.largest_end().max(ever_dispatched);
    let damaged_ranges = load_damage_list(shared_disk, root, &checkpoint)?;
    // The scan calls this before it rewrites the queue entries of the records from `from` on. A crash during the
    // rewrite could leave an old entry with new filter data in `consumequeue_ext`, or the reverse. Lowering the
    // checkpoint first makes the next recovery repeat the rewrite.
    let before_rewind = |from| checkpoint.lower_dispatched_offset(disk, root, from);
    let scan = Scan {
        config,
        files: Arc::clone(&files),
        checkpoint,
        clean,
        tail: TailRule::for_last_run(last_run, &checkpoint, queues_end, epochs.content().as_ref()),
        delay_levels,
        known_damage: damaged_ranges.parts(),
        max_end: truncate_at.map_or(i64::MAX, PhysicalOffset::get),
        before_rewind: &before_rewind,
    };
    let mut scanned = scan_log(&scan, &epochs, derived, progress)?;
    scanned.report.extended = extended_files;

    // Persist what is damaged or lost before truncation erases the evidence.
    record_findings(disk, &scan, &scanned, &damaged_ranges, &epochs)?;

    let end = scanned.report.end.get();
    let (files, writable_file) = truncate_files(disk, &files, end, &mut scanned.report)?;
    // A queue may have no record in the scanned part of the log, so also take the next offsets from the consume queues.
    derived.next_offsets(&mut |topic, queue_id, next| {
        scanned.queues.raise(topic, queue_id, next.get())
    });
    Ok(Recovered {
        last_run,
        scanned,
        files,
        writable_file,
        damaged_ranges,
        epochs,
        checkpoint,
        confirmed: checkpoint_file.confirmed,
        high_watermark,
    })
}

fn create_log_folders(disk: &dyn Disk, config: &StoreConfig) -> Result<LogFolders, StoreError> {
    let folders = LogFolders::from_config(config);
    for folder in folders.writable() {
        disk.create_private_folder(folder)
            .map_err(|error| StoreError::io(folder, "create folder", error))?;
    }
    Ok(folders)
}

fn load_damage_list(
    disk: &Arc<dyn Disk>,
    root: &Path,
    checkpoint: &CheckpointContent,
) -> Result<DamageList, StoreError> {
    let damaged_ranges = DamageList::load(disk, root)?;
    if checkpoint.flushed_offset.is_none() {
        // A checkpoint without this offset was last written by RocketMQ, which may have overwritten the listed damaged
        // ranges with new records. Forget the list.
        damaged_ranges.remove(&(0..i64::MAX));
    }
    Ok(damaged_ranges)
}

/// Fails if log files are missing and one of the log's folders is empty, as it is when its volume is not mounted.
/// Recovery would otherwise drop the queues, and restart their offsets at 0.
fn refuse_missing_log(
    config: &StoreConfig,
    files: &[Arc<LogFile>],
    queues_end: i64,
    lacks_start: bool,
) -> Result<(), StoreError> {
    let has_gap = files.windows(2).any(|pair| pair[0].end() < pair[1].base);
    let lacks_files =
        lacks_start || has_gap || queues_end > files.last().map_or(0, |file| file.end());
    let is_empty = |folder: &PathBuf| files.iter().all(|file| file.path.parent() != Some(folder));
    let mut folders = config
        .commit_log_paths()
        .into_iter()
        .chain(config.read_only_commit_log_store_paths.clone());
    match folders.find(is_empty).filter(|_| lacks_files) {
        Some(folder) => Err(StoreError::missing_log(&folder)),
        None => Ok(()),
    }
}

/// Scans the end of the log, or the whole log if the queues lack older records. Afterwards `derived` ends where the log
/// does.
fn scan_log(
    scan: &Scan<'_>,
    epochs: &Epochs,
    derived: &mut dyn Derived,
    progress: &mut dyn FnMut(RecoveryProgress),
) -> Result<ScanResult, StoreError> {
    let mut scanned = scan.run(derived, progress)?;
    // The log may have lost the record of a topic's deletion after the queues were deleted. The other replicas may
    // never have seen that record, so restore the queues. If replication brings the record back, it deletes the topic
    // again.
    if has_replicas(epochs) && derived.undo_deletions(scanned.report.end, &scan.checkpoint)? {
        tracing::warn!("the log has lost the deletion of a topic: rebuilding the topic's queues");
        scanned = scan.run_all(scanned.report.durable.get(), derived, progress)?;
    }
    derived.truncate(scanned.report.end)?;
    if scan.lacks_records(&scanned.queues, derived) {
        tracing::warn!("the consume queues lack records of the log: rebuilding all of them");
        scanned = scan.run_all(scanned.report.durable.get(), derived, progress)?;
        derived.truncate(scanned.report.end)?;
    }
    Ok(scanned)
}

/// Creates the appender, the preallocator and the flusher for the recovered log, and starts the threads.
fn start(
    config: &StoreConfig,
    disk: Arc<dyn Disk>,
    clock: StoreClock,
    lock: Box<dyn Any + Send + Sync>,
    recovered: Recovered,
) -> Result<LogStore, StoreError> {
    let root = config.store_path_root_dir.clone();
    let counters = Arc::<Counters>::default();
    let checkpoint = Arc::new(open_checkpoint(&*disk, &root, &recovered, &counters)?);
    let Recovered {
        last_run,
        scanned,
        files,
        writable_file,
        damaged_ranges,
        epochs,
        checkpoint: old_checkpoint,
        high_watermark,
        ..
    } = recovered;
    let end = scanned.report.end.get();
    let last_store_timestamp = match scanned.last_store_timestamp {
        // The scan found no record, so use the checkpoint's store time.
        0 => old_checkpoint.physic_timestamp,
        stored => stored,
    };
    let next_file_offset = match &writable_file {
        Some((file, _)) => Some(file.end()),
        // The log of an empty slave begins where its master's does, which is not known yet.
        None if config.role == StoreRole::Slave && files.is_empty() => None,
        None => Some(end),
    };
    let log = Arc::new(CommitLog::new(
        config,
        Arc::clone(&disk),
        files,
        end,
        last_store_timestamp,
        Arc::clone(&counters),
        Arc::clone(&checkpoint),
    ));
    let gate = Arc::new(new_gate(config));
    let preallocator = Arc::new(Preallocator::new(
        Arc::clone(&log),
        Arc::clone(&gate),
        config,
        next_file_offset,
    ));
    let flusher = Arc::new(Flusher::new(
        Arc::clone(&log),
        Arc::clone(&gate),
        Arc::clone(&checkpoint),
        config,
    ));
    let appender = Appender::new(
        Arc::clone(&log),
        Arc::clone(&preallocator),
        Arc::clone(&gate),
        clock,
        config.max_message_size,
        writable_file,
        scanned.queues,
    );
    mark_running(&*disk, config)?;
    let epochs_before_start = update_epochs(config, &epochs, &log, high_watermark)?;
    let (preallocator_threads, flusher_threads) = if disk.is_without_threads() {
        preallocator.run_inline();
        (Vec::new(), Vec::new())
    } else {
        (preallocator.start()?, flusher.start()?)
    };
    Ok(LogStore {
        disk,
        root,
        log,
        appender,
        preallocator,
        flusher,
        gate,
        checkpoint,
        damage: Arc::new(damaged_ranges),
        epochs,
        epochs_before_start,
        counters,
        last_run,
        report: scanned.report,
        next_file_timeout: Duration::from_millis(config.next_file_timeout_ms),
        preallocator_threads: Mutex::new(preallocator_threads),
        has_panicked: false.into(),
        threads: Mutex::new(flusher_threads),
        folder_lock: Mutex::new(Some(lock)),
    })
}

/// Records this start in the file `epochs`, which only a replicated store has. Returns the file's previous content.
///
/// - A slave that has not truncated its log saves only the high watermark. On a full disk it starts anyway, and the
///   value is saved when the file is next written.
/// - A master, or a slave after a truncation, has more to save, and does not start if the write fails.
fn update_epochs(
    config: &StoreConfig,
    epochs: &Epochs,
    log: &CommitLog,
    high_watermark: PhysicalOffset,
) -> Result<Option<EpochsContent>, StoreError> {
    let Some(before) = epochs.content() else {
        return Ok(None);
    };
    if config.role == StoreRole::Slave && before.cut.is_none() {
        epochs.record_high_watermark(high_watermark, log.max_offset())?;
        return Ok(Some(before));
    }
    epochs.update(|content| {
        // The truncation is done. The next startup must not repeat it on the messages that are appended from now on.
        content.cut = None;
        content.note_shown(high_watermark, log.max_offset());
        if config.role == StoreRole::Master {
            // Begin a new epoch, because the log may have lost messages that slaves still have, and new ones will take
            // their offsets.
            content.begin_next(Beginning::Start, (log.min_offset(), log.max_offset()));
        }
    })?;
    Ok(Some(before))
}

/// Opens the checkpoint, and corrects what is no longer true for the recovered log.
fn open_checkpoint(
    disk: &dyn Disk,
    root: &Path,
    recovered: &Recovered,
    counters: &Arc<Counters>,
) -> Result<Checkpoint, StoreError> {
    let old_checkpoint = recovered.checkpoint;
    let end = recovered.scanned.report.end.get();
    let checkpoint = Checkpoint::open(disk, root, old_checkpoint, Arc::clone(counters))?;
    if let Some(first) = recovered.files.first() {
        checkpoint.set_log_start(first.base);
    }
    // Queue entries from `dispatched_from` on were rewritten, and are not on disk before the next flush.
    checkpoint.reset_after_recovery(end, recovered.scanned.dispatched_from);
    checkpoint.raise_confirmed(recovered.confirmed.min(end));
    // Write the file at once in three cases. The first is an offset beyond the log's end. A later recovery would treat
    // the new records below that offset as flushed, dispatched or confirmed. Below `entered_offset`, recovery would
    // assume that a record without a queue belongs to a deleted topic.
    let is_too_high = [
        old_checkpoint.flushed_offset,
        old_checkpoint.dispatched_offset,
        old_checkpoint.entered_offset,
        Some(recovered.confirmed),
    ]
    .into_iter()
    .any(|offset| offset > Some(end));
    // The second is a file without `flushed_offset`. The next recovery could then not recognise a torn tail. It would
    // also assume that RocketMQ has used the store, and ignore the files `damaged` and `epochs`.
    let lacks_flushed_offset = old_checkpoint.flushed_offset.is_none();
    // The third is a scheduled truncation. An earlier attempt may have been killed between lowering the offsets and
    // syncing them. A power cut would then bring the old offsets back.
    let epochs = recovered.epochs.content();
    let is_truncating = epochs.is_some_and(|content| content.cut.is_some());
    if is_too_high || lacks_flushed_offset || is_truncating {
        checkpoint.write()?;
    }
    Ok(checkpoint)
}

fn new_gate(config: &StoreConfig) -> Gate {
    let gate = Gate::default();
    if config.role == StoreRole::Slave {
        gate.set_slave(Some(Refusal {
            path: config.store_path_root_dir.clone(),
            reason: "brokerRole=SLAVE: this broker takes messages only from its master".into(),
            until_restart: true,
        }));
    }
    gate
}

/// Makes the log end at `end`: deletes later files, fills the rest of the last file with zeros, and syncs. Returns the
/// remaining files, and the one that the next messages go to.
fn truncate_files(
    disk: &dyn Disk,
    files: &[Arc<LogFile>],
    end: i64,
    report: &mut RecoveryReport,
) -> Result<(Vec<Arc<LogFile>>, Option<WritableFile>), StoreError> {
    // An empty log keeps its file at offset 0.
    let (kept, beyond_end): (Vec<_>, Vec<_>) = files
        .iter()
        .cloned()
        .partition(|file| file.base <= end && file.base < end.max(1));
    for file in beyond_end.iter().rev() {
        disk.remove_file(&file.path)
            .map_err(|error| StoreError::io(&file.path, "remove", error))?;
        report.deleted.push(file.path.clone());
    }
    let file_with_room = kept.last().filter(|file| end < file.end());
    if let Some(file) = file_with_room {
        let from = file.position_of(end);
        // Zero the rest of the file, or a later recovery could mistake old bytes for records. Then allocate any holes
        // while errors can still be reported. On a full disk, a write to a hole through the mapping would crash the
        // process.
        file.open()?
            .zero(from, file.size as u64 - from)
            .map_err(|error| StoreError::io(&file.path, "zero", error))?;
        file.open()?
            .allocate(0, file.size as u64)
            .map_err(|error| StoreError::io(&file.path, "allocate", error))?;
    }
    sync_files_from(&kept, report.scanned_from.get())?;
    let mut writable_file = None;
    if let Some(file) = file_with_room {
        let from = usize::try_from(file.position_of(end)).unwrap_or(0);
        let region = file
            .map(from)
            .map_err(|error| StoreError::io(&file.path, "map", error))?;
        writable_file = region.writer().map(|writer| (Arc::clone(file), writer));
    }
    for file in &beyond_end {
        let folder = file.path.parent().unwrap_or(Path::new("."));
        disk.sync_folder(folder)
            .map_err(|error| StoreError::io(folder, "sync", error))?;
    }
    Ok((kept, writable_file))
}

fn sync_files_from(files: &[Arc<LogFile>], offset: i64) -> Result<(), StoreError> {
    for file in files.iter().filter(|file| file.end() > offset) {
        file.open()?
            .sync_data()
            .map_err(|error| StoreError::io(&file.path, "sync", error))?;
    }
    Ok(())
}

fn log_report(report: &RecoveryReport) {
    let (end, records) = (report.end.get(), report.records);
    tracing::info!(
        clean = report.clean,
        scanned_from = report.scanned_from.get(),
        end,
        records,
        "commit log recovered"
    );
    if let Some(cut) = &report.cut {
        tracing::warn!(at = cut.at.get(), records = cut.records.len(), reason = %cut.reason, "commit log cut");
    }
    for path in &report.deleted {
        tracing::info!(path = %path.display(), "commit-log file after the end deleted");
    }
}
