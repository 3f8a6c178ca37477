//! One consume queue. Its entries are kept in files, and the newest also in memory.
//!
//! A new entry goes to the in-memory `tail`, where it can be read at once. Entries are written in batches or at a
//! flush, because with thousands of queues, one write per entry would take more time than everything else. Entries that
//! are lost in a crash are rebuilt from the log.
//!
//! There are two locks, because a file write can wait 10 to 80 ms while the log is flushed, and readers must not wait
//! for it. `writer` is held for every change, including its file writes. `tail` is held only to copy memory. Lock
//! `writer` before `tail`.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;

use minimq_protocol::name::TIMER_TOPIC;

use super::correct::QueueEnd;
use super::entry::{ENTRY_LEN, QueueEntry, entries};
use super::ext::{self, ExtUnit, ExtWriter};
use super::segments::{SegmentIo, Segments};
use super::usage::RecordSizes;
use super::{Blocking, QueueSettings, ReadError};
use crate::dispatch_record::DispatchRecord;
use crate::error::StoreError;

pub(super) const ENTRY_BYTES: i64 = ENTRY_LEN as i64;

/// How many of the last entries are kept in memory, so that consumers without lag need no file access.
pub(super) const TAIL_ENTRIES: usize = 64;

/// When this many entries exist only in memory, the next entry causes a write.
const WRITE_BATCH_ENTRIES: i64 = 64;

/// How many entries are read at a time when a whole range is needed.
pub(super) const WALK_BATCH_ENTRIES: i64 = 3200;

/// How many entries a search reads at a time. It usually ends at one of the first.
pub(super) const SEARCH_BATCH_ENTRIES: i64 = 32;

const FILLER_BATCH_ENTRIES: i64 = 4096;

/// The largest gap in queue offsets that is padded with filler entries. A record that would need a larger gap is
/// considered damaged.
pub(super) const MAX_GAP: i64 = 1 << 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pushed {
    /// The entry was added and can be read.
    Added,
    /// The record already has its entry.
    Present,
    /// An older record has this queue offset, so the new one gets no entry.
    NumberTaken,
    /// The queue offset is impossible, so the record is damaged.
    Refused,
    /// The queue was deleted meanwhile. Look it up again.
    Deleted,
}

/// What becomes of a new entry if the disk has no room for the unwritten entries before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhenFull {
    /// Return the error. The dispatcher tries again later.
    Fail,
    /// Keep the entry in memory. Recovery cannot wait for space, because expired files are deleted only after the store
    /// has opened.
    KeepInMemory,
}

#[derive(Debug)]
pub struct ConsumeQueue {
    topic: Box<str>,
    queue_id: i32,
    pub(super) files: Segments,
    pub(super) ext_files: Option<Segments>,
    /// Queue offset of the first entry whose message is still in the log.
    pub(super) min: AtomicI64,
    /// Queue offset after the last readable entry.
    pub(super) max: AtomicI64,
    /// No intact entry from `min` on refers to a record below this log offset.
    pub(super) min_log_offset: AtomicI64,
    /// Held while the log is searched for the records of damaged entries. Locked before `writer`.
    pub(crate) rebuilding: Mutex<()>,
    /// The log offset below which the topic's messages are hidden. Changed only while `writer` is locked.
    pub(super) low_watermark: AtomicI64,
    /// The entries below this queue offset are hidden by the low watermark.
    pub(super) hidden_below: AtomicI64,
    /// The entries below this queue offset are synced.
    flushed: AtomicI64,
    pub(super) writer: Mutex<Writer>,
    tail: Mutex<Tail>,
}

#[derive(Debug)]
pub(super) struct Writer {
    /// Queue offset of the next entry.
    next: i64,
    /// The entries below this queue offset are written to the files.
    pub(super) written: i64,
    /// The log offset after the last record that has an entry.
    pub(super) physical_end: i64,
    /// As `physical_end`, but ignoring damaged records, which get only a filler.
    message_end: i64,
    /// The end of the entries that are known to be on disk.
    pub(super) synced: QueueEnd,
    /// The queue's next offset before the restart, as its files showed it. Entries beyond the recovered end of the log
    /// do not count.
    pub(super) next_before_restart: i64,
    /// Whether there is no entry yet, in the files or in memory.
    pub(super) empty: bool,
    pub(super) ext: ExtWriter,
    /// Record sizes of the entries that recovery has scanned, and of those added since.
    pub(super) sizes: RecordSizes,
    /// The state of the files as recovery found it. Kept until the queue is truncated.
    pub(super) on_disk: OnDisk,
    /// The first entry, cached by loading so that recovery need not reread it. `raise_min` takes it.
    pub(super) first_entry: Option<QueueEntry>,
    /// Whether an entry was added since the last call of `ConsumeQueue::release_idle_memory`.
    recently_used: bool,
    pub(super) deleted: bool,
    /// An operation that releases the lock midway, such as a flush, compares the generation afterwards to detect a
    /// stale result.
    pub(super) generation: u64,
}

