//! Extracts the user accounts from the catalogs, because a name server accepts a cluster's users as its own.

use std::ops::Bound;

use minimq_protocol::catalog::content::Content;
use minimq_protocol::catalog::map::{Entry, Opaque};
use minimq_protocol::catalog::setting::Kind;

use super::state::{Catalog, Catalogs, Key, Stored};

impl Catalogs {
    /// The user entries of each catalog. `Opaque` keeps their passwords out of debug output.
    pub(crate) fn users(&self) -> Vec<Content> {
        let to_keyed_entry = |(key, stored): (&Key, &Stored)| {
            let entry = Entry::new(
                key.to_string(),
                stored.revision,
                Opaque(stored.value.to_string()),
            );
            (key.to_string(), entry)
        };
        let users_of = |catalog: &Catalog| Content {
            entries: catalog.users().map(to_keyed_entry).collect(),
            ..Content::default()
        };
        self.all().map(users_of).collect()
    }

    /// A cheap way to notice a change of [`Self::users`]: each catalog's id and the revisions of its user entries.
    pub(crate) fn user_revisions(&self) -> Vec<(String, Vec<i64>)> {
        let revisions = |catalog: &Catalog| {
            (
                catalog.id.clone(),
                catalog.users().map(|(_, stored)| stored.revision).collect(),
            )
        };
        self.all().map(revisions).collect()
    }

    fn all(&self) -> impl Iterator<Item = &Catalog> {
        self.clusters()
            .filter_map(|cluster| Some(&**self.get(cluster)?))
    }
}

impl Catalog {
    fn users(&self) -> impl Iterator<Item = (&Key, &Stored)> {
        // The key for an empty user name is the prefix of all user keys.
        let prefix = Kind::User.key("");
        let from_prefix = self
            .entries
            .range::<str, _>((Bound::Included(&*prefix), Bound::Unbounded));
        from_prefix.take_while(move |(key, _)| key.starts_with(&prefix))
    }
}
