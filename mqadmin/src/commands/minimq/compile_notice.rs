//! Tells a waiting user that a large module is being compiled.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::output::report::warn;
use crate::output::text;

/// Smaller modules compile in a moment.
const LARGE_MODULE: usize = 1 << 20;
/// A filter server that has compiled the module before answers within this time.
const QUIET_TIME: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(5);

/// Writes lines to standard error until it is dropped. It has a thread, because a compilation in this process blocks the runtime.
pub(super) struct CompileProgress {
    _running: mpsc::Sender<()>,
}

impl CompileProgress {
    pub(super) fn start(name: &str, bytes: usize) -> Self {
        let (running, ended) = mpsc::channel();
        if bytes >= LARGE_MODULE {
            let module = format!("{name} ({})", text::size(bytes as u64));
            // Without the thread, only the lines are missing.
            _ = std::thread::Builder::new().spawn(move || report(&module, &ended));
        }
        Self { _running: running }
    }
}

fn report(module: &str, ended: &mpsc::Receiver<()>) {
    let begun = Instant::now();
    let lasts = |time| ended.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
    if lasts(QUIET_TIME) {
        warn(&format!("compiling {module}"));
        if cfg!(debug_assertions) {
            warn(
                "this can take minutes in a debug build, and takes seconds in one made with `cargo build --release`",
            );
        }
    }
    while lasts(INTERVAL) {
        warn(&format!(
            "still compiling after {} s",
            begun.elapsed().as_secs()
        ));
    }
}
