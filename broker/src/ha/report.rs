//! A member of a set that elects its master (`enableControllerMode`) reports to all name servers. Their answers say who is
//! master in which epoch, and become events of its role.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use minimq_protocol::code::response;
use minimq_protocol::header::{ReportMemberRequest, ReportMemberResponse};
use minimq_store::{StoreError, StoreRole};
use tokio::time::Instant;

use crate::base::{PeerError, Target, boot_time, name_servers_of};
use crate::base::{ReportAnswer, ReportExtras};

use super::master::Places;
use super::role::{Agreed, Event, Phase};
use super::{Replication, blocking};

/// How long a name server may take for an answer.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between reports while a change is under way.
const SOON: Duration = Duration::from_millis(100);
/// With `quickFailover`, a master is replaced when so many of its reports are missing.
const MISSED_REPORTS: u64 = 6;
const MIN_SILENCE_MS: u64 = 1_500;
/// Clocks that differ by more are named in the log, ms. `mqadmin clusterDiagnose` allows the same.
const CLOCKS_APART_MS: u64 = 5_000;

/// The end of one report.
struct Reported {
    server: String,
    /// The epoch that it named.
    epoch: i64,
    asked_ms: i64,
    answer: Result<Option<ReportAnswer>, PeerError>,
}

#[derive(Debug, PartialEq)]
enum Reply {
    Taken,
    Refused(String),
    Silence,
}

fn agreed_in(header: ReportMemberResponse<'_>) -> Option<Agreed> {
    let places = header.ha_server_addr.zip(header.master_addr);
    let places = places.map(|(log, clients)| Places {
        log: log.into_owned(),
        clients: clients.into_owned(),
    });
    let in_sync = header.in_sync.split(',').filter(|id| !id.is_empty());
    Some(Agreed {
        epoch: header.epoch,
        version: header.version,
        master: header.master_broker_id.zip(places),
        in_sync: in_sync.map(|id| id.parse().ok()).collect::<Option<_>>()?,
    })
}

/// What has been logged, so that it is not logged again.
#[derive(Debug, Default)]
struct Logged {
    /// Why name servers refuse the reports.
    trouble: Option<String>,
    /// What each name server has last done with a report.
    replies: BTreeMap<String, Reply>,
    /// The name servers whose clock differs.
    clocks_apart: BTreeSet<String>,
}

impl Logged {
    /// Logs clock skew once for each name server. `theirs` is its time; `asked` and `answered` are local times.
    fn compare_clocks(&mut self, server: &str, theirs: i64, (asked, answered): (i64, i64)) {
        let own = theirs.max(asked).min(answered);
        let apart_ms = own.abs_diff(theirs);
        let told = &mut self.clocks_apart;
        if apart_ms <= CLOCKS_APART_MS / 2 {
            told.remove(server);
        } else if apart_ms > CLOCKS_APART_MS && told.insert(server.to_owned()) {
            let side = if own > theirs { "ahead of" } else { "behind" };
            tracing::warn!(
                "the clock of this broker is {} s {side} that of the name server {server}. Elections do not depend on it, but \
                 delayed messages, searches by time and retention go by the brokers' clocks: synchronise the clocks, by NTP for \
                 instance",
                apart_ms / 1000
            );
        }
    }

    /// Logs an error unless it repeats the last one.
    fn tell(&mut self, trouble: Option<String>) {
        let told = &mut self.trouble;
        if *told != trouble {
            if let Some(trouble) = &trouble {
                tracing::error!("{trouble}");
            }
            *told = trouble;
        }
    }
}

impl Replication {
    /// Reports to the name servers until the broker stops.
    pub(crate) async fn take_part_in_elections(self: Arc<Self>) {
        if !self.role.is_elected() {
            return;
        }
        let mut logged = Logged::default();
        self.note_election_trouble(&mut logged);
        let mut calls = FuturesUnordered::new();
        // A name server that has vanished must not delay the reports to the others.
        let mut asked = BTreeSet::new();
        let mut sent = None::<Instant>;
        let report = async {
            loop {
                let interval = self.config.get().store.broker_heartbeat_interval;
                let pause = if self.changes_soon() {
                    SOON
                } else {
                    Duration::from_millis(interval)
                };
                let due = sent.map_or_else(Instant::now, |sent| sent + pause);
                tokio::select! {
                    biased;
                    Some(reported) = calls.next() => {
                        let Reported { server, .. } = &reported;
                        asked.remove(server);
                        self.take_answer(reported, &mut logged);
                        continue;
                    }
                    () = tokio::time::sleep_until(due) => {}
                    () = self.role.hurry.notified() => {}
                }
                sent = Some(Instant::now());
                let mut servers = name_servers_of(&self.config.get());
                logged.replies.retain(|server, _| servers.contains(server));
                servers.retain(|server| !asked.contains(server));
                match self.send_reports(&servers, false).await {
                    Ok(reports) => {
                        calls.extend(reports);
                        asked.extend(servers);
                    }
                    Err(error) => logged.tell(Some(format!(
                        "this broker takes no part in elections: {error}"
                    ))),
                }
            }
        };
        self.stopping.run_until_cancelled(report).await;
    }

    /// The last report before this broker stops.
    pub(super) async fn report_leaving(self: &Arc<Self>) {
        let servers = name_servers_of(&self.config.get());
        // Without it, the name servers notice the stop a little later.
        if let Ok(reports) = self.send_reports(&servers, true).await {
            futures_util::future::join_all(reports).await;
        }
    }

