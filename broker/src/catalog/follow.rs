//! Keeps a broker up to date with the catalog. A master long-polls the leading name server. A slave gets its local copy
//! through replication, so it only waits until it has caught up with its master.
//!
//! A broker normally begins in the phase `Waiting`, and holds back requests. When `follow` has caught up, the phase
//! becomes `Current`. The broker serves earlier, in the phase `Stale`, if the wait limit passes (`enforce_wait_limit`),
//! or if it is a new master whose copy is up to date (`serve_early_if_up_to_date`).
//!
//! These phases start over in each term.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::catalog::map;
use minimq_protocol::catalog::map::{Read, Reason, Update};
use minimq_protocol::catalog::sets::{CatalogMembership, MembershipReport};
use minimq_protocol::catalog::setting::Kind;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout};

use super::{Catalog, Failure, MembershipVerdict, SyncState, View};
use crate::base::{Refusal, Target, may_block, name_servers_of};
use crate::log::Phase;

/// How long the leading name server holds a long poll. Catalog entries that could not be applied are retried after each
/// poll.
const POLL_MS: i64 = 1_000;
const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(250);
/// How long a request waits while the name servers elect a leader. RocketMQ's tools time out after 3 s.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const MASTER_TIMEOUT: Duration = Duration::from_secs(3);

impl Catalog {
    /// Asks the name servers whether the cluster has a catalog. Answers to registrations say so too, but a starting
    /// broker must know before it serves clients.
    pub(crate) async fn probe(&self) {
        // A restored store's knowledge of a catalog may be outdated.
        if self.is_enabled() && !self.replication.restore_marker().exists() {
            return;
        }
        let ask = |server: &String| {
            self.peers
                .has_catalog(Target::new(server, PROBE_TIMEOUT), &self.identity.cluster)
        };
        let servers = name_servers_of(&self.config.get());
        // `max` is true if any name server knows of a catalog, and `None` if none has answered.
        if let Some(has_catalog) = join_all(servers.iter().map(ask))
            .await
            .into_iter()
            .flatten()
            .max()
        {
            self.log.catch_up.on_name_server_answer(has_catalog);
        }
    }

    /// Follows the catalog until the broker stops.
    pub(crate) async fn keep_following(self: Arc<Self>) {
        loop {
            let term = self.log.catch_up.state().term;
            let tasks = async {
                tokio::join!(
                    self.follow(),
                    self.enforce_wait_limit(term),
                    self.run_user_sync(),
                    self.poll_users_without_master(),
                    self.run_module_fetcher()
                )
            };
            tokio::select! {
                biased;
                () = self.stopping.cancelled() => return,
                _ = self.log.catch_up.wait_until(|state| state.term != term) => {}
                _ = tasks => {}
            }
        }
    }

    /// Returns when this broker no longer waits for the catalog, or after `limit`.
    pub(crate) async fn wait_until_caught_up(&self, limit: Duration) {
        let caught_up = self
            .log
            .catch_up
            .wait_until(|state| state.phase != Phase::Waiting);
        self.stopping
            .run_until_cancelled(timeout(limit, caught_up))
            .await;
    }

    /// How long to wait for the catalog before serving with the local copy. `None` (a negative setting) means forever.
    pub(super) fn wait_limit(&self) -> Option<Duration> {
        self.config
            .get()
            .catalog_wait_ms
            .try_into()
            .ok()
            .map(Duration::from_millis)
    }

