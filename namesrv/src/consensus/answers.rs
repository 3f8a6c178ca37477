//! Handles the requests to the Raft group: heartbeats from brokers (`REPORT_MEMBER`), Raft messages from peers
//! (`AGREE`), and requests from tools (`ControllerRequestProcessor` of RocketMQ 5.x).

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_common::acl::AuditedChange;
use minimq_common::clock::Clock;
use minimq_protocol::Command;
use minimq_protocol::body::{BrokerReplicasInfo, ReplicaIdentity, ReplicasInfo};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    AgreeRequest, CANNOT_WRITE, ElectMemberRequest, GetMetaDataResponse, HEARTBEAT_TIMEOUT_FIELD,
    NAME_SERVER_COUNT_FIELD, RemoveMemberRequest, ReportMemberRequest, ReportMemberResponse,
};
use minimq_protocol::replication::member_health::{
    HEALTH_FIELD, HealthSample, UNHEALTHY_MEMBERS_FIELD,
};
use minimq_remoting::Answers;
use openraft::LogIdOptionExt;
use openraft::error::{CheckIsLeaderError, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::storage::Snapshot;
use serde::Serialize;

use super::heartbeats::Refused;
use super::network::{CONFIRMED_FIELD, Hello, step};
use super::peers::ServerId;
use super::renewal::RejoinReason;
use super::state::BrokerSet;
use super::{Consensus, Types};
use crate::blocking::in_thread;

/// Maximum size of a request other than a snapshot, bytes.
const MAX_BODY: usize = 4 << 20;
/// A leader stops describing itself as leader once no majority has answered it for this long. Its peers have started an
/// election by then.
const QUORUM_TIMEOUT_MS: u64 = 5_000;

/// A response code and its remark.
pub(super) struct Refusal(i32, String);

impl<E: std::error::Error> From<E> for Refusal {
    fn from(error: E) -> Self {
        Self(response::SYSTEM_ERROR, error.to_string())
    }
}

pub(super) fn refuse<T>(reason: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal(response::SYSTEM_ERROR, reason.into()))
}

fn health_sample_of(heartbeat: &Command) -> Result<HealthSample, Refusal> {
    let json = heartbeat.ext.get(HEALTH_FIELD);
    let sample = json.map(|json| HealthSample::from_json(json.as_bytes()));
    Ok(sample.transpose()?.unwrap_or_default())
}

fn roles_answer(set: &BrokerSet, step_down: bool) -> ReportMemberResponse<'_> {
    let in_sync: Vec<String> = set.in_sync.iter().map(i64::to_string).collect();
    let master = set.master_member();
    ReportMemberResponse {
        epoch: set.epoch,
        master_broker_id: set.master,
        master_addr: master.map(|master| Cow::Borrowed(master.addr.as_str())),
        ha_server_addr: master.map(|master| Cow::Borrowed(master.ha_addr.as_str())),
        in_sync: in_sync.join(",").into(),
        version: set.version,
        member_count: Some(set.members.len() as i64),
        step_down,
        time: Some(Clock::system().now_ms()),
    }
}

impl Consensus {
    pub(crate) fn handles(code: i32) -> bool {
        [
            request::REPORT_MEMBER,
            request::AGREE,
            request::ELECT_MASTER,
            request::CLEAN_BROKER_DATA,
            request::CONTROLLER_GET_METADATA_INFO,
            request::CONTROLLER_GET_SYNC_STATE_DATA,
        ]
        .contains(&code)
    }

    pub(crate) fn serve(
        self: &Arc<Self>,
        request: Command,
        audit_record: Option<AuditedChange>,
        answers: &mut Answers<'_>,
    ) {
        // Each late catalog read asks for the leader, so these come in floods. They need no task, and so no limit.
        if request.code == request::CONTROLLER_GET_METADATA_INFO {
            let success = Command::response_to(&request, response::SUCCESS);
            return answers.answer(request.id(), self.controller_metadata(success));
        }
        let responder = answers.later(request.id());
        let Some(permit) = self.lanes.enter(&request) else {
            return responder.refuse(response::SYSTEM_BUSY, crate::handler::OVERLOAD);
        };
        let consensus = self.clone();
        let connection = answers.connection().id();
        tokio::spawn(async move {
            let answer = consensus.answer(&request, connection).await.unwrap_or_else(
                |Refusal(code, remark)| Command::response_to(&request, code).with_remark(remark),
            );
            if let Some(audit_record) = audit_record {
                audit_record.answered(&answer);
            }
            responder.respond(answer);
            drop(permit);
        });
    }

