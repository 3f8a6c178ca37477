//! Users and policies in the catalog. They have passwords, so a master keeps them in `users.json` and not in its journal.

use std::collections::BTreeSet;
use std::time::Duration;

use minimq_common::acl::internal::{CatalogUsers, UserError, Users};
use minimq_protocol::internal::catalog::accounts::Signers;
use minimq_protocol::internal::catalog::content::{Content, Edits};
use minimq_protocol::internal::catalog::entries::{SetEntry, SetState};
use minimq_protocol::internal::catalog::map::{Read, Version};
use minimq_protocol::internal::catalog::setting::Kind;

use crate::base::{Refusal, may_block};
use crate::ha::SetUsers;

use super::Catalog;

/// How often a master looks for edits of its file, and for slaves with other accounts. A slave without a master asks as often.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Catalog {
    /// Puts the catalog's users in force. If it has never had any, this set keeps its own until it has proposed them.
    pub(super) fn apply_users(&self, catalog: &Content) -> Result<(), String> {
        match &self.replication.users {
            Some(users) if CatalogUsers::last_change(catalog).is_some() => users.take_from(catalog),
            None if catalog.of_kind(Kind::User).next().is_some() => Err(
                "the cluster has users, which this broker ignores: give `minimq node` its --key, or set authenticationEnabled=true and authorizationEnabled=true".to_owned(),
            ),
            _ => Ok(()),
        }
    }

    pub(super) fn users_version(&self) -> Option<Version> {
        self.replication
            .users
            .as_ref()?
            .in_force()
            .catalog_version()
            .cloned()
    }

    /// Whether a set that has yet to join loses nothing by taking the catalog's users, which keeps deleted administrators out.
    pub(super) fn may_take_users_outside(&self, catalog: &Version) -> bool {
        let Some(own) = self
            .replication
            .users
            .as_ref()
            .map(|users| users.in_force())
        else {
            return false;
        };
        match own.catalog_version() {
            Some(own) => own.id == catalog.id && own.revision <= catalog.revision,
            // A set that serves may be in the middle of `cluster init`.
            None if self.log.catch_up.serves() => false,
            None => self
                .config
                .get()
                .users
                .configured()
                .is_ok_and(|configured| configured.are_unchanged_in(&own)),
        }
    }

    pub(super) fn render_users(&self, own: &mut Edits) {
        if let Some(users) = &self.replication.users {
            users.in_force().render(own);
        }
    }

    /// Changes the users of the cluster. `edit` also gets the accounts with which its brokers sign. When it is called, this broker
    /// has caught up, so it can check the sender again.
    pub(crate) async fn change_users<T: Send>(
        &self,
        mut edit: impl FnMut(&mut Users, Vec<String>) -> Result<T, Refusal> + Send,
    ) -> Result<T, Refusal> {
        let own = self
            .replication
            .users
            .as_ref()
            .ok_or_else(UserError::switched_off)?;
        let outcome = self
            .change(|catalog, edits| {
                edit_users(own, catalog, edits, |users| {
                    edit(users, self.signers_in(catalog))
                })
            })
            .await?;
        // A repeated request makes no edit, and must not hide that its result is still pending.
        self.why_pending(&Kind::User.key(""))
            .map_or(Ok(outcome), |why| Err(self.not_applied(&why)))
    }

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

    /// This set's entry, if the one in the catalog is outdated.
    fn changed_signers(&self, catalog: &Content) -> Option<Signers> {
        let known: Signers = catalog.get(&self.identity.name).ok()?.unwrap_or_default();
        let accounts = BTreeSet::from_iter(self.replication.member_accounts());
        (accounts != known.accounts).then_some(Signers { accounts, ..known })
    }

    /// Proposes what only this master knows: edited passwords, the accounts of its members, and the first users of a catalog.
    pub(super) async fn keep_users(&self) {
        let Some(own) = &self.replication.users else {
            return;
        };
        let mut rounds = self.watch_rounds();
        loop {
            let is_due = self.latest().map(|catalog| {
                may_block(|| !own.are_as_taken() || self.changed_signers(&catalog).is_some())
            });
            let outcome = match is_due {
                Some(true) => self.propose_own_users(own).await,
                _ => Ok(()),
            };
            self.view.lock().unproposed_users = outcome.err().map(|refusal| {
                format!(
                    "this set cannot bring its users in line with the catalog: {}",
                    refusal.remark
                )
            });
            match is_due {
                Some(_) => tokio::time::sleep(CHECK_INTERVAL).await,
                // `self` owns the sender, so this cannot fail.
                None => _ = rounds.changed().await,
            }
        }
    }

    /// A slave serves reads while its master is away, so it then takes the users from the name servers. Returns at a master.
    pub(super) async fn keep_users_without_master(&self) {
        let Some(own) = &self.replication.users else {
            return;
        };
        let mut catalog = Content::default();
        while self.config.get().is_slave() {
            let is_alone =
                !self.log.catch_up.is_current() || self.replication.master.why_no_copy().is_some();
            if !is_alone || self.users_version().is_none() {
                catalog = Content::default();
            } else if let Err(why) = self.fetch_users(own, &mut catalog).await {
                // Its health already names the missing master, and a file that cannot be written.
                tracing::debug!("this slave has not got the catalog's users: {why}");
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn fetch_users(&self, own: &SetUsers, catalog: &mut Content) -> Result<(), String> {
        let mut read = Read::default();
        read.known = (catalog.version.revision > 0).then(|| catalog.version.clone());
        let answer = self.name_servers.read(&read).await;
        // Name servers may come back with an older catalog, which its changes alone do not show.
        let answer = answer.inspect_err(|_| *catalog = Content::default());
        catalog.update(answer.map_err(|refusal| refusal.remark)?);
        let revision = own.in_force().revision_in(&catalog.version.id);
        if revision.is_some() && revision < CatalogUsers::last_change(catalog) {
            may_block(|| own.take_from(catalog))?;
        }
        Ok(())
    }

    /// Catching up undoes all other edits of the file. Without a leader they stay, so that an operator can withdraw a right.
    async fn propose_own_users(&self, own: &SetUsers) -> Result<(), Refusal> {
        self.change(|catalog, edits| {
            edit_users(own, catalog, edits, |_| Ok(()))?;
            if let Some(signers) = self.changed_signers(catalog) {
                edits.set(&self.identity.name, &signers);
            }
            Ok(())
        })
        .await
    }
}

/// Adds the edits for a change of users, and for what this master has yet to propose.
fn edit_users<T>(
    own: &SetUsers,
    catalog: &Content,
    edits: &mut Edits,
    edit: impl FnOnce(&mut Users) -> Result<T, Refusal>,
) -> Result<T, Refusal> {
    let before = CatalogUsers::of(catalog).users;
    let in_force = own.in_force();
    let is_first = CatalogUsers::last_change(catalog).is_none();
    let mut after = Users::clone(if is_first { &in_force } else { &before });
    after.take_edited_passwords(&in_force, catalog);
    let outcome = edit(&mut after)?;
    after.add_edits(&before, catalog, edits)?;
    edits.needs_same_revision = is_first;
    Ok(outcome)
}
