//! Reads a record of the commit log. Checks that a record with the expected offset starts there, because entries of
//! consume queues and of the key index may be wrong.

use bytes::Bytes;
use minimq_protocol::message::{
    MAGIC_AT, MAGIC_V1, MAGIC_V2, MIN_RECORD_LEN, PHYSICAL_OFFSET_AT, SYS_FLAG_AT, TOTAL_SIZE_AT,
    store_timestamp_at,
};

use super::Reader;
use super::blocks::{BLOCK_LEN, Span};
use super::pool::BUFFER_LEN;
use crate::commit_log::scanner::damage_reason;
use crate::consume_queue::{Blocking, ReadError};
use crate::damage::list::DamageState;
use crate::error::StoreError;
use crate::offset::PhysicalOffset;
use crate::prefetch::prefetch;

/// Bytes to read where the length of a record is unknown: few records are longer.
const TYPICAL_RECORD_LEN: usize = 4096;

/// A run of adjacent records of at least this many bytes bypasses the block cache. At this size, an extra system call
/// costs no more than copying the bytes.
const MIN_DIRECT_READ_LEN: usize = 16 * 1024;

/// The offset of a record in the log, and its length.
pub(super) type RecordExtent = (i64, usize);

/// The total length of a record and of the records that directly follow it, as far as they fit into a buffer.
fn run_len(
    (at, mut total_len): RecordExtent,
    following: impl Iterator<Item = RecordExtent>,
) -> usize {
    for (next, len) in following {
        if next != at + total_len as i64 || total_len.saturating_add(len) > BUFFER_LEN {
            break;
        }
        total_len += len;
    }
    total_len
}

/// The record length stated in `head`. `None` unless `head` begins with a valid header that states the log offset `at`.
pub(super) fn claimed_len(head: &[u8], at: i64) -> Option<usize> {
    let i32_at = |from: usize| {
        head.get(from..)?
            .first_chunk()
            .map(|b| i32::from_be_bytes(*b))
    };
    let stated_offset = head
        .get(PHYSICAL_OFFSET_AT..)?
        .first_chunk()
        .map(|b| i64::from_be_bytes(*b));
    let len = usize::try_from(i32_at(TOTAL_SIZE_AT)?).ok()?;
    (matches!(i32_at(MAGIC_AT)?, MAGIC_V1 | MAGIC_V2)
        && stated_offset == Some(at)
        && len >= MIN_RECORD_LEN)
        .then_some(len)
}

/// Readers verify records, because recovery checks only the end of the log, and disks can lose data anywhere.
fn is_intact(bytes: &[u8], at: i64) -> bool {
    match damage_reason(bytes, at) {
        None => true,
        Some(reason) => {
            tracing::error!(at, reason, "damaged record in the commit log: not served");
            false
        }
    }
}

impl Reader {
    /// Returns bytes of the log from `at` on. If `at` is hot, the span has all the mapped bytes that follow. Otherwise
    /// up to `len` bytes are read from the file.
    pub(super) fn span_at(
        &self,
        at: i64,
        len: usize,
        blocking: Blocking,
    ) -> Result<Span, ReadError> {
        let bytes = match self.log.hot_span(PhysicalOffset(at)) {
            Some(bytes) => bytes,
            None => self.read_file(at, len, blocking)?,
        };
        Ok(Span { at, bytes })
    }

    fn read_file(&self, at: i64, len: usize, blocking: Blocking) -> Result<Bytes, ReadError> {
        self.pool.fill_buffer(len, |buffer| {
            let read =
                self.log
                    .read_cold(PhysicalOffset(at), buffer, blocking == Blocking::Allowed)?;
            read.ok_or(ReadError::WouldBlock)
        })
    }

    /// As [`Reader::span_at`], with read-ahead for the `following` records of the queue. A long run of adjacent records
    /// is read at once. If the run is short and the next record is in the same block of the log, that whole block is
    /// read and cached instead.
    fn span_in_queue(
        &self,
        (at, len): RecordExtent,
        following: impl Iterator<Item = RecordExtent>,
        blocking: Blocking,
    ) -> Result<Span, ReadError> {
        if self.log.is_hot(PhysicalOffset(at)) {
            return self.span_at(at, len, blocking);
        }
        if let Some(block) = self.blocks.find(at, len) {
            return Ok(block);
        }
        let mut following = following.peekable();
        let block_start = at - at % BLOCK_LEN;
        let in_block = |(at, len): &RecordExtent| {
            *at >= block_start && *len as i64 <= block_start + BLOCK_LEN - at
        };
        let shares_block = in_block(&(at, len)) && following.peek().is_some_and(in_block);
        let run_bytes = run_len((at, len), following);
        let read = if run_bytes >= MIN_DIRECT_READ_LEN || !shares_block {
            self.span_at(at, run_bytes, blocking)
        } else {
            // With a small file size, the record's file may begin in the middle of the block. Do not read before the
            // file's start.
            let next_file = self.log.next_file_start(PhysicalOffset(at)).get();
            let start = block_start.max(next_file - self.log.file_size());
            let block = self.span_at(start, BUFFER_LEN, blocking);
            block.inspect(|block| self.blocks.insert(block))
        };
        match read {
            Ok(_) | Err(ReadError::WouldBlock) => read,
            // The read error may lie in the read-ahead part, so retry with this record alone.
            Err(_) => match self.span_at(at, len, blocking) {
                single @ (Ok(_) | Err(ReadError::WouldBlock)) => single,
                Err(unreadable) => {
                    self.damage.report(at)?;
                    Err(unreadable)
                }
            },
        }
    }

