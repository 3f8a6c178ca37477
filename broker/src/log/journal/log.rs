//! The journal's storage interface, and its implementation on the commit log. Journal records are ordinary records in
//! queue 0 of an internal topic. Offsets are commit log offsets, unless they are called queue offsets.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use minimq_common::clock::Clock;
use minimq_journal::GapFile;
use minimq_protocol::message::properties::PropertiesBuf;
use minimq_protocol::message::sys_flag::message::{TRANSACTION_COMMIT, transaction};
use minimq_protocol::message::{MessageView, RecordRef, SEAL_LEN};
use minimq_protocol::name::{JOURNAL_TOPIC, TRANS_HALF_TOPIC};
use minimq_store::numbering::{next_offsets, restore_next_offsets, topics_with_offsets};
use minimq_store::patch::lost_journal_end;
use minimq_store::{AppendMessage, Author, Blocking, PhysicalOffset, Store, StoreError};

use super::{Gap, Origin, first_half_offset};
use crate::base::{Mutex, Refusal, may_block};
use crate::log::exports::Exports;
use crate::log::records::{
    append_and_dispatch, internal_message, parse_intact_record, read_bytes, scan,
    scan_skipping_damage,
};
use crate::state::Change;

/// Maximum body length of a record with more than one change.
const MAX_BODY_LEN: usize = 256 << 10;
/// Upper bound for the bytes that a record takes besides its body, including the log file's end mark and the checksum
/// (`SEAL_LEN`).
pub(super) const RECORD_OVERHEAD: usize = 128 + SEAL_LEN;
/// Maximum number of log bytes that a new master scans for copies of waiting messages. A master journals its progress
/// promptly, so this limit is reached only if a broker without a journal has continued the log.
const COPY_SCAN_LEN: i64 = 1 << 30;
/// When the disk is full, `1 / RESERVE_DIVISOR` of a log file stays reserved for the journal.
const RESERVE_DIVISOR: i64 = 16;
/// The host in journal records. Real addresses would needlessly make the records of replicas differ.
const NO_HOST: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// How far into the log a read goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadLimit {
    Confirmed,
    End,
}

/// The content of a record in the journal's queue.
pub(crate) enum RecordBody {
    Intact(Bytes),
    Damaged,
    /// A message that a producer sent to this topic on a broker without a journal, or a record whose log file is
    /// deleted. Skipping it hides no gap, because each journal record points to its predecessor.
    Foreign,
}

pub(crate) trait JournalLog {
    fn start(&self) -> i64;

    fn end(&self) -> i64;

    fn max_body_len(&self) -> usize;

    /// By how many bytes the log can still grow on its disk.
    fn free_bytes(&self) -> i64;

    /// How many bytes a new master scans for copies after [`Change::CopiesFollow`].
    fn copy_scan_len(&self) -> i64;

    /// Appends a record and returns its range in the log. `deletes` names the topic that the record deletes, if any.
    /// That topic's queue offsets restart at 0 right after the record.
    fn append(&self, body: &[u8], deletes: Option<&str>) -> Result<Range<i64>, Refusal>;

    /// The log ranges of the journal records from offset `from` on.
    fn record_ranges(&self, from: i64, limit: ReadLimit) -> Result<Vec<Range<i64>>, StoreError>;

    /// The range of the last confirmed record that begins below an offset.
    fn last_below(&self, below: i64) -> Result<Option<Range<i64>>, StoreError>;

    /// The range of the journal's last record, if that record was damaged and crash recovery has truncated it. No later
    /// record reveals this gap, so the range is remembered in a file.
    fn lost_tail(&self) -> Option<Range<i64>>;

    fn body(&self, range: &Range<i64>) -> Result<RecordBody, StoreError>;

    /// Calls `visit` with the delivery progress that each copy in `range` implies.
    fn scan_progress(
        &self,
        range: Range<i64>,
        visit: &mut dyn FnMut(Change),
    ) -> Result<(), StoreError>;

    /// The topics that have had a message, and so have queue offsets.
    fn topics_with_offsets(&self) -> Vec<String>;

