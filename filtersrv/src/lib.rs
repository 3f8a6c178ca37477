//! The filter server, a process that runs beside a broker. Consumers upload WebAssembly filters to it and send it their
//! pull requests. It fetches the messages from the broker, and returns, unchanged, those that the consumer's filter
//! accepts. It stores nothing on disk: after a restart, consumers upload their filters again.
//!
//! To read the code, begin with `server`, which starts and stops everything, and `handler`, which dispatches requests.
//! `upload` accepts a module, `pull` serves a pull, and `batch` runs a filter. The crate `minimq_filter_engine`
//! validates and sandboxes the modules.
//!
//! * A *module* is a filter's WebAssembly code, and an *instance* is a running copy of it. An instance is *spent* when
//!   it must be replaced, because it has failed or its memory has grown too large.
//! * A filter's name is its *class name*, since RocketMQ's filters are Java classes.
//! * In *repository mode*, consumers upload no code. They register a class name, and the server fetches that module
//!   over HTTP.
//! * A *deployed* filter is a module or a `WHERE` expression that an operator has attached to a topic and a group at
//!   the broker. The broker sends messages to this server, which runs the filter on them.
//! * An *active* filter is the code that one group uses for one topic, with its instance, statistics and backoff.
//! * A *batch* is the messages that are evaluated together: those of one answer from the broker to a pull, or of one
//!   request for a deployed filter.
//! * A filter *keeps* the messages that it accepts, and drops the others.
//! * A filter that has been fast runs *inline*, on the connection's task, and any other on the *pool* of blocking
//!   threads.
//! * The *backoff* is the time during which a filter is not run, after it has timed out or failed to start.
//! * The *error policy* says what happens to a message on which a filter fails: the pull fails, or the message is
//!   delivered or skipped.
#![forbid(unsafe_code)]
#![recursion_limit = "256"]

mod active_filter;
mod batch;
mod command_line;
mod compiler;
pub mod config;
mod deployed;
mod evaluator;
mod filter_registry;
mod flow;
mod handler;
mod loaded;
mod metrics;
mod pull;
mod refusal;
mod registration;
mod repository;
pub mod server;
mod state;
mod statistics;
mod upload;

pub use command_line::run;
pub use config::FiltersrvConfig;
pub use server::{FilterServer, Running, StartError};
