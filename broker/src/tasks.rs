//! Starts the broker's background tasks, and defines the small periodic ones. Each ends when the broker stops.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_remoting::CloseReason;
use tokio::time::MissedTickBehavior;

use crate::archiver::RetentionHold;
use crate::arrivals::ArrivalListener;
use crate::base::{in_thread, sleep_unless_stopping};
use crate::clients::mixed_filters_file;
use crate::consume::retries::LetterMover;
use crate::lag;
use crate::requests::access::watch_access;
use crate::requests::on_consumer_left;
use crate::requests::outgoing::{AttachmentCheck, adopt_readers, keep_precompiling, send_notices};
use crate::requests::revocation::enforce_revocations;
use crate::retention::Tier;
use crate::services::Broker;

/// Interval of the journal task, which writes offset commits in batches.
const JOURNAL_TICK: Duration = Duration::from_millis(100);
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
const DISK_SHARE_INTERVAL: Duration = Duration::from_secs(1);
const MIXED_FILTERS_TICK: Duration = Duration::from_millis(500);

/// Boxed, so that the code that spawns a task is compiled only once.
type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Broker {
    pub(crate) fn start_tasks(self: &Arc<Self>, attachment_check: AttachmentCheck) {
        self.spawn_all([
            Box::pin(self.registrar.clone().keep_registered()),
            Box::pin(expire_filter_servers(self.clone())),
            Box::pin(compare_attachments(self.clone(), attachment_check)),
            Box::pin(precompile_filters(self.clone())),
            Box::pin(send_notices(self.clone())),
            Box::pin(expire_clients_and_leftovers(self.clone())),
            Box::pin(keep_mixed_filters(self.clone())),
            Box::pin(count_deleted_unconsumed(self.clone())),
            Box::pin(sample_lags_and_sizes(self.clone())),
            Box::pin(share_disk(self.clone())),
            Box::pin(self.pulls.clone().answer_due_pulls()),
            Box::pin(export_tables(self.clone())),
            Box::pin(self.replication.clone().notify_replaced_master()),
            Box::pin(sample_statistics(self.clone())),
            Box::pin(self.replication.clone().watch_machine_health()),
            Box::pin(watch_access(self.clone())),
            Box::pin(enforce_revocations(self.clone())),
        ]);
        self.start_log_tasks();
        let waiting = self.waiting.clone();
        self.tasks.spawn_blocking(move || waiting.deliver_delayed());
    }

    /// Starts the tasks that affect the content of the commit log. The simulation test runs these too.
    pub(crate) fn start_log_tasks(self: &Arc<Self>) {
        let letter_mover = LetterMover {
            retries: self.retries.clone(),
            waiting: self.waiting.clone(),
        };
        self.spawn_all([
            Box::pin(maintain_journal(self.clone())),
            Box::pin(self.log.clone().run_expiry_clock(self.stopping.clone())),
            // When a topic is extended to this set, its existing groups must read the new queues from the beginning.
            Box::pin(adopt_readers(self.clone(), self.registrar.peers.clone())),
            Box::pin(self.archiver.clone().run()),
            Box::pin(self.transactions.clone().check_transactions()),
            Box::pin(letter_mover.run()),
            Box::pin(self.retention.clone().run_expiry_loop(Tier::Local)),
            Box::pin(self.retention.clone().run_expiry_loop(Tier::Archive)),
            Box::pin(
                self.sends
                    .dedup
                    .clone()
                    .maintain_windows(self.stopping.clone()),
            ),
            Box::pin(watch_slaves(self.clone())),
            Box::pin(scrub_store(self.clone())),
            Box::pin(self.replication.clone().run_election_heartbeats()),
            Box::pin(self.replication.clone().run_repair_loop()),
            Box::pin(self.catalog.clone().keep_following()),
        ]);
        if self.config.get().broker.enable_calc_filter_bit_map {
            let filters = self.registered_filters.clone();
            self.store.set_filter_bits(Some(filters));
        }
        let runtime = tokio::runtime::Handle::current();
        self.store
            .on_dispatch(Some(Arc::new(ArrivalListener::new(self, runtime))));
    }

    fn spawn_all<const COUNT: usize>(&self, tasks: [Task; COUNT]) {
        for task in tasks {
            self.tasks.spawn(task);
        }
    }

    pub(crate) fn has_journal_work(&self) -> bool {
        let lacks_system_topics_or_groups =
            self.metadata.lacks_system_items.load(Ordering::Acquire);
        self.log.has_work() || lacks_system_topics_or_groups && !self.config.get().is_slave()
    }
}

