//! Queues are caches of the log. An entry counts only if it leads to a record with its topic, queue and offset. Otherwise the log is
//! read between the nearest entries that do, and those in between are written again. Whoever meets a damaged entry does this at once.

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

/// Names of RocketMQ's light queues start with this. Their entries name records of other topics.
pub(crate) const LIGHT_QUEUE: &str = "%LMQ%";

/// How long a reader waits while another one rebuilds entries of its queue.
const REBUILD_TIMEOUT: Duration = Duration::from_millis(500);
/// Entries that are read at once in the search for a sound one.
const SEARCHED_ENTRIES: usize = 256;
/// After so many bytes of the log, the search checks whether it has passed the wanted records.
const SEARCHED_BYTES: i64 = 16 << 20;

/// Whether a record has this queue's topic and id, and this offset. Every message that is served passes here, so it parses no more.
#[inline]
pub(super) fn is_record_of(queue: &ConsumeQueue, offset: i64, record: &[u8]) -> bool {
    let stated_offset = record.get(QUEUE_OFFSET_AT..).and_then(<[u8]>::first_chunk);
    (stated_offset == Some(&offset.to_be_bytes())
        && read_i32(record, QUEUE_ID_AT) == Some(queue.queue_id())
        && topic_of(record) == Some(queue.topic().as_bytes()))
        || queue.topic().starts_with(LIGHT_QUEUE)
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

/// The entry of a record, without an extension unit.
fn entry_of(record: &DispatchRecord<'_>) -> QueueEntry {
    QueueEntry {
        physical_offset: record.physical_offset.get(),
        size: record.size,
        tags_code: record.tags_code,
    }
}

/// Whether an entry of `queue` has the place, the size and the tags code of a record.
pub(crate) fn agrees(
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
        // Extensions may have been switched off. Without its unit a message passes every filter, but a delay would be over.
        None if is_address(entry.tags_code) => record.topic != SCHEDULE_TOPIC,
        None => record.accepts_tags_code(entry.tags_code),
    })
}

/// An entry that agrees with its record.
struct Anchor {
    offset: i64,
    physical: i64,
}

impl Reader {
    /// How many entries were corrected since the start. When this changes, what was learned from entries may be wrong.
    #[must_use]
    #[doc(hidden)]
    pub fn corrected_entries(&self) -> u64 {
        self.log
            .check_counters
            .corrected_entries
            .load(Ordering::Acquire)
    }

