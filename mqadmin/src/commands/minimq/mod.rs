//! The flat commands that mini-MQ adds to those of Apache RocketMQ. `nouns` gives many of them a two-word alias, such
//! as `topic produce` for `send`.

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
