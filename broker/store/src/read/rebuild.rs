//! Validates consume-queue entries against the commit log, and rebuilds damaged ones as soon as a reader meets them.
//!
//! An entry is valid only if it leads to a record with its topic, queue and offset. Otherwise the log is scanned
//! between the nearest valid entries (the *anchors*), and the entries in between are rewritten.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::message::{
    MAGIC_AT, MAGIC_V1, MIN_RECORD_LEN, QUEUE_ID_AT, QUEUE_OFFSET_AT, RecordRef, SYS_FLAG_AT,
    body_at, body_len_at,
};
use minimq_protocol::name::SCHEDULE_TOPIC;

use super::Reader;
use super::record::claimed_len;
use crate::commit_log::file::ReadFrom;
use crate::commit_log::scanner::read_i32;
use crate::consume_queue::ext::is_address;
use crate::consume_queue::{Blocking, ConsumeQueue, QueueEntry, ReadError};
use crate::counters::add;
use crate::damage::list::DamageState;
use crate::dispatch_record::DispatchRecord;
use crate::error::StoreError;
use crate::log_check::check_records;
use crate::offset::PhysicalOffset;

/// The name prefix of RocketMQ's light message queues (LMQ). Their entries refer to records of other topics.
pub(crate) const LIGHT_QUEUE_PREFIX: &str = "%LMQ%";

/// How long a reader waits while another one rebuilds entries of its queue.
const REBUILD_TIMEOUT: Duration = Duration::from_millis(500);
const ENTRIES_PER_READ: usize = 256;
/// The log is scanned in steps of this many bytes, until the scan has passed the requested queue offsets.
const SCAN_STEP_BYTES: i64 = 16 << 20;

/// Whether `record` is the message at this offset of the queue. This runs for every served message, so it parses only
/// topic, queue id and queue offset.
#[inline]
pub(super) fn is_record_of(queue: &ConsumeQueue, offset: i64, record: &[u8]) -> bool {
    let stated_offset = record.get(QUEUE_OFFSET_AT..).and_then(<[u8]>::first_chunk);
    (stated_offset == Some(&offset.to_be_bytes())
        && read_i32(record, QUEUE_ID_AT) == Some(queue.queue_id())
        && topic_of(record) == Some(queue.topic().as_bytes()))
        || queue.topic().starts_with(LIGHT_QUEUE_PREFIX)
}

#[inline]
fn topic_of(record: &[u8]) -> Option<&[u8]> {
    let sys_flag = read_i32(record, SYS_FLAG_AT)?;
    let body_len = usize::try_from(read_i32(record, body_len_at(sys_flag))?).ok()?;
    match (
        read_i32(record, MAGIC_AT)?,
        record.get(body_at(sys_flag) + body_len..)?,
    ) {
        (MAGIC_V1, [len, rest @ ..]) => rest.get(..usize::from(*len)),
        (_, [high, low, rest @ ..]) => rest.get(..usize::from(u16::from_be_bytes([*high, *low]))),
        _ => None,
    }
}

fn entry_of(record: &DispatchRecord<'_>) -> QueueEntry {
    QueueEntry {
        physical_offset: record.physical_offset.get(),
        size: record.size,
        tags_code: record.tags_code,
    }
}

pub(crate) fn entry_matches_record(
    queue: &ConsumeQueue,
    entry: &QueueEntry,
    record: &DispatchRecord<'_>,
) -> Result<bool, StoreError> {
    if (entry.physical_offset, entry.size) != (record.physical_offset.get(), record.size) {
        return Ok(false);
    }
    let unit = queue.ext_unit(entry.tags_code, Blocking::Allowed);
    Ok(match unit.map_err(ReadError::into_store_error)? {
        Some(unit) => {
            record.accepts_tags_code(unit.tags_code)
                && unit.store_timestamp == record.store_timestamp
        }
        // The entry's extension unit is missing, perhaps because extensions were switched off. That is harmless for an
        // ordinary message, which then passes every filter. A delayed message would lose its due time and seem due, so
        // its entry is rejected.
        None if is_address(entry.tags_code) => record.topic != SCHEDULE_TOPIC,
        None => record.accepts_tags_code(entry.tags_code),
    })
}

struct Anchor {
    /// The queue offset.
    offset: i64,
    /// The log offset.
    physical: i64,
}

impl Reader {
    /// How many entries were corrected since the store was opened. When this changes, data that a caller derived from
    /// entries may be stale.
    #[must_use]
    pub fn corrected_entries(&self) -> u64 {
        self.log.counters.corrected_entries.load(Ordering::Acquire)
    }

