//! Tracks the time window after a handover in which a former master forwards requests to its successor, for clients
//! that still have the old route. The forwarding itself is in `requests/context/forward.rs`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::base::{Mutex, boot_time};

/// How long a former master forwards requests.
const WINDOW: Duration = Duration::from_secs(40);

/// A former master delays its shutdown until no request has come for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval at which a former master checks whether it may shut down.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Whether this broker forwards requests to its successor.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    is_on: AtomicBool,
    times: Mutex<Times>,
}

/// Timestamps on the [`boot_time`] clock.
#[derive(Clone, Copy, Debug, Default)]
struct Times {
    /// When the handover began, or made this broker a slave.
    since: Duration,
    /// When a request was last forwarded.
    last_used: Option<Duration>,
}

impl Forwarding {
    /// Opens the window. Called when this master stops accepting messages.
    pub(crate) fn begin(&self) {
        *self.times.lock() = Times {
            since: boot_time(),
            last_used: None,
        };
        self.is_on.store(true, Ordering::Release);
    }

    /// Restarts the window. Called when this broker has become a slave.
    pub(crate) fn on_demoted(&self) {
        self.times.lock().since = boot_time();
    }

    /// Closes the window. Called when this broker is master again.
    pub(crate) fn end(&self) {
        self.is_on.store(false, Ordering::Release);
    }

    fn times_if_open(&self) -> Option<Times> {
        let times = self
            .is_on
            .load(Ordering::Acquire)
            .then(|| *self.times.lock())?;
        Some(times).filter(|times| boot_time() < times.since + WINDOW)
    }

    /// When the handover began, or made this broker a slave. `None` if the window is closed.
    pub(crate) fn open_since(&self) -> Option<Duration> {
        Some(self.times_if_open()?.since)
    }

    /// Like [`Forwarding::open_since`], but also after the window has closed.
    pub(crate) fn last_since(&self) -> Duration {
        self.times.lock().since
    }

    /// Records that a client used this broker `age` ago.
    pub(crate) fn record_use(&self, age: Duration) {
        let used = &mut self.times.lock().last_used;
        *used = boot_time().checked_sub(age).max(*used);
    }

    /// Returns when no client seems to depend on this broker for reaching the master.
    pub(crate) async fn until_unused(&self) {
        let deadline = boot_time() + WINDOW;
        let is_used = || {
            let used = self.times.lock().last_used;
            used.is_some_and(|used| boot_time() < deadline.min(used + IDLE_TIMEOUT))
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
