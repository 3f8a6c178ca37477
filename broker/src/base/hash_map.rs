//! The hash map type of the broker's state tables: the standard map, with a fixed hash seed in tests.

#[cfg(not(test))]
pub(crate) use std::collections::HashMap;

/// A map with a reproducible iteration order. That order determines the bytes of a serialized table, and the simulation
/// needs identical runs for the same seed.
#[cfg(test)]
pub(crate) type HashMap<K, V> =
    std::collections::HashMap<K, V, std::hash::BuildHasherDefault<std::hash::DefaultHasher>>;
