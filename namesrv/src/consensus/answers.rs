//! Requests about what the name servers agree on: from brokers (31020), from other name servers (31023), and from tools
//! (1005, 1006 and 1011, `ControllerRequestProcessor` of RocketMQ 5.x).

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_common::acl::internal::AuditedChange;
use minimq_common::clock::Clock;
use minimq_protocol::Command;
use minimq_protocol::body::{BrokerReplicasInfo, ReplicaIdentity, ReplicasInfo};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    AgreeRequest, CANNOT_WRITE, ElectMemberRequest, GetMetaDataResponse, RemoveMemberRequest,
    ReportMemberRequest, ReportMemberResponse,
};
use minimq_protocol::internal::sickness::{VERDICT_FIELD, VITALS_FIELD, Vitals};
use minimq_protocol::internal::{ALLOWED_SILENCE_FIELD, NAME_SERVER_COUNT_FIELD};
use minimq_remoting::Answers;
use openraft::LogIdOptionExt;
use openraft::error::{CheckIsLeaderError, RaftError};
use openraft::raft::AppendEntriesResponse;
use openraft::storage::Snapshot;
use serde::Serialize;

use super::Consensus;
use super::heard::Refused;
use super::network::{CONFIRMED_FIELD, Hello, step};
use super::peers::ServerId;
use super::renewal::Unfit;
use super::state::BrokerSet;

/// Maximum size of a request other than a snapshot, bytes.
const MAX_BODY: usize = 4 << 20;
/// A leader that no majority has answered for this long counts as none. The others have begun an election by then.
const CUT_OFF_MS: u64 = 5_000;

/// Answer with this code and remark.
pub(super) struct Refusal(i32, String);

impl<E: std::error::Error> From<E> for Refusal {
    fn from(error: E) -> Self {
        Self(response::SYSTEM_ERROR, error.to_string())
    }
}

pub(super) fn refuse<T>(reason: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal(response::SYSTEM_ERROR, reason.into()))
}

