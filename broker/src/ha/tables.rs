//! A slave copies the tables of a master that writes no journal: one of RocketMQ 4.9.8 (`SlaveSynchronize`), or of mini-MQ up to
//! 0.1.1. Unlike RocketMQ's slave, it also deletes the topics that the master has deleted.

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
use super::role_files::role_in;

/// Pause after a failure, and interval at which the slave looks for messages of new topics.
const RETRY: Duration = Duration::from_secs(1);
/// How long the master may take for a table.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long the offsets of delayed messages and transactions wait for the part of the log that they cover.
const LOG_LAG: Duration = Duration::from_secs(1);
/// How long the deletion of a topic waits until the dispatcher has caught up with the log.
const CATCH_UP: Duration = Duration::from_secs(5);

/// Why a table was not copied. "It" is the master.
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

type Copied<T> = Result<T, TableError>;

impl Replication {
    /// Copies the tables repeatedly while the master writes no journal.
    pub(super) async fn copy_tables(self: &Arc<Self>) -> Infallible {
        // Of several failures in a row, only the first is logged.
        let mut failed = false;
        loop {
            let _ = self
                .master
                .has_journal
                .subscribe()
                .wait_for(|has| *has == Some(false))
                .await;
            let copied = self.copy_tables_once().await;
            match &copied {
                Err(error) if !failed => {
                    tracing::warn!("cannot copy the master's tables: {error}");
                    may_block(|| self.add_missing_topics());
                }
                Ok(_) if failed => tracing::info!("the master's tables can be copied again"),
                _ => {}
            }
            failed = copied.is_err();
            let lacked = copied.ok().flatten();
            // A message of a new topic cannot be consumed here before the topic is copied.
            let topics = self.store.queues().topic_count();
            let begun = Instant::now();
            loop {
                tokio::time::sleep(RETRY).await;
                let has_new = self.store.queues().topic_count() > topics;
                let has_caught_up = lacked.is_some_and(|end| self.log.end() >= end);
                if failed || has_new || has_caught_up || begun.elapsed() >= self.timings.table_copy
                {
                    break;
                }
            }
        }
    }

