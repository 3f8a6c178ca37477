//! Reads one topic's records for the archive. No other reader needs the bytes between them, so whole blocks would be wasted, and would
//! push out those of consumers.

use bytes::Bytes;

use super::Reader;
use super::blocks::Span;
use super::pool::BUFFER_LEN;
use crate::consume_queue::{Blocking, ReadError};
use crate::error::StoreError;
use crate::offset::PhysicalOffset;

/// Records with at most this gap are read together. The disk reads whole pages anyway.
const LONGEST_GAP: i64 = 4096;

impl Reader {
    /// The records that queue entries name by rising offset and length, or `None` where there is no sound one. Each has to pass
    /// [`super::Reader::checked_record`].
    ///
    /// # Errors
    /// When the disk fails.
    pub(crate) fn sparse_records(
        &self,
        places: &[(PhysicalOffset, usize)],
    ) -> Result<Vec<Option<Bytes>>, StoreError> {
        let mut span = Span::default();
        let mut records = Vec::with_capacity(places.len());
        for (number, &(at, len)) in places.iter().enumerate() {
            let at = at.get();
            if at >= 0 && len <= BUFFER_LEN && !span.contains(at, len) {
                // After a failure, the record is read alone: the disk may have lost only its neighbour.
                let together =
                    self.span_at(at, group_len(at, &places[number..]), Blocking::Allowed);
                span = together.unwrap_or_default();
            }
            let record =
                self.record_of_entry(&mut span, (at, len), std::iter::empty(), Blocking::Allowed);
            records.push(record.map_err(ReadError::into_store_error)?);
        }
        Ok(records)
    }
}

/// The length of the log from `start` on with the first of these records that are close together and fit into a buffer.
fn group_len(start: i64, places: &[(PhysicalOffset, usize)]) -> usize {
    let mut total = 0;
    for &(at, len) in places {
        let distance = at.get().saturating_sub(start);
        let is_close = (total as i64..=total as i64 + LONGEST_GAP).contains(&distance);
        let end = (distance as usize).saturating_add(len);
        if !is_close || end > BUFFER_LEN {
            break;
        }
        total = end;
    }
    total
}
