//! Resizes topics without breaking their message order, and drains and retires broker sets (each a master and its
//! slaves). `docs/operate/scale.md` describes the steps.
//!
//! `mqadmin` drives the process. Each step is stored in the catalog, the cluster-wide store of settings, before it
//! takes effect, and can be repeated. Brokers only apply the catalog's entries.
//!
//! - `resize` changes a topic's queue counts.
//! - `drain` moves producers away from a set, or back to it.
//! - `retire` removes a drained set from the cluster.
//! - `reopen` makes a retired set's unconsumed messages readable again.
//! - `session` holds the state of one run of these commands.
//! - `survey` takes the snapshot of all topics from which a run is planned.
//! - `fitness` checks that a set supports a topic's retention time and filters.
//! - `moves` switches topics to their new queues.
//! - `routes` checks and updates the routing data that producers get from the name servers.

pub(crate) mod drain;
mod fitness;
pub(crate) mod moves;
mod reopen;
pub(crate) mod resize;
pub(crate) mod retire;
mod routes;
pub(crate) mod session;
mod survey;