/// What [`ConsumeQueue::recover`] found on disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct OnDisk {
    /// Queue offset just past the last entry.
    pub(super) end: i64,
    /// Log offset just past the last entry's record.
    pub(super) physical_end: i64,
    /// Whether bytes after the last entry must be erased.
    pub(super) dirty: bool,
    /// Whether the last stop was a crash. Then even zeros after the last entry need a sync, because the crashed process
    /// may have erased entries there without syncing.
    pub(super) follows_crash: bool,
}

/// The last entries, including all that are not written yet.
#[derive(Debug, Default)]
struct Tail {
    /// Queue offset of the first entry in `bytes`.
    from: i64,
    bytes: Vec<u8>,
}

impl ConsumeQueue {
    /// Does not access the disk.
    pub(super) fn new(
        topic: &str,
        queue_id: i32,
        settings: &QueueSettings,
        segment_io: &Arc<SegmentIo>,
    ) -> Self {
        let folder_under = |root: &Path| root.join(topic).join(queue_id.to_string());
        let ext = settings.ext.as_ref();
        Self {
            topic: topic.into(),
            queue_id,
            files: Segments::new(
                folder_under(&settings.folder),
                settings.file_len,
                "mappedFileSizeConsumeQueue",
                segment_io,
            ),
            ext_files: ext.map(|ext| {
                Segments::new(
                    folder_under(&ext.folder),
                    ext.file_len,
                    "mappedFileSizeConsumeQueueExt",
                    segment_io,
                )
            }),
            min: AtomicI64::new(0),
            max: AtomicI64::new(0),
            min_log_offset: AtomicI64::new(0),
            rebuilding: Mutex::default(),
            low_watermark: AtomicI64::new(0),
            hidden_below: AtomicI64::new(0),
            flushed: AtomicI64::new(0),
            writer: Mutex::new(Writer::new()),
            tail: Mutex::default(),
        }
    }

    pub fn topic(&self) -> &str {
        &self.topic
    }

    pub fn queue_id(&self) -> i32 {
        self.queue_id
    }

    /// Offset of the first entry whose message is still in the log, and not below the topic's low watermark. Equals
    /// [`Self::max_offset`] if there is none.
    pub fn min_offset(&self) -> i64 {
        let hidden = self.hidden_below.load(Ordering::Acquire);
        self.stored_min().max(hidden.min(self.max_offset()))
    }

    /// As [`Self::min_offset`], but including the entries that the low watermark hides.
    pub(crate) fn stored_min(&self) -> i64 {
        self.min.load(Ordering::Acquire)
    }

    /// Offset of the next message. All entries below it can be read.
    pub fn max_offset(&self) -> i64 {
        self.max.load(Ordering::Acquire)
    }

    /// End of the last entry's record in the commit log; 0 if the queue has no messages.
    pub fn physical_end(&self) -> i64 {
        self.writer.lock().physical_end
    }

    /// Adds an entry for a record. If the entry already exists, nothing changes, so a record may be dispatched twice. A
    /// gap before the entry is padded with fillers, and a damaged record gets a filler too. `bit_map` is the filter
    /// bitmap for the extension unit, or empty if none was computed.
    ///
    /// # Errors
    /// When earlier entries cannot be written. The new entry is then not added.
    pub fn push(&self, record: &DispatchRecord<'_>, bit_map: &[u8]) -> Result<Pushed, StoreError> {
        self.push_with(record, bit_map, WhenFull::Fail)
    }

