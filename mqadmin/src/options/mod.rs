//! User input that several `mqadmin` commands share.
//!
//! * `common_args`: the options that every command accepts
//! * `confirmation`: the yes/no prompt before a destructive command
//! * `period`: the options that select messages by a time range
//! * `saved_contexts`: named connection profiles (name servers, account and TLS), stored in files
//! * `times`: parsers for times and durations
//! * `values`: types and parsers for other option values

pub(crate) mod common_args;
pub(crate) mod confirmation;
pub(crate) mod period;
pub(crate) mod saved_contexts;
pub(crate) mod times;
pub(crate) mod values;
