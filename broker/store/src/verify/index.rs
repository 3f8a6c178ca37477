//! Compares the key index with the records of the commit log. Entries are in log order, so one merging pass finds keys
//! without an entry, and *dangling* entries without a record.

use std::collections::VecDeque;
use std::path::PathBuf;

use minimq_protocol::message::hash::index_key_hash;

use super::files::{Layout, read_at};
use super::report::{Finding, Findings, IndexCounts};
use crate::dispatch_record::DispatchRecord;
use crate::error::StoreError;
use crate::index::{self, IndexEntries, NumberedEntry};
use crate::offset::PhysicalOffset;

const MAX_READ_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct IndexCheck {
    files: VecDeque<PathBuf>,
    /// The (slot count, entry count) of an index file. If they are unknown, the index is not checked.
    sizes: Option<(u32, u32)>,
    /// Whether the hash slots are checked. They are up to date only after a clean shutdown.
    check_slots: bool,
    log_min: i64,
    current: Option<IndexEntries>,
    /// The first entry that is not matched with a record yet.
    next: Option<NumberedEntry>,
    /// Whether the scan of the log has reached the first indexed record. Earlier records are not expected in the index.
    has_started: bool,
    counts: IndexCounts,
}

impl IndexCheck {
    pub(super) fn new(
        layout: &Layout,
        log_min: i64,
        was_shutdown_clean: bool,
    ) -> Result<Self, StoreError> {
        let mut check = Self {
            files: layout.index.iter().cloned().collect(),
            sizes: layout.sizes.index,
            check_slots: was_shutdown_clean,
            log_min,
            current: None,
            next: None,
            has_started: false,
            counts: IndexCounts {
                files: layout.index.len() as u64,
                ..IndexCounts::default()
            },
        };
        check.advance(&mut Findings::default())?;
        Ok(check)
    }

    pub(super) fn counts(&self) -> IndexCounts {
        self.counts
    }

    /// Reads the next entry into `next`. Reports an index file's inconsistencies on reaching its end.
    fn advance(&mut self, findings: &mut Findings) -> Result<(), StoreError> {
        let Some(sizes) = self.sizes else {
            return Ok(());
        };
        loop {
            if let Some(current) = &mut self.current {
                let read = |path: &std::path::Path, at, len: usize| {
                    read_at(path, at, len.min(MAX_READ_BYTES))
                };
                self.next = current.next(&read)?;
                if self.next.is_some() {
                    return Ok(());
                }
                if let Some(reason) = current.finish(self.check_slots, &read)? {
                    findings.add(Finding::IndexFile {
                        path: current.path().to_owned(),
                        reason,
                    });
                }
            }
            let Some(path) = self.files.pop_front() else {
                (self.current, self.next) = (None, None);
                return Ok(());
            };
            let header = read_at(&path, 0, index::HEADER_LEN)?;
            self.current = Some(IndexEntries::new(path, &header, sizes));
        }
    }

    /// Skips the next entry, which belongs to no record of the log. Reports it, unless its record has expired.
    fn skip_dangling_entry(&mut self, findings: &mut Findings) -> Result<(), StoreError> {
        if let (Some(entry), Some(current)) = (&self.next, &self.current)
            && entry.physical >= self.log_min
        {
            findings.add(Finding::KeyDangling {
                path: current.path().to_owned(),
                number: entry.number,
                at: PhysicalOffset(entry.physical),
            });
        }
        self.advance(findings)
    }

    /// Matches a record's keys with the entries for its log offset. Must be called in log order.
    pub(super) fn check_record(
        &mut self,
        record: &DispatchRecord<'_>,
        findings: &mut Findings,
    ) -> Result<(), StoreError> {
        if self.sizes.is_none() || !record.is_indexed() {
            return Ok(());
        }
        let at = record.physical_offset.get();
        while self.next.as_ref().is_some_and(|entry| entry.physical < at) {
            self.skip_dangling_entry(findings)?;
        }
        let mut expected: Vec<(i32, &str)> = record
            .index_keys()
            .map(|key| (index_key_hash(record.topic, key), key))
            .collect();
        while let Some(entry) = self.next.as_ref().filter(|entry| entry.physical == at) {
            self.has_started = true;
            match expected
                .iter()
                .position(|(hash, _)| *hash == entry.key_hash)
            {
                Some(found) => {
                    expected.remove(found);
                    self.counts.matched += 1;
                    self.advance(findings)?;
                }
                None => self.skip_dangling_entry(findings)?,
            }
        }
        // The remaining keys have no entry. If the index has no further entries, indexing merely lags behind.
        if self.next.is_none() {
            self.counts.behind += expected.len() as u64;
        } else if self.has_started {
            for (_, key) in expected {
                findings.add(Finding::KeyMissing {
                    at: record.physical_offset,
                    key: format!("{}#{key}", record.topic),
                });
            }
        }
        Ok(())
    }

    /// Called after the last record. The remaining entries refer to records after the end of the log.
    pub(super) fn finish(&mut self, findings: &mut Findings) -> Result<(), StoreError> {
        while self.next.is_some() {
            self.skip_dangling_entry(findings)?;
        }
        Ok(())
    }
}
