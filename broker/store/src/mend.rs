//! What a start has found out about damage in the journal, and writing sound bytes over a damaged part of the log.

use std::ops::Range;

use bytes::Bytes;
use minimq_protocol::name::JOURNAL_TOPIC;

use crate::checkpoint::Checkpoint;
use crate::commit_log::LogRead;
use crate::commit_log::folders::LogFolders;
use crate::config::StoreConfig;
use crate::damage::{DamageList, DamagedRange};
use crate::error::StoreError;
use crate::io::Disk;
use crate::log_store::{lock, mark_running};
use crate::offset::PhysicalOffset;
use crate::sizes::with_sizes_of_files;
use crate::store::Store;

/// More zeros in a row than the head of a record has.
const LONG_ZEROS: usize = 32;
/// Zeros at the start or the end of a record that no record has.
const EDGE_ZEROS: [u8; 4] = [0; 4];

/// What the files said before a start recovered them.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastStop {
    /// The log was on disk up to here.
    pub(crate) flushed: i64,
    /// The last record in the journal's queue.
    pub(crate) journal_end: Option<Range<i64>>,
}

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
    let unqueued = before.journal_end.clone().filter(is_loss);
    let cut = report
        .cut
        .iter()
        .flat_map(|cut| &cut.records)
        .filter_map(place_in_journal);
    let once_on_disk = cut
        .chain(unqueued)
        .filter(|place| place.end <= before.flushed);
    let damaged = store.log_store().damage().ranges();
    once_on_disk
        .chain(damaged.iter().filter_map(place_in_journal))
        .filter(|place| place.end > queue_end && place.start >= store.log().min_offset().get())
        .max_by_key(|place| place.start)
}

fn place_in_journal(range: &DamagedRange) -> Option<Range<i64>> {
    let record = range.record.as_ref()?;
    (record.topic == JOURNAL_TOPIC).then(|| range.from.get()..range.to.get())
}

/// Whether a damaged part of the log had not been flushed at a crash, and has the zeros of sectors that were never written.
#[must_use]
pub fn is_torn_by_power_cut(store: &Store, place: &Range<i64>) -> bool {
    if store.log_store().report().clean || place.end <= store.last_stop().flushed {
        return false;
    }
    let (log, from) = (store.log(), PhysicalOffset(place.start));
    let len = place.end.min(log.next_file_start(from).get()) - place.start;
    let Ok(LogRead::Found(bytes)) = log.read(from, len as usize, true) else {
        return false;
    };
    bytes.starts_with(&EDGE_ZEROS)
        || bytes.ends_with(&EDGE_ZEROS)
        || bytes
            .split(|byte| *byte != 0)
            .any(|zeros| zeros.len() >= LONG_ZEROS)
}

/// Whole records, and where in the log they belong.
#[derive(Clone, Debug)]
pub struct Patch {
    /// The log offset of the first byte.
    pub at: i64,
    /// The records.
    pub bytes: Bytes,
}

/// Writes records into the log of a closed store. The next start reads the log again from there, as after a crash.
///
/// # Errors
/// When the store is open, or the disk fails.
pub fn mend(config: &StoreConfig, disk: &dyn Disk, patches: &[Patch]) -> Result<(), StoreError> {
    let config = &with_sizes_of_files(config, disk)?;
    let root = &config.store_path_root_dir;
    let _lock = lock(disk, root)?;
    let size = config.mapped_file_size_commit_log as i64;
    let files = LogFolders::of(config).load(disk, size, &mut Vec::new())?;
    let damage = DamageList::load(disk, root)?;
    mark_running(disk, root)?;
    for Patch { at, bytes } in patches {
        let place = *at..at + bytes.len() as i64;
        Checkpoint::load(disk, root)?.put_down(disk, root, place.start)?;
        damage.remove(disk, &place)?;
        for file in &files {
            let (from, to) = (place.start.max(file.base), place.end.min(file.end()));
            if from >= to {
                continue;
            }
            let piece = &bytes[(from - at) as usize..(to - at) as usize];
            file.file
                .write_all_at(piece, file.within(from))
                .and_then(|()| file.file.sync_data())
                .map_err(|error| StoreError::io(&file.path, "write", error))?;
        }
    }
    Ok(())
}