    /// The next offsets of a topic's queues, by queue id.
    fn queue_ends(&self, topic: &str) -> Vec<(i32, i64)>;

    /// Raises the next offsets of a topic's queues to at least `ends`, which the record at `at` lists.
    fn restore_queue_ends(&self, topic: &str, ends: &[(i32, i64)], at: i64);

    /// Deletes the messages that a topic has below an offset.
    fn delete_messages(&self, topic: &str, below: i64) -> Result<(), StoreError>;

    /// Hides the messages that a topic has below an offset.
    fn set_low_watermark(&self, topic: &str, below: i64) -> Result<(), StoreError>;

    /// The deleted topics that still have messages in the log, each with the offset below which they are deleted.
    fn deleted_topics(&self) -> Vec<(String, i64)>;

    /// The queue offset of the oldest half message. The journal forgets the ended transactions below it.
    fn min_half_offset(&self) -> i64;

    /// Records that the journal has all data of the exports, so that later starts do not import them.
    fn mark_exports_covered(&self) -> Result<(), Refusal>;
}

#[derive(Debug)]
pub(crate) struct StoreLog {
    store: Arc<Store>,
    clock: Clock,
    pub(crate) exports: Exports,
    /// Remembers the lost tail and the accepted gaps across restarts.
    gap_file: Mutex<GapFile>,
}

impl StoreLog {
    pub(crate) fn new(
        store: Arc<Store>,
        clock: Clock,
        exports: Exports,
        root: &Path,
    ) -> Result<Self, StoreError> {
        store
            .log_store()
            .keep_room((store.log().file_size() / RESERVE_DIVISOR) as usize);
        // Keep all log files until the cleaner learns where the newest snapshot begins.
        store.cleaner().keep_from(Some(PhysicalOffset(0)));
        let mut gap_file = GapFile::open(root)?;
        if let Some(range) = lost_journal_end(&store) {
            gap_file.record_lost_tail(range)?;
        }
        Ok(Self {
            store,
            clock,
            exports,
            gap_file: Mutex::new(gap_file),
        })
    }

    /// Whether an operator has accepted the loss of these records, so that the broker may start without them.
    pub(crate) fn are_accepted(&self, gaps: &[Gap]) -> bool {
        self.gap_file.lock().are_accepted(gaps)
    }

    pub(crate) fn accept(&self, gaps: &[Gap]) -> Result<(), StoreError> {
        self.gap_file.lock().accept(gaps)
    }

    /// The log range that must be copied from a replica to repair `gap`. It may include other damaged records.
    pub(crate) fn damaged_range(&self, gap: &Gap) -> Option<Range<i64>> {
        let damaged = self.store.log_store().damage().ranges();
        let mut known_ranges = damaged.iter().map(|range| range.from.get()..range.to.get());
        // A record begins with its size in four bytes.
        let end_from_size_field = || {
            let size = read_bytes(&self.store, gap.at..gap.at + 4).ok()??;
            Some(gap.at + i64::from(u32::from_be_bytes(*size.first_chunk()?)))
        };
        // If the store knows no damaged range here, use the record's own range. If recovery has truncated the log
        // before this record, begin the range at the end of the log.
        known_ranges
            .find(|part| part.contains(&gap.at))
            .or_else(|| Some(gap.at.min(self.end())..gap.end.or_else(end_from_size_field)?))
    }

    /// The unverified body of a damaged record, if its length fields are still consistent. It hints at what was lost,
    /// and must not be applied.
    pub(super) fn unchecked_body(&self, gap: &Gap) -> Option<Bytes> {
        let part = self
            .damaged_range(gap)
            .filter(|part| part.start == gap.at)?;
        Some(
            MessageView::parse(read_bytes(&self.store, part).ok()??)
                .ok()?
                .body_bytes(),
        )
    }

    /// Whether the log was written with replication. The epochs are cleared if RocketMQ has used the store since.
    pub(crate) fn has_epochs(&self) -> bool {
        let epoch_state = self.store.log_store().epochs();
        epoch_state.is_some_and(|state| !state.epochs.is_empty())
    }

