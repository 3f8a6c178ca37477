//! Prints progress messages while the user waits for a large WebAssembly filter module to compile.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::output::report::warn;
use crate::output::text;

/// Smaller modules compile in a moment.
const LARGE_MODULE_BYTES: usize = 1 << 20;
/// Delay before the first message. A filter server that has compiled the module before answers sooner.
const QUIET_TIME: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(5);

/// Prints progress to standard error until dropped. Uses its own thread, because a compilation in this process blocks
/// the async runtime.
pub(super) struct CompileProgress {
    _running: mpsc::Sender<()>,
}

impl CompileProgress {
    pub(super) fn start(name: &str, bytes: usize) -> Self {
        let (running, ended) = mpsc::channel();
        if bytes >= LARGE_MODULE_BYTES {
            let module = format!("{name} ({})", text::size(bytes as u64));
            // If the thread cannot be spawned, only the progress messages are lost.
            _ = std::thread::Builder::new().spawn(move || report(&module, &ended));
        }
        Self { _running: running }
    }
}

fn report(module: &str, ended: &mpsc::Receiver<()>) {
    let started = Instant::now();
    let is_running_after = |time| ended.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
    if is_running_after(QUIET_TIME) {
        warn(&format!("compiling {module}"));
        if cfg!(debug_assertions) {
            warn(
                "this can take minutes in a debug build, and takes seconds in one made with `cargo build --release`",
            );
        }
    }
    while is_running_after(INTERVAL) {
        warn(&format!(
            "still compiling after {} s",
            started.elapsed().as_secs()
        ));
    }
}
