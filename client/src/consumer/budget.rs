//! One limit for the bytes of all message bodies that a consumer holds.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use tokio::sync::Notify;

pub(super) struct Budget {
    limit: usize,
    used: AtomicUsize,
    freed: Notify,
    /// Those who wait for a reservation take turns.
    turn: tokio::sync::Mutex<()>,
}

impl Budget {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            used: AtomicUsize::new(0),
            freed: Notify::new(),
            turn: tokio::sync::Mutex::default(),
        })
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(SeqCst)
    }

    pub(super) fn free(&self) -> usize {
        self.limit.saturating_sub(self.used())
    }

    /// Counts bytes, even if they exceed the limit: the size of a compressed body is known only after unpacking it.
    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.used.fetch_add(bytes, SeqCst);
        Charge {
            budget: self.clone(),
            bytes,
        }
    }

    /// Waits until some of the budget is free, and then counts these bytes.
    pub(super) async fn reserve(self: &Arc<Self>, bytes: usize) -> Charge {
        let _turn = self.turn.lock().await;
        self.wait_for_room().await;
        self.charge(bytes)
    }

    pub(super) async fn wait_for_room(&self) {
        loop {
            let freed = self.freed.notified();
            if self.free() > 0 {
                return;
            }
            freed.await;
        }
    }
}

/// Bytes that count until this is dropped.
pub(super) struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Charge {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes >= before {
            self.budget.used.fetch_add(bytes - before, SeqCst);
        } else if self.budget.used.fetch_sub(before - bytes, SeqCst) >= self.budget.limit {
            self.budget.freed.notify_waiters();
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
