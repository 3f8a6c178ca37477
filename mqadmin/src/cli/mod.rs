//! The program's front end: finds the command that the arguments name, runs it or prints help, and sets the exit status.

mod command_list;
mod dispatch;
mod help;
pub(crate) mod run;
mod unused_options;
