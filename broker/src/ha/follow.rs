//! A slave copies the log of its master (`HAClient` of RocketMQ 4.9.8): it connects, retries, and cuts its log where that
//! differs from the master's.
//!
//! The logs differ when a master lost its last messages in a crash, and then wrote new ones at their offsets. A mini-MQ slave
//! finds that place by comparing the epochs of both logs. A RocketMQ master has no epochs; so before a slave appends anything, it
//! also requests the end of what it already has, and compares the bytes.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use minimq_store::commit_log::scanner::{LogScanner, Step};
use minimq_store::internal::cut_log;
use minimq_store::{PhysicalOffset, Store};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::base::{Refusal, Target, in_thread};
use crate::log::journal::Gap;

use super::confirmed::CutPolicy;
use super::copy::{CopyError, LogCopy, TIMEOUT};
use super::exchange::{ConnectionError, send};
use super::frame::{Frame, MasterLog};
use super::join::JoinError;
use super::master::Places;
use super::range::{CopyStart, LogMismatch, Range};
use super::{Replication, blocking, range};

/// Pause before the slave connects again.
const RETRY: Duration = Duration::from_secs(1);
/// The same after a change of master: sends wait for slaves that are in sync.
const RETRY_SOON: Duration = Duration::from_millis(100);
/// How long a slave that stops waits to be removed from the in-sync set.
const LEAVE: Duration = Duration::from_millis(1_500);
/// Errors that end in this time are not logged after a change of master.
const ELECTION: Duration = Duration::from_secs(3);
/// While nothing is copied, the slave asks the name servers at this interval where the master is.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// The start of the record that contains the byte at `at`.
pub(super) fn record_start(store: &Store, at: i64) -> Result<i64, CopyError> {
    let log = store.log();
    let holes = store.log_store().damage().ranges();
    let after_holes = holes
        .iter()
        .map(|hole| hole.to.get())
        .rfind(|end| *end <= at);
    let file_start = at - at.rem_euclid(log.file_size());
    let mut scanner = LogScanner::over(log.clone(), file_start.max(after_holes.unwrap_or(0)));
    loop {
        let next = match scanner.step(at)? {
            Step::Record(_) | Step::EndOfFile => continue,
            Step::Damaged { size, .. } => size as i64,
            Step::CaughtUp | Step::Nothing { .. } => break,
        };
        scanner.seek(scanner.position() + next);
    }
    Ok(scanner.position().min(at))
}

impl Replication {
    /// Cuts what the master lacks. Refuses to remove the whole log, more than `most` bytes, or what `policy` protects.
    fn cut_other_records(&self, at: i64, most: i64, policy: CutPolicy) -> Result<(), CopyError> {
        let log = self.store.log();
        let point = record_start(&self.store, at)?;
        let len = log.max_offset().get() - point;
        if point <= log.min_offset().get() || len > most {
            return Err(LogMismatch::TooMuch { at: point, len }.into());
        }
        if policy.forbids_cut_at(point) {
            return Err(LogMismatch::Confirmed(point).into());
        }
        if let Some(users) = &self.users {
            users.log_is_lost_from(at);
        }
        let aside = policy.kind_of_copy(point);
        let kept = cut_log(&self.store, PhysicalOffset(point), aside)?;
        let kept = kept.unwrap_or_default();
        tracing::warn!(
            "the log of this slave differs from its master's from offset {point} on: the master has lost these messages. \
             The slave keeps them in {}, removes them from its log and restarts",
            kept.display()
        );
        Ok(())
    }

    /// Starts the tasks that copy the master. They end when this broker stops or becomes master.
    pub(crate) fn start_following(self: &Arc<Self>) {
        let left = self.stopping.child_token();
        *self.master.left.lock() = left.clone();
        let copying = &self.master.copying;
        let ha = self.clone();
        copying.reopen();
        self.tasks.spawn(copying.track_future(async move {
            left.run_until_cancelled(async { tokio::join!(ha.follow_master(), ha.copy_tables()) })
                .await;
        }));
    }

