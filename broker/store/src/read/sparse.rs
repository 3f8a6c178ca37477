//! Reads one topic's scattered records from the commit log, for upload to the archive. Caching whole blocks, as
//! ordinary reads do, would mostly load unneeded bytes and evict the blocks that consumers use. So only the records and
//! small gaps between them are read.

use bytes::Bytes;

use super::Reader;
use super::blocks::Span;
use super::pool::BUFFER_LEN;
use crate::consume_queue::{Blocking, ReadError};
use crate::error::StoreError;
use crate::offset::PhysicalOffset;

/// Records with at most this gap are read together. The disk reads whole pages anyway.
const MAX_GAP_BYTES: i64 = 4096;

impl Reader {
    /// Reads the records at these ascending log offsets and lengths, with `None` where there is no intact record. A
    /// queue entry may point to the wrong record, so the caller must pass each result to
    /// [`super::Reader::checked_record`].
    pub fn sparse_records(
        &self,
        extents: &[(PhysicalOffset, usize)],
    ) -> Result<Vec<Option<Bytes>>, StoreError> {
        let mut span = Span::default();
        let mut records = Vec::with_capacity(extents.len());
        for (index, &(log_offset, len)) in extents.iter().enumerate() {
            let log_offset = log_offset.get();
            if log_offset >= 0 && len <= BUFFER_LEN && !span.contains(log_offset, len) {
                // Ignore an error, because it may concern only a later record. This record is then read alone below.
                let batch = self.span_at(
                    log_offset,
                    batch_read_len(log_offset, &extents[index..]),
                    Blocking::Allowed,
                );
                span = batch.unwrap_or_default();
            }
            let no_read_ahead = std::iter::empty();
            let record = self.record_of_entry(
                &mut span,
                (log_offset, len),
                no_read_ahead,
                Blocking::Allowed,
            );
            records.push(record.map_err(ReadError::into_store_error)?);
        }
        Ok(records)
    }
}

/// The length of a read from `start` that covers the first records of `extents`, as long as they are close together and
/// fit into one buffer.
fn batch_read_len(start: i64, extents: &[(PhysicalOffset, usize)]) -> usize {
    let mut read_len = 0;
    for &(log_offset, len) in extents {
        let distance = log_offset.get().saturating_sub(start);
        let is_close = (read_len as i64..=read_len as i64 + MAX_GAP_BYTES).contains(&distance);
        let end = (distance as usize).saturating_add(len);
        if !is_close || end > BUFFER_LEN {
            break;
        }
        read_len = end;
    }
    read_len
}
