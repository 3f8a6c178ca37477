//! The limit of queries for messages.

/// How many a broker returns at most, unless its `maxMsgsNumBatch` is changed.
pub(crate) const BROKERS_MOST: usize = 64;
