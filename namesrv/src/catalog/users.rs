//! Extracts the user entries from the catalogs (the shared settings of clusters). A name server accepts the
//! administrators among these users as its own administrators.

use std::ops::Bound;

use minimq_protocol::internal::catalog::content::Content;
use minimq_protocol::internal::catalog::map::{Entry, Opaque};
use minimq_protocol::internal::catalog::setting::Kind;

use super::state::{Catalog, Catalogs, Key, Stored};

impl Catalogs {
    /// The entries of users, in one [`Content`] for each catalog.
    pub(crate) fn users(&self) -> Vec<Content> {
        let entry = |(key, stored): (&Key, &Stored)| {
            let entry = Entry::new(
                key.to_string(),
                stored.revision,
                Opaque(stored.value.to_string()),
            );
            (key.to_string(), entry)
        };
        let content = |catalog: &Catalog| Content {
            entries: catalog.users().map(entry).collect(),
            ..Content::default()
        };
        self.all().map(content).collect()
    }

    /// A cheap fingerprint of [`Self::users`]: each catalog's id and the revisions of its user entries.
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
        let prefix = Kind::User.key("");
        let from_prefix = self
            .entries
            .range::<str, _>((Bound::Included(&*prefix), Bound::Unbounded));
        from_prefix.take_while(move |(key, _)| key.starts_with(&prefix))
    }
}
