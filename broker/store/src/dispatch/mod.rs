//! Adds an entry to consume queues and index for every new record of the log. The index never delays the queues.
//!
//! | module | what |
//! |---|---|
//! | `tailer` | reads records of the log in batches, up to a limit, and skips corrupt ranges |
//! | [`dispatcher`] | the thread that fills consume queues and notifies consumers that wait for messages |
//! | [`indexer`] | the thread that fills the index |
//! | `checkpointer` | the thread that writes queues and index to disk, and then the checkpoint |
//! | [`derived`] | fills queues and index during recovery |
//! | `last_stop` | where the log and the journal ended before recovery |
//!
//! The log offsets are ordered: `indexed ≤ dispatched ≤ CommitLog::dispatch_limit ≤ published` (the readable end of the
//! log). See the assertions in `Dispatcher::advance` and `Indexer::index_batch`.

pub(crate) mod checkpointer;
pub mod derived;
pub mod dispatcher;
pub mod indexer;
pub(crate) mod last_stop;
mod tailer;

pub use dispatcher::{DispatchListener, Dispatched, Dispatcher, FilterBits};