    async fn answer(&self, request: &Command, connection: u64) -> Result<Command, Refusal> {
        let success = Command::response_to(request, response::SUCCESS);
        match request.code {
            request::REPORT_MEMBER => {
                let is_master_ahead = self.is_master_ahead(&request.header()?).await;
                self.handle_heartbeat(request, connection, is_master_ahead, success)
            }
            request::AGREE => Ok(success.with_body(self.handle_peer_request(request).await?)),
            request::ELECT_MASTER => self.handle_elect_request(request).await.map(|()| success),
            request::CLEAN_BROKER_DATA => {
                self.handle_remove_request(request).await.map(|()| success)
            }
            _ => Ok(success.with_body(self.sync_state(request).await?.to_wire())),
        }
    }

    /// The address of the last known master of the set `name`, or an empty string if there is none. `None` unless the
    /// set has had an election after `epoch`.
    pub(crate) fn newer_master(&self, name: &str, epoch: &str) -> Option<String> {
        let brokers = self.brokers.lock();
        self.state_machine.read(|sets| {
            let set = sets.get(name)?;
            // Consider the epochs in the brokers' heartbeats too. While this name server's disk hangs, the heartbeats
            // are its only news of elections.
            let newest = brokers.newest_epoch(name, set);
            let is_newer = epoch.parse().is_ok_and(|epoch: i64| epoch < newest);
            is_newer.then(|| {
                set.master_member()
                    .map_or_else(String::new, |master| master.addr.clone())
            })
        })
    }

    pub(crate) fn connection_closed(&self, connection: u64) {
        self.brokers
            .lock()
            .connection_closed(connection, self.now_ms());
    }

    pub(crate) fn can_fail_over(&self, set: &str) -> bool {
        self.brokers.lock().can_fail_over(set)
    }

    /// Whether the sender is a master that knows a later version of the in-sync set than this Raft group has committed.
    /// That can happen after name servers were restored from older disks. Such a master would ignore the group's
    /// changes as outdated, so it is told to hand over.
    async fn is_master_ahead(&self, heartbeat: &ReportMemberRequest<'_>) -> bool {
        let is_ahead = || {
            self.state_machine.read(|sets| {
                sets.get(heartbeat.broker_name).is_some_and(|set| {
                    set.epoch == heartbeat.epoch && heartbeat.version > Some(set.version)
                })
            })
        };
        // Only a confirmed leader knows all that is committed, so check again after the confirmation.
        is_ahead() && self.leads() && self.confirm_leadership().await.is_ok() && is_ahead()
    }

