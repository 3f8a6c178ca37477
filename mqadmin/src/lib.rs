//! `mqadmin`: the tool for administrators, with the commands and option letters of the stock tool.
//!
//! A command consists of a `command::CommandSpec` (name, example), a clap `Args` struct with its options, and a function that returns a
//! `report::Report`: tables for people, JSON for scripts. To read the code, begin with `run`, continue with `context`, then read the
//! files in `commands`. Commands and console read the cluster through `queries`, and share the changes in `operations`.
#![forbid(unsafe_code)]
// `report` prints, and escapes what users have written.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod arguments;
mod cause;
mod columns;
mod command;
mod command_list;
mod commands;
mod common_args;
mod compat;
#[cfg(feature = "console")]
mod console;
#[cfg(not(feature = "console"))]
#[path = "no_console.rs"]
mod console;
mod context;
mod credentials;
mod dialect;
mod dispatch;
mod failure;
mod help;
mod idle_options;
#[doc(hidden)]
pub mod internal;
mod operations;
mod option_names;
mod parse;
mod period;
mod plan;
mod queries;
mod question;
mod reach;
mod report;
mod run;
mod saved_contexts;
mod screen;
mod table;
mod target;
mod text;
mod tls;
mod topology;
mod values;
mod when;
mod wording;

#[doc(hidden)]
pub use commands::cluster_catalog::init_catalog;
#[doc(hidden)]
pub use commands::cluster_file::apply_file;
#[doc(hidden)]
pub use console::Console;
#[doc(hidden)]
pub use queries::diagnosis::MAX_CLOCK_SKEW_S;
#[doc(hidden)]
pub use run::run;
