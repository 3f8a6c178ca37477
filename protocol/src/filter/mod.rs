//! What consumers, brokers and filter servers tell each other about filters.

pub mod mismatches;
pub mod on_error;
pub mod subscription;
pub mod verdicts;
