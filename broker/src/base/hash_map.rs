//! The hash map type of the broker's state tables: the standard map, with a fixed hash seed in tests.

#[cfg(not(test))]
pub(crate) use std::collections::HashMap;

/// A map with a reproducible iteration order. The deterministic simulation test needs identical runs for the same seed,
/// and the iteration order determines the bytes written when the broker serializes its tables.
#[cfg(test)]
pub(crate) type HashMap<K, V> =
    std::collections::HashMap<K, V, std::hash::BuildHasherDefault<std::hash::DefaultHasher>>;
