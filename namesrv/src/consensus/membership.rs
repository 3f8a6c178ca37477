//! Runs this name server as a member of the Raft group: bootstrap, membership changes, and the loop in which the leader
//! elects masters.
//!
//! The group is bootstrapped from the setting `controllerDLegerPeers` only once all peers are reachable and have the
//! same list, which prevents two separate groups. Afterwards the leader keeps the voters in line with that list.
//!
//! A name server that has lost its log returns as a new incarnation:
//!
//! 1. `check_slot` finds that the leader lists another member in this name server's slot, and `rejoin_reason` is set.
//! 2. `renew_when_needed` begins an empty log under a new Raft id, and `run` ends.
//! 3. Once the new incarnation runs, the leader sees its id in a `Hello`. `change_voters` adds it as a learner, waits
//!    until it has copied the log, and makes it a voter in place of the old id.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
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
use super::{Consensus, Ending, ServerIdentity, Types, raft_config};

/// Interval at which the leader commits changes and each name server checks the membership.
pub(super) const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// A broker's heartbeat starts the next round early. Rounds are still at least this far apart, because each checks all
/// broker sets.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(25);
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

type Metrics = RaftMetrics<u64, ServerIdentity>;

/// Logs a membership problem once, and only after it has lasted two rounds, because the cause may be a peer that starts
/// a moment later.
#[derive(Default)]
struct ProblemLogger {
    last: Option<String>,
    logged: Option<String>,
}

impl ProblemLogger {
    fn record(&mut self, problem: Option<String>) {
        let is_due = problem == self.last && problem != self.logged;
        if problem.is_none() || is_due {
            if let Some(problem) = &problem {
                tracing::warn!("name servers do not agree yet: {problem}");
            }
            self.logged.clone_from(&problem);
        }
        self.last = problem;
    }
}

