//! The mini-MQ broker as a library.
//!
//! The crate is built in layers, and a module imports only from the layers below it. `docs/internals/architecture.md`
//! has a diagram. From the bottom:
//!
//! 0. `base`, `config`, `statistics`, `selector` and `state`, which has the tables;
//! 1. `log`, through which every change goes;
//! 2. the services: `clients`, `metadata`, `waiting`, `transaction`, `produce`, `consume`, `retention` and `archiver`;
//! 3. `ha`, `registration` and `catalog`;
//! 4. `requests`, which calls the handler of each request code;
//! 5. `start`, which starts and stops a broker, and what it needs for that.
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
