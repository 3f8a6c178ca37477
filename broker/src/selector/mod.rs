//! Message filters a broker evaluates for its consumers: SQL92 selectors, and the bloom bits
//! that let the queue index pre-select messages for them.

pub mod bloom;
mod matcher;
mod pull_filter;
pub mod registered;
pub mod stored_bits;
pub(crate) mod timed;

pub use minimq_protocol::internal::sql;
pub use pull_filter::{PullFilter, filter_of, selector_of};