    /// Ends them. Fails if the log is about to be cut.
    pub(super) async fn stop_following(&self) -> Result<(), Refusal> {
        self.master.left.lock().cancel();
        self.master.copying.close();
        self.master.copying.wait().await;
        if self.store.log_store().gate().is_closed() {
            return Err(Refusal::error(
                "this slave starts again because its log differs from its master's: try again in a few seconds",
            ));
        }
        Ok(())
    }

    /// Before a slave stops: it tells its master, and goes on acknowledging until sends no longer wait for it.
    pub(crate) async fn leave_master(&self) {
        self.master.leaving.cancel();
        let mut is_connected = self.master.is_leavable.subscribe();
        let _ =
            tokio::time::timeout(LEAVE, is_connected.wait_for(|is_connected| !is_connected)).await;
    }

    async fn follow_master(self: &Arc<Self>) -> Infallible {
        let mut follower = Follower {
            ha: self,
            compared: range::COMPARED,
            last_lookup: None,
            failing: (Instant::now(), false),
            begun: Instant::now(),
            has_connected: false,
            cut_policy: CutPolicy::default(),
        };
        follower.run().await
    }

    /// The addresses of the master. Waits until a name server knows them.
    pub(super) async fn master_places(&self) -> Places {
        let mut known = self.master.watch();
        // A master that starts together with its slave registers a moment later.
        let mut interval = RETRY / 2;
        loop {
            let found = tokio::time::timeout(interval, known.wait_for(Option::is_some)).await;
            if let Ok(Ok(places)) = found
                && let Some(places) = places.clone()
            {
                return places;
            }
            // The answer to a registration contains the master's addresses.
            self.registration.changed();
            interval = LOOKUP_INTERVAL.min(interval * 2);
        }
    }
}

/// Says for as long as it lives that a connection exists on which the slave can leave.
struct Leavable<'b>(&'b Replication);

impl<'b> Leavable<'b> {
    fn new(ha: &'b Replication) -> Self {
        ha.master
            .is_leavable
            .send_replace(ha.master.writes_journal());
        Self(ha)
    }
}

impl Drop for Leavable<'_> {
    fn drop(&mut self) {
        self.0.master.is_leavable.send_replace(false);
    }
}

/// Waits for a gap that is new to this receiver.
async fn next_gap(mut gaps: watch::Receiver<Option<Gap>>) -> Option<Gap> {
    loop {
        gaps.changed().await.ok()?;
        if let Some(gap) = *gaps.borrow_and_update() {
            return Some(gap);
        }
    }
}

struct Follower<'b> {
    ha: &'b Arc<Replication>,
    /// How many bytes that both logs have are compared.
    compared: i64,
    /// When the name servers were last asked for the master.
    last_lookup: Option<Instant>,
    /// Since when copying fails with the present error, and whether that was logged.
    failing: (Instant, bool),
    begun: Instant,
    /// Whether the present attempt has got as far as the master's log.
    has_connected: bool,
    /// For the present master.
    cut_policy: CutPolicy,
}

