//! The memory budget of a consumer. Fetching waits while the budget is used up.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use tokio::sync::Notify;

pub(super) struct MemoryBudget {
    limit: usize,
    used: AtomicUsize,
    freed: Notify,
    /// Serialises `reserve`, so that waiters are served in order.
    reservation_lock: tokio::sync::Mutex<()>,
}

impl MemoryBudget {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            used: AtomicUsize::new(0),
            freed: Notify::new(),
            reservation_lock: tokio::sync::Mutex::default(),
        })
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(SeqCst)
    }

    pub(super) fn available(&self) -> usize {
        self.limit.saturating_sub(self.used())
    }

    /// Counts bytes even if they exceed the limit, because the size of a compressed body is known only after unpacking
    /// it.
    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> MemoryCharge {
        self.used.fetch_add(bytes, SeqCst);
        MemoryCharge {
            budget: self.clone(),
            bytes,
        }
    }

    /// Waits until usage is below the limit, and then charges `bytes`, even if that exceeds the limit.
    pub(super) async fn reserve(self: &Arc<Self>, bytes: usize) -> MemoryCharge {
        let _guard = self.reservation_lock.lock().await;
        self.wait_for_room().await;
        self.charge(bytes)
    }

    pub(super) async fn wait_for_room(&self) {
        loop {
            let freed = self.freed.notified();
            if self.available() > 0 {
                return;
            }
            freed.await;
        }
    }
}

/// Bytes that count against the budget until this guard is dropped.
pub(super) struct MemoryCharge {
    budget: Arc<MemoryBudget>,
    bytes: usize,
}

impl MemoryCharge {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Wakes the waiting tasks only if the budget was used up, because otherwise no task waits.
    pub(super) fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes >= before {
            self.budget.used.fetch_add(bytes - before, SeqCst);
        } else if self.budget.used.fetch_sub(before - bytes, SeqCst) >= self.budget.limit {
            self.budget.freed.notify_waiters();
        }
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.resize(0);
    }
}
