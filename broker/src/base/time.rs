//! Time that is not the wall clock.

use std::time::Duration;

/// Monotonic time since boot, including time in suspend.
pub(crate) fn boot_time() -> Duration {
    minimq_common::system::time_since_boot()
}
