//! Changes a running broker between master and slave, by executing the actions of the role state machine. Only this
//! file sets `brokerRole` and `brokerId` in the running configuration, or makes the store refuse writes because of the
//! role.
//!
//! The usual sequences of actions are:
//!
//! - This slave is elected: `SetInSyncSlaves`, `StopFollowing`, `NotifyPredecessor`. Once the lease that it granted to
//!   the old master has ended: `BeginEpoch`, `Lead`.
//! - An operator promotes this slave: `StopFollowing`, `BeginEpoch`, `Save`, `Lead`.
//! - This elected master hands over: `BlockWrites`, `Drain` (its slaves get the end of the log), `Demote`.
//! - This master learns that another broker was elected: `BlockWrites`, `Demote`, `Follow`.
//! - This master pauses for a promotion that is then given up: `BlockWrites`, `UnblockWrites`.
//!
//! From `BlockWrites` on, clients with an old route may still call this broker. `forwarding` passes their requests to
//! the successor.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use minimq_common::config::Config;
use minimq_protocol::body::MASTER_ID;
use minimq_protocol::name::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC};
use minimq_protocol::report::health::Deployment;
use minimq_store::{QueueOffset, Refusal as StoreRefusal, StoreError};
use tokio::sync::{Notify, watch};

use super::master::MasterAddresses;
use super::role::{Action, Event, Phase, RoleMachine};
use super::role_files::RoleFiles;
use super::{Replication, blocking, majority};
use crate::base::{Mutex, Refusal, boot_time, in_thread, may_block};
use crate::config::{BrokerConfig, BrokerRole, WhenAlone};
use crate::log::exports::OFFSETS;
use crate::state::{HANDLED_GROUP, Tables};

/// How long a new master waits for the old one's answer, and an old master for its last fsync.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(1);
/// The default of `haMaxTimeSlaveNotCatchup` in an elected set with no `brokerRole` configured. A lost slave should
/// leave the in-sync set before waiting sends time out. Their timeout is 3 s, both at the broker and in RocketMQ's
/// clients.
const MAX_LAG_WITHOUT_ROLE_MS: u64 = 2000;
/// The defaults with `quickFailover`.
const QUICK_MAX_LAG_MS: u64 = 1500;
const QUICK_HEARTBEAT_MS: u64 = 250;

#[derive(Debug)]
pub(crate) struct Role {
    pub(super) machine: Mutex<RoleMachine>,
    pub(super) files: RoleFiles,
    /// Whether `quickFailover` is in effect: as master, this broker uses a shorter lease.
    pub(crate) quick_failover: bool,
    /// This broker is about to stop, and must not be elected.
    pub(super) is_stopping: AtomicBool,
    /// The machines of the cluster, if this broker runs in `minimq node`. Unset in a standalone `mqbroker`.
    deployment: std::sync::OnceLock<Deployment>,
    transition_lock: tokio::sync::Mutex<()>,
    /// Held while an operator's command promotes this broker.
    pub(super) promotion_lock: tokio::sync::Mutex<()>,
    /// Events posted by tasks that must not wait for a change of role.
    inbox: Mutex<VecDeque<Event>>,
    /// Signals a new event in `inbox`, or a changed deadline of the state machine.
    wakeup: Notify,
    /// Makes this broker report to the name servers at once.
    pub(super) heartbeat_now: Notify,
    /// Whether this broker is master, or knows under which `brokerId` it is a slave.
    is_known: watch::Sender<bool>,
    /// The address of another master with the same `brokerName`.
    pub(crate) duplicate_master: Mutex<Option<String>>,
    /// Why this broker cannot take part in elections.
    pub(crate) election_problem: Mutex<Option<String>>,
}

impl Role {
    /// Must be called before the store opens.
    pub(crate) fn apply_initial_role(files: &RoleFiles, config: &Config<BrokerConfig>) {
        let uses_elections = config.get().store.enable_controller_mode;
        let id = config.get().broker.broker_id;
        Self::derive_defaults(config, files.role_as_master());
        match files.assigned() {
            Some(assigned) => apply_role(config, assigned.role, assigned.id),
            None if uses_elections => apply_role(config, BrokerRole::Slave, id),
            None => {}
        }
    }