    /// Whether the master that wrote the end of the log also wrote the record at this offset.
    pub(crate) fn is_in_last_epoch(&self, at: i64) -> bool {
        let epoch_state = self.store.log_store().epochs();
        let last = epoch_state.as_ref().and_then(|state| {
            state
                .epochs
                .iter()
                .rfind(|epoch| epoch.start.get() < self.end())
        });
        last.is_some_and(|epoch| epoch.start.get() <= at)
    }

    /// The ranges of the journal records that begin in `from..below`, according to the journal's consume queue: at most
    /// `max_count`, the newest first.
    fn ranges_from_queue(
        &self,
        Range {
            start: from,
            end: below,
        }: Range<i64>,
        max_count: usize,
    ) -> Result<Vec<Range<i64>>, StoreError> {
        let mut ranges = Vec::new();
        let Some(queue) = self
            .store
            .queues()
            .get(JOURNAL_TOPIC, 0)
            .filter(|queue| queue.physical_end() > from)
        else {
            return Ok(ranges);
        };
        for queue_offset in (queue.min_offset()..queue.max_offset()).rev() {
            let entry = self.store.reader().checked_entry(&queue, queue_offset)?;
            let (start, Some(end)) = (entry.physical_offset, entry.physical_end()) else {
                continue;
            };
            if start < from || ranges.len() == max_count {
                break;
            }
            ranges.extend((start < below).then_some(start..end));
        }
        Ok(ranges)
    }

    /// If `record` commits a transaction, identifies that transaction by the half message that the record points to.
    /// RocketMQ also records a commit in an op message, but the op message may not have reached this log.
    fn commit_origin(&self, record: &RecordRef<'_>) -> Option<Origin> {
        let half_log_offset = record.prepared_transaction_offset();
        if half_log_offset <= 0 || transaction(record.sys_flag()) != TRANSACTION_COMMIT {
            return None;
        }
        let half = self
            .store
            .reader()
            .record(PhysicalOffset(half_log_offset), Blocking::Allowed)
            .ok()??;
        let half = MessageView::parse(half).ok()?;
        (half.topic() == TRANS_HALF_TOPIC)
            .then(|| Origin::EndsTransaction(first_half_offset(&half)))
    }
}

impl JournalLog for StoreLog {
    fn start(&self) -> i64 {
        self.store.log().min_offset().get()
    }

    fn end(&self) -> i64 {
        self.store.log().max_offset().get()
    }

    fn max_body_len(&self) -> usize {
        // Small records leave little unused space at the end of a file.
        MAX_BODY_LEN.min((self.store.log().file_size() as usize / 4).max(512) - RECORD_OVERHEAD)
    }

    fn free_bytes(&self) -> i64 {
        self.store.free_log_bytes()
    }

    fn copy_scan_len(&self) -> i64 {
        COPY_SCAN_LEN
    }

    fn append(&self, body: &[u8], deletes: Option<&str>) -> Result<Range<i64>, Refusal> {
        let properties = PropertiesBuf::new();
        let message = AppendMessage {
            prepared_transaction_offset: Origin::Journal.encode(),
            ..internal_message(
                JOURNAL_TOPIC,
                0,
                (self.clock.now_ms(), NO_HOST),
                body,
                &properties,
            )
        };
        let stored = append_and_dispatch(&self.store, Author::Journal { deletes }, message);
        let stored = stored.map_err(|error| Refusal::from_append_error(&self.store, &error))?;
        Ok(stored.physical_offset.get()..stored.end().get())
    }

    fn record_ranges(&self, from: i64, limit: ReadLimit) -> Result<Vec<Range<i64>>, StoreError> {
        let dispatched = self.store.dispatcher().position().get();
        let max_count = usize::MAX;
        let mut ranges = self.ranges_from_queue(from..i64::MAX, max_count)?;
        ranges.reverse();
        // The consume queue lists only dispatched records. Scan the rest of the log for the others.
        if limit == ReadLimit::End {
            let from = ranges.last().map_or(from, |last| last.end).max(dispatched);
            scan(&self.store, from..self.end(), |record| {
                let at = record.physical_offset();
                ranges.extend(
                    (record.topic() == JOURNAL_TOPIC).then(|| at..at + record.size() as i64),
                );
                Ok(())
            })?;
        }
        Ok(ranges)
    }

