//! What only the crates of mini-MQ need. No promise covers it.

pub mod dedup;
pub mod verdicts;
