//! Deletes old files, and refuses messages when a disk is full (`DefaultMessageStore` of RocketMQ 4.9.8).
//!
//! | module | what |
//! |---|---|
//! | [`watermark`] | decides what to do at which disk usage; no I/O |
//! | [`cleaner`] | the thread that deletes log files, queue files and index files |
//!
//! Not here: deletion of topics (`ConsumeQueues::delete_topics`). If a disk has no space left at all, the log notices
//! it when it creates its next file.

pub mod cleaner;
pub mod watermark;

pub use cleaner::{CleanReport, Cleaner};
pub use watermark::{DiskUse, Watermarks};
