//! `mqadmin`: the administration tool, compatible with the commands and option letters of RocketMQ's `mqadmin`.
//!
//! A command consists of a `CommandSpec` (name, example), a clap `Args` struct with its options, and a function that
//! returns a `Report`: tables for people, JSON for scripts. To read the code, begin with `cli/run.rs`, then read
//! `syntax/command.rs` and `topic/mod.rs`. The crate `minimq_ops` has the queries and changes, and defines their terms.
//!
//! Each module imports only those below it in this table:
//!
//! | module | job |
//! |---|---|
//! | `cli` | finds and runs the command, and prints help |
//! | `topic`, `group`, `cluster` and the other nouns | the verbs of that noun, and our flat commands on that subject |
//! | `stock` | RocketMQ's commands |
//! | `message`, `backup`, `store_files` | sends and reads messages; copies and restores a broker's data; checks its files |
//! | `views` | tables and formats that several commands print |
//! | `syntax` | the declaration of a command, and its parser |
//!
//! # Terms
//!
//! - A *flat* command is a single word, such as `backup`. All others are a noun and a verb, such as `topic create`.
//! - A *stock* command is a flat command of RocketMQ's tool, such as `updateTopic`.
//!
//! Backups (`backup`):
//!
//! - A *part* is a range of the commit log, stored as one file.
//! - A *run* is one execution of `mqadmin backup`. The *manifest* is the file that lists the parts and completed runs.
//! - A *queue list* says at which offset each queue begins, and which topics are deleted.
//! - A *standby* is a folder at a second site with a growing copy of the log of one set, the *source*. Each *round*
//!   appends what is new in the source's log.
#![forbid(unsafe_code)]
// All output must go through `output::report`, which escapes user-supplied text.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod archive;
mod backup;
mod broker;
mod cli;
mod cluster;
#[cfg_attr(not(feature = "console"), path = "no_console.rs")]
mod console;
mod context;
mod dlq;
mod filter;
mod group;
mod message;
mod quota;
mod scaling;
mod settings;
mod standby;
mod stock;
mod store_files;
mod syntax;
mod timer;
mod topic;
mod transaction;
mod user;
mod views;

pub use cli::run::{run, run_captured};
