//! Promotes a slave with a configured role to master (`mqadmin electMaster`).
//!
//! A reachable master hands over: it pauses sends, the slave catches up, the master steps down, and then the slave
//! accepts messages. So there are never two masters, and no message is lost. An unreachable master is notified when it
//! returns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::code::response;
use minimq_protocol::header::HandOverRequest;
use minimq_remoting::CallError;
use tokio::time::Instant;

use crate::base::{PeerError, Peers, Refusal, Scope, SetLookup, Target};
use crate::config::{BrokerConfig, BrokerRole};

use super::Replication;
use super::master::NO_MASTER;
use super::role::{Event, Phase};
use super::role_files::{AssignedRole, Replaced};
use super::transition::rival_text;

/// How long another broker may take for an answer.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a request to a name server. It is short, because it delays the start and the others have the same routes.
const NAME_SERVER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a master waits for its slave to catch up.
pub(crate) const CATCH_UP: Duration = Duration::from_secs(5);
/// How long the old master may be unreachable after it was told to step down. Up to 0.1.1 it restarts then.
const RESTART: Duration = Duration::from_secs(15);
/// Pause between attempts to notify an unreachable old master.
const RETRY: Duration = Duration::from_secs(1);
/// How long a master that starts waits to be told of another one.
const GIVE_WAY: Duration = Duration::from_secs(5);

/// A new master.
pub(crate) struct Elected {
    pub(crate) role: BrokerRole,
    pub(crate) log_end: i64,
    pub(crate) old_master: Option<String>,
    pub(crate) handed_over: bool,
}

/// The addresses of the members of this set that name servers know, by `brokerId`.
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
    let sets = lookup.known_anywhere().await;
    sets.into_values()
        .flat_map(|set| set.broker_addrs)
        .collect()
}

/// The state that another broker of the set reports.
struct Other {
    /// The newest epoch in its log.
    epoch: i64,
    log_end: i64,
    is_master: bool,
}

impl Replication {
    pub(crate) async fn become_master(self: &Arc<Self>, force: bool) -> Result<Elected, Refusal> {
        if self.role.is_elected() {
            return Err(Refusal::error(
                "the name servers elect the master of this broker's set (enableControllerMode): ask them, with `mqadmin broker elect \
                 BROKERNAME`",
            ));
        }
        let Ok(_one_at_a_time) = self.role.promoting.try_lock() else {
            return Err(Refusal::error(
                "this broker's role is being changed right now; see `mqadmin cluster list`, and try again if need be",
            ));
        };
        let own_role = self.config.get().store.broker_role;
        if own_role != BrokerRole::Slave {
            return Ok(Elected {
                role: own_role,
                log_end: self.log.end(),
                old_master: None,
                handed_over: false,
            });
        }
        self.log.refuse_while_damaged()?;
        if let Some(reason) = self.why_no_successor() {
            return Err(Refusal::error(reason));
        }
        if !force && let Some(reason) = self.why_no_users() {
            return Err(Refusal::error(format!(
                "{reason}. Elect another member, or use --force and lose the users"
            )));
        }
        let elected = self.election_time();
        let own_id = self.config.get().broker.broker_id;
        let master = self.master.places().map(|places| places.clients);
        let master = master.or_else(|| self.role.files.last_master());
        if master.is_none() && !force {
            return Err(Refusal::error(format!(
                "{NO_MASTER}, so it may lack messages and cannot tell that master to follow. Start the master; or, if it will not \
                 come back, use --force"
            )));
        }
        let master = master
            .filter(|address| *address != self.identity.address_in_routes(&self.config.get()));
        let mut handed_over = false;
        match &master {
            Some(address) if self.ask(address).await.is_some_and(|other| other.is_master) => {
                match self.take_over_from(address, own_id, elected).await {
                    Ok(()) => handed_over = true,
                    Err(why) if force => {
                        tracing::warn!("the master at {address} does not hand over: {why}");
                    }
                    Err(why) => {
                        return Err(Refusal::error(format!(
                            "the master at {address} is there and does not hand over: {why}. Stop that one first; or, if it \
                             cannot be stopped, use --force: what it takes until it hears of its new master is put aside there"
                        )));
                    }
                }
            }
            _ if force => {}
            _ if self
                .store
                .log_store()
                .epochs()
                .is_some_and(|own| !own.intact) =>
            {
                return Err(Refusal::error(
                    "a power cut or damage may have taken the end of this slave's log, and it has not caught up since. Start the \
                     master, or elect another member; or use --force and lose those messages",
                ));
            }
            _ => self.refuse_if_another_has_more().await?,
        }
        let role = self.role.files.own_kind();
        let replaced = master.clone().filter(|_| !handed_over);
        let assigned = AssignedRole {
            elected,
            role,
            id: 0,
            master: None,
            replaced: replaced.map(|address| Replaced {
                address,
                id: own_id,
            }),
        };
        self.change_role(Event::Promote {
            role: assigned,
            is_clean: handed_over,
        })
        .await?;
        let log_end = self.slaves.end_at_start();
        Ok(Elected {
            role,
            log_end,
            old_master: master,
            handed_over,
        })
    }

