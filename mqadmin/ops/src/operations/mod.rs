//! Operations that change a cluster, shared by `mqadmin`'s commands and the web console. An operation returns a
//! description of what it did, which the caller formats. If it can partly fail, its result has a `failures` field with
//! a message for each failed part.

pub mod catalog;
pub mod dead_letters;
pub mod groups;
pub mod offsets;
pub mod one_queue;
pub mod order;
pub mod order_config;
pub mod risks;
pub mod scaling;
pub mod sending;
pub mod shorter_time;
mod spreading;
pub mod topic_plan;
pub mod topics;