    /// Sets the defaults that depend on the role. `config` must still have the configured `brokerRole`.
    pub(crate) fn derive_defaults(config: &Config<BrokerConfig>, role_as_master: BrokerRole) {
        majority::require_by_default(config);
        let quick_failover = config.get().fails_over_quickly_as(role_as_master);
        // `WhenAlone::Succeeds` identifies an elected set with no `brokerRole` configured.
        if !config.is_given("haMaxTimeSlaveNotCatchup")
            && (quick_failover || WhenAlone::of(config) == WhenAlone::Succeeds)
        {
            let max_lag = if quick_failover {
                QUICK_MAX_LAG_MS
            } else {
                MAX_LAG_WITHOUT_ROLE_MS
            };
            config.override_with(|keys| keys.store.ha_max_time_slave_not_catchup = max_lag);
        }
        if quick_failover && !config.is_given("brokerHeartbeatInterval") {
            config.override_with(|keys| keys.store.broker_heartbeat_interval = QUICK_HEARTBEAT_MS);
        }
    }

    pub(crate) fn new(
        files: RoleFiles,
        config: &BrokerConfig,
        newest_epoch: i64,
        lease: Duration,
    ) -> Self {
        let id = config.broker.broker_id;
        let uses_elections = config.store.enable_controller_mode;
        let machine = if uses_elections {
            RoleMachine::with_elections(id, newest_epoch, lease, boot_time())
        } else {
            RoleMachine::configured(
                id,
                !config.is_slave(),
                files.assigned().map_or(0, |role| role.elected_at_ms),
            )
        };
        Self {
            machine: Mutex::new(machine),
            quick_failover: files.fails_over_quickly(config),
            is_stopping: AtomicBool::new(false),
            deployment: std::sync::OnceLock::new(),
            files,
            transition_lock: tokio::sync::Mutex::default(),
            promotion_lock: tokio::sync::Mutex::default(),
            inbox: Mutex::default(),
            wakeup: Notify::new(),
            heartbeat_now: Notify::new(),
            is_known: watch::Sender::new(!uses_elections),
            duplicate_master: Mutex::default(),
            election_problem: Mutex::default(),
        }
    }

    pub(crate) fn uses_elections(&self) -> bool {
        self.machine.lock().uses_elections()
    }

    /// The epoch in which this broker got its role in an elected set, or 0 if it has no role.
    pub(crate) fn epoch(&self) -> i64 {
        self.machine.lock().term()
    }

    pub(crate) fn in_sync(&self) -> Vec<i64> {
        self.machine.lock().in_sync().iter().copied().collect()
    }

    pub(crate) async fn wait_until_known(&self) {
        // `self` owns the sender, so this cannot fail.
        let _ = self
            .is_known
            .subscribe()
            .wait_for(|is_known| *is_known)
            .await;
    }

    /// Returns a warning if a failover may lose messages that this broker has acknowledged as master, or takes longer
    /// than its configuration suggests.
    pub(crate) fn warning(&self, config: &Config<BrokerConfig>) -> Option<&'static str> {
        let acknowledges_before_copying =
            self.files.is_electable() && self.files.role_as_master() == BrokerRole::AsyncMaster;
        let wants_quick = config.is_given("quickFailover") && config.get().store.quick_failover;
        if acknowledges_before_copying && self.uses_elections() {
            Some(
                "with brokerRole=ASYNC_MASTER, a failover loses the acknowledged messages that no slave has copied \
                 yet: remove that key",
            )
        } else if wants_quick && self.files.is_electable() && !self.quick_failover {
            Some(
                "quickFailover=true has no effect: start the broker with enableControllerMode=true and \
                 minInSyncReplicas=2, or remove that key",
            )
        } else {
            None
        }
    }

    pub(super) async fn wait_for_transition(&self) {
        drop(self.transition_lock.lock().await);
    }

    pub(crate) fn is_known(&self) -> bool {
        *self.is_known.borrow()
    }

    pub(super) fn post(&self, event: Event) {
        self.inbox.lock().push_back(event);
        self.wakeup.notify_one();
    }

    pub(super) fn grant_lease(&self, lease: Duration) {
        self.machine.lock().grant_lease(boot_time() + lease);
    }

    pub(crate) fn declare_deployment(&self, deployment: Deployment) {
        self.deployment.get_or_init(|| deployment);
        // A starting broker normally waits out a lease, in case it granted one just before it stopped. The only broker
        // of a set has never granted one, so it need not wait.
        if self.is_lone_node() && !self.is_known() {
            self.release_lease();
        }
    }

    pub(crate) fn deployment(&self) -> Option<&Deployment> {
        self.deployment.get()
    }

    pub(crate) fn is_lone_node(&self) -> bool {
        self.deployment()
            .is_some_and(|deployment| deployment.peers.len() == 1)
    }

    /// Ends the granted lease early, once no master can rely on it. See [`RoleMachine::release_lease`].
    pub(super) fn release_lease(&self) {
        self.machine.lock().release_lease();
        self.wakeup.notify_one();
        self.heartbeat_now.notify_one();
    }
}

