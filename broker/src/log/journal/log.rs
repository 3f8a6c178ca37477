//! The journal's place in the commit log: ordinary records in queue 0 of an internal topic.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use minimq_common::clock::Clock;
use minimq_protocol::message::{MessageView, RecordRef, SEAL_LEN};
use minimq_protocol::name::{JOURNAL_TOPIC, TRANS_HALF_TOPIC};
use minimq_protocol::properties::PropertiesBuf;
use minimq_protocol::sys_flag::message::{TRANSACTION_COMMIT, transaction};
use minimq_store::{AppendMessage, Author, Blocking, PhysicalOffset, Store, StoreError, internal};

use crate::base::{Mutex, Refusal, may_block};
use crate::log::exports::Exports;
use crate::log::records::{
    append_and_dispatch, internal_message, parse_intact_record, read_bytes, scan,
    scan_skipping_corruption,
};
use crate::state::Change;

use super::gap_notes::GapNotes;
use super::{Gap, Origin, first_half};

/// The longest body of a record with more than one change.
const LONGEST_BODY: usize = 256 << 10;
/// More than a record takes beside its body, with the end mark of a file.
pub(super) const OVERHEAD: usize = 128 + SEAL_LEN;
/// Copies are looked for in this many bytes. A master names their progress within a tick; more can only follow if a broker without
/// a journal went on with the log.
const COPIES_WITHIN: i64 = 1 << 30;
/// The part of the last log file that is kept for the journal when the disk is full.
const KEPT_PART: i64 = 16;
/// Addresses would make the records of a replica differ for no use.
const NO_HOST: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// How much of the log is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// What consumers may see.
    Confirmed,
    End,
}

/// What is at a place of the journal's queue.
pub(crate) enum Body {
    Sound(Bytes),
    Damaged,
    /// Deleted, or sent by a producer to a broker that had no journal. The next record shows whether one is missing.
    Foreign,
}

/// What the journal needs of a log.
pub(crate) trait JournalLog {
    fn start(&self) -> i64;

    fn end(&self) -> i64;

    fn longest_body(&self) -> usize;

    /// For how many more bytes the disk has room.
    fn room(&self) -> i64;

    /// How far after [`Change::CopiesFollow`] a new master looks for copies.
    fn copies_within(&self) -> i64;

    /// Appends a record and returns its place. The queue offsets of the topic that it `deletes` start at 0 right after it.
    fn append(&self, body: &[u8], deletes: Option<&str>) -> Result<Range<i64>, Refusal>;

    /// The places of the records from `from` on.
    fn places(&self, from: i64, reach: Reach) -> Result<Vec<Range<i64>>, StoreError>;

    /// The place of the last confirmed record that begins below an offset.
    fn last_below(&self, below: i64) -> Result<Option<Range<i64>>, StoreError>;

    /// The place of a record that was the last one until a start dropped it as damaged.
    fn lost_end(&self) -> Option<Range<i64>>;

    fn body(&self, place: &Range<i64>) -> Result<Body, StoreError>;

    /// Calls `visit` with the progress that the copies in a range stand for.
    fn progress(&self, range: Range<i64>, visit: &mut dyn FnMut(Change)) -> Result<(), StoreError>;

    /// The topics that have had a message.
    fn numbered_topics(&self) -> Vec<String>;

    /// The next offsets of a topic's queues, by queue id.
    fn queue_ends(&self, topic: &str) -> Vec<(i32, i64)>;

    /// Lets queues go on with at least the offsets that the record at `at` has for them.
    fn continue_queues(&self, topic: &str, ends: &[(i32, i64)], at: i64);

    /// Deletes the messages that a topic has below an offset.
    fn delete_messages(&self, topic: &str, below: i64) -> Result<(), StoreError>;

    /// Hides the messages that a topic has below an offset.
    fn set_floor(&self, topic: &str, below: i64) -> Result<(), StoreError>;

    /// The deletions that still concern messages of the log.
    fn deleted_messages(&self) -> Vec<(String, i64)>;

    /// The queue offset of the oldest half message.
    fn first_half(&self) -> i64;

    /// The journal has all that the files in `config/` have: see [`Exports::mark_covered_by_journal`].
    fn claim_files(&self) -> Result<(), Refusal>;
}

