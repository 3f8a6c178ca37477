//! Sends heartbeats to the name servers that elect the master (`enableControllerMode`). Each carries the state of this
//! broker's log and, from a master, a *proposal*: the members that it wants in the in-sync set.
//!
//! The answers carry the state that the name servers have committed: who is master in which epoch, and who is in sync.
//! They become events of the state machine that sets this broker's role.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use minimq_protocol::code::response;
use minimq_protocol::header::{ReportMemberRequest, ReportMemberResponse};
use minimq_store::{StoreError, StoreRole};
use tokio::time::Instant;

use crate::base::{HeartbeatAnswer, HeartbeatExtras};
use crate::base::{PeerError, Target, boot_time, name_servers_of};

use super::master::MasterAddresses;
use super::role::{CommittedSetState, Event, Phase};
use super::{Replication, blocking, majority};

const TIMEOUT: Duration = Duration::from_secs(1);
/// Heartbeat interval while the master or the in-sync set is about to change.
const FAST_INTERVAL: Duration = Duration::from_millis(100);
/// With `quickFailover`, a master is replaced after this number of missed heartbeats.
const MAX_MISSED_HEARTBEATS: u64 = 6;
/// With `quickFailover`, a master is replaced only after a silence of this many leases, however short the heartbeat
/// interval is.
const MIN_SILENT_LEASES: f64 = 1.5;
/// A larger clock skew against a name server is logged. `mqadmin cluster health` has the same limit.
const MAX_CLOCK_SKEW_MS: u64 = 5_000;

struct HeartbeatOutcome {
    server: String,
    /// The epoch that the heartbeat carried.
    epoch: i64,
    sent_ms: i64,
    /// `Ok(None)`: the name server accepted the heartbeat, but sent no state.
    answer: Result<Option<HeartbeatAnswer>, PeerError>,
}

#[derive(Debug, PartialEq)]
enum Reply {
    Accepted,
    Refused(String),
    NoAnswer,
}

fn parse_committed_state(header: ReportMemberResponse<'_>) -> Option<CommittedSetState> {
    let addresses = header.ha_server_addr.zip(header.master_addr);
    let addresses = addresses.map(|(log, clients)| MasterAddresses {
        log: log.into_owned(),
        clients: clients.into_owned(),
    });
    let in_sync = header.in_sync.split(',').filter(|id| !id.is_empty());
    Some(CommittedSetState {
        epoch: header.epoch,
        version: header.version,
        master: header.master_broker_id.zip(addresses),
        in_sync: in_sync.map(|id| id.parse().ok()).collect::<Option<_>>()?,
    })
}

#[derive(Debug, Default)]
struct LoggedProblems {
    /// The last logged reason why this broker cannot take part in elections.
    problem: Option<String>,
    replies: BTreeMap<String, Reply>,
    skewed_servers: BTreeSet<String>,
}

impl LoggedProblems {
    /// Logs clock skew once for each name server. `sent_ms` and `answered_ms` are times of the local clock.
    fn compare_clocks(&mut self, server: &str, server_ms: i64, (sent_ms, answered_ms): (i64, i64)) {
        // The server read its clock between request and answer. Take the closest local time in that span, so that
        // latency does not count as skew.
        let local_ms = server_ms.max(sent_ms).min(answered_ms);
        let skew_ms = local_ms.abs_diff(server_ms);
        let warned = &mut self.skewed_servers;
        // Reset the warning only at half the limit, so that a skew near the limit is not logged repeatedly.
        if skew_ms <= MAX_CLOCK_SKEW_MS / 2 {
            warned.remove(server);
        } else if skew_ms > MAX_CLOCK_SKEW_MS && warned.insert(server.to_owned()) {
            let side = if local_ms > server_ms {
                "ahead of"
            } else {
                "behind"
            };
            tracing::warn!(
                "the clock of this broker is {} s {side} that of the name server {server}. Elections do not depend on \
                 it, but delayed messages, searches by time and retention go by the brokers' clocks: synchronise the \
                 clocks, by NTP for instance",
                skew_ms / 1000
            );
        }
    }

    fn log_if_changed(&mut self, problem: Option<String>) {
        let last_logged = &mut self.problem;
        if *last_logged != problem {
            if let Some(problem) = &problem {
                tracing::error!("{problem}");
            }
            *last_logged = problem;
        }
    }
}

