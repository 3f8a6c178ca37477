//! Forms the Raft group from `controllerDLegerPeers`, once all peers are reachable and have the same list. This
//! prevents two separate groups. Afterwards the leader keeps the voters in line with that list.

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
use super::{Consensus, Ending, Server, Types, timing};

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
        let ending = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            ending = self.renew_when_unfit() => ending,
            ending = self.end_if_foreign() => ending,
            reason = self.take_part() => Ending::of_store(reason),
            () = self.watch_sets() => return,
            never = self.watch_orders() => match never {},
        };
        match &ending {
            Ending::Failed(message) => tracing::error!("{message}"),
            Ending::Renewed(message) => tracing::warn!("{message}"),
        }
        self.ending.send_replace(Some(ending));
    }

    /// Whether this name server has a vote in a group that is not changing its voters.
    pub(crate) fn is_voter(&self) -> bool {
        let known = self.machine.membership();
        let members = known.membership();
        members.get_joint_config().len() == 1 && members.voter_ids().any(|id| id == self.member)
    }

    /// What keeps the members of the group from matching the list of peers.
    pub(crate) fn formation_problem(&self) -> Option<String> {
        self.formation_problem.lock().clone()
    }

    /// Returns the reason if Raft ends.
    async fn take_part(&self) -> String {
        let mut told = Told::default();
        while let Err(trouble) = self.check_alone().await {
            told.tell(Some(trouble));
            tokio::time::sleep(ROUND).await;
        }
        // Raft takes all that was read from the log for durable, which it is only when the file has been replaced.
        if self.lack_of_room().is_some()
            && let Err(error) = super::storage::write(&self.log, Vec::new(), true).await
        {
            return error.to_string();
        }
        let started = Raft::new(
            self.member,
            Arc::new(timing()),
            self.network.clone(),
            Storage {
                log: self.log.clone(),
                awaits_snapshots: true,
            },
            self.machine.clone(),
        );
        let raft = match started.await {
            Ok(raft) => raft,
            Err(error) => return error.to_string(),
        };
        // Until Raft's task has run, its metrics name no members, as if the log were empty. It answers only afterwards.
        if let Err(error) = raft.with_raft_state(|_| ()).await {
            return error.to_string();
        }
        let raft = self.raft.get_or_init(|| raft);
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
            let problem = self.form(raft, &now).await.err();
            self.formation_problem.lock().clone_from(&problem);
            told.tell(problem);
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
                match leader.map(ServerId::of_member) {
                    Some(id) => tracing::info!("{id} leads the name servers"),
                    None => tracing::warn!("no name server leads the others"),
                }
            }
            if leader == Some(self.member) && self.lack_of_room().is_none() {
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
        let known = &now.membership_config;
        if known.voter_ids().next().is_none() {
            return self.found_or_join(raft, now).await;
        }
        if now.current_leader == Some(self.member) {
            return self.keep_voters(raft, now).await;
        }
        // No leader sends anything to a member that was replaced.
        if !self.has_had_leader.load(Ordering::Relaxed)
            && let Ok(hellos) = self.ask_all().await
            && let Some(cause) = self.check_slot(known, &hellos)
        {
            self.unfit.send_replace(Some(cause));
        }
        Ok(())
    }

    /// On a name server with an empty log.
    async fn found_or_join(&self, raft: &Raft<Types>, now: &Metrics) -> Result<(), String> {
        let hellos = self.ask_all().await?;
        let mut groups = hellos.values().filter_map(|hello| hello.members.as_ref());
        let Some(members) = groups.find(|members| !members.is_empty()) else {
            if let Some((id, _)) = hellos.iter().find(|(id, hello)| hello.member(**id) != id.0) {
                return Err(format!(
                    "{id} has given up a corrupt or outdated Raft log, and no other name server has a copy. To begin without it, stop all, \
                     remove the Raft log of each (controllerStorePath), and start them again. Then rebuild a catalog with `mqadmin cluster init`"
                ));
            }
            // All peers are new, so one of them initialises the group.
            if self.peers.ids().next() == Some(self.id) {
                let begun = raft.initialize(members_in(&hellos)).await;
                begun.map_err(|error| error.to_string())?;
                tracing::info!("the name servers {} agree from now on", self.peers);
            }
            return Ok(());
        };
        if let Some(cause) = self.check_slot(&now.membership_config, &hellos) {
            self.unfit.send_replace(Some(cause));
            return Ok(());
        }
        let has_predecessor = members
            .iter()
            .any(|(id, server)| ServerId::of_member(*id) == self.id && *server != self.own);
        if !has_predecessor {
            // The leader will add this name server.
            return Ok(());
        }
        check_incarnations(&hellos)?;
        if hellos.values().any(|hello| hello.leads) {
            return Ok(());
        }
        Err(format!(
            "{} has lost its store, and joins when the others have a leader. If half of them or more have lost theirs, stop all, \
             remove the Raft log of each (controllerStorePath), and start them again. For nodes, see \"If two disks are lost\" in \
             docs/reference/nodes.md",
            self.id
        ))
    }

    /// On the leader.
    async fn keep_voters(&self, raft: &Raft<Types>, now: &Metrics) -> Result<(), String> {
        let members = now.membership_config.membership();
        let slots: BTreeSet<ServerId> = members.voter_ids().map(ServerId::of_member).collect();
        // A change has two steps. A leader that was lost after the first has left the old and the new voters.
        let is_joint = members.get_joint_config().len() > 1;
        if is_joint || slots != self.peers.ids().collect() {
            return self.change(raft, now, &self.ask_all().await?).await;
        }
        // A voter that refuses its requests may have a successor. That one is merely down is logged already.
        if members.voter_ids().any(|id| self.network.is_silent(id))
            && let Ok(hellos) = self.ask_all().await
            && members_in(&hellos).into_keys().ne(members.voter_ids())
        {
            return self.change(raft, now, &hellos).await;
        }
        Ok(())
    }

    /// Asks all name servers of the list, this one too.
    async fn ask_all(&self) -> Result<BTreeMap<ServerId, Hello>, String> {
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
            hellos.insert(id, hello);
        }
        Ok(hellos)
    }

    /// On the leader: changes the membership to match the peer list.
    async fn change(
        &self,
        raft: &Raft<Types>,
        now: &Metrics,
        hellos: &BTreeMap<ServerId, Hello>,
    ) -> Result<(), String> {
        let servers = members_in(hellos);
        if hellos.iter().any(|(id, hello)| hello.member(*id) != id.0) {
            check_incarnations(hellos)?;
        }
        let members = now.membership_config.membership();
        // No catalog may begin between this check and the admission.
        let paused = self.catalog_server.pause_changes().await;
        if self.log.read(Content::has_catalog) {
            for (id, hello) in hellos {
                let checked = hello.check_keeps_catalogs(*id, self.catalog_server.checks_access);
                checked.map_err(|refusal| refusal.remark)?;
            }
        }
        for (id, server) in &servers {
            if members.get_node(id) == Some(server) {
                continue;
            }
            let slot = ServerId::of_member(*id);
            let elsewhere = hellos.get(&slot).and_then(|hello| hello.members.as_ref());
            if elsewhere.is_some_and(|all| !all.is_empty()) {
                return Err(format!(
                    "{slot} took part with another store, or in another group; start it with an empty controllerStorePath"
                ));
            }
            if *id == slot.0
                && members
                    .nodes()
                    .any(|(other, _)| ServerId::of_member(*other) == slot)
            {
                check_incarnations(hellos)?;
                return Err(format!(
                    "{slot} has lost its store, and has yet to begin a new one"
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
        let lost_learners: BTreeSet<u64> = members
            .learner_ids()
            .filter(|id| !servers.contains_key(id))
            .collect();
        let removal =
            (!lost_learners.is_empty()).then_some(ChangeMembers::RemoveNodes(lost_learners));
        for change in removal.into_iter().chain([ChangeMembers::ReplaceAllVoters(
            servers.into_keys().collect(),
        )]) {
            let changed = timeout(JOIN_TIME, raft.change_membership(change, false)).await;
            changed
                .map_err(|late| late.to_string())?
                .map_err(|error| error.to_string())?;
        }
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
        copied.map(drop).map_err(|_| {
            format!(
                "{} has not copied the log yet",
                ServerId::of_member(learner)
            )
        })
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
        let news = self.news();
        // The master that a foreign group elects would depose the real one.
        if news.is_empty() || self.is_minority_of(0) && self.find_rival().await.is_some() {
            return;
        }
        for command in news {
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

/// The members that answer in the slots now.
fn members_in(hellos: &BTreeMap<ServerId, Hello>) -> BTreeMap<u64, Server> {
    let members = hellos
        .iter()
        .map(|(slot, hello)| (hello.member(*slot), hello.server.clone()));
    members.collect()
}

/// Earlier releases find no address for the id of an incarnation.
fn check_incarnations(hellos: &BTreeMap<ServerId, Hello>) -> Result<(), String> {
    match hellos.iter().find(|(_, hello)| hello.member.is_none()) {
        Some((id, _)) => Err(format!(
            "a name server has lost its store, and {id} is too old to take it back. Upgrade {id}, or give the lost one an id that none had: \
             in its controllerDLegerSelfId, and in controllerDLegerPeers of all"
        )),
        None => Ok(()),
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
