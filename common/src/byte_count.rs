//! A shared count of the bytes that many owners hold, so that their total can be limited.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The total bytes of all live charges. Clones share the same counter.
#[derive(Clone, Debug, Default)]
pub struct ByteCount(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    total: AtomicUsize,
    peak: AtomicUsize,
}

impl ByteCount {
    /// The current total.
    pub fn get(&self) -> usize {
        self.0.total.load(Ordering::Relaxed)
    }

    /// Returns the highest total since the last call, and resets the peak to the current total.
    pub fn take_peak(&self) -> usize {
        self.0.peak.swap(self.get(), Ordering::Relaxed)
    }

    /// Adds `bytes` to the total without checking any limit.
    pub fn charge(&self, bytes: usize) -> Charge {
        let mut charge = Charge {
            count: self.clone(),
            bytes: 0,
        };
        charge.try_add(bytes, u64::MAX);
        charge
    }
}

/// Bytes that count in a `ByteCount` until this guard is dropped.
#[derive(Debug)]
pub struct Charge {
    count: ByteCount,
    bytes: usize,
}

impl Charge {
    /// The bytes that this charge holds.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Grows this charge by `bytes`, unless the total would exceed `limit`. Returns whether the charge grew.
    pub fn try_add(&mut self, bytes: usize, limit: u64) -> bool {
        let Counters { total, peak } = &*self.count.0;
        let add = |sum: usize| sum.checked_add(bytes).filter(|sum| *sum as u64 <= limit);
        let Ok(before) = total.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add) else {
            return false;
        };
        self.bytes += bytes;
        if before + bytes > peak.load(Ordering::Relaxed) {
            peak.fetch_max(before + bytes, Ordering::Relaxed);
        }
        true
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.count.0.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_count_up_to_the_limit_and_until_their_charge_is_dropped() {
        let count = ByteCount::default();
        let _kept = count.charge(3);
        let mut charge = count.charge(0);
        assert!(!charge.try_add(8, 10));
        assert!(charge.try_add(7, 10));
        drop(charge);
        assert_eq!(
            [count.get(), count.take_peak(), count.take_peak()],
            [3, 10, 3]
        );
    }
}