impl Replication {
    pub(crate) async fn run_election_heartbeats(self: Arc<Self>) {
        if !self.role.uses_elections() {
            return;
        }
        let mut logged = LoggedProblems::default();
        self.update_election_problem(&mut logged);
        let mut calls = FuturesUnordered::new();
        // The name servers that have not answered their last heartbeat. They are skipped, so that a vanished server
        // does not delay the heartbeats to the others.
        let mut in_flight = BTreeSet::new();
        let mut member_counts = BTreeMap::new();
        let mut last_sent = None::<Instant>;
        let heartbeat_loop = async {
            loop {
                let interval = self.config.get().store.broker_heartbeat_interval;
                let pause = if self.expects_change() {
                    FAST_INTERVAL
                } else {
                    Duration::from_millis(interval)
                };
                let due = last_sent.map_or_else(Instant::now, |sent| sent + pause);
                tokio::select! {
                    biased;
                    Some(outcome) = calls.next() => {
                        let HeartbeatOutcome { server, .. } = &outcome;
                        in_flight.remove(server);
                        self.follow_set_size(&outcome, &mut member_counts);
                        self.handle_answer(outcome, &mut logged);
                        continue;
                    }
                    () = tokio::time::sleep_until(due) => {}
                    () = self.role.heartbeat_now.notified() => {}
                }
                last_sent = Some(Instant::now());
                let mut servers = name_servers_of(&self.config.get());
                logged.replies.retain(|server, _| servers.contains(server));
                member_counts.retain(|server, _| servers.contains(server));
                servers.retain(|server| !in_flight.contains(server));
                let leaving = false;
                match self.send_heartbeats(&servers, leaving).await {
                    Ok(heartbeats) => {
                        calls.extend(heartbeats);
                        in_flight.extend(servers);
                    }
                    Err(error) => logged.log_if_changed(Some(format!(
                        "this broker takes no part in elections: {error}"
                    ))),
                }
            }
        };
        self.stopping.run_until_cancelled(heartbeat_loop).await;
    }

    pub(super) async fn send_final_heartbeat(self: &Arc<Self>) {
        let servers = name_servers_of(&self.config.get());
        let leaving = true;
        // If this fails, the name servers notice the stop a little later.
        if let Ok(heartbeats) = self.send_heartbeats(&servers, leaving).await {
            futures_util::future::join_all(heartbeats).await;
        }
    }

    fn expects_change(&self) -> bool {
        if self.config.get().is_slave() {
            self.master.trouble().is_some() || !self.role.is_known()
        } else {
            self.slaves.proposes_change()
        }
    }

    /// `member_counts` has the size of the set according to each name server that answers. The largest one counts, so
    /// that an outdated name server cannot lower the majority.
    fn follow_set_size(
        &self,
        outcome: &HeartbeatOutcome,
        member_counts: &mut BTreeMap<String, usize>,
    ) {
        let answer = outcome.answer.as_ref().ok().and_then(Option::as_ref);
        let count = answer.and_then(|answer| usize::try_from(answer.header.member_count?).ok());
        let Some(count) = count else {
            member_counts.remove(&outcome.server);
            return;
        };
        member_counts.insert(outcome.server.clone(), count);
        let largest = member_counts.values().copied().fold(count, usize::max);
        if majority::follow(&self.config, largest) {
            self.slaves.refresh(&self.config.get());
        }
    }

    fn handle_answer(&self, outcome: HeartbeatOutcome, logged: &mut LoggedProblems) {
        let HeartbeatOutcome {
            server,
            epoch,
            sent_ms,
            answer,
        } = outcome;
        let reply = match answer {
            Ok(Some(HeartbeatAnswer {
                header,
                unhealthy_members,
            })) => {
                if let Some(verdict) = unhealthy_members {
                    self.machine_health.set_verdict(verdict);
                }
                if let Some(time) = header.time {
                    logged.compare_clocks(&server, time, (sent_ms, self.clock.now_ms()));
                }
                if header.step_down {
                    self.role.post(Event::StepDown { epoch });
                }
                // Ignore a state that makes this broker master while it lacks the ACL users of its set.
                if let Some(committed) = parse_committed_state(header)
                    && self.admit_election_result(&committed)
                {
                    self.role.post(Event::Committed(committed));
                }
                Reply::Accepted
            }
            Ok(None) => Reply::Accepted,
            Err(PeerError::Refused {
                code: response::REQUEST_CODE_NOT_SUPPORTED,
                ..
            }) => Reply::Refused(format!(
                "enableControllerMode=true, but the name server {server} elects no masters: start it with \
                 enableControllerInNamesrv=true"
            )),
            Err(PeerError::Refused { remark, .. }) => Reply::Refused(format!(
                "the name server {server} refuses this broker as a member of {}: {remark}",
                self.identity.name
            )),
            // Not logged here: the task that registers this broker already logs unreachable name servers.
            Err(PeerError::Call(_)) => Reply::NoAnswer,
        };
        logged.replies.insert(server, reply);
        self.update_election_problem(logged);
    }

