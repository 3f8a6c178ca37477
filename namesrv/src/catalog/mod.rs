//! Stores and serves catalogs. A catalog holds the settings that all brokers of a cluster share; to a name server it is
//! a versioned map of mostly opaque values.
//!
//! * `state`: the maps, and the commands that change them
//! * `rules`: validates requests and turns them into commands
//! * `server`: answers requests at the name server that is the Raft leader
//! * `updates`: encodes the answers to reads
//! * `followers`: tracks which catalog version each broker set (a master and its slaves) has applied
//! * `local`: the same server without Raft, for simulations
//!
//! A name server decodes only three kinds of values:
//!
//! * `inactive_sets`: the draining or retired broker sets, which producers must avoid
//! * `order`: the fixed queue lists of ordered topics
//! * `users`: the accounts, whose administrators may also administer the name server
//!
//! The crate's `consensus` module replicates the commands among the name servers with Raft.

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
