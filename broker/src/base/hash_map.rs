//! The hash map of the tables.

#[cfg(not(test))]
pub(crate) use std::collections::HashMap;

/// Its order decides the bytes of a snapshot, which must be the same whenever the simulation repeats a seed.
#[cfg(test)]
pub(crate) type HashMap<K, V> =
    std::collections::HashMap<K, V, std::hash::BuildHasherDefault<std::hash::DefaultHasher>>;
