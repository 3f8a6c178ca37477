//! Tracks the time window after a handover in which the former master forwards requests to its successor, for clients
//! that still have the old route. The forwarding itself is in `requests/context/forward.rs`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::base::{Mutex, boot_time};

const WINDOW: Duration = Duration::from_secs(40);

/// A former master delays its shutdown until no request has come for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    is_on: AtomicBool,
    times: Mutex<Times>,
}

/// Timestamps on the [`boot_time`] clock.
#[derive(Clone, Copy, Debug, Default)]
struct Times {
    /// Set when the handover begins, and again when it has made this broker a slave.
    window_start: Duration,
    last_used: Option<Duration>,
}

impl Forwarding {
    /// Called when this master stops accepting messages.
    pub(crate) fn begin(&self) {
        *self.times.lock() = Times {
            window_start: boot_time(),
            last_used: None,
        };
        self.is_on.store(true, Ordering::Release);
    }

    pub(crate) fn on_demoted(&self) {
        self.times.lock().window_start = boot_time();
    }

    pub(crate) fn end(&self) {
        self.is_on.store(false, Ordering::Release);
    }

    fn times_if_open(&self) -> Option<Times> {
        let times = self
            .is_on
            .load(Ordering::Acquire)
            .then(|| *self.times.lock())?;
        Some(times).filter(|times| boot_time() < times.window_start + WINDOW)
    }

    pub(crate) fn open_since(&self) -> Option<Duration> {
        Some(self.times_if_open()?.window_start)
    }

    /// The start of the most recent window, even if it has closed.
    pub(crate) fn last_window_start(&self) -> Duration {
        self.times.lock().window_start
    }

    /// Records that a client used this broker `age` ago.
    pub(crate) fn record_use(&self, age: Duration) {
        let last_used = &mut self.times.lock().last_used;
        *last_used = boot_time().checked_sub(age).max(*last_used);
    }

    pub(crate) async fn wait_until_unused(&self) {
        let deadline = boot_time() + WINDOW;
        let is_used = || {
            let last_used = self.times.lock().last_used;
            last_used.is_some_and(|used_at| boot_time() < deadline.min(used_at + IDLE_TIMEOUT))
        };
        if is_used() {
            tracing::info!(
                "clients still send to this former master: it stops when they have the new route, within {WINDOW:?}"
            );
        }
        while is_used() {
            tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        }
    }
}
