//! What a start has found out about damage in the journal, and writing sound bytes over a damaged part of the log.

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

/// So many bytes of a damaged part are searched for the journal's topic.
const SEARCHED: i64 = 16 << 20;

/// The place of the last record of the journal that was on disk and is now damaged or cut off. No later record points to it.
#[must_use]
pub fn lost_journal_end(store: &Store) -> Option<Range<i64>> {
    let (before, report) = (store.last_stop(), store.log_store().report());
    let queue_end = store
        .queues()
        .get(JOURNAL_TOPIC, 0)
        .map_or(0, |queue| queue.physical_end());
    // After a crash, a log that ends in zeros has lost what the disk never got.
    let is_loss =
        |place: &Range<i64>| report.clean || report.cut.is_some() || place.end <= report.end.get();
    let unqueued = before
        .journal_end
        .clone()
        .filter(|place| is_loss(place) && place.end > queue_end);
    let cut = report
        .cut
        .iter()
        .flat_map(|cut| &cut.records)
        .filter_map(place_in_journal);
    let once_on_disk = cut
        .chain(unqueued)
        .filter(|place| place.end <= before.flushed);
    // A damaged record keeps its entry, so the queue may end with it.
    let is_last = |place: &Range<i64>| {
        place.end >= queue_end && place.start >= store.log().min_offset().get()
    };
    let damaged = store.log_store().damage().ranges();
    let damaged = damaged
        .iter()
        .map(DamagedRange::log_range)
        .filter(|place| is_last(place) && names_journal(store, place));
    once_on_disk
        .chain(before.unreadable.clone())
        .filter(is_last)
        .chain(damaged)
        .max_by_key(|place| place.start)
}

/// Whether a damaged part has a record of the journal, even if its head cannot be read.
fn names_journal(store: &Store, place: &Range<i64>) -> bool {
    let searched = place.start..place.end.min(place.start + SEARCHED);
    read(store, &searched)
        .is_some_and(|bytes| memchr::memmem::find(&bytes, JOURNAL_TOPIC.as_bytes()).is_some())
}

/// The bytes of a part of the log, as far as they are in one file.
fn read(store: &Store, place: &Range<i64>) -> Option<Bytes> {
    let log = store.log();
    let from = PhysicalOffset(place.start);
    let len = place.end.min(log.next_file_start(from).get()) - place.start;
    match log.read(from, len as usize, true) {
        Ok(LogRead::Found(bytes)) => Some(bytes),
        _ => None,
    }
}

fn place_in_journal(range: &DamagedRange) -> Option<Range<i64>> {
    let record = range.record.as_ref()?;
    (record.topic == JOURNAL_TOPIC).then(|| range.log_range())
}

/// What an operator has to know while files in `cut/` say that the log has lost records.
#[derive(Debug)]
pub struct LogLosses {
    /// Its oldest files are gone.
    pub start: Option<String>,
    /// Its last records are gone, and may have been acknowledged.
    pub end: Option<String>,
}

/// Looks into `cut/`.
#[must_use]
pub fn log_losses(store: &Store) -> LogLosses {
    let files = store.log_store().quarantined_files();
    let first = |wanted| {
        files
            .iter()
            .find_map(|(path, aside)| (*aside == wanted).then(|| path.display()))
    };
    LogLosses {
        start: first(QuarantineKind::LostStart).map(|note| {
            format!(
                "the oldest files of the log are gone, although retention has not deleted them. `mqadmin group describe` shows how many \
                 messages a group has lost, and a backup may have them. To end this alarm, remove {note}"
            )
        }),
        end: first(QuarantineKind::Stranded).map(|copy| {
            format!(
                "the log is shorter than it was, and the messages that it has lost may have been acknowledged. What is left of them is in \
                 {copy}. Check the disk unless the power has failed, and send those again that are missing. Then remove the file"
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
    /// The part of the log that it replaces.
    #[must_use]
    pub fn place(&self) -> Range<i64> {
        self.at..self.at + self.bytes.len() as i64
    }

    /// Writes to each of these files what belongs there, and syncs it.
    pub(crate) fn write_to(&self, files: &[Arc<LogFile>]) -> Result<(), StoreError> {
        for file in files {
            let (from, to) = (self.at.max(file.base), self.place().end.min(file.end()));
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

/// Writes records into the log of a closed store. The next start reads the log again from there, as after a crash.
///
/// # Errors
/// When the store is open, or the disk fails.
pub fn mend(
    config: &StoreConfig,
    shared_disk: &Arc<dyn Disk>,
    patches: &[Patch],
) -> Result<(), StoreError> {
    let disk = &**shared_disk;
    let config = &with_sizes_of_files(config, disk)?;
    let root = &config.store_path_root_dir;
    let _lock = lock(disk, root)?;
    let size = config.mapped_file_size_commit_log as i64;
    let log_folders = LogFolders::of(config);
    let mut files = log_folders.load(shared_disk, size, &mut Vec::new())?;
    let damage = DamageList::load(shared_disk, root)?;
    mark_running(disk, config)?;
    let index = Index::new(config, Arc::clone(shared_disk));
    index.load(false, Checkpoint::load(disk, root)?.index_timestamp)?;
    for patch in patches {
        let place = patch.place();
        // Index and queues may have been built without these records.
        index.truncate(place.start)?;
        Checkpoint::load(disk, root)?.mark_never_dispatched(disk, root, place.start)?;
        // A file may be lost, or recovery may have deleted it with the end of the log.
        for base in (place.start - place.start % size..place.end).step_by(size as usize) {
            if files.iter().all(|file| file.base != base)
                && let Some(path) = log_folders.path_for_new_file(disk, base, size)
            {
                files.push(Arc::new(folders::create(shared_disk, &path, base, size)?));
            }
        }
        patch.write_to(&files)?;
        damage.remove(&place);
        damage.save()?;
    }
    Ok(())
}
