//! Tails the commit log in batches for the dispatcher and the indexer. Records that were just appended need no parsing,
//! because their metadata is cached (`RecentCursor`).
//!
//! The tailer looks up known damage in the `DamageList`, and reports new damage there. A damaged record that can still
//! be identified is passed on as `DispatchRecord::damaged`, so that it keeps its queue offset. A range without such a
//! record is skipped only if its `DamageState` makes readers skip it too, which is what `DamageList::contains` tests.

use std::sync::Arc;

use minimq_protocol::message::{MIN_RECORD_LEN, RecordRef};

use crate::commit_log::CommitLog;
use crate::commit_log::scanner::{LogScanner, Step};
use crate::damage::DamageList;
use crate::delay_level::DelayLevels;
use crate::dispatch_record::DispatchRecord;
use crate::error::StoreError;
use crate::offset::PhysicalOffset;
use crate::prefetch::prefetch;
use crate::recent_records::RecentCursor;

/// Bytes of the log in a batch. Enough for one write to a queue to cover many entries, but few enough to be still in
/// the CPU cache when they are read again.
const BATCH_BYTES: i64 = 256 * 1024;

#[derive(Debug)]
pub(super) struct LogTailer {
    log: Arc<CommitLog>,
    damage: Arc<DamageList>,
    delay_levels: Arc<DelayLevels>,
    scanner: LogScanner,
    recent: RecentCursor,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum BatchEnd {
    /// The batch ended at this offset. There may be more records.
    Until(i64),
    /// There is no record at this offset, nor a damaged range that readers skip. Dispatch cannot continue.
    Stuck { at: i64, reason: String },
}

impl LogTailer {
    pub(super) fn new(
        log: Arc<CommitLog>,
        damage: Arc<DamageList>,
        delay_levels: Arc<DelayLevels>,
        at: i64,
    ) -> Self {
        Self {
            scanner: LogScanner::over(Arc::clone(&log), at),
            log,
            damage,
            delay_levels,
            recent: RecentCursor::default(),
        }
    }

    /// If set, the scanner parses hot records without validating them again.
    pub(super) fn set_already_checked(&mut self, already_checked: bool) {
        self.scanner.set_already_checked(already_checked);
    }

