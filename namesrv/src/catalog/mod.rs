//! Stores and serves catalogs. A catalog holds the settings that all brokers of a cluster share; to a name server it is
//! a versioned map of mostly opaque values.
//!
//! * `state`: the maps, and the commands that change them
//! * `rules`: validates requests and turns them into commands
//! * `server`: answers requests at the leader
//! * `updates`: encodes the answers to reads
//! * `followers`: the version that each broker set has applied
//! * `local`: the same server without Raft, for simulations
//! * `inactive_sets`, `order`, `users`: the only values that a name server decodes
//!
//! `consensus` replicates the commands.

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
pub(crate) use order::OrderChange;
pub(crate) use server::{
    CatalogServer, CommandLog, REQUEST_CODES, is_change, with_catalog_clusters,
};
pub(crate) use state::{CatalogCommand, Catalogs, Overtaken};
