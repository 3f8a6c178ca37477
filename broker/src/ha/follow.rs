//! The slave's replication loop (`HAClient` of RocketMQ 4.9.8): connects to the master, retries after errors, and
//! truncates the local commit log where it diverges from the master's.
//!
//! The logs diverge when a master loses its last messages in a crash, and then writes new ones at their offsets. With a
//! mini-MQ master, the slave finds the divergence by comparing epochs. A RocketMQ master has no epochs, so before a
//! slave appends anything, it also requests the last part of its own log again and compares the bytes.
//!
//! Truncating takes a restart of the broker. If the master's log begins after the end of this one, the broker restarts
//! with an empty log.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::MASTER_ID;
use minimq_store::commit_log::scanner::{LogScanner, Step};
use minimq_store::{PhysicalOffset, Store};
use tokio::sync::watch;
use tokio::time::Instant;

use super::confirmed::TruncationPolicy;
use super::copy::{CopyError, CopySession, TIMEOUT};
use super::exchange::{ConnectionError, send};
use super::frame::{Frame, MasterLog};
use super::join::JoinError;
use super::master::{MasterAddresses, ReplicationError};
use super::range::{CopyStart, LogBounds, LogMismatch};
use super::{Replication, blocking, epochs_of, range};
use crate::base::{Refusal, Target, in_thread};
use crate::log::journal::Gap;

const RECONNECT_BACKOFF: Duration = Duration::from_secs(1);
/// The shorter pause before reconnecting after a change of master, when sends are waiting for in-sync slaves.
const FAILOVER_BACKOFF: Duration = Duration::from_millis(100);
/// How long a slave that stops waits to be removed from the in-sync set.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// After a change of master, errors that clear within this time are not logged.
const ELECTION_GRACE: Duration = Duration::from_secs(3);
/// While nothing is copied, the slave asks the name servers at this interval where the master is.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
/// The factor by which `Follower::compare_len` grows if a comparison has to begin earlier.
const COMPARE_LEN_GROWTH: i64 = 16;

/// The start of the record that contains the log offset `at`.
pub(super) fn record_start(store: &Store, at: i64) -> Result<i64, CopyError> {
    let log = store.log();
    let damaged_ranges = store.log_store().damage().ranges();
    let after_damage = damaged_ranges
        .iter()
        .map(|range| range.to.get())
        .rfind(|end| *end <= at);
    // Scan forward from the nearest known record boundary: the start of the file, or the end of a damaged range.
    let file_start = at - at.rem_euclid(log.file_size());
    let mut scanner = LogScanner::over(log.clone(), file_start.max(after_damage.unwrap_or(0)));
    loop {
        let damaged_len = match scanner.step(at)? {
            Step::Record(_) | Step::EndOfFile => continue,
            Step::Damaged { size, .. } => size as i64,
            Step::CaughtUp | Step::Nothing { .. } => break,
        };
        scanner.seek(scanner.position() + damaged_len);
    }
    Ok(scanner.position().min(at))
}

impl Replication {
    /// Schedules a truncation for the next start, at the record that contains offset `at`. Refuses to remove more than
    /// `max_len` bytes, what `policy` protects, or a whole log, which is more likely that of another set.
    fn truncate_diverged_records(
        &self,
        at: i64,
        max_len: i64,
        policy: TruncationPolicy,
    ) -> Result<(), CopyError> {
        let log = self.store.log();
        let truncate_at = record_start(&self.store, at)?;
        let len = log.max_offset().get() - truncate_at;
        let is_whole_log = truncate_at <= log.min_offset().get();
        // The first master of a new set may be replaced before any slave has a record. Its successor then begins at 0 too.
        let is_false_start =
            truncate_at == 0 && len <= log.file_size() && policy.has_nothing_confirmed();
        if is_whole_log && !is_false_start || len > max_len {
            return Err(LogMismatch::DivergedTooFar {
                at: truncate_at,
                len,
            }
            .into());
        }
        if policy.forbids_truncation_at(truncate_at) {
            return Err(LogMismatch::LacksConfirmed {
                at: truncate_at,
                own_address: self.identity.address.clone(),
            }
            .into());
        }
        // The master may also lack changes of ACL users that were made after this offset. In that case the local users
        // must be quarantined before the master's users replace them.
        if let Some(users) = &self.users {
            users.mark_unconfirmed_from(at);
        }
        let quarantine_kind = policy.quarantine_kind(truncate_at);
        let quarantine_path = self
            .store
            .schedule_log_truncation(PhysicalOffset(truncate_at), quarantine_kind)?;
        let quarantine_path = quarantine_path.unwrap_or_default();
        tracing::warn!(
            "the log of this slave differs from its master's from offset {truncate_at} on: the master has lost these \
             messages. The slave keeps them in {}, removes them from its log and restarts",
            quarantine_path.display()
        );
        Ok(())
    }

