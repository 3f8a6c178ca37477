//! Stores and serves catalogs. The crate's `consensus` module replicates the commands that change them.
//!
//! To a name server a catalog is a versioned map of opaque values. It decodes only the states of sets
//! (`inactive_sets`), order configurations (`order`) and accounts (`users`).
//!
//! Revisions are comparable only under the same catalog id. A proposal names the revision at which each of its keys
//! last changed, so that the leader can detect conflicts. A draft is staged in the steps `begin`, `add` and `publish`.

mod followers;
mod inactive_sets;
mod local;
mod order;
mod rules;
mod server;
mod state;
#[cfg(test)]
mod tests;
mod updates;
mod users;

pub use local::LocalCatalogs;
pub(crate) use order::{OrderChange, queues_of_order};
pub(crate) use server::{
    CatalogServer, CommandLog, REQUEST_CODES, is_change, with_catalog_clusters,
};
pub(crate) use state::{CatalogCommand, Catalogs, Overtaken};