    /// Starts serving with the local copy once the wait limit has passed. Never returns.
    async fn enforce_wait_limit(&self, term: u64) {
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

    /// Lets a waiting broker serve with its possibly stale local copy. Returns the previous phase.
    fn serve_with_copy(&self, term: u64) -> Phase {
        self.keys.refresh();
        self.log.catch_up.advance(term, |phase| match phase {
            Phase::Waiting => Phase::Stale,
            other => other,
        })
    }

    /// Returns when there is nothing more to do in this term.
    async fn follow(self: &Arc<Self>) {
        let mut backoff = MIN_BACKOFF;
        loop {
            let outcome = if self.config.get().is_slave() {
                self.follow_master().await
            } else {
                self.follow_leader().await
            };
            self.set_last_failure(outcome.as_ref().err());
            if outcome.is_err() {
                sleep(backoff).await;
                backoff = (backoff * 2).min(MAX_BACKOFF);
            } else if self.log.catch_up.is_current()
                && (!self.is_enabled() || self.config.get().is_slave())
            {
                // Caught up, and nothing to poll: there is no catalog, or replication delivers it.
                return;
            } else {
                backoff = MIN_BACKOFF;
            }
        }
    }

    fn set_last_failure(&self, refusal: Option<&Refusal>) {
        let mut view = self.view.lock();
        let since = view
            .sync_failure
            .as_ref()
            .map_or_else(Instant::now, |failure| failure.since);
        view.sync_failure = refusal.map(|refusal| Failure {
            since,
            cause: refusal.remark.to_string(),
        });
    }

    /// Takes the lock for applying and changing the catalog. If a new term has begun, resets `view` and the sync state,
    /// except for `is_joining` and `wiped`, which describe the store.
    pub(super) async fn lock_sync(&self) -> MutexGuard<'_, SyncState> {
        let mut sync = self.sync.lock().await;
        let term = self.log.catch_up.state().term;
        if sync.term != term {
            *sync = SyncState {
                term,
                update_count: sync.update_count + 1,
                is_joining: sync.is_joining,
                wiped: sync.wiped,
                ..SyncState::default()
            };
            *self.view.lock() = View::default();
        }
        sync
    }

    /// One round at a master: reads the catalog from the leading name server, applies it, and proposes any entries
    /// about this set that the catalog lacks.
    async fn follow_leader(self: &Arc<Self>) -> Result<(), Refusal> {
        let mut sync = self.lock_sync().await;
        // Fail if the journal is not writable, as while this master is still recovering its log from a slave.
        drop(self.log.journal.writer()?);
        self.leave_if_restored().await?;
        if !self.is_enabled() {
            self.publish_verdict(&sync, MembershipVerdict::of(CatalogMembership::NoCatalog));
            return Ok(());
        }
        if let Err(refusal) = self.serve_early_if_up_to_date(sync.term).await {
            return self.handle_read_result(&mut sync, Err(refusal));
        }
        let wait_ms = if sync.can_read_incrementally {
            POLL_MS
        } else {
            0
        };
        let read = self.next_read(&sync, wait_ms);
        // Unlock during the long poll. If another task has applied an update meanwhile, discard this answer, which may
        // be older.
        let updates_before = sync.update_count;
        drop(sync);
        let answer = self.name_servers.read(&read).await;
        sync = self.lock_sync().await;
        if sync.update_count == updates_before {
            self.handle_read_result(&mut sync, answer)?;
        }
        self.propose_missing_entries(&mut sync).await
    }

    /// Lets a new master serve at once if its local copy is up to date. Reading and checking a large catalog first
    /// would prolong the failover.
    async fn serve_early_if_up_to_date(&self, term: u64) -> Result<(), map::Refusal> {
        // An unlimited wait means that the operator wants certainty, and only a full read shows whether the catalog has
        // diverged from the local copy.
        if !self.log.catch_up.waits_after_failover() || self.wait_limit().is_none() {
            return Ok(());
        }
        let local_version = self.local_copy().version();
        let mut read = Read::default();
        // ACL users are replicated separately from the local copy, and may be at an older catalog version. So if this
        // broker has users, ask for the changes since their version.
        read.known = match self.replication.users {
            Some(_) => self.users_version(),
            None => local_version.clone(),
        };
        if local_version.is_none() || read.known.is_none() {
            return Ok(());
        }
        let changes = self.name_servers.read(&read).await?;
        let keys = changes.entries.iter().map(|entry| &entry.key);
        let have_users_changed = keys
            .chain(&changes.removed)
            .any(|key| matches!(Kind::split(key), Some((Kind::User, _))));
        // An answer with the whole catalog does not show what has changed, so it cannot prove that the users are
        // current.
        if changes.version == local_version && !changes.is_whole && !have_users_changed {
            self.serve_with_copy(term);
        }
        Ok(())
    }

