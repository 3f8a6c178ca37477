//! Tables, formats and helpers that commands in several of the neighbouring folders use.

pub(crate) mod formats;
pub(crate) mod lag_columns;
pub(crate) mod node_table;
pub(crate) mod repeat;
pub(crate) mod replaced_acl_entries;
pub(crate) mod topic_stats;