    /// Whether the in-sync set or the master is likely to change.
    fn changes_soon(&self) -> bool {
        if self.config.get().is_slave() {
            self.master.trouble().is_some() || !self.role.is_known()
        } else {
            self.slaves.proposes_change()
        }
    }

    /// Posts what a name server says about the set.
    fn take_answer(&self, reported: Reported, logged: &mut Logged) {
        let Reported {
            server,
            epoch,
            asked_ms,
            answer,
        } = reported;
        let reply = match answer {
            Ok(Some(ReportAnswer { header, verdict })) => {
                if let Some(verdict) = verdict {
                    self.machine_health.set_verdict(verdict);
                }
                if let Some(time) = header.time {
                    logged.compare_clocks(&server, time, (asked_ms, self.clock.now_ms()));
                }
                if header.step_down {
                    self.role.post(Event::StepDown { epoch });
                }
                if let Some(agreed) = agreed_in(header)
                    && self.check_users_for(&agreed)
                {
                    self.role.post(Event::Agreed(agreed));
                }
                Reply::Taken
            }
            Ok(None) => Reply::Taken,
            Err(PeerError::Refused {
                code: response::REQUEST_CODE_NOT_SUPPORTED,
                ..
            }) => Reply::Refused(format!(
                "enableControllerMode=true, but the name server {server} elects no masters: start it with enableControllerInNamesrv=true"
            )),
            Err(PeerError::Refused { remark, .. }) => Reply::Refused(format!(
                "the name server {server} refuses this broker as a member of {}: {remark}",
                self.identity.name
            )),
            // Registrations log that a name server does not answer.
            Err(PeerError::Call(_)) => Reply::Silence,
        };
        logged.replies.insert(server, reply);
        self.note_election_trouble(logged);
    }

    fn note_election_trouble(&self, logged: &mut Logged) {
        let is_silent = |server: &String| logged.replies.get(server) == Some(&Reply::Silence);
        let trouble = if name_servers_of(&self.config.get()).iter().all(is_silent) {
            Some("no name server answers this broker (namesrvAddr): it keeps its role, and gets no new one".to_owned())
        } else {
            logged.replies.values().find_map(|reply| match reply {
                Reply::Refused(why) => Some(why.clone()),
                Reply::Taken | Reply::Silence => None,
            })
        };
        self.role.election_trouble.lock().clone_from(&trouble);
        logged.tell(trouble);
    }

    /// Sends wait for a lost slave until the name servers have removed it, so that proposal must not wait for the next heartbeat.
    pub(crate) fn report_change_of_set(&self) {
        if self.slaves.proposal().is_some() && self.slaves.proposes_change() {
            self.role.hurry.notify_one();
        }
    }

    /// Returns the answers to come.
    async fn send_reports(
        &self,
        servers: &[String],
        leaving: bool,
    ) -> Result<Vec<impl Future<Output = Reported> + use<>>, StoreError> {
        let store = self.store.clone();
        let part = blocking(move || store.log_store().take_part(StoreRole::Slave)).await?;
        let end = self.store.log().max_offset();
        let (epoch, phase, stands_back) = {
            let machine = self.role.machine.lock();
            (
                machine.term(),
                machine.phase(),
                machine.stands_back(boot_time()),
            )
        };
        let leads = phase == Phase::Leading && !self.config.get().is_slave();
        self.slaves.set_slow(self.machine_health.slow_members());
        let proposal = leads.then(|| self.slaves.proposal()).flatten();
        let in_sync = proposal.as_ref().map(|(_, in_sync)| {
            let own = std::iter::once(self.identity.id);
            let ids: Vec<String> = own
                .chain(in_sync.iter().copied())
                .map(|id| id.to_string())
                .collect();
            ids.join(",").into()
        });
        let header = ReportMemberRequest {
            broker_name: &self.identity.name,
            broker_id: self.identity.id,
            store_id: &format!("{:032x}", part.store_id),
            broker_addr: &self.identity.address,
            ha_server_addr: &self.identity.ha_address,
            epoch,
            newest_epoch: part.newest_seen,
            log_epoch: part.last_epoch(end),
            log_end: end.get(),
            intact: part.intact,
            electable: self.role.files.is_electable()
                && !self.role.is_stopping.load(Ordering::Relaxed)
                && self.log.refuse_while_damaged().is_ok()
                && self.has_users_to_lead(),
            leaving: leaving || stands_back,
            in_sync,
            version: proposal.map(|(version, _)| version),
        };
        let keys = self.config.get();
        let is_quick = self.role.is_quick && self.role.files.fails_over_quickly(&keys);
        let extras = ReportExtras {
            name_server_count: name_servers_of(&keys).len(),
            cannot_write: self.store.log_store().gate().cannot_write(),
            allowed_silence_ms: is_quick.then(|| {
                (MISSED_REPORTS * keys.store.broker_heartbeat_interval).max(MIN_SILENCE_MS) as i64
            }),
            vitals: self.vitals(),
        };
        let asked_ms = self.clock.now_ms();
        let call = |server: String| {
            let answer = self
                .peers
                .report(Target::new(&server, TIMEOUT), &header, extras);
            async move {
                Reported {
                    server,
                    epoch,
                    asked_ms,
                    answer: answer.await,
                }
            }
        };
        Ok(servers.iter().cloned().map(call).collect())
    }
}