    /// Records a broker's heartbeat. The answer tells the broker its role, and may tell a master to step down. An empty
    /// answer names no master, and so gives the broker no role.
    fn handle_heartbeat(
        &self,
        request: &Command,
        connection: u64,
        is_master_ahead: bool,
        success: Command,
    ) -> Result<Command, Refusal> {
        let heartbeat: ReportMemberRequest<'_> = request.header()?;
        let set = self
            .state_machine
            .read(|sets| sets.get(heartbeat.broker_name).cloned());
        let set = set.unwrap_or_default();
        let committed_member = set.members.get(&heartbeat.broker_id);
        let committed_store = committed_member.map(|member| member.store.as_str());
        // An unknown broker that has already seen elections may belong to another Raft group, and two groups must not
        // both elect masters. So the broker gets no role until this group has formed, and is refused unless this group
        // includes a majority of the configured name servers.
        if committed_store != Some(heartbeat.store_id) && self.may_be_of_other_group(&heartbeat) {
            if self.voter_count() == 0 {
                return Ok(success.with_header(&ReportMemberResponse::default()));
            }
            let name_server_count = request.ext.get(NAME_SERVER_COUNT_FIELD);
            if self.is_minority_of(name_server_count.map_or(Ok(0), str::parse)?) {
                return refuse(
                    "other name servers have elected the masters of this broker, and the Raft group of this one has no \
                     majority of the name servers. Give it the whole list of peers, or correct the broker's \
                     namesrvAddr",
                );
            }
        }
        // `hear` records the heartbeat. It fails with `Twice` if a broker with the same `brokerId` but another store id
        // still counts as alive. If the sender seems to have replaced that broker (`record_duplicate`), the sender is
        // not refused, but gets no role until the old broker times out.
        let mut brokers = self.brokers.lock();
        match brokers.hear(&heartbeat, committed_store, self.now_ms()) {
            Err(Refused::Twice { .. }) if brokers.record_duplicate(&heartbeat) => {
                return Ok(success.with_header(&ReportMemberResponse::default()));
            }
            recorded => recorded?,
        }
        // Only a broker with `quickFailover` sends its own heartbeat timeout.
        if let Some(ms) = request.ext.get(HEARTBEAT_TIMEOUT_FIELD) {
            brokers.watch(&heartbeat, ms.parse()?, connection);
        }
        let health_sample = health_sample_of(request)?;
        let is_too_slow = brokers.update_health(&heartbeat, health_sample, &set, self.now_ms());
        self.heartbeat_received.notify_one();
        let is_step_down_requested = brokers.should_step_down(&heartbeat, self.now_ms());
        let is_replaceable_after_write_failure = request.ext.get(CANNOT_WRITE) == Some("true")
            && brokers.record_write_failure(&heartbeat, &set, self.now_ms());
        let may_take_role = brokers.may_take_role(&heartbeat, &set);
        drop(brokers);
        let leader = self.leader();
        let is_raft_leader = leader == Some(self.id);
        // Tell a failing master to hand over, unless it is already stopping. After failed writes, any name server may
        // do so, provided that there is a Raft leader to elect the successor. For a slow disk, only the Raft leader
        // decides.
        let hands_over = !heartbeat.leaving
            && (is_replaceable_after_write_failure && leader.is_some()
                || is_too_slow && is_raft_leader);
        if hands_over && is_replaceable_after_write_failure {
            tracing::warn!(
                "the master of {} at {} cannot write, and is told to hand over",
                heartbeat.broker_name,
                heartbeat.broker_addr
            );
        }
        // A broker gets an empty `BrokerSet`, and so no role, if its store id differs from the committed one, or if it
        // is a master whose disk was rolled back to before its election.
        let set = if may_take_role {
            set
        } else {
            BrokerSet::default()
        };
        let success = if is_raft_leader {
            let unhealthy_members = self
                .brokers
                .lock()
                .unhealthy_members(heartbeat.broker_name, self.now_ms());
            success.with_ext(
                UNHEALTHY_MEMBERS_FIELD,
                &String::from_utf8_lossy(&unhealthy_members.to_wire()),
            )
        } else {
            success
        };
        let step_down = is_step_down_requested || hands_over || is_master_ahead;
        Ok(success.with_header(&roles_answer(&set, step_down)))
    }

    async fn handle_elect_request(&self, request: &Command) -> Result<(), Refusal> {
        let header: ElectMemberRequest<'_> = request.header()?;
        self.confirm_leadership().await?;
        let now = self.now_ms();
        let command = {
            let mut brokers = self.brokers.lock();
            self.state_machine
                .read(|sets| brokers.request_election(sets, &header, now))
        };
        match command {
            Ok(Some(command)) => self.write(command).await,
            // Nothing to commit yet: the current master is first told to step down, and the election follows.
            Ok(None) => Ok(()),
            Err(reason) => refuse(reason.to_string()),
        }
    }

    async fn handle_remove_request(&self, request: &Command) -> Result<(), Refusal> {
        let header: RemoveMemberRequest<'_> = request.header()?;
        self.confirm_leadership().await?;
        let command = {
            let (now, brokers) = (self.now_ms(), self.brokers.lock());
            self.state_machine
                .read(|sets| brokers.removal_command(sets, &header, now))
        };
        self.write(command?).await
    }

