//! Checks the whole log piece by piece, again and again, and compares queues and index with it. So damage is found while another broker
//! still has a copy, and also where no reader would notice it: in a tag hash, a due time or the index.
//!
//! The log is read past the page cache, which would hide damage on the disk until the next reboot.
//!
//! Not here: the pace, which the broker sets.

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

/// Entries of a queue that are read at once.
const ENTRIES_A_READ: i64 = 128;

/// One pass over the log, up to where it ended when the pass began. Its methods wait for the disk.
#[derive(Debug)]
pub struct ScrubPass {
    /// What is not checked yet. A record begins at its start.
    rest: Range<i64>,
    /// Index files whose records are checked, and whose chains are next.
    chain_checks: Vec<ChainCheck>,
    /// A disk that keeps nothing must not have the index built again for each piece.
    has_rebuilt_index: bool,
}

impl ScrubPass {
    /// Goes on where a stop has interrupted the last pass, or else begins at the start of the log.
    #[must_use]
    pub fn begin(store: &Store) -> Self {
        let log = store.log();
        let whole = log.min_offset().get()
            ..log
                .flushed_offset()
                .min(store.dispatcher().position())
                .get();
        let start = match saved_position(store).filter(|at| whole.contains(at)) {
            _ if whole.start < 0 => whole.end,
            Some(at) if begins_message(store, at) => at,
            // The log may have been cut and written again.
            Some(at) => at - at % log.file_size(),
            None => whole.start,
        };
        Self {
            rest: start..whole.end,
            chain_checks: Vec::new(),
            has_rebuilt_index: false,
        }
    }

    /// The bytes of the log that it has still to check.
    #[must_use]
    pub fn remaining_bytes(&self) -> i64 {
        (self.rest.end - self.rest.start).max(0)
    }

    /// Whether it has checked everything.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.rest.is_empty() && self.chain_checks.is_empty()
    }

    /// Checks about so many bytes, and returns how many they were. Damage in the log is listed, entries are corrected, and a damaged
    /// index is built again.
    ///
    /// # Errors
    /// When a queue or the index cannot be checked or corrected. The next call goes on behind that.
    pub fn advance(&mut self, store: &Store, bytes: u64) -> Result<u64, StoreError> {
        let checked = match self.chain_checks.is_empty() {
            true => self.check_records(store, bytes),
            false => self.check_chains(store, bytes),
        };
        add(
            &store.log().check_counters.scrub_passes,
            self.is_finished().into(),
        );
        checked
    }

    fn check_records(&mut self, store: &Store, bytes: u64) -> Result<u64, StoreError> {
        let from = self.rest.start.max(store.log().min_offset().get());
        let until = self.rest.end.min(from.saturating_add_unsigned(bytes));
        let indexer = store.indexer().filter(|_| !self.has_rebuilt_index);
        let indexed = indexer.map(|indexer| indexer.position());
        let (mut entries, mut keys) = (
            EntryCheck {
                store,
                blocks: BTreeMap::new(),
            },
            Vec::new(),
        );
        let mut corrected = Ok(());
        self.rest.start = check_log(store, from..until, ReadFrom::Disk, &mut |record| {
            let record = DispatchRecord::of(record, &store.reader().delay_levels);
            if Some(record.physical_offset) < indexed {
                Key::collect(&record, &mut keys);
            }
            if corrected.is_ok() {
                corrected = entries.check(&record);
            }
            Ok(())
        })?;
        let checked = self.rest.start.abs_diff(from);
        add(&store.log().check_counters.scrubbed_bytes, checked);
        let next = (!self.rest.is_empty()).then_some(self.rest.start);
        // Without the note, a restart only repeats a part of the work.
        let _ = save_position(store, next);
        if let Some(indexer) = indexer {
            self.chain_checks = indexer
                .index
                .chain_checks(&(from..next.unwrap_or(i64::MAX)));
            if let Some(physical) = indexer.index.first_missing(&keys)? {
                self.rebuild_index(store, physical)?;
            }
        }
        corrected.map(|()| checked)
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

    fn rebuild_index(&mut self, store: &Store, physical: i64) -> Result<(), StoreError> {
        // Retention may have deleted the file during the check.
        let Some(indexer) = store
            .indexer()
            .filter(|_| physical >= store.log().min_offset().get())
        else {
            return Ok(());
        };
        self.chain_checks.clear();
        self.has_rebuilt_index = true;
        indexer.rebuild_from(physical)
    }
}

/// Compares records with their entries.
struct EntryCheck<'a> {
    store: &'a Store,
    /// By the address of the queue.
    blocks: BTreeMap<*const ConsumeQueue, Block>,
}

/// The entries of a queue that were read last.
struct Block {
    queue: Arc<ConsumeQueue>,
    offsets: Range<i64>,
    entries: Vec<QueueEntry>,
}

impl EntryCheck<'_> {
    fn check(&mut self, record: &DispatchRecord<'_>) -> Result<(), StoreError> {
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
            *offsets = offset..offset + ENTRIES_A_READ;
            *entries = queue.stored_entries(offsets.clone())?;
        }
        if entry_matches_record(queue, &entries[(offset - offsets.start) as usize], record)?
            || store.is_deleted(record.topic, record.physical_offset)
            || record.physical_offset < store.log().min_offset()
        {
            return Ok(());
        }
        *offsets = 0..0;
        queue.extend_to_record(offset, record)?;
        store.reader().rebuild(queue, offset).map(drop)
    }
}

/// Whether a record begins at `at`. Only its queue entry shows that it is no imitation in a body.
fn begins_message(store: &Store, at: i64) -> bool {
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

/// The file `scrub` exists during a pass, and has the log offset that it has reached.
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

/// Does not sync, which would delay the flushes of the log. Any content is safe.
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
