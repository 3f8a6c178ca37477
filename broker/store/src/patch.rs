//! Reports what the commit log has lost, and patches it with intact records from another broker.
//!
//! A lost journal record is normally noticed because a later one points to it. Nothing points to the journal's last
//! record, so its loss is detected here, from recovery's findings.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use minimq_protocol::name::JOURNAL_TOPIC;

use crate::checkpoint::Checkpoint;
use crate::commit_log::LogRead;
use crate::commit_log::file::LogFile;
use crate::commit_log::folders::{self, LogFolders};
use crate::config::StoreConfig;
use crate::damage::{DamageList, DamagedRange};
use crate::error::StoreError;
use crate::index::Index;
use crate::io::Disk;
use crate::log_store::lock;
use crate::log_store::truncation::QuarantineKind;
use crate::offset::PhysicalOffset;
use crate::recovery::last_run::mark_running;
use crate::sizes::with_sizes_of_files;
use crate::store::Store;

/// At most this many bytes of a damaged range are searched for the journal's topic name.
const MAX_SEARCH_BYTES: i64 = 16 << 20;

/// The log range of the journal's last record, if that record was on disk and is now damaged or truncated.
///
/// Damage may destroy a record's header, its topic name or all of it, so no single sign is enough. Four sources supply
/// candidates, and the one that starts latest in the log is returned:
///
/// 1. The record with which the journal's consume queue ended before recovery, if the queue is shorter now.
/// 2. Journal records that recovery has truncated from the log (`report.cut`).
/// 3. A damaged record that recovery has recognised as the journal's by its header (`last_damaged_record`).
/// 4. Damaged ranges whose bytes contain the journal's topic name.
#[must_use]
pub fn lost_journal_end(store: &Store) -> Option<Range<i64>> {
    let (pre_recovery, report) = (store.pre_recovery(), store.log_store().report());
    let queue_end = store
        .queues()
        .get(JOURNAL_TOPIC, 0)
        .map_or(0, |queue| queue.physical_end());
    // After a crash, a queue entry may point to a record that never reached the disk, which is no loss. So source 1
    // counts only if the shutdown was clean, recovery had to truncate data, or the record lies within the recovered
    // log.
    let is_loss = |log_range: &Range<i64>| {
        report.clean || report.cut.is_some() || log_range.end <= report.end.get()
    };
    let dropped_from_queue = pre_recovery
        .last_journal_record
        .clone()
        .filter(|log_range| is_loss(log_range) && log_range.end > queue_end);
    let truncated = report
        .cut
        .iter()
        .flat_map(|cut| &cut.records)
        .filter_map(journal_record_range);
    // Sources 1 and 2 count only if the record was flushed.
    let flushed_candidates = truncated
        .chain(dropped_from_queue)
        .filter(|log_range| log_range.end <= pre_recovery.flushed);
    // A candidate is not the last record if the journal's consume queue points to a later one. A candidate that ends
    // where the queue does may be the last, because a damaged record keeps its queue entry.
    let may_be_last_record = |log_range: &Range<i64>| {
        log_range.end >= queue_end && log_range.start >= store.log().min_offset().get()
    };
    let damaged_ranges = store.log_store().damage().ranges();
    let with_journal_topic =
        damaged_ranges
            .iter()
            .map(DamagedRange::log_range)
            .filter(|log_range| {
                may_be_last_record(log_range) && contains_journal_topic(store, log_range)
            });
    flushed_candidates
        .chain(pre_recovery.last_damaged_record.clone())
        .filter(may_be_last_record)
        .chain(with_journal_topic)
        .max_by_key(|log_range| log_range.start)
}

/// Whether a damaged range seems to hold a journal record, even if the record's header is unreadable.
fn contains_journal_topic(store: &Store, log_range: &Range<i64>) -> bool {
    let searched = log_range.start..log_range.end.min(log_range.start + MAX_SEARCH_BYTES);
    read_log(store, &searched)
        .is_some_and(|bytes| memchr::memmem::find(&bytes, JOURNAL_TOPIC.as_bytes()).is_some())
}

/// Reads a range of the log, but not beyond the end of the file in which the range starts.
fn read_log(store: &Store, log_range: &Range<i64>) -> Option<Bytes> {
    let log = store.log();
    let from = PhysicalOffset(log_range.start);
    let len = log_range.end.min(log.next_file_start(from).get()) - log_range.start;
    let may_wait = true;
    match log.read(from, len as usize, may_wait) {
        Ok(LogRead::Found(bytes)) => Some(bytes),
        _ => None,
    }
}

