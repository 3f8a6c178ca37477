//! Replicates the [catalogs](crate::catalog) with Raft: linearizable reads, writes, and the check that all peers
//! support catalogs.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use minimq_common::acl::AuditedChange;
use minimq_protocol::Command;
use minimq_protocol::catalog::map::{Reason, Refusal};
use minimq_remoting::Responder;
use openraft::{LogIdOptionExt, Raft};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::log::Content;
use super::membership::COMMIT_TIMEOUT;
use super::network::{Hello, step};
use super::payload::{AnyCommand, catalog_command};
use super::peers::ServerId;
use super::{Consensus, Types};
use crate::catalog::{self, CatalogCommand, Catalogs, CommandLog, OrderChange};

/// Timeout for one attempt to confirm the leadership. A request may wait for a running attempt and then for its own,
/// and both must end within the client's timeout of 3 s.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(1_400);
const CONFIRM_BACKOFF: Duration = Duration::from_millis(100);

/// The last attempt to confirm the leadership with a quorum. Its outcome is shared by all requests that arrived before
/// the attempt started.
pub(super) struct LeadershipCheck {
    started: Instant,
    outcome: Result<(), Refusal>,
}

impl Hello {
    pub(super) fn ensure_protects_catalogs(
        &self,
        id: ServerId,
        needs_access_control: bool,
    ) -> Result<(), Refusal> {
        if needs_access_control && !self.checks_access {
            let remark = format!(
                "name server {id} does not check access, and a catalog holds passwords; set aclEnable=true there"
            );
            return Err(Refusal::new(Reason::Unprotected, remark));
        }
        Ok(())
    }
}

impl Consensus {
    /// Answers a catalog request in a new task. The request does not count against the concurrency limits of Raft votes
    /// and broker heartbeats.
    pub(crate) fn serve_catalog(
        self: &Arc<Self>,
        request: Command,
        audit: Option<AuditedChange>,
        responder: Responder,
    ) {
        let consensus = self.clone();
        tokio::spawn(async move {
            let is_read = !catalog::is_change(request.code);
            // Reads are long polls: `held` marks them as such for the latency metrics. Unlike a change, a read is
            // cancelled when the server stops or the client disconnects.
            let responder = if is_read { responder.held() } else { responder };
            let answer = tokio::select! {
                biased;
                answer = consensus.catalog_server.answer(&*consensus, &request) => answer,
                () = consensus.stopped.cancelled(), if is_read => consensus.no_leader_refusal().to_answer(&request),
                _ = responder.connection().closed(), if is_read => return,
            };
            if let Some(audit) = audit {
                audit.answered(&answer);
            }
            responder.respond(answer);
        });
    }

    /// The clusters that have a catalog. A catalog counts even if the log entry that creates it is not applied yet, as
    /// right after a start.
    pub(crate) fn clusters_with_catalog(&self) -> BTreeSet<String> {
        let unapplied = self.state_machine.last_applied().next_index()..;
        let mut clusters: BTreeSet<String> = self.log.read(|content| {
            let entries = content.entries.range(unapplied);
            let published =
                entries.filter_map(|(_, entry)| catalog_command(entry)?.published_cluster());
            published.map(String::from).collect()
        });
        clusters.extend(self.catalogs().borrow().clusters().map(String::from));
        clusters
    }

    pub(crate) fn applied_catalogs(&self) -> Catalogs {
        self.catalogs().borrow().clone()
    }

    /// Changes a topic's order configuration through the leader, and waits until the change is applied here. Returns
    /// `false` if no catalog can store the configuration now.
    pub(crate) async fn change_order(
        &self,
        topic: &str,
        change: OrderChange,
    ) -> Result<bool, Refusal> {
        let leader = self.leader().ok_or_else(|| self.no_leader_refusal())?;
        // The leader returns `Catalogs::sequence`, the count of applied commands, as it is after the change.
        let sequence = if leader == self.id {
            self.catalog_server
                .change_order(self, topic, change)
                .await?
        } else {
            let metrics = self.started_raft()?.metrics().borrow().clone();
            let mut members = metrics.membership_config.nodes();
            let (member, server) = members
                .find(|(id, _)| Some(**id) == metrics.current_leader)
                .ok_or_else(|| self.no_leader_refusal())?;
            let peer = self.network.peer(*member, server);
            peer.call(step::ORDER, &(topic, change), COMMIT_TIMEOUT)
                .await
                .map_err(Refusal::uncertain)?
        };
        let Some(sequence) = sequence else {
            return Ok(false);
        };
        let mut catalogs = self.catalogs().subscribe();
        let applied = catalogs.wait_for(|catalogs| catalogs.sequence >= sequence);
        timeout(COMMIT_TIMEOUT, applied)
            .await
            .map(|_| true)
            .map_err(Refusal::uncertain)
    }