    /// Starts to copy the master's log. If the master writes no journal, its tables are copied separately.
    pub(crate) fn start_following(self: &Arc<Self>) {
        let follow_token = self.stopping.child_token();
        *self.master.follow_token.lock() = follow_token.clone();
        let copy_tasks = &self.master.copy_tasks;
        let replication = self.clone();
        copy_tasks.reopen();
        self.tasks.spawn(copy_tasks.track_future(async move {
            follow_token
                .run_until_cancelled(async {
                    tokio::join!(replication.follow_master(), replication.copy_tables())
                })
                .await;
        }));
    }

    /// Fails if the broker is about to restart to truncate its log.
    pub(super) async fn stop_following(&self) -> Result<(), Refusal> {
        self.master.follow_token.lock().cancel();
        self.master.copy_tasks.close();
        self.master.copy_tasks.wait().await;
        // Scheduling a truncation closes the gate.
        if self.store.log_store().gate().is_closed() {
            return Err(Refusal::error(
                "this slave starts again because its log differs from its master's: try again in a few seconds",
            ));
        }
        Ok(())
    }

    /// Called before a slave stops. Sends `Frame::Leave`, and waits for the master to close the connection. Returns at
    /// once if there is no connection, or if the master does not support that frame.
    pub(crate) async fn leave_master(&self) {
        self.master.leaving.cancel();
        // `GracefulLeaveGuard` clears `supports_leave` when the connection ends.
        let mut is_connected = self.master.supports_leave.subscribe();
        let _ = tokio::time::timeout(
            LEAVE_TIMEOUT,
            is_connected.wait_for(|is_connected| !is_connected),
        )
        .await;
    }

    async fn follow_master(self: &Arc<Self>) -> Infallible {
        let mut follower = Follower {
            replication: self,
            compare_len: range::INITIAL_COMPARE_LEN,
            last_lookup: None,
            error_since: Instant::now(),
            is_error_logged: false,
            started: Instant::now(),
            has_connected: false,
            truncation_policy: TruncationPolicy::default(),
            restore_check: Ok(()),
        };
        follower.run().await
    }

    pub(super) async fn wait_for_master_addresses(&self) -> MasterAddresses {
        let mut address_watch = self.master.watch_addresses();
        // A master that starts together with its slave registers a moment later.
        let mut interval = RECONNECT_BACKOFF / 2;
        loop {
            let found =
                tokio::time::timeout(interval, address_watch.wait_for(Option::is_some)).await;
            if let Ok(Ok(addresses)) = found
                && let Some(addresses) = addresses.clone()
            {
                return addresses;
            }
            // The answer to a registration contains the master's addresses.
            self.registration.changed();
            interval = LOOKUP_INTERVAL.min(interval * 2);
        }
    }
}

/// While this guard lives, `supports_leave` says whether the connected master understands `Frame::Leave`. Every master
/// that writes a journal does.
struct GracefulLeaveGuard<'b>(&'b Replication);

impl<'b> GracefulLeaveGuard<'b> {
    fn new(replication: &'b Replication) -> Self {
        replication
            .master
            .supports_leave
            .send_replace(replication.master.writes_journal());
        Self(replication)
    }
}

