//! The mini-MQ broker as a library.
//!
//! Start reading here: `broker` has the state, `server` calls the handler of each request code, and the handlers
//! are in the folders `topic/`, `send/`, `pull/`, …. Whatever they change goes through `journal` and `durable`. `start` starts
//! and stops a broker.
#![recursion_limit = "256"]
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod access;
#[doc(hidden)]
pub mod admin;
#[doc(hidden)]
pub mod broker;
#[doc(hidden)]
pub mod client_registry;
mod command_line;
#[doc(hidden)]
pub mod config;
#[doc(hidden)]
pub mod delay;
mod deployed;
mod durable;
mod environment;
#[doc(hidden)]
pub mod filter;
#[doc(hidden)]
pub mod filter_server_registry;
mod forward;
#[doc(hidden)]
pub mod ha;
mod health;
#[doc(hidden)]
pub mod internal;
mod journal;
mod metrics;
#[doc(hidden)]
pub mod offset;
mod opening;
#[doc(hidden)]
pub mod pull;
#[doc(hidden)]
pub mod query;
#[doc(hidden)]
pub mod queue_lock;
mod ranges;
mod receive;
mod refusal;
#[doc(hidden)]
pub mod registration;
#[doc(hidden)]
pub mod request;
mod saved;
mod sdk;
#[doc(hidden)]
pub mod send;
#[doc(hidden)]
pub mod server;
mod session;
mod settle;
mod start;
mod start_check;
#[doc(hidden)]
pub mod stats;
#[doc(hidden)]
pub mod subscription_group;
#[doc(hidden)]
pub mod table;
mod timer;
#[doc(hidden)]
pub mod topic;
#[doc(hidden)]
pub mod transaction;
mod waiting;

pub use broker::{Broker, Running, StartError};
#[doc(hidden)]
#[doc(hidden)]
pub use command_line::{InnerProxy, StartProxy, run_with_proxy};
pub use command_line::{run, run_with};
pub use config::BrokerConfig;
#[doc(hidden)]
pub use environment::{Environment, Timings};
