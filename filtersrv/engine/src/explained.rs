//! Formats the errors that a filter reports: a negative return value, and optionally a text. The text is untrusted, so
//! it is sanitized.

use crate::abi;

/// Describes a filter's error code, followed by its text if it gave one.
pub(crate) fn describe_error(code: i32, text: Option<&str>) -> String {
    match text {
        Some(text) => format!("{}: {text}", describe_code(code)),
        None => describe_code(code),
    }
}

/// Describes a filter's negative return value. For example, `NO_CODE - 7` becomes "its own error 7".
fn describe_code(code: i32) -> String {
    match code {
        abi::NO_CODE => "its own error".to_owned(),
        _ if abi::CUSTOM_ERROR_CODES.contains(&code) => {
            format!("its own error {}", abi::NO_CODE - code)
        }
        _ => format!("its own error {code}"),
    }
}

/// Converts text from a filter into a single line of bounded length that is safe to put in a log, a terminal and a
/// message property.
pub(crate) fn sanitize_line(bytes: &[u8]) -> String {
    let prefix = bytes.get(..abi::MAX_TEXT).unwrap_or(bytes);
    let mut line = String::from_utf8_lossy(prefix).replace(is_layout_control, " ");
    // Either the input was too long, or replacing invalid UTF-8 has made the line too long.
    if bytes.len().max(line.len()) > abi::MAX_TEXT {
        line.truncate(line.floor_char_boundary(abi::MAX_TEXT - '…'.len_utf8()));
        line.push('…');
    }
    line
}

/// The ranges are Unicode's line separators and bidirectional text controls.
fn is_layout_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
