//! Finds the message of a queue that was stored at a given time, with the same answers as `ConsumeQueue` of RocketMQ
//! 4.9.8. It returns the nearer of two neighbours, or the earlier one if both are equally near; the first message for
//! an earlier time, and the last one (not the end) for a later time. If several messages were stored in the same
//! millisecond, it is the one that the binary search meets.
//!
//! 4.9.8 chooses the file by its modification time, which is lost when a store is copied. This uses the store time of
//! the last message in each file instead.

use super::entry::QueueEntry;
use super::queue::ConsumeQueue;
use crate::error::StoreError;

/// Returns the store time of the record with this physical offset and size. `None` if it cannot be read.
pub(crate) type StoreTimeOf<'a> = dyn FnMut(i64, i32) -> Option<i64> + 'a;

impl ConsumeQueue {
    /// The queue offset for `timestamp`, or 0 if the queue has no entries. `log_min` is the start of the log.
    pub(crate) fn offset_by_time(
        &self,
        timestamp: i64,
        log_min: i64,
        entry_at: impl Fn(i64) -> Result<Option<QueueEntry>, StoreError>,
        time_of: &mut StoreTimeOf<'_>,
    ) -> Result<i64, StoreError> {
        let (min, max) = (self.min_offset(), self.max_offset());
        if min >= max {
            return Ok(if max == 0 { 0 } else { min });
        }
        let per_file = self.entries_per_file();
        let mut probe = |queue_offset: i64| -> Result<Probe, StoreError> {
            Ok(match entry_at(queue_offset)? {
                None => Probe::Unreadable,
                Some(entry) if entry.is_filler() || entry.physical_offset < log_min => Probe::Gone,
                Some(QueueEntry {
                    physical_offset,
                    size,
                    ..
                }) => time_of(physical_offset, size).map_or(Probe::Unreadable, Probe::StoredAt),
            })
        };
        // The first file whose last message was stored at or after this time, or the last file.
        let (mut file, mut last_file) = (min / per_file, (max - 1) / per_file);
        while file < last_file {
            let middle = file + (last_file - file) / 2;
            match probe(middle * per_file + per_file - 1)? {
                Probe::StoredAt(time) if time >= timestamp => last_file = middle,
                _ => file = middle + 1,
            }
        }
        let first = (file * per_file).max(min);
        let last = (file * per_file + per_file).min(max) - 1;
        Ok(bisect(first, last, timestamp, &mut probe)?.unwrap_or(min))
    }
}

/// Result of reading one entry.
enum Probe {
    /// Stored at this time.
    StoredAt(i64),
    /// The record was deleted, or the entry has none.
    Gone,
    /// The record should exist but cannot be read.
    Unreadable,
}

/// Binary search in `first..=last` for the queue offset whose store time is nearest to `timestamp`. `None` if the
/// search meets an unreadable record, or finds no record.
fn bisect(
    first: i64,
    last: i64,
    timestamp: i64,
    probe: &mut impl FnMut(i64) -> Result<Probe, StoreError>,
) -> Result<Option<i64>, StoreError> {
    let (mut low, mut high) = (first, last);
    let mut earlier: Option<(i64, i64)> = None;
    let mut later: Option<(i64, i64)> = None;
    while high >= low {
        let middle = low + (high - low) / 2;
        match probe(middle)? {
            Probe::Gone => low = middle + 1,
            Probe::Unreadable => return Ok(None),
            Probe::StoredAt(time) if time == timestamp => return Ok(Some(middle)),
            Probe::StoredAt(time) if time > timestamp => {
                high = middle - 1;
                later = Some((middle, time));
            }
            Probe::StoredAt(time) => {
                low = middle + 1;
                earlier = Some((middle, time));
            }
        }
    }
    Ok(match (earlier, later) {
        (Some((before, time)), Some((after, later_time))) => {
            let nearer_after = timestamp.abs_diff(time) > timestamp.abs_diff(later_time);
            Some(if nearer_after { after } else { before })
        }
        (Some((queue_offset, _)), None) | (None, Some((queue_offset, _))) => Some(queue_offset),
        (None, None) => None,
    })
}