    fn last_below(&self, below: i64) -> Result<Option<Range<i64>>, StoreError> {
        let max_count = 1;
        Ok(self.ranges_from_queue(0..below, max_count)?.pop())
    }

    fn lost_tail(&self) -> Option<Range<i64>> {
        self.gap_file.lock().lost_tail()
    }

    fn body(&self, range: &Range<i64>) -> Result<RecordBody, StoreError> {
        let Some(bytes) = read_bytes(&self.store, range.clone())? else {
            return Ok(RecordBody::Foreign);
        };
        let Some(record) = parse_intact_record(&self.store, range.start, bytes) else {
            return Ok(RecordBody::Damaged);
        };
        // `prepared_transaction_offset` tells a journal record from a message that a producer sent to this topic. In a
        // journal record it is the negative number that encodes `Origin::Journal`. In a producer's message it is 0 or
        // the offset of an earlier half message. Any other value is damage.
        let is_foreign = (0..=range.start).contains(&record.prepared_transaction_offset());
        Ok(match Origin::of(&record) {
            Some(Origin::Journal) => RecordBody::Intact(record.body_bytes()),
            _ if is_foreign => RecordBody::Foreign,
            _ => RecordBody::Damaged,
        })
    }

    fn scan_progress(
        &self,
        range: Range<i64>,
        visit: &mut dyn FnMut(Change),
    ) -> Result<(), StoreError> {
        scan_skipping_damage(&self.store, range, |record| {
            let origin = Origin::of(record).or_else(|| self.commit_origin(record));
            // The progress of dead letters ends with their topic.
            let at = PhysicalOffset(record.physical_offset());
            if matches!(origin, Some(Origin::MovedLetter(_)))
                && self.store.is_topic_deleted(record.topic(), at)
            {
                return Ok(());
            }
            let progress = origin
                .and_then(|origin| origin.implied_change(record.topic(), record.queue_offset()));
            progress.into_iter().for_each(&mut *visit);
            Ok(())
        })
    }

    fn topics_with_offsets(&self) -> Vec<String> {
        let mut topics = topics_with_offsets(&self.store);
        // Sort, so that equal stores have equal snapshots.
        topics.sort_unstable();
        topics
    }

    fn queue_ends(&self, topic: &str) -> Vec<(i32, i64)> {
        let mut ends = next_offsets(&self.store, topic);
        ends.sort_unstable();
        ends
    }

    fn restore_queue_ends(&self, topic: &str, ends: &[(i32, i64)], at: i64) {
        restore_next_offsets(&self.store, topic, ends, PhysicalOffset(at));
    }

    fn delete_messages(&self, topic: &str, below: i64) -> Result<(), StoreError> {
        self.store.delete_topic_below(topic, PhysicalOffset(below))
    }

    fn set_low_watermark(&self, topic: &str, below: i64) -> Result<(), StoreError> {
        self.store.set_low_watermark(topic, below)
    }

    fn deleted_topics(&self) -> Vec<(String, i64)> {
        let deleted = self.store.queues().deleted_topics().into_iter();
        deleted
            .map(|(topic, below)| (topic.into(), below))
            .collect()
    }

    fn min_half_offset(&self) -> i64 {
        self.store.reader().min_offset(TRANS_HALF_TOPIC, 0).get()
    }

    fn mark_exports_covered(&self) -> Result<(), Refusal> {
        if self.exports.is_covered_by_journal() {
            return Ok(());
        }
        may_block(|| {
            // Fsync first: the next start will ignore the exports, so the snapshot with their data must survive a power
            // cut. That snapshot also makes the recorded gaps irrelevant.
            self.store.log_store().flush()?;
            self.gap_file.lock().clear()?;
            Ok(self.exports.mark_covered_by_journal()?)
        })
    }
}
