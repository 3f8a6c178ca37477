//! Collects what a filter prints into lines. Runtimes write one line in many pieces.

use crate::abi;

/// How Go's runtime begins the line that says why it ends the program. A stack trace follows that line.
const FATAL_PREFIXES: [&[u8]; 2] = [b"panic: ", b"fatal error: "];

#[derive(Clone, Copy)]
pub(crate) enum Stream {
    Output,
    Error,
}

impl Stream {
    /// The level of `log` for a line.
    pub(crate) fn level_of(self, line: &[u8]) -> i32 {
        match self {
            Self::Output => abi::INFO,
            Self::Error if FATAL_PREFIXES.iter().any(|prefix| line.starts_with(prefix)) => {
                abi::LAST_WORDS
            }
            Self::Error => abi::WARN,
        }
    }
}

/// The unfinished line of each stream.
#[derive(Default)]
pub(crate) struct Printed([Vec<u8>; 2]);

impl Printed {
    pub(crate) fn append(&mut self, stream: Stream, bytes: &[u8]) {
        let line = &mut self.0[stream as usize];
        // One byte past the limit shows that the line was cut.
        let room = abi::MAX_TEXT + 1 - line.len();
        line.extend_from_slice(bytes.get(..room).unwrap_or(bytes));
    }

    /// `None` for an empty line.
    pub(crate) fn take_line(&mut self, stream: Stream) -> Option<Vec<u8>> {
        let line = &mut self.0[stream as usize];
        (!line.is_empty()).then(|| std::mem::take(line))
    }
}
