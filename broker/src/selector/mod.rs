//! The message filters that a broker evaluates for its consumers: tag lists and SQL92 expressions ("selectors").
//!
//! - `pull_filter` compiles a subscription into a filter, and `matcher` applies it to the messages of a pull.
//! - `registered` keeps the SQL filters that consumer groups register in their heartbeats.
//! - `bloom` is the per-message bloom filter that records which registered filters match. `stored_bits` tests it during
//!   a pull, to skip messages without reading them.
//! - `timed` ends a slow filtered read at a deadline.

pub mod bloom;
mod matcher;
mod pull_filter;
pub mod registered;
pub mod stored_bits;
pub(crate) mod timed;

pub(crate) use matcher::PullMatcher;
pub use minimq_protocol::internal::sql;
pub use pull_filter::{PullFilter, filter_of, selector_of};
