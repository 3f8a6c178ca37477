//! Two threads follow the commit log: the dispatcher fills the consume queues, and the indexer fills the key index.
//! They are separate so that slow indexing never delays consumers.
//!
//! In log offsets, the indexer never passes the dispatcher, the dispatcher never passes `CommitLog::dispatch_limit`,
//! and that limit never passes the readable end of the log.

pub(crate) mod checkpointer;
pub mod derived;
pub mod dispatcher;
pub mod indexer;
pub(crate) mod last_stop;
mod tailer;

pub use dispatcher::{DispatchListener, Dispatched, Dispatcher, FilterBits};
