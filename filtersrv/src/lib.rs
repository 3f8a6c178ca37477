//! The filter server. It runs beside a broker and accepts WebAssembly filters from consumers. It pulls messages from
//! the broker for them, and returns those that their filter keeps, byte for byte. It stores nothing on disk: after a
//! restart, consumers upload their filters again.
//!
//! To read the code, begin with `server`, which starts and stops everything, and `handler`, which receives requests.
//!
//! * Uploads continue in `upload` and `compiler`.
//! * Pulls continue in `pull`, `filter_registry` (chooses the filter) and `batch` (runs it).
//! * `registration` registers this server with the broker.
//! * `deployed` evaluates messages for the broker, with filters that an operator has deployed.
//! * `repository` fetches modules over HTTP.
//! * `config` has the configuration keys, and `run` is the program `mqfiltersrv`.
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
