//! The message filters that a broker evaluates for its consumers: tag lists and SQL92 expressions (*selectors*).
//!
//! Groups *register* their SQL filters by heartbeat, and each filter is assigned a few bit positions. When a message is
//! dispatched, the broker evaluates the filters that are registered for the message's topic. It stores the bits of the
//! matching filters in an extension of the queue entry (`ExtUnit`). If the bits of a pull's filter are not all set, the
//! pull skips the message without reading it.

pub mod bloom;
mod matcher;
mod pull_filter;
pub(crate) mod registered;
pub(crate) mod stored_bits;
pub(crate) mod timed;

pub(crate) use matcher::PullMatcher;
pub(crate) use pull_filter::{PullFilter, filter_of};