    pub(crate) fn push_with(
        &self,
        record: &DispatchRecord<'_>,
        bit_map: &[u8],
        when_full: WhenFull,
    ) -> Result<Pushed, StoreError> {
        let mut writer = self.writer.lock();
        if writer.deleted {
            return Ok(Pushed::Deleted);
        }
        let queue_offset = record.queue_offset.get();
        if !self.is_plausible(&writer, record) {
            return Ok(Pushed::Refused);
        }
        let physical_end = record.end().get();
        // Records arrive in log order, so a record that ends at or before `physical_end` already has its entry.
        if physical_end <= writer.physical_end {
            return Ok(Pushed::Present);
        }
        // A newer record with queue offset 0 means that the topic was deleted and created again.
        if queue_offset == 0 && !writer.empty {
            self.reset(&mut writer)?;
        }
        // An offset below the queue's end is still free if no message has that offset or a later one, as when only
        // fillers follow. The end then moves back to that offset.
        if queue_offset < writer.next && !self.try_rewind_to(&mut writer, queue_offset)? {
            return Ok(Pushed::NumberTaken);
        }
        if writer.next - writer.written >= WRITE_BATCH_ENTRIES {
            self.write_batch(&mut writer, when_full)?;
        }
        if writer.empty {
            self.min_log_offset
                .store(record.physical_offset.get(), Ordering::Release);
        }
        if queue_offset > writer.next || writer.empty {
            // If all earlier messages have expired, the queue begins after the gap. Fillers at its start would hide
            // the archive's messages at those offsets.
            if self.stored_min() == writer.next {
                self.min.store(queue_offset, Ordering::Release);
            }
            self.pad(&mut writer, queue_offset, when_full)?;
        }
        let entry = self.entry_for(&mut writer, record, bit_map);
        writer.physical_end = physical_end;
        writer.message_end = entry.physical_end().unwrap_or(writer.message_end);
        writer.recently_used = true;
        writer.sizes.add(&entry);
        if record.physical_offset.get() < self.low_watermark.load(Ordering::Relaxed) {
            self.hidden_below.store(queue_offset + 1, Ordering::Release);
        }
        self.append_to_tail(&mut writer, &entry);
        self.assert_bounds(&writer);
        Ok(Pushed::Added)
    }

    fn append_to_tail(&self, writer: &mut Writer, entry: &QueueEntry) {
        self.tail.lock().bytes.extend_from_slice(&entry.encode());
        writer.next += 1;
        // Never lower `max`. In an empty queue that begins in the middle of a file, `pad` adds fillers below `max`.
        self.max.fetch_max(writer.next, Ordering::AcqRel);
    }

    fn is_plausible(&self, writer: &Writer, record: &DispatchRecord<'_>) -> bool {
        let queue_offset = record.queue_offset.get();
        let is_gap_allowed = writer.empty || queue_offset.saturating_sub(writer.next) <= MAX_GAP;
        // The entry's byte position, and the end of its file, must fit into an `i64`.
        let is_addressable =
            (0..i64::MAX / ENTRY_BYTES - self.files.file_len()).contains(&queue_offset);
        is_gap_allowed && is_addressable && record.physical_offset.get() >= 0 && record.size > 0
    }

    fn entry_for(
        &self,
        writer: &mut Writer,
        record: &DispatchRecord<'_>,
        bit_map: &[u8],
    ) -> QueueEntry {
        if record.damaged {
            return QueueEntry::FILLER;
        }
        let tags_code = record.tags_code;
        // Timed messages get no extension unit: their entries are read often, and no filter needs one.
        let files = self
            .ext_files
            .as_ref()
            .filter(|_| record.topic != TIMER_TOPIC);
        let ext_address = files.and_then(|files| {
            writer
                .ext
                .push(files.file_len(), tags_code, record.store_timestamp, bit_map)
        });
        QueueEntry {
            physical_offset: record.physical_offset.get(),
            size: record.size,
            tags_code: ext_address.unwrap_or(tags_code),
        }
    }

    /// Discards all entries, because they belong to a topic that was deleted and created again.
    fn reset(&self, writer: &mut Writer) -> Result<(), StoreError> {
        tracing::info!(
            topic = self.topic(),
            queue = self.queue_id,
            "numbers start again: old entries dropped"
        );
        self.delete_files()?;
        self.set_end(writer, 0, 0);
        *writer = Writer {
            on_disk: std::mem::take(&mut writer.on_disk),
            generation: writer.generation,
            ..Writer::new()
        };
        Ok(())
    }

    /// Used in recovery. Removes all entries if the last record ends at or below `log_offset`. Returns whether it did.
    pub(crate) fn reset_if_ends_by(&self, log_offset: i64) -> Result<bool, StoreError> {
        let mut writer = self.writer.lock();
        let should_reset = !writer.deleted && writer.ends_by(log_offset);
        if should_reset {
            self.reset(&mut writer)?;
        }
        Ok(should_reset)
    }

