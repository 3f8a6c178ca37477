//! Makes the body of a message readable: JSON with indentation, and bytes in hexadecimal.

use std::fmt::Write as _;

use super::body_text::as_text;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum View {
    Json,
    Text,
    Hex,
}

impl View {
    /// The forms that suit a body, the best first.
    pub fn all_for(body: &[u8]) -> &'static [Self] {
        let is_json = |text: &str| {
            text.trim_start().starts_with(['{', '['])
                && serde_json::from_str::<serde_json::Value>(text).is_ok()
        };
        match as_text(body) {
            Some(text) if is_json(text) => &[Self::Json, Self::Text, Self::Hex],
            Some(_) => &[Self::Text, Self::Hex],
            None => &[Self::Hex],
        }
    }

    /// `body` may be just the beginning of a message's body.
    pub fn show(self, body: &[u8]) -> String {
        match self {
            Self::Json => indent_json(&String::from_utf8_lossy(body)),
            Self::Text => String::from_utf8_lossy(body).into_owned(),
            Self::Hex => hex_dump(body),
        }
    }
}

/// Deeper levels are not indented further, so a small body cannot become a huge text.
const MAX_INDENT_DEPTH: usize = 16;

/// Indents JSON by changing only the white space between tokens. Parsing would reorder members and round numbers.
fn indent_json(json: &str) -> String {
    let mut out = String::new();
    let (mut depth, mut in_string, mut is_escaped) = (0usize, false, false);
    let mut previous = ' ';
    for c in json.chars() {
        if in_string {
            in_string = is_escaped || c != '"';
            is_escaped = !is_escaped && c == '\\';
            out.push(c);
            continue;
        }
        if c.is_whitespace() {
            continue;
        }
        let (follows_opening, is_closing) = (matches!(previous, '{' | '['), matches!(c, '}' | ']'));
        depth = (depth + usize::from(follows_opening)).saturating_sub(usize::from(is_closing));
        // Break the line after a comma, after an opening bracket and before a closing one, but keep `{}` and `[]`
        // together.
        if previous == ',' || follows_opening != is_closing {
            out.push('\n');
            out.extend(std::iter::repeat_n("  ", depth.min(MAX_INDENT_DEPTH)));
        } else if previous == ':' {
            out.push(' ');
        }
        out.push(c);
        (previous, in_string) = (c, c == '"');
    }
    out
}

fn hex_dump(bytes: &[u8]) -> String {
    let mut out = String::new();
    for (number, line) in bytes.chunks(16).enumerate() {
        let digits: String = line.iter().map(|byte| format!("{byte:02x} ")).collect();
        let printable_or_dot = |byte: &u8| match byte {
            b' '..=b'~' => char::from(*byte),
            _ => '.',
        };
        let printable: String = line.iter().map(printable_or_dot).collect();
        let _ = writeln!(out, "{:06x}  {digits:<48} {printable}", number * 16);
    }
    out.pop();
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show_in_best_view(body: &[u8]) -> String {
        View::all_for(body)[0].show(body)
    }

    #[test]
    fn json_keeps_its_order_its_digits_and_its_strings() {
        let body = br#" {"z":1.10,"a":[12345678901234567890123, {} ,[ ]],"z" : "a, \"b\": {\\"}"#;
        let expected = r#"{
  "z": 1.10,
  "a": [
    12345678901234567890123,
    {},
    []
  ],
  "z": "a, \"b\": {\\"
}"#;
        assert_eq!(show_in_best_view(body), expected);
    }

    #[test]
    fn other_text_is_left_alone_and_other_bytes_are_hexadecimal() {
        assert_eq!(show_in_best_view(b"{not, json}"), "{not, json}");
        let lines = show_in_best_view(b"\x00\x1b\xffabcdefghijklmno");
        let expected = "000000  00 1b ff 61 62 63 64 65 66 67 68 69 6a 6b 6c 6d  ...abcdefghijklm\n\
                        000010  6e 6f                                            no";
        assert_eq!(lines, expected);
    }
}
