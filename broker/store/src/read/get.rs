//! Gets messages of a queue from an offset on (`DefaultMessageStore` of RocketMQ 4.9.8): which ones, how many, and the
//! status if there are none.

use std::cell::RefCell;

use bytes::Bytes;

use super::archived::Seam;
use super::blocks::Span;
use super::rebuild::is_record_of;
use super::{Limits, Reader};
use crate::consume_queue::entry::{ENTRY_LEN, entries};
use crate::consume_queue::{Blocking, ConsumeQueue, ExtUnit, QueueEntry, ReadError};
use crate::offset::QueueOffset;

/// Maximum number of entries that one call reads, unless more messages are wanted.
pub(super) const MAX_SCANNED: usize = 800;
/// A call that has [`USUAL_COUNT`] messages ends when they lie in more parts of the log than this. The consumers of queues that are
/// mixed in the log then stay near each other, and find the blocks that the others have read.
const MOST_SPANS: usize = 16;
/// What RocketMQ's clients ask for.
const USUAL_COUNT: usize = 32;

/// What to get.
#[derive(Debug, Clone, Copy)]
pub struct GetRequest<'a> {
    /// Topic.
    pub topic: &'a str,
    /// Queue.
    pub queue_id: i32,
    /// Offset of the first message.
    pub offset: QueueOffset,
    /// Maximum number of messages. The limits of the settings apply too. The first message is always returned.
    pub max_count: usize,
    /// Maximum number of bytes. The limits of the settings apply too.
    pub max_bytes: usize,
}

/// Result of a call. Names and meanings are those of RocketMQ.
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

/// Result of a call. The records are in the list that was passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GetResult {
    /// Whether messages were found, and why not.
    pub status: GetStatus,
    /// Offset for the next call.
    pub next_begin_offset: QueueOffset,
    /// The queue's minimum.
    pub min_offset: QueueOffset,
    /// The queue's maximum.
    pub max_offset: QueueOffset,
    /// Number of messages returned.
    pub count: usize,
    /// Their total length.
    pub bytes: usize,
    /// Distance from the last entry read to the end of the log; 0 if none was read.
    pub behind_bytes: i64,
    /// Whether the consumer is so far behind that it should read from a slave.
    pub suggest_pulling_from_slave: bool,
}

/// Decides which messages are returned. The store only knows a hash of the tags, so clients compare the text.
pub trait MessageFilter {
    /// Checks a queue entry: the hash of the tags, and the extension unit if there is one. `None` means that the unit
    /// with the hash cannot be read; the message must pass then.
    fn matches_entry(&mut self, tags_code: Option<i64>, unit: Option<&ExtUnit>) -> bool;

    /// Checks a record whose entry has passed.
    fn matches_record(&mut self, record: &[u8]) -> bool {
        let _ = record;
        true
    }

    /// Whether every message passes. Then no more entries are read than messages are wanted.
    fn matches_all(&self) -> bool {
        false
    }
}

/// Accepts all messages.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoFilter;

impl MessageFilter for NoFilter {
    fn matches_entry(&mut self, _tags_code: Option<i64>, _unit: Option<&ExtUnit>) -> bool {
        true
    }
}