fn apply_role(config: &Config<BrokerConfig>, role: BrokerRole, id: i64) {
    config.override_with(|keys| (keys.store.broker_role, keys.broker.broker_id) = (role, id));
}

impl Replication {
    pub(crate) async fn run_role_loop(self: Arc<Self>) {
        while !self.stopping.is_cancelled() {
            let event = self.role.inbox.lock().pop_front();
            let remaining = self
                .role
                .machine
                .lock()
                .deadline()
                .map(|deadline| deadline.saturating_sub(boot_time()));
            if event.is_some() || remaining == Some(Duration::ZERO) {
                // A failure is logged, and restarts the broker.
                let _ = self.change_role(event.unwrap_or(Event::Tick)).await;
                if self.start_again.is_cancelled() {
                    return;
                }
                continue;
            }
            tokio::select! {
                biased;
                () = self.stopping.cancelled() => {}
                () = self.role.wakeup.notified() => {}
                () = tokio::time::sleep(remaining.unwrap_or_default()), if remaining.is_some() => {}
            }
        }
    }

    /// Passes `event` to the state machine, and executes the resulting actions. The future must not be cancelled.
    pub(crate) async fn change_role(self: &Arc<Self>, event: Event) -> Result<(), Refusal> {
        let _one_at_a_time = self.role.transition_lock.lock().await;
        if let Event::Committed(committed) = &event {
            // If another broker is master, demote this one before the epoch is saved: a replaced master has to forward
            // requests even if its disk hangs or is full.
            let demotion = self.role.machine.lock().demotion_event(committed);
            if let Some(demotion) = demotion {
                self.apply_event(demotion).await?;
            }
            // A broker that has lost acknowledged records may have to decline its election, so the state machine must
            // know of any loss. A new epoch is saved first, so that the broker cannot begin it again after a restart.
            let epochs = self.store.log_store().epochs();
            let is_intact = epochs.is_none_or(|epoch_state| epoch_state.intact)
                && self.log.unrepaired_damage().is_none();
            self.role.machine.lock().set_intact(is_intact);
            let unsaved_epoch = self.role.machine.lock().unsaved_epoch(committed);
            if let Some(epoch) = unsaved_epoch {
                let store = self.store.clone();
                let saved = blocking(move || store.log_store().hear_of_epoch(epoch)).await;
                saved.inspect_err(|error| {
                    tracing::error!("this broker cannot take part in an election: {error}")
                })?;
            }
        }
        self.apply_event(event).await
    }

    async fn apply_event(self: &Arc<Self>, event: Event) -> Result<(), Refusal> {
        let mut next = Some(event);
        while let Some(event) = next.take() {
            let actions = self
                .role
                .machine
                .lock()
                .step(event, boot_time())
                .map_err(Refusal::error)?;
            for action in actions {
                next = (action == Action::Drain).then_some(Event::Drained);
                if let Err(refusal) = self.execute_action(action).await {
                    tracing::error!(
                        "the role of this broker cannot be changed, so it starts again: {}",
                        refusal.remark
                    );
                    self.start_again.cancel();
                    return Err(refusal);
                }
            }
        }
        self.role.wakeup.notify_one();
        Ok(())
    }

