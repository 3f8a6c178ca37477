//! The command-line front end of `mqadmin`.
//!
//! `run` is the entry point: it runs a command and returns the exit status. `dispatch` resolves the arguments to one of
//! the commands in `command_list`. `help` has the help texts, and `unused_options` finds options that have no effect on
//! the chosen command.

mod command_list;
mod dispatch;
mod help;
mod node_names;
pub(crate) mod run;
mod unused_options;