    async fn handle_peer_request(&self, request: &Command) -> Result<Vec<u8>, Refusal> {
        let header: AgreeRequest<'_> = request.header()?;
        let id = self.id;
        if ServerId::parse(header.to) != Some(id) {
            return refuse(format!(
                "this name server is {id}, and {} for the one that asks; correct controllerDLegerPeers or \
                 controllerDLegerSelfId",
                header.to
            ));
        }
        if header.step == step::HELLO {
            return json(&self.hello());
        }
        // Every message except `HELLO` names the store id of the recipient's Raft log. Refuse one that is meant for
        // another log.
        if header.store != Some(self.identity.store.as_str()) {
            return refuse(format!(
                "{id} has lost its store, or belongs to another group"
            ));
        }
        if header.step != step::SNAPSHOT && request.body.len() > MAX_BODY {
            return refuse(format!(
                "{} bytes are more than {MAX_BODY}",
                request.body.len()
            ));
        }
        let raft = self.working_raft().or_else(refuse)?;
        match header.step {
            step::APPEND => {
                let rpc: AppendEntriesRequest<Types> = serde_json::from_slice(&request.body)?;
                let acknowledged_index = request
                    .ext
                    .get(CONFIRMED_FIELD)
                    .map(str::parse)
                    .transpose()?;
                let ids = rpc.entries.iter().map(|entry| entry.log_id);
                let ids = ids.chain(rpc.prev_log_id);
                if let Some(reason) = self.check_log(rpc.vote, ids, acknowledged_index) {
                    return self.refuse_and_rejoin(reason);
                }
                let answer = raft.append_entries(rpc).await?;
                if !matches!(answer, AppendEntriesResponse::HigherVote(_)) {
                    self.has_had_leader.store(true, Ordering::Relaxed);
                    self.reset_election_timer();
                }
                json(&answer)
            }
            step::VOTE => {
                let rpc = serde_json::from_slice(&request.body)?;
                let answer = raft.vote(rpc).await?;
                if answer.vote_granted {
                    self.reset_election_timer();
                }
                json(&answer)
            }
            step::SNAPSHOT => {
                let body = request.body.clone();
                let decoding = in_thread(move || serde_json::from_slice(&body));
                let (vote, meta, snapshot) = decoding.await??;
                let snapshot = Snapshot::<Types> { meta, snapshot };
                let ids = snapshot.meta.last_log_id.into_iter();
                if let Some(reason) = self.check_log(vote, ids, None) {
                    return self.refuse_and_rejoin(reason);
                }
                json(&raft.install_full_snapshot(vote, snapshot).await?)
            }
            step::ORDER => {
                let (topic, change): (String, _) = serde_json::from_slice(&request.body)?;
                json(
                    &self
                        .catalog_server
                        .change_order(self, &topic, change)
                        .await?,
                )
            }
            other => refuse(format!("there is no step {other}")),
        }
    }

    fn refuse_and_rejoin<T>(&self, reason: RejoinReason) -> Result<T, Refusal> {
        self.rejoin_reason.send_replace(Some(reason));
        refuse(format!("{} {reason}", self.id))
    }

    pub(super) fn hello(&self) -> Hello {
        let membership = self
            .raft
            .get()
            .map(|raft| raft.metrics().borrow().membership_config.clone());
        let members = membership.as_ref().map(|membership| {
            membership
                .nodes()
                .map(|(id, server)| (*id, server.clone()))
                .collect()
        });
        Hello {
            server: self.identity.clone(),
            run: self.run_id,
            peers: self.peers.to_string(),
            members,
            keeps_catalogs: true,
            has_orders: self.applied_catalogs().orders().next().is_some(),
            checks_access: self.catalog_server.checks_access,
            member: self.raft_id,
            leads: self.leads(),
            membership_index: membership.and_then(|membership| membership.log_id().index()),
            time_ms: Some(Clock::system().now_ms()),
        }
    }

    /// The leader, if this name server takes part in a group that can elect masters.
    pub(crate) fn leader(&self) -> Option<ServerId> {
        let metrics = self.working_raft().ok()?.metrics().borrow().clone();
        // In openraft, a leader without a majority stays leader until it hears of a newer one.
        let has_lost_quorum = metrics.current_leader == Some(self.raft_id)
            && metrics
                .millis_since_quorum_ack
                .is_none_or(|ms| ms > QUORUM_TIMEOUT_MS);
        let can_elect = metrics.running_state.is_ok() && !has_lost_quorum;
        metrics
            .current_leader
            .filter(|_| can_elect)
            .map(ServerId::from_raft_id)
    }

