//! Deletes old files, and refuses messages when a disk is full (`DefaultMessageStore` of RocketMQ 4.9.8).
//!
//! The commit log itself detects a completely full disk when it creates its next file.

pub mod cleaner;
pub mod watermark;

pub use cleaner::{CleanReport, Cleaner};
pub use watermark::{DiskUse, Watermarks};
