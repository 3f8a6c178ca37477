//! Whether a former master passes requests on to its successor, and for how long. `requests/context/forward.rs` does it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::base::{Mutex, boot_time};

/// How long a former master passes requests on.
const WINDOW: Duration = Duration::from_secs(40);

/// A former master that is to stop goes on until no request has come for this long.
const QUIET: Duration = Duration::from_secs(3);

/// How often such a broker looks whether it may stop.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Whether this broker passes requests on.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    is_on: AtomicBool,
    times: Mutex<Times>,
}

/// As [`boot_time`].
#[derive(Clone, Copy, Debug, Default)]
struct Times {
    /// When the handover began, or made this broker a slave.
    since: Duration,
    /// When a request was last passed on.
    used: Option<Duration>,
}

impl Forwarding {
    /// This master stops taking messages.
    pub(crate) fn begin(&self) {
        *self.times.lock() = Times {
            since: boot_time(),
            used: None,
        };
        self.is_on.store(true, Ordering::Release);
    }

    /// It has become a slave.
    pub(crate) fn demoted(&self) {
        self.times.lock().since = boot_time();
    }

    /// It is master again.
    pub(crate) fn end(&self) {
        self.is_on.store(false, Ordering::Release);
    }

    fn times(&self) -> Option<Times> {
        let times = self
            .is_on
            .load(Ordering::Acquire)
            .then(|| *self.times.lock())?;
        Some(times).filter(|times| boot_time() < times.since + WINDOW)
    }

    /// When the handover began, or made this broker a slave. `None`: requests are not passed on.
    pub(crate) fn open_since(&self) -> Option<Duration> {
        Some(self.times()?.since)
    }

    /// As [`Forwarding::open_since`], for the last handover.
    pub(crate) fn last_since(&self) -> Duration {
        self.times.lock().since
    }

    /// A client has used this broker so long ago.
    pub(crate) fn note_use_before(&self, age: Duration) {
        let used = &mut self.times.lock().used;
        *used = boot_time().checked_sub(age).max(*used);
    }

    /// Returns when no client seems to depend on this broker for reaching the master.
    pub(crate) async fn until_unused(&self) {
        let limit = boot_time() + WINDOW;
        let is_used = || {
            let used = self.times.lock().used;
            used.is_some_and(|used| boot_time() < limit.min(used + QUIET))
        };
        if is_used() {
            tracing::info!(
                "clients still send to this former master: it stops when they have the new route, within {WINDOW:?}"
            );
        }
        while is_used() {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }
}
