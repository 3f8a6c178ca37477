//! Carries out what the state machine in `role` decides. Nothing else changes the role: this is the only place that shuts the
//! store's gate for a slave, and that writes `brokerRole` and `brokerId` into the running configuration.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use minimq_common::config::Config;
use minimq_protocol::internal::health::Deployment;
use minimq_protocol::name::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC};
use minimq_store::{QueueOffset, Refusal as Shut, StoreError};
use tokio::sync::{Notify, watch};

use crate::base::{Mutex, Refusal, boot_time, in_thread, may_block};
use crate::config::{BrokerConfig, BrokerRole, WhenAlone};
use crate::log::exports::OFFSETS;
use crate::state::{HANDLED_GROUP, Tables};

use super::master::Places;
use super::role::{Action, Event, Machine, Phase};
use super::role_files::RoleFiles;
use super::{Replication, blocking};

/// How long the old master may take to answer its successor.
const PREDECESSOR: Duration = Duration::from_secs(1);
/// The default of `haMaxTimeSlaveNotCatchup` in an elected set without `brokerRole`. A lost slave has to leave the in-sync set
/// before the sends that wait for it time out, which takes 3 s at the broker and in stock clients.
const MAX_LAG_WITHOUT_ROLE_MS: u64 = 2000;
/// The defaults with `quickFailover`.
const QUICK_MAX_LAG_MS: u64 = 1500;
const QUICK_HEARTBEAT_MS: u64 = 250;

/// The role of a running broker.
#[derive(Debug)]
pub(crate) struct Role {
    pub(super) machine: Mutex<Machine>,
    pub(super) files: RoleFiles,
    /// See [`RoleFiles::fails_over_quickly`].
    pub(crate) is_quick: bool,
    /// It is about to stop, and must not be elected.
    pub(super) is_stopping: AtomicBool,
    /// Empty in `mqbroker`.
    deployment: std::sync::OnceLock<Deployment>,
    /// Held while actions are carried out.
    changing: tokio::sync::Mutex<()>,
    /// Held while a command promotes this broker.
    pub(super) promoting: tokio::sync::Mutex<()>,
    /// Events of tasks that must not wait for a transition.
    inbox: Mutex<VecDeque<Event>>,
    /// There is an event, or the machine has another deadline.
    woken: Notify,
    /// Another report to the name servers is due at once.
    pub(super) hurry: Notify,
    /// Whether it is master, or knows under which `brokerId` it is a slave.
    is_known: watch::Sender<bool>,
    /// Another master with the same name.
    pub(crate) rival: Mutex<Option<String>>,
    /// Why this broker cannot take part in elections.
    pub(crate) election_trouble: Mutex<Option<String>>,
}

impl Role {
    /// Applies the role with which the broker starts to its configuration. To be called before the store opens.
    pub(crate) fn apply_first(files: &RoleFiles, config: &Config<BrokerConfig>) {
        let is_elected = config.get().store.enable_controller_mode;
        let id = config.get().broker.broker_id;
        Self::derive_defaults(config, files.fails_over_quickly(&config.get()));
        match files.assigned() {
            Some(assigned) => apply_role(config, assigned.role, assigned.id),
            None if is_elected => apply_role(config, BrokerRole::Slave, id),
            None => {}
        }
    }

    /// Sets the keys whose defaults depend on how the set fails over.
    pub(crate) fn derive_defaults(config: &Config<BrokerConfig>, is_quick: bool) {
        if !config.is_given("haMaxTimeSlaveNotCatchup")
            && (is_quick || WhenAlone::of(config) == WhenAlone::Succeeds)
        {
            let max_lag = if is_quick {
                QUICK_MAX_LAG_MS
            } else {
                MAX_LAG_WITHOUT_ROLE_MS
            };
            config.override_with(|keys| keys.store.ha_max_time_slave_not_catchup = max_lag);
        }
        if is_quick && !config.is_given("brokerHeartbeatInterval") {
            config.override_with(|keys| keys.store.broker_heartbeat_interval = QUICK_HEARTBEAT_MS);
        }
    }

