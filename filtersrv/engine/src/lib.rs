//! Message filters as WebAssembly modules: which modules are accepted, how they are compiled, and how they process
//! messages within limits of time and memory. Uses neither network nor files.
//!
//! To read the code, begin with `module`, which accepts or refuses a module. Continue with
//! `abi`, the functions between host and filter, `Instance`, a filter in its sandbox, and `Batch`, which
//! processes messages.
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
