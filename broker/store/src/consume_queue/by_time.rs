//! Finds the offset of the message that was stored nearest to a given time in a queue. The results match `ConsumeQueue`
//! of RocketMQ 4.9.8:
//!
//! - Between two messages: the nearer one, or the earlier one on a tie.
//! - Before all messages: the first message. After all messages: the last message, not the queue's end.
//! - Several messages in the same millisecond: whichever the binary search finds first.
//!
//! The search first selects one of the queue's files, by the store time of each file's last message. RocketMQ uses the
//! file's modification time instead, which is lost when a store is copied.

use super::entry::QueueEntry;
use super::queue::ConsumeQueue;
use crate::error::StoreError;

/// Returns the store time of the record with this physical offset and size. `None` if it cannot be read.
pub(crate) type StoreTimeOf<'a> = dyn FnMut(i64, i32) -> Option<i64> + 'a;

impl ConsumeQueue {
    /// The queue offset for `timestamp`. For an empty queue, its minimum offset, or 0 if it never had an entry.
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
        // Binary search for the first file whose last message was stored at or after `timestamp`. Falls back to the
        // last file.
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

enum Probe {
    StoredAt(i64),
    /// The record was deleted, or the entry is a filler.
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
    // The nearest `(queue offset, store time)` seen on each side of `timestamp`.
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
        (Some((earlier_offset, earlier_time)), Some((later_offset, later_time))) => {
            let is_later_nearer = timestamp.abs_diff(earlier_time) > timestamp.abs_diff(later_time);
            Some(if is_later_nearer {
                later_offset
            } else {
                earlier_offset
            })
        }
        (Some((queue_offset, _)), None) | (None, Some((queue_offset, _))) => Some(queue_offset),
        (None, None) => None,
    })
}