    /// Reads and applies every change that the leader has acknowledged.
    pub(super) async fn catch_up(&self, sync: &mut SyncState) -> Result<(), Refusal> {
        let answer = self.read_now(sync).await?;
        self.handle_read_result(sync, Ok(answer))
    }

    /// Reads from the leader without long polling, and does not apply the answer. Retries for `LEADER_TIMEOUT` if there
    /// is no leader.
    pub(super) async fn read_now(&self, sync: &mut SyncState) -> Result<Update, Refusal> {
        self.log.refuse_on_slave()?;
        self.leave_if_restored().await?;
        let name_servers = self.name_servers.clone().retrying_for(LEADER_TIMEOUT);
        Ok(name_servers.read(&self.next_read(sync, 0)).await?)
    }

    /// The next request to the leader. If possible, it asks only for the changes since the last read, and the leader
    /// may hold it for `wait_ms`. Otherwise it asks for the whole catalog.
    fn next_read(&self, sync: &SyncState, wait_ms: i64) -> Read {
        let known = self.content().version.clone();
        let mut read = Read::default();
        // Revision 0 means that no catalog has been read yet.
        read.known = (sync.can_read_incrementally && known.revision > 0).then_some(known);
        read.progress = self.progress();
        read.wait_ms = wait_ms;
        read
    }

    pub(super) fn handle_read_result(
        &self,
        sync: &mut SyncState,
        answer: Result<Update, map::Refusal>,
    ) -> Result<(), Refusal> {
        let refusal = match answer {
            Ok(update) => return may_block(|| self.handle_update(sync, update)),
            Err(refusal) => refusal,
        };
        // These name servers keep no catalogs. Treat that as the answer "no catalog".
        if refusal.reason == Reason::Unsupported {
            may_block(|| self.handle_update(sync, Update::default()))?;
        }
        // Read the full catalog next time: the name servers may come back with an older catalog, which an incremental
        // update would not reveal.
        sync.can_read_incrementally = false;
        Err(refusal.into())
    }

    /// Waits until this slave has replicated the catalog version that its master has applied. The master must have
    /// caught up itself.
    async fn follow_master(&self) -> Result<(), Refusal> {
        let term = self.lock_sync().await.term;
        if self.log.catch_up.is_current() {
            return Ok(());
        }
        let master = self.ask_master().await?;
        let has_yet_to_join = master.standing == CatalogMembership::Outside && !master.serves;
        if has_yet_to_join {
            self.log.catch_up.advance(term, |_| Phase::AdminsOnly);
        }
        self.view.lock().verdict = has_yet_to_join.then(|| MembershipVerdict {
            membership: CatalogMembership::Outside,
            reason: master.trouble.clone(),
        });
        if !master.is_master || !master.is_caught_up {
            return Err(Refusal::error("its master has not caught up"));
        }
        let is_local_copy_behind = |required: &map::Version| {
            self.local_copy().version().is_none_or(|local_version| {
                local_version.id != required.id || local_version.revision < required.revision
            })
        };
        let copied = async {
            while master.applied.as_ref().is_some_and(is_local_copy_behind) {
                sleep(MIN_BACKOFF).await;
            }
        };
        timeout(MASTER_TIMEOUT, copied)
            .await
            .map_err(|_| Refusal::error("it has yet to copy the log of its master"))?;
        self.keys.refresh();
        self.log.catch_up.advance(term, |_| Phase::Current);
        Ok(())
    }

    async fn ask_master(&self) -> Result<MembershipReport, Refusal> {
        let master_addresses = self.replication.master.places();
        let address = master_addresses
            .ok_or_else(|| Refusal::error("its set has no master"))?
            .clients;
        let call = self
            .peers
            .catalog_membership(Target::new(&address, MASTER_TIMEOUT));
        call.await.map_err(|error| {
            Refusal::error(format!("its master at {address} cannot be asked: {error}"))
        })
    }
}
