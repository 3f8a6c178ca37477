//! Forms the Raft group from `controllerDLegerPeers`, once all peers are reachable and have the same list. This
//! prevents two separate groups, and a second vote by a name server that lost its store.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use openraft::{ChangeMembers, Raft, RaftMetrics};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::answers::{Refusal, refuse};
use super::log::Content;
use super::network::Hello;
use super::payload::AnyCommand;
use super::peers::ServerId;
use super::state::{Change, Command};
use super::storage::Storage;
use super::{Consensus, Server, Types, timing};

/// Interval at which the leader commits changes and each name server checks the membership.
pub(super) const ROUND: Duration = Duration::from_millis(500);
/// A report begins the next round early, but each round looks at all sets.
const SHORTEST_ROUND: Duration = Duration::from_millis(25);
/// Timeout for committing one change.
pub(super) const CHANGE_TIME: Duration = Duration::from_secs(5);
/// Time for a new name server to copy the log.
const JOIN_TIME: Duration = Duration::from_secs(30);

type Metrics = RaftMetrics<u64, Server>;

/// Logs a new error once it has lasted two rounds, since peers may start a moment later.
#[derive(Default)]
struct Told {
    last: Option<String>,
    told: Option<String>,
}

impl Told {
    fn tell(&mut self, trouble: Option<String>) {
        if trouble.is_none() || trouble == self.last && trouble != self.told {
            if let Some(trouble) = &trouble {
                tracing::warn!("name servers do not agree yet: {trouble}");
            }
            self.told.clone_from(&trouble);
        }
        self.last = trouble;
    }
}

