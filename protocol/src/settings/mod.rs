//! The rules for the settings of topics, groups and accounts, which brokers and tools share.

pub mod attributes;
pub mod limits;
