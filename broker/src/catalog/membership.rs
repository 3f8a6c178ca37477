//! Decides whether this set applies the leading name server's catalog. It applies only a catalog that continues the
//! history of its local copy. Any other catalog could delete wanted settings or topics, or bring back deleted ones.
//!
//! `handle_update` reaches one of four verdicts on each update:
//!
//! - `Member`: the catalog continues the local copy, and the set applies it.
//! - `Outside`: the set's settings are not from this catalog, or are too old for it. `mqadmin cluster join` merges
//!   them.
//! - `Lost`: the name servers lack changes that this set has applied. `mqadmin cluster init` rebuilds the catalog.
//! - `NoCatalog`: neither the name servers nor this set have a catalog.
//!
//! Users are not in the local copy, because they have passwords. They are applied separately, to a file with its own
//! catalog version (`users_version`).

use std::sync::Arc;

use minimq_protocol::catalog::content::Content;
use minimq_protocol::catalog::entries::DroppedMarks;
use minimq_protocol::catalog::map::{Update, Version};
use minimq_protocol::catalog::sets::CatalogMembership;
use minimq_protocol::catalog::setting::Kind;

use super::kinds::is_journalled;
use super::{Catalog, MembershipVerdict, SyncState};
use crate::base::Refusal;
use crate::log::Phase;

impl MembershipVerdict {
    pub(super) fn of(membership: CatalogMembership) -> Self {
        Self {
            membership,
            reason: None,
        }
    }

    fn lost(what: &str) -> Self {
        let reason = format!(
            "the name servers have {what}, so settings cannot change: `mqadmin cluster init` rebuilds it from the \
             copies of the sets"
        );
        Self {
            membership: CatalogMembership::Lost,
            reason: Some(reason),
        }
    }

    fn outside(set: &str, why: &str) -> Self {
        let reason = format!(
            "{set} does not follow the cluster's catalog, because it {why}: run `mqadmin cluster join {set}`"
        );
        Self {
            membership: CatalogMembership::Outside,
            reason: Some(reason),
        }
    }
}

impl Catalog {
    /// Merges an update from the leader into the in-memory catalog, and applies it if this set is a member. Blocks on
    /// disk I/O.
    pub(super) fn handle_update(
        &self,
        sync: &mut SyncState,
        update: Update,
    ) -> Result<(), Refusal> {
        // Fails until the journal is writable: before that, the tables may not reflect the end of the log.
        drop(self.log.journal.writer()?);
        let was_member =
            self.view.lock().verdict == Some(MembershipVerdict::of(CatalogMembership::Member));
        let is_incremental = was_member && !update.is_whole;
        sync.update_count += 1;
        sync.can_read_incrementally = true;
        sync.unapplied.extend(
            update
                .entries
                .iter()
                .map(|entry| &entry.key)
                .chain(&update.removed)
                .cloned(),
        );
        Arc::make_mut(&mut self.view.lock().content).update(update);
        let content = self.content();

        if !is_incremental {
            self.detect_replaced_store(sync, &content);
        }
        // Revision 0 means that there is no catalog.
        if content.version.revision > 0 && self.may_join_automatically() {
            let skip_tombstones_to = content.version.revision;
            self.initialize_copy(&content, skip_tombstones_to)?;
        }
        let verdict = self.evaluate_membership(&content, is_incremental);
        if verdict.membership == CatalogMembership::Member {
            let applies_all = !is_incremental;
            return self.apply_catalog(sync, &content, applies_all);
        }
        // Apply the catalog's users even before the set joins, so that deleted administrators lose their access here
        // too. Do so only if that overwrites no local change of users.
        if verdict.membership == CatalogMembership::Outside
            && self.may_adopt_users_before_join(&content.version)
        {
            self.apply_user_entries(&content);
        }
        sync.unapplied.clear();
        self.publish_verdict(sync, verdict);
        Ok(())
    }

    pub(super) fn apply_catalog(
        &self,
        sync: &mut SyncState,
        content: &Content,
        applies_all: bool,
    ) -> Result<(), Refusal> {
        if applies_all {
            sync.unapplied.extend(
                content
                    .entries
                    .keys()
                    .cloned()
                    .chain(self.local_copy().keys()),
            );
            // Forget any pending entry that is in neither the catalog nor the local copy, such as a tombstone that was
            // dropped when the catalog was rebuilt. Users are tracked separately.
            let is_gone = |key: &String| {
                !sync.unapplied.contains(key) && !matches!(Kind::split(key), Some((Kind::User, _)))
            };
            self.view.lock().pending.retain(|key, _| !is_gone(key));
        }
        self.apply_user_entries(content);
        let applied = self.apply(sync, content);
        match applied {
            Ok(()) => self.publish_verdict(sync, MembershipVerdict::of(CatalogMembership::Member)),
            // After a journal error, the broker has not caught up. Record the membership anyway: only a member may
            // change the catalog, and revoking a user, which needs no journal, must still work.
            Err(_) => {
                self.view.lock().verdict = Some(MembershipVerdict::of(CatalogMembership::Member))
            }
        }
        self.rounds.send_replace(());
        applied
    }

