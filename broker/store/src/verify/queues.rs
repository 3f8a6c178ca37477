//! Compares consume queues with the records of the commit log. Both are read in the order of the log, so only a
//! position in each queue and a block of its entries are kept in memory.
//!
//! A record is *superseded* if it needs no entry, mostly because its topic was deleted. If that topic was recreated,
//! newer records reuse the superseded record's queue offset.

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

const ENTRIES_PER_READ: i64 = 256;
/// The first fields of an extension unit: length (2 bytes), tags code (8), store time (8).
const EXT_UNIT_PREFIX_LEN: usize = 18;

#[derive(Debug)]
pub(super) struct QueueCheck {
    queues: BTreeMap<String, BTreeMap<i32, Queue>>,
    /// For each queue that has no files, the number of its messages in the log.
    without_files: HashMap<(String, i32), u64>,
    /// For each queue, the number of its entries that refer to messages of a deleted topic.
    deleted_entries: BTreeMap<(String, i32), u64>,
    log_min: i64,
    counts: QueueCounts,
}

#[derive(Debug)]
struct Queue {
    files: Files,
    ext_files: Files,
    file_len: i64,
    ext_file_len: u64,
    /// The queue offset at which the oldest file starts.
    first: i64,
    /// The queue offset after the last written entry.
    end: i64,
    /// Queue offset of the next entry to compare.
    next: i64,
    /// The entries that were read last, with the queue offset of the first.
    cached_block: (i64, Vec<QueueEntry>),
    /// An entry is *suspect* if it points further into the log than the record that has its queue offset. If the log
    /// later shows that the topic was recreated, the entry belongs to the new topic. Otherwise it is wrong.
    ///
    /// Holds at most `MAX_SUSPECT_ENTRIES`, each as (queue offset, actual entry, expected entry). `suspect_count`
    /// counts them all.
    suspect_entries: Vec<(i64, QueueEntry, QueueEntry)>,
    suspect_count: u64,
}

const MAX_SUSPECT_ENTRIES: usize = 1_000;

