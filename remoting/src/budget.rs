//! Memory budgets that all connections of a server or client share: one for partly received frames, and one for frames
//! that wait to be written.

use std::sync::atomic::{AtomicUsize, Ordering};

/// A limit in bytes, and how many of them are in use.
#[derive(Debug)]
pub(crate) struct Budget {
    limit: usize,
    used: AtomicUsize,
}

impl Budget {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            limit,
            used: AtomicUsize::new(0),
        }
    }

    /// Reserves `bytes`. Returns false, and reserves nothing, if that would exceed the limit.
    pub(crate) fn try_reserve(&self, bytes: usize) -> bool {
        let before = self.used.fetch_add(bytes, Ordering::Relaxed);
        if before + bytes > self.limit {
            self.release(bytes);
            return false;
        }
        true
    }

    /// Reserves `bytes` even if that exceeds the limit.
    pub(crate) fn force_reserve(&self, bytes: usize) {
        self.used.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Releases reserved bytes.
    pub(crate) fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.used() >= self.limit
    }
}

/// The budgets of one server or client.
#[derive(Debug)]
pub(crate) struct Budgets {
    /// For incomplete frames.
    pub(crate) partial_frames: Budget,
    /// For frames that wait to be written.
    pub(crate) queued: Budget,
}
