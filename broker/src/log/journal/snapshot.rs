//! Writes snapshots. Requests get the journal between two batches of a snapshot, so their changes lie among its parts.
//!
//! A reader applies parts and changes in log order. That gives the right tables, because each batch says how its items are at its
//! place in the log, and replaces whatever the changes before it have made of them.

use std::time::Duration;

use minimq_protocol::refusal::RefusalKind;
use tokio::time::Instant;

use crate::base::{MutexGuard, Refusal};
use crate::state::{Change, QUEUE_ENDS};

use super::log::OVERHEAD;
use super::record::{HEAD_LEN, Kind};
use super::{Journal, JournalLog, Source, Writer, not_master};

/// A snapshot is not due before so many bytes of changes follow the last one.
const LEAST_CHANGES: i64 = 1 << 20;
/// Snapshots that only let slaves delete old files take at most this fraction of the log.
const LOG_PER_SNAPSHOT: i64 = 64;
/// A batch has about the bytes of one record: so many times the offsets that one change may have.
const CHANGES_PER_BATCH: usize = 4;
/// What a change without a list of queues costs, counted in offsets.
const ITEM_COST: usize = 16;
/// With more room on the disk than this, a snapshot is not measured before it is written.
const PLENTY_OF_ROOM: i64 = 1 << 30;
/// Pause after a snapshot has failed.
const RETRY: Duration = Duration::from_secs(1);

impl<L: JournalLog> Journal<L> {
    /// Writes all tables to the log. Repeats the last refusal for a while instead of trying again.
    pub(crate) fn snapshot(&self) -> Result<(), Refusal> {
        let failure = self.lock().snapshot_failure.clone();
        if let Some((at, refusal)) = failure
            && at.elapsed() < RETRY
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

    /// A snapshot without its end is useless, and takes the last room from acknowledgements and deletions.
    pub(super) fn refuse_snapshot_without_room(&self) -> Result<(), Refusal> {
        let room = self.log.room();
        if room >= PLENTY_OF_ROOM {
            return Ok(());
        }
        let mut len = 0;
        let mut bytes = Vec::new();
        for change in self.table_items().chain(self.log_items()).flatten() {
            change.encode(&mut bytes);
            len += bytes.len();
            bytes.clear();
        }
        // The tables, the ends of queues and the end of the snapshot each begin a record.
        let records = 2 * len / self.log.longest_body() + 3;
        let needed = (len + records * (OVERHEAD + HEAD_LEN)) as i64;
        if needed <= room {
            return Ok(());
        }
        let remark = format!(
            "a snapshot of the tables takes {needed} bytes, and the disk has room for {room}: free some space"
        );
        Err(Refusal::error(remark).of_kind(RefusalKind::DiskFull))
    }

    fn table_items(&self) -> impl Iterator<Item = Vec<Change>> {
        let version = Change::TopicsVersion(self.tables.topics.version());
        let deleted = self.log.deleted_messages().into_iter();
        let deleted = deleted.map(|(topic, below)| vec![Change::MessagesDeleted { topic, below }]);
        [vec![version]]
            .into_iter()
            .chain(
                self.tables
                    .snapshot(self.most_queues(), self.longest_part()),
            )
            .chain(deleted)
    }

    /// The ends of all queues, as [`super::Tables::snapshot`] gives the items of tables.
    fn log_items(&self) -> impl Iterator<Item = Vec<Change>> {
        let ends = self.log.numbered_topics().into_iter().map(|topic| {
            let change = |ends: &[(i32, i64)]| Change::QueueEnds {
                topic: topic.clone(),
                ends: ends.to_vec(),
            };
            self.log
                .queue_ends(&topic)
                .chunks(self.most_queues())
                .map(change)
                .collect()
        });
        ends.chain([vec![Change::OffsetsDeleted {
            group: QUEUE_ENDS.to_owned(),
            topic: None,
        }]])
    }
}

impl<L: JournalLog> Writer<'_, L> {
    /// Whether the journal has outgrown its snapshot, the snapshot keeps old log files from being deleted, or a new slave would not
    /// learn from it where queues go on.
    pub(crate) fn is_snapshot_due(&self, file_size: i64, holds_back: bool) -> bool {
        let Some(snapshot) = &self.state.snapshot else {
            return false;
        };
        let len = snapshot.end - snapshot.start;
        let end = self.journal.log.end();
        let is_in_old_file = snapshot.end / file_size < end / file_size;
        self.state.since_snapshot > len.max(LEAST_CHANGES)
            || is_in_old_file && (holds_back || end - snapshot.end > len * LOG_PER_SNAPSHOT)
            || self.journal.log.start() > 0 && self.state.queue_ends_at < Some(snapshot.start)
    }