impl Follower<'_> {
    async fn run(&mut self) -> Infallible {
        loop {
            let master = self.ha.master_places().await;
            let mut known = self.ha.master.watch();
            let is_elected = self.ha.role.is_elected();
            // Also during the handshake, which a vanished master never answers.
            let ended = tokio::select! {
                biased;
                Err(ended) = self.follow(&master) => ended,
                _ = known.wait_for(|now| now.as_ref() != Some(&master)), if is_elected => CopyError::OtherMaster,
            };
            // A connection that breaks does not show that the master is away, and a slave that is behind must not seem ready until the next one.
            if !std::mem::take(&mut self.has_connected) {
                self.ha.master.progress.master_is_away();
            }
            let compared_all = self.compared >= self.ha.store.log().max_offset().get();
            let ended = match ended {
                // The master has deleted what lies before.
                CopyError::Mismatch(LogMismatch::CompareMore(_)) if compared_all => {
                    CopyError::Mismatch(LogMismatch::Unrelated)
                }
                CopyError::Mismatch(LogMismatch::CompareMore(from)) => {
                    tracing::info!(
                        "the master's log differs at offset {from}: comparing from an earlier offset on"
                    );
                    self.compared = self.compared.saturating_mul(16);
                    continue;
                }
                CopyError::Mismatch(mismatch) => match self.cut_log(mismatch).await {
                    Ok(()) => return std::future::pending().await,
                    Err(ended) => ended,
                },
                ended => ended,
            };
            if matches!(ended, CopyError::SteppedDown) {
                if !self.ha.master.writes_journal() {
                    self.ha.copy_last_tables(&master.clients).await;
                }
                self.ha.role.release();
            }
            if self.ha.master.leaving.is_cancelled() {
                return std::future::pending().await;
            }
            let trouble = format!("cannot copy the master at {}: {ended}", master.log);
            self.tell(trouble, ended.needs_operator());
            if self
                .last_lookup
                .is_none_or(|last| last.elapsed() >= LOOKUP_INTERVAL)
            {
                self.last_lookup = Some(Instant::now());
                self.ha.registration.changed();
            }
            // Soon after an election, it is worth trying often.
            let is_new = self.failing.0.elapsed() < ELECTION;
            let pause = if self.expects_changes() && is_new {
                RETRY_SOON
            } else {
                RETRY
            };
            let mut known = self.ha.master.watch();
            let _ =
                tokio::time::timeout(pause, known.wait_for(|now| now.as_ref() != Some(&master)))
                    .await;
        }
    }

    /// Whether the master may be one that is just taking over.
    fn expects_changes(&self) -> bool {
        self.ha.role.is_elected()
            || self.begun.elapsed() < ELECTION && self.ha.role.files.assigned().is_some()
    }

    /// Logs why copying fails, once for each error.
    fn tell(&mut self, trouble: String, needs_operator: bool) {
        self.ha
            .master
            .needs_operator
            .store(needs_operator, std::sync::atomic::Ordering::Relaxed);
        if self.ha.master.trouble().as_ref() != Some(&trouble) {
            self.ha.master.set_trouble(Some(trouble.clone()));
            self.failing = (Instant::now(), false);
        }
        let (since, logged) = self.failing;
        // A broker that was elected takes a moment to become master.
        if logged || self.expects_changes() && since.elapsed() < ELECTION {
            return;
        }
        self.failing.1 = true;
        if needs_operator {
            tracing::error!("{trouble}");
        } else {
            tracing::warn!("{trouble}");
        }
    }

    async fn follow(&mut self, master: &Places) -> Result<Infallible, CopyError> {
        if master.log == self.ha.identity.ha_address {
            return Err(CopyError::OwnAddress);
        }
        let connecting = self.ha.peers.connect_for_log(&master.log);
        let stream = tokio::time::timeout(TIMEOUT, connecting)
            .await
            .map_err(|_| CopyError::ConnectTimeout)?;
        let mut stream = stream.map_err(ConnectionError::from)?;
        // The handshake asks for a snapshot if the journal has a gap by then.
        let new_gap = next_gap(self.ha.log.journal.watch_gap());
        let joined = self.ha.join(&mut stream).await;
        if matches!(joined, Err(JoinError::MasterRestores)) {
            self.ha.offer_log(&mut stream).await?;
        }
        let master_log = joined?;
        let own = Range::of(self.ha.store.log());
        let mut lost_from = None;
        let (start, master_end) = match &master_log {
            Some(master_log) => {
                self.cut_policy = self.ha.cut_policy(master_log);
                let part = self.ha.store.log_store().epochs();
                let epochs = part.map_or_else(Vec::new, |part| part.epochs);
                let start = CopyStart::by_epochs(own, &epochs, master_log, self.compared);
                if own.is_empty() || range::share_an_epoch(&epochs, master_log) {
                    self.ha.role.files.belongs_to(&self.ha.identity.name);
                }
                lost_from = match start {
                    Err(LogMismatch::Lost(at)) => Some(at),
                    // The master could not copy across the gap between the logs, but another member can be elected.
                    Err(LogMismatch::Emptied { .. }) if self.ha.role.is_elected() => {
                        range::divergence(own, &epochs, master_log)
                    }
                    _ => None,
                };
                (start, master_log.end)
            }
            None => {
                let theirs = self.range_of(&master.clients).await?;
                self.cut_policy = CutPolicy::default();
                (CopyStart::by_range(own, theirs, self.compared), theirs.end)
            }
        };
        self.ha.master.progress.connected(master_end);
        self.has_connected = true;
        // An elected master would be elected again and again if only a member that cannot lead had the records.
        let can_restore = !self.ha.role.is_elected() || self.ha.role.files.is_electable();
        if let Some(at) = lost_from
            && self.cut_policy.forbids_cut_at(at)
            && can_restore
        {
            let sent = send(&mut stream, &Frame::LacksConfirmed(at)).await;
            sent.map_err(ConnectionError::from)?;
        }
        let start = start?;
        tracing::info!(
            "copying the master at {}: its log ends at {master_end}, this slave's at {}",
            master.log,
            own.end
        );
        self.learn_of(master, master_log.as_ref()).await?;
        let _leavable = Leavable::new(self.ha);
        let mut copy = LogCopy::new(self.ha, start, master_end, master_log);
        let ended = tokio::select! {
            biased;
            Err(ended) = copy.run(stream) => ended,
            Some(gap) = new_gap => CopyError::NeedsSnapshot(gap),
        };
        if copy.is_compared() {
            self.compared = range::COMPARED;
        } else if matches!(ended, CopyError::Closed) {
            // The master may have refused an offset after the end that its log had when it started. It may accept an earlier one.
            self.compared = self.compared.saturating_mul(16);
        }
        Err(ended)
    }

    /// Notes what kind of master this is. If it writes a journal, the tables come from the log from now on.
    async fn learn_of(&self, master: &Places, log: Option<&MasterLog>) -> Result<(), CopyError> {
        let checks = log.is_some_and(|log| log.terms.checks_forwarded);
        *self.ha.master.checking.lock() = checks.then(|| master.clients.clone());
        let role = log.and_then(|log| log.journaling_role);
        self.ha
            .master
            .has_journal
            .send_replace(Some(role.is_some()));
        let ha = self.ha.clone();
        let address = master.clients.clone();
        if role.is_some() {
            blocking(move || {
                ha.role.files.master_is(&address, role);
                ha.log.journal.reload()
            })
            .await?;
        }
        Ok(())
    }

    /// Removes from the slave's log what the master's does not have, which takes a restart of the broker. Starts that restart.
    async fn cut_log(&self, mismatch: LogMismatch) -> Result<(), CopyError> {
        let (ha, policy) = (self.ha.clone(), self.cut_policy);
        let cut = move || match mismatch {
            LogMismatch::Differs(at) => {
                ha.cut_other_records(at, ha.store.log().file_size(), policy)
            }
            LogMismatch::Lost(at) => ha.cut_other_records(at, i64::MAX, policy),
            LogMismatch::Deleted { first, end } => {
                tracing::warn!(
                    "the slave was away for longer than its master keeps messages (the slave's log ends at {end}, the master's begins \
                     at {first}): it deletes its log and copies the master's from the beginning"
                );
                Ok(ha.store.log_store().begin_anew()?)
            }
            mismatch => Err(mismatch.into()),
        };
        // A task of its own, so that a promotion waits for it.
        let cutting = self.ha.master.copying.spawn(in_thread(cut));
        cutting.await.flatten().unwrap_or(Err(CopyError::Closed))?;
        self.ha.start_again.cancel();
        Ok(())
    }

    /// Asks a broker where its log begins and ends.
    async fn range_of(&self, clients: &str) -> Result<Range, CopyError> {
        let answer = self.ha.peers.log_range(Target::new(clients, TIMEOUT)).await;
        let range = answer.map_err(|error| CopyError::NoLogRange(format!("{clients}: {error}")))?;
        Ok(Range {
            first: range.start,
            end: range.end,
        })
    }
}
