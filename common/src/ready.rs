//! The lines that a server prints beside its log, such as the one that announces that it is ready. Scripts and tests wait
//! for that one.

use std::fmt::Display;
use std::io::{ErrorKind, Write as _};

/// Writes one line to standard output and flushes it. If the output is closed, the line is lost, but the server
/// continues (`println!` would panic).
pub fn announce(line: impl Display) {
    let _ = print_result(line);
}

/// Writes what a command was asked for to standard output.
///
/// # Errors
/// The text could not be written, as on a full disk. A reader that has seen enough, such as `head`, is no error.
pub fn print_result(text: impl Display) -> Result<(), String> {
    let mut out = std::io::stdout().lock();
    match writeln!(out, "{text}").and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(format!("cannot write the output: {error}"))
        }
        _ => Ok(()),
    }
}

/// Writes one line to standard error, and takes the arguments of `format!`. If the stream is closed or its disk is full,
/// the line is lost, but the server continues (`eprintln!` would panic).
#[macro_export]
macro_rules! tell {
    ($($format:tt)+) => {{
        use ::std::io::Write as _;
        let _ = ::std::writeln!(::std::io::stderr(), $($format)+);
    }};
}