    fn delete_files(&self) -> Result<(), StoreError> {
        [Some(&self.files), self.ext_files.as_ref()]
            .into_iter()
            .flatten()
            .try_for_each(Segments::delete_all)
    }

    /// Used in recovery if the files are not usable. Removes them and returns the offset that the next message would
    /// have had.
    pub(super) fn discard_files(&self) -> Result<i64, StoreError> {
        let mut writer = self.writer.lock();
        self.delete_files()?;
        let max = self.max_offset();
        self.set_end(&mut writer, 0, 0);
        *writer = Writer {
            generation: writer.generation,
            ..Writer::new()
        };
        Ok(max)
    }

    /// Makes an empty queue continue at `queue_offset`, although neither the queue nor the log has the earlier
    /// messages.
    pub(crate) fn begin_at(&self, queue_offset: i64) {
        let mut writer = self.writer.lock();
        if writer.empty && queue_offset > writer.next {
            self.set_end(&mut writer, queue_offset, 0);
            writer.empty = true;
            self.min.store(queue_offset, Ordering::Release);
        }
    }

    /// Whether the queue has no entry. Its next offset is then persisted only in the queue list.
    pub(super) fn is_empty(&self) -> bool {
        self.writer.lock().empty
    }

    /// Deletes the files if the log has none of their messages. The queue keeps its next offset. Returns whether the
    /// files were deleted.
    pub(crate) fn delete_expired_files(&self, log_min: i64) -> Result<bool, StoreError> {
        // Delete the oldest files first, so that an interruption leaves no gap between files.
        self.clean(log_min)?;
        let mut writer = self.writer.lock();
        if writer.deleted || writer.empty || writer.physical_end > log_min {
            return Ok(false);
        }
        self.delete_files()?;
        let next = self.max_offset();
        self.set_end(&mut writer, next, 0);
        self.clear_tail(&writer);
        (writer.empty, writer.ext) = (true, ExtWriter::default());
        writer.synced = QueueEnd::default();
        self.min.store(next, Ordering::Release);
        Ok(true)
    }

    /// Adds filler entries up to `to`. If the queue is empty, starts with the file that contains `to`.
    pub(super) fn pad(
        &self,
        writer: &mut Writer,
        to: i64,
        when_full: WhenFull,
    ) -> Result<(), StoreError> {
        if writer.empty {
            let first = self.files.start_of(to * ENTRY_BYTES) / ENTRY_BYTES;
            // Delete older files, which may have entries of messages that the log has lost.
            self.files.delete_below(first * ENTRY_BYTES)?;
            (writer.next, writer.written) = (first, first);
            self.tail.lock().from = first;
            // Set before the first entry becomes visible, so that the minimum is never a filler entry.
            self.min.store(to, Ordering::Release);
            writer.empty = false;
        } else {
            tracing::warn!(
                topic = &*self.topic,
                queue = self.queue_id,
                from = writer.next,
                to,
                "entries missing in a consume queue, padded with filler"
            );
        }
        while writer.next < to {
            self.append_to_tail(writer, &QueueEntry::FILLER);
            if writer.next - writer.written >= FILLER_BATCH_ENTRIES {
                self.write_batch(writer, when_full)?;
            }
        }
        Ok(())
    }

    /// Writes the entries that are only in memory. After an error they stay there.
    pub fn write_out(&self) -> Result<(), StoreError> {
        self.write_pending(&mut self.writer.lock())
    }

    fn write_batch(&self, writer: &mut Writer, when_full: WhenFull) -> Result<(), StoreError> {
        let unwritten = writer.next.abs_diff(writer.written);
        match when_full {
            WhenFull::Fail => self.write_pending(writer),
            // Try to write only when the backlog has doubled, because each attempt copies all unwritten entries.
            WhenFull::KeepInMemory if unwritten.is_power_of_two() => self.write_if_room(writer),
            WhenFull::KeepInMemory => Ok(()),
        }
    }

    /// As `write_pending`, but on a full disk the entries stay in memory. A queue with extension files still fails on a
    /// full disk, because recovery reads those files to find where the units end.
    pub(super) fn write_if_room(&self, writer: &mut Writer) -> Result<(), StoreError> {
        match self.write_pending(writer) {
            Err(error) if error.lacks_space() && self.ext_files.is_none() => Ok(()),
            written => written,
        }
    }

