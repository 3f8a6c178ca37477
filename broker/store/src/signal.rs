//! Wakes threads and tasks that wait for a change. Costs almost nothing while none waits.

use std::sync::atomic::{AtomicUsize, Ordering, fence};
use std::task::Waker;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// A condition variable for both threads and async tasks. The awaited condition reads the caller's own atomics. After
/// changing them, call [`Signal::notify`].
#[derive(Debug, Default)]
pub struct Signal {
    waiter_count: AtomicUsize,
    /// The wakers of the waiting tasks. Threads use this mutex with `condvar`.
    wakers: Mutex<Vec<Waker>>,
    condvar: Condvar,
}

impl Signal {
    /// Wakes all waiting threads and tasks.
    pub fn notify(&self) {
        // Pairs with the fences in `wait` and `poll`, so that no wakeup is lost: either the waiter sees the caller's
        // change, or this thread sees the waiter in `waiter_count`.
        fence(Ordering::SeqCst);
        self.notify_after_fence();
    }

    /// As [`Signal::notify`], for a caller that has executed a `SeqCst` fence since the change.
    pub(crate) fn notify_after_fence(&self) {
        if self.waiter_count.load(Ordering::Relaxed) == 0 {
            return;
        }
        let wakers = std::mem::take(&mut *self.wakers.lock());
        self.waiter_count.fetch_sub(wakers.len(), Ordering::Relaxed);
        self.condvar.notify_all();
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Waits until `condition` is true, for at most `timeout`. Returns the condition's last value.
    pub fn wait(&self, timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
        if condition() {
            return true;
        }
        let deadline = Instant::now() + timeout;
        let mut guard = self.wakers.lock();
        self.waiter_count.fetch_add(1, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        let is_met = loop {
            if condition() {
                break true;
            }
            if self.condvar.wait_until(&mut guard, deadline).timed_out() {
                break condition();
            }
        };
        self.waiter_count.fetch_sub(1, Ordering::Relaxed);
        is_met
    }

    /// For tasks: returns whether `condition` is true. If not, `waker` is woken when it may have become true.
    pub fn poll(&self, waker: &Waker, condition: impl Fn() -> bool) -> bool {
        if condition() {
            return true;
        }
        let mut wakers = self.wakers.lock();
        if !wakers.iter().any(|known| known.will_wake(waker)) {
            wakers.push(waker.clone());
            self.waiter_count.fetch_add(1, Ordering::Relaxed);
        }
        fence(Ordering::SeqCst);
        condition()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicBool;

    use super::*;

    #[test]
    fn a_thread_waits_until_the_condition_is_true_or_the_time_limit_is_over() {
        let shared = Arc::new((Signal::default(), AtomicBool::new(false)));
        let shared_in_thread = Arc::clone(&shared);
        let thread = std::thread::spawn(move || {
            let (signal, is_ready) = &*shared_in_thread;
            is_ready.store(true, Ordering::Release);
            signal.notify();
        });
        let (signal, is_ready) = &*shared;
        assert!(signal.wait(Duration::from_secs(60), || is_ready.load(Ordering::Acquire)));
        thread.join().unwrap();
        assert!(!signal.wait(Duration::from_millis(1), || false));
    }

    #[test]
    fn a_task_is_woken_once_after_each_failed_poll() {
        struct Woken(AtomicUsize);
        impl std::task::Wake for Woken {
            fn wake(self: Arc<Self>) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        let woken = Arc::new(Woken(AtomicUsize::new(0)));
        let (signal, waker) = (Signal::default(), Waker::from(Arc::clone(&woken)));
        let count = || woken.0.load(Ordering::Relaxed);
        assert!(signal.poll(&waker, || true));
        signal.notify();
        assert_eq!(count(), 0);
        assert!(!signal.poll(&waker, || false) && !signal.poll(&waker, || false));
        signal.notify();
        signal.notify();
        assert_eq!(count(), 1);
        assert!(!signal.poll(&waker, || false));
        signal.notify();
        assert_eq!(count(), 2);
    }
}
