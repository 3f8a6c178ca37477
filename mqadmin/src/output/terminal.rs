//! The terminal: its width, and the key that ends a running command.

use std::io::Read;
use std::sync::Arc;

use indicatif::{ProgressBar, ProgressStyle};
use rustix::process::{Signal, getpid, kill_process};
use rustix::termios::{self, LocalModes, OptionalActions, Termios};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;

/// A progress bar on a terminal, otherwise nothing.
pub(crate) fn bar(template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).unwrap_or(ProgressStyle::default_bar());
    ProgressBar::no_length().with_style(style)
}

/// Width of the terminal, or the value of `COLUMNS`. `None` for a file or a pipe, where lines may be long.
pub(crate) fn width() -> Option<usize> {
    let said = std::env::var("COLUMNS").ok();
    let said = said.and_then(|columns| columns.trim().parse().ok());
    let terminal = || Some(termios::tcgetwinsize(std::io::stdout()).ok()?.ws_col.into());
    said.or_else(terminal).filter(|columns| *columns > 0)
}

/// Waits until the user types `q` or a signal arrives. Then restores the terminal, also while Ctrl-Z has stopped the
/// process.
pub(crate) async fn quit() {
    let mut keys = Keys::each_at_once();
    let typed = Arc::new(Notify::new());
    let quit = typed.clone();
    // Use a thread, because reading the terminal cannot be interrupted. It ends with the process.
    std::thread::spawn(move || {
        let mut bytes = std::io::stdin().lock().bytes().map_while(Result::ok);
        if bytes.any(|key| key.eq_ignore_ascii_case(&b'q')) {
            quit.notify_one();
        }
    });
    loop {
        tokio::select! {
            () = typed.notified() => return,
            () = caught(Signal::INT) => return,
            () = caught(Signal::TERM) => return,
            () = caught(Signal::HUP) => return,
            () = caught(Signal::QUIT) => return,
            () = caught(Signal::TSTP) => {
                drop(keys);
                let _ = kill_process(getpid(), Signal::STOP);
                keys = Keys::each_at_once();
            }
        }
    }
}

/// Waits for a signal. From then on, the signal no longer has its default effect.
async fn caught(number: Signal) {
    match signal(SignalKind::from_raw(number.as_raw())) {
        Ok(mut signal) => _ = signal.recv().await,
        Err(_) => std::future::pending().await,
    }
}

/// Makes keys available as they are typed, without showing them. Restores the terminal when it is dropped.
struct Keys(Termios);

impl Keys {
    fn each_at_once() -> Option<Self> {
        let before = termios::tcgetattr(std::io::stdin()).ok()?;
        let mut now = before.clone();
        now.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        termios::tcsetattr(std::io::stdin(), OptionalActions::Now, &now).ok()?;
        Some(Self(before))
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        // If the terminal no longer exists, nothing can be done.
        let _ = termios::tcsetattr(std::io::stdin(), OptionalActions::Now, &self.0);
    }
}
