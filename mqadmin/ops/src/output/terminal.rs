//! Terminal helpers: progress bars, the width, and waiting for the key that ends a running command.

use std::io::Read;
use std::sync::Arc;

use crate::process::{self, Stream};
use indicatif::{ProgressBar, ProgressStyle};
use rustix::process::{Signal, getpid, kill_process};
use rustix::termios::{self, LocalModes, OptionalActions, Termios};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;

/// Creates a progress bar, which is drawn only on a terminal.
pub fn bar(template: &str) -> ProgressBar {
    if !process::is_terminal(Stream::Error) {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template(template).unwrap_or(ProgressStyle::default_bar());
    ProgressBar::no_length().with_style(style)
}

/// The value of `COLUMNS`, or else the terminal's width. `None` if `COLUMNS` is unset and the output goes to a file or
/// a pipe, where lines may be long.
pub fn width() -> Option<usize> {
    let from_env = process::variable("COLUMNS");
    let from_env = from_env.and_then(|columns| columns.trim().parse().ok());
    let from_terminal = || {
        let size = process::is_terminal(Stream::Output)
            .then(|| termios::tcgetwinsize(std::io::stdout()))?;
        Some(size.ok()?.ws_col.into())
    };
    from_env
        .or_else(from_terminal)
        .filter(|columns| *columns > 0)
}

/// Waits until the user types `q` or a terminating signal arrives. The terminal's mode is restored on return, and while
/// Ctrl-Z has suspended the process.
pub async fn wait_for_quit() {
    let mut input_mode = UnbufferedInput::enable();
    let quit_typed = Arc::new(Notify::new());
    let quit_notifier = quit_typed.clone();
    // Use a thread, because reading the terminal cannot be interrupted. The thread ends with the process.
    std::thread::spawn(move || {
        let mut bytes = std::io::stdin().lock().bytes().map_while(Result::ok);
        if bytes.any(|key| key.eq_ignore_ascii_case(&b'q')) {
            quit_notifier.notify_one();
        }
    });
    loop {
        tokio::select! {
            () = quit_typed.notified() => return,
            () = wait_for_signal(Signal::INT) => return,
            () = wait_for_signal(Signal::TERM) => return,
            () = wait_for_signal(Signal::HUP) => return,
            () = wait_for_signal(Signal::QUIT) => return,
            () = wait_for_signal(Signal::TSTP) => {
                // Ctrl-Z. `kill_process` returns when the process is resumed.
                drop(input_mode);
                let _ = kill_process(getpid(), Signal::STOP);
                input_mode = UnbufferedInput::enable();
            }
        }
    }
}

/// Waits for a signal. Once this has begun to wait, the signal no longer has its default effect.
async fn wait_for_signal(number: Signal) {
    match signal(SignalKind::from_raw(number.as_raw())) {
        Ok(mut signal) => _ = signal.recv().await,
        Err(_) => std::future::pending().await,
    }
}

/// Turns off line buffering and echo, and restores the terminal when dropped.
struct UnbufferedInput(Termios);

impl UnbufferedInput {
    fn enable() -> Option<Self> {
        let original = termios::tcgetattr(std::io::stdin()).ok()?;
        let mut unbuffered = original.clone();
        unbuffered.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        termios::tcsetattr(std::io::stdin(), OptionalActions::Now, &unbuffered).ok()?;
        Some(Self(original))
    }
}

impl Drop for UnbufferedInput {
    fn drop(&mut self) {
        // If the terminal no longer exists, nothing can be done.
        let _ = termios::tcsetattr(std::io::stdin(), OptionalActions::Now, &self.0);
    }
}