    /// Reads the queue's entries at `offsets`. Only implausible entries (unwritten, out of order, or beyond the log's
    /// end) are checked against the log.
    ///
    /// # Errors
    /// As [`Reader::checked_entry`].
    pub fn entries(
        &self,
        queue: &ConsumeQueue,
        offsets: Range<i64>,
    ) -> Result<Vec<QueueEntry>, StoreError> {
        if offsets.is_empty() {
            return Ok(Vec::new());
        }
        let with_neighbours = (offsets.start - 1).max(0)..offsets.end.saturating_add(1);
        let stored = queue.stored_entries(with_neighbours.clone())?;
        let entry_at = |offset: i64| {
            let index = usize::try_from(offset - with_neighbours.start).ok();
            *index
                .and_then(|index| stored.get(index))
                .unwrap_or(&QueueEntry::FILLER)
        };
        let log_end = self.log.max_offset().get();
        let checked = |offset| {
            let entry = entry_at(offset);
            let is_plausible = entry.physical_end().is_some_and(|end| end <= log_end)
                && !entry_at(offset - 1).is_out_of_order_with(&entry)
                && !entry.is_out_of_order_with(&entry_at(offset + 1));
            match is_plausible || entry.is_filler() {
                true => Ok(entry),
                false => self.checked_entry(queue, offset),
            }
        };
        offsets.map(checked).collect()
    }

    /// The entry at an offset, corrected if its record disagrees. Returns a filler if the queue has no message there.
    /// Waits for the disk.
    ///
    /// # Errors
    /// When the disk fails, another reader's rebuild takes too long, or the record may lie in a range awaiting repair.
    pub fn checked_entry(
        &self,
        queue: &ConsumeQueue,
        offset: i64,
    ) -> Result<QueueEntry, StoreError> {
        if let Some(entry) = queue.entry(offset)?
            && (self.is_known_absent(queue, offset, &entry)
                || self.is_entry_valid(queue, offset, &entry)?)
        {
            return Ok(entry);
        }
        self.rebuild(queue, offset)
    }

    /// The record at an offset of a queue; `None` if it is lost. `found` is what the caller has read at the entry's log
    /// offset. If `found` is not the right record, the entry is corrected and the record is read again.
    ///
    /// # Errors
    /// As [`Reader::checked_entry`], and while a damaged record waits for its repair.
    pub fn checked_record(
        &self,
        queue: &ConsumeQueue,
        offset: i64,
        found: Option<Bytes>,
    ) -> Result<Option<Bytes>, StoreError> {
        let is_expected = |record: &Bytes| is_record_of(queue, offset, record);
        if let Some(record) = found.filter(is_expected) {
            return Ok(Some(record));
        }
        let entry = self.checked_entry(queue, offset)?;
        if entry.is_filler() {
            return Ok(None);
        }
        let extent = (PhysicalOffset(entry.physical_offset), entry.size as usize);
        Ok(self.records(&[extent])?.pop().flatten().filter(is_expected))
    }

    /// Whether `due_ms` is a valid due time for the queue entry of `record`, a timed or delayed message.
    #[must_use]
    pub fn may_be_due_at(&self, record: &[u8], due_ms: i64) -> bool {
        RecordRef::parse_slice(record).is_ok_and(|record| {
            DispatchRecord::of(&record, &self.delay_levels).accepts_tags_code(due_ms)
        })
    }

    /// Whether the entry's record is known to be unavailable: the entry is a filler, points into a damaged range, or
    /// has expired.
    pub(super) fn is_known_absent(
        &self,
        queue: &ConsumeQueue,
        offset: i64,
        entry: &QueueEntry,
    ) -> bool {
        let is_in_damaged_range = |end: i64| {
            [entry.physical_offset, end - 1]
                .iter()
                .all(|at| self.damage.state_at(PhysicalOffset(*at)).is_some())
        };
        entry.is_filler()
            || entry.physical_end().is_some_and(is_in_damaged_range)
            || (entry.is_written() && queue.has_expired(offset, entry, self.log.min_offset().get()))
    }

