//! Message filters as WebAssembly modules: which modules are accepted, how they are compiled, and how they process
//! messages within limits of time and memory. Uses neither network nor files.
//!
//! - An *upload* is a module's bytes as submitted, whether binary, text or base64.
//! - An *instance* is a running copy of a module. It is also called the *guest*, and this engine is its *host*.
//! - A *deployed* filter is one that an operator has attached to a topic and a consumer group, as opposed to one that a
//!   consumer uploads. Only a deployed filter has parameters.
//! - An instance's *context* is the topic, the group and the filter name of the subscription that it serves.
//! - A *batch* is a sequence of messages that one instance processes.
//! - The *budget* limits the number and the total memory of all instances of an engine.
//! - A *tick* is one step of the timer that enforces time limits, and lasts 1 ms.
//! - A *trap* is a WebAssembly fault, such as an access out of bounds, which ends the guest's call at once.
//!
//! Start reading with `abi`, which defines the interface to filters. `engine` compiles an upload, `instance` runs
//! messages through it, and `host` implements the functions that a filter imports.
#![forbid(unsafe_code)]

pub mod abi;
mod budget;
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
mod module;
mod observer;
mod printed;
mod property_index;
mod ticker;
mod time_limit;
mod wasi;

pub use compile_error::CompileError;
pub use config::EngineConfig;
pub use context::{Failure, FilterContext, InstanceError};
pub use deployment::Deployment;
pub use engine::Engine;
pub use filter::{Filter, FilterHash};
pub use instance::{Batch, Instance};
pub use module::check_upload;
pub use observer::{LogLine, Observer};