    async fn execute_action(self: &Arc<Self>, action: Action) -> Result<(), Refusal> {
        match action {
            Action::BlockWrites(successor) => self.block_writes(successor),
            Action::UnblockWrites => {
                self.forwarding.end();
                self.store.log_store().gate().set_slave(None);
                tracing::warn!(
                    "no other broker has taken the place of this master: it takes messages again"
                );
            }
            Action::Drain => {
                tracing::info!(
                    "this master hands over: it stops, it cannot write, its disk is slow, or an administrator wants \
                     another one"
                );
                // Writes are blocked, so this end of the log is final.
                let end = self.store.log_store().settled_end();
                // Wait for the fsync too: pending sends are confirmed only after it, and only while this broker is
                // master.
                tokio::join!(
                    self.slaves.wait_for_catch_up(end.get()),
                    self.wait_for_durable_end(PREDECESSOR_TIMEOUT)
                );
            }
            Action::Save(role) => may_block(|| self.role.files.assign(role))
                .map_err(|error| Refusal::error(error.to_string()))?,
            Action::Demote => self.demote().await,
            Action::Follow { master, id } => self.follow(&master, id),
            Action::StopFollowing => self.stop_following().await?,
            Action::NotifyPredecessor { epoch } => self.notify_predecessor(epoch).await,
            Action::SetInSyncSlaves { version, slaves } => {
                self.slaves.apply_committed(version, slaves)
            }
            Action::BeginEpoch(beginning) => {
                if let Some(reason) = self.log.unrepaired_damage() {
                    return Err(Refusal::error(reason));
                }
                let store = self.store.clone();
                blocking(move || store.log_store().begin_epoch(beginning)).await?;
            }
            Action::Lead { is_clean } => self.lead(is_clean).await?,
        }
        Ok(())
    }

    fn block_writes(&self, successor: Option<String>) {
        // From here on, offset commits are forwarded to the successor. Earlier commits are written to the log, which
        // the successor copies.
        self.forwarding.begin();
        let _ = self
            .log
            .journal
            .writer()
            .and_then(|mut writer| writer.write_buffered());
        let successor = successor.map_or("another broker".to_owned(), |address| {
            format!("the broker at {address}")
        });
        self.store.log_store().gate().set_slave(Some(StoreRefusal {
            path: self.config.get().store.store_path_root_dir.clone(),
            reason: format!("{successor} becomes master in the place of this one"),
            until_restart: false,
        }));
    }

    /// Makes this broker a slave, which begins to copy once it knows the new master's addresses.
    async fn demote(self: &Arc<Self>) {
        self.role.is_known.send_replace(false);
        if !self.config.get().is_slave() {
            tracing::warn!("this broker is no longer master: it becomes a slave");
            self.forwarding.on_demoted();
        }
        apply_role(&self.config, BrokerRole::Slave, self.identity.id);
        self.log.journal.stop_being_master();
        self.log.catch_up.on_become_slave();
        self.slaves.step_down().await;
        self.store.reconfigure(&self.config.get().store_config());
        self.master.forget();
        self.start_following();
        self.role.heartbeat_now.notify_one();
    }

    fn follow(&self, master: &MasterAddresses, id: i64) {
        let is_new = self.master.set_addresses(master) | (self.config.get().broker.broker_id != id);
        if is_new {
            apply_role(&self.config, BrokerRole::Slave, id);
            tracing::info!(
                "the master of {} is at {}",
                self.identity.name,
                master.clients
            );
            self.registration.changed();
        }
        self.role.is_known.send_replace(true);
    }