    /// `newest_epoch`: the newest that the store knows.
    pub(crate) fn new(
        files: RoleFiles,
        keys: &BrokerConfig,
        newest_epoch: i64,
        lease: Duration,
    ) -> Self {
        let id = keys.broker.broker_id;
        let is_elected = keys.store.enable_controller_mode;
        let machine = if is_elected {
            Machine::elected(id, newest_epoch, lease, boot_time())
        } else {
            Machine::configured(
                id,
                !keys.is_slave(),
                files.assigned().map_or(0, |role| role.elected),
            )
        };
        Self {
            machine: Mutex::new(machine),
            is_quick: files.fails_over_quickly(keys),
            is_stopping: AtomicBool::new(false),
            deployment: std::sync::OnceLock::new(),
            files,
            changing: tokio::sync::Mutex::default(),
            promoting: tokio::sync::Mutex::default(),
            inbox: Mutex::default(),
            woken: Notify::new(),
            hurry: Notify::new(),
            is_known: watch::Sender::new(!is_elected),
            rival: Mutex::default(),
            election_trouble: Mutex::default(),
        }
    }

    /// Whether name servers elect the master.
    pub(crate) fn is_elected(&self) -> bool {
        self.machine.lock().is_elected()
    }

    /// In a set that elects its master: the epoch in which this broker has its role. 0: it has none.
    pub(crate) fn epoch(&self) -> i64 {
        self.machine.lock().term()
    }

    /// The `brokerId`s that the name servers count as in sync.
    pub(crate) fn in_sync(&self) -> Vec<i64> {
        self.machine.lock().in_sync().iter().copied().collect()
    }

    /// Returns when this broker is master, or knows its master.
    pub(crate) async fn known(&self) {
        // `self` owns the sender, so this cannot fail.
        let _ = self
            .is_known
            .subscribe()
            .wait_for(|is_known| *is_known)
            .await;
    }

    /// Says so if a failover may lose messages that this broker has acknowledged as master, or takes longer than its keys suggest.
    pub(crate) fn warning(&self, config: &Config<BrokerConfig>) -> Option<&'static str> {
        let answers_early =
            self.files.is_electable() && self.files.own_kind() == BrokerRole::AsyncMaster;
        let wants_quick = config.is_given("quickFailover") && config.get().store.quick_failover;
        if answers_early && self.is_elected() {
            Some(
                "with brokerRole=ASYNC_MASTER, a failover loses the acknowledged messages that no slave has copied yet: remove that key",
            )
        } else if wants_quick && self.files.is_electable() && !self.is_quick {
            Some(
                "quickFailover=true has no effect: start the broker with enableControllerMode=true and minInSyncReplicas=2, or remove that key",
            )
        } else {
            None
        }
    }

    /// Returns when no transition is under way.
    pub(super) async fn settled(&self) {
        drop(self.changing.lock().await);
    }

    pub(crate) fn is_known(&self) -> bool {
        *self.is_known.borrow()
    }

    /// Hands an event to [`Replication::keep_role`].
    pub(super) fn post(&self, event: Event) {
        self.inbox.lock().push_back(event);
        self.woken.notify_one();
    }

    /// See [`Machine::grant_lease`].
    pub(super) fn grant_lease(&self, lease: Duration) {
        self.machine.lock().grant_lease(boot_time() + lease);
    }

    pub(crate) fn declare_deployment(&self, deployment: Deployment) {
        self.deployment.get_or_init(|| deployment);
        // A start counts as the grant of a lease, but a lone node has had no master that could rely on one.
        if self.is_lone_node() && !self.is_known() {
            self.release();
        }
    }

    pub(crate) fn deployment(&self) -> Option<&Deployment> {
        self.deployment.get()
    }

    pub(crate) fn is_lone_node(&self) -> bool {
        self.deployment()
            .is_some_and(|deployment| deployment.peers.len() == 1)
    }

    /// See [`Machine::release`].
    pub(super) fn release(&self) {
        self.machine.lock().release();
        self.woken.notify_one();
        self.hurry.notify_one();
    }
}