fn journal_record_range(range: &DamagedRange) -> Option<Range<i64>> {
    let record = range.record.as_ref()?;
    (record.topic == JOURNAL_TOPIC).then(|| range.log_range())
}

/// Warnings that the log has lost records. Each lasts until the operator removes the file that recovery has left in
/// `cut/`.
#[derive(Debug)]
pub struct LogLosses {
    /// Set if the log's oldest files are gone.
    pub start: Option<String>,
    /// Set if the log's last records are gone, and may have been acknowledged.
    pub end: Option<String>,
}

/// Builds the warnings from the files in `cut/`.
#[must_use]
pub fn log_losses(store: &Store) -> LogLosses {
    let files = store.log_store().quarantined_files();
    let first_path_of_kind = |requested| {
        files
            .iter()
            .find_map(|(path, kind)| (*kind == requested).then(|| path.display()))
    };
    LogLosses {
        start: first_path_of_kind(QuarantineKind::LostStart).map(|marker| {
            format!(
                "the oldest files of the log are gone, although retention has not deleted them. `mqadmin group \
                 describe` shows how many messages a group has lost, and a backup may have them. To end this alarm, \
                 remove {marker}"
            )
        }),
        end: first_path_of_kind(QuarantineKind::Stranded).map(|copy| {
            format!(
                "the log is shorter than it was, and the messages that it has lost may have been acknowledged. What is \
                 left of them is in {copy}. Check the disk unless the power has failed, and send those again that are \
                 missing. Then remove the file"
            )
        }),
    }
}

/// Whole records, and where in the log they belong.
#[derive(Clone, Debug)]
pub struct Patch {
    /// The log offset of the first byte.
    pub at: i64,
    /// The records.
    pub bytes: Bytes,
}

impl Patch {
    /// The range of the log that the patch replaces.
    #[must_use]
    pub fn log_range(&self) -> Range<i64> {
        self.at..self.at + self.bytes.len() as i64
    }

    pub(crate) fn write_to(&self, files: &[Arc<LogFile>]) -> Result<(), StoreError> {
        for file in files {
            let (from, to) = (self.at.max(file.base), self.log_range().end.min(file.end()));
            if from >= to {
                continue;
            }
            let piece = &self.bytes[(from - self.at) as usize..(to - self.at) as usize];
            let opened = file.open()?;
            opened
                .write_all_at(piece, file.position_of(from))
                .and_then(|()| opened.sync_data())
                .map_err(|error| StoreError::io(&file.path, "write", error))?;
        }
        Ok(())
    }
}

/// Writes records into the log of a closed store. The next startup recovers as after a crash, and rebuilds the queues
/// and the index from the first patched offset.
///
/// # Errors
/// When the store is open, or the disk fails.
pub fn apply_patches(
    config: &StoreConfig,
    shared_disk: &Arc<dyn Disk>,
    patches: &[Patch],
) -> Result<(), StoreError> {
    let disk = &**shared_disk;
    let config = &with_sizes_of_files(config, disk)?;
    let root = &config.store_path_root_dir;
    let _lock = lock(disk, root)?;
    let size = config.mapped_file_size_commit_log as i64;
    let log_folders = LogFolders::from_config(config);
    let mut files = log_folders.load(shared_disk, size, &mut Vec::new())?;
    let damage = DamageList::load(shared_disk, root)?;
    mark_running(disk, config)?;
    let index = Index::new(config, Arc::clone(shared_disk));
    let was_clean_shutdown = false;
    index.load(
        was_clean_shutdown,
        Checkpoint::load(disk, root)?.index_timestamp,
    )?;
    for patch in patches {
        let log_range = patch.log_range();
        // Index and queues may have been built without the patched records, so the next start has to dispatch them.
        index.truncate(log_range.start)?;
        Checkpoint::load(disk, root)?.mark_never_dispatched(disk, root, log_range.start)?;
        // Create the log files that the patch needs. A file may be lost, or recovery may have deleted it when it
        // truncated the log.
        let first_file_base = log_range.start - log_range.start % size;
        for base in (first_file_base..log_range.end).step_by(size as usize) {
            if files.iter().all(|file| file.base != base)
                && let Some(path) = log_folders.path_for_new_file(disk, base, size)
            {
                files.push(Arc::new(folders::create(shared_disk, &path, base, size)?));
            }
        }
        patch.write_to(&files)?;
        damage.remove(&log_range);
        damage.save()?;
    }
    Ok(())
}
