//! Last-resort recovery of the tables from a damaged journal. If no other broker can fill a gap, salvaging keeps what
//! is readable, and tells the operator what may be lost.
//!
//! The tables are normally the newest snapshot plus the changes after it. If that snapshot has a gap, the previous
//! snapshot and the changes since then can give the same state, so they are tried first. Otherwise the content of the
//! gap is lost.

use std::collections::BTreeSet;

use minimq_journal::{Gap, GapCause, Record, RecordKind};
use minimq_store::StoreError;

use crate::state::Change;

use super::{Journal, JournalLog, State, StoreLog, TableSource};

const MAX_LISTED_ITEMS: usize = 20;
const UNKNOWN_CONTENT: &str = "It may have changed topics, groups, offsets, filters or messages in flight, or have \
    recalled a timer";

impl Journal<StoreLog> {
    /// Rebuilds the tables from the readable records, and marks them as `External`, so that journal records are ignored
    /// until the next snapshot. Returns a line for the operator about each gap.
    pub(crate) fn salvage(&self) -> Result<Vec<String>, StoreError> {
        let state = &mut *self.lock();
        let gaps = state.gaps.clone();
        debug_assert!(gaps.iter().all(|gap| gap.cause != GapCause::LaterRelease));
        let snapshot = state.snapshot.clone();
        // If the snapshot is missing, or its end is unknown (an empty range), any gap may be a part of it.
        let is_in_snapshot = |gap: &Gap| {
            snapshot
                .as_ref()
                .is_none_or(|snapshot| snapshot.is_empty() || gap.at < snapshot.end)
        };
        // The tables already hold what was readable from the newest snapshot on. If that snapshot has a gap, try to
        // rebuild the tables from the previous snapshot.
        let is_snapshot_incomplete =
            gaps.iter().any(is_in_snapshot) && !self.load_older_snapshot(state)?;
        // Without any snapshot, replay all that is left of the log.
        if state.snapshot.is_none() {
            let (replayed_tables, _) = self.replay(self.log.start().max(0)..self.log.end())?;
            self.tables.replace(&replayed_tables);
        }
        self.apply_low_watermarks(&self.tables)?;
        // Recover the progress of waiting messages from their copies, so that nothing is delivered twice. A complete
        // snapshot holds all earlier progress. Without one, scan the whole log.
        let snapshot_start = state
            .snapshot
            .as_ref()
            .filter(|_| !is_snapshot_incomplete)
            .map(|snapshot| snapshot.start);
        self.log
            .scan_progress(snapshot_start.unwrap_or(0)..self.log.end(), &mut |change| {
                self.tables.apply(change)
            })?;
        let mut lines = Vec::new();
        let mut may_lack_in_flight_state = false;
        for gap in &gaps {
            let unverified = self.decode_unchecked(gap);
            // Nothing is lost if the gap is a part of the newest snapshot, and the older snapshot was loaded instead.
            // The record's kind may itself be damaged, so its position is checked too.
            if !is_snapshot_incomplete
                && is_in_snapshot(gap)
                && unverified
                    .as_ref()
                    .is_some_and(|record| record.header.kind == RecordKind::SnapshotPart)
            {
                lines.push(format!(
                    "{gap}. It was a part of a snapshot, and the records before it say the same"
                ));
                continue;
            }
            let is_pop_delivery = |change: &Change| matches!(change, Change::Received { .. });
            lines.push(describe_gap(gap, unverified.as_ref()));
            may_lack_in_flight_state |=
                unverified.is_none_or(|record| record.changes.iter().any(is_pop_delivery));
        }
        if may_lack_in_flight_state {
            // A lost record may have listed unacknowledged messages. If the group's cursor is already past them, they
            // would never be redelivered. So forget the in-flight state of all groups and topics.
            self.tables.in_flight.forget(None, None);
            lines.push("groups that receive go on at their oldest unacknowledged message, so they may get later ones \
                        again".to_owned());
        }
        self.set_source(state, TableSource::External);
        Ok(lines)
    }

    /// Builds the tables from the snapshot before the newest, if that snapshot and the records between the two are
    /// intact. Returns whether it did.
    fn load_older_snapshot(&self, state: &State) -> Result<bool, StoreError> {
        let Some(newest) = &state.snapshot else {
            return Ok(false);
        };
        // The earlier records can stand in for the newest snapshot only if it ends with `SnapshotEnd`. One that ends
        // with `ReplacingSnapshotEnd` holds imported tables, which are in no earlier record.
        let adds_nothing_new = self
            .last_header_below(newest.end)?
            .is_some_and(|(_, header)| header.kind == RecordKind::SnapshotEnd);
        // Each record's header has the start offset of the snapshot on which the record builds.
        let older_start = self
            .last_header_below(newest.start)?
            .map(|(_, header)| header.snapshot);
        let Some(older_start) =
            older_start.filter(|older| adds_nothing_new && *older >= self.log.start().max(0))
        else {
            return Ok(false);
        };
        let (tables, replayed_state) = self.replay(older_start..state.read_to())?;
        let is_intact = replayed_state.gaps.iter().all(|gap| gap.at >= newest.start);
        if is_intact {
            self.tables.replace(&tables);
        }
        Ok(is_intact)
    }

