//! The key index: on-disk hash tables that find messages in the commit log by key and time, in the format of RocketMQ
//! 4.9.8 (`IndexFile`). Each file has an array of hash slots, and each slot points to a linked chain of entries.
//!
//! | module | purpose |
//! |---|---|
//! | [`table`] | `Index`, the set of all index files: adds records and answers queries |
//! | `key` | extracts the keys under which a record is indexed |
//! | `file` | reads and extends the hash chains of one file |
//! | `slots` | caches the hash slots of the file that is being written |
//! | `layout` | the byte layout of a file |
//! | `check` | finds corruption in the files of an open store |
//! | `walk` | reads all entries of a file, for tools |
//!
//! `crate::dispatch` feeds new records to the index, and `crate::read` reads the records that a query has found.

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