    /// Whether an entry agrees with its record. For a damaged record, it is enough that its header states the entry's
    /// size.
    fn is_entry_valid(
        &self,
        queue: &ConsumeQueue,
        offset: i64,
        entry: &QueueEntry,
    ) -> Result<bool, StoreError> {
        if let Some(record) = self.intact_record_of(entry) {
            return Ok(self.corrected_entry_for(queue, offset, entry, &record)? == Some(*entry));
        }
        let at = entry.physical_offset;
        let head = self.span_at(at, MIN_RECORD_LEN, Blocking::Allowed);
        Ok(head.is_ok_and(|head| claimed_len(&head.bytes, at) == Some(entry.size as usize)))
    }

    /// The intact record that an entry points to. A read error gives `None`, because the rebuild that follows lists the
    /// unreadable range as damaged.
    fn intact_record_of(&self, entry: &QueueEntry) -> Option<Bytes> {
        entry.physical_end()?;
        self.record_at(entry.physical_offset, Blocking::Allowed)
            .ok()?
    }

    /// The correct entry for `record`. `None` if the record does not belong to this queue offset.
    fn corrected_entry_for(
        &self,
        queue: &ConsumeQueue,
        offset: i64,
        entry: &QueueEntry,
        record: &[u8],
    ) -> Result<Option<QueueEntry>, StoreError> {
        let parsed = RecordRef::parse_slice(record).ok();
        let Some(parsed) = parsed.filter(|_| is_record_of(queue, offset, record)) else {
            return Ok(None);
        };
        let record = DispatchRecord::of(&parsed, &self.delay_levels);
        Ok(Some(if entry_matches_record(queue, entry, &record)? {
            *entry
        } else {
            entry_of(&record)
        }))
    }

    /// Corrects the entry at an offset from the log, together with its damaged neighbours in the same file. Returns the
    /// entry.
    pub(crate) fn rebuild(
        &self,
        queue: &ConsumeQueue,
        offset: i64,
    ) -> Result<QueueEntry, StoreError> {
        // If the queue is reset or truncated meanwhile, its generation changes, and the corrections are not written.
        let generation = queue.generation();
        let retained = queue.stored_min()..queue.max_offset();
        if !retained.contains(&offset) {
            return Ok(QueueEntry::FILLER);
        }
        let Some(_guard) = queue.rebuilding.try_lock_for(REBUILD_TIMEOUT) else {
            let reason =
                io::Error::other("damaged entries are being rebuilt from the log. Try again");
            return Err(StoreError::io(queue.topic(), "read the queue", reason));
        };
        // If the entry still leads to its record, no scan is needed.
        if let Some(entry) = queue.entry(offset)?
            && let Some(record) = self.intact_record_of(&entry)
            && let Some(corrected) = self.corrected_entry_for(queue, offset, &entry, &record)?
        {
            self.write_corrections(queue, generation, offset, &[entry], &[corrected])?;
            return Ok(corrected);
        }
        let file_start = offset - offset % queue.entries_per_file();
        let file_end = retained.end.min(file_start + queue.entries_per_file());
        let before = self.last_anchor(queue, retained.start..offset)?;
        let after = self.first_anchor(queue, offset + 1..file_end)?;
        let offsets = (before.offset + 1).max(file_start)..after.offset;
        let log_range = before.physical..after.physical;
        let found = self.find_entries(queue, &offsets, log_range.clone())?;

        let pending_repair = self.pending_repair_in(&log_range);
        let stored = queue.stored_entries(offsets.clone())?;
        let mut corrected = stored.clone();
        let mut result = Ok(QueueEntry::FILLER);
        for ((entry_offset, entry), found) in offsets.clone().zip(&mut corrected).zip(found) {
            // A repair may have restored the entry's record since the scan.
            let is_stored_acceptable = || {
                self.is_known_absent(queue, entry_offset, entry)
                    || self.anchor(queue, entry_offset, entry).is_some()
            };
            // Write no filler while a repair is pending, because it would hide a record that the repair brings back.
            let resolved = found
                .or_else(|| is_stored_acceptable().then_some(*entry))
                .or(pending_repair.is_none().then_some(QueueEntry::FILLER));
            *entry = resolved.unwrap_or(*entry);
            if entry_offset == offset {
                result = match (resolved, pending_repair) {
                    // The requested record may lie in the damaged range. `report` returns an error if the reader has to
                    // wait for the repair.
                    (None, Some(at)) => self.damage.report(at).map(|()| QueueEntry::FILLER),
                    _ => Ok(*entry),
                };
            }
        }
        self.write_corrections(queue, generation, offsets.start, &stored, &corrected)?;
        result
    }