    pub(crate) fn describe(&self, gap: &Gap) -> String {
        describe_gap(gap, self.decode_unchecked(gap).as_ref())
    }

    /// The result is unverified. It is good enough for an operator message, but must not be applied.
    fn decode_unchecked(&self, gap: &Gap) -> Option<Record> {
        let body = self
            .log
            .unchecked_body(gap)
            .filter(|_| gap.cause == GapCause::Damaged)?;
        Record::decode(&body)
    }
}

fn describe_gap(gap: &Gap, unverified: Option<&Record>) -> String {
    let Some(record) = unverified else {
        return format!("{gap}. {UNKNOWN_CONTENT}");
    };
    let subjects: BTreeSet<String> = record.changes.iter().map(describe_change).collect();
    let omitted = subjects.len().saturating_sub(MAX_LISTED_ITEMS);
    let mut named: Vec<String> = subjects.into_iter().take(MAX_LISTED_ITEMS).collect();
    named.extend((omitted > 0).then(|| format!("{omitted} more")));
    if named.is_empty() {
        return format!("{gap}. It seems to have ended a snapshot");
    }
    format!(
        "{gap}. It seems to have held {}; a name may be garbled",
        named.join(", ")
    )
}

/// Names are quoted and escaped, since they come from damaged bytes.
fn describe_change(change: &Change) -> String {
    match change {
        Change::Topic(_, topic) => format!("the settings of topic {:?}", topic.topic_name),
        Change::TopicDeleted(_, topic) | Change::MessagesDeleted { topic, .. } => {
            format!("the deletion of topic {topic:?}")
        }
        Change::LowWatermarkRaised(topic, _) | Change::LowWatermarkLowered(topic, _) => {
            format!("the expiry or purge of messages of topic {topic:?}")
        }
        Change::Expiry(_) => "the fileReservedTime or the clock of a master".to_owned(),
        Change::Group(_, group) => format!("the settings of group {:?}", group.group_name),
        Change::GroupDeleted(_, group) => format!("the deletion of group {group:?}"),
        Change::AccountQuota { account, .. } => format!("the quotas of account {account:?}"),
        Change::Offsets { group, .. } => format!("offsets of group {group:?}"),
        Change::OffsetsDeleted { group, .. } => {
            format!("the deletion of offsets of group {group:?}")
        }
        Change::LateStart(start) => format!("the start of group {:?}", start.group),
        Change::DroppedTopic(dropped) => format!("the topics of group {:?}", dropped.group),
        Change::Seek(seek) => format!("a seek of group {:?}", seek.group),
        Change::FormerReader(reader) => format!("the deleted topics of group {:?}", reader.group),
        Change::Jumps(jumps) => format!("the note of what group {:?} has skipped", jumps.group),
        Change::Fork(_) => "the note of a restore or a failover that has lost messages".to_owned(),
        Change::Lock { group, .. } => format!("locks of group {group:?}"),
        Change::Filter { group, .. } => format!("the SQL filter of group {group:?}"),
        Change::Received { group, .. } => format!("messages in flight of group {group:?}"),
        Change::Catalog(_) => "a part of the copy of the cluster's catalog".to_owned(),
        Change::Mode { group, .. } | Change::ModeRemoved { group, .. } => {
            format!("whether group {group:?} pulls or receives")
        }
        Change::ModulePart { .. } => "a part of a filter's module".to_owned(),
        Change::FilterDeployed(version) => format!("the deployment of filter {:?}", version.name),
        Change::FilterDeleted(name, _) => format!("the deletion of filter {name:?}"),
        Change::FilterAttached(attached) => format!(
            "the attachment of filter {:?} to group {:?}",
            attached.name, attached.group
        ),
        Change::FilterDetached { group, .. } => {
            format!("the detachment of a filter from group {group:?}")
        }
        Change::TimersDone { .. } => "the delivery or recall of timers".to_owned(),
        Change::Delivered { .. } => "the delivery of delayed messages".to_owned(),
        Change::TransactionsEnded(_) => "the end of transactions".to_owned(),
        Change::Archive { topic, .. } => format!("the archive's list for topic {topic:?}"),
        Change::ArchiveOwner(_) => "the owner of the archive".to_owned(),
        Change::QueueEnds { .. } => "the ends of queues".to_owned(),
        Change::TopicsVersion(_)
        | Change::CopiesFollow
        | Change::CopiesRecorded
        | Change::Optional { .. } => "a note of the broker's own".to_owned(),
    }
}
