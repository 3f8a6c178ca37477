//! Compares consume queues with the records of the commit log, for the read-only verification of a store. Both are read
//! in the order of the log, so only a position in each queue and a block of its entries are kept in memory. An entry's
//! `number` is its queue offset; a *filler* is an entry without a message.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::path::PathBuf;

use super::files::{Files, Layout, read_at};
use super::report::{Finding, Findings, QueueCounts};
use crate::consume_queue::QueueEntry;
use crate::consume_queue::entry::{ENTRY_LEN, entries};
use crate::consume_queue::ext::{is_address, position_of};
use crate::dispatch_record::DispatchRecord;
use crate::error::StoreError;
use crate::offset::PhysicalOffset;
use crate::recovery::RecordPlace;

/// Number of entries read at a time.
const ENTRIES_PER_READ: i64 = 256;
/// Length of an extension unit (an entry's optional filter data) up to its bit map: length (2 bytes), tags code (8),
/// store time (8).
const UNIT_HEAD: usize = 18;

#[derive(Debug)]
pub(super) struct QueueCheck {
    queues: BTreeMap<String, BTreeMap<i32, Queue>>,
    /// Number of messages in the log for queues without files.
    without_files: HashMap<(String, i32), u64>,
    /// Number of entries for messages of deleted topics.
    deleted_entries: BTreeMap<(String, i32), u64>,
    log_min: i64,
    counts: QueueCounts,
}

#[derive(Debug)]
struct Queue {
    files: Files,
    ext: Files,
    file_len: i64,
    ext_len: u64,
    /// Number of the first entry that has a file, and the number after the last written entry.
    first: i64,
    end: i64,
    /// Number of the next entry to compare.
    next: i64,
    /// The entries that were read last, with the number of the first one.
    block: (i64, Vec<QueueEntry>),
    /// Entries that refer to a later record than the one that was read: number, actual entry, expected entry. They are
    /// correct if the queue's offsets restarted later. Only the first ones are kept, but all are counted.
    newer: Vec<(i64, QueueEntry, QueueEntry)>,
    newer_total: u64,
}

/// Maximum length of `newer`.
const MAX_NEWER: usize = 1_000;

impl QueueCheck {
    pub(super) fn new(layout: &Layout, log_min: i64) -> Result<Self, StoreError> {
        let mut queues: BTreeMap<String, BTreeMap<i32, Queue>> = BTreeMap::new();
        let mut counts = QueueCounts::default();
        for ((topic, queue_id), files) in &layout.queues {
            let (Some((first, ..)), Some(file_len)) = (files.first(), layout.sizes.queue_file)
            else {
                continue;
            };
            let mut queue = Queue {
                ext: layout
                    .ext
                    .get(&(topic.clone(), *queue_id))
                    .cloned()
                    .unwrap_or_default(),
                file_len: file_len as i64,
                ext_len: layout.sizes.ext_file.unwrap_or(0),
                first: first / ENTRY_LEN as i64,
                end: 0,
                next: first / ENTRY_LEN as i64,
                block: (0, Vec::new()),
                newer: Vec::new(),
                newer_total: 0,
                files: files.clone(),
            };
            queue.end = queue.find_end()?;
            counts.queues += 1;
            queues
                .entry(topic.clone())
                .or_default()
                .insert(*queue_id, queue);
        }
        Ok(Self {
            queues,
            without_files: HashMap::new(),
            deleted_entries: BTreeMap::new(),
            log_min,
            counts,
        })
    }

    pub(super) fn counts(&self) -> QueueCounts {
        self.counts
    }

    fn all(&self) -> impl Iterator<Item = &Queue> {
        self.queues.values().flat_map(BTreeMap::values)
    }

    /// The largest end of a record according to all queues.
    pub(super) fn largest_end(&self) -> i64 {
        self.all().filter_map(Queue::last_end).max().unwrap_or(0)
    }