    /// Calls `visit` for the records of one batch that start at `from` or later and end at or before `limit`. An error
    /// of `visit` ends the batch.
    pub(super) fn read_batch(
        &mut self,
        from: i64,
        limit: i64,
        mut visit: impl FnMut(&DispatchRecord<'_>) -> Result<(), StoreError>,
    ) -> Result<BatchEnd, StoreError> {
        // Old files may have been deleted meanwhile.
        let from = from.max(self.log.min_offset().get());
        self.scanner.seek(from);
        self.recent.seek(from);
        let batch_end = limit.min(from.saturating_add(BATCH_BYTES));
        loop {
            let at = self.scanner.position();
            if at >= batch_end {
                return Ok(BatchEnd::Until(at));
            }
            if let Some(range_end) = self.end_of_range_without_record(at) {
                if range_end > limit {
                    return Ok(BatchEnd::Until(at));
                }
                self.scanner.seek(range_end);
                continue;
            }
            if let Some(record_end) = self.visit_recent(at, limit, &mut visit)? {
                self.scanner.seek(record_end);
                continue;
            }
            let next = match self.scanner.step(limit)? {
                // The file was deleted since the batch began. Continue at the log's new start. Otherwise the caller
                // could wait for the log to grow although records remain.
                Step::CaughtUp if at < self.log.min_offset().get() => self.log.min_offset().get(),
                Step::CaughtUp => return Ok(BatchEnd::Until(at)),
                Step::EndOfFile => {
                    // The scanner has skipped the end mark. If a slave has received only a part of the mark, the mark
                    // extends beyond `limit`, so stop before it.
                    if self.scanner.position() > limit {
                        return Ok(BatchEnd::Until(at));
                    }
                    continue;
                }
                Step::Record(record) => {
                    // A record in a damaged range that readers skip is never served, even if it reads as intact now.
                    if self.damage.contains(PhysicalOffset(at)) {
                        visit(&DispatchRecord::damaged(&record))?;
                    } else {
                        visit(&DispatchRecord::of(&record, &self.delay_levels))?;
                    }
                    continue;
                }
                Step::Damaged {
                    size,
                    record,
                    reason,
                } => {
                    if !self.damage.contains(PhysicalOffset(at)) {
                        // `report` returns an error if readers have to wait for a repair from another replica. The
                        // batch then fails, and is retried until the record is repaired.
                        self.damage.report(at)?;
                        tracing::error!(
                            at,
                            size,
                            reason,
                            "damaged record in the log: it keeps its queue offset, but is never served"
                        );
                    }
                    if let Some(record) = record {
                        visit(&DispatchRecord::damaged(&record))?;
                    }
                    at + size as i64
                }
                Step::Nothing { reason, size } => {
                    // No record could be read. That is not damage if the record extends beyond `limit`, because a
                    // slave's log can end in the middle of a record.
                    let is_incomplete = size.map_or(limit - at < MIN_RECORD_LEN as i64, |size| {
                        at + size as i64 > limit
                    });
                    if is_incomplete {
                        return Ok(BatchEnd::Until(at));
                    }
                    match self.end_of_skipped_range(at) {
                        Some(end) => end,
                        None => {
                            self.damage.report(at)?;
                            return Ok(BatchEnd::Stuck { at, reason });
                        }
                    }
                }
            };
            self.scanner.seek(next);
        }
    }

    /// If the record at `at` was just appended and ends at or before `limit`, passes it to `visit` and returns its end.
    fn visit_recent(
        &mut self,
        at: i64,
        limit: i64,
        visit: &mut impl FnMut(&DispatchRecord<'_>) -> Result<(), StoreError>,
    ) -> Result<Option<i64>, StoreError> {
        let Some(recent) = self.recent.at(&self.log.recent_records, at) else {
            return Ok(None);
        };
        if recent.end() > limit || self.damage.contains(PhysicalOffset(at)) {
            return Ok(None);
        }
        for next in self.recent.records_to_prefetch() {
            prefetch(self.scanner.loaded(next.topic_and_properties_range()));
        }
        let bytes = self.scanner.peek(at, recent.size())?;
        let Some(record) = recent.read(bytes) else {
            return Ok(None);
        };
        debug_assert_eq!(
            Some(record),
            RecordRef::parse_slice(bytes)
                .ok()
                .as_ref()
                .map(|record| DispatchRecord::of(record, &self.delay_levels)),
            "what the append knew is what the record says"
        );
        visit(&record)?;
        Ok(Some(recent.end()))
    }

    /// As `end_of_skipped_range`, but only for a range with no identifiable record. Such a range is skipped without
    /// reading it, since a read may fail.
    fn end_of_range_without_record(&self, at: i64) -> Option<i64> {
        let range = self.damage.part_at(PhysicalOffset(at))?.range;
        (range.record.is_none() && self.damage.contains(range.from)).then_some(range.to.get())
    }

    /// If `at` is in a damaged range that readers skip, returns the range's end.
    fn end_of_skipped_range(&self, at: i64) -> Option<i64> {
        let range = self.damage.part_at(PhysicalOffset(at))?.range;
        self.damage.contains(range.from).then_some(range.to.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::append::Author;
    use crate::append::message::AppendMessage;
    use crate::clock::StoreClock;
    use crate::config::StoreConfig;
    use crate::consume_queue::ConsumeQueues;
    use crate::dispatch::derived::DerivedData;
    use crate::index::Index;
    use crate::io::Disk;
    use crate::io::simulated::disk_without_threads;
    use crate::log_store::LogStore;

    /// A log with three files, each of which has one record.
    fn three_files() -> LogStore {
        let mut config = StoreConfig::new("/s");
        config.mapped_file_size_commit_log = 16 * 1024;
        config.max_message_size = 12 * 1024;
        let disk: Arc<dyn Disk> = Arc::new(disk_without_threads());
        let queues = ConsumeQueues::new(&config, Arc::clone(&disk));
        let index = Index::new(&config, Arc::clone(&disk));
        let derived = &mut DerivedData::new(&queues, &index);
        let store = LogStore::open(&config, disk, StoreClock::System, derived, |_| {}).unwrap();
        let host = "127.0.0.1:1".parse().unwrap();
        let message = AppendMessage {
            topic: "T",
            queue_id: 0,
            flag: 0,
            sys_flag: 0,
            born_timestamp: 0,
            born_host: host,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: &[7; 10_000],
            properties: b"",
            appended_properties: b"",
            joins_previous: false,
        };
        store.append_blocking_as(Author::Producer, &[message; 3], &mut Vec::new());
        store
    }

    #[test]
    fn a_batch_goes_on_after_a_file_that_is_deleted_just_before_it_is_read() {
        let store = three_files();
        let (log, damage) = (store.log(), Arc::clone(store.damage()));
        let mut tailer = LogTailer::new(Arc::clone(log), damage, Arc::default(), 0);
        let (end, mut visited) = (log.max_offset().get(), Vec::new());
        let batch = tailer.read_batch(0, end, |record| {
            visited.push(record.queue_offset.get());
            while log.delete_oldest_file()?.is_some() {}
            Ok(())
        });
        assert_eq!(batch.unwrap(), BatchEnd::Until(end));
        assert_eq!(
            visited,
            [0, 2],
            "only the last file outlives the first visit"
        );
    }
}