    fn update_election_problem(&self, logged: &mut LoggedProblems) {
        let is_silent = |server: &String| logged.replies.get(server) == Some(&Reply::NoAnswer);
        let problem = if name_servers_of(&self.config.get()).iter().all(is_silent) {
            Some("no name server answers this broker (namesrvAddr): it keeps its role, and gets no new one".to_owned())
        } else {
            logged.replies.values().find_map(|reply| match reply {
                Reply::Refused(reason) => Some(reason.clone()),
                Reply::Accepted | Reply::NoAnswer => None,
            })
        };
        self.role.election_problem.lock().clone_from(&problem);
        logged.log_if_changed(problem);
    }

    /// Triggers a heartbeat at once if this master proposes another in-sync set, because sends wait for a lost slave
    /// until the name servers have removed that slave.
    pub(crate) fn report_in_sync_change(&self) {
        if self.slaves.proposal().is_some() && self.slaves.proposes_change() {
            self.role.heartbeat_now.notify_one();
        }
    }

    /// `leaving` announces that this broker stops.
    async fn send_heartbeats(
        &self,
        servers: &[String],
        leaving: bool,
    ) -> Result<Vec<impl Future<Output = HeartbeatOutcome> + use<>>, StoreError> {
        let store = self.store.clone();
        // `take_part` loads the store's id and epochs, or creates them. Pass `Slave` even on a master, because `Master`
        // would begin a new epoch.
        let epoch_state = blocking(move || store.log_store().take_part(StoreRole::Slave)).await?;
        let end = self.store.log().max_offset();
        let (epoch, phase, declines_election) = {
            let machine = self.role.machine.lock();
            (
                machine.term(),
                machine.phase(),
                machine.declines_election(boot_time()),
            )
        };
        let is_master = phase == Phase::Leading && !self.config.get().is_slave();
        self.slaves.set_slow(self.machine_health.slow_members());
        let proposal = is_master.then(|| self.slaves.proposal()).flatten();
        let in_sync = proposal.as_ref().map(|(_, in_sync)| {
            let local_id = std::iter::once(self.identity.id);
            let ids: Vec<String> = local_id
                .chain(in_sync.iter().copied())
                .map(|id| id.to_string())
                .collect();
            ids.join(",").into()
        });
        let header = ReportMemberRequest {
            broker_name: &self.identity.name,
            broker_id: self.identity.id,
            store_id: &format!("{:032x}", epoch_state.store_id),
            broker_addr: &self.identity.address,
            ha_server_addr: &self.identity.ha_address,
            // Three epochs: that of the current role, the highest ever seen, and that of the log's last record.
            epoch,
            newest_epoch: epoch_state.newest_seen,
            log_epoch: epoch_state.last_epoch(end),
            log_end: end.get(),
            // False if a power cut may have removed the end of the log.
            intact: epoch_state.intact,
            electable: self.role.files.is_electable()
                && !self.role.is_stopping.load(Ordering::Relaxed)
                && self.log.refuse_while_damaged().is_ok()
                && self.has_users_to_lead(),
            leaving: leaving || declines_election,
            in_sync,
            // The version of the in-sync set that the proposal replaces.
            version: proposal.map(|(version, _)| version),
        };
        let config = self.config.get();
        let quick_failover =
            self.role.quick_failover && self.role.files.fails_over_quickly(&config);
        let extras = HeartbeatExtras {
            name_server_count: name_servers_of(&config).len(),
            cannot_write: self.store.log_store().gate().cannot_write(),
            allowed_silence_ms: quick_failover.then(|| {
                let missed_ms = MAX_MISSED_HEARTBEATS * config.store.broker_heartbeat_interval;
                let min_silence = self.timings.short_lease.mul_f64(MIN_SILENT_LEASES);
                Duration::from_millis(missed_ms)
                    .max(min_silence)
                    .as_millis() as i64
            }),
            health: self.health_sample(),
        };
        let sent_ms = self.clock.now_ms();
        let call = |server: String| {
            let answer = self
                .peers
                .send_heartbeat(Target::new(&server, TIMEOUT), &header, extras);
            async move {
                HeartbeatOutcome {
                    server,
                    epoch,
                    sent_ms,
                    answer: answer.await,
                }
            }
        };
        Ok(servers.iter().cloned().map(call).collect())
    }
}
