//! Lets a slave poll its master's metadata tables: topics, groups, consumer offsets and delay offsets
//! (`SlaveSynchronize` of RocketMQ 4.9.8). Unlike RocketMQ's slave, it also deletes the topics that the master has
//! deleted.
//!
//! Polling is only for masters that write no journal: RocketMQ's.
//!
//! Polled tables and the replicated log arrive independently, so either may be ahead. That matters if this slave
//! becomes master:
//!
//! * The log may have messages of a topic that the tables lack. `add_missing_topics` gives that topic default settings.
//! * A consumer offset may lie beyond the end of its queue. `lower_offsets_beyond_ends` sets it back.
//! * The master's *delay and transaction offsets*, its progress through delayed and half messages, may count a message
//!   as delivered although this slave's log lacks the delivery. So they are applied only once this log has reached the
//!   end of the master's.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_common::atomic_file::AtomicFileError;
use minimq_common::properties_file::PropertiesFile;
use minimq_protocol::body::{
    BodyError, ConsumerOffsetWrapper, DelayOffsetWrapper, SubscriptionGroupConfig, TopicConfig,
};
use minimq_protocol::name;
use minimq_store::StoreError;
use tokio::time::Instant;

use crate::base::{MasterTable, PeerError, Target, may_block};
use crate::state::Item;

use super::Replication;
use super::role_files::parse_broker_role;

/// Pause after a failure, and interval at which the slave looks for messages of new topics.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(3);
const LOG_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
const DISPATCH_TIMEOUT: Duration = Duration::from_secs(5);

/// In the messages, "it" is the master.
#[derive(Debug, thiserror::Error)]
enum TableError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("the answer cannot be read: {0}")]
    Body(#[from] BodyError),
    #[error("cannot delete the queues of deleted topics: {0}")]
    Store(#[from] StoreError),
    #[error(transparent)]
    File(#[from] AtomicFileError),
    #[error(
        "its log ends at {0}, before this slave's log begins: it may have lost its disk, and its tables too"
    )]
    Emptied(i64),
}

type TableResult<T> = Result<T, TableError>;

