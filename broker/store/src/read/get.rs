//! Serves a pull: gets messages of a consume queue from an offset on (`DefaultMessageStore` of RocketMQ 4.9.8).
//!
//! Normally each queue entry leads straight to its record. If an entry does not, the slower `process_suspect_entry`
//! finds out why.

use std::cell::RefCell;

use bytes::Bytes;

use super::archived::TieredQueue;
use super::blocks::Span;
use super::rebuild::is_record_of;
use super::{Limits, Reader};
use crate::consume_queue::entry::{ENTRY_LEN, entries};
use crate::consume_queue::{Blocking, ConsumeQueue, ExtUnit, QueueEntry, ReadError};
use crate::offset::QueueOffset;

/// Maximum number of queue entries that one pull reads, unless it requests more messages than that.
pub(super) const MAX_SCANNED: usize = 800;
/// A pull that already has `TYPICAL_PULL_COUNT` messages stops once it has read from more than this many spans
/// (contiguous pieces) of the log. The queues' records are interleaved, so this limit keeps the consumers of different
/// queues close together in the log, where they can share cached blocks.
const MAX_SPANS: usize = 16;
/// The number of messages that RocketMQ's clients request by default.
const TYPICAL_PULL_COUNT: usize = 32;

#[derive(Debug, Clone, Copy)]
pub struct GetRequest<'a> {
    pub topic: &'a str,
    pub queue_id: i32,
    /// Offset of the first message.
    pub offset: QueueOffset,
    /// Maximum number of messages. The store's configured limits apply too. The first message is always returned.
    pub max_count: usize,
    /// Maximum number of bytes. The store's configured limits apply too.
    pub max_bytes: usize,
}

/// The status of a pull. Names and meanings are those of RocketMQ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GetStatus {
    /// There are messages.
    Found,
    /// No message matched the filter.
    NoMatchedMessage,
    /// The queue has entries, but their messages were just deleted.
    MessageWasRemoving,
    /// The offset is in the queue, but no file contains it.
    OffsetFoundNull,
    /// The offset is beyond the queue's end.
    OffsetOverflowBadly,
    /// The offset is the queue's end: the next message will get it.
    OffsetOverflowOne,
    /// The offset is before the first message.
    OffsetTooSmall,
    /// The queue is empty, or does not exist.
    NoMessageInQueue,
}

/// The result of `Reader::get`. The records themselves are appended to its `out` argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GetResult {
    pub status: GetStatus,
    /// Offset for the next call.
    pub next_begin_offset: QueueOffset,
    /// The offset of the queue's first message.
    pub min_offset: QueueOffset,
    /// The offset after the queue's last message.
    pub max_offset: QueueOffset,
    pub count: usize,
    /// Total length of the returned messages.
    pub bytes: usize,
    /// Distance from the last entry read to the end of the log; 0 if none was read.
    pub behind_bytes: i64,
    /// Whether the consumer is so far behind that it should read from a slave.
    pub suggest_pulling_from_slave: bool,
}

/// Decides which messages are returned. The store knows only a hash of each tag, so clients must compare the tag
/// itself.
pub trait MessageFilter {
    /// Checks a queue entry by the hash of its tags, and by its extension unit if it has one. `tags_code` is `None` if
    /// the unit cannot be read; the message must pass then.
    fn matches_entry(&mut self, tags_code: Option<i64>, unit: Option<&ExtUnit>) -> bool;

    /// Checks a record whose entry has passed.
    fn matches_record(&mut self, record: &[u8]) -> bool {
        let _ = record;
        true
    }

