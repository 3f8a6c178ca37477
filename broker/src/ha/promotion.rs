//! Promotes a slave to master on an operator's command (`mqadmin electMaster`), in a set that does not use automatic
//! elections.
//!
//! A reachable master hands over: it pauses sends, the slave catches up, the master steps down, and then the slave
//! accepts messages. So there are never two masters, and no message is lost. An unreachable master is notified when it
//! returns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::MASTER_ID;
use minimq_protocol::code::response;
use minimq_protocol::header::HandOverRequest;
use minimq_remoting::CallError;
use tokio::time::Instant;

use super::Replication;
use super::master::NO_MASTER;
use super::role::{Event, Phase};
use super::role_files::{AssignedRole, ReplacedMaster};
use super::transition::duplicate_master_message;
use crate::base::{PeerError, Peers, Refusal, Scope, SetLookup, Target};
use crate::config::{BrokerConfig, BrokerRole};

const PEER_TIMEOUT: Duration = Duration::from_secs(3);
/// This is short, because a dead name server would delay the broker's start, and the other name servers have the same
/// routes.
const NAME_SERVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a slave may take to catch up with its paused master during a handover.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the old master has to confirm that it stepped down, counted from the pause of its sends. It is long,
/// because a master may have to restart for that.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// How long a starting master waits to be demoted, if it finds that another broker has become master.
const FOLLOW_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct PromotionOutcome {
    pub(crate) role: BrokerRole,
    pub(crate) log_end: i64,
    pub(crate) old_master: Option<String>,
    pub(crate) handed_over: bool,
}

/// The addresses that the name servers know for this set, by `brokerId`.
pub(super) async fn members_of_set(
    peers: &dyn Peers,
    config: &BrokerConfig,
) -> BTreeMap<i64, String> {
    let lookup = SetLookup {
        peers,
        config,
        scope: Scope::OwnSet,
        timeout: NAME_SERVER_TIMEOUT,
    };
    let sets = lookup.merged_from_all_servers().await;
    sets.into_values()
        .flat_map(|set| set.broker_addrs)
        .collect()
}

struct PeerState {
    /// The newest epoch in that broker's log; 0 if unknown.
    epoch: i64,
    log_end: i64,
    is_master: bool,
}

impl Replication {
    /// Promotes this slave, and does nothing on a master. `force` accepts the loss of messages or ACL users.
    pub(crate) async fn become_master(
        self: &Arc<Self>,
        force: bool,
    ) -> Result<PromotionOutcome, Refusal> {
        if self.role.uses_elections() {
            return Err(Refusal::error(
                "the name servers elect the master of this broker's set (enableControllerMode): ask them, with \
                 `mqadmin broker elect BROKERNAME`",
            ));
        }
        let Ok(_one_at_a_time) = self.role.promotion_lock.try_lock() else {
            return Err(Refusal::error(
                "this broker's role is being changed right now; see `mqadmin cluster list`, and try again if need be",
            ));
        };
        let current_role = self.config.get().store.broker_role;
        if current_role != BrokerRole::Slave {
            return Ok(PromotionOutcome {
                role: current_role,
                log_end: self.log.end(),
                old_master: None,
                handed_over: false,
            });
        }
        self.refuse_if_unfit(force)?;
        let elected_at_ms = self.promotion_timestamp();
        let local_id = self.config.get().broker.broker_id;
        let old_master = self.find_old_master(force)?;
        let handed_over = self
            .take_over_if_reachable(old_master.as_deref(), local_id, elected_at_ms, force)
            .await?;
        let role = self.role.files.role_as_master();
        // The two brokers swap ids. If the old master has not handed over, `notify_replaced_master` tells it its new id
        // later.
        let replaced = old_master.clone().filter(|_| !handed_over);
        let assigned = AssignedRole {
            elected_at_ms,
            role,
            id: MASTER_ID,
            master: None,
            replaced: replaced.map(|address| ReplacedMaster {
                address,
                id: local_id,
            }),
        };
        self.change_role(Event::Promote {
            role: assigned,
            is_clean: handed_over,
        })
        .await?;
        // Where the log ended when this broker became master.
        let log_end = self.slaves.end_at_start();
        Ok(PromotionOutcome {
            role,
            log_end,
            old_master,
            handed_over,
        })
    }

    fn refuse_if_unfit(&self, force: bool) -> Result<(), Refusal> {
        self.log.refuse_while_damaged()?;
        if let Some(reason) = self.promotion_blocker() {
            return Err(Refusal::error(reason));
        }
        if !force && let Some(reason) = self.missing_users_problem() {
            return Err(Refusal::error(format!(
                "{reason}. Elect another member, or use --force and lose the users"
            )));
        }
        Ok(())
    }

    /// The old master's address for clients. `None` if the address is this broker's own, or if it is unknown and
    /// `force` is set.
    fn find_old_master(&self, force: bool) -> Result<Option<String>, Refusal> {
        let old_master = self.master.places().map(|addresses| addresses.clients);
        let old_master = old_master.or_else(|| self.role.files.last_master());
        if old_master.is_none() && !force {
            return Err(Refusal::error(format!(
                "{NO_MASTER}, so it may lack messages and cannot tell that master to follow. Start the master; or, if \
                 it will not come back, use --force"
            )));
        }
        Ok(old_master
            .filter(|address| *address != self.identity.address_in_routes(&self.config.get())))
    }

