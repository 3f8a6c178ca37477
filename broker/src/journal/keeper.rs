//! The broker's work on its journal that no request asks for. A slave applies new records. A master writes what it has gathered,
//! and snapshots. Both keep retention from deleting the snapshot and the timers that wait.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_protocol::name::JOURNAL_TOPIC;
use minimq_store::PhysicalOffset;
use tokio::time::MissedTickBehavior;

use crate::broker::Broker;
use crate::refusal::Refusal;
use crate::subscription_group::system_groups;
use crate::topic::system_topics;

use super::{Change, Gap, Log, Source, StoreLog, Writer};

/// How long commits of offsets are gathered.
const TICK: Duration = Duration::from_millis(100);

impl Broker {
    /// The right to make a change that a client is told of. Refused if it could not become durable.
    pub(crate) fn journal_writer(&self) -> Result<Writer<'_, StoreLog>, Refusal> {
        self.refuse_changes()?;
        self.journal.writer()
    }

    /// Has the next tick write a snapshot, for a slave whose log has none.
    pub(crate) fn want_snapshot(&self) {
        self.snapshot_wanted.store(true, Ordering::Release);
    }

    /// Does what is due, until the broker stops.
    pub(crate) async fn keep_journal(self: Arc<Self>) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self
            .stopping
            .run_until_cancelled(ticks.tick())
            .await
            .is_some()
        {
            if self.is_journal_idle() {
                continue;
            }
            let broker = self.clone();
            let done = tokio::task::spawn_blocking(move || broker.tend_journal()).await;
            let failed = done.unwrap_or_else(|error| Err(Refusal::error(error.to_string())));
            // A master that hands over or stops does not fail.
            let trouble = failed.err().filter(|refusal| !refusal.is_transient());
            let trouble = trouble.map(|refusal| {
                format!(
                    "the journal of topics, groups and offsets is behind: {}",
                    refusal.remark
                )
            });
            let before = std::mem::replace(&mut *self.journal_trouble.lock(), trouble.clone());
            if let Some(trouble) = trouble.filter(|_| before.is_none()) {
                tracing::error!("{trouble}");
            }
        }
    }

    /// Why the tables are not what the log says, or the reverse.
    pub(crate) fn journal_trouble(&self) -> Option<String> {
        self.journal_trouble
            .lock()
            .clone()
            .or_else(|| self.journal.gap().as_ref().map(Gap::trouble))
    }

    /// Whether the next tick has nothing to do, which spares an idle broker a thread. Also moves the limit of retention.
    #[doc(hidden)]
    pub fn is_journal_idle(&self) -> bool {
        let Some(state) = self.journal.state.try_lock() else {
            return false;
        };
        let (store, from_log) = (&self.store, state.source != Source::Elsewhere);
        // A power cut or a failover may still remove a new snapshot, and then the one before it is needed.
        let safe = store
            .log()
            .flushed_offset()
            .min(store.log().dispatch_limit())
            .get();
        let snapshot_from = match state.snapshot.as_ref().filter(|_| from_log) {
            Some(snapshot) if snapshot.end > safe => None,
            Some(snapshot) => Some(snapshot.start),
            // The first snapshot may arrive before the next tick.
            None => Some(store.dispatcher().position().get()),
        };
        if let Some(snapshot) = &state.snapshot {
            self.reserve_for_snapshot(snapshot.end - snapshot.start + state.since_snapshot);
        }
        if let Some(from) = snapshot_from {
            let from = from.min(self.waiting_keeps_from(safe));
            store.cleaner().keep_from(Some(PhysicalOffset(from)));
        }
        if state.source == Source::Log && !self.journal.log.exports.is_claimed()
            || self.journal_trouble.lock().is_some()
        {
            return false;
        }
        if !state.is_leading {
            let queue = store.queues().get(JOURNAL_TOPIC, 0);
            return self.config.get().is_slave()
                && queue.is_none_or(|queue| queue.physical_end() <= state.read_to());
        }
        let is_gathering = !state.gathered.is_empty() || self.offsets.has_unwritten();
        let writer = Writer {
            journal: &self.journal,
            state,
        };
        !is_gathering
            && !self.is_snapshot_due(&writer)
            && !self.lacks_system_items.load(Ordering::Acquire)
    }

    fn is_snapshot_due(&self, writer: &Writer<'_, StoreLog>) -> bool {
        if writer.state.source != Source::Log {
            // A broker that was never used writes nothing, so that it can still become the slave of any master.
            let counters = (self.topics.version().counter, self.groups.version().counter);
            return self.journal.log.end() > 0 || counters != (0, 0) || !self.offsets.is_empty();
        }
        let holds_back = self.store.cleaner().is_held_back();
        self.snapshot_wanted.load(Ordering::Acquire)
            || writer.is_snapshot_due(self.store.log().file_size(), holds_back)
    }

    /// One tick. Waits for the disk.
    pub(crate) fn tend_journal(&self) -> Result<(), Refusal> {
        self.lead_journal_if_master()?;
        let Ok(is_due) = self
            .journal
            .writer()
            .map(|writer| self.is_snapshot_due(&writer))
        else {
            self.journal.catch_up()?;
            // Under the lock, so that no tables from elsewhere arrive in between.
            let state = self.journal.lock();
            return match state.source {
                Source::Elsewhere | Source::Damaged => Ok(()),
                Source::Log => self.journal.log.claim_files(),
            };
        };
        // Offsets are written even if the snapshot has no room.
        let snapshot = if is_due {
            self.write_snapshot()
        } else {
            Ok(())
        };
        let mut writer = self.journal.writer()?;
        if writer.state.source == Source::Log {
            writer.begin()?;
        }
        if self.lacks_system_items.load(Ordering::Acquire) {
            writer.write(self.missing_system_items())?;
            self.lacks_system_items.store(false, Ordering::Release);
        }
        writer.write_gathered().and(snapshot)
    }

    fn write_snapshot(&self) -> Result<(), Refusal> {
        let was_wanted = self.snapshot_wanted.swap(false, Ordering::AcqRel);
        let written = self.journal.snapshot();
        if written.is_err() && was_wanted {
            self.want_snapshot();
        }
        written
    }

    /// The topics and groups that this master's configuration asks for and that the tables lack.
    fn missing_system_items(&self) -> Vec<Change> {
        let now_ms = self.clock.now_ms();
        let (topics, groups) = (
            self.topics.version().next(now_ms),
            self.groups.version().next(now_ms),
        );
        let missing_topics = system_topics(&self.config.get())
            .into_iter()
            .filter(|topic| !self.topics.contains(&topic.topic_name));
        let missing_groups = system_groups()
            .into_iter()
            .filter(|group| !self.groups.contains(&group.group_name));
        let changes: Vec<Change> = missing_topics
            .map(|topic| Change::Topic(topics, topic.into()))
            .chain(missing_groups.map(|group| Change::Group(groups, group.into())))
            .collect();
        if !changes.is_empty() {
            self.registration.changed();
        }
        changes
    }
}