/// Periodically advances the offset up to which the log may be deleted, and does the journal's pending work.
async fn maintain_journal(broker: Arc<Broker>) {
    let mut archive_hold = RetentionHold::new(broker.archiver.clone());
    let mut ticks = tokio::time::interval(JOURNAL_TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while broker
        .stopping
        .run_until_cancelled(ticks.tick())
        .await
        .is_some()
    {
        // Refresh the broker keys first, since they determine how much of the log may be deleted. On a slave, the
        // journal may have changed them.
        broker.catalog.keys.refresh();
        // A slave with an archive keeps its whole log until it has loaded its master's journal, if the master writes
        // one. Until then the slave cannot tell which topics are archived.
        archive_hold
            .advance(broker.config.get().is_slave() && broker.master.writes_journal())
            .await;
        broker.waiting.advance_retention();
        if broker.has_journal_work() {
            let replication = broker.replication.clone();
            let outcome = in_thread(move || replication.maintain_journal()).await;
            broker
                .log
                .record_tick_outcome(outcome.unwrap_or_else(|error| Err(error.into())));
        }
    }
}

/// Keeps comparing this broker's filter attachments with those of the other brokers, to find any that are missing.
async fn compare_attachments(broker: Arc<Broker>, check: AttachmentCheck) {
    broker
        .stopping
        .run_until_cancelled(check.compare_repeatedly(&broker.registration))
        .await;
}

async fn precompile_filters(broker: Arc<Broker>) {
    let task = keep_precompiling(&broker.filter_servers, &broker.deployed);
    broker.stopping.run_until_cancelled(task).await;
}

async fn scrub_store(broker: Arc<Broker>) {
    broker
        .scrub
        .run(&broker.store, &broker.config, &broker.stopping)
        .await;
}

async fn export_tables(broker: Arc<Broker>) {
    broker
        .log
        .export_periodically(&broker.stopping, &broker.settings_changed)
        .await;
}

async fn sample_statistics(broker: Arc<Broker>) {
    broker
        .stats
        .keep_sampling(&broker.store, &broker.clock, &broker.stopping)
        .await;
}

async fn count_deleted_unconsumed(broker: Arc<Broker>) {
    while sleep_unless_stopping(&broker.stopping, SCAN_INTERVAL).await {
        let positions = broker.positions.clone();
        // The join fails only if the runtime shuts down.
        let _ = in_thread(move || positions.count_all_deleted()).await;
    }
}

async fn sample_lags_and_sizes(broker: Arc<Broker>) {
    while sleep_unless_stopping(&broker.stopping, SCAN_INTERVAL).await {
        let broker = broker.clone();
        // The join fails only if the runtime shuts down.
        let _ = in_thread(move || {
            lag::sample_all(&broker);
            broker.quotas.sample_log_sizes();
        })
        .await;
    }
}

/// Begins at once, so that a restart does not let the largest topic into the reserve.
async fn share_disk(broker: Arc<Broker>) {
    loop {
        let quotas = broker.quotas.clone();
        // The join fails only if the runtime shuts down.
        let _ = in_thread(move || quotas.update_disk_share()).await;
        if !sleep_unless_stopping(&broker.stopping, DISK_SHARE_INTERVAL).await {
            return;
        }
    }
}

async fn expire_clients_and_leftovers(broker: Arc<Broker>) {
    while sleep_unless_stopping(&broker.stopping, SCAN_INTERVAL).await {
        let now_ms = broker.clock.now_ms();
        broker.locking.free_expired_locks();
        broker.quotas.forget_removed();
        // A former master may still have statistics of topics that the current master has deleted.
        if broker.config.get().broker.auto_delete_unused_stats {
            let exists = |topic: &str| {
                broker.topics.contains(topic) || !broker.store.queues().of_topic(topic).is_empty()
            };
            broker.stats.forget_topics_unless(exists);
        }
        for (group, connection) in broker.clients.remove_silent(now_ms) {
            on_consumer_left(&broker, &group);
            broker.notices.add(&group);
            tracing::info!(peer = %connection.peer(), "client without a heartbeat for 120 s, closed");
            connection.close(minimq_remoting::CloseReason::Requested(
                "no heartbeat for 120 s",
            ));
        }
        broker.clients.review_subscriptions(now_ms);
    }
}

/// Prepares for a restart and for a promotion, after which the broker has yet to hear from the members of groups.
async fn keep_mixed_filters(broker: Arc<Broker>) {
    let file = Arc::new(mixed_filters_file(
        &broker.config.get().store.store_path_root_dir,
    ));
    loop {
        if broker.config.get().is_slave() {
            broker.clients.record_being_slave(broker.clock.now_ms());
        }
        let is_running = sleep_unless_stopping(&broker.stopping, MIXED_FILTERS_TICK).await;
        if broker.clients.has_unsaved_filters() {
            let (clients, file) = (broker.clients.clone(), file.clone());
            _ = in_thread(move || clients.save_mixed_filters(&file)).await;
        }
        if !is_running {
            return;
        }
    }
}

async fn expire_filter_servers(broker: Arc<Broker>) {
    let expiry = Duration::from_millis(broker.config.get().filter_server_expiry);
    while sleep_unless_stopping(&broker.stopping, SCAN_INTERVAL.min(expiry / 3)).await {
        for (connection, address) in broker.filter_servers.expire(expiry) {
            tracing::warn!(address, ?expiry, "filter server silent, forgotten");
            connection.close(CloseReason::Requested("silent for too long"));
            broker.registration.changed();
        }
    }
}

/// Periodically removes lagging slaves from the in-sync set, and saves that set.
///
/// After a restart, the store hides the messages above the saved high watermark until slaves confirm them. Once the
/// messages are visible, this task wakes the long polls.
async fn watch_slaves(broker: Arc<Broker>) {
    let mut hides_messages = broker.store.hides_messages();
    loop {
        let max_lag_ms = broker.config.get().store.ha_max_time_slave_not_catchup;
        // Check several times within the allowed lag, and also when a slave's lease expires.
        let period = Duration::from_millis((max_lag_ms / 8).min(500));
        tokio::select! {
            biased;
            () = broker.slaves.closed.cancelled() => return,
            () = tokio::time::sleep(period.min(broker.slaves.lease_left())) => {}
        }
        broker.slaves.refresh(&broker.config.get());
        broker.replication.report_in_sync_change();
        // Tell the health check whether this broker has been able to store messages since it started.
        broker.update_has_worked();
        let was_hiding = std::mem::replace(&mut hides_messages, broker.store.hides_messages());
        if was_hiding && !hides_messages {
            broker.pulls.resume_all_polls();
        }
        let broker = broker.clone();
        // If this fails, the next round tries again.
        let _ = in_thread(move || {
            if !hides_messages {
                // Clear the saved high watermark, so that the next start does not hide these messages again.
                broker.store.log_store().forget_shown()?;
            }
            broker.replication.check_restore_timeout()?;
            broker.replication.save_in_sync_set()
        })
        .await;
    }
}
