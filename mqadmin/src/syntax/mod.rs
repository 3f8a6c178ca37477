//! Declares `mqadmin` commands and parses their command lines.

pub(crate) mod command;
pub(crate) mod noun;
mod option_names;
pub(crate) mod parse;
pub(crate) mod rocketmq_spellings;
