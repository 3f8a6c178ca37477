//! A master follows the leader of the name servers with a long poll. A slave that starts waits for its master.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::internal::catalog::map::{self, Read, Reason, Update};
use minimq_protocol::internal::catalog::sets::{Standing, StandingReport};
use minimq_protocol::internal::catalog::setting::Kind;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout};

use crate::base::{Refusal, Target, may_block, name_servers_of};
use crate::log::Phase;

use super::{Catalog, Failure, Verdict, View, Work};

/// How long the leader may hold a poll. Pending entries are tried again after each.
const POLL_MS: i64 = 1_000;
/// The pause after a failure doubles from the first value to the second.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(250);
/// How long a request waits for name servers that elect a leader. Stock tools give up after 3 s.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const MASTER_TIMEOUT: Duration = Duration::from_secs(3);

impl Catalog {
    /// Asks whether the cluster has a catalog. The answers to registrations tell that too, but a start has to know before it serves.
    pub(crate) async fn probe(&self) {
        if self.governs() && !self.restore_note().exists() {
            return;
        }
        let ask = |server: &String| {
            self.peers
                .has_catalog(Target::new(server, PROBE_TIMEOUT), &self.identity.cluster)
        };
        let servers = name_servers_of(&self.config.get());
        if let Some(has_catalog) = join_all(servers.iter().map(ask))
            .await
            .into_iter()
            .flatten()
            .max()
        {
            self.log.catch_up.hear_name_server(has_catalog);
        }
    }

    /// Follows the catalog until the broker stops.
    pub(crate) async fn keep_following(self: Arc<Self>) {
        loop {
            let term = self.log.catch_up.state().term;
            let work = async {
                tokio::join!(
                    self.follow(),
                    self.limit_wait(term),
                    self.keep_users(),
                    self.keep_users_without_master(),
                    self.keep_modules()
                )
            };
            tokio::select! {
                biased;
                () = self.stopping.cancelled() => return,
                _ = self.log.catch_up.until(|state| state.term != term) => {}
                _ = work => {}
            }
        }
    }

    /// Returns when this broker no longer waits for the catalog, or after `limit`.
    pub(crate) async fn wait_until_caught_up(&self, limit: Duration) {
        let caught_up = self
            .log
            .catch_up
            .until(|state| state.phase != Phase::Waiting);
        self.stopping
            .run_until_cancelled(timeout(limit, caught_up))
            .await;
    }

    /// `None`: for ever.
    pub(super) fn wait_limit(&self) -> Option<Duration> {
        self.config
            .get()
            .catalog_wait_ms
            .try_into()
            .ok()
            .map(Duration::from_millis)
    }

    /// Never returns.
    async fn limit_wait(&self, term: u64) {
        if let Some(limit) = self.wait_limit().filter(|_| !self.log.catch_up.serves()) {
            sleep(limit).await;
            self.stop_waiting(term);
        }
        std::future::pending().await
    }

    pub(super) fn stop_waiting(&self, term: u64) {
        if self.serve_with_copy(term) == Phase::Waiting {
            tracing::warn!("{}", self.why_not_following().unwrap_or_default());
        }
    }

    /// Returns the phase before.
    fn serve_with_copy(&self, term: u64) -> Phase {
        self.keys.refresh();
        self.log.catch_up.advance(term, |phase| match phase {
            Phase::Waiting => Phase::Stale,
            other => other,
        })
    }

    /// Returns when there is nothing more to do in this term.
    async fn follow(self: &Arc<Self>) {
        let mut pause = MIN_PAUSE;
        loop {
            let outcome = if self.config.get().is_slave() {
                self.follow_master().await
            } else {
                self.follow_leader().await
            };
            self.note_failure(outcome.as_ref().err());
            if outcome.is_err() {
                sleep(pause).await;
                pause = (pause * 2).min(MAX_PAUSE);
            } else if self.log.catch_up.is_current()
                && (!self.governs() || self.config.get().is_slave())
            {
                return;
            } else {
                pause = MIN_PAUSE;
            }
        }
    }

    fn note_failure(&self, refusal: Option<&Refusal>) {
        let mut view = self.view.lock();
        let since = view
            .failure
            .as_ref()
            .map_or_else(Instant::now, |failure| failure.since);
        view.failure = refusal.map(|refusal| Failure {
            since,
            cause: refusal.remark.to_string(),
        });
    }