    fn no_leader_refusal(&self) -> Refusal {
        let remark = format!(
            "name server {} does not lead a majority; more than half of controllerDLegerPeers must run",
            self.id
        );
        Refusal::new(Reason::NoLeader, remark)
    }

    fn started_raft(&self) -> Result<&Raft<Types>, Refusal> {
        self.working_raft().map_err(|_| self.no_leader_refusal())
    }

    async fn confirm_leadership_and_apply_log(&self) -> Result<(), Refusal> {
        let raft = self.started_raft()?;
        // Retry, because a follower that is busy with an fsync may not answer the leader's heartbeat in time.
        while raft.ensure_linearizable().await.is_err() {
            if !self.leads() {
                return Err(self.no_leader_refusal());
            }
            tokio::time::sleep(CONFIRM_BACKOFF).await;
        }
        // After a power cut, a leader without peers resumes its term but may have lost its commit index. A read could
        // then miss committed commands, so wait until the whole log is applied.
        let last_index = self.log.read(Content::last).index();
        let applied = raft
            .wait(None)
            .applied_index_at_least(last_index, "the whole log")
            .await;
        applied.map(drop).map_err(|_| self.no_leader_refusal())
    }
}

impl CommandLog for Consensus {
    fn catalogs(&self) -> &watch::Sender<Catalogs> {
        &self.state_machine.catalogs
    }

    /// Makes the next read of the local catalogs linearizable. Fails unless this name server is the leader.
    async fn catch_up(&self) -> Result<(), Refusal> {
        let arrived = Instant::now();
        let mut last_check = self.leadership_check.lock().await;
        if let Some(check) = last_check.as_ref().filter(|check| check.started > arrived) {
            return check.outcome.clone();
        }
        let started = Instant::now();
        let outcome = timeout(CONFIRM_TIMEOUT, self.confirm_leadership_and_apply_log()).await;
        let outcome = outcome.unwrap_or_else(|_| Err(self.no_leader_refusal()));
        last_check
            .insert(LeadershipCheck { started, outcome })
            .outcome
            .clone()
    }

    async fn check_members(&self, needs_access_control: bool) -> Result<(), Refusal> {
        let membership = self
            .started_raft()?
            .metrics()
            .borrow()
            .membership_config
            .clone();
        let mut ids: BTreeSet<ServerId> = self.peers.ids().collect();
        ids.extend(
            membership
                .nodes()
                .map(|(id, _)| ServerId::from_raft_id(*id)),
        );
        ids.remove(&self.id);
        for id in ids {
            let hello = self.network.hello(id).await.map_err(|error| {
                let remark = format!("all name servers must run when a catalog is created, but {id} does not answer: \
                    {error}");
                Refusal::new(Reason::MemberNotReady, remark)
            })?;
            hello.ensure_protects_catalogs(id, needs_access_control)?;
        }
        Ok(())
    }

    async fn append(&self, command: CatalogCommand) -> Result<(), Refusal> {
        let writing = self
            .started_raft()?
            .client_write(AnyCommand::Catalog(command));
        match timeout(COMMIT_TIMEOUT, writing).await {
            Ok(Ok(written)) => written
                .data
                .map_err(|conflict| Refusal::new(Reason::Busy, conflict.to_string())),
            // A later leader may still commit the command.
            Ok(Err(_)) => Err(Refusal::uncertain(format!("{} has lost the lead", self.id))),
            Err(_) => Err(Refusal::uncertain(format!(
                "no majority has stored it within {COMMIT_TIMEOUT:?}"
            ))),
        }
    }
}
