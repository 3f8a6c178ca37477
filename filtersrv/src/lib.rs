//! The filter server, a process that runs beside a broker. Consumers upload WebAssembly filters to it and send it their
//! pull requests. It fetches the messages from the broker, and returns, unchanged, those that the consumer's filter
//! accepts. It stores nothing on disk: after a restart, consumers upload their filters again.
//!
//! To read the code, begin with `server`, which starts and stops everything, and `handler`, which dispatches requests.
//! Their shared state is in `state`.
//!
//! * Uploads: `upload` accepts a module, and `compiler` compiles it. Alternatively, `repository` fetches modules over
//!   HTTP.
//! * Pulls: `pull` serves them, `flow` limits them, `filter_registry` chooses the filter, and `batch` runs it.
//! * Filters: `active_filter` is a filter's run-time state, and `evaluator` is the common interface of WebAssembly and
//!   expression filters.
//! * Filters that an operator has deployed at the broker: `loaded` holds them, and `deployed` runs them at the broker's
//!   request.
//! * Monitoring: `statistics` and `metrics`.
//! * Startup: `command_line` is the program `mqfiltersrv`, `config` has the configuration keys, and `registration`
//!   registers this server with the broker.
//!
//! The crate `minimq_filter_engine` validates and sandboxes the modules.
#![forbid(unsafe_code)]
#![recursion_limit = "256"]

mod active_filter;
mod batch;
mod command_line;
mod compiler;
#[doc(hidden)]
pub mod config;
mod deployed;
mod evaluator;
mod filter_registry;
mod flow;
mod handler;
mod loaded;
mod metrics;
mod pull;
mod registration;
mod repository;
#[doc(hidden)]
pub mod server;
mod state;
mod statistics;
mod upload;

#[doc(hidden)]
pub use command_line::run;
pub use config::FiltersrvConfig;
pub use server::{FilterServer, Running, StartError};