    /// The timestamp of a new election. Of two masters the later one wins, so this is later than all known elections,
    /// even if another broker's clock was ahead.
    fn election_time(&self) -> i64 {
        let now = self.clock.now_ms();
        let part = self.store.log_store().epochs();
        let time = part.map_or(now, |part| part.promotion_time(now));
        let assigned = self.role.files.assigned();
        assigned.map_or(time, |assigned| {
            time.max(assigned.elected.saturating_add(1))
        })
    }

    /// Requests the state of the broker at `address`; `None` if there is no valid answer.
    async fn ask(&self, address: &str) -> Option<Other> {
        let table = self
            .peers
            .runtime_info(Target::new(address, TIMEOUT))
            .await
            .ok()?;
        Some(Other {
            epoch: table
                .get("commitLogEpoch")
                .and_then(|epoch| epoch.parse().ok())
                .unwrap_or(0),
            log_end: table.get("commitLogMaxOffset")?.parse().ok()?,
            // RocketMQ 4.9.8 does not report this field; assume that it is the master.
            is_master: table.get("brokerActive").is_none_or(|is| is == "true"),
        })
    }

    /// Pauses sends on the master, catches up with it, and tells it to step down.
    async fn take_over_from(
        self: &Arc<Self>,
        master: &str,
        own_id: i64,
        elected: i64,
    ) -> Result<(), String> {
        if self.master.places().is_none() {
            return Err(NO_MASTER.to_owned());
        }
        let call = async |step: &str| self.hand_over(master, step, own_id, elected).await;
        let end = call("pause").await.map_err(|error| error.to_string())?;
        let begun = Instant::now();
        // The length alone is not enough: a diverged log may be just as long.
        while self.log.end() < end || self.master.trouble().is_some() {
            if begun.elapsed() >= CATCH_UP {
                // If this request is lost, the master resumes when its pause expires.
                let _ = call("resume").await;
                return Err(self.master.trouble().unwrap_or_else(|| {
                    format!(
                        "this slave lacks {} bytes of its log, and did not get them within {CATCH_UP:?}",
                        end - self.log.end()
                    )
                }));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        // Copy the latest consumer offsets, so that groups do not get messages twice.
        if !self.master.writes_journal()
            && let Err(error) = self.copy_tables_once().await
        {
            let _ = call("resume").await;
            return Err(error);
        }
        loop {
            match call("stepDown").await {
                Ok(_) => return Ok(()),
                Err(NoHandOver::Refused(why)) => return Err(why),
                // The master may have stepped down and be restarting.
                Err(NoHandOver::Call(error)) if begun.elapsed() >= RESTART => {
                    return Err(format!(
                        "it does not say whether it has become a slave: {error}"
                    ));
                }
                Err(NoHandOver::Call(_)) => tokio::time::sleep(RETRY).await,
            }
        }
    }

    /// Sends one step of the handover to the old master. Returns the end of its log.
    pub(super) async fn hand_over(
        &self,
        master: &str,
        step: &str,
        broker_id: i64,
        elected: i64,
    ) -> Result<i64, NoHandOver> {
        let header = HandOverRequest {
            step,
            broker_name: &self.identity.name,
            broker_id,
            master_addr: &self.identity.address,
            ha_server_addr: &self.identity.ha_address,
            elected,
        };
        let answer = self
            .peers
            .hand_over(Target::new(master, TIMEOUT), &header)
            .await;
        answer.map_err(|error| match error {
            PeerError::Call(error) => NoHandOver::Call(error),
            PeerError::Refused {
                code: response::REQUEST_CODE_NOT_SUPPORTED,
                ..
            } => NoHandOver::Refused(
                "it is no mini-MQ broker, or an old one, and does not know how".to_owned(),
            ),
            PeerError::Refused { remark, .. } => NoHandOver::Refused(remark),
        })
    }

    /// The other brokers of this name that name servers know, by `brokerId`.
    async fn others(&self) -> BTreeMap<i64, String> {
        let mut others = members_of_set(&*self.peers, &self.config.to_arc()).await;
        others.retain(|_, address| *address != self.identity.address_in_routes(&self.config.get()));
        others
    }

    /// Called when a master starts. Returns the broker that has replaced it, if the name servers know one. In that case
    /// sends are refused until [`Replication::give_way`] returns.
    pub(crate) async fn other_master(self: &Arc<Self>) -> Option<String> {
        if self.config.get().is_slave() {
            return None;
        }
        let other = self.others().await.remove(&0)?;
        self.ask(&other).await.filter(|other| other.is_master)?;
        let pause = Event::Pause {
            time: GIVE_WAY,
            for_master: other.clone(),
        };
        self.change_role(pause).await.ok().map(|()| other)
    }

    /// Waits until the other master has told this one to follow it. One that was not elected by command never does.
    pub(crate) async fn give_way(&self, other: &str) {
        let phase = || self.role.machine.lock().phase();
        while matches!(phase(), Phase::Paused { .. }) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if phase() == Phase::Leading {
            *self.role.rival.lock() = Some(other.to_owned());
            tracing::error!("{}", rival_text(other));
        }
        self.role.settled().await;
    }

    /// Without a master the slave with the most messages has to take its place.
    async fn refuse_if_another_has_more(&self) -> Result<(), Refusal> {
        for address in self.others().await.values() {
            let Some(other) = self.ask(address).await else {
                continue;
            };
            let end = self.store.log().max_offset();
            let part = self.store.log_store().epochs();
            let epoch = part.map_or(0, |part| part.last_epoch(end));
            // An older version does not tell its epoch.
            let has_more = match other.epoch.min(epoch) {
                0 => other.log_end > end.get(),
                _ => (other.epoch, other.log_end) > (epoch, end.get()),
            };
            if has_more {
                return Err(Refusal::error(format!(
                    "the broker at {address} has the log up to {} (epoch {}), this one only up to {end} (epoch {epoch}): elect \
                     that one, or use --force and lose what is missing here",
                    other.log_end, other.epoch
                )));
            }
        }
        Ok(())
    }

    /// Tells the old master to become a slave. Retries until it answers or this broker stops.
    pub(crate) async fn tell_replaced_master(self: Arc<Self>) {
        let Some(assigned) = self.role.files.assigned() else {
            return;
        };
        let Some(Replaced { address, id }) = assigned.replaced.clone() else {
            return;
        };
        let mut told = None;
        loop {
            if self.role.files.assigned().as_ref() != Some(&assigned) {
                // Another broker has taken the place of this one meanwhile.
                return;
            }
            match self
                .hand_over(&address, "follow", id, assigned.elected)
                .await
            {
                Ok(_) => break,
                Err(NoHandOver::Refused(why)) if told.as_ref() != Some(&why) => {
                    tracing::error!(
                        "the broker at {address} was master before this one, and does not follow it: {why}. Stop it, or there are \
                         two masters"
                    );
                    told = Some(why);
                }
                Err(_) => {}
            }
            tokio::select! {
                biased;
                () = self.stopping.cancelled() => return,
                () = tokio::time::sleep(RETRY) => {}
            }
        }
        tracing::info!("the broker at {address}, master before this one, follows it now");
        // The old master may have registered as master meanwhile.
        self.registration.changed();
        if let Err(error) = self.role.files.replaced_follows(assigned.elected) {
            tracing::warn!(%error, "it will be told once more");
        }
    }
}

/// Why a step of the handover failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoHandOver {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{0}")]
    Refused(String),
}
