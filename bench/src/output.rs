//! Prints benchmark results to stdout. Unlike `println!`, a broken pipe gives an error instead of a panic.

use std::io::{self, Write};

/// The output was closed by its reader.
#[derive(Debug, Clone, Copy)]
pub struct ReaderGone;

impl std::fmt::Display for ReaderGone {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("whoever read the output has closed it")
    }
}

impl std::error::Error for ReaderGone {}

/// Prints a line to stdout.
///
/// # Errors
/// [`ReaderGone`] for a broken pipe, otherwise the I/O error.
pub fn print_line(line: std::fmt::Arguments<'_>) -> anyhow::Result<()> {
    match writeln!(io::stdout().lock(), "{line}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(ReaderGone.into()),
        result => Ok(result?),
    }
}
