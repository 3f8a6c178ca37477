//! Reads the small files that earlier releases have left in a store, and that this one no longer writes.
//!
//! Records of the log and the journal, segments and backups cannot migrate, because replicas hold the same bytes. Their
//! readers know all forms. The store's own files have no old forms, only optional parts: RocketMQ writes a shorter
//! `checkpoint`, a backup writes `queues` without extents, and an operator writes a file without its checksum.

pub(crate) mod altered_keys;
pub(crate) mod table_changes;