    /// If the old master confirms that it has stopped, the lease that this broker granted it ends early.
    async fn notify_predecessor(&self, epoch: i64) {
        tracing::info!(
            "this broker was elected master of {} in epoch {epoch}",
            self.identity.name
        );
        let lease_ends = self.role.machine.lock().deadline().unwrap_or_default();
        let remaining = lease_ends.saturating_sub(boot_time());
        if let Some(predecessor) = self.master.places().filter(|_| !remaining.is_zero()) {
            let notification =
                self.send_handover_step(&predecessor.clients, "elected", self.identity.id, epoch);
            if let Ok(Ok(_)) =
                tokio::time::timeout(PREDECESSOR_TIMEOUT.min(remaining), notification).await
            {
                self.role.release_lease();
            }
        }
    }

    /// Makes this broker master. `is_clean` says that it has the old master's whole log.
    async fn lead(self: &Arc<Self>, is_clean: bool) -> Result<(), Refusal> {
        let replication = self.clone();
        let log_end = self.log.end();
        let role = self.role.files.role_as_master();
        blocking(move || replication.take_over_tables(is_clean)).await?;
        self.forwarding.end();
        self.slaves.become_master(role, log_end);
        self.log.expiry_clock.on_promotion();
        self.log.standby.on_become_master();
        apply_role(&self.config, role, MASTER_ID);
        // A new master must catch up with the catalog before it serves, unless an operator has promoted it and it has
        // the old master's whole log.
        self.log
            .catch_up
            .on_become_master(is_clean && !self.role.uses_elections());
        self.slaves.refresh(&self.config.get());
        self.store.reconfigure(&self.config.get().store_config());
        // Accept writes.
        self.store.log_store().gate().set_slave(None);
        let replication = self.clone();
        // Errors are ignored here: the journal's periodic maintenance reports them and retries.
        let _ = in_thread(move || {
            replication
                .metadata
                .force_topic_registration()
                .and(replication.maintain_journal())
        })
        .await;
        self.role.is_known.send_replace(true);
        self.tasks.spawn(self.clone().notify_replaced_master());
        self.registration.wait_briefly(&self.stopping).await;
        tracing::warn!(
            "this broker is master now ({}), its log goes on at {log_end}",
            role.text()
        );
        Ok(())
    }

    fn take_over_tables(&self, is_clean: bool) -> Result<(), StoreError> {
        if self.role.uses_elections() {
            self.role.files.save_set_name(&self.identity.name);
        }
        self.log.journal.catch_up()?;
        // If the old master wrote no journal, the tables were polled from it, and may not agree with the log.
        if !self.log.journal.is_source_of_tables()
            && self.log.end() > 0
            && !self.master.writes_journal()
        {
            self.metadata
                .inherited_end
                .store(self.log.end(), Ordering::Relaxed);
            self.complete_copied_tables();
        }
        self.lead_journal()?;
        if !is_clean {
            self.positions.record_fork();
        }
        self.log.mark_caught_up();
        // Keep the offsets that consumers committed here while the master was unreachable.
        self.positions.adopt_commits_of_slave();
        Ok(())
    }

    /// Runs on both masters and slaves. Blocks on disk I/O.
    pub(crate) fn maintain_journal(&self) -> Result<(), Refusal> {
        self.lead_journal_if_master()?;
        self.log
            .maintain(|writer| self.metadata.add_system_items(writer))
    }

    fn lead_journal_if_master(&self) -> Result<(), StoreError> {
        if self.config.get().is_slave()
            || self.log.must_restore()
            || self.log.journal.writer().is_ok()
        {
            return Ok(());
        }
        // If a role transition is in progress, leave the decision to it.
        match self.role.transition_lock.try_lock() {
            Ok(_transition_guard) if !self.config.get().is_slave() => self.lead_journal(),
            _ => Ok(()),
        }
    }