    /// `bytes` are the last entries of the queue's files, which end at the queue offset `end`.
    pub(super) fn load_tail(&self, writer: &mut Writer, end: i64, bytes: Vec<u8>) {
        (writer.next, writer.written) = (end, end);
        let from = end - (bytes.len() / ENTRY_LEN) as i64;
        *self.tail.lock() = Tail { from, bytes };
    }

    pub(super) fn in_memory_from(&self) -> i64 {
        self.tail.lock().from
    }

    /// Appends the entries at these offsets to `out`. Returns false, and copies nothing, unless all are in memory.
    pub(super) fn copy_from_tail(&self, queue_offsets: Range<i64>, out: &mut Vec<u8>) -> bool {
        self.tail
            .lock()
            .try_copy(queue_offsets.start, queue_offsets.end, out)
    }

    /// Copies the in-memory entries of this range over `out`, which holds what was read from the files, and extends
    /// `out` if needed.
    pub(super) fn overlay_tail(&self, queue_offsets: Range<i64>, out: &mut Vec<u8>) {
        let tail = self.tail.lock();
        let tail_end = tail.from + (tail.bytes.len() / ENTRY_LEN) as i64;
        let (from, to) = (
            queue_offsets.start.max(tail.from),
            queue_offsets.end.min(tail_end),
        );
        if from < to {
            let out_index = |offset: i64| (offset - queue_offsets.start) as usize * ENTRY_LEN;
            let tail_index = |offset: i64| (offset - tail.from) as usize * ENTRY_LEN;
            out.resize(out.len().max(out_index(to)), 0);
            out[out_index(from)..out_index(to)]
                .copy_from_slice(&tail.bytes[tail_index(from)..tail_index(to)]);
        }
    }

    pub(super) fn write_pending(&self, writer: &mut Writer) -> Result<(), StoreError> {
        if writer.deleted || writer.written >= writer.next {
            return Ok(());
        }
        if let Some(files) = &self.ext_files {
            writer.ext.write_out(files)?;
        }
        // Copy the entries, so that readers do not wait for the disk.
        let mut bytes = Vec::new();
        let copied = self
            .tail
            .lock()
            .try_copy(writer.written, writer.next, &mut bytes);
        debug_assert!(copied, "what is not written is in memory");
        self.files.write(writer.written * ENTRY_BYTES, &bytes)?;
        writer.written = writer.next;
        self.tail.lock().shorten(TAIL_ENTRIES);
        Ok(())
    }

    /// Frees the memory of the last entries if none was added since the previous call.
    pub(super) fn release_idle_memory(&self) {
        let mut writer = self.writer.lock();
        if !std::mem::take(&mut writer.recently_used) && writer.written == writer.next {
            self.clear_tail(&writer);
        }
    }

    /// Drops the in-memory entries. All of them must have been written to the files.
    pub(super) fn clear_tail(&self, writer: &Writer) {
        *self.tail.lock() = Tail {
            from: writer.next,
            bytes: Vec::new(),
        };
    }

    /// Copies the entries `[from, from + count)` into `out`, which is emptied first. Stops at the end of the file
    /// that contains `from`. Copies nothing if `from` is not below the maximum offset or no file contains it.
    pub fn read(
        &self,
        from: i64,
        count: usize,
        out: &mut Vec<u8>,
        blocking: Blocking,
    ) -> Result<(), ReadError> {
        out.clear();
        let max = self.max_offset();
        if from < 0 || from >= max {
            return Ok(());
        }
        let per_file = self.entries_per_file();
        let file_end = from - from % per_file + per_file;
        let end = file_end.min(max).min(from.saturating_add(count as i64));
        let in_memory_from = {
            let tail = self.tail.lock();
            if tail.try_copy(from, end, out) {
                return Ok(());
            }
            tail.from.clamp(from, end)
        };
        out.resize((in_memory_from - from) as usize * ENTRY_LEN, 0);
        let read_len = self.files.read_or_zeros(from * ENTRY_BYTES, out, blocking);
        out.truncate(*read_len.as_ref().unwrap_or(&0));
        read_len?;
        if !out.is_empty() {
            // Add the entries that are in memory. If the oldest of them has left memory meanwhile, none is added, and
            // the caller gets fewer entries.
            self.tail.lock().try_copy(in_memory_from, end, out);
        }
        Ok(())
    }

