//! Writes a snapshot, as a series of `Change`s that rebuilds all tables. A snapshot also holds the *queue ends*, the
//! next offset of each consume queue.
//!
//! A snapshot is written in batches, each of one or more records called *parts*. The journal's lock is released between
//! batches, so the changes of concurrent requests are interleaved with the parts.
//!
//! A reader applies parts and changes in log order. That gives the right tables, because each part holds its items as
//! they were when it was appended, and so already includes the changes before it.

use std::time::Duration;

use minimq_journal::{HEADER_LEN, RecordKind};
use minimq_protocol::refusal::RefusalKind;
use tokio::time::Instant;

use crate::base::{MutexGuard, Refusal};
use crate::state::{Change, QUEUE_ENDS_GROUP};

use super::log::RECORD_OVERHEAD;
use super::{Journal, JournalLog, TableSource, Writer, not_master};

/// A new snapshot is due once the journal has grown by more than the last snapshot's size, and by more than this.
const MIN_CHANGE_BYTES: i64 = 1 << 20;
/// Slaves cannot delete the log file that holds the newest snapshot, or any later file. So a new snapshot is also due
/// once the log has grown by this multiple of the last snapshot's size.
const LOG_PER_SNAPSHOT: i64 = 64;
/// A batch ends when its `cost_of` is this many times `max_queues_per_change`. That fills about one record.
const CHANGES_PER_BATCH: usize = 4;
/// The size estimate for a change without a list of queues, in units of one queue offset.
const DEFAULT_CHANGE_COST: usize = 16;
/// If the disk has more free bytes than this, a snapshot is written without first checking that it fits.
const PLENTY_OF_ROOM: i64 = 1 << 30;
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

impl<L: JournalLog> Journal<L> {
    /// For `RETRY_BACKOFF` after a non-transient failure, this returns that failure without trying again.
    pub(crate) fn snapshot(&self) -> Result<(), Refusal> {
        let failure = self.lock().snapshot_failure.clone();
        if let Some((at, refusal)) = failure
            && at.elapsed() < RETRY_BACKOFF
        {
            return Err(refusal);
        }
        let written = self
            .refuse_snapshot_without_room()
            .and_then(|()| self.writer()?.snapshot());
        let failure = written
            .clone()
            .err()
            .filter(|refusal| !refusal.is_transient());
        self.lock().snapshot_failure = failure.map(|refusal| (Instant::now(), refusal));
        written
    }

    /// Fails if a whole snapshot would not fit on the disk. An incomplete snapshot is useless, and would use up the
    /// space that acknowledgements and deletions need.
    pub(super) fn refuse_snapshot_without_room(&self) -> Result<(), Refusal> {
        let room = self.log.free_bytes();
        if room >= PLENTY_OF_ROOM {
            return Ok(());
        }
        let mut len = 0;
        let mut bytes = Vec::new();
        for change in self.table_items().chain(self.queue_end_items()).flatten() {
            change.encode(&mut bytes);
            len += bytes.len();
            bytes.clear();
        }
        // Estimate the number of records, because each adds overhead. Assume that they are only half full. Add three,
        // because the tables, the queue ends and the end of the snapshot each begin a new record.
        let records = 2 * len / self.log.max_body_len() + 3;
        let needed = (len + records * (RECORD_OVERHEAD + HEADER_LEN)) as i64;
        if needed <= room {
            return Ok(());
        }
        let remark = format!(
            "a snapshot of the tables takes {needed} bytes, and the disk has room for {room}: free some space"
        );
        Err(Refusal::error(remark).with_kind(RefusalKind::DiskFull))
    }

    /// The tables as snapshot *items*. An item is a list of changes that must stay in one batch.
    fn table_items(&self) -> impl Iterator<Item = Vec<Change>> {
        let version = Change::TopicsVersion(self.tables.topics.version());
        let deleted = self.log.deleted_topics().into_iter();
        let deleted = deleted.map(|(topic, below)| vec![Change::MessagesDeleted { topic, below }]);
        [vec![version]]
            .into_iter()
            .chain(
                self.tables
                    .snapshot(self.max_queues_per_change(), self.max_module_part_len()),
            )
            .chain(deleted)
    }

    /// The queue ends as snapshot items. A broker normally learns them from the messages in its log. A new slave cannot
    /// do so if all messages of a queue were deleted before it began to copy.
    fn queue_end_items(&self) -> impl Iterator<Item = Vec<Change>> {
        let ends = self.log.topics_with_offsets().into_iter().map(|topic| {
            let change = |ends: &[(i32, i64)]| Change::QueueEnds {
                topic: topic.clone(),
                ends: ends.to_vec(),
            };
            self.log
                .queue_ends(&topic)
                .chunks(self.max_queues_per_change())
                .map(change)
                .collect()
        });
        // Queue ends are encoded as the consumer offsets of a reserved group. An earlier release that reads this log
        // would keep them as real offsets, so a final change deletes that group's offsets.
        ends.chain([vec![Change::OffsetsDeleted {
            group: QUEUE_ENDS_GROUP.to_owned(),
            topic: None,
        }]])
    }
}