/// The log of a store.
#[derive(Debug)]
pub(crate) struct StoreLog {
    store: Arc<Store>,
    clock: Clock,
    pub(crate) exports: Exports,
    notes: Mutex<GapNotes>,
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
            .keep_room((store.log().file_size() / KEPT_PART) as usize);
        // Nothing is deleted before the keeper has said where the snapshot is.
        store.cleaner().keep_from(Some(PhysicalOffset(0)));
        let mut notes = GapNotes::open(root)?;
        if let Some(place) = internal::lost_journal_end(&store) {
            notes.note_lost_end(place)?;
        }
        Ok(Self {
            store,
            clock,
            exports,
            notes: Mutex::new(notes),
        })
    }

    /// Whether an operator has accepted the loss of all these records.
    pub(crate) fn are_accepted(&self, gaps: &[Gap]) -> bool {
        self.notes.lock().are_accepted(gaps)
    }

    pub(crate) fn accept(&self, gaps: &[Gap]) -> Result<(), StoreError> {
        self.notes.lock().accept(gaps)
    }

    /// The part of the log that has to be replaced to close a gap. It may have other damaged records too.
    pub(crate) fn damaged_part(&self, gap: &Gap) -> Option<Range<i64>> {
        let damaged = self.store.log_store().damage().ranges();
        let mut known = damaged.iter().map(|range| range.from.get()..range.to.get());
        let stated_end = || {
            let size = read_bytes(&self.store, gap.at..gap.at + 4).ok()??;
            Some(gap.at + i64::from(u32::from_be_bytes(*size.first_chunk()?)))
        };
        // Recovery may have cut off more than this record.
        known
            .find(|part| part.contains(&gap.at))
            .or_else(|| Some(gap.at.min(self.end())..gap.end.or_else(stated_end)?))
    }

    /// The body of a damaged record, if its lengths still add up.
    pub(super) fn unchecked_body(&self, gap: &Gap) -> Option<Bytes> {
        let part = self.damaged_part(gap).filter(|part| part.start == gap.at)?;
        Some(
            MessageView::parse(read_bytes(&self.store, part).ok()??)
                .ok()?
                .body_bytes(),
        )
    }

    /// Whether the log was written in a set, and RocketMQ has not used the store since.
    pub(crate) fn has_epochs(&self) -> bool {
        let part = self.store.log_store().epochs();
        part.is_some_and(|part| !part.epochs.is_empty())
    }

    /// Whether the master that wrote the end of the log also wrote what is at this offset.
    pub(crate) fn is_in_last_epoch(&self, at: i64) -> bool {
        let part = self.store.log_store().epochs();
        let last = part.as_ref().and_then(|part| {
            part.epochs
                .iter()
                .rfind(|epoch| epoch.start.get() < self.end())
        });
        last.is_some_and(|epoch| epoch.start.get() <= at)
    }

    /// The places in the journal's queue that begin in a range, the newest first, and at most `most`.
    fn queued(
        &self,
        Range {
            start: from,
            end: below,
        }: Range<i64>,
        most: usize,
    ) -> Result<Vec<Range<i64>>, StoreError> {
        let mut places = Vec::new();
        let Some(queue) = self
            .store
            .queues()
            .get(JOURNAL_TOPIC, 0)
            .filter(|queue| queue.physical_end() > from)
        else {
            return Ok(places);
        };
        for number in (queue.min_offset()..queue.max_offset()).rev() {
            let entry = self.store.reader().checked_entry(&queue, number)?;
            let (start, Some(end)) = (entry.physical_offset, entry.physical_end()) else {
                continue;
            };
            if start < from || places.len() == most {
                break;
            }
            places.extend((start < below).then_some(start..end));
        }
        Ok(places)
    }

    /// The origin of a commit's message. Its op message says the same, but may not have reached this log.
    fn committed(&self, record: &RecordRef<'_>) -> Option<Origin> {
        let at = record.prepared_transaction_offset();
        if at <= 0 || transaction(record.sys_flag()) != TRANSACTION_COMMIT {
            return None;
        }
        let half = self
            .store
            .reader()
            .record(PhysicalOffset(at), Blocking::Allowed)
            .ok()??;
        let half = MessageView::parse(half).ok()?;
        (half.topic() == TRANS_HALF_TOPIC).then(|| Origin::Ends(first_half(&half)))
    }
}

impl JournalLog for StoreLog {
    fn start(&self) -> i64 {
        self.store.log().min_offset().get()
    }

    fn end(&self) -> i64 {
        self.store.log().max_offset().get()
    }

    fn longest_body(&self) -> usize {
        // Small records leave little unused at the end of a file.
        LONGEST_BODY.min((self.store.log().file_size() as usize / 4).max(512) - OVERHEAD)
    }

