//! Dispatch: follows the commit log, and adds each new record to its consume queue and to the key index. Separate
//! threads do the two jobs, so slow indexing never delays consumers.
//!
//! | module | purpose |
//! |---|---|
//! | `tailer` | reads records of the log in batches, up to a limit, and skips damaged ranges |
//! | [`dispatcher`] | the thread that fills consume queues and notifies consumers that wait for messages |
//! | [`indexer`] | the thread that fills the index |
//! | `checkpointer` | the thread that flushes queues and index, and then writes the checkpoint for recovery |
//! | [`derived`] | rebuilds the data derived from the log (queues and index) during recovery |
//! | `last_stop` | remembers where the log ended before recovery, to detect a lost last metadata record |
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
