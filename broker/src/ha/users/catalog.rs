//! A master takes the users of its cluster's catalog. Its slaves get them as they get any other change.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_common::acl::internal::{CatalogUsers, Users, replace_users};
use minimq_protocol::internal::catalog::content::Content;

use super::SetUsers;

impl SetUsers {
    /// Whether the users in force are exactly those that were last taken from a catalog.
    pub(crate) fn are_as_taken(&self) -> bool {
        let in_force = Arc::downgrade(&self.in_force());
        self.state.lock().taken.ptr_eq(&in_force)
    }

    /// Puts the catalog's users in force, except that an edited password stays until it is proposed. Waits for the disk.
    pub(crate) fn take_from(&self, catalog: &Content) -> Result<(), String> {
        let mut state = self.state.lock();
        self.control.poll();
        let own = self.in_force();
        let revision = own.revision_in(&catalog.version.id);
        if let Some(revision) = revision.filter(|revision| *revision > catalog.version.revision) {
            return Err(format!(
                "the users are of revision {revision}, which the name servers have lost: rebuild the catalog with `mqadmin cluster init`"
            ));
        }
        let has_news = revision < CatalogUsers::last_change(catalog);
        if !has_news && state.taken.ptr_eq(&Arc::downgrade(&own)) {
            return Ok(());
        }
        let CatalogUsers {
            mut users,
            decode_error,
        } = CatalogUsers::of(catalog);
        users.take_edited_passwords(&own, catalog);
        let has_edits = users.are_edited();
        let is_file_refused = self.control.trouble().is_some();
        if has_news
            || is_file_refused
            || !own.has_same_users(&users)
            || own.are_edited() != has_edits
        {
            if self.has_more_than(&own, &users, catalog)
                && let Err(error) = self.files.keep_aside(&users)
            {
                // A withdrawal must not wait for room on the disk.
                tracing::warn!(
                    "the catalog's users replace those in users.json, which cannot be kept aside: {error}"
                );
            }
            replace_users(&self.control, users.clone()).map_err(|error| {
                format!("withdrawals are in force, but no user is added until users.json can be written: {error}")
            })?;
            self.was_lost.store(false, Ordering::Relaxed);
        }
        let in_force = self.in_force();
        if decode_error.is_none() && !has_edits && in_force.has_same_users(&users) {
            state.taken = Arc::downgrade(&in_force);
        }
        drop(state);
        // From now on, a start without the file does not create the configured users again.
        self.snapshot();
        decode_error.map_or(Ok(()), Err)
    }

    /// Whether the file, whose users are `own`, may have something that the catalog never had.
    fn has_more_than(&self, own: &Users, new: &Users, catalog: &Content) -> bool {
        let is_foreign = own.revision_in(&catalog.version.id).is_none();
        self.control.trouble().is_some()
            || own.are_edited() && !own.has_same_users(new)
            || is_foreign && own.has_created_users_beyond(new)
    }
}
