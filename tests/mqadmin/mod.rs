//! `mqadmin` through its program against clusters of ours: text, JSON, exit status, and what it says when something fails.

mod access;
mod archive_files;
#[cfg(feature = "s3")]
mod archive_s3;
mod attributes;
mod backup;
#[cfg(feature = "s3")]
mod backup_s3;
mod backup_users;
mod brakes;
mod brokers;
mod cluster_file;
mod contexts;
mod dead_letters;
mod dedup;
pub(crate) mod deployed;
mod diagnosis;
mod drift;
mod effect;
mod escaping;
mod figures;
pub(crate) mod filters;
mod finding;
mod frictions;
mod golden;
mod groups;
mod health;
mod layers;
mod masks;
mod messages;
mod name_servers;
mod nouns;
mod offline;
mod offsets;
mod on_call;
mod one_queue;
mod options_of_five;
mod overview;
mod receiving;
#[cfg(feature = "s3")]
mod recovery;
mod replicas;
pub(crate) mod retention;
mod servers;
pub(crate) mod service;
mod shapes;
mod snapshots;
pub(crate) mod support;
mod terminal;
mod timers;
mod topics;
mod transfer;
mod unreached;
mod usage;
mod users;
mod values;
mod where_expressions;