    /// The starts of records in a range of the log, sorted.
    pub(super) fn record_starts(
        &self,
        range: &Range<PhysicalOffset>,
    ) -> Result<Vec<RecordPlace>, StoreError> {
        let mut locations = Vec::new();
        for queue in self.all() {
            let mut at = queue.first_at_or_after(range.start.get())?;
            'queue: while at < queue.end {
                let block = queue.read(at, (at + ENTRIES_PER_READ).min(queue.end))?;
                if block.is_empty() {
                    break;
                }
                at += block.len() as i64;
                for entry in block.iter().filter(|e| is_message(e)) {
                    let log_offset = PhysicalOffset(entry.physical_offset);
                    if log_offset >= range.end {
                        break 'queue;
                    }
                    if range.contains(&log_offset) {
                        locations.push(RecordPlace {
                            at: log_offset,
                            size: entry.size,
                        });
                    }
                }
            }
        }
        locations.sort_unstable();
        locations.dedup();
        Ok(locations)
    }

    /// Compares the entry of a record. Also checks the entries before it that belong to no record.
    pub(super) fn check_record(
        &mut self,
        record: &DispatchRecord<'_>,
        findings: &mut Findings,
    ) -> Result<(), StoreError> {
        let number = record.queue_offset.get();
        let at = record.physical_offset.get();
        let name = || (record.topic.to_owned(), record.queue_id);
        let queue = self
            .queues
            .get_mut(record.topic)
            .and_then(|queues| queues.get_mut(&record.queue_id));
        let Some(queue) = queue else {
            *self.without_files.entry(name()).or_default() += 1;
            return Ok(());
        };
        if number < queue.first {
            // The entry's file was deleted, or the record belongs to a deleted topic of the same name.
            self.counts.superseded += 1;
            return Ok(());
        }
        // The queue offsets have gone back, so the topic was recreated. That explains the entries in `newer`.
        if number < queue.next {
            self.counts.superseded += std::mem::take(&mut queue.newer_total);
            queue.newer.clear();
        }
        // The log had no records for the numbers that this record skips.
        for skipped in queue.next..number.min(queue.end) {
            let entry = queue.entry(skipped)?;
            // An entry that refers to a later record may belong to a newer message with the same number.
            if let Some(entry) = entry.filter(is_message)
                && (self.log_min..at).contains(&entry.physical_offset)
            {
                findings.add(Finding::EntryDangling {
                    queue: name(),
                    number: skipped,
                    entry,
                });
            }
        }
        queue.next = number + 1;
        let expected = QueueEntry {
            physical_offset: at,
            size: record.size,
            tags_code: record.tags_code,
        };
        match queue.entry(number)? {
            Some(entry) if entry.is_filler() && record.damaged => self.counts.matched += 1,
            // The record was not dispatched to its queue yet.
            None if number >= queue.end => self.counts.behind += 1,
            Some(entry) if is_message(&entry) => {
                if entry.physical_offset > at {
                    queue.newer_total += 1;
                    if queue.newer.len() < MAX_NEWER {
                        queue.newer.push((number, entry, expected));
                    }
                } else if (entry.physical_offset, entry.size) == (at, record.size)
                    && (record.damaged || queue.has_tags_code_of(record, entry.tags_code)?)
                {
                    self.counts.matched += 1;
                } else {
                    findings.add(Finding::EntryWrong {
                        queue: name(),
                        number,
                        entry,
                        expected,
                    });
                }
            }
            _ => findings.add(Finding::EntryMissing {
                queue: name(),
                number,
                at: record.physical_offset,
            }),
        }
        Ok(())
    }

    /// Checks whether a queue still has the entry of a message whose topic was deleted.
    pub(super) fn check_deleted_record(
        &mut self,
        record: &DispatchRecord<'_>,
    ) -> Result<(), StoreError> {
        let (number, at) = (record.queue_offset.get(), record.physical_offset.get());
        self.counts.superseded += u64::from(record.is_consumable());
        let queues = self.queues.get_mut(record.topic);
        let Some(queue) = queues.and_then(|queues| queues.get_mut(&record.queue_id)) else {
            return Ok(());
        };
        let entry = queue.entry(number)?.filter(is_message);
        if entry.is_some_and(|entry| entry.physical_offset == at) {
            queue.next = queue.next.max(number + 1);
            let name = (record.topic.to_owned(), record.queue_id);
            *self.deleted_entries.entry(name).or_default() += 1;
        }
        Ok(())
    }

    /// Called after the last record. Reports remaining entries and missing queues.
    pub(super) fn finish(&mut self, findings: &mut Findings) -> Result<(), StoreError> {
        for (topic, queues) in &mut self.queues {
            for (queue_id, queue) in queues {
                for (from, to) in queue.gaps() {
                    findings.add(Finding::QueueGap {
                        folder: queue.folder(),
                        from,
                        to,
                    });
                }
                // No restart of the offsets has explained the entries in `newer`, so they are wrong.
                let unlisted = queue.newer_total - queue.newer.len() as u64;
                findings.total += unlisted;
                for (number, entry, expected) in queue.newer.drain(..) {
                    findings.add(Finding::EntryWrong {
                        queue: (topic.clone(), *queue_id),
                        number,
                        entry,
                        expected,
                    });
                }
                for number in queue.next..queue.end {
                    let entry = queue.entry(number)?.filter(is_message);
                    let Some(entry) = entry.filter(|e| e.physical_offset >= self.log_min) else {
                        continue;
                    };
                    findings.add(Finding::EntryDangling {
                        queue: (topic.clone(), *queue_id),
                        number,
                        entry,
                    });
                }
            }
        }
        for (queue, entries) in std::mem::take(&mut self.deleted_entries) {
            findings.add(Finding::DeletedTopic { queue, entries });
        }
        let mut without_files: Vec<_> = self.without_files.drain().collect();
        without_files.sort();
        for (queue, records) in without_files {
            findings.add(Finding::NoQueue { queue, records });
        }
        Ok(())
    }
}