    /// The start of the first damaged range that overlaps `log_range` and may be repaired while the store is open.
    fn pending_repair_in(&self, log_range: &Range<i64>) -> Option<i64> {
        let parts = self.damage.undecided().into_iter();
        let mut ranges = parts
            .filter(|part| part.state == DamageState::Waiting)
            .map(|part| part.log_range());
        Some(
            ranges
                .find(|range| range.start < log_range.end && log_range.start < range.end)?
                .start,
        )
    }

    fn anchor(&self, queue: &ConsumeQueue, offset: i64, entry: &QueueEntry) -> Option<Anchor> {
        let (physical, record) = (entry.physical_offset, self.intact_record_of(entry)?);
        let corrected = self
            .corrected_entry_for(queue, offset, entry, &record)
            .ok()??;
        (corrected == *entry).then_some(Anchor { offset, physical })
    }

    /// The last valid entry among these offsets. If there is none, the anchor is the start of the log.
    fn last_anchor(&self, queue: &ConsumeQueue, offsets: Range<i64>) -> Result<Anchor, StoreError> {
        for last in offsets.clone().rev().step_by(ENTRIES_PER_READ) {
            let block = offsets.start.max(last + 1 - ENTRIES_PER_READ as i64)..last + 1;
            let entries = queue.stored_entries(block.clone())?;
            let mut numbered = block.rev().zip(entries.iter().rev());
            if let Some(anchor) =
                numbered.find_map(|(offset, entry)| self.anchor(queue, offset, entry))
            {
                return Ok(anchor);
            }
        }
        Ok(Anchor {
            offset: offsets.start - 1,
            physical: self.log.min_offset().get().max(0),
        })
    }

    /// The first valid entry among these offsets, which must lie in one file. If there is none, the anchor is the end
    /// of the queue's last record.
    fn first_anchor(
        &self,
        queue: &ConsumeQueue,
        offsets: Range<i64>,
    ) -> Result<Anchor, StoreError> {
        let mut numbered = offsets.clone().zip(queue.stored_entries(offsets.clone())?);
        let found = numbered.find_map(|(offset, entry)| self.anchor(queue, offset, &entry));
        Ok(found.unwrap_or(Anchor {
            offset: offsets.end,
            physical: queue.physical_end(),
        }))
    }

    /// Scans a range of the log, and returns an entry for each of these queue offsets whose record it finds.
    fn find_entries(
        &self,
        queue: &ConsumeQueue,
        offsets: &Range<i64>,
        log_range: Range<i64>,
    ) -> Result<Vec<Option<QueueEntry>>, StoreError> {
        let mut found = vec![None; (offsets.end - offsets.start) as usize];
        let (mut at, end) = (
            log_range.start,
            log_range.end.min(self.log.max_offset().get()),
        );
        let mut last_offset = -1;
        while at < end && last_offset < offsets.end {
            let piece = at..end.min(at + SCAN_STEP_BYTES);
            at = check_records(
                &self.log,
                &self.damage,
                &self.queues,
                piece,
                ReadFrom::Cache,
                &mut |record| {
                    if (record.topic(), record.queue_id()) != (queue.topic(), queue.queue_id()) {
                        return Ok(());
                    }
                    let record = DispatchRecord::of(record, &self.delay_levels);
                    if record.is_consumable()
                        && !self
                            .queues
                            .is_deleted(record.topic, record.physical_offset.get() + 1)
                    {
                        last_offset = record.queue_offset.get();
                        // If the queue starts again at offset 0, the records found so far belong to a deleted topic of
                        // this name. RocketMQ leaves no other trace of a deletion.
                        if last_offset == 0 {
                            found.fill(None);
                        }
                        if offsets.contains(&last_offset) {
                            found[(last_offset - offsets.start) as usize] = Some(entry_of(&record));
                        }
                    }
                    Ok(())
                },
            )?;
        }
        Ok(found)
    }

    fn write_corrections(
        &self,
        queue: &ConsumeQueue,
        generation: u64,
        first: i64,
        stored: &[QueueEntry],
        corrected: &[QueueEntry],
    ) -> Result<(), StoreError> {
        let wrong = stored
            .iter()
            .zip(corrected)
            .filter(|(stored, corrected)| stored != corrected)
            .count();
        if wrong > 0 && queue.replace(first, corrected, generation)? {
            add(&self.log.counters.corrected_entries, wrong as u64);
            tracing::warn!(
                topic = queue.topic(),
                queue = queue.queue_id(),
                first,
                wrong,
                "entries of a consume queue disagreed with the log and are corrected"
            );
        }
        Ok(())
    }
}
