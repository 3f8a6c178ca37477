//! Implements openraft's storage traits: `Storage` over the on-disk [`Log`], and `StateMachine` over the [`Sets`] and
//! the [`Catalogs`].

use std::fmt::Debug;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::{
    LogFlushed, LogState, RaftLogStorage, RaftStateMachine, Snapshot, SnapshotMeta,
};
use openraft::{
    Entry, EntryPayload, LogId, OptionalSend, RaftLogReader, RaftSnapshotBuilder, StorageError,
    StorageIOError, StoredMembership, Vote,
};
use parking_lot::RwLock;
use tokio::sync::watch;

use super::log::{Content, Log, Record};
use super::payload::{AnyCommand, CommittedState, NotApplied, catalog_bytes};
use super::state::Sets;
use super::{ServerIdentity, Types};
use crate::catalog::Catalogs;

type RaftStorageError = StorageError<u64>;

const WITH_FSYNC: bool = true;
const WITHOUT_FSYNC: bool = false;

/// An AppendEntries request takes no further entry once it is this large, because the follower must store it within
/// openraft's timeout of 375 ms, which is 3/4 of `heartbeat_interval`.
const FULL_APPEND_BYTES: usize = 64 << 10;

#[derive(Clone, Debug)]
pub(super) struct Storage {
    pub(super) log: Arc<Log>,
    /// Whether a purge waits for the snapshot that replaces its entries. openraft's test suite purges without a
    /// snapshot.
    pub(super) awaits_snapshots: bool,
    /// This member's Raft id, if it has peers. If this member was the leader before a restart, `read_vote` reports it
    /// as a candidate, so that it has to win another term. Otherwise openraft would let it resume its term, and a
    /// leader whose disk was restored from an older copy would reuse the ids of committed entries.
    pub(super) forgets_victory_of: Option<u64>,
}

impl Storage {
    async fn write(&self, records: Vec<Record>, sync: bool) -> Result<(), RaftStorageError> {
        let written = self.log.write_in_thread(records, sync).await;
        written.map_err(|error| StorageIOError::write_logs(&error).into())
    }
}

impl RaftLogReader<Types> for Storage {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry<Types>>, RaftStorageError> {
        let entries = |content: &Content| {
            let entries = content.entries.range(range);
            entries.map(|(_, entry)| entry.clone()).collect()
        };
        Ok(self.log.read(entries))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry<Types>>, RaftStorageError> {
        let mut bytes = 0;
        let fits = |entry: &&Entry<Types>| {
            let has_room = bytes < FULL_APPEND_BYTES;
            bytes += catalog_bytes(entry);
            has_room
        };
        Ok(self.log.read(|content| {
            let entries = content.entries.range(start..end).map(|(_, entry)| entry);
            entries.take_while(fits).cloned().collect()
        }))
    }
}

impl RaftLogStorage<Types> for Storage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, RaftStorageError> {
        Ok(self.log.read(|content| LogState {
            last_purged_log_id: content.purged,
            last_log_id: content.last(),
        }))
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), RaftStorageError> {
        self.write(vec![Record::Vote(*vote)], WITH_FSYNC).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, RaftStorageError> {
        let vote = self.log.read(|content| content.vote);
        Ok(vote.map(|vote| Vote {
            committed: vote.committed && self.forgets_victory_of != Some(vote.leader_id.node_id),
            ..vote
        }))
    }

    async fn save_committed(
        &mut self,
        committed: Option<LogId<u64>>,
    ) -> Result<(), RaftStorageError> {
        // If the commit index is lost, the leader sends it again.
        self.write(vec![Record::Committed(committed)], WITHOUT_FSYNC)
            .await
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>, RaftStorageError> {
        Ok(self.log.read(|content| content.committed))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        flushed: LogFlushed<Types>,
    ) -> Result<(), RaftStorageError>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records = entries.into_iter().map(Record::Entry).collect();
        self.write(records, WITH_FSYNC).await?;
        flushed.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<u64>) -> Result<(), RaftStorageError> {
        self.write(vec![Record::Truncate(from.index)], WITH_FSYNC)
            .await
    }

    async fn purge(&mut self, to: LogId<u64>) -> Result<(), RaftStorageError> {
        // openraft may purge entries while another task is still saving the snapshot that replaces them. A crash then
        // would leave neither the entries nor the snapshot, so wait for the snapshot first.
        while self.awaits_snapshots && self.log.read(Content::snapshot_end) < Some(to) {
            tokio::time::sleep(Duration::from_millis(10)).await;
            // An empty write fails if an earlier write has failed. That ends the wait if the snapshot could not be
            // saved.
            self.write(Vec::new(), WITHOUT_FSYNC).await?;
        }
        self.write(vec![Record::Purge(to)], WITH_FSYNC).await
    }
}

#[derive(Clone, Debug, Default)]
struct Applied {
    last: Option<LogId<u64>>,
    membership: StoredMembership<u64, ServerIdentity>,
    sets: Sets,
}

#[derive(Clone, Debug)]
pub(super) struct StateMachine {
    log: Arc<Log>,
    applied: Arc<RwLock<Applied>>,
    /// Kept outside `applied`, so that catalog polls and broker heartbeats do not contend for one lock.
    pub(super) catalogs: watch::Sender<Catalogs>,
}

impl StateMachine {
    /// Begins with the last snapshot.
    pub(super) fn new(log: Arc<Log>) -> Self {
        let snapshot = log.read(|content| content.snapshot.clone());
        let machine = Self {
            log,
            applied: Arc::default(),
            catalogs: watch::Sender::default(),
        };
        if let Some((meta, state)) = snapshot {
            machine.restore(meta, state);
        }
        machine
    }