    /// One entry for each of these offsets: filler, or a place in the log. Reads the log only for those that cannot be right.
    ///
    /// # Errors
    /// As [`Reader::checked_entry`].
    #[doc(hidden)]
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
            let is_possible = entry.physical_end().is_some_and(|end| end <= log_end)
                && !entry_at(offset - 1).is_out_of_order_with(&entry)
                && !entry.is_out_of_order_with(&entry_at(offset + 1));
            match is_possible || entry.is_filler() {
                true => Ok(entry),
                false => self.checked_entry(queue, offset),
            }
        };
        offsets.map(checked).collect()
    }

    /// The entry at an offset, corrected if its record disagrees. Filler if the queue has no message there. Waits for the disk.
    ///
    /// # Errors
    /// When the disk fails, or the right entry is not known yet.
    #[doc(hidden)]
    pub fn checked_entry(
        &self,
        queue: &ConsumeQueue,
        offset: i64,
    ) -> Result<QueueEntry, StoreError> {
        if let Some(entry) = queue.entry(offset)?
            && (self.is_known_absent(queue, offset, &entry)
                || self.is_right(queue, offset, &entry)?)
        {
            return Ok(entry);
        }
        self.rebuild(queue, offset)
    }

    /// The record at an offset of a queue, for a caller that has `found` one or none at the place in its entry. `None` if it is lost.
    ///
    /// # Errors
    /// As [`Reader::checked_entry`], and while a damaged record waits for its repair.
    #[doc(hidden)]
    pub fn checked_record(
        &self,
        queue: &ConsumeQueue,
        offset: i64,
        found: Option<Bytes>,
    ) -> Result<Option<Bytes>, StoreError> {
        let is_wanted = |record: &Bytes| is_record_of(queue, offset, record);
        if let Some(record) = found.filter(is_wanted) {
            return Ok(Some(record));
        }
        let entry = self.checked_entry(queue, offset)?;
        if entry.is_filler() {
            return Ok(None);
        }
        let place = (PhysicalOffset(entry.physical_offset), entry.size as usize);
        Ok(self.records(&[place])?.pop().flatten().filter(is_wanted))
    }

    /// Whether the entry of a timed or delayed message may have this due time.
    #[must_use]
    #[doc(hidden)]
    pub fn may_be_due_at(&self, record: &[u8], due_ms: i64) -> bool {
        RecordRef::parse_slice(record).is_ok_and(|record| {
            DispatchRecord::of(&record, &self.delay_levels).accepts_tags_code(due_ms)
        })
    }

    /// Whether it is no fault of an entry that it leads to no record.
    pub(super) fn is_known_absent(
        &self,
        queue: &ConsumeQueue,
        offset: i64,
        entry: &QueueEntry,
    ) -> bool {
        let is_in_hole = |end: i64| {
            [entry.physical_offset, end - 1]
                .iter()
                .all(|at| self.damage.state_at(PhysicalOffset(*at)).is_some())
        };
        entry.is_filler()
            || entry.physical_end().is_some_and(is_in_hole)
            || (entry.is_written() && queue.has_expired(offset, entry, self.log.min_offset().get()))
    }

    /// Whether an entry agrees with its record, or with the head of a damaged one.
    fn is_right(
        &self,
        queue: &ConsumeQueue,
        offset: i64,
        entry: &QueueEntry,
    ) -> Result<bool, StoreError> {
        if let Some(record) = self.sound_record_of(entry) {
            return Ok(self.entry_by_record(queue, offset, entry, &record)? == Some(*entry));
        }
        let at = entry.physical_offset;
        let head = self.span_at(at, MIN_RECORD_LEN, Blocking::Allowed);
        Ok(head.is_ok_and(|head| claimed_len(&head.bytes, at) == Some(entry.size as usize)))
    }

    /// A read error is left to the search of the log, which lists it as damage.
    fn sound_record_of(&self, entry: &QueueEntry) -> Option<Bytes> {
        entry.physical_end()?;
        self.record_at(entry.physical_offset, Blocking::Allowed)
            .ok()?
    }

    /// What an entry should be, if the record at its place is its own.
    fn entry_by_record(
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
        Ok(Some(if agrees(queue, entry, &record)? {
            *entry
        } else {
            entry_of(&record)
        }))
    }

    /// Makes the entry at an offset agree with the log, and also its damaged neighbours in the same file. Returns it.
    pub(crate) fn rebuild(
        &self,
        queue: &ConsumeQueue,
        offset: i64,
    ) -> Result<QueueEntry, StoreError> {
        let generation = queue.generation();
        let kept = queue.stored_min()..queue.max_offset();
        if !kept.contains(&offset) {
            return Ok(QueueEntry::FILLER);
        }
        let Some(_alone) = queue.rebuilding.try_lock_for(REBUILD_TIMEOUT) else {
            let reason =
                io::Error::other("damaged entries are being rebuilt from the log. Try again");
            return Err(StoreError::io(queue.topic(), "read the queue", reason));
        };
        if let Some(entry) = queue.entry(offset)?
            && let Some(record) = self.sound_record_of(&entry)
            && let Some(right) = self.entry_by_record(queue, offset, &entry, &record)?
        {
            self.correct(queue, generation, offset, &[entry], &[right])?;
            return Ok(right);
        }
        let file_start = offset - offset % queue.entries_per_file();
        let file_end = kept.end.min(file_start + queue.entries_per_file());
        let before = self.last_anchor(queue, kept.start..offset)?;
        let after = self.first_anchor(queue, offset + 1..file_end)?;
        let offsets = (before.offset + 1).max(file_start)..after.offset;
        let stretch = before.physical..after.physical;
        let found = self.find_entries(queue, &offsets, stretch.clone())?;

        let awaited = self.awaited_damage(&stretch);
        let stored = queue.stored_entries(offsets.clone())?;
        let mut right = stored.clone();
        let mut wanted = Ok(QueueEntry::FILLER);
        for ((number, entry), found) in offsets.clone().zip(&mut right).zip(found) {
            // A copy may have repaired its record since the search.
            let is_kept = || {
                self.is_known_absent(queue, number, entry)
                    || self.anchor(queue, number, entry).is_some()
            };
            // Filler would hide a record that a copy brings back.
            let known = found
                .or_else(|| is_kept().then_some(*entry))
                .or(awaited.is_none().then_some(QueueEntry::FILLER));
            *entry = known.unwrap_or(*entry);
            if number == offset {
                wanted = match (known, awaited) {
                    (None, Some(at)) => self.damage.report(at).map(|()| QueueEntry::FILLER),
                    _ => Ok(*entry),
                };
            }
        }
        self.correct(queue, generation, offsets.start, &stored, &right)?;
        wanted
    }

    /// The start of a part in this stretch of the log that waits for a copy.
    fn awaited_damage(&self, stretch: &Range<i64>) -> Option<i64> {
        let parts = self.damage.undecided().into_iter();
        let mut places = parts
            .filter(|part| part.state == DamageState::Waiting)
            .map(|part| part.log_range());
        Some(
            places
                .find(|place| place.start < stretch.end && stretch.start < place.end)?
                .start,
        )
    }

    fn anchor(&self, queue: &ConsumeQueue, offset: i64, entry: &QueueEntry) -> Option<Anchor> {
        let (physical, record) = (entry.physical_offset, self.sound_record_of(entry)?);
        let right = self.entry_by_record(queue, offset, entry, &record).ok()??;
        (right == *entry).then_some(Anchor { offset, physical })
    }

    /// The last one among these offsets, or else the start of the log.
    fn last_anchor(&self, queue: &ConsumeQueue, offsets: Range<i64>) -> Result<Anchor, StoreError> {
        for last in offsets.clone().rev().step_by(SEARCHED_ENTRIES) {
            let block = offsets.start.max(last + 1 - SEARCHED_ENTRIES as i64)..last + 1;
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

    /// The first one among these offsets of one file, or else the end of the queue's last record.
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

    /// Reads a stretch of the log. Returns for each of these offsets the entry of its record, if that is there.
    fn find_entries(
        &self,
        queue: &ConsumeQueue,
        offsets: &Range<i64>,
        stretch: Range<i64>,
    ) -> Result<Vec<Option<QueueEntry>>, StoreError> {
        let mut found = vec![None; (offsets.end - offsets.start) as usize];
        let (mut at, end) = (stretch.start, stretch.end.min(self.log.max_offset().get()));
        let mut last_offset = -1;
        while at < end && last_offset < offsets.end {
            let piece = at..end.min(at + SEARCHED_BYTES);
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
                        // RocketMQ lists no deletions: a queue that begins again is the only sign of one.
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

    /// Replaces the `stored` entries from `first` on.
    fn correct(
        &self,
        queue: &ConsumeQueue,
        generation: u64,
        first: i64,
        stored: &[QueueEntry],
        right: &[QueueEntry],
    ) -> Result<(), StoreError> {
        let wrong = stored
            .iter()
            .zip(right)
            .filter(|(stored, right)| stored != right)
            .count();
        if wrong > 0 && queue.replace(first, right, generation)? {
            add(&self.log.check_counters.corrected_entries, wrong as u64);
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
