//! User input that several `mqadmin` commands share.

pub(crate) mod common_args;
pub(crate) mod confirmation;
pub(crate) mod period;
pub(crate) mod saved_contexts;
pub(crate) mod times;
pub(crate) mod units;
pub(crate) mod values;
