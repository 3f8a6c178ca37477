//! The commands of the `mqadmin` tool, grouped by their command-line syntax.
//!
//! - `nouns`: two-word commands, made of a noun and a verb. Each noun has a file, so `topic create` is in
//!   `nouns/topic.rs`.
//! - `rocketmq`: the flat (one-word) commands of RocketMQ's tool, such as `updateTopic`.
//! - `minimq`: the flat commands that only mini-MQ has, such as `backup`.
//! - `shared`: the tables and helpers that these folders have in common.

pub(crate) mod minimq;
pub(crate) mod nouns;
pub(crate) mod rocketmq;
mod shared;
