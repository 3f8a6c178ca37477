//! The commands of the `mqadmin` tool, grouped by their command-line syntax.

pub(crate) mod minimq;
pub(crate) mod nouns;
pub(crate) mod rocketmq;
mod shared;
