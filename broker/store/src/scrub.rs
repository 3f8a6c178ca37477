//! The scrub repeatedly checks the whole commit log in small steps, and compares the consume queues and the key index
//! with it. This finds damage early, while another broker still has a copy. It also finds damage that no reader would
//! notice: in the index, or in a queue entry's tag hash or delivery time.
//!
//! Reads of the log bypass the page cache, which would hide damage on the disk until the next reboot.
//!
//! The caller controls the rate, by how often it calls [`ScrubPass::advance`].

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use minimq_protocol::message::RecordRef;

use crate::commit_log::file::ReadFrom;
use crate::consume_queue::{Blocking, ConsumeQueue, QueueEntry};
use crate::counters::add;
use crate::dispatch_record::DispatchRecord;
use crate::error::StoreError;
use crate::index::{ChainCheck, ChainStatus, Key};
use crate::offset::PhysicalOffset;
use crate::read::rebuild::entry_matches_record;
use crate::repair::check::check_log;
use crate::small_file::read_text;
use crate::store::Store;

const ENTRIES_PER_READ: i64 = 128;

/// One pass over the log, up to where it ended when the pass began. Its methods wait for the disk.
#[derive(Debug)]
pub struct ScrubPass {
    /// The range of the log that is not checked yet. It starts at a record boundary.
    remaining: Range<i64>,
    /// The pending checks of the index's hash chains. An index file is checked once the pass has covered all the
    /// records that it refers to.
    chain_checks: Vec<ChainCheck>,
    /// The index is rebuilt at most once in a pass. On a disk that loses writes, each step would otherwise rebuild it.
    has_rebuilt_index: bool,
}

impl ScrubPass {
    /// Resumes the pass that a shutdown has interrupted, or else starts at the beginning of the log.
    #[must_use]
    pub fn begin(store: &Store) -> Self {
        let log = store.log();
        let checkable = log.min_offset().get()
            ..log
                .flushed_offset()
                .min(store.dispatcher().position())
                .get();
        let start = match saved_position(store).filter(|at| checkable.contains(at)) {
            // The log has no files, so the pass is empty.
            _ if checkable.start < 0 => checkable.end,
            Some(at) if is_record_start(store, at) => at,
            // No record starts at the saved position, so the log may have been truncated and rewritten. Resume at the
            // start of that file.
            Some(at) => at - at % log.file_size(),
            None => checkable.start,
        };
        Self {
            remaining: start..checkable.end,
            chain_checks: Vec::new(),
            has_rebuilt_index: false,
        }
    }

    /// The bytes of the log that the pass has yet to check.
    #[must_use]
    pub fn remaining_bytes(&self) -> i64 {
        (self.remaining.end - self.remaining.start).max(0)
    }

    /// Whether the pass has checked everything.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.remaining.is_empty() && self.chain_checks.is_empty()
    }

    /// Checks roughly `bytes` bytes, and returns the actual number. Damage in the log is listed for repair, queue
    /// entries are corrected, and a damaged index is rebuilt.
    ///
    /// # Errors
    /// When a queue or the index cannot be checked or corrected. The next call continues after the failed step.
    pub fn advance(&mut self, store: &Store, bytes: u64) -> Result<u64, StoreError> {
        let checked = match self.chain_checks.is_empty() {
            true => self.check_records(store, bytes),
            false => self.check_chains(store, bytes),
        };
        let finished_passes = u64::from(self.is_finished());
        add(&store.log().counters.scrub_passes, finished_passes);
        checked
    }

    fn check_records(&mut self, store: &Store, bytes: u64) -> Result<u64, StoreError> {
        let from = self.remaining.start.max(store.log().min_offset().get());
        let until = self.remaining.end.min(from.saturating_add_unsigned(bytes));
        let indexer = store.indexer().filter(|_| !self.has_rebuilt_index);
        let indexed_end = indexer.map(|indexer| indexer.position());
        let mut entry_check = EntryCheck {
            store,
            blocks: BTreeMap::new(),
        };
        let mut expected_keys = Vec::new();
        // An error of a queue is returned at the end, so that it does not stop the check of the log.
        let mut queue_result = Ok(());
        self.remaining.start = check_log(store, from..until, ReadFrom::Disk, &mut |record| {
            let record = DispatchRecord::of(record, &store.reader().delay_levels);
            if Some(record.physical_offset) < indexed_end {
                Key::collect(&record, &mut expected_keys);
            }
            if queue_result.is_ok() {
                queue_result = entry_check.check_and_repair(&record);
            }
            Ok(())
        })?;
        let checked_bytes = self.remaining.start.abs_diff(from);
        add(&store.log().counters.scrubbed_bytes, checked_bytes);
        let resume_at = (!self.remaining.is_empty()).then_some(self.remaining.start);
        // If the position is not saved, a restart only repeats a part of the work.
        let _ = save_position(store, resume_at);
        if let Some(indexer) = indexer {
            // The last step of the pass schedules the checks of all remaining index files.
            self.chain_checks = indexer
                .index
                .chain_checks(&(from..resume_at.unwrap_or(i64::MAX)));
            if let Some(log_offset) = indexer.index.first_missing(&expected_keys)? {
                self.rebuild_index(store, log_offset)?;
            }
        }
        queue_result.map(|()| checked_bytes)
    }

    fn check_chains(&mut self, store: &Store, bytes: u64) -> Result<u64, StoreError> {
        let mut read_bytes = 0;
        while read_bytes < bytes && !self.chain_checks.is_empty() {
            let mut check = self.chain_checks.remove(0);
            match check.advance(&mut read_bytes)? {
                ChainStatus::IntactSoFar => self.chain_checks.insert(0, check),
                ChainStatus::Intact => {}
                ChainStatus::Broken => self.rebuild_index(store, check.end_physical())?,
            }
        }
        Ok(read_bytes)
    }

    fn rebuild_index(&mut self, store: &Store, log_offset: i64) -> Result<(), StoreError> {
        // Retention may have deleted the log file that contains `log_offset` during the check.
        let Some(indexer) = store
            .indexer()
            .filter(|_| log_offset >= store.log().min_offset().get())
        else {
            return Ok(());
        };
        self.chain_checks.clear();
        self.has_rebuilt_index = true;
        indexer.rebuild_from(log_offset)
    }
}

