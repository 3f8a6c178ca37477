//! The commands that have the same names and options as in Apache RocketMQ's `mqadmin`, such as `updateTopic`.

pub(crate) mod acl_accounts;
pub(crate) mod acl_policies;
pub(crate) mod allocation;
pub(crate) mod brokers;
pub(crate) mod cleanup;
pub(crate) mod consume_mode;
pub(crate) mod consume_queues;
pub(crate) mod election;
pub(crate) mod exports;
pub(crate) mod groups;
pub(crate) mod members;
pub(crate) mod message_queries;
mod missing_users;
pub(crate) mod monitoring;
pub(crate) mod name_servers;
pub(crate) mod offsets;
pub(crate) mod print_messages;
pub(crate) mod probes;
pub(crate) mod progress;
mod replica_tables;
pub(crate) mod replication;
pub(crate) mod send_message;
pub(crate) mod statistics;
pub(crate) mod topics;
pub(crate) mod traces;
mod user_copies;
pub(crate) mod users;