impl Consensus {
    /// Whether this module handles the request.
    pub(crate) fn answers(code: i32) -> bool {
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

    /// Answers a request when others have agreed.
    pub(crate) fn take(
        self: &Arc<Self>,
        request: Command,
        change: Option<AuditedChange>,
        answers: &mut Answers<'_>,
    ) {
        let later = answers.later(request.id());
        let turns = match request.ext.get("step") {
            Some(step::APPEND) => &self.append_turns,
            _ => &self.turns,
        };
        let Ok(turn) = turns.clone().try_acquire_owned() else {
            return later.refuse(response::SYSTEM_BUSY, crate::handler::OVERLOAD);
        };
        let own = self.clone();
        let connection = answers.connection().id();
        tokio::spawn(async move {
            let answer =
                own.answer(&request, connection)
                    .await
                    .unwrap_or_else(|Refusal(code, remark)| {
                        Command::response_to(&request, code).with_remark(remark)
                    });
            if let Some(change) = change {
                change.answered(&answer);
            }
            later.respond(answer);
            drop(turn);
        });
    }

    async fn answer(&self, request: &Command, connection: u64) -> Result<Command, Refusal> {
        let done = Command::response_to(request, response::SUCCESS);
        match request.code {
            request::REPORT_MEMBER => self.report(request, connection, done),
            request::AGREE => Ok(done.with_body(self.agree(request).await?)),
            request::ELECT_MASTER => self.elect(request).await.map(|()| done),
            request::CLEAN_BROKER_DATA => self.remove(request).await.map(|()| done),
            request::CONTROLLER_GET_METADATA_INFO => Ok(self.metadata(done)),
            _ => Ok(done.with_body(self.sync_state(request).await?.to_wire())),
        }
    }

    /// Where the master of a set is, if it was elected after this epoch.
    pub(crate) fn newer_master(&self, name: &str, epoch: &str) -> Option<String> {
        let brokers = self.brokers.lock();
        self.machine.read(|sets| {
            let set = sets.get(name)?;
            // While its own disk hangs, this name server learns of elections only from the members.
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

    fn report(
        &self,
        request: &Command,
        connection: u64,
        done: Command,
    ) -> Result<Command, Refusal> {
        let report: ReportMemberRequest<'_> = request.header()?;
        let set = self
            .machine
            .read(|sets| sets.get(report.broker_name).cloned());
        let set = set.unwrap_or_default();
        let agreed = set.members.get(&report.broker_id);
        let agreed = agreed.map(|member| member.store.as_str());
        if agreed != Some(report.store_id) && self.may_be_of_other_group(&report) {
            if self.voter_count() == 0 {
                return Ok(done.with_header(&ReportMemberResponse::default()));
            }
            let listed = request.ext.get(NAME_SERVER_COUNT_FIELD);
            if self.is_minority_of(listed.map_or(Ok(0), str::parse)?) {
                return refuse(
                    "other name servers have elected the masters of this broker, and the Raft group of this one has no majority of \
                     the name servers. Give it the whole list of peers, or correct the broker's namesrvAddr",
                );
            }
        }
        let mut brokers = self.brokers.lock();
        match brokers.hear(&report, agreed, self.now_ms()) {
            Err(Refused::Twice { .. }) if brokers.note_successor(&report) => {
                return Ok(done.with_header(&ReportMemberResponse::default()));
            }
            heard => heard?,
        }
        if let Some(ms) = request.ext.get(ALLOWED_SILENCE_FIELD) {
            brokers.watch(&report, ms.parse()?, connection);
        }
        let vitals = request.ext.get(VITALS_FIELD);
        let vitals = vitals.map(|json| Vitals::from_json(json.as_bytes()));
        let vitals = vitals.transpose()?.unwrap_or_default();
        let is_too_slow = brokers.examine(&report, vitals, &set, self.now_ms());
        self.has_report.notify_one();
        let is_wanted = brokers.steps_down(&report, self.now_ms());
        let is_replaceable = request.ext.get(CANNOT_WRITE) == Some("true")
            && brokers.cannot_write(&report, &set, self.now_ms());
        let may_act = brokers.may_act_on(&report, &set);
        drop(brokers);
        let leader = self.leader();
        let leads = leader == Some(self.id);
        // Without a leader nobody would be elected in its place.
        let hands_over =
            !report.leaving && (is_replaceable && leader.is_some() || is_too_slow && leads);
        if hands_over && is_replaceable {
            tracing::warn!(
                "the master of {} at {} cannot write, and is told to hand over",
                report.broker_name,
                report.broker_addr
            );
        }
        let set = if may_act { set } else { BrokerSet::default() };
        let in_sync: Vec<String> = set.in_sync.iter().map(i64::to_string).collect();
        let master = set.master_member();
        let done = if leads {
            let verdict = self
                .brokers
                .lock()
                .verdict(report.broker_name, self.now_ms());
            done.with_ext(VERDICT_FIELD, &String::from_utf8_lossy(&verdict.to_wire()))
        } else {
            done
        };
        Ok(done.with_header(&ReportMemberResponse {
            epoch: set.epoch,
            master_broker_id: set.master,
            master_addr: master.map(|master| Cow::Borrowed(master.addr.as_str())),
            ha_server_addr: master.map(|master| Cow::Borrowed(master.ha_addr.as_str())),
            in_sync: in_sync.join(",").into(),
            version: set.version,
            step_down: is_wanted || hands_over,
            time: Some(Clock::system().now_ms()),
        }))
    }

    /// Handles an administrator's request for another master.
    async fn elect(&self, request: &Command) -> Result<(), Refusal> {
        let header: ElectMemberRequest<'_> = request.header()?;
        self.confirm_lead().await?;
        let now = self.now_ms();
        let command = {
            let mut brokers = self.brokers.lock();
            self.machine.read(|sets| brokers.elect(sets, &header, now))
        };
        match command {
            Ok(Some(command)) => self.write(command).await,
            // The master hands over first.
            Ok(None) => Ok(()),
            Err(reason) => refuse(reason.to_string()),
        }
    }

    /// Handles an administrator's request to remove a broker from its set.
    async fn remove(&self, request: &Command) -> Result<(), Refusal> {
        let header: RemoveMemberRequest<'_> = request.header()?;
        self.confirm_lead().await?;
        let command = {
            let (now, brokers) = (self.now_ms(), self.brokers.lock());
            self.machine.read(|sets| brokers.remove(sets, &header, now))
        };
        self.write(command?).await
    }

    /// Handles a request from another name server.
    async fn agree(&self, request: &Command) -> Result<Vec<u8>, Refusal> {
        let header: AgreeRequest<'_> = request.header()?;
        let id = self.id;
        if ServerId::parse(header.to) != Some(id) {
            return refuse(format!(
                "this name server is {id}, and {} for the one that asks; correct controllerDLegerPeers or controllerDLegerSelfId",
                header.to
            ));
        }
        if header.step == step::HELLO {
            return json(&self.hello());
        }
        if header.store != Some(self.own.store.as_str()) {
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
                let asked = serde_json::from_slice(&request.body)?;
                let confirmed = request
                    .ext
                    .get(CONFIRMED_FIELD)
                    .map(str::parse)
                    .transpose()?;
                if self.has_lost_entries(&asked, confirmed) {
                    self.unfit.send_replace(Some(Unfit::OutdatedLog));
                    return refuse(format!("{id} {}", Unfit::OutdatedLog));
                }
                let answer = raft.append_entries(asked).await?;
                if !matches!(answer, AppendEntriesResponse::HigherVote(_)) {
                    self.has_had_leader.store(true, Ordering::Relaxed);
                    self.is_led();
                }
                json(&answer)
            }
            step::VOTE => {
                let asked = serde_json::from_slice(&request.body)?;
                let answer = raft.vote(asked).await?;
                if answer.vote_granted {
                    self.is_led();
                }
                json(&answer)
            }
            step::SNAPSHOT => {
                let body = request.body.clone();
                let decoding = tokio::task::spawn_blocking(move || serde_json::from_slice(&body));
                let (vote, meta, snapshot) = decoding.await??;
                let snapshot = Snapshot { meta, snapshot };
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

    pub(super) fn hello(&self) -> Hello {
        let known = self
            .raft
            .get()
            .map(|raft| raft.metrics().borrow().membership_config.clone());
        let members = known.as_ref().map(|known| {
            known
                .nodes()
                .map(|(id, server)| (*id, server.clone()))
                .collect()
        });
        Hello {
            server: self.own.clone(),
            run: self.run,
            peers: self.peers.to_string(),
            members,
            keeps_catalogs: true,
            has_orders: self.applied_catalogs().orders().next().is_some(),
            checks_access: self.catalog_server.checks_access,
            member: Some(self.member),
            leads: self.leader() == Some(self.id),
            membership_index: known.and_then(|known| known.log_id().index()),
            time_ms: Some(Clock::system().now_ms()),
        }
    }

    /// The leader, if this name server takes part in a group that can elect masters.
    pub(crate) fn leader(&self) -> Option<ServerId> {
        let now = self.working_raft().ok()?.metrics().borrow().clone();
        // openraft keeps a leader that has lost its majority until it hears of a newer one.
        let is_cut_off = now.current_leader == Some(self.member)
            && now.millis_since_quorum_ack.is_none_or(|ms| ms > CUT_OFF_MS);
        let works = now.running_state.is_ok() && !is_cut_off;
        now.current_leader
            .filter(|_| works)
            .map(ServerId::of_member)
    }

    /// While its disk hangs, this name server cannot learn of another leader. But the members show that one has elected a master.
    pub(crate) fn has_missed_election(&self) -> bool {
        if !self.log.is_stalled() {
            return false;
        }
        let brokers = self.brokers.lock();
        let is_outdated =
            |(name, set): (&str, &BrokerSet)| brokers.newest_epoch(name, set) > set.epoch;
        self.machine.read(|sets| sets.iter().any(is_outdated))
    }

    fn metadata(&self, done: Command) -> Command {
        let leader = self.leader().filter(|_| !self.has_missed_election());
        let ids: Vec<String> = self.peers.ids().map(|id| id.to_string()).collect();
        done.with_header(&GetMetaDataResponse {
            group: ids.join(";").into(),
            controller_leader_id: leader.map(|id| id.to_string().into()),
            controller_leader_address: leader.and_then(|id| self.peers.addr(id)).map(Cow::Borrowed),
            is_leader: leader == Some(self.id),
            peers: self.peers.to_string().into(),
        })
    }

    /// Masters and in-sync sets of the broker sets in the body, or of all.
    async fn sync_state(&self, request: &Command) -> Result<BrokerReplicasInfo, Refusal> {
        let names: Vec<String> = match &*request.body {
            [] => Vec::new(),
            body => minimq_protocol::json::decode(body)?,
        };
        self.confirm_lead().await?;
        let (now, brokers) = (self.now_ms(), self.brokers.lock());
        let is_there = |set: &str, id| brokers.is_there(set, id, now);
        let replicas_info_table = self.machine.read(|sets| {
            let wanted = sets.iter();
            let wanted =
                wanted.filter(|(name, _)| names.is_empty() || names.iter().any(|one| one == name));
            let info = wanted.map(|(name, set)| (name.to_owned(), info(name, set, is_there)));
            info.collect()
        });
        Ok(BrokerReplicasInfo {
            replicas_info_table,
        })
    }

    /// An old leader that is cut off from the others would show an old state.
    async fn confirm_lead(&self) -> Result<(), Refusal> {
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
                        to.leader_id.map(ServerId::of_member)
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

fn info(name: &str, set: &BrokerSet, is_there: impl Fn(&str, i64) -> bool) -> ReplicasInfo {
    let members = set.members.iter().filter(|(id, _)| set.has(**id));
    let members = members.map(|(id, member)| ReplicaIdentity {
        alive: is_there(name, *id),
        broker_address: member.addr.clone(),
        broker_id: *id,
        broker_name: name.to_owned(),
    });
    let in_sync = |one: &ReplicaIdentity| set.in_sync.contains(&one.broker_id);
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
