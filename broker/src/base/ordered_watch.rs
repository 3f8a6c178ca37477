//! A watched value that wakes waiting tasks in FIFO order.

use tokio::sync::Notify;

use super::Mutex;

/// Like tokio's `watch`, but FIFO. `watch` wakes tasks in random order, which would reorder the answers to waiting
/// requests.
#[derive(Debug, Default)]
pub(crate) struct OrderedWatch<T> {
    value: Mutex<T>,
    changed: Notify,
}

impl<T: Copy + PartialEq> OrderedWatch<T> {
    pub(crate) fn new(value: T) -> Self {
        Self {
            value: Mutex::new(value),
            changed: Notify::new(),
        }
    }

    pub(crate) fn get(&self) -> T {
        *self.value.lock()
    }

    pub(crate) fn set(&self, value: T) {
        self.change(|current| *current = value);
    }

    /// Modifies the value, and wakes the waiters if it has changed. `edit` runs under a lock and must not take another
    /// lock.
    pub(crate) fn change(&self, edit: impl FnOnce(&mut T)) {
        let mut value = self.value.lock();
        let before = *value;
        edit(&mut value);
        if *value != before {
            self.changed.notify_waiters();
        }
    }

    pub(crate) async fn until(&self, predicate: impl Fn(T) -> bool) -> T {
        loop {
            // Subscribe before reading the value, so that a change in between is not missed.
            let changed = self.changed.notified();
            let value = self.get();
            if predicate(value) {
                return value;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::task::{JoinSet, yield_now};

    use super::*;

    #[tokio::test]
    async fn a_wait_ends_only_after_the_earlier_ones() {
        let watch = Arc::new(OrderedWatch::<u8>::default());
        let mut waits = JoinSet::new();
        let mut wait = |number| {
            let watch = watch.clone();
            waits.spawn(async move {
                watch.until(|value| value == 2).await;
                number
            })
        };
        let cancelled_wait = wait(-1);
        for number in 0..20 {
            wait(number);
        }
        yield_now().await;
        cancelled_wait.abort();
        assert!(waits.join_next().await.unwrap().is_err());
        for value in [1, 2] {
            yield_now().await;
            assert!(waits.try_join_next().is_none());
            watch.set(value);
        }
        assert_eq!(waits.join_all().await, Vec::from_iter(0..20));
    }
}