struct EntryCheck<'a> {
    store: &'a Store,
    /// Cached entries, keyed by the queue's memory address.
    blocks: BTreeMap<*const ConsumeQueue, Block>,
}

struct Block {
    queue: Arc<ConsumeQueue>,
    offsets: Range<i64>,
    entries: Vec<QueueEntry>,
}

impl EntryCheck<'_> {
    /// Corrects the queue entry of a record if it is wrong, unless the record has expired or its topic was deleted.
    fn check_and_repair(&mut self, record: &DispatchRecord<'_>) -> Result<(), StoreError> {
        let (store, offset) = (self.store, record.queue_offset.get());
        let queue = store.queues().get(record.topic, record.queue_id);
        let Some(queue) = queue
            .filter(|queue| record.is_consumable() && (0..queue.max_offset()).contains(&offset))
        else {
            return Ok(());
        };
        let Block {
            queue,
            offsets,
            entries,
        } = self.blocks.entry(Arc::as_ptr(&queue)).or_insert(Block {
            queue,
            offsets: 0..0,
            entries: Vec::new(),
        });
        if !offsets.contains(&offset) {
            *offsets = offset..offset + ENTRIES_PER_READ;
            *entries = queue.stored_entries(offsets.clone())?;
        }
        if entry_matches_record(queue, &entries[(offset - offsets.start) as usize], record)?
            || store.is_deleted(record.topic, record.physical_offset)
            || record.physical_offset < store.log().min_offset()
        {
            return Ok(());
        }
        // The repair makes the cached entries outdated.
        *offsets = 0..0;
        queue.extend_to_record(offset, record)?;
        store.reader().rebuild(queue, offset).map(drop)
    }
}

/// Whether a record begins at `at`. Its queue entry must confirm that, because bytes in a message body can look like a
/// record.
fn is_record_start(store: &Store, at: i64) -> bool {
    let entry = || {
        let bytes = store
            .reader()
            .record(PhysicalOffset(at), Blocking::Allowed)
            .ok()??;
        let record = RecordRef::parse_slice(&bytes).ok()?;
        let queue = store.queues().get(record.topic(), record.queue_id())?;
        queue.entry(record.queue_offset()).ok()?
    };
    entry().is_some_and(|entry| entry.physical_offset == at)
}

/// The file `scrub` exists during a pass, and holds the log offset that the pass has reached.
fn position_path(store: &Store) -> PathBuf {
    store.queues().folder().with_file_name("scrub")
}

fn saved_position(store: &Store) -> Option<i64> {
    read_text(&*store.log().disk, &position_path(store))
        .ok()??
        .trim()
        .parse()
        .ok()
}

/// Does not sync, which would delay the flushes of the log. A torn write is harmless, because the position is validated
/// when it is read.
fn save_position(store: &Store, position: Option<i64>) -> std::io::Result<()> {
    let (disk, path) = (&store.log().disk, position_path(store));
    match position {
        Some(at) => disk
            .create(&path)?
            .write_all_at(format!("{at:020}\n").as_bytes(), 0),
        None if disk.exists(&path) => disk.remove_file(&path),
        None => Ok(()),
    }
}