    fn restore(&self, meta: SnapshotMeta<u64, ServerIdentity>, state: CommittedState) {
        self.catalogs.send_replace(state.catalogs);
        *self.applied.write() = Applied {
            last: meta.last_log_id,
            membership: meta.last_membership,
            sets: state.sets,
        };
    }

    pub(super) fn membership(&self) -> StoredMembership<u64, ServerIdentity> {
        self.applied.read().membership.clone()
    }

    pub(super) fn last_applied(&self) -> Option<LogId<u64>> {
        self.applied.read().last
    }

    fn apply_entry(&self, entry: Entry<Types>) -> Result<(), NotApplied> {
        let mut outcome = Ok(());
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(AnyCommand::Set(command)) => {
                outcome = self.applied.write().sets.apply(command).map_err(Into::into);
            }
            EntryPayload::Normal(AnyCommand::Catalog(command)) => {
                self.catalogs
                    .send_modify(|catalogs| outcome = catalogs.apply(command).map_err(Into::into));
            }
            EntryPayload::Membership(membership) => {
                self.applied.write().membership =
                    StoredMembership::new(Some(entry.log_id), membership);
            }
        }
        self.applied.write().last = Some(entry.log_id);
        outcome
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Sets) -> T) -> T {
        read(&self.applied.read().sets)
    }

    async fn save_snapshot(
        &self,
        meta: SnapshotMeta<u64, ServerIdentity>,
        state: CommittedState,
    ) -> Result<(), RaftStorageError> {
        let written = self
            .log
            .write_in_thread(vec![Record::Snapshot(meta, state)], WITH_FSYNC)
            .await;
        written.map_err(|error| StorageIOError::write_snapshot(None, &error).into())
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<u64>>, StoredMembership<u64, ServerIdentity>), RaftStorageError> {
        let applied = self.applied.read();
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<I>(
        &mut self,
        entries: I,
    ) -> Result<Vec<Result<(), NotApplied>>, RaftStorageError>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let apply = |entry| self.apply_entry(entry);
        Ok(entries.into_iter().map(apply).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        // Copy the state, so that entries applied later stay out of the snapshot.
        let applied = self.applied.read().clone();
        Self {
            log: self.log.clone(),
            applied: Arc::new(RwLock::new(applied)),
            catalogs: watch::Sender::new(self.catalogs.borrow().clone()),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<CommittedState>, RaftStorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, ServerIdentity>,
        state: Box<CommittedState>,
    ) -> Result<(), RaftStorageError> {
        self.save_snapshot(meta.clone(), (*state).clone()).await?;
        self.restore(meta.clone(), *state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, RaftStorageError> {
        let snapshot = self.log.read(|content| content.snapshot.clone());
        Ok(snapshot.map(|(meta, state)| Snapshot {
            meta,
            snapshot: Box::new(state),
        }))
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, RaftStorageError> {
        let Applied {
            last,
            membership,
            sets,
        } = self.applied.read().clone();
        let meta = SnapshotMeta {
            last_log_id: last,
            last_membership: membership,
            snapshot_id: last.map(|last| last.to_string()).unwrap_or_default(),
        };
        let catalogs = self.catalogs.borrow().clone();
        let state = CommittedState { sets, catalogs };
        self.save_snapshot(meta.clone(), state.clone()).await?;
        Ok(Snapshot {
            meta,
            snapshot: Box::new(state),
        })
    }
}
