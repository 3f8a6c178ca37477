//! The commands that are compatible with Apache RocketMQ's `mqadmin`, such as `updateTopic`: they have the same names
//! and options.
//!
//! Each module has the commands for the subject that it is named after. The less obvious ones:
//! - `allocation`: previews how queues would be assigned to consumers.
//! - `members`: inspects the connected clients of a group.
//! - `missing_users`: warns if a newly elected master lacks some users.
//! - `probes`: measures send latency with test messages.
//! - `progress`: shows consumer offsets and lag.
//! - `replica_tables`: formats the tables of replication lag and elections.
//! - `user_copies`: copies users and their policies between brokers.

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
