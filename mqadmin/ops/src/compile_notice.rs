//! Prints progress messages while a large filter module compiles.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::output::report::warn;
use crate::output::text;

/// Smaller modules compile so quickly that no progress is printed.
const LARGE_MODULE_BYTES: usize = 1 << 20;
/// Delay before the first message, so that nothing is printed if a server has already compiled the module and answers
/// quickly.
const FIRST_MESSAGE_DELAY: Duration = Duration::from_secs(1);
const MESSAGE_INTERVAL: Duration = Duration::from_secs(5);

/// Prints progress to standard error until dropped. Uses its own thread, because a compilation in this process blocks
/// the async runtime.
pub struct CompileProgress {
    /// Dropping the sender closes the channel, which stops the thread.
    _stop_on_drop: mpsc::Sender<()>,
}

impl CompileProgress {
    pub fn start(name: &str, module_size: usize) -> Self {
        let (stop_sender, stop_receiver) = mpsc::channel();
        if module_size >= LARGE_MODULE_BYTES {
            let module = format!("{name} ({})", text::size(module_size as u64));
            // If the thread cannot be spawned, only the progress messages are lost.
            _ = std::thread::Builder::new().spawn(move || print_progress(&module, &stop_receiver));
        }
        Self {
            _stop_on_drop: stop_sender,
        }
    }
}

fn print_progress(module: &str, stop_receiver: &mpsc::Receiver<()>) {
    let started = Instant::now();
    let is_running_after =
        |time| stop_receiver.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
    if is_running_after(FIRST_MESSAGE_DELAY) {
        warn(&format!("compiling {module}"));
        if cfg!(debug_assertions) {
            warn(
                "this can take minutes in a debug build, and takes seconds in one made with `cargo build --release`",
            );
        }
    }
    while is_running_after(MESSAGE_INTERVAL) {
        warn(&format!(
            "still compiling after {} s",
            started.elapsed().as_secs()
        ));
    }
}
