//! Reads a queue across two tiers. The local commit log is asked first, and the archive for what the log lacks.
//!
//! A failure of the archive is always returned as an error. Reporting "no message" instead would move a consumer past
//! messages that still exist.

use std::fmt::Debug;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use minimq_protocol::message::RecordRef;
use minimq_protocol::message::hash::tags_code;

use super::get::MAX_SCANNED;
use super::{GetRequest, GetResult, GetStatus, MessageFilter, Reader};
use crate::consume_queue::{Blocking, ReadError};
use crate::error::StoreError;
use crate::offset::QueueOffset;

#[derive(Debug)]
pub struct ArchivedRecord {
    /// The queue offset.
    pub offset: i64,
    /// The offset that the record had in the log.
    pub log_offset: i64,
    pub stored_ms: i64,
    /// The record, as the log had it.
    pub bytes: Bytes,
}

/// The storage tier that keeps messages after retention has deleted them from the log.
pub trait Archive: Debug + Send + Sync {
    /// The range of a queue's offsets in the archive, which may have gaps. Never waits.
    fn offsets(&self, topic: &str, queue_id: i32) -> Range<i64>;

    /// Whether a restore has removed the topic's message at log offset `at` from its local queue, so that it is read
    /// from the archive instead. Never waits.
    fn replaces(&self, topic: &str, at: i64) -> bool;

    /// Calls `visit` with the messages from the request's offset on. The scan may stop after any message.
    ///
    /// # Errors
    /// [`ReadError::WouldBlock`] if the first message is not in memory and `blocking` does not allow waiting. Another
    /// error if the archive fails.
    fn scan(
        &self,
        request: &GetRequest<'_>,
        blocking: Blocking,
        visit: &mut dyn FnMut(ArchivedRecord) -> ControlFlow<()>,
    ) -> Result<(), ReadError>;

    /// The message at an offset of a queue. May wait.
    ///
    /// # Errors
    /// When the archive fails.
    fn record(
        &self,
        topic: &str,
        queue_id: i32,
        offset: i64,
    ) -> Result<Option<ArchivedRecord>, StoreError>;

    /// The offset of a queue's first message stored at or after a time; `None` if all archived messages are older. May
    /// wait.
    ///
    /// # Errors
    /// When the archive fails.
    fn first_since(
        &self,
        topic: &str,
        queue_id: i32,
        time_ms: i64,
    ) -> Result<Option<i64>, StoreError>;
}

/// One queue, with its local and its archived part.
#[derive(Clone, Copy, Debug)]
pub struct TieredQueue<'a> {
    reader: &'a Reader,
    topic: &'a str,
    queue_id: i32,
}

impl Reader {
    pub fn tiered_queue<'a>(&'a self, topic: &'a str, queue_id: i32) -> TieredQueue<'a> {
        TieredQueue {
            reader: self,
            topic,
            queue_id,
        }
    }
}

impl<'a> TieredQueue<'a> {
    /// The offsets that the archive has, if any. The log may still have some of them.
    #[must_use]
    pub fn archived(self) -> Option<Range<i64>> {
        let offsets = self
            .reader
            .archive
            .get()?
            .offsets(self.topic, self.queue_id);
        (!offsets.is_empty()).then_some(offsets)
    }

    /// The offsets that the local queue has. Without a local queue, this is the empty range at the archive's end.
    #[must_use]
    pub fn local(self) -> Range<i64> {
        match self.reader.queues.get(self.topic, self.queue_id) {
            Some(queue) if queue.max_offset() > 0 => queue.min_offset()..queue.max_offset(),
            _ => self
                .archived()
                .map_or(0..0, |archived| archived.end..archived.end),
        }
    }

    /// Whether the message at `offset` is in the archive, and no longer in the local log.
    #[must_use]
    pub fn needs_archive(self, offset: i64) -> bool {
        offset < self.local().start && self.archive_containing(offset).is_some()
    }

