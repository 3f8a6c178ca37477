//! The command-line front end of `mqadmin`.

mod command_list;
mod dispatch;
mod help;
mod node_names;
pub(crate) mod run;
mod unused_options;
