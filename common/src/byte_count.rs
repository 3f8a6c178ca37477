//! Counts the bytes that many owners hold, so that a limit can be put on their sum.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The sum of its charges. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ByteCount(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    now: AtomicUsize,
    peak: AtomicUsize,
}

impl ByteCount {
    /// The sum now.
    pub fn get(&self) -> usize {
        self.0.now.load(Ordering::Relaxed)
    }

    /// The highest sum since the last call.
    pub fn take_peak(&self) -> usize {
        self.0.peak.swap(self.get(), Ordering::Relaxed)
    }

    /// Counts bytes, whatever the sum is.
    pub fn charge(&self, bytes: usize) -> Charge {
        let mut charge = Charge {
            count: self.clone(),
            bytes: 0,
        };
        charge.try_add(bytes, u64::MAX);
        charge
    }
}

/// Bytes that count until this is dropped.
#[derive(Debug)]
pub struct Charge {
    count: ByteCount,
    bytes: usize,
}

impl Charge {
    /// Its own part of the sum.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts more bytes, unless the sum would be over the limit. Returns whether it did.
    pub fn try_add(&mut self, bytes: usize, limit: u64) -> bool {
        let Counters { now, peak } = &*self.count.0;
        let add = |sum: usize| sum.checked_add(bytes).filter(|sum| *sum as u64 <= limit);
        let Ok(before) = now.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add) else {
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
        self.count.0.now.fetch_sub(self.bytes, Ordering::Relaxed);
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