    /// Adds a table entry for each topic that has messages here but no entry yet. If the master is lost before the slave copied
    /// the entry, and this slave becomes master, the topic can be used.
    fn add_missing_topics(&self) {
        // Counted in the log: the queues do not have messages yet that consumers may not read.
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

    /// Prepares tables that did not come from the log for use on a master. They may be older or newer than the log.
    pub(super) fn complete_copied_tables(&self) {
        if *self.master.has_journal.borrow() == Some(false) {
            self.add_missing_topics();
        }
        self.lower_offsets_beyond_ends();
    }

    /// A group with such an offset would skip the next messages.
    pub(super) fn lower_offsets_beyond_ends(&self) {
        // Copied tables may be ahead of the log. The journal never is, so there the queue has begun again, and all its messages are new.
        let has_begun_again = self.log.journal.is_source();
        let log_store = self.store.log_store();
        let reader = self.store.reader();
        let lowered = self.offsets.correct(|topic, queue_id, offset| {
            let end = log_store.next_queue_offset(topic, queue_id).get();
            let first = || reader.min_offset(topic, queue_id).get().min(end);
            (offset > end).then(|| if has_begun_again { first() } else { end })
        });
        if lowered > 0 {
            tracing::warn!(
                "{lowered} offsets of groups lay beyond the ends of their queues: they are set back, so that no message is skipped"
            );
        }
    }

    /// Runs `replace`, unless a master with a journal has taken over since the tables were asked for.
    fn replace_tables(&self, replace: impl FnOnce()) -> Result<(), TableError> {
        if self.master.writes_journal() {
            return Ok(());
        }
        Ok(self.log.journal.replace_tables(|| {
            may_block(|| self.log.journal.log().exports.release()).map(|()| replace())
        })?)
    }

    /// If this slave is too far behind to take all offsets, returns the end of the master's log.
    pub(super) async fn copy_tables_once(self: &Arc<Self>) -> Result<Option<i64>, String> {
        let master = self.master_places().await.clients;
        if master == self.identity.address {
            return Err(format!(
                "the address of the master, {master}, is this broker's own"
            ));
        }
        let end = self.copy_log_end(&master).await;
        if let Err(emptied @ TableError::Emptied(_)) = end {
            return Err(format!("{master}: {emptied}"));
        }
        // Only the logs show that the master is of the same broker set. The tables of another would replace this store's.
        let patience = if end.is_ok() { TIMEOUT } else { Duration::ZERO };
        let compared = tokio::time::timeout(patience, self.master.logs_match()).await;
        if compared.is_err() {
            return Err(format!("the log of {master} is not being copied"));
        }
        let role = self.copy_role(&master).await;
        let (topics, groups, offsets, delays) = self.fetch_tables(&master).await;
        // These offsets pass a delayed or half message when the master has stored it again. A slave that took them without
        // that part of the log, and became master, would never deliver the message.
        let lacked = self.lacked_end(&master).await;
        let has_log = lacked.is_none();
        let offsets = offsets.and_then(|answer| self.take_offsets(&answer, has_log));
        let delays = delays.and_then(|answer| self.take_delay_offsets(&answer, has_log));
        // A table that fails does not keep the others from being copied.
        let copied = [
            ("end of the log", end),
            ("role", role),
            ("topics", topics),
            ("groups", groups),
            ("offsets", offsets),
            ("delay offsets", delays),
        ];
        for (what, copied) in copied {
            copied.map_err(|why| format!("{what} of {master}: {why}"))?;
        }
        Ok(lacked)
    }

    /// Copies topics and groups, and returns the answers with offsets. All are asked for at once.
    async fn fetch_tables(
        self: &Arc<Self>,
        master: &str,
    ) -> (Copied<()>, Copied<()>, Copied<Bytes>, Copied<Bytes>) {
        tokio::join!(
            self.copy_topics(master),
            self.copy_groups(master),
            self.table(master, MasterTable::Offsets),
            self.table(master, MasterTable::DelayOffsets),
        )
    }

    /// A master of 0.1.1 has stepped down, and this slave has its whole log. It answers for a moment longer.
    pub(super) async fn copy_last_tables(self: &Arc<Self>, master: &str) {
        let (topics, groups, offsets, delays) = self.fetch_tables(master).await;
        let offsets = offsets.and_then(|answer| self.take_offsets(&answer, true));
        let delays = delays.and_then(|answer| self.take_delay_offsets(&answer, true));
        if let Err(error) = topics.and(groups).and(offsets).and(delays) {
            tracing::warn!(
                "the master has stepped down, and its last changes of topics, groups and offsets were not copied: {error}"
            );
        }
    }

    async fn table(&self, master: &str, table: MasterTable) -> Result<Bytes, TableError> {
        Ok(self
            .peers
            .table(Target::new(master, TIMEOUT), table)
            .await?)
    }

    async fn log_end_of(&self, master: &str) -> Result<Option<i64>, TableError> {
        let figures = self
            .peers
            .runtime_info(Target::new(master, TIMEOUT))
            .await?;
        let end = figures.get("commitLogMaxOffset");
        Ok(end.and_then(|end| end.parse().ok()))
    }

    /// Waits briefly until this slave has all that the master's log holds now. If it does not, returns the end of that log.
    async fn lacked_end(&self, master: &str) -> Option<i64> {
        let Ok(end) = self.log_end_of(master).await else {
            return Some(i64::MAX);
        };
        let lacked = || end.filter(|end| self.log.end() < *end);
        let begun = Instant::now();
        while lacked().is_some() && begun.elapsed() < LOG_LAG {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        lacked()
    }

    /// Asks where the master's log ends, which `haStatus` compares with the slave's.
    async fn copy_log_end(&self, master: &str) -> Result<(), TableError> {
        // Before the question, because new messages may overtake the answer.
        let log = self.store.log();
        let first = log.min_offset().get().max(0);
        let own_end = log.max_offset().get();
        if let Some(end) = self.log_end_of(master).await? {
            self.master.progress.master_ends_at(end);
            if own_end > first && end <= first {
                return Err(TableError::Emptied(end));
            }
        }
        Ok(())
    }

    async fn copy_topics(self: &Arc<Self>, master: &str) -> Result<(), TableError> {
        // Messages of a deleted topic lie before this offset. If the topic was created again, its new messages lie after it.
        let end = self.store.log().max_offset().get();
        let answer = self.table(master, MasterTable::Topics).await?;
        let (version, topics) = TopicConfig::read(&answer)?;
        let (before, known) = self.topics.snapshot();
        if version == before {
            return Ok(());
        }
        // The version counter of a master that lost its table starts again: its missing topics were not deleted.
        if version.counter > before.counter {
            let deleted = known.iter().map(|topic| &topic.topic_name);
            // No master deletes a system topic, but some do not list them all: RocketMQ leaves out that of half messages.
            let deleted = deleted
                .filter(|topic| !topics.contains_key(*topic) && !name::is_system_topic(topic));
            self.delete_queues(deleted.cloned().collect(), end).await?;
        }
        self.replace_tables(|| self.topics.replace(version, topics))?;
        Ok(())
    }

    /// Deletes the queues of these topics, except of those with messages after `end`.
    async fn delete_queues(
        self: &Arc<Self>,
        topics: Vec<String>,
        end: i64,
    ) -> Result<(), TableError> {
        let _log_does_not_grow = self.master.growing.lock().await;
        let store = self.store.clone();
        let deleting = tokio::task::spawn_blocking(move || {
            let end_of_log = store.log().dispatch_limit();
            store.dispatcher().wait_for(end_of_log, CATCH_UP);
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
        let answer = self.table(master, MasterTable::Groups).await?;
        let (version, groups) = SubscriptionGroupConfig::read(&answer)?;
        if version != self.groups.version() {
            self.replace_tables(|| self.groups.replace(version, groups))?;
        }
        Ok(())
    }

    /// Without the master's whole log, the check of transactions keeps its offsets.
    fn take_offsets(&self, answer: &[u8], has_log: bool) -> Result<(), TableError> {
        let mut table = ConsumerOffsetWrapper::from_json(answer)?;
        if !has_log {
            let suffix = format!("@{}", name::TRANS_CONSUMER_GROUP);
            let mut own = self.offsets.to_wrapper().offset_table;
            own.retain(|key, _| key.ends_with(&suffix));
            table.offset_table.retain(|key, _| !key.ends_with(&suffix));
            table.offset_table.extend(own);
        }
        self.replace_tables(|| self.log.tables().replace_offsets(table))
    }

    fn take_delay_offsets(
        self: &Arc<Self>,
        answer: &[u8],
        has_log: bool,
    ) -> Result<(), TableError> {
        let table = DelayOffsetWrapper::from_json(answer)?;
        if has_log {
            self.replace_tables(|| self.delay.replace(table))?;
        }
        Ok(())
    }

    /// Copies the master's `brokerRole`. If this slave is elected, it answers sends in the same way.
    async fn copy_role(&self, master: &str) -> Result<(), TableError> {
        let answer = self.table(master, MasterTable::Settings).await?;
        self.role.files.master_is(
            master,
            role_in(&PropertiesFile::parse(&answer).unwrap_or_default()),
        );
        Ok(())
    }
}
