//! The name server. Brokers register here with their topics, and clients ask where a topic is. Routes are only in
//! memory, so brokers register again after a restart. Changed settings are on disk, as is the *KV configuration*, a
//! key-value table that admin tools edit. Name servers exchange no routes. With `enableControllerInNamesrv` they form a
//! Raft group, which elects the brokers' masters and stores each cluster's catalog of shared settings.
//!
//! To read the code, begin with `registry`, which holds the brokers and routes and does no I/O. Continue with
//! `handler`, which answers requests, and `server`, which starts and stops everything. `consensus` is the Raft group,
//! and `catalog` the state that it keeps for each cluster.
//!
//! Terms of this crate:
//! - The *leader* is the name server that leads the Raft group. A *master* is always a broker.
//! - An *epoch* is the term of one master of a broker set. Each election begins a higher one.
//! - An *order configuration*, or *order*, such as `broker-a:4;broker-b:4`, fixes the queues over which producers
//!   spread the keys of an ordered topic.
//! - An *inactive* set is one that the catalog marks as draining or retired.
//! - An *absent* set has recently lost its last registered broker.
//! - A *registration* tells a name server a broker's address and topics. A *heartbeat*, or *report*, is a separate
//!   request, which serves the elections.
#![forbid(unsafe_code)]
#![recursion_limit = "256"]

mod blocking;
mod catalog;
mod command_line;
#[doc(hidden)]
pub mod config;
#[doc(hidden)]
pub mod consensus;
mod handler;
mod in_memory;
#[doc(hidden)]
pub mod internal;
#[doc(hidden)]
pub mod kv_config;
mod metrics;
mod proxies;
#[doc(hidden)]
pub mod registry;
#[doc(hidden)]
pub mod server;

#[doc(hidden)]
pub use command_line::run;
pub use config::NamesrvConfig;
pub use consensus::LogError;
#[doc(hidden)]
pub use handler::OnUpdate;
pub use server::{NameServer, Running, StartError};
