//! Functions and types of the store that only the broker and `mqadmin` use. They are not part of the stable API, and
//! may change in any release.

pub use crate::commit_log::resync::{first_intact_run, intact_len, next_intact_record};
pub use crate::consume_queue::usage::QueueUsage;
pub use crate::damage::list::{DamageState, DamagedPart};
pub use crate::heap::release_free_memory;
pub use crate::io::simulated::{disk_after_kill, disk_with_file_limit, disk_without_threads};
pub use crate::log_store::truncation::QuarantineKind;
pub use crate::numbering::{
    next_offsets, next_offsets_at_end, restore_next_offsets, topics_with_offsets,
};
pub use crate::padding::{PADDING_TOPIC, begin_log_above, pad_log};
pub use crate::patch::{LogLosses, Patch, apply_patches, log_losses, lost_journal_end};
pub use crate::read::archived::{Archive, ArchivedRecord, TieredQueue};
pub use crate::read::cursor::QueueCursor;
pub use crate::repair::check::{
    check_reports, deleted_log_file, find_damage, give_up, read_or_zeros, repair,
};
pub use crate::repair::end::{DoubtfulEnd, undo_unused_epoch};
pub use crate::retention::cleaner::FileAges;
pub use crate::scrub::ScrubPass;
pub use crate::sizes::shorter_log_files;
pub use crate::store::{do_background_work, unused_topics};
pub use crate::sync_monitor::{RunningSync, SyncMonitor};
pub use crate::verify::verify_and_show;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::append::message::{AppendMessage, AppendOutcome};
use crate::append::{Appended, Author, Notify};
use crate::backup::Restoring;
use crate::epochs::{self, Epoch};
use crate::error::{Refusal, ReplicaError, StoreError};
use crate::offset::PhysicalOffset;
use crate::store::Store;
use crate::verify::StoreReader;

/// The epoch by which a log that ends at `end` is ranked. See [`EpochsContent::last_epoch`](crate::EpochsContent).
#[must_use]
pub fn last_reached_epoch(epochs: &[Epoch], end: PhysicalOffset) -> Option<&Epoch> {
    epochs::last_reached_epoch(epochs, end)
}

/// The errors that would keep the store from opening because of its small files, such as `epochs`. Log, queues and
/// index are not checked.
#[must_use]
pub fn obstacles_to_start(reader: &StoreReader) -> Vec<StoreError> {
    reader.obstacles_to_start()
}

#[must_use]
pub fn sync_monitor(store: &Store) -> &SyncMonitor {
    &store.log().syncs
}

/// For a simulated store without threads: answers all senders that wait for a flush as if `syncFlushTimeout` were over.
pub fn time_out_flush_waiters(store: &Store) {
    store.log_store().time_out_flush_waiters();
}

/// Makes the store refuse producers with `refusal`, because the disk hangs. `None` admits them again.
pub fn set_disk_hung(store: &Store, refusal: Option<Refusal>) {
    store.log_store().gate().set_disk_hung(refusal);
}

