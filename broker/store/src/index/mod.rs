//! The key index: on-disk hash tables that find messages in the commit log by key and time, in the format of RocketMQ
//! 4.9.8 (`IndexFile`).
//!
//! A file has a header, an array of hash slots and an array of entries. There is one entry for each key of a record, in
//! log order. A key's hash selects its slot. The slot holds the number of its newest entry, and each entry holds the
//! number of the slot's previous entry, so a slot's entries form a chain. Entries are numbered from 1, and 0 means
//! "none". A file has the entries `1..header.next_entry`.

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
pub(crate) use layout::HEADER_LEN;
pub use table::{Found, Index};
pub(crate) use walk::{IndexEntries, NumberedEntry, find_index_sizes, index_len};
