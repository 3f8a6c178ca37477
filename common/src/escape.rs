//! Escapes untrusted text for logs and terminal output, so that it cannot inject terminal control sequences or forge a
//! line.

use std::borrow::Cow;
use std::fmt::Write;

/// The ranges are Unicode's line separators and bidirectional text controls.
fn needs_escape(character: char) -> bool {
    character.is_control() && character != '\t'
        || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns the text as one line without terminal control characters. Uses JSON escapes, so a line of JSON keeps its
/// meaning.
#[must_use]
pub fn escape_line(text: &str) -> Cow<'_, str> {
    escape(text, needs_escape)
}

/// As [`escape_line`], but line feeds stay.
#[must_use]
pub fn escape_lines(text: &str) -> Cow<'_, str> {
    escape(text, |character| {
        character != '\n' && needs_escape(character)
    })
}

fn escape(text: &str, is_escaped: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            _ if !is_escaped(character) => escaped.push(character),
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            _ => _ = write!(escaped, "\\u{:04x}", u32::from(character)),
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_terminal_obeys_is_escaped() {
        let plain = "订单\tC:\\new \"ü\"";
        assert_eq!(escape_line(plain), plain);
        let controls = "\x1b[2J\r\n\x7f\u{9b}\u{202e}";
        assert_eq!(escape_line(controls), r"\u001b[2J\r\n\u007f\u009b\u202e");
        assert_eq!(escape_lines("a\r\nb"), "a\\r\nb");
    }
}