impl<L: JournalLog> Writer<'_, L> {
    /// `file_size` is the size of a commit log file. `blocks_retention` says that the last snapshot pins expired files.
    pub(crate) fn is_snapshot_due(&self, file_size: i64, blocks_retention: bool) -> bool {
        let Some(snapshot) = &self.state.snapshot else {
            return false;
        };
        let len = snapshot.end - snapshot.start;
        let end = self.journal.log.end();
        let is_in_old_file = snapshot.end / file_size < end / file_size;
        // Each line of the condition below is one reason:
        // 1. The changes since the last snapshot are larger than the snapshot.
        // 2. The snapshot keeps old log files from being deleted, here or at the slaves.
        // 3. The start of the log is deleted, so a new slave needs the queue ends. The last snapshot lacks them, and no
        //    later record has them (`None` compares below any offset).
        self.state.bytes_since_snapshot > len.max(MIN_CHANGE_BYTES)
            || is_in_old_file && (blocks_retention || end - snapshot.end > len * LOG_PER_SNAPSHOT)
            || self.journal.log.start() > 0 && self.state.queue_ends_at < Some(snapshot.start)
    }

    pub(crate) fn has_snapshot_below(&self, offset: i64) -> bool {
        let snapshot = self.state.snapshot.as_ref();
        snapshot.is_some_and(|snapshot| snapshot.start < offset)
    }

    /// Writes all tables to the log, unless another thread is doing that. Releases the journal's lock between batches.
    pub(crate) fn snapshot(&mut self) -> Result<(), Refusal> {
        self.snapshot_with(|writer| MutexGuard::bump(&mut writer.state))
    }

    /// As [`Writer::snapshot`], but calls `pause` between batches. Other threads may use the journal during a pause,
    /// and `snapshot_started_at` keeps them from starting a second snapshot.
    pub(super) fn snapshot_with(
        &mut self,
        mut pause: impl FnMut(&mut Self),
    ) -> Result<(), Refusal> {
        // Tables from outside the journal need a replacing snapshot, which is written without pauses.
        if self.state.source != TableSource::Log {
            return self.ensure_initial_snapshot();
        }
        if self.state.snapshot_started_at.is_some() {
            return Ok(());
        }
        self.write_buffered()?;
        // A broker that starts from this snapshot would miss an earlier `CopiesFollow` marker, so cancel the marker
        // now.
        if self.state.copies_from.is_some() {
            self.write([Change::CopiesRecorded])?;
        }
        let started_at = self.journal.log.end();
        self.state.snapshot_started_at = Some(started_at);
        let written = self.append_snapshot(RecordKind::SnapshotEnd, |writer| {
            pause(writer);
            // If this broker became a slave during the pause, `snapshot_started_at` has been reset.
            if writer.state.snapshot_started_at != Some(started_at) {
                return Err(not_master());
            }
            writer.write_buffered()
        });
        self.state
            .snapshot_started_at
            .take_if(|at| *at == started_at);
        written
    }

    /// Appends the tables, the queue ends, and a final record of kind `end_kind` that points to the snapshot's first
    /// record.
    pub(super) fn append_snapshot(
        &mut self,
        end_kind: RecordKind,
        mut between_batches: impl FnMut(&mut Self) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let journal = self.journal;
        // Trim the ended transactions whose half messages are deleted, to keep the snapshot small.
        journal
            .tables
            .ended_transactions
            .forget_below(journal.log.min_half_offset());
        let snapshot_start = self.append_parts(journal.table_items(), &mut between_batches)?;
        // Read the queue ends only after the first part is appended. Any message that they miss then lies after the
        // snapshot's start, so a broker whose log begins with the snapshot finds that message in the log.
        let queue_ends_at = self.append_parts(journal.queue_end_items(), &mut between_batches)?;
        self.append(end_kind, snapshot_start, &[], None)?;
        self.state.queue_ends_at = queue_ends_at;
        Ok(())
    }

    /// Appends items in batches, without applying them to the tables. Returns the offset of the first record.
    fn append_parts(
        &mut self,
        items: impl Iterator<Item = Vec<Change>>,
        between_batches: &mut impl FnMut(&mut Self) -> Result<(), Refusal>,
    ) -> Result<Option<i64>, Refusal> {
        let mut batch = Vec::new();
        let mut cost = 0;
        let mut first_offset = None;
        let should_apply = false;
        for item in items {
            cost += item.iter().map(cost_of).sum::<usize>();
            batch.extend(item);
            if cost >= self.max_queues_per_change() * CHANGES_PER_BATCH {
                first_offset = first_offset.or(self.append_changes(
                    RecordKind::SnapshotPart,
                    batch.drain(..),
                    should_apply,
                )?);
                cost = 0;
                between_batches(self)?;
            }
        }
        let last_batch_offset =
            self.append_changes(RecordKind::SnapshotPart, batch.into_iter(), should_apply)?;
        Ok(first_offset.or(last_batch_offset))
    }
}

/// Estimates the size of a change, in units of one queue offset.
fn cost_of(change: &Change) -> usize {
    match change {
        Change::Offsets { queues, .. } | Change::QueueEnds { ends: queues, .. } => queues.len() + 4,
        Change::LowWatermarkRaised(_, watermark) => watermark.first_offsets.len() + 4,
        Change::Received { steps, .. } => steps.len() * 4,
        _ => DEFAULT_CHANGE_COST,
    }
}