thread_local! {
    static ENTRIES: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

impl Reader {
    /// Gets messages and adds their records to `out`. Returns only messages whose entries are in the same queue file as
    /// that of the first one.
    ///
    /// # Errors
    /// [`ReadError::WouldBlock`] if something must be read from disk and `blocking` does not allow it. Then `out` is
    /// unchanged, but the filter may have been called. When the disk or the archive fails, or the first record is
    /// damaged and waits for its repair.
    pub fn get(
        &self,
        request: &GetRequest<'_>,
        filter: &mut dyn MessageFilter,
        blocking: Blocking,
        out: &mut Vec<Bytes>,
    ) -> Result<GetResult, ReadError> {
        let before = out.len();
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
        result.inspect_err(|_| out.truncate(before))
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
        let seam = self.seam(request.topic, request.queue_id);
        let queue = queue.filter(|queue| queue.max_offset() > 0);
        let local = queue.map_or_else(
            || seam.local(),
            |queue| queue.min_offset()..queue.max_offset(),
        );
        let min = seam.start(local.start);
        let max = local.end;
        let range = (min, max);
        if max == 0 {
            return Ok(self.nothing(request, range, GetStatus::NoMessageInQueue, 0));
        }
        if offset < min {
            return Ok(self.nothing(request, range, GetStatus::OffsetTooSmall, min));
        }
        if offset == max {
            return Ok(self.nothing(request, range, GetStatus::OffsetOverflowOne, offset));
        }
        if offset > max {
            return Ok(self.nothing(request, range, GetStatus::OffsetOverflowBadly, max));
        }
        if offset < local.start {
            return seam.get(request, filter, blocking, out);
        }
        let Some(queue) = queue else {
            // The queue has got its first message during this call.
            return Ok(self.nothing(request, range, GetStatus::OffsetOverflowOne, offset));
        };
        let scanned = match filter.matches_all() {
            // The entry after the last message tells how far the consumer is behind.
            true => request.max_count.max(1).saturating_add(1),
            false => MAX_SCANNED.max(request.max_count),
        };
        queue.read(offset, scanned, scratch, blocking)?;
        if scratch.is_empty() {
            if seam.archive_with(offset).is_some() {
                return seam.get(request, filter, blocking, out);
            }
            // A missing file is rebuilt like a zeroed entry.
            scratch.resize(ENTRY_LEN, 0);
        }
        let mut scan = Scan {
            reader: self,
            seam,
            first: offset,
            needs_archive: false,
            limits: self.limits(),
            queue,
            blocking,
            log_max: self.log.max_offset().get(),
            shown: self.log.dispatch_limit().get(),
            max_count: request.max_count,
            max_bytes: request.max_bytes,
            span: Span::default(),
            spans: 0,
            is_removing: false,
            last_seen: None,
            count: 0,
            bytes: 0,
        };
        let passed = scan.run(scratch, filter, out)?;
        if passed == 0 && scan.needs_archive {
            return seam.get(request, filter, blocking, out);
        }
        if passed == 0 {
            // As if the queue ended here.
            return Ok(self.nothing(request, range, GetStatus::OffsetOverflowOne, offset));
        }
        let behind_bytes = scan.last_seen.map_or(0, |at| scan.log_max - at);
        let status = match (scan.count, scan.is_removing) {
            (0, false) => GetStatus::NoMatchedMessage,
            (0, true) => GetStatus::MessageWasRemoving,
            _ => GetStatus::Found,
        };
        Ok(GetResult {
            status,
            next_begin_offset: QueueOffset(offset + passed as i64),
            min_offset: QueueOffset(min),
            max_offset: QueueOffset(max),
            count: scan.count,
            bytes: scan.bytes,
            behind_bytes,
            suggest_pulling_from_slave: behind_bytes > scan.limits.memory_window,
        })
    }

    /// The result if no entry was read.
    fn nothing(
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

/// The state of one call that found entries.
struct Scan<'a> {
    reader: &'a Reader,
    seam: Seam<'a>,
    /// The queue offset of the first entry.
    first: i64,
    /// Whether it has stopped at a message that only the archive may have.
    needs_archive: bool,
    limits: Limits,
    queue: &'a ConsumeQueue,
    blocking: Blocking,
    log_max: i64,
    /// Messages from there on are not to be read yet. A start enters them into their queues all the same.
    shown: i64,
    max_count: usize,
    max_bytes: usize,
    span: Span,
    /// How often `span` has moved to another part of the log.
    spans: usize,
    /// Whether it has met an entry whose record was just deleted.
    is_removing: bool,
    /// Offset of the last entry read.
    last_seen: Option<i64>,
    count: usize,
    bytes: usize,
}

/// What has come of an entry.
enum Outcome {
    /// Its message was taken, or has not passed the filter.
    Done,
    /// The call ends before it.
    Stop,
    /// It does not lead to its record, or is doubtful.
    NoRecord,
}

impl Scan<'_> {
    /// Reads entries until a limit is reached. Returns how many were processed.
    fn run(
        &mut self,
        bytes: &[u8],
        filter: &mut dyn MessageFilter,
        out: &mut Vec<Bytes>,
    ) -> Result<usize, ReadError> {
        for (number, entry) in entries(bytes).enumerate() {
            let rest = bytes.get((number + 1) * ENTRY_LEN..).unwrap_or_default();
            let mut outcome = self.take(number, &entry, rest, filter, out)?;
            if let Outcome::NoRecord = outcome {
                outcome = match self.take_checked(number, entry, filter, out) {
                    // The messages before it need not wait.
                    Err(ReadError::Store(_)) if number > 0 => Outcome::Stop,
                    outcome => outcome?,
                };
            }
            if let Outcome::Stop = outcome {
                return Ok(number);
            }
        }
        Ok(bytes.len() / ENTRY_LEN)
    }

    /// Adds the message of an entry, which the entries `rest` follow, to `out`.
    #[inline(always)]
    fn take(
        &mut self,
        number: usize,
        entry: &QueueEntry,
        rest: &[u8],
        filter: &mut dyn MessageFilter,
        out: &mut Vec<Bytes>,
    ) -> Result<Outcome, ReadError> {
        if entry.physical_end().is_none_or(|end| end > self.log_max) {
            return Ok(Outcome::NoRecord);
        }
        if entry.physical_offset >= self.shown {
            return Ok(Outcome::Stop);
        }
        self.last_seen = Some(entry.physical_offset);
        if self.is_full(entry) {
            return Ok(Outcome::Stop);
        }
        if !self.passes(entry, filter)? {
            // Blocks do not begin where entries do, so the zeros of the next entry may begin in this one's tags code.
            return Ok(match entries(rest).next() {
                Some(next) if !next.is_written() => Outcome::NoRecord,
                _ => Outcome::Done,
            });
        }
        let record = match self.record(entry, rest) {
            // The caller would read all of these again on another thread.
            Err(ReadError::WouldBlock) if self.count >= USUAL_COUNT => return Ok(Outcome::Stop),
            record => record?,
        };
        let offset = self.first + number as i64;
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

    /// For an entry that has not led to its record: corrects it and takes the message, or passes over a record that is gone.
    #[cold]
    fn take_checked(
        &mut self,
        number: usize,
        mut entry: QueueEntry,
        filter: &mut dyn MessageFilter,
        out: &mut Vec<Bytes>,
    ) -> Result<Outcome, ReadError> {
        let offset = self.first + number as i64;
        if !self.reader.is_known_absent(self.queue, offset, &entry) {
            if self.blocking == Blocking::Refused {
                return Err(ReadError::WouldBlock);
            }
            entry = self.reader.checked_entry(self.queue, offset)?;
            match self.take(number, &entry, &[], filter, out)? {
                Outcome::NoRecord => {}
                outcome => return Ok(outcome),
            }
        }
        if self.stops_for_archive(number) {
            return Ok(Outcome::Stop);
        }
        if !entry.is_filler() {
            self.reader.may_skip(entry.physical_offset)?;
            self.is_removing |= entry.physical_offset < self.reader.log.min_offset().get();
        }
        Ok(Outcome::Done)
    }

    /// Called for an entry whose record the log lacks. The cleaner deletes a log file before it raises the minimums of the queues.
    fn stops_for_archive(&mut self, number: usize) -> bool {
        self.needs_archive = self.seam.archive_with(self.first + number as i64).is_some();
        self.needs_archive
    }

    /// The record of an entry, which the entries `rest` follow.
    fn record(&mut self, entry: &QueueEntry, rest: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let place = |entry: &QueueEntry| (entry.physical_offset, entry.size as usize);
        let mut room = self.room(entry).saturating_sub(entry.size as usize);
        let following = entries(rest)
            .map(|next| place(&next))
            .take_while(|(_, len)| {
                let fits = *len <= room;
                room = room.saturating_sub(*len);
                fits
            });
        let (reader, before) = (self.reader, self.span.at);
        let record = reader.record_of_entry(&mut self.span, place(entry), following, self.blocking);
        self.spans += usize::from(self.span.at != before);
        record
    }

    /// The limits of bytes and of messages for an answer with this message.
    fn limits_for(&self, entry: &QueueEntry) -> (usize, usize) {
        let limits = &self.limits;
        match self.log_max - entry.physical_offset <= limits.memory_window {
            true => (limits.memory_bytes, limits.memory_count),
            false => (limits.disk_bytes, limits.disk_count),
        }
    }

    /// How many more bytes an answer with this message may have.
    fn room(&self, entry: &QueueEntry) -> usize {
        let (bytes, _) = self.limits_for(entry);
        bytes.min(self.max_bytes).saturating_sub(self.bytes)
    }

    /// Whether the message would exceed a limit. The first message never does.
    fn is_full(&self, entry: &QueueEntry) -> bool {
        let (_, count) = self.limits_for(entry);
        let is_scattered = self.count >= USUAL_COUNT && self.spans > MOST_SPANS;
        self.count > 0
            && (self.count >= self.max_count.min(count)
                || entry.size as usize > self.room(entry)
                || is_scattered)
    }

    fn passes(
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
