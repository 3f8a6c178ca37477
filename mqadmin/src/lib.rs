//! `mqadmin`: the administration tool, compatible with the commands and option letters of RocketMQ's `mqadmin`.
//!
//! A command consists of a `CommandSpec` (name, example), a clap `Args` struct with its options, and a function that returns a
//! `Report`: tables for people, JSON for scripts. To read the code, begin with `cli/run.rs`, then read `syntax/command.rs`,
//! `connection/context.rs` and `commands/nouns/topic.rs`.
//!
//! Commands come in two styles: noun and verb (`topic create`), or a single word as in RocketMQ (`updateTopic`).
//!
//! Each module imports only those below it in this table:
//!
//! | module | job |
//! |---|---|
//! | `cli` | finds and runs the command, and prints help |
//! | `console` | the web console |
//! | `commands` | noun-verb commands (`nouns`), and single-word ones (`rocketmq`, and our additions in `minimq`) |
//! | `syntax` | the declaration of a command, and its parser |
//! | `operations` | the changes to a cluster that commands and the console share |
//! | `queries` | the read-only queries that commands and the console share |
//! | `connection` | the client, credentials, TLS, and the choice of brokers |
//! | `options` | shared options and the parsers of their values |
//! | `output` | reports, tables and formatting |
//! | `failure` | errors, their wording and their exit statuses |
//! | `dialect` | the plain words that replace RocketMQ's terms on a terminal |
#![forbid(unsafe_code)]
// All output must go through `output::report`, which escapes user-supplied text.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod cli;
mod commands;
mod compat;
mod connection;
#[cfg(feature = "console")]
mod console;
#[cfg(not(feature = "console"))]
#[path = "no_console.rs"]
mod console;
mod dialect;
mod failure;
#[doc(hidden)]
pub mod internal;
mod operations;
mod options;
mod output;
mod queries;
mod syntax;

#[doc(hidden)]
pub use cli::run::run;
#[doc(hidden)]
pub use commands::minimq::cluster_file::apply_file;
#[doc(hidden)]
pub use commands::nouns::cluster_catalog::init_catalog;
#[doc(hidden)]
pub use console::Console;
#[doc(hidden)]
pub use queries::diagnosis::MAX_CLOCK_SKEW_S;