    /// Whether the newest snapshot begins below a log offset.
    pub(crate) fn has_snapshot_below(&self, offset: i64) -> bool {
        let snapshot = self.state.snapshot.as_ref();
        snapshot.is_some_and(|snapshot| snapshot.start < offset)
    }

    /// Writes all tables to the log, unless another thread is doing that. Others get the journal in between.
    pub(crate) fn snapshot(&mut self) -> Result<(), Refusal> {
        self.snapshot_with(|writer| MutexGuard::bump(&mut writer.state))
    }

    /// As [`Writer::snapshot`], with a call of `pause` between two batches.
    pub(super) fn snapshot_with(
        &mut self,
        mut pause: impl FnMut(&mut Self),
    ) -> Result<(), Refusal> {
        if self.state.source != Source::Log {
            return self.begin();
        }
        if self.state.snapshot_begun_at.is_some() {
            return Ok(());
        }
        self.write_gathered()?;
        // A broker that loads the snapshot does not see the records before it.
        if self.state.copies_from.is_some() {
            self.write([Change::CopiesNoted])?;
        }
        let begun_at = self.journal.log.end();
        self.state.snapshot_begun_at = Some(begun_at);
        let written = self.append_snapshot(Kind::End, |writer| {
            pause(writer);
            if writer.state.snapshot_begun_at != Some(begun_at) {
                return Err(not_master());
            }
            writer.write_gathered()
        });
        self.state.snapshot_begun_at.take_if(|at| *at == begun_at);
        written
    }

    pub(super) fn append_snapshot(
        &mut self,
        end: Kind,
        mut between: impl FnMut(&mut Self) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let journal = self.journal;
        journal.tables.ended.forget_below(journal.log.first_half());
        let first = self.append_parts(journal.table_items(), &mut between)?;
        // Read after the first part is appended, so that a log with that part also has every message beyond these ends.
        let queue_ends_at = self.append_parts(journal.log_items(), &mut between)?;
        self.append(end, first, &[], None)?;
        self.state.queue_ends_at = queue_ends_at;
        Ok(())
    }

    /// Appends items in batches. Returns the offset of the first record.
    fn append_parts(
        &mut self,
        items: impl Iterator<Item = Vec<Change>>,
        between: &mut impl FnMut(&mut Self) -> Result<(), Refusal>,
    ) -> Result<Option<i64>, Refusal> {
        let mut batch = Vec::new();
        let mut cost = 0;
        let mut first = None;
        for item in items {
            cost += item.iter().map(cost_of).sum::<usize>();
            batch.extend(item);
            if cost >= self.most_queues() * CHANGES_PER_BATCH {
                first = first.or(self.pack(Kind::Part, batch.drain(..), false)?);
                cost = 0;
                between(self)?;
            }
        }
        Ok(first.or(self.pack(Kind::Part, batch.into_iter(), false)?))
    }
}

fn cost_of(change: &Change) -> usize {
    match change {
        Change::Offsets { queues, .. } | Change::QueueEnds { ends: queues, .. } => queues.len() + 4,
        Change::Floor(_, floor) => floor.first_offsets.len() + 4,
        Change::Received { steps, .. } => steps.len() * 4,
        _ => ITEM_COST,
    }
}
