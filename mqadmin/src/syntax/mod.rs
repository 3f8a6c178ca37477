//! How a command is declared (`command::CommandSpec`), and how its arguments are parsed.

pub(crate) mod command;
mod option_names;
pub(crate) mod parse;
pub(crate) mod rocketmq_spellings;