    /// Returns whether the old master has handed over. Fails if a promotion without a handover may lose messages,
    /// unless `force` is set.
    async fn take_over_if_reachable(
        self: &Arc<Self>,
        old_master: Option<&str>,
        local_id: i64,
        elected_at_ms: i64,
        force: bool,
    ) -> Result<bool, Refusal> {
        let mut handed_over = false;
        match old_master {
            Some(address)
                if self
                    .fetch_peer_state(address)
                    .await
                    .is_some_and(|other| other.is_master) =>
            {
                match self.take_over_from(address, local_id, elected_at_ms).await {
                    Ok(()) => handed_over = true,
                    Err(why) if force => {
                        tracing::warn!("the master at {address} does not hand over: {why}");
                    }
                    Err(why) => {
                        return Err(Refusal::error(format!(
                            "the master at {address} is there and does not hand over: {why}. Stop that one first; or, \
                             if it cannot be stopped, use --force: what it takes until it hears of its new master is \
                             put aside there"
                        )));
                    }
                }
            }
            // No master is reachable. Unless forced, require a log that is intact and the most complete of the set.
            _ if force => {}
            _ if self
                .store
                .log_store()
                .epochs()
                .is_some_and(|epoch_state| !epoch_state.intact) =>
            {
                return Err(Refusal::error(
                    "a power cut or damage may have taken the end of this slave's log, and it has not caught up since. \
                     Start the master, or elect another member; or use --force and lose those messages",
                ));
            }
            _ => self.refuse_if_peer_is_ahead().await?,
        }
        Ok(handed_over)
    }

    /// Returns a time later than that of every known promotion, even if another broker's clock was ahead. If two
    /// brokers claim to be master, the one with the later time wins.
    fn promotion_timestamp(&self) -> i64 {
        let now = self.clock.now_ms();
        let epoch_state = self.store.log_store().epochs();
        let time = epoch_state.map_or(now, |epoch_state| epoch_state.promotion_time(now));
        let assigned = self.role.files.assigned();
        assigned.map_or(time, |assigned| {
            time.max(assigned.elected_at_ms.saturating_add(1))
        })
    }

    async fn fetch_peer_state(&self, address: &str) -> Option<PeerState> {
        let table = self
            .peers
            .runtime_info(Target::new(address, PEER_TIMEOUT))
            .await
            .ok()?;
        Some(PeerState {
            epoch: table
                .get("commitLogEpoch")
                .and_then(|epoch| epoch.parse().ok())
                .unwrap_or(0),
            log_end: table.get("commitLogMaxOffset")?.parse().ok()?,
            // RocketMQ 4.9.8 does not report this field; assume that such a broker is the master.
            is_master: table
                .get("brokerActive")
                .is_none_or(|active| active == "true"),
        })
    }