    /// May read from disk.
    pub fn entry(&self, queue_offset: i64) -> Result<Option<QueueEntry>, StoreError> {
        let mut bytes = Vec::with_capacity(ENTRY_LEN);
        self.read(queue_offset, 1, &mut bytes, Blocking::Allowed)
            .map_err(ReadError::into_store_error)?;
        Ok(entries(&bytes).next().filter(QueueEntry::is_written))
    }

    /// The extension unit of an entry. `None` if its tags code is not an address, or if the unit cannot be read.
    pub fn ext_unit(
        &self,
        tags_code: i64,
        blocking: Blocking,
    ) -> Result<Option<ExtUnit>, ReadError> {
        match &self.ext_files {
            Some(files) if ext::is_address(tags_code) => {
                if let Some(unit) = self.writer.lock().ext.pending_unit(tags_code) {
                    return Ok(Some(unit));
                }
                ext::read(files, tags_code, blocking)
            }
            _ => Ok(None),
        }
    }

    pub fn entries_per_file(&self) -> i64 {
        self.files.file_len() / ENTRY_BYTES
    }

    pub fn has_unflushed(&self, min_entries: i64) -> bool {
        self.max_offset() - self.flushed.load(Ordering::Acquire) >= min_entries.max(1)
    }

    /// Writes and syncs all entries and their extension units.
    pub fn flush(&self) -> Result<(), StoreError> {
        let written = self.write_for_flush()?;
        let (flushed, max) = (self.flushed.load(Ordering::Acquire), written.end.next);
        if flushed >= max {
            return Ok(());
        }
        if let Some(files) = &self.ext_files {
            let end = self.writer.lock().ext.written();
            let from = self.ext_start(flushed)?.unwrap_or(0);
            files.sync(from, end)?;
        }
        self.files.sync(flushed * ENTRY_BYTES, max * ENTRY_BYTES)?;
        self.set_flushed(written);
        Ok(())
    }

    /// Writes all entries. The caller must sync them, and then call [`Self::set_flushed`].
    pub(super) fn write_for_flush(&self) -> Result<FlushPoint, StoreError> {
        let mut writer = self.writer.lock();
        self.write_pending(&mut writer)?;
        Ok(writer.flush_point())
    }

    /// Recovery calls this once the files are synced, so that the next flush skips the queue. Does nothing if recovery
    /// has added entries.
    pub(super) fn set_flushed_if_unchanged(&self) {
        let writer = self.writer.lock();
        if !writer.recently_used && writer.written == writer.next {
            let written = writer.flush_point();
            drop(writer);
            self.set_flushed(written);
        }
    }

    /// Starts the writeback of the queue's last files, so that a later sync has less to write.
    pub(super) fn start_writeback(&self) -> Result<(), StoreError> {
        if let Some(files) = &self.ext_files {
            let end = self.writer.lock().ext.written();
            files.start_writeback(end)?;
        }
        self.files.start_writeback(self.max_offset() * ENTRY_BYTES)
    }

    /// Records that the written entries are synced, unless the queue was reset or truncated meanwhile.
    pub(super) fn set_flushed(&self, written: FlushPoint) {
        let mut writer = self.writer.lock();
        if writer.generation == written.generation {
            if !writer.empty {
                writer.synced = writer.synced.max(written.end);
            }
            self.flushed.fetch_max(written.end.next, Ordering::AcqRel);
        }
    }

    /// Byte offset of an entry's extension unit.
    fn ext_start(&self, queue_offset: i64) -> Result<Option<i64>, StoreError> {
        let entry = self
            .entry(queue_offset)?
            .filter(|e| ext::is_address(e.tags_code));
        Ok(entry.map(|e| ext::position_of(e.tags_code)))
    }

    /// Continues after entry `next - 1`, whose record ends at `physical_end`. Does not change the files.
    pub(super) fn set_end(&self, writer: &mut Writer, next: i64, physical_end: i64) {
        writer.written = match next <= writer.next {
            true => writer.written.min(next),
            false => next,
        };
        writer.next = next;
        self.tail.lock().end_at(next);
        if next <= self.stored_min() {
            writer.first_entry = None;
        }
        writer.empty = false;
        writer.generation += 1;
        writer.physical_end = physical_end;
        writer.message_end = physical_end;
        if next < writer.synced.next {
            writer.synced = QueueEnd {
                next,
                physical: physical_end,
            };
        }
        self.min.fetch_min(next, Ordering::AcqRel);
        self.hidden_below.fetch_min(next, Ordering::AcqRel);
        self.flushed.fetch_min(next, Ordering::AcqRel);
        self.max.store(next, Ordering::Release);
        self.assert_bounds(writer);
    }