    /// Compares the leader's catalog with the local copy. With `is_incremental`, the check for divergence is skipped,
    /// because an earlier version of `content` has passed it.
    fn evaluate_membership(&self, content: &Content, is_incremental: bool) -> MembershipVerdict {
        let (set, leader_version) = (&self.identity.name, &content.version);
        let Some(local_version) = self.local_copy().version() else {
            return match leader_version.revision {
                0 => MembershipVerdict::of(CatalogMembership::NoCatalog),
                _ => MembershipVerdict::outside(set, "is restored or has settings of its own"),
            };
        };
        let is_ahead = |version: &Version| {
            version.id == leader_version.id && version.revision > leader_version.revision
        };
        // The catalog keeps a limited number of tombstones. Its one, nameless `DroppedMarks` entry holds the revision
        // of the newest dropped tombstone. A set whose copy is older can no longer learn of that deletion.
        let dropped_tombstones = content.get::<DroppedMarks>("").ok().flatten();
        if leader_version.revision == 0 {
            MembershipVerdict::lost("lost the cluster's catalog")
        } else if leader_version.id != local_version.id {
            MembershipVerdict::outside(set, "has a copy of another catalog")
        } else if is_ahead(&local_version) || self.users_version().as_ref().is_some_and(is_ahead) {
            MembershipVerdict::lost("an older catalog than this set")
        } else if !is_incremental && self.has_diverged(content, &local_version) {
            MembershipVerdict::lost("a catalog without some changes that this set has applied")
        } else if dropped_tombstones
            .is_some_and(|dropped| dropped.revision > local_version.revision)
        {
            MembershipVerdict::outside(
                set,
                "has missed deletions of topics that the catalog no longer lists",
            )
        } else {
            MembershipVerdict::of(CatalogMembership::Member)
        }
    }

    /// Detects a rollback that the revisions do not show. Say the local copy is at revision 10, the name servers fall
    /// back to 8, and three new changes bring them to 11. The catalog looks newer, but its entries of revisions 9 and
    /// 10 differ from the copy. So this compares the entries that the copy should already have.
    fn has_diverged(&self, content: &Content, local_version: &Version) -> bool {
        let mut old_entries = content
            .entries
            .values()
            .filter(|entry| entry.revision <= local_version.revision);
        old_entries.any(|entry| match Kind::split(&entry.key) {
            // The copy stores a tombstone (`Mark`) only once it is applied, so a missing one is no sign of divergence.
            // Nor is a missing fence: a master of an earlier release does not store fences.
            Some((Kind::Mark | Kind::Fence, _)) | None => false,
            // Broker keys are also stored only once applied, and a master of an earlier release stores none. So a
            // missing or older entry in the copy is normal. Only a different entry that is at least as new proves
            // divergence.
            Some((Kind::BrokerKey, _)) => self
                .local_copy()
                .entry(&entry.key)
                .is_some_and(|stored| stored.revision >= entry.revision && stored != *entry),
            Some((kind, _)) => {
                is_journalled(kind) && !self.local_copy().entry_equals(&entry.key, Some(entry))
            }
        })
    }

    pub(super) fn publish_verdict(&self, sync: &SyncState, verdict: MembershipVerdict) {
        let catch_up = &self.log.catch_up;
        let previous = self.view.lock().verdict.replace(verdict.clone());
        let has_changed = previous.as_ref() != Some(&verdict);
        if has_changed && let Some(reason) = &verdict.reason {
            tracing::warn!("{reason}");
        }
        // Retract the earlier warning that told the operator to run `cluster join`. The set may have joined without the
        // operator, because `minimq node` joins automatically.
        if verdict.membership == CatalogMembership::Member
            && previous
                .as_ref()
                .is_some_and(|previous| previous.membership == CatalogMembership::Outside)
        {
            tracing::warn!(
                "{} follows the cluster's catalog now: no join is needed",
                self.identity.name
            );
        }
        // Requests wait while a name server has announced a catalog that the broker has not caught up with. If there is
        // no catalog, forget the announcement. If the catalog is lost, serve from the local copy now, unless the
        // operator has made the wait unlimited.
        match verdict.membership {
            CatalogMembership::NoCatalog => catch_up.withdraw_announcement(),
            CatalogMembership::Lost if self.wait_limit().is_some() => self.stop_waiting(sync.term),
            _ => {}
        }
        // An `Outside` set is restricted to administrators if it has not served clients yet (`Waiting`), or if it has
        // served with unverified settings (`Stale`) and this is its first verdict.
        let previous_phase =
            catch_up.advance(sync.term, |phase| match (verdict.membership, phase) {
                (CatalogMembership::NoCatalog | CatalogMembership::Member, _) => Phase::Current,
                (CatalogMembership::Outside, Phase::Waiting) => Phase::AdminsOnly,
                (CatalogMembership::Outside, Phase::Stale) if previous.is_none() => {
                    Phase::AdminsOnly
                }
                _ => phase,
            });
        // `AdminsOnly` hides ordinary topics from the routes, so entering or leaving it needs a new registration.
        if (previous_phase == Phase::AdminsOnly) != (catch_up.state().phase == Phase::AdminsOnly)
            && let Err(refusal) = self.metadata.force_topic_registration()
        {
            tracing::warn!(error = %refusal.remark, "the routes of this set may be outdated");
        }
    }
}
