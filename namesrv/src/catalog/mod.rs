//! The catalogs of clusters. To a name server, each is a map of opaque values.
//!
//! * `state`: the maps, and the commands that change them · `rules`: which requests become commands
//! * `server`: answers requests at the leader · `updates`: what readers get · `followers`: what broker sets have applied
//! * `local`: the same server without Raft, for simulations · `inactive_sets`, `order`, `users`: the only values that a name server reads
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
pub(crate) use server::{CatalogServer, CommandLog, REQUEST_CODES, announce, is_change};
pub(crate) use state::{CatalogCommand, Catalogs, Overtaken};
