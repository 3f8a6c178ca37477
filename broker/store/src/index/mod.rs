//! The index: hash files that find messages by key and time (`IndexFile` of RocketMQ 4.9.8), in the format of 4.9.8.
//!
//! | module | what |
//! |---|---|
//! | [`table`] | all files: adding records, queries |
//! | `key` | the keys of a record |
//! | `file` | one file: chains of entries |
//! | `slots` | the slots of the file that is being written |
//! | `layout` | the format |
//! | `check` | finds corruption in the files of an open store |
//! | `walk` | reads all entries of a file, for tools |
//!
//! Not here: the thread that follows the log (`dispatch`), and reading the records that were found (`read`).

mod check;
mod file;
mod key;
mod layout;
mod slots;
pub mod table;
#[cfg(test)]
mod tests;
mod walk;

pub(crate) use check::{ChainCheck, ChainStatus};
pub(crate) use key::Key;
pub use table::{Found, Index};
pub(crate) use walk::{IndexEntries, NumberedEntry, find_index_sizes, index_len};
