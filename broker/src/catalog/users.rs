//! Synchronizes the users and access policies of a set with the catalog.
//!
//! Users have passwords, so a broker stores them in `users.json`, and not in the journal. Changes travel in four ways:
//!
//! - `apply_users`: from the catalog to a master, whose slaves replicate them.
//! - `change_users`: from an admin request to the catalog.
//! - `run_user_sync`: from a master's `users.json` to the catalog.
//! - `poll_users_without_master`: from the catalog to a slave that has no master.
//!
//! *Signers* are the accounts with which a set's brokers sign their own requests (`member_accounts`). Changing a
//! signer's login would stop its set's replication, and any master can change any user. So the catalog lists the
//! signers of all sets, and every master refuses such a change.

use std::collections::BTreeSet;
use std::time::Duration;

use minimq_common::acl::{CatalogUsers, UserError, Users};
use minimq_protocol::catalog::accounts::Signers;
use minimq_protocol::catalog::content::{Content, Edits};
use minimq_protocol::catalog::entries::{SetEntry, SetState};
use minimq_protocol::catalog::map::{Read, Version};
use minimq_protocol::catalog::setting::Kind;

use super::Catalog;
use crate::base::{Refusal, may_block};
use crate::ha::ReplicatedUsers;

/// How often a master checks for edits of `users.json` and for changed signers, and how often a slave without a master
/// polls the name servers.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Catalog {
    /// Applies the catalog's users. If the catalog has never had any, this set keeps its local users and proposes them
    /// later.
    pub(super) fn apply_users(&self, catalog: &Content) -> Result<(), String> {
        match &self.replication.users {
            Some(users) if CatalogUsers::last_change(catalog).is_some() => users.apply_catalog(catalog),
            None if catalog.of_kind(Kind::User).next().is_some() => Err(
                "the cluster has users, which this broker ignores: give `minimq node` its --key, or set \
                 authenticationEnabled=true".to_owned(),
            ),
            _ => Ok(()),
        }
    }

    pub(super) fn users_version(&self) -> Option<Version> {
        self.replication
            .users
            .as_ref()?
            .active()
            .catalog_version()
            .cloned()
    }

    /// Whether a set that has not joined yet can replace its users with the catalog's without losing local changes.
    /// Doing so early locks out deleted administrators.
    pub(super) fn may_adopt_users_before_join(&self, catalog: &Version) -> bool {
        let Some(local_users) = self.replication.users.as_ref().map(|users| users.active()) else {
            return false;
        };
        match local_users.catalog_version() {
            Some(local_version) => {
                local_version.id == catalog.id && local_version.revision <= catalog.revision
            }
            // These users are not from a catalog. Keep them if the set serves clients, because `cluster init` may be
            // about to merge them.
            None if self.log.catch_up.serves() => false,
            // Otherwise replace them only if they are still the initial users from the configuration.
            None => self
                .config
                .get()
                .users
                .configured_users()
                .is_ok_and(|configured| configured.are_unchanged_in(&local_users)),
        }
    }

    pub(super) fn export_users(&self, settings: &mut Edits) {
        if let Some(users) = &self.replication.users {
            users.active().render(settings);
        }
    }

    /// Changes the users of the cluster. `edit` also receives the names of all signers. It runs after this broker has
    /// caught up, so it can recheck the requester's rights against the latest users.
    pub(crate) async fn change_users<T: Send>(
        &self,
        mut edit: impl FnMut(&mut Users, Vec<String>) -> Result<T, Refusal> + Send,
    ) -> Result<T, Refusal> {
        let local_users = self
            .replication
            .users
            .as_ref()
            .ok_or_else(UserError::switched_off)?;
        let outcome = self
            .change(|catalog, edits| {
                edit_users(local_users, catalog, edits, |users| {
                    edit(users, self.signers_in(catalog))
                })
            })
            .await?;
        // The catalog has the change, but this broker may have failed to apply it. Check even if `edit` changed
        // nothing, so that a repeated request does not report success.
        let all_users_key = Kind::User.key("");
        self.why_pending(&all_users_key)
            .map_or(Ok(outcome), |why| Err(self.not_applied_error(&why)))
    }

    /// The signers of all sets that are not retired. For this set, the current accounts are used instead of the catalog
    /// entry.
    fn signers_in(&self, catalog: &Content) -> Vec<String> {
        let is_retired = |set| {
            matches!(
                catalog.get(set),
                Ok(Some(SetEntry {
                    state: SetState::Retired,
                    ..
                }))
            )
        };
        catalog
            .of_kind(Kind::Signers)
            .filter(|entry| entry.name() != self.identity.name && !is_retired(entry.name()))
            .flat_map(|entry| entry.decode::<Signers>().unwrap_or_default().accounts)
            .chain(self.replication.member_accounts())
            .collect()
    }

    fn changed_signers(&self, catalog: &Content) -> Option<Signers> {
        let listed: Signers = catalog.get(&self.identity.name).ok()?.unwrap_or_default();
        let accounts = BTreeSet::from_iter(self.replication.member_accounts());
        (accounts != listed.accounts).then_some(Signers { accounts, ..listed })
    }

    /// Keeps proposing what only this master knows: passwords edited in `users.json`, its set's signers, and its users
    /// if the catalog has none yet.
    pub(super) async fn run_user_sync(&self) {
        let Some(local_users) = &self.replication.users else {
            return;
        };
        let mut catalog_applied = self.watch_rounds();
        loop {
            // `None` unless this broker is the master of a set that has joined the catalog.
            let has_local_changes = self.latest().map(|catalog| {
                may_block(|| {
                    !local_users.match_catalog() || self.changed_signers(&catalog).is_some()
                })
            });
            let outcome = match has_local_changes {
                Some(true) => self.propose_local_users(local_users).await,
                _ => Ok(()),
            };
            self.view.lock().unproposed_users = outcome.err().map(|refusal| {
                format!(
                    "this set cannot bring its users in line with the catalog: {}",
                    refusal.remark
                )
            });
            match has_local_changes {
                Some(_) => tokio::time::sleep(CHECK_INTERVAL).await,
                // `self` owns the sender, so this cannot fail.
                None => _ = catalog_applied.changed().await,
            }
        }
    }

    /// Polls the name servers for changes of users while this slave has no master, because it still serves reads and
    /// checks access. Returns when this broker is a master.
    pub(super) async fn poll_users_without_master(&self) {
        let Some(local_users) = &self.replication.users else {
            return;
        };
        let mut catalog = Content::default();
        while self.config.get().is_slave() {
            let lacks_master = !self.log.catch_up.is_current()
                || self.replication.master.replication_problem().is_some();
            if !lacks_master || self.users_version().is_none() {
                catalog = Content::default();
            } else if let Err(why) = self.fetch_users(local_users, &mut catalog).await {
                // Debug level suffices: the health report already shows a missing master or an unwritable file.
                tracing::debug!("this slave has not got the catalog's users: {why}");
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn fetch_users(
        &self,
        local_users: &ReplicatedUsers,
        catalog: &mut Content,
    ) -> Result<(), String> {
        let mut read = Read::default();
        read.known = (catalog.version.revision > 0).then(|| catalog.version.clone());
        let answer = self.name_servers.read(&read).await;
        // Start over after an error: the name servers may come back with an older catalog, which an incremental update
        // would not reveal.
        let answer = answer.inspect_err(|_| *catalog = Content::default());
        catalog.update(answer.map_err(|refusal| refusal.remark)?);
        let local_revision = local_users.active().revision_in(&catalog.version.id);
        if local_revision.is_some() && local_revision < CatalogUsers::last_change(catalog) {
            may_block(|| local_users.apply_catalog(catalog))?;
        }
        Ok(())
    }

    /// Proposes the passwords that were edited in `users.json`, and changed signers.
    ///
    /// Any other manual edit of that file is reverted when `change` catches up with the catalog. Catching up needs a
    /// leading name server. So during an outage of the name servers, an operator can revoke a right by editing the
    /// file.
    async fn propose_local_users(&self, local_users: &ReplicatedUsers) -> Result<(), Refusal> {
        self.change(|catalog, edits| {
            edit_users(local_users, catalog, edits, |_| Ok(()))?;
            if let Some(signers) = self.changed_signers(catalog) {
                edits.set(&self.identity.name, &signers);
            }
            Ok(())
        })
        .await
    }
}

/// Adds to `edits` a change of users, and any local changes that this master has yet to propose.
fn edit_users<T>(
    local_users: &ReplicatedUsers,
    catalog: &Content,
    edits: &mut Edits,
    edit: impl FnOnce(&mut Users) -> Result<T, Refusal>,
) -> Result<T, Refusal> {
    let before = CatalogUsers::of(catalog).users;
    let active_users = local_users.active();
    let are_first_users = CatalogUsers::last_change(catalog).is_none();
    let mut after = Users::clone(if are_first_users {
        &active_users
    } else {
        &before
    });
    after.take_edited_passwords(&active_users, catalog);
    let outcome = edit(&mut after)?;
    after.add_edits(&before, catalog, edits)?;
    // Treat any concurrent change of the catalog as a conflict, so that only one set provides the first users.
    edits.needs_same_revision = are_first_users;
    Ok(outcome)
}