    /// Makes the journal writable, and reconciles delay and consumer offsets with the queues in the local log.
    fn lead_journal(&self) -> Result<(), StoreError> {
        // External tables came from JSON files or from polling a master, and may be ahead of the log.
        let has_external_tables = !self.log.journal.is_source_of_tables();
        if has_external_tables {
            self.delay.clamp_to_queue_ends(|queue_id| {
                self.store
                    .log_store()
                    .next_queue_offset(SCHEDULE_TOPIC, queue_id)
                    .get()
            });
        }
        // Drop the cached timers, since the tables may have been replaced since this broker was last master.
        self.waiting.forget_timers();
        let is_empty = self.log.end() == 0;
        let exports = &self.log.journal.log().exports;
        // An export is foreign if its checksum shows that this broker did not write it.
        let has_offsets_from_file =
            is_empty || has_external_tables && exports.is_foreign(OFFSETS).unwrap_or(true);
        self.log
            .journal
            .become_master(self.log.expiry_clock.last_lock_renewal_ms())?;
        self.continue_numbering(self.log.tables());
        // Record a fork if the log may have lost its end. If the log has grown since the broker started, another member
        // has supplied that end, and there is no fork.
        let recovered_end = self.store.log_store().report().end.get();
        if self.store.may_have_lost_its_end() && !is_empty && self.log.end() == recovered_end {
            self.positions.record_fork();
        }
        // A consumer offset can lie beyond the end of its queue in two cases. It came from a file that is newer than
        // the log, or an earlier release restarted the queue at 0 after retention had deleted all its messages.
        if has_offsets_from_file || self.store.log().min_offset().get() > 0 {
            self.lower_offsets_beyond_ends();
        }
        if is_empty {
            // Forget which dead letters were handled. In an empty log, new dead letters reuse the offsets of old ones.
            let only_topic = None;
            self.offsets.remove(HANDLED_GROUP, only_topic);
        }
        self.metadata
            .lacks_system_items
            .store(true, Ordering::Release);
        // Wake the delivery of delayed messages.
        self.delay.arrived();
        Ok(())
    }

    /// Raises the next offset of each delay, transaction and timer queue to the progress that the tables record. The
    /// copied log may have no message of such a queue. New messages would then be numbered from 0, and count as already
    /// processed.
    fn continue_numbering(&self, tables: &Tables) {
        // Delay level 1 uses queue 0, and so on. Half messages and timers have only queue 0.
        let levels = tables.delay.to_wrapper().offset_table.into_iter();
        let levels = levels.map(|(level, next)| (SCHEDULE_TOPIC, level.saturating_sub(1), next));
        let others = [
            (TRANS_HALF_TOPIC, 0, tables.ended_transactions.end()),
            (TIMER_TOPIC, 0, tables.timers.end()),
        ];
        for (topic, queue_id, next) in levels.chain(others).filter(|(.., next)| *next > 0) {
            self.store
                .log_store()
                .raise_next_queue_offset(topic, queue_id, QueueOffset(next));
        }
    }

    /// The first step of a shutdown, which an internal restart skips. An elected master that has a successor hands
    /// over, and clients with an old route are served until they have the new one.
    pub(crate) async fn drain_clients(self: &Arc<Self>) {
        self.role.is_stopping.store(true, Ordering::Relaxed);
        let epoch = self.role.epoch();
        if self.role.uses_elections() && !self.slaves.in_sync_members().is_empty() {
            let idle_ms = self.clock.now_ms() - self.store.log().last_store_timestamp();
            // A failure is logged, and the stop goes on.
            let _ = self.change_role(Event::StepDown { epoch }).await;
            // Count the last stored message as client activity, so that a recently used master waits below.
            self.forwarding
                .record_use(Duration::from_millis(idle_ms.max(0).unsigned_abs()));
        }
        self.start_again
            .run_until_cancelled(self.forwarding.wait_until_unused())
            .await;
    }

    /// A later step of every shutdown. An elected master that still leads hands over, and the name servers learn that
    /// this broker leaves.
    pub(crate) async fn leave_set(self: &Arc<Self>) {
        let (uses_elections, epoch, phase) = {
            let machine = self.role.machine.lock();
            (machine.uses_elections(), machine.term(), machine.phase())
        };
        if phase == Phase::Leading && uses_elections {
            let _ = self.change_role(Event::StepDown { epoch }).await;
        }
        if uses_elections {
            self.send_final_heartbeat().await;
        }
    }
}

pub(crate) fn duplicate_master_message(other: &str) -> String {
    format!(
        "the broker at {other} has the name of this one and is master too: clients reach now one, now the other. Give \
         them different brokerNames, or make one the slave of the other"
    )
}
