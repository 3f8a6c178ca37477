//! The command-line front end of `mqadmin`.

mod command_list;
pub(crate) mod completion;
mod dispatch;
mod help;
mod node_names;
mod nouns;
pub(crate) mod run;
mod unused_options;
