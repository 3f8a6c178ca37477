//! Declares `mqadmin` commands and parses their command lines.
//!
//! * `command`: `CommandSpec`, the declaration of a command, from which its clap parser is built
//! * `option_names`: gives an option the same name in all noun-verb commands, such as `topic list`
//! * `parse`: parses a command line, and applies the checks that all commands share
//! * `rocketmq_spellings`: rewrites RocketMQ's option syntax (`-topic X`) into clap's (`--topic X`)

pub(crate) mod command;
mod option_names;
pub(crate) mod parse;
pub(crate) mod rocketmq_spellings;
