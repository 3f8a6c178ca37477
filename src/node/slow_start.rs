//! Says so if a node's start takes long. No probe answers yet then, and a hung disk would keep the node silent.

use std::path::Path;
use std::time::Duration;

use minimq_common::internal::{TicksGuard, blocking_ticks};
use minimq_common::ready;

const ANNOUNCE_AFTER: Duration = Duration::from_secs(10);

/// The start lasts until this is dropped.
pub(super) struct Starting {
    _guard: TicksGuard,
}

impl Starting {
    /// Watches on another thread, because the start blocks its own.
    pub(super) fn watch(folder: &Path) -> Self {
        let (_guard, mut ticks) = blocking_ticks(ANNOUNCE_AFTER);
        let folder = folder.to_owned();
        tokio::task::spawn_blocking(move || {
            if ticks.next().is_some() {
                ready::announce(format_args!(
                    "not ready: this node is still opening {}. A long log takes time after a crash; otherwise check whether that disk hangs",
                    folder.display()
                ));
            }
        });
        Self { _guard }
    }
}