impl Replication {
    pub(super) async fn copy_tables(self: &Arc<Self>) -> Infallible {
        let mut is_failing = false;
        loop {
            let _ = self
                .master
                .has_journal
                .subscribe()
                .wait_for(|has_journal| *has_journal == Some(false))
                .await;
            let copied = self.copy_tables_once().await;
            match &copied {
                Err(error) if !is_failing => {
                    tracing::warn!("cannot copy the master's tables: {error}");
                    may_block(|| self.add_missing_topics());
                }
                Ok(_) if is_failing => tracing::info!("the master's tables can be copied again"),
                _ => {}
            }
            is_failing = copied.is_err();
            // If the delay and transaction offsets were skipped, this is the log offset from which they can be applied.
            let unreached_end = copied.ok().flatten();
            let topic_count = self.store.queues().topic_count();
            let started = Instant::now();
            // Start the next round early if a new topic has messages, because they cannot be consumed here until the
            // topic is copied.
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                let has_new_topic = self.store.queues().topic_count() > topic_count;
                let has_caught_up = unreached_end.is_some_and(|end| self.log.end() >= end);
                if is_failing
                    || has_new_topic
                    || has_caught_up
                    || started.elapsed() >= self.timings.table_copy
                {
                    break;
                }
            }
        }
    }

    /// Adds default settings for each topic that has messages here but is not in the topic table. The topic then stays
    /// usable if this slave becomes master before it has copied the real settings.
    fn add_missing_topics(&self) {
        // Take the queue counts from the log, not from the consume queues, which lack the messages that are not yet
        // visible to consumers.
        let mut missing = self.store.log_store().queue_counts();
        missing.retain(|topic, _| !self.topics.contains(topic) && !name::is_system_topic(topic));
        for (topic, count) in missing {
            tracing::info!(
                topic,
                "the topic has messages, but the master has not sent its settings yet: added with {count} queues"
            );
            let topic = TopicConfig {
                read_queue_nums: count,
                write_queue_nums: count,
                ..TopicConfig::new(topic)
            };
            if let Err(error) = self.replace_tables(|| {
                self.topics.set(
                    self.topics.version().next(self.clock.now_ms()),
                    topic.into(),
                )
            }) {
                tracing::error!(%error, "cannot add a topic");
            }
        }
    }

    /// Makes polled or imported tables agree with the log before this broker becomes master.
    pub(super) fn complete_copied_tables(&self) {
        if *self.master.has_journal.borrow() == Some(false) {
            self.add_missing_topics();
        }
        self.lower_offsets_beyond_ends();
    }

    /// Lowers consumer offsets that lie beyond the ends of their queues. Their groups would otherwise skip the next
    /// messages.
    pub(super) fn lower_offsets_beyond_ends(&self) {
        // A polled offset may simply be ahead of the replicated log, so it moves to the queue's end. An offset from the
        // journal cannot be ahead of the log, so its queue must have restarted at 0, and it moves to the queue's first
        // message. Earlier releases restarted a queue once all its messages were deleted.
        let numbering_restarted = self.log.journal.is_source_of_tables();
        let log_store = self.store.log_store();
        let reader = self.store.reader();
        let lowered = self.offsets.correct(|topic, queue_id, offset| {
            let end = log_store.next_queue_offset(topic, queue_id).get();
            let first = || reader.min_offset(topic, queue_id).get().min(end);
            (offset > end).then(|| if numbering_restarted { first() } else { end })
        });
        if lowered > 0 {
            tracing::warn!(
                "{lowered} offsets of groups lay beyond the ends of their queues: they are set back, so that no \
                 message is skipped"
            );
        }
    }

    /// Runs `replace` to install polled tables. Does nothing if a master with a journal has taken over since they were
    /// requested.
    fn replace_tables(&self, replace: impl FnOnce()) -> Result<(), TableError> {
        if self.master.writes_journal() {
            return Ok(());
        }
        // Polled tables are not in the log, so the next start has to load the tables from their JSON files.
        Ok(self.log.journal.replace_tables(|| {
            may_block(|| self.log.journal.log().exports.mark_for_import()).map(|()| replace())
        })?)
    }

    /// Copies all tables. If this slave's log is behind the master's, the delay and transaction offsets are skipped,
    /// and the result is `Some(end of the master's log)`.
    pub(super) async fn copy_tables_once(self: &Arc<Self>) -> Result<Option<i64>, String> {
        let master = self.wait_for_master_addresses().await.clients;
        if master == self.identity.address {
            return Err(format!(
                "the address of the master, {master}, is this broker's own"
            ));
        }
        let end_recorded = self.record_master_log_end(&master).await;
        if let Err(emptied @ TableError::Emptied(_)) = end_recorded {
            return Err(format!("{master}: {emptied}"));
        }
        // Wait until replication has verified that the two logs match. Nothing else proves that the peer is really this
        // slave's master, and an unrelated broker's tables must not replace the local ones.
        let timeout = if end_recorded.is_ok() {
            TIMEOUT
        } else {
            Duration::ZERO
        };
        let compared = tokio::time::timeout(timeout, self.master.wait_until_logs_match()).await;
        if compared.is_err() {
            return Err(format!("the log of {master} is not being copied"));
        }
        let role_copied = self.copy_role(&master).await;
        let (topics, groups, offsets, delays) = self.fetch_tables(&master).await;
        // Wait for the log first. The master advances a delay or transaction offset after appending the message to its
        // real topic. If this slave applied the offset without that record, and then became master, the message would
        // never be delivered.
        let unreached_end = self.wait_for_master_end(&master).await;
        let has_master_log = unreached_end.is_none();
        let offsets = offsets.and_then(|answer| self.apply_offsets(&answer, has_master_log));
        let delays = delays.and_then(|answer| self.apply_delay_offsets(&answer, has_master_log));
        // A table that fails does not keep the others from being copied.
        let copied = [
            ("end of the log", end_recorded),
            ("role", role_copied),
            ("topics", topics),
            ("groups", groups),
            ("offsets", offsets),
            ("delay offsets", delays),
        ];
        for (what, copied) in copied {
            copied.map_err(|why| format!("{what} of {master}: {why}"))?;
        }
        Ok(unreached_end)
    }

    /// Applies the topics and the groups. Returns the consumer offsets and delay offsets unapplied, so that the caller
    /// can first wait for the log.
    async fn fetch_tables(
        self: &Arc<Self>,
        master: &str,
    ) -> (
        TableResult<()>,
        TableResult<()>,
        TableResult<Bytes>,
        TableResult<Bytes>,
    ) {
        tokio::join!(
            self.copy_topics(master),
            self.copy_groups(master),
            self.fetch_table(master, MasterTable::Offsets),
            self.fetch_table(master, MasterTable::DelayOffsets),
        )
    }

    async fn fetch_table(&self, master: &str, table: MasterTable) -> Result<Bytes, TableError> {
        Ok(self
            .peers
            .table(Target::new(master, TIMEOUT), table)
            .await?)
    }

    async fn log_end_of(&self, master: &str) -> Result<Option<i64>, TableError> {
        let stats = self
            .peers
            .runtime_info(Target::new(master, TIMEOUT))
            .await?;
        let end = stats.get("commitLogMaxOffset");
        Ok(end.and_then(|end| end.parse().ok()))
    }

    /// Waits briefly until this slave's log reaches the master's current end. Returns `None` on success. Otherwise
    /// returns that end, or `i64::MAX` if the master could not be asked.
    async fn wait_for_master_end(&self, master: &str) -> Option<i64> {
        let Ok(end) = self.log_end_of(master).await else {
            return Some(i64::MAX);
        };
        let unreached_end = || end.filter(|end| self.log.end() < *end);
        let started = Instant::now();
        while unreached_end().is_some() && started.elapsed() < LOG_CATCH_UP_TIMEOUT {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        unreached_end()
    }

    /// Records where the master's log ends, for `haStatus`. Fails with `Emptied` if that log ends before this slave's
    /// non-empty log begins.
    async fn record_master_log_end(&self, master: &str) -> Result<(), TableError> {
        // Read the local range before the request: replication continues meanwhile, so a range read later could be
        // newer than the master's answer.
        let log = self.store.log();
        let local_start = log.min_offset().get().max(0);
        let local_end = log.max_offset().get();
        if let Some(end) = self.log_end_of(master).await? {
            self.master.progress.set_master_end(end);
            if local_end > local_start && end <= local_start {
                return Err(TableError::Emptied(end));
            }
        }
        Ok(())
    }

    async fn copy_topics(self: &Arc<Self>, master: &str) -> Result<(), TableError> {
        // Take the log's end before fetching the table, so that all messages of a deleted topic lie before `end`. A
        // later message may belong to a new topic of the same name, whose queues must stay.
        let end = self.store.log().max_offset().get();
        let answer = self.fetch_table(master, MasterTable::Topics).await?;
        let (version, topics) = TopicConfig::read(&answer)?;
        let (local_version, local_topics) = self.topics.snapshot();
        if version == local_version {
            return Ok(());
        }
        // Delete queues only if the table's version has risen. A master that has lost its table counts versions from 0
        // again, and has not deleted the missing topics.
        if version.counter > local_version.counter {
            let local_names = local_topics.iter().map(|topic| &topic.topic_name);
            // No master deletes a system topic, but RocketMQ does not list the topic of half messages.
            let deleted = local_names
                .filter(|topic| !topics.contains_key(*topic) && !name::is_system_topic(topic));
            self.delete_queues(deleted.cloned().collect(), end).await?;
        }
        self.replace_tables(|| self.topics.replace(version, topics))?;
        Ok(())
    }

    /// Deletes the queues of `topics`, except for topics with messages after the log offset `end`.
    async fn delete_queues(
        self: &Arc<Self>,
        topics: Vec<String>,
        end: i64,
    ) -> Result<(), TableError> {
        let _log_does_not_grow = self.master.append_lock.lock().await;
        let store = self.store.clone();
        let deleting = tokio::task::spawn_blocking(move || {
            let end_of_log = store.log().dispatch_limit();
            store.dispatcher().wait_for(end_of_log, DISPATCH_TIMEOUT);
            for topic in topics {
                let queues = store.queues().of_topic(&topic);
                if !queues.is_empty() && queues.iter().all(|queue| queue.physical_end() <= end) {
                    tracing::info!(
                        topic,
                        "the master has deleted the topic: deleting its queues"
                    );
                    store.delete_topic(&topic)?;
                }
            }
            Ok(())
        });
        deleting.await.unwrap_or(Err(StoreError::Closed.into()))
    }

    async fn copy_groups(self: &Arc<Self>, master: &str) -> Result<(), TableError> {
        let answer = self.fetch_table(master, MasterTable::Groups).await?;
        let (version, groups) = SubscriptionGroupConfig::read(&answer)?;
        if version != self.groups.version() {
            self.replace_tables(|| self.groups.replace(version, groups))?;
        }
        Ok(())
    }

    /// Unless `has_master_log` is set, keeps the local offsets of the internal group that tracks transaction checks.
    fn apply_offsets(&self, answer: &[u8], has_master_log: bool) -> Result<(), TableError> {
        let mut table = ConsumerOffsetWrapper::from_json(answer)?;
        if !has_master_log {
            let suffix = format!("@{}", name::TRANS_CONSUMER_GROUP);
            let mut local = self.offsets.to_wrapper().offset_table;
            local.retain(|key, _| key.ends_with(&suffix));
            table.offset_table.retain(|key, _| !key.ends_with(&suffix));
            table.offset_table.extend(local);
        }
        self.replace_tables(|| self.log.tables().replace_offsets(table))
    }

    fn apply_delay_offsets(
        self: &Arc<Self>,
        answer: &[u8],
        has_master_log: bool,
    ) -> Result<(), TableError> {
        let table = DelayOffsetWrapper::from_json(answer)?;
        if has_master_log {
            self.replace_tables(|| self.delay.replace(table))?;
        }
        Ok(())
    }

    /// Copies the master's `brokerRole`. This slave takes that role if it becomes master.
    async fn copy_role(&self, master: &str) -> Result<(), TableError> {
        let answer = self.fetch_table(master, MasterTable::Settings).await?;
        self.role.files.save_last_master(
            master,
            parse_broker_role(&PropertiesFile::parse(&answer).unwrap_or_default()),
        );
        Ok(())
    }
}
