//! The monotonic clock, which the deterministic simulation test can override.

use std::time::Duration;

/// Monotonic time since boot, including time in suspend.
pub(crate) fn boot_time() -> Duration {
    #[cfg(test)]
    if let Some(time) = SIMULATED.get() {
        return time;
    }
    minimq_common::system::time_since_boot()
}

#[cfg(test)]
thread_local! {
    /// The time since boot while this thread runs the simulation.
    pub(crate) static SIMULATED: std::cell::Cell<Option<Duration>> = const { std::cell::Cell::new(None) };
}
