//! What only the crates of mini-MQ need. No promise covers it.

pub mod catalog;
pub mod dedup;
pub mod remains;
pub mod verdicts;

/// Marks a `DESCRIBE_FOR_SDK` by which a proxy only tests whether the broker answers. A refusal will do.
pub const PROBE_FIELD: &str = "probe";
