//! `mqadmin`: the tool for administrators, with the commands and option letters of the stock tool.
//!
//! A command consists of a `command::CommandSpec` (name, options, an example) and a function that gets the context
//! and returns a `report::Report`: tables for people, JSON for scripts. The client crate sends the requests. To
//! read the code, begin with `run`, continue with `context`, then read the files in `commands`. What they share
//! with the console is in `queries`.
#![forbid(unsafe_code)]
// `report` prints, and escapes what users have written.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod arguments;
mod columns;
mod command;
mod commands;
mod compat;
#[cfg(feature = "console")]
mod console;
#[cfg(not(feature = "console"))]
#[path = "no_console.rs"]
mod console;
mod context;
mod credentials;
mod effect;
mod failure;
mod plan;
mod queries;
mod question;
mod reach;
mod report;
mod run;
mod screen;
mod text;
mod tls;
mod when;

#[doc(hidden)]
pub use console::Console;
#[doc(hidden)]
pub use run::run;