impl QueueCheck {
    pub(super) fn new(layout: &Layout, log_min: i64) -> Result<Self, StoreError> {
        let mut queues: BTreeMap<String, BTreeMap<i32, Queue>> = BTreeMap::new();
        let mut counts = QueueCounts::default();
        for ((topic, queue_id), files) in &layout.queues {
            let (Some((first_byte, ..)), Some(file_len)) = (files.first(), layout.sizes.queue_file)
            else {
                continue;
            };
            let mut queue = Queue {
                ext_files: layout
                    .ext
                    .get(&(topic.clone(), *queue_id))
                    .cloned()
                    .unwrap_or_default(),
                file_len: file_len as i64,
                ext_file_len: layout.sizes.ext_file.unwrap_or(0),
                first: first_byte / ENTRY_LEN as i64,
                end: 0,
                next: first_byte / ENTRY_LEN as i64,
                cached_block: (0, Vec::new()),
                suspect_entries: Vec::new(),
                suspect_count: 0,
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

    /// The log offset after the newest record that any queue refers to.
    pub(super) fn largest_end(&self) -> i64 {
        self.all().filter_map(Queue::log_end).max().unwrap_or(0)
    }

    /// Where records lie in `range` of the log, according to the queue entries.
    pub(super) fn record_starts(
        &self,
        range: &Range<PhysicalOffset>,
    ) -> Result<Vec<RecordPlace>, StoreError> {
        let mut locations = Vec::new();
        for queue in self.all() {
            let mut queue_offset = queue.first_at_or_after(range.start.get())?;
            'queue: while queue_offset < queue.end {
                let block_end = (queue_offset + ENTRIES_PER_READ).min(queue.end);
                let block = queue.read(queue_offset, block_end)?;
                if block.is_empty() {
                    break;
                }
                queue_offset += block.len() as i64;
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

    /// Compares a record with its entry. Also checks the queue's earlier entries that no record has matched.
    pub(super) fn check_record(
        &mut self,
        record: &DispatchRecord<'_>,
        findings: &mut Findings,
    ) -> Result<(), StoreError> {
        let queue_offset = record.queue_offset.get();
        let log_offset = record.physical_offset.get();
        let name = || (record.topic.to_owned(), record.queue_id);
        let queue = self
            .queues
            .get_mut(record.topic)
            .and_then(|queues| queues.get_mut(&record.queue_id));
        let Some(queue) = queue else {
            *self.without_files.entry(name()).or_default() += 1;
            return Ok(());
        };
        if queue_offset < queue.first {
            // The entry's file was deleted, or the record belongs to a deleted topic of the same name.
            self.counts.superseded += 1;
            return Ok(());
        }
        // The queue offsets have gone back, so the topic was recreated. The suspect entries belong to the new topic,
        // and the earlier records are superseded.
        if queue_offset < queue.next {
            self.counts.superseded += std::mem::take(&mut queue.suspect_count);
            queue.suspect_entries.clear();
        }
        for skipped in queue.next..queue_offset.min(queue.end) {
            let entry = queue.entry(skipped)?;
            // No record has matched this entry. It is dangling if it points into the part of the log already scanned.
            // If it points further ahead, it may belong to a recreated topic.
            if let Some(entry) = entry.filter(is_message)
                && (self.log_min..log_offset).contains(&entry.physical_offset)
            {
                findings.add(Finding::EntryDangling {
                    queue: name(),
                    number: skipped,
                    entry,
                });
            }
        }
        queue.next = queue_offset + 1;
        let expected = QueueEntry {
            physical_offset: log_offset,
            size: record.size,
            tags_code: record.tags_code,
        };
        match queue.entry(queue_offset)? {
            // Dispatch writes a filler for a damaged record.
            Some(entry) if entry.is_filler() && record.damaged => self.counts.matched += 1,
            // The record was not dispatched to its queue yet.
            None if queue_offset >= queue.end => self.counts.behind += 1,
            Some(entry) if is_message(&entry) => {
                if entry.physical_offset > log_offset {
                    queue.suspect_count += 1;
                    if queue.suspect_entries.len() < MAX_SUSPECT_ENTRIES {
                        queue.suspect_entries.push((queue_offset, entry, expected));
                    }
                } else if (entry.physical_offset, entry.size) == (log_offset, record.size)
                    && (record.damaged || queue.has_tags_code_of(record, entry.tags_code)?)
                {
                    self.counts.matched += 1;
                } else {
                    findings.add(Finding::EntryWrong {
                        queue: name(),
                        number: queue_offset,
                        entry,
                        expected,
                    });
                }
            }
            _ => findings.add(Finding::EntryMissing {
                queue: name(),
                number: queue_offset,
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
        let (queue_offset, log_offset) = (record.queue_offset.get(), record.physical_offset.get());
        self.counts.superseded += u64::from(record.is_consumable());
        let queues = self.queues.get_mut(record.topic);
        let Some(queue) = queues.and_then(|queues| queues.get_mut(&record.queue_id)) else {
            return Ok(());
        };
        let entry = queue.entry(queue_offset)?.filter(is_message);
        if entry.is_some_and(|entry| entry.physical_offset == log_offset) {
            queue.next = queue.next.max(queue_offset + 1);
            let name = (record.topic.to_owned(), record.queue_id);
            *self.deleted_entries.entry(name).or_default() += 1;
        }
        Ok(())
    }

    /// Called after the last record. Reports missing files, and the entries that no record has matched.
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
                // The topic was not recreated after these suspect entries, so they are wrong.
                let unstored_suspects = queue.suspect_count - queue.suspect_entries.len() as u64;
                findings.total += unstored_suspects;
                for (queue_offset, entry, expected) in queue.suspect_entries.drain(..) {
                    findings.add(Finding::EntryWrong {
                        queue: (topic.clone(), *queue_id),
                        number: queue_offset,
                        entry,
                        expected,
                    });
                }
                for queue_offset in queue.next..queue.end {
                    let entry = queue.entry(queue_offset)?.filter(is_message);
                    let Some(entry) = entry.filter(|e| e.physical_offset >= self.log_min) else {
                        continue;
                    };
                    findings.add(Finding::EntryDangling {
                        queue: (topic.clone(), *queue_id),
                        number: queue_offset,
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
        let byte_offset = from * ENTRY_LEN as i64;
        let index = self
            .files
            .partition_point(|(start, ..)| start + self.file_len <= byte_offset);
        let Some((start, _, path)) = self.files.get(index).filter(|(s, ..)| *s <= byte_offset)
        else {
            return Ok(Vec::new());
        };
        let end = (to * ENTRY_LEN as i64).min(start + self.file_len);
        let len = usize::try_from(end - byte_offset).unwrap_or(0);
        let bytes = read_at(path, (byte_offset - start) as u64, len)?;
        Ok(entries(&bytes).collect())
    }

    fn log_end(&self) -> Option<i64> {
        let (_, entry) = self.last_matching(self.end, is_message).ok()??;
        entry.physical_end()
    }

    fn entry(&mut self, queue_offset: i64) -> Result<Option<QueueEntry>, StoreError> {
        let (from, block) = &self.cached_block;
        let cached = usize::try_from(queue_offset - from)
            .ok()
            .and_then(|at| block.get(at).copied());
        let entry = match cached {
            Some(entry) => Some(entry),
            None => {
                self.cached_block = (
                    queue_offset,
                    self.read(queue_offset, queue_offset + ENTRIES_PER_READ)?,
                );
                self.cached_block.1.first().copied()
            }
        };
        Ok(entry.filter(QueueEntry::is_written))
    }

    /// The queue offset after the last written entry. The rest of a file contains zeros.
    fn find_end(&self) -> Result<i64, StoreError> {
        let last = self.last_matching(i64::MAX, QueueEntry::is_written)?;
        Ok(last.map_or(self.first, |(queue_offset, _)| queue_offset + 1))
    }

    /// The last entry below the queue offset `below` that satisfies `predicate`, with its queue offset.
    fn last_matching(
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

    /// The queue offset of the first entry that can refer to a record at or after `log_offset`.
    fn first_at_or_after(&self, log_offset: i64) -> Result<i64, StoreError> {
        let (mut low, mut high) = (self.first, self.end);
        while low < high {
            let middle = low + (high - low) / 2;
            let block = self.read(middle, (middle + ENTRIES_PER_READ).min(high))?;
            match block.iter().position(is_message) {
                Some(index) if block[index].physical_offset < log_offset => {
                    low = middle + index as i64 + 1
                }
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// Whether an entry's `tags_code` fits the record. If it is the address of an extension unit, that unit must have
    /// the record's tags code and store time.
    fn has_tags_code_of(
        &self,
        record: &DispatchRecord<'_>,
        tags_code: i64,
    ) -> Result<bool, StoreError> {
        if !is_address(tags_code) || self.ext_files.is_empty() {
            return Ok(record.accepts_tags_code(tags_code));
        }
        let position = position_of(tags_code);
        let file = self.ext_files.iter().find(|(start, ..)| {
            (*start..start.saturating_add(self.ext_file_len as i64)).contains(&position)
        });
        let Some((start, _, path)) = file else {
            return Ok(false);
        };
        let unit = read_at(path, (position - start) as u64, EXT_UNIT_PREFIX_LEN)?;
        let i64_at = |at: usize| {
            unit.get(at..)
                .and_then(|rest| rest.first_chunk())
                .map(|word| i64::from_be_bytes(*word))
        };
        let (unit_tags_code, unit_store_time) = (i64_at(2), i64_at(10));
        Ok(
            unit_tags_code.is_some_and(|code| record.accepts_tags_code(code))
                && unit_store_time == Some(record.store_timestamp),
        )
    }
}