    pub(crate) fn leads(&self) -> bool {
        self.leader() == Some(self.id)
    }

    /// Whether the brokers' heartbeats show a master election that this name server has missed because its disk hangs.
    /// Raft cannot learn of a new leader during the hang, so the known leader may be outdated too.
    pub(crate) fn has_missed_election(&self) -> bool {
        if !self.log.is_stalled() {
            return false;
        }
        let brokers = self.brokers.lock();
        let is_outdated =
            |(name, set): (&str, &BrokerSet)| brokers.newest_epoch(name, set) > set.epoch;
        self.state_machine.read(|sets| sets.iter().any(is_outdated))
    }

    fn controller_metadata(&self, success: Command) -> Command {
        let leader = self.leader().filter(|_| !self.has_missed_election());
        let ids: Vec<String> = self.peers.ids().map(|id| id.to_string()).collect();
        success.with_header(&GetMetaDataResponse {
            group: ids.join(";").into(),
            controller_leader_id: leader.map(|id| id.to_string().into()),
            controller_leader_address: leader.and_then(|id| self.peers.addr(id)).map(Cow::Borrowed),
            is_leader: leader == Some(self.id),
            peers: self.peers.to_string().into(),
        })
    }

    /// The master and in-sync set of each broker set named in the body, or of all sets.
    async fn sync_state(&self, request: &Command) -> Result<BrokerReplicasInfo, Refusal> {
        let names: Vec<String> = match &*request.body {
            [] => Vec::new(),
            body => minimq_protocol::json::decode(body)?,
        };
        self.confirm_leadership().await?;
        let (now, brokers) = (self.now_ms(), self.brokers.lock());
        let is_alive = |set: &str, id| brokers.is_alive(set, id, now);
        let replicas_info_table = self.state_machine.read(|sets| {
            let requested = sets.iter();
            let requested = requested.filter(|(name, _)| {
                names.is_empty() || names.iter().any(|requested_name| requested_name == name)
            });
            let info =
                requested.map(|(name, set)| (name.to_owned(), replicas_info(name, set, is_alive)));
            info.collect()
        });
        Ok(BrokerReplicasInfo {
            replicas_info_table,
        })
    }

    /// Confirms the leadership with a quorum, because a partitioned former leader would return stale state.
    async fn confirm_leadership(&self) -> Result<(), Refusal> {
        let not_leader = |reason| Err(Refusal(response::CONTROLLER_NOT_LEADER, reason));
        let raft = match self.working_raft() {
            Ok(raft) => raft,
            Err(reason) => return not_leader(reason),
        };
        match raft.ensure_linearizable().await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(error)) => {
                let leader = match error {
                    CheckIsLeaderError::ForwardToLeader(to) => {
                        to.leader_id.map(ServerId::from_raft_id)
                    }
                    CheckIsLeaderError::QuorumNotEnough(_) => None,
                };
                not_leader(match leader {
                    Some(id) => format!("{id} leads the name servers"),
                    None => {
                        "no name server leads: more than half of controllerDLegerPeers must agree"
                            .to_owned()
                    }
                })
            }
            Err(error) => not_leader(error.to_string()),
        }
    }
}

fn json(answer: &impl Serialize) -> Result<Vec<u8>, Refusal> {
    Ok(serde_json::to_vec(answer)?)
}

fn replicas_info(
    name: &str,
    set: &BrokerSet,
    is_alive: impl Fn(&str, i64) -> bool,
) -> ReplicasInfo {
    let members = set.members.iter().filter(|(id, _)| set.has_member(**id));
    let members = members.map(|(id, member)| ReplicaIdentity {
        alive: is_alive(name, *id),
        broker_address: member.addr.clone(),
        broker_id: *id,
        broker_name: name.to_owned(),
    });
    let in_sync = |replica: &ReplicaIdentity| set.in_sync.contains(&replica.broker_id);
    let (in_sync_replicas, not_in_sync_replicas) = members.partition(in_sync);
    ReplicasInfo {
        in_sync_replicas,
        master_address: set.master_member().map(|master| master.addr.clone()),
        master_broker_id: set.master,
        master_epoch: set.epoch,
        not_in_sync_replicas,
        sync_state_set_epoch: set.version,
    }
}
