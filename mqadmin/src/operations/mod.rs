//! Operations that change a cluster, shared by `mqadmin`'s commands and the web console. An operation takes typed
//! arguments and returns a description of what it did, which the caller formats. If it can partly fail, its result has
//! a `failures` field with an error message for each failed part.
//!
//! | module | purpose |
//! |---|---|
//! | `topics`, `groups` | create, change and delete topics and consumer groups |
//! | `spreading` | reads their existing settings from the brokers before an update |
//! | `catalog` | changes the cluster-wide settings that the name servers store |
//! | `scaling` | resizes topics, and drains and retires brokers |
//! | `order_config` | edits the fixed list of queues to which producers map a topic's keys |
//! | `offsets`, `one_queue` | move a group's offsets in a whole topic, or in a single queue |
//! | `dead_letters` | replays or discards a group's dead letters |
//! | `sending` | sends one text message |
//! | `risks`, `topic_plan` | define the risks of changes, and find those of a planned topic change |
//! | `order` | detects changes that can break message order |
//! | `shorter_time` | detects changes that shorten retention |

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