    /// Returns the record with the offset and length that a queue entry states; `None` if there is none or it is
    /// damaged. `span` keeps the bytes that were read, for the next call. `following` lists the records that the caller
    /// will read next, for read-ahead.
    pub(super) fn record_of_entry(
        &self,
        span: &mut Span,
        (at, len): RecordExtent,
        following: impl Iterator<Item = RecordExtent>,
        blocking: Blocking,
    ) -> Result<Option<Bytes>, ReadError> {
        let is_hot = self.log.is_hot(PhysicalOffset(at));
        let needs_checksum = match self.damage.state_at(PhysicalOffset(at)) {
            // Verify the checksum only where that is cheap compared with the other work: if the record comes from a
            // file, or if the store is replicated (only then is `readers_wait_for_repair` set).
            None => !is_hot || self.damage.readers_wait_for_repair(),
            // The record awaits repair. Read and verify it anyway: a read error may have been transient, or the page
            // cache may still have intact bytes.
            Some(DamageState::Waiting) => true,
            Some(_) => return Ok(None),
        };
        if !span.contains(at, len) {
            // The length may come from a damaged entry, so it must be limited before memory is allocated.
            let bytes_to_file_end = self.log.next_file_start(PhysicalOffset(at)).get() - at;
            if at < self.log.min_offset().get()
                || i64::try_from(len).map_or(true, |len| len > bytes_to_file_end)
            {
                return Ok(None);
            }
            *span = self.span_in_queue((at, len), following, blocking)?;
        }
        let bytes = span.get(at, len).unwrap_or_default();
        prefetch(bytes.get(..TYPICAL_RECORD_LEN).unwrap_or(&bytes));
        if claimed_len(&bytes, at) != Some(len) {
            return Ok(None);
        }
        if !needs_checksum || is_intact(&bytes, at) {
            return Ok(Some(bytes));
        }
        if !is_hot {
            return Ok(None);
        }
        // The mapped bytes are damaged, but the file may have been repaired: on some file systems the mapping is a
        // private copy, which does not show the repair.
        let bytes = self.read_file(at, len, blocking)?;
        Ok(damage_reason(&bytes, at).is_none().then_some(bytes))
    }

    /// Called after [`Reader::record_of_entry`] has found no record at `at`. `Ok` means that the caller may skip the
    /// record. An error means that it must wait, because another replica may still supply a copy.
    pub(super) fn report_missing_record(&self, at: i64) -> Result<(), StoreError> {
        let offset = PhysicalOffset(at);
        let is_in_log = self.log.file_at(at).is_some() && offset < self.log.max_offset();
        if !is_in_log || self.damage.contains(offset) {
            return Ok(());
        }
        self.damage.report(at)
    }

    pub(super) fn record_at(
        &self,
        at: i64,
        blocking: Blocking,
    ) -> Result<Option<Bytes>, ReadError> {
        if at < 0 || at < self.log.min_offset().get() || self.damage.contains(PhysicalOffset(at)) {
            return Ok(None);
        }
        let mut span = self.span_at(at, TYPICAL_RECORD_LEN, blocking)?;
        let Some(len) = claimed_len(&span.bytes, at) else {
            return Ok(None);
        };
        // The length may come from a damaged header, so check that the record fits into its file before reading it.
        if len as i64 > self.log.next_file_start(PhysicalOffset(at)).get() - at {
            return Ok(None);
        }
        if span.bytes.len() < len {
            span = self.span_at(at, len, blocking)?;
        }
        let bytes = span.get(at, len).unwrap_or_default();
        Ok(is_intact(&bytes, at).then_some(bytes))
    }

    /// Store time of the record at `at`; `None` if there is none. Reads only its header.
    pub(crate) fn time_at(&self, at: i64) -> Result<Option<i64>, StoreError> {
        if at < 0 || at < self.log.min_offset().get() || self.damage.contains(PhysicalOffset(at)) {
            return Ok(None);
        }
        let span = self
            .span_at(at, MIN_RECORD_LEN, Blocking::Allowed)
            .map_err(ReadError::into_store_error)?;
        let head = span.bytes;
        let i32_at = |from: usize| {
            head.get(from..)?
                .first_chunk()
                .map(|b| i32::from_be_bytes(*b))
        };
        let (Some(_), Some(sys_flag)) = (claimed_len(&head, at), i32_at(SYS_FLAG_AT)) else {
            return Ok(None);
        };
        let time = head
            .get(store_timestamp_at(sys_flag)..)
            .and_then(|rest| rest.first_chunk());
        Ok(time.map(|time| i64::from_be_bytes(*time)))
    }
}
