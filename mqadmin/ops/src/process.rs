//! The standard streams, variables and signals of the process in which a command runs.
//!
//! A program can also run a command inside its own process, with [`capture`]. The command then sees none of them: it
//! has no input, terminal, variables or signals, and its output is collected.

use std::cell::RefCell;
use std::ffi::OsString;
use std::io::{self, IsTerminal, Read, Write};
use std::mem::ManuallyDrop;

use minimq_common::shutdown::Shutdown;

#[derive(Clone, Copy)]
pub enum Stream {
    Input,
    Output,
    Error,
}

/// What a captured command has written to its standard output and standard error.
#[derive(Debug, Default)]
pub struct Captured {
    pub output: Vec<u8>,
    pub error: String,
}

thread_local! {
    /// A command runs on one thread. Its helper threads only read files, or report slow progress.
    static CAPTURED: RefCell<Option<Captured>> = const { RefCell::new(None) };
}

/// Runs `command` on a thread of its own, so that it may start a runtime, and leaves no state behind.
pub fn capture<T: Send>(command: impl FnOnce() -> T + Send) -> (T, Captured) {
    let run = || {
        CAPTURED.set(Some(Captured::default()));
        (command(), CAPTURED.take().unwrap_or_default())
    };
    let joined = std::thread::scope(|scope| scope.spawn(run).join());
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Starts a thread that reads the command's input. For a captured command, it has no standard input either.
pub fn spawn_reader(read: impl FnOnce() + Send + 'static) {
    let captured = is_captured().then(Captured::default);
    std::thread::spawn(move || {
        CAPTURED.set(captured);
        read();
    });
}

pub fn is_captured() -> bool {
    CAPTURED.with_borrow(Option::is_some)
}

pub fn is_terminal(stream: Stream) -> bool {
    match stream {
        _ if is_captured() => false,
        Stream::Input => io::stdin().is_terminal(),
        Stream::Output => io::stdout().is_terminal(),
        Stream::Error => io::stderr().is_terminal(),
    }
}

pub fn variable_os(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|_| !is_captured())
}

/// `None` also if the value is not UTF-8.
pub fn variable(name: &str) -> Option<String> {
    variable_os(name)?.into_string().ok()
}

pub fn standard_input() -> Box<dyn Read + Send> {
    match is_captured() {
        true => Box::new(io::empty()),
        false => Box::new(io::stdin()),
    }
}

pub struct StandardOutput;

impl Write for StandardOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        CAPTURED.with_borrow_mut(|captured| match captured {
            Some(captured) => captured.output.write(bytes),
            None => io::stdout().write(bytes),
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        match is_captured() {
            true => Ok(()),
            false => io::stdout().flush(),
        }
    }
}

/// If standard error is closed, as by `2>&1 | head -1`, the text is lost.
pub fn write_error(text: &str) {
    CAPTURED.with_borrow_mut(|captured| match captured {
        Some(captured) => captured.error.push_str(text),
        None => _ = io::stderr().write_all(text.as_bytes()),
    });
}

/// Listens on another thread, because the command may be blocked by a full pipe, and a second signal must end the
/// process.
pub fn listen_for_signals() -> io::Result<Shutdown> {
    let shutdown = Shutdown::new();
    if !is_captured() {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        // It has to run until the process ends: the signals never get their default action back.
        let runtime = ManuallyDrop::new(builder.worker_threads(1).enable_io().build()?);
        let _entered = runtime.enter();
        shutdown.on_signals()?;
    }
    Ok(shutdown)
}
