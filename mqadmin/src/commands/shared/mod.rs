//! Helpers that several `mqadmin` commands share.
//!
//! - `formats`: output formats for messages and key-value tables.
//! - `lag_columns`: table columns for consumer lag.
//! - `node_table`: the cluster summary and the table of its servers.
//! - `repeat`: the options `--interval` and `--times`, which repeat a command.
//! - `replaced_acl_entries`: the warning that an ACL update overwrites existing entries.
//! - `topic_stats`: tables of topics with their size, rate and lag.

pub(crate) mod formats;
pub(crate) mod lag_columns;
pub(crate) mod node_table;
pub(crate) mod repeat;
pub(crate) mod replaced_acl_entries;
pub(crate) mod topic_stats;
