//! Random numbers for spreading load and for unique ids, not for secrets. `fastrand` is not suitable: it seeds itself
//! with the machine's uptime, so programs that start at the same uptime on two machines could create the same ids.

use std::hash::{BuildHasher, Hasher, RandomState};

/// Each `RandomState` has different keys, seeded by the operating system, so even its hash of no input is random.
pub(crate) fn bits() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// A number below `limit`, or 0 if `limit` is 0.
pub(crate) fn below(limit: usize) -> usize {
    match limit {
        0 => 0,
        // The bias of the modulo is too small to matter here.
        _ => (bits() % limit as u64) as usize,
    }
}

/// 32 hexadecimal characters, for correlation ids.
pub(crate) fn id() -> String {
    format!("{:016x}{:016x}", bits(), bits())
}

#[cfg(test)]
mod tests {
    #[test]
    fn numbers_differ_and_stay_below_the_limit() {
        assert_ne!(super::id(), super::id());
        assert!((0..100).all(|_| super::below(3) < 3));
        assert_eq!(super::below(0), 0);
    }
}