    async fn take_over_from(
        self: &Arc<Self>,
        master: &str,
        local_id: i64,
        elected_at_ms: i64,
    ) -> Result<(), String> {
        // Without the master's replication address, this slave cannot catch up.
        if self.master.places().is_none() {
            return Err(NO_MASTER.to_owned());
        }
        let send_step = async |step: &str| {
            self.send_handover_step(master, step, local_id, elected_at_ms)
                .await
        };
        let master_log_end = send_step("pause")
            .await
            .map_err(|error| error.to_string())?;
        let started = Instant::now();
        // Wait until this log is as long as the master's, and replication has no error: a diverged log may be just as
        // long.
        while self.log.end() < master_log_end || self.master.trouble().is_some() {
            if started.elapsed() >= CATCH_UP_TIMEOUT {
                // If this request is lost, the master resumes when its pause expires.
                let _ = send_step("resume").await;
                return Err(self.master.trouble().unwrap_or_else(|| {
                    format!(
                        "this slave lacks {} bytes of its log, and did not get them within {CATCH_UP_TIMEOUT:?}",
                        master_log_end - self.log.end()
                    )
                }));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        // Without a journal, the log has no consumer offsets. Copy the master's latest ones, so that groups do not get
        // messages twice.
        if !self.master.writes_journal()
            && let Err(error) = self.copy_tables_once().await
        {
            let _ = send_step("resume").await;
            return Err(error);
        }
        loop {
            match send_step("stepDown").await {
                Ok(_) => return Ok(()),
                Err(HandOverError::Refused(why)) => return Err(why),
                // The master may have stepped down and be restarting.
                Err(HandOverError::Call(error)) if started.elapsed() >= RESTART_TIMEOUT => {
                    return Err(format!(
                        "it does not say whether it has become a slave: {error}"
                    ));
                }
                Err(HandOverError::Call(_)) => tokio::time::sleep(RETRY_BACKOFF).await,
            }
        }
    }

    /// `HandOverRequest` lists the steps. `broker_id` is the id that the old master gets as a slave. Returns the end of
    /// the old master's log.
    pub(super) async fn send_handover_step(
        &self,
        master: &str,
        step: &str,
        broker_id: i64,
        elected_at_ms: i64,
    ) -> Result<i64, HandOverError> {
        let header = HandOverRequest {
            step,
            broker_name: &self.identity.name,
            broker_id,
            master_addr: &self.identity.address,
            ha_server_addr: &self.identity.ha_address,
            elected: elected_at_ms,
        };
        let answer = self
            .peers
            .hand_over(Target::new(master, PEER_TIMEOUT), &header)
            .await;
        answer.map_err(|error| match error {
            PeerError::Call(error) => HandOverError::Call(error),
            PeerError::Refused {
                code: response::REQUEST_CODE_NOT_SUPPORTED,
                ..
            } => HandOverError::Refused(
                "it is no mini-MQ broker, or an old one, and does not know how".to_owned(),
            ),
            PeerError::Refused { remark, .. } => HandOverError::Refused(remark),
        })
    }

    pub(super) async fn other_members(&self) -> BTreeMap<i64, String> {
        let mut others = members_of_set(&*self.peers, &self.config.to_arc()).await;
        others.retain(|_, address| *address != self.identity.address_in_routes(&self.config.get()));
        others
    }

    /// Called when a master starts. Returns the broker that has replaced it, if the name servers know one. In that case
    /// sends are refused until `wait_for_demotion` returns.
    pub(crate) async fn pause_if_replaced(self: &Arc<Self>) -> Option<String> {
        if self.config.get().is_slave() {
            return None;
        }
        let other = self.other_members().await.remove(&MASTER_ID)?;
        self.fetch_peer_state(&other)
            .await
            .filter(|other| other.is_master)?;
        let pause = Event::Pause {
            time: FOLLOW_REQUEST_TIMEOUT,
            successor_address: other.clone(),
        };
        self.change_role(pause).await.ok().map(|()| other)
    }

    /// Waits until the master at `other` has asked this broker to become its slave, or the pause of sends expires. Only
    /// a master that was promoted by command sends that request. Without it, this broker stays master and reports
    /// `other` as a duplicate.
    pub(crate) async fn wait_for_demotion(&self, other: &str) {
        let phase = || self.role.machine.lock().phase();
        while matches!(phase(), Phase::Paused { .. }) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if phase() == Phase::Leading {
            *self.role.duplicate_master.lock() = Some(other.to_owned());
            tracing::error!("{}", duplicate_master_message(other));
        }
        self.role.wait_for_transition().await;
    }

    /// Fails if another member has more of the log: without a handover, the most complete slave has to become master.
    async fn refuse_if_peer_is_ahead(&self) -> Result<(), Refusal> {
        for address in self.other_members().await.values() {
            let Some(other) = self.fetch_peer_state(address).await else {
                continue;
            };
            let end = self.store.log().max_offset();
            let epoch_state = self.store.log_store().epochs();
            let epoch = epoch_state.map_or(0, |epoch_state| epoch_state.last_epoch(end));
            // If either epoch is unknown (0), as with RocketMQ's broker, compare only the lengths.
            let is_ahead = match other.epoch.min(epoch) {
                0 => other.log_end > end.get(),
                _ => (other.epoch, other.log_end) > (epoch, end.get()),
            };
            if is_ahead {
                return Err(Refusal::error(format!(
                    "the broker at {address} has the log up to {} (epoch {}), this one only up to {end} (epoch \
                     {epoch}): elect that one, or use --force and lose what is missing here",
                    other.log_end, other.epoch
                )));
            }
        }
        Ok(())
    }

    /// Tells the old master to become a slave. Retries until it answers or this broker stops.
    pub(crate) async fn notify_replaced_master(self: Arc<Self>) {
        let Some(assigned) = self.role.files.assigned() else {
            return;
        };
        let Some(ReplacedMaster { address, id }) = assigned.replaced.clone() else {
            return;
        };
        let mut logged_refusal = None;
        loop {
            if self.role.files.assigned().as_ref() != Some(&assigned) {
                // Another broker has replaced this master meanwhile.
                return;
            }
            match self
                .send_handover_step(&address, "follow", id, assigned.elected_at_ms)
                .await
            {
                Ok(_) => break,
                Err(HandOverError::Refused(why)) if logged_refusal.as_ref() != Some(&why) => {
                    tracing::error!(
                        "the broker at {address} was master before this one, and does not follow it: {why}. Stop it, \
                         or there are two masters"
                    );
                    logged_refusal = Some(why);
                }
                Err(_) => {}
            }
            tokio::select! {
                biased;
                () = self.stopping.cancelled() => return,
                () = tokio::time::sleep(RETRY_BACKOFF) => {}
            }
        }
        tracing::info!("the broker at {address}, master before this one, follows it now");
        // Register again, because the old master may have overwritten this broker's entry at the name servers.
        self.registration.changed();
        if let Err(error) = self
            .role
            .files
            .clear_replaced_master(assigned.elected_at_ms)
        {
            tracing::warn!(%error, "it will be told once more");
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum HandOverError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{0}")]
    Refused(String),
}