fn apply_role(config: &Config<BrokerConfig>, role: BrokerRole, id: i64) {
    config.override_with(|keys| (keys.store.broker_role, keys.broker.broker_id) = (role, id));
}

impl Replication {
    /// Takes posted events and the passing of time, until the broker stops.
    pub(crate) async fn keep_role(self: Arc<Self>) {
        while !self.stopping.is_cancelled() {
            let event = self.role.inbox.lock().pop_front();
            let left = self
                .role
                .machine
                .lock()
                .deadline()
                .map(|deadline| deadline.saturating_sub(boot_time()));
            if event.is_some() || left == Some(Duration::ZERO) {
                // A failure is logged, and makes the broker start again.
                let _ = self.change_role(event.unwrap_or(Event::Tick)).await;
                if self.start_again.is_cancelled() {
                    return;
                }
                continue;
            }
            tokio::select! {
                biased;
                () = self.stopping.cancelled() => {}
                () = self.role.woken.notified() => {}
                () = tokio::time::sleep(left.unwrap_or_default()), if left.is_some() => {}
            }
        }
    }

    /// Has the state machine take an event, and carries out its actions. Must not be cancelled.
    pub(crate) async fn change_role(self: &Arc<Self>, event: Event) -> Result<(), Refusal> {
        let _one_at_a_time = self.role.changing.lock().await;
        if let Event::Agreed(agreed) = &event {
            // Before the epoch is saved: a replaced master has to forward requests even if its disk hangs or is full.
            let replacement = self.role.machine.lock().replacement(agreed);
            if let Some(replacement) = replacement {
                self.apply_event(replacement).await?;
            }
            let epochs = self.store.log_store().epochs();
            let is_intact =
                epochs.is_none_or(|own| own.intact) && self.log.why_unrepaired().is_none();
            self.role.machine.lock().set_intact(is_intact);
            let unsaved = self.role.machine.lock().unsaved_epoch(agreed);
            if let Some(epoch) = unsaved {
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
                if let Err(refusal) = self.act(action).await {
                    tracing::error!(
                        "the role of this broker cannot be changed, so it starts again: {}",
                        refusal.remark
                    );
                    self.start_again.cancel();
                    return Err(refusal);
                }
            }
        }
        self.role.woken.notify_one();
        Ok(())
    }

    async fn act(self: &Arc<Self>, action: Action) -> Result<(), Refusal> {
        match action {
            Action::Shut(successor) => self.shut(successor),
            Action::Open => {
                self.forwarding.end();
                self.store.log_store().gate().set_slave(None);
                tracing::warn!(
                    "no other broker has taken the place of this master: it takes messages again"
                );
            }
            Action::Drain => {
                tracing::info!(
                    "this master hands over: it stops, it cannot write, its disk is slow, or an administrator wants another one"
                );
                let end = self.store.log_store().settled_end();
                // Sends wait for the disk first, and only a master can confirm them afterwards.
                tokio::join!(
                    self.slaves.get_all(end.get()),
                    self.wait_for_durable_end(PREDECESSOR)
                );
            }
            Action::Save(role) => may_block(|| self.role.files.assign(role))
                .map_err(|error| Refusal::error(error.to_string()))?,
            Action::Demote => self.demote().await,
            Action::Follow { master, id } => self.follow(&master, id),
            Action::StopFollowing => self.stop_following().await?,
            Action::TellPredecessor { epoch } => self.tell_predecessor(epoch).await,
            Action::CountOn { version, slaves } => self.slaves.agreed(version, slaves),
            Action::BeginEpoch(beginning) => {
                if let Some(reason) = self.log.why_unrepaired() {
                    return Err(Refusal::error(reason));
                }
                let store = self.store.clone();
                blocking(move || store.log_store().begin_epoch(beginning)).await?;
            }
            Action::Lead { is_clean } => self.lead(is_clean).await?,
        }
        Ok(())
    }

