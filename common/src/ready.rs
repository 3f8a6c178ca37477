//! The line on standard output with which a server announces that it is ready. Scripts and tests wait for it.

use std::fmt::Display;
use std::io::Write as _;

/// Writes one line to standard output and flushes it. If the output is closed, the line is lost, but the server
/// continues (`println!` would panic).
pub fn announce(line: impl Display) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}
