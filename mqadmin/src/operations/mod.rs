//! Operations that change a cluster, shared by `mqadmin`'s commands and the web console. An operation returns a
//! description of what it did, which the caller formats. If it can partly fail, its result has a `failures` field with
//! a message for each failed part.

pub(crate) mod catalog;
pub(crate) mod dead_letters;
pub(crate) mod groups;
pub(crate) mod offsets;
pub(crate) mod one_queue;
pub(crate) mod order;
pub(crate) mod order_config;
pub(crate) mod risks;
pub(crate) mod scaling;
pub(crate) mod sending;
pub(crate) mod shorter_time;
mod spreading;
pub(crate) mod topic_plan;
pub(crate) mod topics;
