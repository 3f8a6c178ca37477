//! The brokers' limit on the results of a message lookup by key.

/// Maximum number of messages that a broker returns for one lookup, unless its `maxMsgsNumBatch` is changed.
pub const MAX_LOOKUP_RESULTS: usize = 64;
