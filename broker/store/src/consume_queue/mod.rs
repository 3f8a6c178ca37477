//! Consume queues, with entries of 20 bytes (`ConsumeQueue` of RocketMQ 4.9.8), and their extensions.
//!
//! An entry maps a queue offset to a record in the log.

use std::path::PathBuf;

use crate::config::StoreConfig;
use crate::error::StoreError;

mod by_time;
mod correct;
mod deletions;
pub mod entry;
pub mod ext;
mod load;
mod low_watermark;
mod parallel;
pub mod queue;
mod queue_list;
mod segments;
pub mod table;
#[cfg(test)]
mod tests;
mod trim;
pub mod usage;

pub(crate) use deletions::{Deletions, QueueIdsByTopic};
pub use entry::QueueEntry;
pub use ext::ExtUnit;
pub(crate) use queue::WhenFull;
pub use queue::{ConsumeQueue, Pushed};
pub use table::ConsumeQueues;

/// Whether a read may wait for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blocking {
    Allowed,
    /// The read must not wait, because the caller's thread serves connections. It returns [`ReadError::WouldBlock`]
    /// instead.
    Refused,
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The bytes are not in memory. Try again with [`Blocking::Allowed`] on a thread that may wait.
    #[error("the bytes are not in memory")]
    WouldBlock,
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl ReadError {
    /// Converts the error of a read that was allowed to wait, which is never `WouldBlock`.
    pub fn into_store_error(self) -> StoreError {
        match self {
            Self::WouldBlock => StoreError::io("", "read", std::io::ErrorKind::WouldBlock.into()),
            Self::Store(error) => error,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct QueueSettings {
    folder: PathBuf,
    file_len: i64,
    ext: Option<ExtSettings>,
}

#[derive(Debug, Clone)]
struct ExtSettings {
    folder: PathBuf,
    file_len: i64,
}

impl QueueSettings {
    pub(crate) fn new(config: &StoreConfig) -> Self {
        let root = &config.store_path_root_dir;
        Self {
            folder: root.join("consumequeue"),
            file_len: config.consume_queue_file_size() as i64,
            ext: config.enable_consume_queue_ext.then(|| ExtSettings {
                folder: root.join("consumequeue_ext"),
                file_len: config.mapped_file_size_consume_queue_ext as i64,
            }),
        }
    }
}
