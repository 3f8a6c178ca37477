//! Declares `mqadmin` commands and parses their command lines.

pub(crate) mod command;
mod option_names;
pub(crate) mod parse;
pub(crate) mod rocketmq_spellings;
