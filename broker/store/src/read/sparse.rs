//! Reads one topic's scattered records from the commit log, for upload to the archive (tiered storage). No other reader
//! needs the bytes between them, so reading whole blocks would be wasteful, and would evict the consumers' blocks from
//! the cache.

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
    /// Reads the records at these ascending log offsets and lengths, with `None` where there is no intact record. The
    /// caller must validate each result with [`super::Reader::checked_record`].
    ///
    /// # Errors
    /// When the disk fails.
    pub(crate) fn sparse_records(
        &self,
        extents: &[(PhysicalOffset, usize)],
    ) -> Result<Vec<Option<Bytes>>, StoreError> {
        let mut span = Span::default();
        let mut records = Vec::with_capacity(extents.len());
        for (index, &(at, len)) in extents.iter().enumerate() {
            let at = at.get();
            if at >= 0 && len <= BUFFER_LEN && !span.contains(at, len) {
                // After a failure, the record is read alone: the disk may have lost only its neighbour.
                let group = self.span_at(at, group_len(at, &extents[index..]), Blocking::Allowed);
                span = group.unwrap_or_default();
            }
            let record =
                self.record_of_entry(&mut span, (at, len), std::iter::empty(), Blocking::Allowed);
            records.push(record.map_err(ReadError::into_store_error)?);
        }
        Ok(records)
    }
}

/// How many bytes to read from `start` to cover the leading records that are close together and fit into one buffer.
fn group_len(start: i64, extents: &[(PhysicalOffset, usize)]) -> usize {
    let mut total = 0;
    for &(at, len) in extents {
        let distance = at.get().saturating_sub(start);
        let is_close = (total as i64..=total as i64 + MAX_GAP_BYTES).contains(&distance);
        let end = (distance as usize).saturating_add(len);
        if !is_close || end > BUFFER_LEN {
            break;
        }
        total = end;
    }
    total
}
