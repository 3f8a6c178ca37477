//! The mini-MQ broker as a library.
//!
//! Start reading here: [`broker`] has the state, [`server`] calls the handler of each request code, and the handlers
//! are in the folders `topic/`, `send/`, `pull/`, …. `start` starts and stops a broker.
#![recursion_limit = "256"]
#![forbid(unsafe_code)]

pub mod access;
pub mod admin;
pub mod broker;
pub mod client_registry;
mod command_line;
pub mod config;
pub mod delay;
pub mod filter;
pub mod filter_server_registry;
pub mod ha;
mod metrics;
pub mod offset;
pub mod pull;
pub mod query;
pub mod queue_lock;
mod refusal;
pub mod registration;
pub mod request;
pub mod saved;
pub mod send;
pub mod server;
mod session;
mod start;
mod start_check;
pub mod stats;
pub mod subscription_group;
pub mod topic;
pub mod transaction;

pub use broker::{Broker, StartError};
pub use command_line::{run, run_with};
pub use config::BrokerConfig;
