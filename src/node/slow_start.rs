//! Prints a message if `minimq node` takes long to start. No health probe answers yet at that stage, so a hung disk
//! would otherwise go unreported.

use std::path::Path;
use std::time::Duration;

use minimq_common::ready;
use minimq_common::ticks::{TicksGuard, blocking_ticks};

const ANNOUNCE_AFTER: Duration = Duration::from_secs(10);

/// Dropping this guard cancels the message.
pub(super) struct SlowStartGuard {
    _guard: TicksGuard,
}

impl SlowStartGuard {
    /// Runs the timer on another thread, because the start blocks the calling thread.
    pub(super) fn watch(data_folder: &Path) -> Self {
        // `ticks.next()` blocks for `ANNOUNCE_AFTER`, or returns `None` as soon as `_guard` is dropped.
        let (_guard, mut ticks) = blocking_ticks(ANNOUNCE_AFTER);
        let data_folder = data_folder.to_owned();
        tokio::task::spawn_blocking(move || {
            if ticks.next().is_some() {
                ready::announce(format_args!(
                    "not ready: this node is still opening {}. A long log takes time after a crash; otherwise check \
                     whether that disk hangs",
                    data_folder.display()
                ));
            }
        });
        Self { _guard }
    }
}
