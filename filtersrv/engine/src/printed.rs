//! Buffers what a filter writes to standard output and standard error, so that it can be logged line by line. The
//! filter's language runtime may write one line in many pieces.

use crate::abi;

/// The prefixes of the line in which Go's runtime reports why it aborts. A stack trace follows that line.
const FATAL_PREFIXES: [&[u8]; 2] = [b"panic: ", b"fatal error: "];

#[derive(Clone, Copy)]
pub(crate) enum Stream {
    Stdout,
    Stderr,
}

impl Stream {
    /// The log level of a printed line. The host reports a `PANIC_TEXT` line as the cause of a later trap.
    pub(crate) fn level_of(self, line: &[u8]) -> i32 {
        match self {
            Self::Stdout => abi::INFO,
            Self::Stderr if FATAL_PREFIXES.iter().any(|prefix| line.starts_with(prefix)) => {
                abi::PANIC_TEXT
            }
            Self::Stderr => abi::WARN,
        }
    }
}

/// The unfinished line of each stream, indexed by `Stream`.
#[derive(Default)]
pub(crate) struct LineBuffers([Vec<u8>; 2]);

impl LineBuffers {
    pub(crate) fn append(&mut self, stream: Stream, bytes: &[u8]) {
        let line = &mut self.0[stream as usize];
        // Keep one byte more than `MAX_TEXT`, so that `sanitize_line` can tell that the line was too long and mark it
        // as truncated.
        let room = abi::MAX_TEXT + 1 - line.len();
        line.extend_from_slice(bytes.get(..room).unwrap_or(bytes));
    }

    pub(crate) fn take_line(&mut self, stream: Stream) -> Option<Vec<u8>> {
        let line = &mut self.0[stream as usize];
        (!line.is_empty()).then(|| std::mem::take(line))
    }
}
