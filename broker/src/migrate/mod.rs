//! Reads the small files that earlier releases have left in a store, and that this one no longer writes.
//!
//! Records of the log and the journal, segments and backups cannot migrate, because replicas hold the same bytes. Their
//! readers know all forms.

pub(crate) mod altered_keys;
pub(crate) mod table_changes;