/// Appends messages without waking the threads that wait for new records. The caller must then call
/// [`Store::dispatch_appended`].
pub fn append_without_notify(
    store: &Store,
    author: Author<'_>,
    messages: &[AppendMessage<'_>],
    outcomes: &mut Vec<AppendOutcome>,
) -> Appended {
    store
        .log_store()
        .appender()
        .append(author, messages, outcomes, Notify::ByCaller)
}

/// On a slave, appends a range that is damaged in the master's log, and lists it as damaged before a reader can see it.
/// The range must lie within one log file.
///
/// # Errors
/// As [`crate::LogStore::append_records`].
pub fn append_hole(
    store: &Store,
    at: PhysicalOffset,
    bytes: &[u8],
    state: DamageState,
) -> Result<Appended, ReplicaError> {
    let log_store = store.log_store();
    log_store
        .appender()
        .append_hole(at, bytes, log_store.damage(), state)
}

/// Makes the next recovery truncate the log at `point`, as `LogStore::cut` does. The discarded records are copied to a
/// quarantine file, whose path is returned. `kind` decides whether the health check reports that file.
///
/// # Errors
/// When the copy or the file `epochs` cannot be written.
pub fn schedule_log_truncation(
    store: &Store,
    point: PhysicalOffset,
    kind: QuarantineKind,
) -> Result<Option<PathBuf>, StoreError> {
    store.log_store().schedule_truncation(point, kind)
}

/// Records that the broker set has confirmed the log up to `offset`, capped at the local end. The next checkpoint
/// persists the value.
pub fn raise_confirmed(store: &Store, offset: i64) {
    let offset = offset.min(store.log().max_offset().get());
    store.log_store().checkpoint().raise_confirmed(offset);
}

/// The offset up to which this store knows its log to be confirmed. After a crash, this is the value that the last
/// checkpoint has saved.
#[must_use]
pub fn confirmed(store: &Store) -> i64 {
    store.log_store().checkpoint().confirmed()
}

/// As [`crate::read::Reader::records`], but returns `None` for a damaged record instead of failing until it is
/// repaired.
pub fn intact_records(
    store: &Store,
    extents: &[(PhysicalOffset, usize)],
) -> Result<Vec<Option<Bytes>>, StoreError> {
    store.reader().intact_records(extents)
}

/// Reads scattered records, given by ascending offset and length, without filling the block cache. A damaged record is
/// `None`. The caller must verify each record with [`crate::read::Reader::checked_record`].
pub fn sparse_records(
    store: &Store,
    locations: &[(PhysicalOffset, usize)],
) -> Result<Vec<Option<Bytes>>, StoreError> {
    store.reader().sparse_records(locations)
}

/// How many more bytes of commit log fit on this disk, as last measured.
#[must_use]
pub fn free_log_bytes(store: &Store) -> i64 {
    store.log_store().free_log_bytes()
}

/// A topic's low watermark; 0 if it has none.
#[must_use]
pub fn low_watermark(store: &Store, topic: &str) -> i64 {
    store.queues().low_watermark(topic)
}

/// Hides a topic's messages below a log offset, until the store is closed. Pass 0 to remove a deleted topic's low
/// watermark.
///
/// # Errors
/// When a queue cannot be read.
pub fn set_low_watermark(store: &Store, topic: &str, log_offset: i64) -> Result<(), StoreError> {
    store.queues().set_low_watermark(topic, log_offset)
}

/// Why the log has no space for a producer's message; `None` if it has. A log file is large, so the next one may not
/// fit even while the disk is below its usage limit.
#[must_use]
pub fn no_space_reason(store: &Store) -> Option<String> {
    Some(store.log_store().appender().no_space_refusal()?.to_string())
}

/// Reserves `bytes` of additional disk space that producers may not use. The broker needs it for its journal, and to
/// copy messages that still await delivery out of the oldest log file, so that this file can be deleted.
pub fn set_reserved_bytes(store: &Store, bytes: usize) {
    store.log_store().appender().set_reserved_bytes(bytes);
}

/// Sets whether appends by [`crate::Author::Timer`] may use the reserved space. The broker allows that while it copies
/// delayed messages out of the oldest log file, so that the file can be deleted.
pub fn set_timer_may_use_reserve(store: &Store, allowed: bool) {
    store
        .log_store()
        .appender()
        .set_timer_may_use_reserve(allowed);
}

/// The log offsets of the topic's newest `max` records that may have `key`, the newest first. Reads the index only.
pub fn offsets_with_key(
    store: &Store,
    topic: &str,
    key: &str,
    store_times: std::ops::RangeInclusive<i64>,
    max: usize,
) -> Result<Vec<i64>, StoreError> {
    store
        .reader()
        .offsets_with_key(topic, key, store_times, max)
}

/// The store time of the record at a log offset, if one can be read there. Reads only its header.
#[must_use]
pub fn store_time_at(store: &Store, at: i64) -> Option<i64> {
    store.reader().time_at(at).ok()?
}

/// How many more bytes the log can take before the disk is so full that messages are refused or deleted early.
#[must_use]
pub fn room_below_disk_limit(store: &Store) -> Option<u64> {
    store.cleaner().room_below_watermark()
}

/// A warning for the operator if a disk was near one of its usage limits at the last check.
#[must_use]
pub fn disk_warning(store: &Store) -> Option<String> {
    store.cleaner().warning()
}

/// Makes reads fall back to this archive for messages that are no longer local. Later calls have no effect.
pub fn attach_archive(store: &Store, archive: Arc<dyn Archive>) {
    store.reader().archive.get_or_init(|| archive);
}

/// Whether a topic was deleted after log offset `at`. A restore from the archive also deletes the topic's local
/// messages. [`Store::is_deleted`] counts that as a deletion, but this function does not.
#[must_use]
pub fn is_topic_deleted(store: &Store, topic: &str, at: PhysicalOffset) -> bool {
    let archive = store.reader().archive.get();
    store.is_deleted(topic, at) && !archive.is_some_and(|archive| archive.replaces(topic, at.get()))
}

/// The log offset at which a topic was last deleted. The store forgets it once retention has deleted the log up to
/// there. Never waits for the disk.
#[must_use]
pub fn topic_deleted_at(store: &Store, topic: &str) -> Option<i64> {
    let deleted_at = store.queues().deleted_below(topic)?;
    (deleted_at > 0 && is_topic_deleted(store, topic, PhysicalOffset(deleted_at - 1)))
        .then_some(deleted_at)
}

/// Whether the log may have lost its last records before this start. That is possible after a restore from a backup, a
/// power cut without `SYNC_FLUSH`, or a crash that may have been a power cut.
#[must_use]
pub fn may_have_lost_its_end(store: &Store) -> bool {
    store.log_store().last_run.may_have_lost_end()
}

impl<'a> TieredQueue<'a> {
    #[must_use]
    pub fn of(store: &'a Store, topic: &'a str, queue_id: i32) -> Self {
        store.reader().tiered_queue(topic, queue_id)
    }
}

/// Installs the fence, which keeps messages out of the log while a cluster at a second site takes over. While the
/// flag `is_up` is set, the store appends only journal records.
pub fn install_fence(store: &Store, is_up: Arc<std::sync::atomic::AtomicBool>, refusal: Refusal) {
    store.log_store().gate().install_fence(is_up, refusal);
}

#[must_use]
pub fn is_from_fence(store: &Store, refusal: &Arc<Refusal>) -> bool {
    store.log_store().gate().is_from_fence(refusal)
}

pub fn replace_file(path: &Path, content: &[u8]) -> Result<(), StoreError> {
    crate::small_file::replace_file(&crate::io::RealDisk, path, content)
}

/// Continues an interrupted restore, which has already written the log range `range` to disk. Deletes the files outside
/// of that range.
pub fn resume_restore(
    root: &Path,
    file_size: i64,
    range: Range<i64>,
) -> Result<Restoring, StoreError> {
    Restoring::resume(root, file_size, range)
}

pub fn sync_restore(restoring: &Restoring) -> Result<(), StoreError> {
    restoring.sync()
}

/// Reads from the log of an unfinished restore in `root`. The range must lie within one file.
pub fn read_unfinished_log(
    root: &Path,
    file_size: i64,
    range: Range<i64>,
) -> Result<Vec<u8>, StoreError> {
    Restoring::read(root, file_size, range)
}