impl Consensus {
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let ending = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            ending = self.renew_when_needed() => ending,
            ending = self.wait_until_superseded() => ending,
            reason = self.run_raft() => Ending::storage_failure(reason),
            // These two futures never end.
            () = self.watch_sets() => return,
            never = self.watch_orders() => match never {},
        };
        match &ending {
            Ending::Failed(message) => tracing::error!("{message}"),
            Ending::Renewed(message) => tracing::warn!("{message}"),
        }
        self.ending.send_replace(Some(ending));
    }

    /// Whether this name server is a voter, and no change of the voters is under way.
    pub(crate) fn is_voter(&self) -> bool {
        let membership = self.state_machine.membership();
        let members = membership.membership();
        members.get_joint_config().len() == 1 && members.voter_ids().any(|id| id == self.raft_id)
    }

    pub(crate) fn membership_problem(&self) -> Option<String> {
        self.membership_problem.lock().clone()
    }

    /// Starts Raft and runs this member's loops. Returns only if Raft fails to start or stops, and gives the reason.
    async fn run_raft(&self) -> String {
        let mut logger = ProblemLogger::default();
        while let Err(problem) = self.check_id_is_unique().await {
            logger.record(Some(problem));
            tokio::time::sleep(ROUND_INTERVAL).await;
        }
        // Raft assumes that everything read from the log file is durable. That is certain only after the file has been
        // rewritten at startup. If a full disk has postponed that rewrite, force it now with an empty write and fsync.
        if self.disk_full_problem().is_some()
            && let Err(error) = self.log.write_in_thread(Vec::new(), true).await
        {
            return error.to_string();
        }
        let started = Raft::new(
            self.raft_id,
            Arc::new(raft_config()),
            self.network.clone(),
            Storage {
                log: self.log.clone(),
                awaits_snapshots: true,
                forgets_victory_of: (self.peers.ids().count() > 1).then_some(self.raft_id),
            },
            self.state_machine.clone(),
        );
        let raft = match started.await {
            Ok(raft) => raft,
            Err(error) => return error.to_string(),
        };
        // Wait for Raft's task to answer a request. Until it has run, its metrics list no members, as if the log were
        // empty.
        if let Err(error) = raft.with_raft_state(|_| ()).await {
            return error.to_string();
        }
        let raft = self.raft.get_or_init(|| raft);
        tokio::select! {
            biased;
            reason = self.run_rounds(raft) => reason,
            never = self.maintain_membership(raft, logger) => match never {},
            never = self.limit_log_size(raft) => match never {},
            never = self.campaign(raft) => match never {},
        }
    }

    /// Keeps the group's members in line with the peer list. This loop is separate from `run_rounds`, because masters
    /// must be elected even while a new name server copies the log.
    async fn maintain_membership(
        &self,
        raft: &Raft<Types>,
        mut logger: ProblemLogger,
    ) -> Infallible {
        loop {
            let metrics = raft.metrics().borrow().clone();
            let problem = self.reconcile_membership(raft, &metrics).await.err();
            self.membership_problem.lock().clone_from(&problem);
            logger.record(problem);
            tokio::time::sleep(ROUND_INTERVAL).await;
        }
    }

    /// In each round the leader commits the changes that the brokers' heartbeats call for. Followers only record when
    /// they first saw each set's epoch, in case they become leader. Returns the reason if Raft stops.
    async fn run_rounds(&self, raft: &Raft<Types>) -> String {
        let (mut metrics, mut leader) = (raft.metrics(), None);
        loop {
            let current = metrics.borrow_and_update().clone();
            if let Err(error) = &current.running_state {
                return error.to_string();
            }
            if current.current_leader != leader {
                leader = current.current_leader;
                match leader.map(ServerId::from_raft_id) {
                    Some(id) => tracing::info!("{id} leads the name servers"),
                    None => tracing::warn!("no name server leads the others"),
                }
            }
            if leader == Some(self.raft_id) && self.disk_full_problem().is_none() {
                self.commit_pending_commands(raft).await;
            } else {
                let (now_ms, mut brokers) = (self.now_ms(), self.brokers.lock());
                self.state_machine.read(|sets| brokers.learn(sets, now_ms));
            }
            tokio::time::sleep(MIN_ROUND_INTERVAL).await;
            let _ = timeout(ROUND_INTERVAL, self.heartbeat_received.notified()).await;
        }
    }

    /// Fails if another process runs with this name server's id, because both would vote.
    async fn check_id_is_unique(&self) -> Result<(), String> {
        let (id, addr) = (self.id, self.peers.addr(self.id).unwrap_or_default());
        match self.network.hello(id).await {
            Ok(hello) if hello.run == self.run_id => Ok(()),
            Ok(_) => Err(format!(
                "another name server answers at {addr}, which controllerDLegerPeers gives for {id}, this one; correct \
                 the address, or controllerDLegerSelfId of one of them"
            )),
            Err(super::network::PeerCallError::Refused(reason)) => Err(format!("{addr}: {reason}")),
            // Some machines cannot reach themselves by the address that others use.
            Err(error) => {
                tracing::warn!(
                    "this name server does not reach itself at {addr}, which controllerDLegerPeers gives for {id}: \
                     {error}"
                );
                Ok(())
            }
        }
    }

    /// Takes the next step towards a group whose members match the peer list. An error says what prevents that.
    async fn reconcile_membership(
        &self,
        raft: &Raft<Types>,
        metrics: &Metrics,
    ) -> Result<(), String> {
        let membership = &metrics.membership_config;
        if membership.voter_ids().next().is_none() {
            return self.bootstrap_or_join(raft, metrics).await;
        }
        if metrics.current_leader == Some(self.raft_id) {
            return self.reconcile_voters(raft, metrics).await;
        }
        // If no leader has contacted this member, the group may have replaced it. Ask the peers.
        if !self.has_had_leader.load(Ordering::Relaxed)
            && let Ok(hellos) = self.hello_all().await
            && let Some(cause) = self.check_slot(membership, &hellos)
        {
            self.rejoin_reason.send_replace(Some(cause));
        }
        Ok(())
    }

    /// On a name server with an empty log: bootstraps the group if all peers are new, or else waits to be added.
    async fn bootstrap_or_join(&self, raft: &Raft<Types>, metrics: &Metrics) -> Result<(), String> {
        let hellos = self.hello_all().await?;
        let mut groups = hellos.values().filter_map(|hello| hello.members.as_ref());
        let Some(members) = groups.find(|members| !members.is_empty()) else {
            // No peer knows of a group. But a peer whose Raft id is not its slot's number is a new incarnation, so a
            // group did exist and its log is lost. Do not silently start an empty one.
            if let Some((id, _)) = hellos.iter().find(|(id, hello)| hello.member != id.0) {
                return Err(format!(
                    "{id} has given up a damaged or outdated Raft log, and no other name server has a copy. To begin \
                     without it, stop all, remove the Raft log of each (controllerStorePath), and start them again. \
                     Then rebuild a catalog with `mqadmin cluster init`"
                ));
            }
            if self.peers.ids().next() == Some(self.id) {
                let initialized = raft.initialize(members_in(&hellos)).await;
                initialized.map_err(|error| error.to_string())?;
                tracing::info!("the name servers {} agree from now on", self.peers);
            }
            return Ok(());
        };
        // A group exists. If its leader lists another member in this slot, this name server needs a new incarnation.
        if let Some(cause) = self.check_slot(&metrics.membership_config, &hellos) {
            self.rejoin_reason.send_replace(Some(cause));
            return Ok(());
        }
        // The slot may still have its former member, because `check_slot` reports nothing while there is no leader, or
        // if this name server is already a new incarnation.
        let has_predecessor = members
            .iter()
            .any(|(id, server)| ServerId::from_raft_id(*id) == self.id && *server != self.identity);
        if !has_predecessor {
            // The leader will add this name server.
            return Ok(());
        }
        // Only a leader can replace the former member.
        if hellos.values().any(|hello| hello.leads) {
            return Ok(());
        }
        Err(format!(
            "{} has lost its store, and joins when the others have a leader. If half of them or more have lost theirs, \
             stop all, remove the Raft log of each (controllerStorePath), and start them again. For nodes, see \"If \
             two disks are lost\" in docs/reference/nodes.md",
            self.id
        ))
    }

    async fn reconcile_voters(&self, raft: &Raft<Types>, metrics: &Metrics) -> Result<(), String> {
        let members = metrics.membership_config.membership();
        let slots: BTreeSet<ServerId> = members.voter_ids().map(ServerId::from_raft_id).collect();
        // A leader that failed in the middle of a membership change has left a joint configuration.
        let is_joint = members.get_joint_config().len() > 1;
        if is_joint || slots != self.peers.ids().collect() {
            return self
                .change_voters(raft, metrics, &self.hello_all().await?)
                .await;
        }
        // An unresponsive voter may have come back as a new incarnation, so ask the peers for their current Raft ids.
        // An error from `hello_all` is ignored, because a voter that is merely down is already logged.
        if members
            .voter_ids()
            .any(|id| self.network.is_unresponsive(id))
            && let Ok(hellos) = self.hello_all().await
            && members_in(&hellos).into_keys().ne(members.voter_ids())
        {
            return self.change_voters(raft, metrics, &hellos).await;
        }
        Ok(())
    }

    /// Asks all name servers of the list, this one too, for their `Hello`. Fails unless all have started and have the
    /// same list.
    async fn hello_all(&self) -> Result<BTreeMap<ServerId, Hello>, String> {
        let mut hellos = BTreeMap::new();
        for (id, addr) in self.peers.iter() {
            let hello = self
                .network
                .hello(id)
                .await
                .map_err(|problem| match problem {
                    super::network::PeerCallError::Call(_) => {
                        format!("{id} does not answer at {addr}")
                    }
                    problem => format!("{id} at {addr}: {problem}"),
                })?;
            let local_peers = self.peers.to_string();
            if hello.peers != local_peers {
                return Err(format!(
                    "controllerDLegerPeers is {} at {id}, and {local_peers} here; make it the same everywhere",
                    hello.peers
                ));
            }
            if hello.members.is_none() {
                return Err(format!("{id} is starting"));
            }
            hellos.insert(id, hello);
        }
        Ok(hellos)
    }

    async fn change_voters(
        &self,
        raft: &Raft<Types>,
        metrics: &Metrics,
        hellos: &BTreeMap<ServerId, Hello>,
    ) -> Result<(), String> {
        let servers = members_in(hellos);
        let members = metrics.membership_config.membership();
        // If the log has a catalog, every member must be fit to keep it. Pause catalog changes, so that the first
        // catalog cannot be created between this check and adding the members.
        let catalog_pause_guard = self.catalog_server.pause_changes().await;
        if self.log.read(Content::has_catalog) {
            for (id, hello) in hellos {
                let checked =
                    hello.ensure_protects_catalogs(*id, self.catalog_server.checks_access);
                checked.map_err(|refusal| refusal.remark)?;
            }
        }
        // A new server joins as a learner, and must have an empty log.
        for (id, server) in &servers {
            if members.get_node(id) == Some(server) {
                continue;
            }
            let slot = ServerId::from_raft_id(*id);
            let members_known_to_peer = hellos.get(&slot).and_then(|hello| hello.members.as_ref());
            if members_known_to_peer.is_some_and(|all| !all.is_empty()) {
                return Err(format!(
                    "{slot} took part with another store, or in another group; start it with an empty \
                     controllerStorePath"
                ));
            }
            // A server that has lost its log must not reuse its original Raft id, or it could vote twice in a term.
            if *id == slot.0
                && members
                    .nodes()
                    .any(|(other, _)| ServerId::from_raft_id(*other) == slot)
            {
                return Err(format!(
                    "{slot} has lost its store, and has yet to begin a new one"
                ));
            }
            let waits_for_log = false;
            let joined = timeout(
                JOIN_TIMEOUT,
                raft.add_learner(*id, server.clone(), waits_for_log),
            )
            .await;
            joined
                .map_err(|elapsed| elapsed.to_string())?
                .map_err(|error| error.to_string())?;
        }
        drop(catalog_pause_guard);
        for id in servers
            .keys()
            .filter(|id| !members.voter_ids().any(|voter| voter == **id))
        {
            self.wait_for_learner(raft, *id).await?;
        }
        let obsolete_learners: BTreeSet<u64> = members
            .learner_ids()
            .filter(|id| !servers.contains_key(id))
            .collect();
        let removal = (!obsolete_learners.is_empty())
            .then_some(ChangeMembers::RemoveNodes(obsolete_learners));
        for change in removal.into_iter().chain([ChangeMembers::ReplaceAllVoters(
            servers.into_keys().collect(),
        )]) {
            let keeps_removed_as_learners = false;
            let changed = timeout(
                JOIN_TIMEOUT,
                raft.change_membership(change, keeps_removed_as_learners),
            )
            .await;
            changed
                .map_err(|elapsed| elapsed.to_string())?
                .map_err(|error| error.to_string())?;
        }
        tracing::info!("the name servers {} agree from now on", self.peers);
        Ok(())
    }

    /// Waits until a learner has the whole log, because a voter without it would stall commits. openraft's own wait
    /// accepts a lag of some entries, but a few large entries can be many bytes.
    async fn wait_for_learner(&self, raft: &Raft<Types>, learner: u64) -> Result<(), String> {
        let last_log_id = self.log.read(Content::last);
        let has_log = |metrics: &Metrics| {
            // If the leadership is lost, stop waiting: the next step fails anyway.
            metrics
                .replication
                .as_ref()
                .is_none_or(|last_copied| last_copied.get(&learner) >= Some(&last_log_id))
        };
        let copied = raft
            .wait(Some(JOIN_TIMEOUT))
            .metrics(has_log, "a learner")
            .await;
        copied.map(drop).map_err(|_| {
            format!(
                "{} has not copied the log yet",
                ServerId::from_raft_id(learner)
            )
        })
    }

    fn pending_commands(&self) -> Vec<Command> {
        let (now_ms, mut brokers) = (self.now_ms(), self.brokers.lock());
        // `now_ms` counts from this name server's start, which is also when it began to receive heartbeats.
        let listening_since_ms = 0;
        self.state_machine.read(|sets| {
            brokers.news(
                sets,
                now_ms,
                listening_since_ms,
                self.allows_unclean_election,
            )
        })
    }

    pub(super) async fn write(&self, command: Command) -> Result<(), Refusal> {
        let Some(raft) = self.raft.get() else {
            return refuse("this name server is starting");
        };
        let text = describe(&command);
        let written =
            timeout(COMMIT_TIMEOUT, raft.client_write(AnyCommand::Set(command))).await??;
        written.data?;
        tracing::info!("{text}");
        Ok(())
    }

    async fn commit_pending_commands(&self, raft: &Raft<Types>) {
        let commands = self.pending_commands();
        // If this Raft group has at most half of the configured peers, the rest may have formed another group. Commit
        // nothing if that group takes precedence, because a master elected here would depose the one elected there.
        // With 0, `is_minority_of` counts only the configured peers.
        if commands.is_empty()
            || self.is_minority_of(0) && self.find_superseding_peer().await.is_some()
        {
            return;
        }
        for command in commands {
            let text = describe(&command);
            match timeout(COMMIT_TIMEOUT, raft.client_write(AnyCommand::Set(command))).await {
                Ok(Ok(written)) => match written.data {
                    Ok(()) => tracing::info!("{text}"),
                    // The command was based on stale state. The next round decides again.
                    Err(error) => tracing::debug!("{text}: {error}"),
                },
                // This name server lost the leadership or the quorum.
                Ok(Err(_)) | Err(_) => return,
            }
        }
    }
}

fn members_in(hellos: &BTreeMap<ServerId, Hello>) -> BTreeMap<u64, ServerIdentity> {
    let members = hellos
        .values()
        .map(|hello| (hello.member, hello.server.clone()));
    members.collect()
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
