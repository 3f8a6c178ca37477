//! The name server. Brokers register here with their topics, and clients ask where a topic is. Routes are only in
//! memory, and brokers register them again after a restart; the KV configuration and changed settings are on disk.
//! Name servers exchange no routes. With `enableControllerInNamesrv` they form a Raft group, which elects the brokers'
//! masters and stores each cluster's catalog of shared settings.
//!
//! To read the code, begin with `registry`, which holds the brokers and routes and does no I/O. Continue with
//! `handler`, which answers requests, and `server`, which starts and stops everything. `consensus` is the Raft group,
//! `kv_config` the key-value store, and `proxies` tracks the status reports of gRPC proxies. `command_line::run` is the
//! entry point of the program `mqnamesrv`.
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
