//! What the user enters: the options that commands share, parsers for their values, saved contexts, and confirmations.

pub(crate) mod common_args;
pub(crate) mod confirmation;
pub(crate) mod period;
pub(crate) mod saved_contexts;
pub(crate) mod times;
pub(crate) mod values;
