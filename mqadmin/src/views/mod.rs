//! Helpers that several `mqadmin` commands share.

pub(crate) mod formats;
pub(crate) mod lag_columns;
pub(crate) mod node_table;
pub(crate) mod repeat;
pub(crate) mod replaced_acl_entries;
pub(crate) mod topic_stats;