    fn room(&self) -> i64 {
        internal::room(&self.store)
    }

    fn copies_within(&self) -> i64 {
        COPIES_WITHIN
    }

    fn append(&self, body: &[u8], deletes: Option<&str>) -> Result<Range<i64>, Refusal> {
        let properties = PropertiesBuf::new();
        let message = AppendMessage {
            prepared_transaction_offset: Origin::Journal.mark(),
            ..internal_message(
                JOURNAL_TOPIC,
                0,
                (self.clock.now_ms(), NO_HOST),
                body,
                &properties,
            )
        };
        let stored = append_and_dispatch(&self.store, Author::Journal { deletes }, message);
        let stored = stored.map_err(|error| Refusal::of_store(&self.store, &error))?;
        Ok(stored.physical_offset.get()..stored.end().get())
    }

    fn places(&self, from: i64, reach: Reach) -> Result<Vec<Range<i64>>, StoreError> {
        let dispatched = self.store.dispatcher().position().get();
        let mut places = self.queued(from..i64::MAX, usize::MAX)?;
        places.reverse();
        if reach == Reach::End {
            let from = places.last().map_or(from, |last| last.end).max(dispatched);
            scan(&self.store, from..self.end(), |record| {
                let at = record.physical_offset();
                places.extend(
                    (record.topic() == JOURNAL_TOPIC).then(|| at..at + record.size() as i64),
                );
                Ok(())
            })?;
        }
        Ok(places)
    }

    fn last_below(&self, below: i64) -> Result<Option<Range<i64>>, StoreError> {
        Ok(self.queued(0..below, 1)?.pop())
    }

    fn lost_end(&self) -> Option<Range<i64>> {
        self.notes.lock().lost_end()
    }

    fn body(&self, place: &Range<i64>) -> Result<Body, StoreError> {
        let Some(bytes) = read_bytes(&self.store, place.clone())? else {
            return Ok(Body::Foreign);
        };
        let Some(record) = parse_intact_record(&self.store, place.start, bytes) else {
            return Ok(Body::Damaged);
        };
        // A producer's message has 0 there, or the offset of its half message.
        let is_foreign = (0..=place.start).contains(&record.prepared_transaction_offset());
        Ok(match Origin::of(&record) {
            Some(Origin::Journal) => Body::Sound(record.body_bytes()),
            _ if is_foreign => Body::Foreign,
            _ => Body::Damaged,
        })
    }

    fn progress(&self, range: Range<i64>, visit: &mut dyn FnMut(Change)) -> Result<(), StoreError> {
        scan_skipping_corruption(&self.store, range, |record| {
            let origin = Origin::of(record).or_else(|| self.committed(record));
            let progress =
                origin.and_then(|origin| origin.progress(record.topic(), record.queue_offset()));
            progress.into_iter().for_each(&mut *visit);
            Ok(())
        })
    }

    fn numbered_topics(&self) -> Vec<String> {
        let mut topics = internal::numbered_topics(&self.store);
        // So that equal stores have equal snapshots.
        topics.sort_unstable();
        topics
    }

    fn queue_ends(&self, topic: &str) -> Vec<(i32, i64)> {
        let mut ends = internal::next_offsets(&self.store, topic);
        ends.sort_unstable();
        ends
    }

    fn continue_queues(&self, topic: &str, ends: &[(i32, i64)], at: i64) {
        internal::continue_queues(&self.store, topic, ends, PhysicalOffset(at));
    }

    fn delete_messages(&self, topic: &str, below: i64) -> Result<(), StoreError> {
        self.store.delete_topic_below(topic, PhysicalOffset(below))
    }

    fn set_floor(&self, topic: &str, below: i64) -> Result<(), StoreError> {
        internal::set_floor(&self.store, topic, below)
    }

    fn deleted_messages(&self) -> Vec<(String, i64)> {
        let deleted = self.store.queues().deleted_topics().into_iter();
        deleted
            .map(|(topic, below)| (topic.into(), below))
            .collect()
    }

    fn first_half(&self) -> i64 {
        self.store.reader().min_offset(TRANS_HALF_TOPIC, 0).get()
    }

    fn claim_files(&self) -> Result<(), Refusal> {
        if self.exports.is_covered_by_journal() {
            return Ok(());
        }
        may_block(|| {
            // A power cut must not remove the snapshot that replaces the files.
            self.store.log_store().flush()?;
            self.notes.lock().clear()?;
            Ok(self.exports.mark_covered_by_journal()?)
        })
    }
}
