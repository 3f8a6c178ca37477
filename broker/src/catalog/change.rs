//! Changes the catalog with optimistic concurrency. A master reads the latest entries, computes edits from them,
//! proposes the edits to the leading name server, and applies the result locally. After a conflict it starts again.
//!
//! If the name servers accept a change that this master cannot apply, the catalog keeps it, and `not_applied_error`
//! tells the client so.

use std::time::Duration;

use minimq_common::acl::Rights;
use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::map;
use minimq_protocol::catalog::map::{Proposal, Reason};
use minimq_protocol::catalog::setting::Kind;
use minimq_protocol::code::response;
use tokio::time::{Instant, timeout};

use super::follow::LEADER_TIMEOUT;
use super::{Catalog, SyncState};
use crate::base::{PARTLY_DONE, Refusal, may_block};
use crate::log::PendingChange;

/// How long a change waits for earlier changes, and also how long it is retried after conflicts.
const CONTENTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Computes edits from the latest catalog. A trait object, so that `change_locked` is compiled only once.
type Editor<'a> = &'a mut (dyn FnMut(&Content, &mut Edits) -> Result<(), Refusal> + Send);

/// The client that requests a change.
pub(crate) trait Requester: Sync {
    fn rights(&self) -> &Rights;

    /// Repeats the access check, because catching up with the catalog may have revoked the rights under which the
    /// request was admitted.
    fn recheck_access(&self) -> Result<(), Refusal>;
}

impl Catalog {
    /// Changes the catalog, and returns when this master has applied the change. `edit` is called again after a
    /// conflict.
    pub(crate) async fn change<T: Send>(
        &self,
        mut edit: impl FnMut(&Content, &mut Edits) -> Result<T, Refusal> + Send,
    ) -> Result<T, Refusal> {
        // Find out whether the cluster has a catalog.
        self.probe().await;
        if !self.is_enabled() {
            return Err(no_catalog());
        }
        let mut sync = timeout(CONTENTION_TIMEOUT, self.lock_sync())
            .await
            .map_err(|_| busy())?;
        let mut result = None;
        let mut editor = |content: &Content, edits: &mut Edits| {
            edit(content, edits).map(|value| result = Some(value))
        };
        self.change_locked(&mut sync, &mut editor).await?;
        result.ok_or_else(busy)
    }

    /// Like [`Catalog::change`], for settings that the journal stores. The `PendingChange` lets the caller wait until
    /// their records are durable.
    pub(crate) async fn change_journalled<T: Send>(
        &self,
        edit: impl FnMut(&Content, &mut Edits) -> Result<T, Refusal> + Send,
    ) -> Result<(T, PendingChange), Refusal> {
        // Require an fsync, but no slave: the name servers have the change, so it is not lost with this master.
        let durability = self
            .log
            .capture_durability()
            .with_forced_fsync()
            .allow_without_slave();
        self.log.refuse_on_slave()?;
        self.log.check_changes_allowed()?;
        let result = self.change(edit).await?;
        Ok((result, durability.for_change_ending_at(self.log.end())))
    }

    /// Like [`Catalog::change_journalled`], but rechecks the requester's rights before each attempt.
    pub(super) async fn change_authorized(
        &self,
        requester: &dyn Requester,
        mut edit: impl FnMut(&Content, &mut Edits) -> Result<(), Refusal> + Send,
    ) -> Result<PendingChange, Refusal> {
        let changed = self.change_journalled(|content, edits| {
            requester.recheck_access()?;
            edit(content, edits)
        });
        changed.await.map(|((), change)| change)
    }

    pub(super) async fn change_locked(
        &self,
        sync: &mut SyncState,
        edit: Editor<'_>,
    ) -> Result<(), Refusal> {
        let deadline = Instant::now() + CONTENTION_TIMEOUT;
        loop {
            let update = self.read_now(sync).await?;
            // Bring this master up to date first. After a journal error, keep the error for `check_applied` and go on,
            // because revoking a user needs no journal and must still work.
            let mut apply_result = self.handle_read_result(sync, Ok(update));
            // `latest` is `None` if this broker is not a master or does not follow the catalog.
            let Some(content) = self.latest() else {
                return apply_result.and(Err(self
                    .why_not_following()
                    .map_or_else(no_catalog, Refusal::error)));
            };
            let mut edits = Edits::default();
            may_block(|| edit(&content, &mut edits))?;
            let keys: Vec<String> = edits.values.keys().cloned().collect();
            let proposals = content.proposals(edits);
            drop(content);
            if !proposals.is_empty() {
                // `edit` may already have changed the broker's tables, but the proposal can still fail. Mark the edited
                // keys as unapplied, so that the tables later get whatever the catalog holds for those keys.
                sync.unapplied.extend(keys.iter().cloned());
                match self.propose(&proposals).await {
                    Err(refusal)
                        if refusal.reason == Reason::Conflict && Instant::now() < deadline =>
                    {
                        continue;
                    }
                    proposed => proposed?,
                }
                let update = self
                    .read_now(sync)
                    .await
                    .map_err(|refusal| self.not_applied_error(&refusal.remark))?;
                apply_result = self.handle_read_result(sync, Ok(update));
            }
            return self.check_applied(sync, &keys, apply_result);
        }
    }

    /// A large change has several proposals, so it can fail partway.
    async fn propose(&self, proposals: &[Proposal]) -> Result<(), map::Refusal> {
        let name_servers = self.name_servers.clone().retrying_for(LEADER_TIMEOUT);
        for (accepted_count, proposal) in proposals.iter().enumerate() {
            name_servers
                .propose(proposal)
                .await
                .map_err(|refusal| match accepted_count {
                    0 => refusal,
                    _ => map::Refusal::new(refusal.reason, format!("{PARTLY_DONE}: {refusal}")),
                })?;
        }
        Ok(())
    }

    /// Fails unless this broker has applied the entries of all `keys`.
    fn check_applied(
        &self,
        sync: &SyncState,
        keys: &[String],
        apply_result: Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        if self.latest().is_none() {
            return Err(self.not_applied_error(
                &self
                    .why_not_following()
                    .unwrap_or_else(|| "this broker is no longer master".to_owned()),
            ));
        }
        for key in keys {
            let why = match Kind::split(key) {
                // Entries about users and signing accounts take effect without the journal. The caller that changes
                // them checks the outcome itself.
                Some((Kind::User | Kind::UserDeletions | Kind::Signers, _)) => None,
                _ if !sync.unapplied.contains(key) => None,
                _ => self
                    .why_pending(key)
                    .or_else(|| Some(apply_result.as_ref().err()?.remark.to_string())),
            };
            if let Some(why) = why {
                return Err(self.not_applied_error(&why));
            }
        }
        Ok(())
    }

    pub(super) fn not_applied_error(&self, why: &str) -> Refusal {
        Refusal::error(format!(
            "the catalog has the change, but {} has not applied it yet: {why}",
            self.identity.name
        ))
    }
}

fn no_catalog() -> Refusal {
    Refusal::error("the cluster has no catalog: run `mqadmin cluster init`")
}

fn busy() -> Refusal {
    Refusal::new(
        response::SYSTEM_BUSY,
        "nothing is changed, because earlier changes still wait for the name servers: try again",
    )
}
