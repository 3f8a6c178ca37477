//! The mini-MQ broker, a RocketMQ-compatible message broker, as a library.
//!
//! The crate is built in layers, and no module imports from a higher layer. `docs/internals/architecture.md` has a
//! diagram. From the bottom:
//!
//! 0. Foundations: `config`, `base` (utilities), `statistics`, `selector` (message filters) and `state` (the tables of
//!    topics, groups, offsets and other metadata).
//! 1. Storage: `log` records every metadata change in the commit log. `archive_reads` reads messages from the archive,
//!    the long-term storage in S3 or a folder.
//! 2. Services: `clients`, `quota`, `metadata` (topics and groups), `waiting` (delayed messages), `transaction`,
//!    `dedup`, `produce`, `consume`, `retention` and `archiver`.
//! 3. Clustering: `ha` (replication and failover), `registration` (with the name servers) and `catalog` (the
//!    cluster-wide settings that the name servers store).
//! 4. Request handling: `services` (the `Broker` struct), `health`, `lag` and `requests` (the handlers).
//! 5. Running a broker: `start`, `opening` (opens the store), `assembly` (builds the services), `listeners`, `tasks`,
//!    `metrics`, `arrivals` (wakes long polls), `settle` (waits for background work) and `local_brokers` (in-process
//!    connections).
//!
//! On top, `command_line` is the program `mqbroker`, with its one-off actions `start_check` and `archive_restore`.
//! `compat` keeps the API of earlier releases, and `internal` serves mini-MQ's other crates.
#![recursion_limit = "256"]
#![forbid(unsafe_code)]

mod archive_reads;
mod archive_restore;
mod archiver;
mod arrivals;
mod assembly;
mod base;
mod catalog;
mod clients;
mod command_line;
mod compat;
#[doc(hidden)]
pub mod config;
mod consume;
mod dedup;
mod ha;
mod health;
#[doc(hidden)]
pub mod internal;
mod lag;
mod listeners;
mod local_brokers;
mod log;
mod metadata;
mod metrics;
mod opening;
mod produce;
mod quota;
mod registration;
mod requests;
mod retention;
mod selector;
mod services;
mod settle;
#[cfg(test)]
mod simulation;
mod start;
mod start_check;
mod state;
mod statistics;
mod tasks;
mod transaction;
mod waiting;

pub use base::StartError;
#[doc(hidden)]
pub use base::{Environment, Timings};
#[doc(hidden)]
pub use command_line::{InnerProxy, StartProxy, run_with_proxy};
pub use command_line::{run, run_with};
#[doc(hidden)]
pub use compat::{access, broker, client_registry, filter, request, stats, topic};
pub use config::BrokerConfig;
pub use services::Broker;
pub use start::Running;