    fn shut(&self, successor: Option<String>) {
        // From here on commits go to the successor. Those that came before are in the log that it gets.
        self.forwarding.begin();
        let _ = self
            .log
            .journal
            .writer()
            .and_then(|mut writer| writer.write_gathered());
        let successor = successor.map_or("another broker".to_owned(), |address| {
            format!("the broker at {address}")
        });
        self.store.log_store().gate().set_slave(Some(Shut {
            path: self.config.get().store.store_path_root_dir.clone(),
            // Clients of 0.1.1 look for the last words.
            reason: format!("{successor} becomes master in the place of this one"),
            until_restart: false,
        }));
    }

    async fn demote(self: &Arc<Self>) {
        self.role.is_known.send_replace(false);
        if !self.config.get().is_slave() {
            tracing::warn!("this broker is no longer master: it becomes a slave");
            self.forwarding.on_demoted();
        }
        apply_role(&self.config, BrokerRole::Slave, self.identity.id);
        self.log.journal.follow();
        self.log.catch_up.follow();
        self.slaves.dismiss().await;
        self.store.reconfigure(&self.config.get().store_config());
        self.master.forget();
        self.start_following();
        self.role.hurry.notify_one();
    }

    fn follow(&self, master: &Places, id: i64) {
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

    async fn tell_predecessor(&self, epoch: i64) {
        tracing::info!(
            "this broker was elected master of {} in epoch {epoch}",
            self.identity.name
        );
        let lease_ends = self.role.machine.lock().deadline().unwrap_or_default();
        let left = lease_ends.saturating_sub(boot_time());
        if let Some(before) = self.master.places().filter(|_| !left.is_zero()) {
            let told = self.hand_over(&before.clients, "elected", self.identity.id, epoch);
            if let Ok(Ok(_)) = tokio::time::timeout(PREDECESSOR.min(left), told).await {
                self.role.release();
            }
        }
    }

    async fn lead(self: &Arc<Self>, is_clean: bool) -> Result<(), Refusal> {
        let ha = self.clone();
        let log_end = self.log.end();
        let role = self.role.files.own_kind();
        blocking(move || ha.take_over_tables(is_clean)).await?;
        self.forwarding.end();
        self.slaves.lead(role, log_end);
        self.log.expiry_clock.note_promotion();
        apply_role(&self.config, role, 0);
        self.log.catch_up.lead(is_clean && !self.role.is_elected());
        self.slaves.pass(&self.config.get());
        self.store.reconfigure(&self.config.get().store_config());
        self.store.log_store().gate().set_slave(None);
        let ha = self.clone();
        // What cannot be written now is reported, and tried again, by the journal's next tick.
        let _ = in_thread(move || ha.metadata.register_topics_anew().and(ha.tend_journal())).await;
        self.role.is_known.send_replace(true);
        self.tasks.spawn(self.clone().tell_replaced_master());
        self.registration.soon_told(&self.stopping).await;
        tracing::warn!(
            "this broker is master now ({}), its log goes on at {log_end}",
            role.text()
        );
        Ok(())
    }

    /// Makes the tables of a slave those of a master.
    fn take_over_tables(&self, is_clean: bool) -> Result<(), StoreError> {
        let log_store = self.store.log_store();
        if self.role.is_elected() {
            self.role.files.belongs_to(&self.identity.name);
        }
        if !is_clean {
            self.positions.rewinds.record_failover(log_store);
        }
        self.log.journal.catch_up()?;
        if !self.log.journal.is_source() && self.log.end() > 0 && !self.master.writes_journal() {
            self.metadata
                .inherited_end
                .store(self.log.end(), Ordering::Relaxed);
            self.complete_copied_tables();
        }
        self.lead_journal()?;
        self.positions.adopt_commits_of_slave();
        Ok(())
    }

    /// One tick of the journal, on a master or a slave. Waits for the disk.
    pub(crate) fn tend_journal(&self) -> Result<(), Refusal> {
        self.lead_journal_if_master()?;
        self.log
            .tend(|writer| self.metadata.add_system_items(writer))
    }

    /// Lets the journal of a master accept changes. One that has to get its log back from a slave does that first.
    fn lead_journal_if_master(&self) -> Result<(), StoreError> {
        if self.config.get().is_slave()
            || self.log.must_restore()
            || self.log.journal.writer().is_ok()
        {
            return Ok(());
        }
        // A transition decides by itself.
        match self.role.changing.try_lock() {
            Ok(_unchanged) if !self.config.get().is_slave() => self.lead_journal(),
            _ => Ok(()),
        }
    }

    fn lead_journal(&self) -> Result<(), StoreError> {
        let has_copied_tables = !self.log.journal.is_source();
        if has_copied_tables {
            self.delay.lower_to_ends(|queue_id| {
                self.store
                    .log_store()
                    .next_queue_offset(SCHEDULE_TOPIC, queue_id)
                    .get()
            });
        }
        // The tables may have been replaced since this broker was last master.
        self.waiting.forget_timers();
        let is_empty = self.log.end() == 0;
        let exports = &self.log.journal.log().exports;
        let has_offsets_from_file =
            is_empty || has_copied_tables && exports.is_foreign(OFFSETS).unwrap_or(true);
        self.log
            .journal
            .lead(self.log.expiry_clock.last_lock_renewal_ms())?;
        self.continue_numbering(self.log.tables());
        // Offsets from a file may be newer than the log. Besides, an earlier release may have lost the numbering of a queue whose
        // messages had expired.
        if has_offsets_from_file || self.store.log().min_offset().get() > 0 {
            self.lower_offsets_beyond_ends();
        }
        if is_empty {
            // New dead letters will get the offsets of those that were handled.
            self.offsets.remove(HANDLED_GROUP, None);
        }
        self.metadata
            .lacks_system_items
            .store(true, Ordering::Release);
        self.delay.arrived();
        Ok(())
    }

    /// A broker that has copied a log without any waiting message would number new ones from 0, and take them for done.
    fn continue_numbering(&self, tables: &Tables) {
        let levels = tables.delay.to_wrapper().offset_table.into_iter();
        let levels = levels.map(|(level, next)| (SCHEDULE_TOPIC, level.saturating_sub(1), next));
        let others = [
            (TRANS_HALF_TOPIC, 0, tables.ended.end()),
            (TIMER_TOPIC, 0, tables.timers.end()),
        ];
        for (topic, queue_id, next) in levels.chain(others).filter(|(.., next)| *next > 0) {
            self.store
                .log_store()
                .raise_next_queue_offset(topic, queue_id, QueueOffset(next));
        }
    }

    /// Before a broker stops: an elected master that has a successor hands over, and clients with an old route are served until they
    /// have the new one.
    pub(crate) async fn release_clients(self: &Arc<Self>) {
        self.role.is_stopping.store(true, Ordering::Relaxed);
        let epoch = self.role.epoch();
        if self.role.is_elected() && !self.slaves.in_sync_members().is_empty() {
            let idle_ms = self.clock.now_ms() - self.store.log().last_store_timestamp();
            // A failure is logged, and the stop goes on.
            let _ = self.change_role(Event::StepDown { epoch }).await;
            self.forwarding
                .record_use(Duration::from_millis(idle_ms.max(0).unsigned_abs()));
        }
        self.start_again
            .run_until_cancelled(self.forwarding.until_unused())
            .await;
    }

    /// Before an elected broker stops: a master hands over, and the name servers learn that it leaves.
    pub(crate) async fn leave_set(self: &Arc<Self>) {
        let (is_elected, epoch, phase) = {
            let machine = self.role.machine.lock();
            (machine.is_elected(), machine.term(), machine.phase())
        };
        if phase == Phase::Leading && is_elected {
            let _ = self.change_role(Event::StepDown { epoch }).await;
        }
        if is_elected {
            self.report_leaving().await;
        }
    }
}

pub(crate) fn rival_text(other: &str) -> String {
    format!(
        "the broker at {other} has the name of this one and is master too: clients reach now one, now the other. Give them \
         different brokerNames, or make one the slave of the other"
    )
}
