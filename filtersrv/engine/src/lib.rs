//! Message filters as WebAssembly modules: which modules are accepted, how they are compiled, and how they process
//! messages within limits of time and memory. Uses neither network nor files.
//!
//! The modules, in reading order:
//! - Compiling: `engine` compiles an upload into a `filter`, or fails with a `compile_error`. Before that, `module`
//!   validates it, `effort` bounds the compile cost, and `data_segments` merges its data segments.
//! - The interface to filters: `abi` defines it, and `host` and `wasi` implement it. `context` (the subscription),
//!   `deployment` (an operator's parameters) and `property_index` (message properties) hold what a filter can read.
//! - Running: `instance` has `Instance`, a filter in its sandbox, and `Batch`, which runs messages through it.
//! - Limits: `config` sets them, `budget` limits instances and memory, and `time_limit` and `ticker` limit time.
//! - A filter's output: `printed` (stdout and stderr), `explained` (error texts) and `observer` (test runs).
//! - `internal` serves mini-MQ's own programs, and `compat` keeps older public functions.
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod abi;
mod budget;
mod compat;
mod compile_error;
mod config;
mod context;
mod data_segments;
mod deployment;
mod effort;
mod engine;
mod explained;
mod filter;
mod host;
mod instance;
#[doc(hidden)]
pub mod internal;
mod module;
mod observer;
mod printed;
mod property_index;
mod ticker;
mod time_limit;
mod wasi;

pub use compile_error::CompileError;
#[doc(hidden)]
pub use config::EngineConfig;
#[doc(hidden)]
pub use context::{Failure, FilterContext, InstanceError};
#[doc(hidden)]
pub use deployment::Deployment;
#[doc(hidden)]
pub use engine::Engine;
#[doc(hidden)]
pub use filter::{Filter, FilterHash};
#[doc(hidden)]
pub use instance::{Batch, Instance};
