//! Applies the ACL users of the catalog to a master's `users.json`. The slaves then receive them like any other change
//! of the users.
//!
//! The file records the catalog revision from which it was written, and a digest that reveals later edits by hand
//! (`are_edited`). Applying the catalog reverts such edits, except for changed passwords, which the broker submits to
//! the catalog.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_common::acl::{CatalogUsers, Users, replace_users};
use minimq_protocol::catalog::content::Content;

use super::ReplicatedUsers;

impl ReplicatedUsers {
    /// Whether the active users are unchanged since `apply_catalog` last found that they equal the catalog's. Each
    /// change puts the users in a new `Arc`, so comparing pointers is enough.
    pub(crate) fn match_catalog(&self) -> bool {
        let active = Arc::downgrade(&self.active());
        self.state.lock().applied_from_catalog.ptr_eq(&active)
    }

    /// Activates the catalog's users, but keeps passwords that were edited in `users.json` until the broker has
    /// submitted them to the catalog. Blocks on disk I/O.
    pub(crate) fn apply_catalog(&self, catalog: &Content) -> Result<(), String> {
        let mut state = self.state.lock();
        // Load any edit of `users.json`.
        self.control.poll();
        let local_users = self.active();
        // The catalog revision that the local users came from. `None`, which sorts lowest, if they are not from this
        // catalog.
        let local_catalog_revision = local_users.revision_in(&catalog.version.id);
        if let Some(revision) =
            local_catalog_revision.filter(|revision| *revision > catalog.version.revision)
        {
            return Err(format!(
                "the users are of revision {revision}, which the name servers have lost: rebuild the catalog with \
                 `mqadmin cluster init`"
            ));
        }
        let catalog_is_newer = local_catalog_revision < CatalogUsers::last_change(catalog);
        if !catalog_is_newer
            && state
                .applied_from_catalog
                .ptr_eq(&Arc::downgrade(&local_users))
        {
            return Ok(());
        }
        let CatalogUsers {
            mut users,
            decode_error,
        } = CatalogUsers::of(catalog);
        users.take_edited_passwords(&local_users, catalog);
        let has_edited_passwords = users.are_edited();
        let is_file_invalid = self.control.trouble().is_some();
        if catalog_is_newer
            || is_file_invalid
            || !local_users.has_same_users(&users)
            || local_users.are_edited() != has_edited_passwords
        {
            if self.may_have_local_changes(&local_users, &users, catalog)
                && let Err(error) = self.files.quarantine(&users)
            {
                // Continue anyway: revoking access must not wait for disk space.
                tracing::warn!(
                    "the catalog's users replace those in users.json, which cannot be kept aside: {error}"
                );
            }
            replace_users(&self.control, users.clone()).map_err(|error| {
                format!("withdrawals are in force, but no user is added until users.json can be written: {error}")
            })?;
            self.file_was_lost.store(false, Ordering::Relaxed);
        }
        let active = self.active();
        // Remember an exact match with the catalog, so that the next call can return early.
        if decode_error.is_none() && !has_edited_passwords && active.has_same_users(&users) {
            state.applied_from_catalog = Arc::downgrade(&active);
        }
        drop(state);
        // `snapshot` saves a revision number for the users. If `users.json` is missing at a later start, that number
        // keeps the broker from creating the initial users of its configuration again.
        self.snapshot();
        decode_error.map_or(Ok(()), Err)
    }

    /// Whether replacing the `local` users of `users.json` with `new` could lose changes that the catalog never had.
    fn may_have_local_changes(&self, local: &Users, new: &Users, catalog: &Content) -> bool {
        let is_not_from_catalog = local.revision_in(&catalog.version.id).is_none();
        let is_file_invalid = self.control.trouble().is_some();
        is_file_invalid
            || local.are_edited() && !local.has_same_users(new)
            || is_not_from_catalog && local.has_created_users_beyond(new)
    }
}
