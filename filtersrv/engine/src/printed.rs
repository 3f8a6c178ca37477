//! Buffers what a WebAssembly message filter writes to standard output and standard error, so that it can be logged
//! line by line. Buffering is needed because the filter's language runtime may write one line in many pieces.

use crate::abi;

/// The prefixes of the line in which Go's runtime reports why it aborts. A stack trace follows that line.
const FATAL_PREFIXES: [&[u8]; 2] = [b"panic: ", b"fatal error: "];

#[derive(Clone, Copy)]
pub(crate) enum Stream {
    Stdout,
    Stderr,
}

impl Stream {
    /// The log level, as defined by the ABI between host and filter, for a line written to this stream. The special
    /// level `PANIC_TEXT` makes the host report the line as the cause if the filter then traps.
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
        // `MAX_TEXT` is the maximum length of a logged line. Keep one byte more, so that the logging code can tell that
        // the line was too long and mark it as truncated.
        let room = abi::MAX_TEXT + 1 - line.len();
        line.extend_from_slice(bytes.get(..room).unwrap_or(bytes));
    }

    /// Removes and returns the buffered line, or `None` if it is empty.
    pub(crate) fn take_line(&mut self, stream: Stream) -> Option<Vec<u8>> {
        let line = &mut self.0[stream as usize];
        (!line.is_empty()).then(|| std::mem::take(line))
    }
}
