//! What servers report about themselves to tools: their clients, health, lag, messages and disk usage.

pub mod clients;
pub mod health;
pub mod lag;
pub mod locate;
pub mod remains;
pub mod sqs;
pub mod usage;