fn is_message(entry: &QueueEntry) -> bool {
    entry.is_written() && !entry.is_filler()
}

impl Queue {
    fn folder(&self) -> PathBuf {
        let file = self.files.first().map(|(_, _, path)| path.as_path());
        file.and_then(|path| path.parent())
            .map_or_else(PathBuf::new, ToOwned::to_owned)
    }

    /// Ranges of entries whose files are missing.
    fn gaps(&self) -> Vec<(i64, i64)> {
        let gap = |pair: &[(i64, u64, PathBuf)]| match pair {
            [(start, ..), (next, ..)] if start + self.file_len < *next => Some((
                (start + self.file_len) / ENTRY_LEN as i64,
                next / ENTRY_LEN as i64,
            )),
            _ => None,
        };
        self.files.windows(2).filter_map(gap).collect()
    }

    /// Reads the entries `[from, to)`, at most up to the end of the file that contains `from`.
    fn read(&self, from: i64, to: i64) -> Result<Vec<QueueEntry>, StoreError> {
        let address = from * ENTRY_LEN as i64;
        let index = self
            .files
            .partition_point(|(start, ..)| start + self.file_len <= address);
        let Some((start, _, path)) = self.files.get(index).filter(|(s, ..)| *s <= address) else {
            return Ok(Vec::new());
        };
        let end = (to * ENTRY_LEN as i64).min(start + self.file_len);
        let len = usize::try_from(end - address).unwrap_or(0);
        let bytes = read_at(path, (address - start) as u64, len)?;
        Ok(entries(&bytes).collect())
    }

    /// The end of the last message's record.
    fn last_end(&self) -> Option<i64> {
        let (_, entry) = self.last(self.end, is_message).ok()??;
        entry.physical_end()
    }

    /// Returns an entry, if it was written.
    fn entry(&mut self, number: i64) -> Result<Option<QueueEntry>, StoreError> {
        let (from, block) = &self.block;
        let cached = usize::try_from(number - from)
            .ok()
            .and_then(|at| block.get(at).copied());
        let entry = match cached {
            Some(entry) => Some(entry),
            None => {
                self.block = (number, self.read(number, number + ENTRIES_PER_READ)?);
                self.block.1.first().copied()
            }
        };
        Ok(entry.filter(QueueEntry::is_written))
    }

    /// The number after the last written entry. The rest of a file contains zeros.
    fn find_end(&self) -> Result<i64, StoreError> {
        let last = self.last(i64::MAX, QueueEntry::is_written)?;
        Ok(last.map_or(self.first, |(number, _)| number + 1))
    }

    /// The last entry below `below` that satisfies `predicate`, with its number.
    fn last(
        &self,
        below: i64,
        predicate: impl Fn(&QueueEntry) -> bool,
    ) -> Result<Option<(i64, QueueEntry)>, StoreError> {
        for (start, ..) in self.files.iter().rev() {
            let first = start / ENTRY_LEN as i64;
            let mut to = below.min(first + self.file_len / ENTRY_LEN as i64);
            while to > first {
                let from = (to - ENTRIES_PER_READ).max(first);
                let block = (from..).zip(self.read(from, to)?);
                if let Some(last) = block.filter(|(_, entry)| predicate(entry)).last() {
                    return Ok(Some(last));
                }
                to = from;
            }
        }
        Ok(None)
    }

    /// The first entry that can refer to a record at or after `physical`.
    fn first_at_or_after(&self, physical: i64) -> Result<i64, StoreError> {
        let (mut low, mut high) = (self.first, self.end);
        while low < high {
            let middle = low + (high - low) / 2;
            let block = self.read(middle, (middle + ENTRIES_PER_READ).min(high))?;
            match block.iter().position(is_message) {
                Some(at) if block[at].physical_offset < physical => low = middle + at as i64 + 1,
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// Whether a queue entry has the tags code of a record, in the entry itself or in its extension unit.
    fn has_tags_code_of(
        &self,
        record: &DispatchRecord<'_>,
        tags_code: i64,
    ) -> Result<bool, StoreError> {
        if !is_address(tags_code) || self.ext.is_empty() {
            return Ok(record.accepts_tags_code(tags_code));
        }
        let position = position_of(tags_code);
        let file = self.ext.iter().find(|(start, ..)| {
            (*start..start.saturating_add(self.ext_len as i64)).contains(&position)
        });
        let Some((start, _, path)) = file else {
            return Ok(false);
        };
        let unit = read_at(path, (position - start) as u64, UNIT_HEAD)?;
        let word = |at: usize| {
            unit.get(at..)
                .and_then(|rest| rest.first_chunk())
                .map(|word| i64::from_be_bytes(*word))
        };
        Ok(word(2).is_some_and(|code| record.accepts_tags_code(code))
            && word(10) == Some(record.store_timestamp))
    }
}