    pub(super) fn archive_containing(self, offset: i64) -> Option<&'a dyn Archive> {
        let archive = self.reader.archive.get()?;
        self.archived()?.contains(&offset).then_some(&**archive)
    }

    /// The queue's first offset in either tier. `local_start` is its first local offset.
    pub(super) fn min_offset(self, local_start: i64) -> i64 {
        if local_start == 0 {
            return 0;
        }
        self.archived()
            .map_or(local_start, |archived| archived.start.min(local_start))
    }

    /// The archive's message at an offset. May wait for the archive.
    ///
    /// # Errors
    /// When the archive fails.
    pub fn archived_record(self, offset: i64) -> Result<Option<ArchivedRecord>, StoreError> {
        match self.archive_containing(offset) {
            Some(archive) => archive.record(self.topic, self.queue_id, offset),
            None => Ok(None),
        }
    }

    /// The store time of the message at an offset. `None` if the local log does not have it.
    pub fn local_time(self, offset: i64) -> Result<Option<i64>, StoreError> {
        let queue = self.reader.queues.get(self.topic, self.queue_id);
        let Some(queue) = queue.filter(|queue| offset >= queue.min_offset()) else {
            return Ok(None);
        };
        match self
            .reader
            .entries(&queue, offset..offset.saturating_add(1))?
            .pop()
        {
            Some(entry) if !entry.is_filler() => self.reader.time_at(entry.physical_offset),
            _ => Ok(None),
        }
    }

    pub(super) fn store_time(self, offset: i64) -> Result<Option<i64>, StoreError> {
        match self.local_time(offset)? {
            None => Ok(self.archived_record(offset)?.map(|record| record.stored_ms)),
            time => Ok(time),
        }
    }

    /// The offset of the first message stored at or after a time, according to the archive. `None` if the local part
    /// has to be searched instead. May wait for the archive.
    ///
    /// # Errors
    /// When the disk or the archive fails.
    pub fn archived_since(self, time_ms: i64) -> Result<Option<i64>, StoreError> {
        let (Some(archive), Some(archived)) = (self.reader.archive.get(), self.archived()) else {
            return Ok(None);
        };
        let local = self.local();
        let first_local_ms = self.local_time(local.start)?;
        // The archive is not needed if the time is after the first local message, or if the archive has no older
        // messages than the log.
        if first_local_ms
            .is_some_and(|first_local_ms| first_local_ms < time_ms || local.start <= archived.start)
        {
            return Ok(None);
        }
        // The first local message was stored at or after `time_ms`, so the result cannot be later than that message.
        // Without a local message, the bound is the queue's end.
        let upper_bound = if first_local_ms.is_some() {
            local.start
        } else {
            local.end
        };
        let found = archive.first_since(self.topic, self.queue_id, time_ms)?;
        Ok(found.map(|offset| offset.max(archived.start).min(upper_bound)))
    }

    /// The offset of the local message whose store time is nearest to `time_ms`.
    pub fn nearest_local(self, time_ms: i64) -> Result<i64, StoreError> {
        let start = self.local().start;
        let Some(queue) = self.reader.queues.get(self.topic, self.queue_id) else {
            return Ok(start);
        };
        let log_min = self.reader.log.min_offset().get();
        let mut time_of = |log_offset, _size| self.reader.time_at(log_offset).ok().flatten();
        let entry_at = |offset| Ok(self.reader.entries(&queue, offset..offset + 1)?.pop());
        Ok(queue
            .offset_by_time(time_ms, log_min, entry_at, &mut time_of)?
            .max(start))
    }

    pub(super) fn nearest_offset(self, time_ms: i64) -> Result<i64, StoreError> {
        // Search the log first. If retention deletes messages during that search, the later search of the archive finds
        // them.
        let local_nearest = self.nearest_local(time_ms)?;
        // The nearest message is either `candidate` or its predecessor, which may be in the archive even if `candidate`
        // is local.
        let candidate = match self.archived_since(time_ms)? {
            Some(offset) => offset,
            None if self.needs_archive(local_nearest - 1) => local_nearest,
            None => return Ok(local_nearest),
        };
        if candidate <= self.min_offset(self.local().start) {
            return Ok(candidate);
        }
        let candidate_ms = self.store_time(candidate)?;
        if candidate_ms.is_some_and(|candidate_ms| candidate_ms <= time_ms) {
            return Ok(candidate);
        }
        let is_predecessor_nearer = self
            .store_time(candidate - 1)?
            .is_some_and(|predecessor_ms| {
                candidate_ms.is_none_or(|candidate_ms| {
                    time_ms.abs_diff(predecessor_ms) <= time_ms.abs_diff(candidate_ms)
                })
            });
        Ok(candidate - i64::from(is_predecessor_nearer))
    }

    /// Serves a [`Reader::get`] from the archive, for an offset that the local log lacks.
    pub(super) fn get(
        self,
        request: &GetRequest<'_>,
        filter: &mut dyn MessageFilter,
        blocking: Blocking,
        out: &mut Vec<Bytes>,
    ) -> Result<GetResult, ReadError> {
        let offset = request.offset.get();
        let local = self.local();
        let start = self.min_offset(local.start);
        // Prepare the answer for an offset that neither tier has: `NoMatchedMessage`, with a next offset after the gap.
        // The status `OffsetTooSmall` would make the consumer drop the messages that it has already fetched.
        let after_gap = if offset < start {
            start
        } else {
            local.start.max(offset + 1)
        };
        let mut result = GetResult {
            status: GetStatus::NoMatchedMessage,
            next_begin_offset: QueueOffset(after_gap),
            min_offset: QueueOffset(start),
            max_offset: QueueOffset(local.end),
            count: 0,
            bytes: 0,
            behind_bytes: 0,
            suggest_pulling_from_slave: false,
        };
        // Do not use `archive_containing` here, because it reads the archive's start again. If expiry had just moved
        // that start past `offset`, the scan would be skipped, and `after_gap` would move the consumer past the whole
        // archive.
        let should_scan_archive = offset >= start
            && self
                .archived()
                .is_some_and(|archived| offset < archived.end.max(local.start));
        let Some(archive) = self.reader.archive.get().filter(|_| should_scan_archive) else {
            return Ok(result);
        };
        // Use the limits for records in memory, not those for the disk, because the archive has already loaded these
        // records.
        let limits = self.reader.limits();
        let max_count = request.max_count.min(limits.memory_max_count);
        let max_bytes = request.max_bytes.min(limits.memory_max_bytes);
        let log_end = self.reader.log.max_offset().get();
        let mut scan_budget = MAX_SCANNED.max(max_count);
        archive.scan(request, blocking, &mut |record| {
            let is_full = result.count > 0
                && (result.count >= max_count || result.bytes + record.bytes.len() > max_bytes);
            if is_full || scan_budget == 0 || record.offset >= local.end {
                return ControlFlow::Break(());
            }
            scan_budget -= 1;
            result.next_begin_offset = QueueOffset(record.offset + 1);
            result.behind_bytes = log_end - record.log_offset;
            if passes_filter(filter, &record.bytes) {
                result.status = GetStatus::Found;
                result.count += 1;
                result.bytes += record.bytes.len();
                out.push(record.bytes);
            }
            ControlFlow::Continue(())
        })?;
        Ok(result)
    }
}

fn passes_filter(filter: &mut dyn MessageFilter, record: &[u8]) -> bool {
    if filter.matches_all() {
        return true;
    }
    let tag_hash = RecordRef::parse_slice(record).map(|record| tags_code(record.tags()));
    let extension_unit = None;
    filter.matches_entry(tag_hash.ok(), extension_unit) && filter.matches_record(record)
}