    /// Whether every message passes, so that a pull need not read extra entries.
    fn matches_all(&self) -> bool {
        false
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub struct NoFilter;

impl MessageFilter for NoFilter {
    fn matches_entry(&mut self, _tags_code: Option<i64>, _unit: Option<&ExtUnit>) -> bool {
        true
    }
}

thread_local! {
    /// A reusable buffer for the encoded queue entries of a pull.
    static ENTRIES: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

impl Reader {
    /// Gets messages and adds their records to `out`. Stops at the end of the queue file that holds the first entry.
    ///
    /// # Errors
    /// [`ReadError::WouldBlock`] if something must be read from disk and `blocking` does not allow it. Then `out` is
    /// unchanged, but the filter may have been called. Other errors mean that the disk or the archive has failed, or
    /// that the first record is damaged and awaits repair.
    pub fn get(
        &self,
        request: &GetRequest<'_>,
        filter: &mut dyn MessageFilter,
        blocking: Blocking,
        out: &mut Vec<Bytes>,
    ) -> Result<GetResult, ReadError> {
        let len_before = out.len();
        let queue = self.queues.get(request.topic, request.queue_id);
        let mut scratch = ENTRIES.take();
        let result = self.get_from(
            queue.as_deref(),
            request,
            filter,
            blocking,
            &mut scratch,
            out,
        );
        ENTRIES.set(scratch);
        result.inspect_err(|_| out.truncate(len_before))
    }

    fn get_from(
        &self,
        queue: Option<&ConsumeQueue>,
        request: &GetRequest<'_>,
        filter: &mut dyn MessageFilter,
        blocking: Blocking,
        scratch: &mut Vec<u8>,
        out: &mut Vec<Bytes>,
    ) -> Result<GetResult, ReadError> {
        let offset = request.offset.get();
        // A queue has two tiers: the archive, and the local disk.
        let tiers = self.tiered_queue(request.topic, request.queue_id);
        let queue = queue.filter(|queue| queue.max_offset() > 0);
        let local = queue.map_or_else(
            || tiers.local(),
            |queue| queue.min_offset()..queue.max_offset(),
        );
        let min = tiers.min_offset(local.start);
        let max = local.end;
        let range = (min, max);
        if max == 0 {
            return Ok(self.empty_result(request, range, GetStatus::NoMessageInQueue, 0));
        }
        if offset < min {
            return Ok(self.empty_result(request, range, GetStatus::OffsetTooSmall, min));
        }
        if offset == max {
            return Ok(self.empty_result(request, range, GetStatus::OffsetOverflowOne, offset));
        }
        if offset > max {
            return Ok(self.empty_result(request, range, GetStatus::OffsetOverflowBadly, max));
        }
        if offset < local.start {
            return tiers.get(request, filter, blocking, out);
        }
        let Some(queue) = queue else {
            // The queue was missing or empty when this call began. Its first message has arrived since, but answer as
            // if it had not.
            return Ok(self.empty_result(request, range, GetStatus::OffsetOverflowOne, offset));
        };
        let entries_to_read = match filter.matches_all() {
            // Read one more entry, whose log offset shows how far the consumer is behind.
            true => request.max_count.max(1).saturating_add(1),
            false => MAX_SCANNED.max(request.max_count),
        };
        queue.read(offset, entries_to_read, scratch, blocking)?;
        if scratch.is_empty() {
            if tiers.archive_containing(offset).is_some() {
                return tiers.get(request, filter, blocking, out);
            }
            // The queue's file is missing. Pass one zeroed entry to the scan, which treats it as damaged and rebuilds
            // it.
            scratch.resize(ENTRY_LEN, 0);
        }
        let mut scan = Scan {
            reader: self,
            tiers,
            first_offset: offset,
            needs_archive: false,
            limits: self.limits(),
            queue,
            blocking,
            log_max: self.log.max_offset().get(),
            high_watermark: self.log.dispatch_limit().get(),
            max_count: request.max_count,
            max_bytes: request.max_bytes,
            span: Span::default(),
            span_count: 0,
            found_deleted_record: false,
            last_entry_log_offset: None,
            count: 0,
            bytes: 0,
        };
        let processed = scan.run(scratch, filter, out)?;
        if processed == 0 && scan.needs_archive {
            return tiers.get(request, filter, blocking, out);
        }
        if processed == 0 {
            // The first message is not visible yet, so answer as if the queue ended here.
            return Ok(self.empty_result(request, range, GetStatus::OffsetOverflowOne, offset));
        }
        let behind_bytes = scan.last_entry_log_offset.map_or(0, |at| scan.log_max - at);
        let status = match (scan.count, scan.found_deleted_record) {
            (0, false) => GetStatus::NoMatchedMessage,
            (0, true) => GetStatus::MessageWasRemoving,
            _ => GetStatus::Found,
        };
        Ok(GetResult {
            status,
            next_begin_offset: QueueOffset(offset + processed as i64),
            min_offset: QueueOffset(min),
            max_offset: QueueOffset(max),
            count: scan.count,
            bytes: scan.bytes,
            behind_bytes,
            suggest_pulling_from_slave: behind_bytes > scan.limits.memory_window,
        })
    }

    /// The result if no entry was read. The consumer is told to continue at `next`, unless `keep_wrong_offsets` is set.
    fn empty_result(
        &self,
        request: &GetRequest<'_>,
        (min, max): (i64, i64),
        status: GetStatus,
        next: i64,
    ) -> GetResult {
        let next = if self.limits().keep_wrong_offsets {
            request.offset.get()
        } else {
            next
        };
        GetResult {
            status,
            next_begin_offset: QueueOffset(next),
            min_offset: QueueOffset(min),
            max_offset: QueueOffset(max),
            count: 0,
            bytes: 0,
            behind_bytes: 0,
            suggest_pulling_from_slave: false,
        }
    }
}

/// The state of one pull while it goes through the queue's entries.
struct Scan<'a> {
    reader: &'a Reader,
    tiers: TieredQueue<'a>,
    first_offset: i64,
    /// Whether the scan has stopped at a message that only the archive still has.
    needs_archive: bool,
    limits: Limits,
    queue: &'a ConsumeQueue,
    blocking: Blocking,
    log_max: i64,
    /// Messages from this log offset on are not visible to consumers yet, although recovery may have added them to
    /// their queues.
    high_watermark: i64,
    max_count: usize,
    max_bytes: usize,
    /// The bytes of the log that were read last. Later records are sliced from them if possible.
    span: Span,
    /// How often `span` has moved to another part of the log.
    span_count: usize,
    /// Whether an entry was skipped because retention has deleted its record.
    found_deleted_record: bool,
    last_entry_log_offset: Option<i64>,
    count: usize,
    bytes: usize,
}

enum Outcome {
    /// The message was added to the result, or was filtered out.
    Done,
    /// The pull ends before this entry.
    Stop,
    /// The entry does not lead to its record, or may be damaged.
    NoRecord,
}

impl Scan<'_> {
    /// Returns how many entries were processed before a limit was reached.
    fn run(
        &mut self,
        bytes: &[u8],
        filter: &mut dyn MessageFilter,
        out: &mut Vec<Bytes>,
    ) -> Result<usize, ReadError> {
        for (index, entry) in entries(bytes).enumerate() {
            let later_entries = bytes.get((index + 1) * ENTRY_LEN..).unwrap_or_default();
            let mut outcome = self.process_entry(index, &entry, later_entries, filter, out)?;
            if let Outcome::NoRecord = outcome {
                outcome = match self.process_suspect_entry(index, entry, filter, out) {
                    // Return the messages before this entry instead of failing the whole call.
                    Err(ReadError::Store(_)) if index > 0 => Outcome::Stop,
                    outcome => outcome?,
                };
            }
            if let Outcome::Stop = outcome {
                return Ok(index);
            }
        }
        Ok(bytes.len() / ENTRY_LEN)
    }

    /// Adds the entry's record to `out`, unless the filter or a limit prevents it. `later_entries` holds the
    /// encoded entries after `entry`.
    #[inline(always)]
    fn process_entry(
        &mut self,
        index: usize,
        entry: &QueueEntry,
        later_entries: &[u8],
        filter: &mut dyn MessageFilter,
        out: &mut Vec<Bytes>,
    ) -> Result<Outcome, ReadError> {
        // The entry is unwritten, is a filler, or points beyond the log.
        if entry.physical_end().is_none_or(|end| end > self.log_max) {
            return Ok(Outcome::NoRecord);
        }
        if entry.physical_offset >= self.high_watermark {
            return Ok(Outcome::Stop);
        }
        self.last_entry_log_offset = Some(entry.physical_offset);
        if self.would_exceed_limit(entry) {
            return Ok(Outcome::Stop);
        }
        if !self.passes_filter(entry, filter)? {
            // The rejected entry may have a damaged tags code: if the next entry is all zeros, the disk may have lost a
            // block that begins inside this one. Then check the entry against the log before skipping its message.
            return Ok(match entries(later_entries).next() {
                Some(next) if !next.is_written() => Outcome::NoRecord,
                _ => Outcome::Done,
            });
        }
        let record = match self.read_record(entry, later_entries) {
            // The pull has enough messages, so return them. `WouldBlock` would make the caller read them all again on
            // another thread.
            Err(ReadError::WouldBlock) if self.count >= TYPICAL_PULL_COUNT => {
                return Ok(Outcome::Stop);
            }
            record => record?,
        };
        let offset = self.first_offset + index as i64;
        let Some(record) = record.filter(|record| is_record_of(self.queue, offset, record)) else {
            return Ok(Outcome::NoRecord);
        };
        if filter.matches_record(&record) {
            self.count += 1;
            self.bytes += record.len();
            out.push(record);
        }
        Ok(Outcome::Done)
    }

    /// Handles an entry that has not led to its record. The possible causes are checked in this order:
    ///
    /// 1. The entry is damaged. `checked_entry` corrects it, and it is processed again. This step is skipped if the
    ///    record is known to be absent.
    /// 2. The message is now only in the archive. The scan stops, and a pull that starts at this offset reads it from
    ///    there.
    /// 3. There is no message, so the entry is skipped.
    #[cold]
    fn process_suspect_entry(
        &mut self,
        index: usize,
        mut entry: QueueEntry,
        filter: &mut dyn MessageFilter,
        out: &mut Vec<Bytes>,
    ) -> Result<Outcome, ReadError> {
        let offset = self.first_offset + index as i64;
        if !self.reader.is_known_absent(self.queue, offset, &entry) {
            if self.blocking == Blocking::Refused {
                return Err(ReadError::WouldBlock);
            }
            entry = self.reader.checked_entry(self.queue, offset)?;
            match self.process_entry(index, &entry, &[], filter, out)? {
                Outcome::NoRecord => {}
                outcome => return Ok(outcome),
            }
        }
        if self.update_needs_archive(index) {
            return Ok(Outcome::Stop);
        }
        if !entry.is_filler() {
            // The log has no intact record for this entry. If another replica may still supply a copy,
            // `report_missing_record` returns an error, so that the consumer does not skip the message.
            self.reader.report_missing_record(entry.physical_offset)?;
            self.found_deleted_record |= entry.physical_offset < self.reader.log.min_offset().get();
        }
        Ok(Outcome::Done)
    }

    /// Sets and returns `needs_archive`: whether the archive has this entry's message. An entry can outlive its record,
    /// because retention deletes a log file before it raises the queues' minimum offsets.
    fn update_needs_archive(&mut self, index: usize) -> bool {
        self.needs_archive = self
            .tiers
            .archive_containing(self.first_offset + index as i64)
            .is_some();
        self.needs_archive
    }

    fn read_record(
        &mut self,
        entry: &QueueEntry,
        later_entries: &[u8],
    ) -> Result<Option<Bytes>, ReadError> {
        let extent = |entry: &QueueEntry| (entry.physical_offset, entry.size as usize);
        let mut room = self
            .remaining_bytes(entry)
            .saturating_sub(entry.size as usize);
        let following = entries(later_entries)
            .map(|next| extent(&next))
            .take_while(|(_, len)| {
                let fits = *len <= room;
                room = room.saturating_sub(*len);
                fits
            });
        let (reader, span_start_before) = (self.reader, self.span.at);
        let record =
            reader.record_of_entry(&mut self.span, extent(entry), following, self.blocking);
        self.span_count += usize::from(self.span.at != span_start_before);
        record
    }

    /// The result's limits as `(bytes, messages)`.
    fn limits_for(&self, entry: &QueueEntry) -> (usize, usize) {
        let limits = &self.limits;
        match self.log_max - entry.physical_offset <= limits.memory_window {
            true => (limits.memory_max_bytes, limits.memory_max_count),
            false => (limits.disk_max_bytes, limits.disk_max_count),
        }
    }

    fn remaining_bytes(&self, entry: &QueueEntry) -> usize {
        let (byte_limit, _) = self.limits_for(entry);
        byte_limit.min(self.max_bytes).saturating_sub(self.bytes)
    }

    fn would_exceed_limit(&self, entry: &QueueEntry) -> bool {
        let (_, count_limit) = self.limits_for(entry);
        let is_scattered = self.count >= TYPICAL_PULL_COUNT && self.span_count > MAX_SPANS;
        self.count > 0
            && (self.count >= self.max_count.min(count_limit)
                || entry.size as usize > self.remaining_bytes(entry)
                || is_scattered)
    }

    fn passes_filter(
        &self,
        entry: &QueueEntry,
        filter: &mut dyn MessageFilter,
    ) -> Result<bool, ReadError> {
        if !crate::consume_queue::ext::is_address(entry.tags_code) {
            return Ok(filter.matches_entry(Some(entry.tags_code), None));
        }
        let unit = self.queue.ext_unit(entry.tags_code, self.blocking)?;
        Ok(filter.matches_entry(unit.as_ref().map(|u| u.tags_code), unit.as_ref()))
    }
}
