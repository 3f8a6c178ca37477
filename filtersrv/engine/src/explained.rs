//! Attaches the error text that a WebAssembly filter has reported to the engine's error, and sanitizes such text.

use std::fmt;

use crate::abi;

/// An error, with the text that the filter gave for it. A wrapper, because the public error types cannot gain a field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explained<E> {
    /// What went wrong.
    pub error: E,
    pub(crate) text: Option<String>,
}

impl<E> From<E> for Explained<E> {
    fn from(error: E) -> Self {
        Self { error, text: None }
    }
}

impl<E: fmt::Display> fmt::Display for Explained<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.text {
            Some(text) => write!(f, "{}: {text}", self.error),
            None => self.error.fmt(f),
        }
    }
}

/// Describes the negative result of a filter, with the code that its author wrote.
pub(crate) fn describe_code(code: i32) -> String {
    match code {
        abi::NO_CODE => "its own error".to_owned(),
        _ if abi::CUSTOM_ERROR_CODES.contains(&code) => {
            format!("its own error {}", abi::NO_CODE - code)
        }
        _ => format!("its own error {code}"),
    }
}

/// Converts text from a filter into a single line of bounded length that is safe in a log, a terminal and a message
/// property.
pub(crate) fn sanitize_line(bytes: &[u8]) -> String {
    let start = bytes.get(..abi::MAX_TEXT).unwrap_or(bytes);
    let mut line = String::from_utf8_lossy(start).replace(controls_layout, " ");
    // Replacing invalid bytes makes a text longer.
    if bytes.len().max(line.len()) > abi::MAX_TEXT {
        line.truncate(line.floor_char_boundary(abi::MAX_TEXT - '…'.len_utf8()));
        line.push('…');
    }
    line
}

/// Control characters, and Unicode's line separators and changes of direction.
fn controls_layout(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