    /// Checks the order of the queue's offsets in debug builds. They change only while `writer` is locked.
    pub(super) fn assert_bounds(&self, writer: &Writer) {
        if !cfg!(debug_assertions) {
            return;
        }
        let (topic, id) = (&self.topic, self.queue_id);
        let (min, max) = (self.stored_min(), self.max_offset());
        let (flushed, in_memory) = (self.flushed.load(Ordering::Acquire), self.in_memory_from());
        let (written, next) = (writer.written, writer.next);
        assert!(
            [0, min, max].is_sorted() && flushed <= max,
            "queue {id} of {topic} has the offsets {min}..{max}, and is flushed below {flushed}"
        );
        assert!(
            [in_memory, written, next, max].is_sorted(),
            "queue {id} of {topic} ends at {max}, but is in memory from {in_memory}, written below {written}, and goes \
             on at {next}"
        );
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.writer.lock().deleted
    }

    /// Deletes the queue, unless it has a record that ends after the log offset `below`, and returns whether it did. A
    /// deleted queue accepts no more entries. After an error the queue still exists, but some of its files may be gone.
    pub(super) fn delete(&self, below: i64) -> Result<bool, StoreError> {
        let mut writer = self.writer.lock();
        if writer.deleted {
            return Ok(true);
        }
        // The newer messages belong to a recreated topic.
        if writer.physical_end > below {
            return Ok(false);
        }
        self.delete_files()?;
        writer.deleted = true;
        Ok(true)
    }
}

/// The end of the entries that a flush has written, and the queue's generation at that time.
#[derive(Debug, Clone, Copy)]
pub(super) struct FlushPoint {
    end: QueueEnd,
    generation: u64,
}

impl Writer {
    /// Whether the queue's last record is known, and ends at or below `log_offset`.
    pub(super) fn ends_by(&self, log_offset: i64) -> bool {
        (1..=log_offset).contains(&self.physical_end)
    }

    fn flush_point(&self) -> FlushPoint {
        FlushPoint {
            end: QueueEnd {
                next: self.written,
                physical: self.message_end,
            },
            generation: self.generation,
        }
    }

    fn new() -> Self {
        Self {
            next: 0,
            written: 0,
            physical_end: 0,
            message_end: 0,
            synced: QueueEnd::default(),
            next_before_restart: 0,
            empty: true,
            ext: ExtWriter::default(),
            sizes: RecordSizes::default(),
            on_disk: OnDisk::default(),
            first_entry: None,
            recently_used: false,
            deleted: false,
            generation: 0,
        }
    }
}

impl Tail {
    /// Continues at the queue offset `next`. Keeps the entries before `next`, unless that would leave a gap.
    fn end_at(&mut self, next: i64) {
        match usize::try_from(next - self.from).map(|kept| kept.saturating_mul(ENTRY_LEN)) {
            Ok(len) if len <= self.bytes.len() => self.bytes.truncate(len),
            _ => (self.from, self.bytes) = (next, Vec::new()),
        }
    }

    /// Keeps only the last `kept` entries, if there are at least twice as many.
    fn shorten(&mut self, kept: usize) {
        let kept_bytes = kept * ENTRY_LEN;
        if self.bytes.len() >= 2 * kept_bytes {
            let dropped_bytes = self.bytes.len() - kept_bytes;
            self.bytes.drain(..dropped_bytes);
            self.bytes.shrink_to(4 * kept_bytes);
            self.from += (dropped_bytes / ENTRY_LEN) as i64;
        }
    }

    /// Appends the entries `[from, to)` to `out`. Returns false, and copies nothing, unless all are in memory.
    fn try_copy(&self, from: i64, to: i64, out: &mut Vec<u8>) -> bool {
        let (Ok(start), Ok(end)) = (
            usize::try_from(from - self.from),
            usize::try_from(to - self.from),
        ) else {
            return false;
        };
        match self.bytes.get(start * ENTRY_LEN..end * ENTRY_LEN) {
            Some(bytes) => out.extend_from_slice(bytes),
            None => return false,
        }
        true
    }
}