    /// The right to apply and change the catalog. Of an earlier term, only what it has found out about the store counts.
    pub(super) async fn take_turn(&self) -> MutexGuard<'_, Work> {
        let mut work = self.turn.lock().await;
        let term = self.log.catch_up.state().term;
        if work.term != term {
            *work = Work {
                term,
                answers: work.answers + 1,
                is_joining: work.is_joining,
                wiped: work.wiped,
                ..Work::default()
            };
            *self.view.lock() = View::default();
        }
        work
    }

    async fn follow_leader(self: &Arc<Self>) -> Result<(), Refusal> {
        let mut work = self.take_turn().await;
        // A master may first have to get its log, and so its copy, back from a slave.
        drop(self.log.journal.writer()?);
        self.leave_if_restored().await?;
        if !self.governs() {
            self.conclude(&work, Verdict::of(Standing::NoCatalog));
            return Ok(());
        }
        if let Err(refusal) = self.serve_if_nothing_is_missing(work.term).await {
            return self.take_answer(&mut work, Err(refusal));
        }
        let read = self.next_read(&work, if work.has_content { POLL_MS } else { 0 });
        let answers = work.answers;
        drop(work);
        let answer = self.name_servers.read(&read).await;
        work = self.take_turn().await;
        if work.answers == answers {
            self.take_answer(&mut work, answer)?;
        }
        self.claim_places(&mut work).await
    }

    /// Reading and checking a large catalog would prolong a failover. So a new master that lacks no change serves meanwhile.
    async fn serve_if_nothing_is_missing(&self, term: u64) -> Result<(), map::Refusal> {
        // Only the whole catalog shows whether it continues the copy, and an operator may want to wait for that.
        if !self.log.catch_up.waits_after_failover() || self.wait_limit().is_none() {
            return Ok(());
        }
        let own = self.copy().version();
        let mut read = Read::default();
        // Users travel beside the journal, and have the revision at which they last changed.
        read.known = match self.replication.users {
            Some(_) => self.users_version(),
            None => own.clone(),
        };
        if own.is_none() || read.known.is_none() {
            return Ok(());
        }
        let changes = self.name_servers.read(&read).await?;
        let keys = changes.entries.iter().map(|entry| &entry.key);
        let lacks_users = keys
            .chain(&changes.removed)
            .any(|key| matches!(Kind::split(key), Some((Kind::User, _))));
        if changes.version == own && !changes.is_whole && !lacks_users {
            self.serve_with_copy(term);
        }
        Ok(())
    }

    /// Reads and applies every change that the leader has acknowledged.
    pub(super) async fn catch_up(&self, work: &mut Work) -> Result<(), Refusal> {
        let answer = self.read_now(work).await?;
        self.take_answer(work, Ok(answer))
    }

    pub(super) async fn read_now(&self, work: &mut Work) -> Result<Update, Refusal> {
        self.log.refuse_on_slave()?;
        self.leave_if_restored().await?;
        let name_servers = self.name_servers.clone().retrying_for(LEADER_TIMEOUT);
        Ok(name_servers.read(&self.next_read(work, 0)).await?)
    }

    fn next_read(&self, work: &Work, wait_ms: i64) -> Read {
        let known = self.content().version.clone();
        let mut read = Read::default();
        read.known = (work.has_content && known.revision > 0).then_some(known);
        read.progress = self.progress();
        read.wait_ms = wait_ms;
        read
    }

    pub(super) fn take_answer(
        &self,
        work: &mut Work,
        answer: Result<Update, map::Refusal>,
    ) -> Result<(), Refusal> {
        let refusal = match answer {
            Ok(update) => return may_block(|| self.take_update(work, update)),
            Err(refusal) => refusal,
        };
        if refusal.reason == Reason::Unsupported {
            may_block(|| self.take_update(work, Update::default()))?;
        }
        // Name servers may come back with an older catalog, which its changes alone do not show.
        work.has_content = false;
        Err(refusal.into())
    }

    /// A slave has caught up when it has what a master has that has caught up itself.
    async fn follow_master(&self) -> Result<(), Refusal> {
        let term = self.take_turn().await.term;
        if self.log.catch_up.is_current() {
            return self.forget_restore();
        }
        let master = self.ask_master().await?;
        self.forget_restore()?;
        let is_outside = master.standing == Standing::Outside && !master.serves;
        if is_outside {
            self.log.catch_up.advance(term, |_| Phase::AdminsOnly);
        }
        self.view.lock().verdict = is_outside.then(|| Verdict {
            standing: Standing::Outside,
            reason: master.trouble.clone(),
        });
        if !master.is_master || !master.is_caught_up {
            return Err(Refusal::error("its master has not caught up"));
        }
        let lacks = |wanted: &map::Version| {
            self.copy()
                .version()
                .is_none_or(|own| own.id != wanted.id || own.revision < wanted.revision)
        };
        let copied = async {
            while master.applied.as_ref().is_some_and(lacks) {
                sleep(MIN_PAUSE).await;
            }
        };
        timeout(MASTER_TIMEOUT, copied)
            .await
            .map_err(|_| Refusal::error("it has yet to copy the log of its master"))?;
        self.keys.refresh();
        self.log.catch_up.advance(term, |_| Phase::Current);
        Ok(())
    }

    async fn ask_master(&self) -> Result<StandingReport, Refusal> {
        let places = self.replication.master.places();
        let address = places
            .ok_or_else(|| Refusal::error("its set has no master"))?
            .clients;
        let call = self
            .peers
            .catalog_standing(Target::new(&address, MASTER_TIMEOUT));
        call.await.map_err(|error| {
            Refusal::error(format!("its master at {address} cannot be asked: {error}"))
        })
    }
}