impl Consensus {
    /// Runs this member of the group until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            reason = self.take_part() => {
                let failure = format!(
                    "this name server cannot take part in elections until it is started again; check its controllerStorePath: {reason}"
                );
                tracing::error!("{failure}");
                self.failure.send_replace(Some(failure));
            }
            () = self.watch_sets() => {}
            never = self.watch_orders() => match never {},
        }
    }

    /// Returns the reason if Raft ends.
    async fn take_part(&self) -> String {
        let mut told = Told::default();
        while let Err(trouble) = self.check_alone().await {
            told.tell(Some(trouble));
            tokio::time::sleep(ROUND).await;
        }
        let started = Raft::new(
            self.id.0,
            Arc::new(timing()),
            self.network.clone(),
            Storage {
                log: self.log.clone(),
                awaits_snapshots: true,
            },
            self.machine.clone(),
        );
        let raft = match started.await {
            Ok(raft) => self.raft.get_or_init(|| raft),
            Err(error) => return error.to_string(),
        };
        tokio::select! {
            reason = self.make_rounds(raft) => reason,
            never = self.keep_membership(raft, told) => match never {},
            never = self.limit_log_size(raft) => match never {},
            never = self.campaign(raft) => match never {},
        }
    }

    /// Runs beside the rounds, because masters must be elected while a new name server copies the log.
    async fn keep_membership(&self, raft: &Raft<Types>, mut told: Told) -> Infallible {
        loop {
            let now = raft.metrics().borrow().clone();
            told.tell(self.form(raft, &now).await.err());
            tokio::time::sleep(ROUND).await;
        }
    }

    async fn make_rounds(&self, raft: &Raft<Types>) -> String {
        let (mut metrics, mut leader) = (raft.metrics(), None);
        loop {
            let now = metrics.borrow_and_update().clone();
            if let Err(error) = &now.running_state {
                return error.to_string();
            }
            if now.current_leader != leader {
                leader = now.current_leader;
                match leader.map(ServerId) {
                    Some(id) => tracing::info!("{id} leads the name servers"),
                    None => tracing::warn!("no name server leads the others"),
                }
            }
            if leader == Some(self.id.0) {
                self.write_news(raft).await;
            } else {
                let (now, mut brokers) = (self.now_ms(), self.brokers.lock());
                self.machine.read(|sets| brokers.learn(sets, now));
            }
            tokio::time::sleep(SHORTEST_ROUND).await;
            let _ = timeout(ROUND, self.has_report.notified()).await;
        }
    }

    /// Another process with the same id would vote too.
    async fn check_alone(&self) -> Result<(), String> {
        let (id, addr) = (self.id, self.peers.addr(self.id).unwrap_or_default());
        match self.network.hello(id).await {
            Ok(hello) if hello.run == self.run => Ok(()),
            Ok(_) => Err(format!(
                "another name server answers at {addr}, which controllerDLegerPeers gives for {id}, this one; correct the address, or controllerDLegerSelfId of one of them"
            )),
            Err(super::network::Trouble::Refused(reason)) => Err(format!("{addr}: {reason}")),
            // Some machines cannot reach themselves by the address that others use.
            Err(error) => {
                tracing::warn!(
                    "this name server does not reach itself at {addr}, which controllerDLegerPeers gives for {id}: {error}"
                );
                Ok(())
            }
        }
    }

    /// Makes the group's membership match the peer list. An error says what prevents that.
    async fn form(&self, raft: &Raft<Types>, now: &Metrics) -> Result<(), String> {
        let voters: BTreeSet<u64> = now.membership_config.membership().voter_ids().collect();
        let wanted: BTreeSet<u64> = self.peers.ids().map(|id| id.0).collect();
        let leads = now.current_leader == Some(self.id.0);
        // A change has two steps. A leader that was lost after the first has left the old and the new voters.
        let is_joint = now.membership_config.membership().get_joint_config().len() > 1;
        if voters == wanted && !is_joint || !voters.is_empty() && !leads {
            return Ok(());
        }
        let hellos = self.ask_all().await?;
        let servers = hellos.iter().map(|(id, hello)| (*id, hello.server.clone()));
        let servers: BTreeMap<u64, Server> = servers.collect();
        if !voters.is_empty() {
            return self.change(raft, now, &hellos, servers).await;
        }
        let known = hellos.values().filter_map(|hello| hello.members.as_ref());
        let Some(members) = known.clone().find(|members| !members.is_empty()) else {
            // All peers are new, so one of them initialises the group.
            if wanted.first() == Some(&self.id.0) {
                let begun = raft.initialize(servers).await;
                begun.map_err(|error| error.to_string())?;
                tracing::info!("the name servers {} agree from now on", self.peers);
            }
            return Ok(());
        };
        match members.get(&self.id.0) {
            Some(server) if *server != self.own => {
                let next = members
                    .keys()
                    .chain(&wanted)
                    .max()
                    .map_or(0, |last| last + 1);
                Err(format!(
                    "{} had another store, and without it could vote twice. Start this name server with an id that none had, as n{next}: in its controllerDLegerSelfId, and in controllerDLegerPeers of all",
                    self.id
                ))
            }
            // The leader will add this name server.
            _ => Ok(()),
        }
    }

    /// Asks all name servers of the list, this one too.
    async fn ask_all(&self) -> Result<BTreeMap<u64, Hello>, String> {
        let mut hellos = BTreeMap::new();
        for (id, addr) in self.peers.iter() {
            let hello = self
                .network
                .hello(id)
                .await
                .map_err(|trouble| match trouble {
                    super::network::Trouble::Call(_) => format!("{id} does not answer at {addr}"),
                    trouble => format!("{id} at {addr}: {trouble}"),
                })?;
            let own = self.peers.to_string();
            if hello.peers != own {
                return Err(format!(
                    "controllerDLegerPeers is {} at {id}, and {own} here; make it the same everywhere",
                    hello.peers
                ));
            }
            if hello.members.is_none() {
                return Err(format!("{id} is starting"));
            }
            hellos.insert(id.0, hello);
        }
        Ok(hellos)
    }

    /// On the leader: changes the membership to match the peer list.
    async fn change(
        &self,
        raft: &Raft<Types>,
        now: &Metrics,
        hellos: &BTreeMap<u64, Hello>,
        servers: BTreeMap<u64, Server>,
    ) -> Result<(), String> {
        let members = now.membership_config.membership();
        // No catalog may begin between this check and the admission.
        let paused = self.catalog_server.pause_changes().await;
        if self.log.read(Content::has_catalog) {
            for (id, hello) in hellos {
                let checked =
                    hello.check_keeps_catalogs(ServerId(*id), self.catalog_server.checks_access);
                checked.map_err(|refusal| refusal.remark)?;
            }
        }
        for (id, server) in &servers {
            if members.get_node(id) == Some(server) {
                continue;
            }
            let elsewhere = hellos.get(id).and_then(|hello| hello.members.as_ref());
            if members.get_node(id).is_some() || elsewhere.is_some_and(|all| !all.is_empty()) {
                return Err(format!(
                    "{} took part with another store, or in another group; start it with an id that none had, and an empty controllerStorePath",
                    ServerId(*id)
                ));
            }
            let joined = timeout(JOIN_TIME, raft.add_learner(*id, server.clone(), false)).await;
            joined
                .map_err(|late| late.to_string())?
                .map_err(|error| error.to_string())?;
        }
        drop(paused);
        for id in servers
            .keys()
            .filter(|id| !members.voter_ids().any(|voter| voter == **id))
        {
            self.wait_for_copy(raft, *id).await?;
        }
        let voters = ChangeMembers::ReplaceAllVoters(servers.into_keys().collect());
        let changed = timeout(JOIN_TIME, raft.change_membership(voters, false)).await;
        changed
            .map_err(|late| late.to_string())?
            .map_err(|error| error.to_string())?;
        tracing::info!("the name servers {} agree from now on", self.peers);
        Ok(())
    }

    /// A voter that lacks the log would hold up all commits. To openraft, a short log is copied at once, whatever its size.
    async fn wait_for_copy(&self, raft: &Raft<Types>, learner: u64) -> Result<(), String> {
        let last = self.log.read(Content::last);
        let has_log = |now: &Metrics| {
            // Without the lead there is nothing to wait for, and the next step fails.
            now.replication
                .as_ref()
                .is_none_or(|copied| copied.get(&learner) >= Some(&last))
        };
        let copied = raft
            .wait(Some(JOIN_TIME))
            .metrics(has_log, "a learner")
            .await;
        copied
            .map(drop)
            .map_err(|_| format!("{} has not copied the log yet", ServerId(learner)))
    }

    fn news(&self) -> Vec<Command> {
        let (now, mut brokers) = (self.now_ms(), self.brokers.lock());
        self.machine
            .read(|sets| brokers.news(sets, now, 0, self.unclean))
    }

    /// The leader makes one change.
    pub(super) async fn write(&self, command: Command) -> Result<(), Refusal> {
        let Some(raft) = self.raft.get() else {
            return refuse("this name server is starting");
        };
        let text = describe(&command);
        let written = timeout(CHANGE_TIME, raft.client_write(AnyCommand::Set(command))).await??;
        written.data?;
        tracing::info!("{text}");
        Ok(())
    }

    /// On the leader: commits the changes that follow from the brokers' reports.
    async fn write_news(&self, raft: &Raft<Types>) {
        for command in self.news() {
            let text = describe(&command);
            match timeout(CHANGE_TIME, raft.client_write(AnyCommand::Set(command))).await {
                Ok(Ok(written)) => match written.data {
                    Ok(()) => tracing::info!("{text}"),
                    // The next round sees the state that made it void.
                    Err(void) => tracing::debug!("{text}: {void}"),
                },
                // This name server lost the leadership or the quorum.
                Ok(Err(_)) | Err(_) => return,
            }
        }
    }
}

fn describe(command: &Command) -> String {
    let set = &command.set;
    match &command.change {
        Change::Member { id, member } if member.is_removed() => {
            format!("broker {set} with brokerId={id} is removed")
        }
        Change::Member { id, member } => {
            format!("broker {set} with brokerId={id} is at {}", member.addr)
        }
        Change::InSync { in_sync } => format!("in sync of {set}: {in_sync:?}"),
        Change::Elect {
            epoch,
            master,
            in_sync,
        } => {
            format!("master of {set} in epoch {epoch} is {master}, in sync: {in_sync:?}")
        }
    }
}