impl Drop for GracefulLeaveGuard<'_> {
    fn drop(&mut self) {
        self.0.master.supports_leave.send_replace(false);
    }
}

async fn next_gap(mut gaps: watch::Receiver<Option<Gap>>) -> Option<Gap> {
    loop {
        gaps.changed().await.ok()?;
        if let Some(gap) = *gaps.borrow_and_update() {
            return Some(gap);
        }
    }
}

struct Follower<'b> {
    replication: &'b Arc<Replication>,
    /// How many bytes at the end of the local log are compared with the master's log before copying resumes.
    compare_len: i64,
    last_lookup: Option<Instant>,
    /// When the current error began.
    error_since: Instant,
    is_error_logged: bool,
    started: Instant,
    /// Whether the current attempt has reached the master.
    has_connected: bool,
    truncation_policy: TruncationPolicy,
    /// An error if the store is restored, and so must not lose anything to the present master.
    restore_check: Result<(), LogMismatch>,
}

impl Follower<'_> {
    async fn run(&mut self) -> Infallible {
        loop {
            let master = self.replication.wait_for_master_addresses().await;
            let mut address_watch = self.replication.master.watch_addresses();
            let uses_elections = self.replication.role.uses_elections();
            // Watch for a new master during the handshake too, since a vanished master never answers it.
            let error = tokio::select! {
                biased;
                Err(error) = self.follow(&master) => error,
                _ = address_watch.wait_for(|current| current.as_ref() != Some(&master)), if uses_elections => {
                    CopyError::OtherMaster
                }
            };
            // A slave reports no lag while its master counts as unreachable. So a mere disconnection must not count,
            // or a lagging slave could report itself as ready whenever it reconnects.
            if !std::mem::take(&mut self.has_connected) {
                self.replication.master.progress.record_master_unreachable();
            }
            let compared_all = self.compare_len >= self.replication.store.log().max_offset().get();
            let error = match error {
                // The comparison already began at the first offset that both logs have, so it cannot go further back.
                CopyError::Mismatch(LogMismatch::CompareMore(first)) if compared_all => {
                    CopyError::Mismatch(LogMismatch::DiffersFromStart(first))
                }
                CopyError::Mismatch(LogMismatch::CompareMore(from)) => {
                    tracing::info!(
                        "the master's log differs at offset {from}: comparing from an earlier offset on"
                    );
                    self.compare_len = self.compare_len.saturating_mul(COMPARE_LEN_GROWTH);
                    continue;
                }
                CopyError::Mismatch(mismatch) => match self.truncate_and_restart(mismatch).await {
                    // The broker is restarting.
                    Ok(()) => return std::future::pending().await,
                    Err(error) => error,
                },
                error => error,
            };
            if matches!(error, CopyError::SteppedDown) {
                self.replication.role.release_lease();
            }
            if self.replication.master.leaving.is_cancelled() {
                return std::future::pending().await;
            }
            let problem = format!("cannot copy the master at {}: {error}", master.log);
            self.report_error(problem, error.needs_operator());
            // The master may have moved: register again to get its current addresses. An elected master's addresses
            // come with the answers to heartbeats instead.
            if !uses_elections
                && self
                    .last_lookup
                    .is_none_or(|last| last.elapsed() >= LOOKUP_INTERVAL)
            {
                self.last_lookup = Some(Instant::now());
                self.replication.registration.changed();
            }
            let is_recent_error = self.error_since.elapsed() < ELECTION_GRACE;
            let pause = if self.may_be_failing_over() && is_recent_error {
                FAILOVER_BACKOFF
            } else {
                RECONNECT_BACKOFF
            };
            let mut address_watch = self.replication.master.watch_addresses();
            let _ = tokio::time::timeout(
                pause,
                address_watch.wait_for(|current| current.as_ref() != Some(&master)),
            )
            .await;
        }
    }

    /// Whether the master may still be taking up its role. With elections that is always possible. Without them, it is
    /// possible only shortly after a command has made this broker a slave.
    fn may_be_failing_over(&self) -> bool {
        self.replication.role.uses_elections()
            || self.started.elapsed() < ELECTION_GRACE
                && self.replication.role.files.assigned().is_some()
    }

    fn report_error(&mut self, problem: String, needs_operator: bool) {
        if self.replication.master.trouble().as_ref() != Some(&problem) {
            let error = ReplicationError {
                reason: problem.clone(),
                needs_operator,
            };
            self.replication.master.set_replication_error(Some(error));
            self.error_since = Instant::now();
            self.is_error_logged = false;
        }
        if self.is_error_logged
            || self.may_be_failing_over() && self.error_since.elapsed() < ELECTION_GRACE
        {
            return;
        }
        self.is_error_logged = true;
        if needs_operator {
            tracing::error!("{problem}");
        } else {
            tracing::warn!("{problem}");
        }
    }

    async fn follow(&mut self, master: &MasterAddresses) -> Result<Infallible, CopyError> {
        if master.log == self.replication.identity.ha_address {
            return Err(CopyError::OwnAddress);
        }
        let connecting = self.replication.peers.connect_for_log(&master.log);
        let stream = tokio::time::timeout(TIMEOUT, connecting)
            .await
            .map_err(|_| CopyError::ConnectTimeout)?;
        let mut stream = stream.map_err(ConnectionError::from)?;
        // Only a snapshot can make up for a gap in the journal, and only the handshake requests one. So a new gap ends
        // the connection, to force another handshake.
        let new_gap = next_gap(self.replication.log.journal.watch_gap());
        let joined = self.replication.join(&mut stream).await;
        if matches!(joined, Err(JoinError::MasterRestores)) {
            self.replication.offer_log(&mut stream).await?;
        }
        let master_log = joined?;
        if let Some(log) = &master_log {
            self.replication
                .check_master_release(&master.clients, log)
                .await?;
        }
        // A configured role says that a restored store is meant to follow. An election does not.
        let restore_check = self.replication.refuse_if_restored(master_log.as_ref());
        if self.replication.role.uses_elections() {
            restore_check.clone()?;
        }
        self.restore_check = restore_check;
        let local_range = LogBounds::of(self.replication.store.log());
        // The offset from which the master lacks this slave's records.
        let mut lost_from = None;
        let (start, master_end) = match &master_log {
            Some(master_log) => {
                self.truncation_policy = self.replication.truncation_policy(master_log);
                let epochs = epochs_of(&self.replication.store);
                let start =
                    CopyStart::by_epochs(local_range, &epochs, master_log, self.compare_len);
                // The store belongs to this master's broker set. Persist that, so that no other set uses it.
                if local_range.is_empty() || range::share_an_epoch(&epochs, master_log) {
                    self.replication
                        .role
                        .files
                        .save_set_name(&self.replication.identity.name);
                }
                lost_from = match start {
                    Err(LogMismatch::Lost(at)) => Some(at),
                    // The master's log ends before this slave's begins, so the master cannot copy its lost records back
                    // from here. Reporting the loss helps only if another member can be elected instead.
                    Err(LogMismatch::Emptied { .. }) if self.replication.role.uses_elections() => {
                        range::common_prefix_end(local_range, &epochs, master_log)
                    }
                    _ => None,
                };
                (start, master_log.end)
            }
            None => {
                let master_range = self.fetch_log_range(&master.clients).await?;
                self.truncation_policy = TruncationPolicy::default();
                (
                    CopyStart::by_range(local_range, master_range, self.compare_len),
                    master_range.end,
                )
            }
        };
        self.replication.master.progress.record_connect(master_end);
        self.has_connected = true;
        // If the master lacks confirmed records, notify it, so that it restarts. With elections, only a slave that
        // could be elected does so. Any other slave cannot take over, so the same master would be elected and restarted
        // forever.
        let may_notify =
            !self.replication.role.uses_elections() || self.replication.role.files.is_electable();
        if let Some(at) = lost_from
            && self.truncation_policy.forbids_truncation_at(at)
            && may_notify
        {
            let sent = send(&mut stream, &Frame::LacksConfirmed(at)).await;
            sent.map_err(ConnectionError::from)?;
        }
        let start = start?;
        // Routes reserve id 0 for the master, so a slave whose `brokerId` is 0 registers under its master's `brokerId`.
        // The master used that id too while it was a slave, and may have overwritten this slave's entry. A name server
        // of an earlier release does not restore the entry, so register again.
        if self.replication.role.uses_elections() && self.replication.identity.id == MASTER_ID {
            self.replication.registration.changed();
        }
        tracing::info!(
            "copying the master at {}: its log ends at {master_end}, this slave's at {}",
            master.log,
            local_range.end
        );
        self.record_master_capabilities(master, master_log.as_ref())
            .await?;
        let _leave_guard = GracefulLeaveGuard::new(self.replication);
        let mut copy = CopySession::new(self.replication, start, master_end, master_log);
        let error = tokio::select! {
            biased;
            Err(error) = copy.run(stream) => error,
            Some(gap) = new_gap => CopyError::NeedsSnapshot(gap),
        };
        if copy.is_log_verified() {
            self.restore_check = Ok(());
            self.compare_len = range::INITIAL_COMPARE_LEN;
        } else if matches!(error, CopyError::Closed) {
            // The master may have refused the requested offset because its log ended before that offset at startup.
            // Request an earlier one next time.
            self.compare_len = self.compare_len.saturating_mul(COMPARE_LEN_GROWTH);
        }
        Err(error)
    }

    /// If the master writes a journal, this slave builds its tables from the log from now on.
    async fn record_master_capabilities(
        &self,
        master: &MasterAddresses,
        log: Option<&MasterLog>,
    ) -> Result<(), CopyError> {
        let is_minimq = log.is_some();
        *self.replication.master.authorizing_master.lock() =
            is_minimq.then(|| master.clients.clone());
        let journaling_role = log.and_then(|log| log.journaling_role);
        self.replication
            .master
            .has_journal
            .send_replace(Some(journaling_role.is_some()));
        let replication = self.replication.clone();
        let address = master.clients.clone();
        if journaling_role.is_some() {
            blocking(move || {
                replication
                    .role
                    .files
                    .save_last_master(&address, journaling_role);
                replication.log.journal.reload()
            })
            .await?;
        }
        Ok(())
    }

    async fn truncate_and_restart(&self, mismatch: LogMismatch) -> Result<(), CopyError> {
        self.restore_check.clone()?;
        let (replication, policy) = (self.replication.clone(), self.truncation_policy);
        let truncate = move || match mismatch {
            // If the divergence was found by comparing bytes, truncate at most one file's length. If the epochs prove
            // it, there is no limit.
            LogMismatch::Differs(at) => replication.truncate_diverged_records(
                at,
                replication.store.log().file_size(),
                policy,
            ),
            LogMismatch::Lost(at) => replication.truncate_diverged_records(at, i64::MAX, policy),
            LogMismatch::Deleted { first, end } => {
                tracing::warn!(
                    "the slave was away for longer than its master keeps messages (the slave's log ends at {end}, the \
                     master's begins at {first}): it deletes its log and copies the master's from the beginning"
                );
                Ok(replication.store.log_store().begin_anew()?)
            }
            mismatch => Err(mismatch.into()),
        };
        // Run as a tracked task, so that a promotion waits for the truncation.
        let truncation = self
            .replication
            .master
            .copy_tasks
            .spawn(in_thread(truncate));
        truncation
            .await
            // The outer two errors mean that the task or its thread did not finish.
            .flatten()
            .unwrap_or(Err(CopyError::Closed))?;
        self.replication.start_again.cancel();
        Ok(())
    }

    async fn fetch_log_range(&self, client_address: &str) -> Result<LogBounds, CopyError> {
        let answer = self
            .replication
            .peers
            .log_range(Target::new(client_address, TIMEOUT))
            .await;
        let range =
            answer.map_err(|error| CopyError::NoLogRange(format!("{client_address}: {error}")))?;
        Ok(LogBounds {
            first: range.start,
            end: range.end,
        })
    }
}
