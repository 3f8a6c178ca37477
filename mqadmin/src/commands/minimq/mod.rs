//! The `mqadmin` commands that mini-MQ adds to those of Apache RocketMQ. Each has a one-word name, such as `send`. The
//! sibling module `nouns` gives many of them a two-word alias, such as `topic produce`.
//!
//! - Sending: `send`, with its helpers `send_input`, `send_pipeline` and `send_speed`.
//! - Reading messages: `consume`, `tail`, `find`, `last_messages` (`--last N`) and `message_files` (JSON lines).
//! - Managing delivery: `dead_letters`, `timers` (scheduled messages), `queue_offset` and `quotas`.
//! - WebAssembly message filters: `filter_*`, `wasm` (runs them locally) and `compile_notice` (progress output).
//! - Inspecting a cluster: `status`, `diagnosis`, `broker_internals`, `listing` (groups, accounts and key-value pairs)
//!   and `cluster_wait` (waits until it is healthy).
//! - Configuration: `cluster_file` (declarative YAML), `config_check`, and `import_metadata` with its validator
//!   `metadata_check`.
//! - Stored data: `backup`, `retention`, and `store_files` and `archive_files`, which read a broker's store and its
//!   long-term storage directly.
//! - Shell completion: `completion`.

pub(crate) mod archive_files;
pub(crate) mod backup;
pub(crate) mod broker_internals;
pub(crate) mod cluster_file;
pub(crate) mod cluster_wait;
mod compile_notice;
pub(crate) mod completion;
pub(crate) mod config_check;
pub(crate) mod consume;
pub(crate) mod dead_letters;
pub(crate) mod diagnosis;
pub(crate) mod filter_deploy;
pub(crate) mod filter_new;
pub(crate) mod filter_servers;
pub(crate) mod filter_test;
pub(crate) mod find;
pub(crate) mod import_metadata;
mod last_messages;
pub(crate) mod listing;
pub(crate) mod message_files;
mod metadata_check;
pub(crate) mod queue_offset;
pub(crate) mod quotas;
pub(crate) mod retention;
pub(crate) mod send;
mod send_input;
mod send_pipeline;
mod send_speed;
pub(crate) mod status;
pub(crate) mod store_files;
pub(crate) mod tail;
pub(crate) mod timers;
mod wasm;
