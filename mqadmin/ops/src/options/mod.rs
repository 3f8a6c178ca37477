//! User input that several `mqadmin` commands share.

pub mod common_args;
pub mod confirmation;
pub mod period;
pub mod saved_contexts;
pub mod times;
pub mod units;
pub mod values;
