//! Java's `.properties` format. Reads a file as `java.util.Properties` does, and changes single keys while comments,
//! order and blank lines stay as they are.
//!
//! A file is read as UTF-8 if valid, and otherwise as ISO-8859-1. Unchanged lines are written back byte for byte.
//! [`PropertiesFile::set`] writes ASCII with `\uXXXX`, which is the same in both encodings. A file in UTF-16 is written
//! back in UTF-8.

use std::fmt::Write as _;

use crate::user_text;

const BYTE_ORDER_MARK: &str = "\u{feff}";

/// A text that is not in this format.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PropertiesError {
    #[error("line {line}: `{text}` is not a \\uXXXX escape (four hexadecimal digits are needed)")]
    Escape {
        /// Line of the file, counted from 1.
        line: usize,
        /// The wrong escape.
        text: String,
    },
    #[error(transparent)]
    NotText(#[from] user_text::NotUtf8),
}

/// One `key=value`, as read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry<'a> {
    /// Unescaped key.
    pub key: &'a str,
    /// Unescaped value.
    pub value: &'a str,
    /// First line of the entry, counted from 1; 0 for entries added by [`PropertiesFile::set`].
    pub line: usize,
}

/// A properties file: a list of lines, some of which are entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PropertiesFile {
    lines: Vec<Line>,
    byte_order_mark: bool,
    latin1: bool,
    windows_newlines: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Line {
    /// A blank line or a comment, with its line end.
    Other(String),
    Entry {
        /// All lines of the entry, with their line ends.
        raw: String,
        /// The length of the text before the value in `raw`. `set` keeps that text. `None` unless the key and its `=`
        /// or `:` are on the first line.
        prefix_len: Option<usize>,
        key: String,
        value: String,
        line: usize,
    },
}

impl PropertiesFile {
    /// Parses a file or a request body.
    ///
    /// # Errors
    /// Four hexadecimal digits are missing after `\u`. Or the bytes are no text.
    pub fn parse(bytes: &[u8]) -> Result<Self, PropertiesError> {
        let byte_order_mark = bytes.starts_with(BYTE_ORDER_MARK.as_bytes());
        let bytes = user_text::decode(bytes);
        user_text::refuse_zero_bytes(&bytes)?;
        let (text, latin1) = match std::str::from_utf8(&bytes) {
            Ok(text) => (text.to_owned(), false),
            Err(_) => (bytes.iter().map(|&b| char::from(b)).collect(), true),
        };
        Ok(Self {
            lines: parse_lines(&text)?,
            byte_order_mark,
            latin1,
            windows_newlines: text.contains("\r\n"),
        })
    }

    /// The value of `key`. If the key is repeated, the last entry counts, as in Java.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&str> {
        self.entries()
            .filter(|e| e.key == key)
            .last()
            .map(|e| e.value)
    }

    /// All entries in the order of the file, including repeated keys.
    pub fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        self.lines.iter().filter_map(|line| match line {
            Line::Other(_) => None,
            Line::Entry {
                key, value, line, ..
            } => Some(Entry {
                key,
                value,
                line: *line,
            }),
        })
    }

    /// Sets `key`. If it exists, changes its last entry and removes earlier ones; otherwise adds a line at the end.
    /// If the value is the same, the line stays as it is.
    pub fn set(&mut self, key: &str, value: &str) {
        let indexes: Vec<usize> = (0..self.lines.len())
            .filter(|&i| self.lines[i].has_key(key))
            .collect();
        let Some((&last, earlier)) = indexes.split_last() else {
            self.append(key, value);
            return;
        };
        if let Line::Entry {
            raw,
            prefix_len,
            value: old,
            line,
            ..
        } = &self.lines[last]
            && old != value
        {
            let ascii_only = true;
            let key_prefix = prefix_len.map_or_else(
                || escaped_key_prefix(key, ascii_only),
                |length| raw[..length].to_owned(),
            );
            self.lines[last] = self.new_entry_line(key_prefix, key, value, *line);
        }
        for &index in earlier.iter().rev() {
            self.lines.remove(index);
        }
    }

    /// Removes every entry of `key`. Returns whether there was one.
    pub fn remove(&mut self, key: &str) -> bool {
        let before = self.lines.len();
        self.lines.retain(|line| !line.has_key(key));
        self.lines.len() < before
    }

    /// The content of the file, with the changes made to it.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mark = if self.byte_order_mark {
            BYTE_ORDER_MARK
        } else {
            ""
        };
        let mut bytes = mark.as_bytes().to_vec();
        for line in &self.lines {
            let (Line::Other(raw) | Line::Entry { raw, .. }) = line;
            if self.latin1 {
                // Each char either came from one byte of the file or is ASCII written by `set`, so it fits into a byte.
                bytes.extend(raw.chars().map(|c| u8::try_from(c).unwrap_or(b'?')));
            } else {
                bytes.extend_from_slice(raw.as_bytes());
            }
        }
        bytes
    }

    fn append(&mut self, key: &str, value: &str) {
        let newline = self.newline();
        if let Some(Line::Other(raw) | Line::Entry { raw, .. }) = self.lines.last_mut() {
            // A continuation backslash on the last line would join the new entry to that line. Give the backslash an
            // empty line to join instead, or remove it if it is the last character of the file.
            let has_continuation = ends_with_continuation(raw);
            if raw.ends_with(['\n', '\r']) {
                if has_continuation {
                    // After a lone `\r`, a `\n` would only complete that line's ending.
                    raw.push_str(if raw.ends_with('\r') { "\r" } else { newline });
                }
            } else {
                if has_continuation {
                    raw.pop();
                }
                raw.push_str(newline);
            }
        }
        let (ascii_only, no_line_number) = (true, 0);
        let entry = self.new_entry_line(
            escaped_key_prefix(key, ascii_only),
            key,
            value,
            no_line_number,
        );
        self.lines.push(entry);
    }

    /// `raw` must hold the escaped key and its separator.
    fn new_entry_line(&self, mut raw: String, key: &str, value: &str, line: usize) -> Line {
        let prefix_len = Some(raw.len());
        let ascii_only = true;
        escape_value(&mut raw, value, ascii_only);
        raw.push_str(self.newline());
        Line::Entry {
            raw,
            prefix_len,
            key: key.into(),
            value: value.into(),
            line,
        }
    }

    fn newline(&self) -> &'static str {
        if self.windows_newlines { "\r\n" } else { "\n" }
    }
}

impl Line {
    fn has_key(&self, name: &str) -> bool {
        matches!(self, Line::Entry { key, .. } if key == name)
    }
}

/// Appends `key=value` and a newline, as in the answer to `GET_BROKER_CONFIG`. Writes UTF-8, and escapes only what
/// would otherwise be parsed differently.
pub fn append_pair(out: &mut String, key: &str, value: &str) {
    let ascii_only = false;
    out.push_str(&escaped_key_prefix(key, ascii_only));
    escape_value(out, value, ascii_only);
    out.push('\n');
}

fn escaped_key_prefix(key: &str, ascii_only: bool) -> String {
    let mut out = String::with_capacity(key.len());
    for c in key.chars() {
        match c {
            ' ' | '=' | ':' | '#' | '!' => {
                out.push('\\');
                out.push(c);
            }
            c => escape_char(&mut out, c, ascii_only),
        }
    }
    out + "="
}

/// Spaces are escaped only at the start of the value, where a parser would skip them.
fn escape_value(out: &mut String, value: &str, ascii_only: bool) {
    let mut leading = true;
    for c in value.chars() {
        leading &= c == ' ';
        if leading {
            out.push('\\');
            out.push(' ');
        } else {
            escape_char(out, c, ascii_only);
        }
    }
}

fn escape_char(out: &mut String, c: char, ascii_only: bool) {
    match c {
        '\\' => out.push_str("\\\\"),
        '\n' => out.push_str("\\n"),
        '\r' => out.push_str("\\r"),
        '\t' => out.push_str("\\t"),
        '\x0c' => out.push_str("\\f"),
        c if c.is_control() || c == '\u{feff}' || (ascii_only && !c.is_ascii()) => {
            for unit in c.encode_utf16(&mut [0; 2]) {
                let _ = write!(out, "\\u{unit:04X}");
            }
        }
        c => out.push(c),
    }
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\x0c')
}

/// Content and raw text (with the line end) of each line of the file.
fn physical_lines(text: &str) -> Vec<(&str, &str)> {
    let mut lines = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let content_len = rest.find(['\n', '\r']).unwrap_or(rest.len());
        let end_len = match rest.as_bytes().get(content_len..) {
            Some([b'\r', b'\n', ..]) => 2,
            Some([_, ..]) => 1,
            _ => 0,
        };
        let (raw, after) = rest.split_at(content_len + end_len);
        lines.push((&raw[..content_len], raw));
        rest = after;
    }
    lines
}

/// Whether a line ends in an unescaped backslash, which joins the next line to it.
fn is_continued(content: &str) -> bool {
    content.bytes().rev().take_while(|&b| b == b'\\').count() % 2 == 1
}

/// As `is_continued`, for the whole text of a `Line`, which may span several lines. A comment is never continued.
fn ends_with_continuation(raw: &str) -> bool {
    let comment = raw.trim_start_matches(is_blank).starts_with(['#', '!']);
    !comment
        && physical_lines(raw)
            .last()
            .is_some_and(|(content, _)| is_continued(content))
}

fn parse_lines(text: &str) -> Result<Vec<Line>, PropertiesError> {
    let physical = physical_lines(text);
    let mut lines = Vec::with_capacity(physical.len());
    let mut next = 0;
    while let Some(&(content, first_raw)) = physical.get(next) {
        let line = next + 1;
        next += 1;
        let trimmed = content.trim_start_matches(is_blank);
        if trimmed.is_empty() || trimmed.starts_with(['#', '!']) {
            lines.push(Line::Other(first_raw.to_owned()));
            continue;
        }
        let indent = content.len() - trimmed.len();
        let mut raw = first_raw.to_owned();
        // The entry's lines joined into one, without indents and continuation backslashes.
        let mut logical = trimmed.to_owned();
        let mut latest_line = trimmed;
        // How much of `logical` comes from the entry's first line.
        let mut first_line_len = logical.len();
        while is_continued(latest_line) {
            logical.pop();
            first_line_len = first_line_len.min(logical.len());
            let Some(&(content, following_raw)) = physical.get(next) else {
                break;
            };
            next += 1;
            raw.push_str(following_raw);
            latest_line = content.trim_start_matches(is_blank);
            logical.push_str(latest_line);
        }
        if logical.is_empty() {
            lines.push(Line::Other(raw));
            continue;
        }
        let (key_len, value_at, has_separator) = split_key_value(&logical);
        let key = unescape(&logical[..key_len], line)?;
        let value = unescape(&logical[value_at..], line)?;
        let prefix_len = (has_separator && value_at <= first_line_len).then_some(indent + value_at);
        lines.push(Line::Entry {
            raw,
            prefix_len,
            key,
            value,
            line,
        });
    }
    Ok(lines)
}

/// Length of the key, start of the value, and whether `=` or `:` separates them.
fn split_key_value(logical: &str) -> (usize, usize, bool) {
    let mut escaped = false;
    let mut key_len = logical.len();
    for (at, c) in logical.char_indices() {
        if !escaped && (is_blank(c) || c == '=' || c == ':') {
            key_len = at;
            break;
        }
        escaped = c == '\\' && !escaped;
    }
    let mut has_separator = false;
    let mut value_at = logical.len();
    for (at, c) in logical[key_len..].char_indices() {
        if is_blank(c) {
            continue;
        }
        if !has_separator && (c == '=' || c == ':') {
            has_separator = true;
            continue;
        }
        value_at = key_len + at;
        break;
    }
    (key_len, value_at, has_separator)
}

fn unescape(text: &str, line: usize) -> Result<String, PropertiesError> {
    if !text.contains('\\') {
        return Ok(text.to_owned());
    }
    // Collects UTF-16 units, because two `\u` escapes may form one character, as in Java.
    let mut units: Vec<u16> = Vec::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let plain = match c {
            '\\' => match chars.next() {
                Some('u') => {
                    let digits: String = chars.clone().take(4).collect();
                    let unit = (digits.len() == 4 && digits.bytes().all(|b| b.is_ascii_hexdigit()))
                        .then(|| u16::from_str_radix(&digits, 16).ok())
                        .flatten();
                    let Some(unit) = unit else {
                        return Err(PropertiesError::Escape {
                            line,
                            text: format!("\\u{digits}"),
                        });
                    };
                    units.push(unit);
                    chars.nth(3); // Skips the four digits.
                    continue;
                }
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\x0c',
                Some(other) => other,
                None => break,
            },
            other => other,
        };
        units.extend_from_slice(plain.encode_utf16(&mut [0; 2]));
    }
    Ok(String::from_utf16_lossy(&units))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pairs(text: &str) -> Vec<(String, String)> {
        let file = PropertiesFile::parse(text.as_bytes()).unwrap();
        file.entries()
            .map(|e| (e.key.to_owned(), e.value.to_owned()))
            .collect()
    }

    fn one(text: &str) -> (String, String) {
        let all = pairs(text);
        assert_eq!(all.len(), 1, "{all:?}");
        all.into_iter().next().unwrap()
    }

    fn pair(key: &str, value: &str) -> (String, String) {
        (key.into(), value.into())
    }

    #[test]
    fn separators_are_equals_colon_or_blank() {
        for text in [
            "a=b",
            "a:b",
            "a b",
            "a\tb",
            "  a = b",
            "a : b",
            "a\x0c=\tb",
            "\ta b",
        ] {
            assert_eq!(one(text), pair("a", "b"), "{text:?}");
        }
        assert_eq!(one("a==b"), pair("a", "=b"));
        assert_eq!(one("a = : b"), pair("a", ": b"));
        assert_eq!(one("a"), pair("a", ""));
        assert_eq!(one("=b"), pair("", "b"));
        assert_eq!(one("a=b  "), pair("a", "b  "));
        assert_eq!(one("a\\=b\\:c\\ d=e"), pair("a=b:c d", "e"));
    }

    #[test]
    fn comments_and_blank_lines_are_no_entries_and_do_not_continue() {
        assert_eq!(
            pairs("# a=b\\\n! c=d\n\n   \n  # e\nf=g\n"),
            [pair("f", "g")]
        );
        assert_eq!(one("a=b#c!d"), pair("a", "b#c!d"));
    }

    #[test]
    fn a_backslash_at_the_line_end_continues_it() {
        assert_eq!(one("a=b,\\\n    c,\\\r\n\td"), pair("a", "b,c,d"));
        assert_eq!(one("a=b\\\\\n").1, "b\\");
        assert_eq!(pairs("a=b\\\\\nc=d"), [pair("a", "b\\"), pair("c", "d")]);
        assert_eq!(pairs("a=b\\\n\nc=d"), [pair("a", "b"), pair("c", "d")]);
        assert_eq!(one("a=b\\\n#c"), pair("a", "b#c"));
        assert_eq!(one("a=b\\"), pair("a", "b"));
        assert_eq!(one("ke\\\n  y=v"), pair("key", "v"));
    }

    #[test]
    fn escapes_are_java_s() {
        assert_eq!(one("a=\\t\\n\\r\\f\\q\\\\"), pair("a", "\t\n\r\x0cq\\"));
        assert_eq!(
            one("\\u0061\\u0062=\\u00e9\\uD83D\\uDE00"),
            pair("ab", "é😀")
        );
        assert_eq!(one("broker\\u0050ath=x"), pair("brokerPath", "x"));
        assert_eq!(one("a=\\uD83D").1, "\u{fffd}");
    }

    #[test]
    fn a_broken_unicode_escape_names_its_line() {
        let error = PropertiesFile::parse(b"a=b\n\nc=\\u12g4\n").unwrap_err();
        assert_eq!(
            error,
            PropertiesError::Escape {
                line: 3,
                text: "\\u12g4".into()
            }
        );
        assert!(PropertiesFile::parse(b"a=\\u12").is_err());
        assert!(PropertiesFile::parse(b"\\u+123=1").is_err());
    }

    #[test]
    fn latin_1_and_utf_8_are_read_and_kept_and_utf_16_becomes_utf_8() {
        let latin1 = PropertiesFile::parse(b"# caf\xe9\na=\xe9\n").unwrap();
        assert_eq!(latin1.get("a"), Some("é"));
        let mut changed = latin1.clone();
        changed.set("b", "消é");
        assert_eq!(changed.to_bytes(), b"# caf\xe9\na=\xe9\nb=\\u6D88\\u00E9\n");
        let utf8 = PropertiesFile::parse("\u{feff}a=é\n".as_bytes()).unwrap();
        assert_eq!(utf8.get("a"), Some("é"));
        assert_eq!(utf8.to_bytes(), "\u{feff}a=é\n".as_bytes());
        let utf16: Vec<u8> = "\u{feff}a=é\r\n"
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        let utf16 = PropertiesFile::parse(&utf16).unwrap();
        assert_eq!(utf16.get("a"), Some("é"));
        assert_eq!(utf16.to_bytes(), "a=é\r\n".as_bytes());
    }

    #[test]
    fn set_changes_one_line_and_keeps_all_others() {
        let text = "# name\nbrokerName = a\n\n  listenPort : 1 # two\nlong=1,\\\n   2\nend=1";
        let mut file = PropertiesFile::parse(text.as_bytes()).unwrap();
        file.set("brokerName", "b c");
        file.set("listenPort", "10911");
        file.set("long", " 3");
        file.set("end", "1");
        file.set("new", "x=y");
        let expected =
            "# name\nbrokerName = b c\n\n  listenPort : 10911\nlong=\\ 3\nend=1\nnew=x=y\n";
        assert_eq!(String::from_utf8(file.to_bytes()).unwrap(), expected);
    }

    #[test]
    fn windows_line_ends_stay() {
        let mut file = PropertiesFile::parse(b"a=1\r\nb=2\r\n").unwrap();
        file.set("a", "3");
        file.set("c", "4");
        assert_eq!(file.to_bytes(), b"a=3\r\nb=2\r\nc=4\r\n");
    }

    #[test]
    fn the_last_of_repeated_keys_counts_and_set_leaves_one() {
        let mut file = PropertiesFile::parse(b"a=1\nb=2\na=3\n").unwrap();
        assert_eq!(file.get("a"), Some("3"));
        file.set("a", "4");
        assert_eq!(file.to_bytes(), b"b=2\na=4\n");
        assert!(file.remove("b"));
        assert!(!file.remove("b"));
        assert_eq!(file.to_bytes(), b"a=4\n");
    }

    #[test]
    fn an_appended_line_is_not_swallowed_by_a_dangling_backslash() {
        for text in [
            "a=b\\",
            "a=b\\\n",
            "a=b\\\r",
            "a=b\\\n   c\\\n",
            "# c\\\n",
            "\\",
        ] {
            let mut file = PropertiesFile::parse(text.as_bytes()).unwrap();
            let before = file.get("a").map(str::to_owned);
            file.set("k", "v");
            let again = PropertiesFile::parse(&file.to_bytes()).unwrap();
            assert_eq!(again.get("k"), Some("v"), "{text:?}");
            assert_eq!(again.get("a").map(str::to_owned), before, "{text:?}");
        }
    }

    #[test]
    fn exported_pairs_read_back_equal() {
        let mut out = String::new();
        append_pair(&mut out, "brokerName", "broker-a");
        append_pair(&mut out, "an odd=key", "  C:\\dir\nünter");
        assert_eq!(
            out,
            "brokerName=broker-a\nan\\ odd\\=key=\\ \\ C:\\\\dir\\nünter\n"
        );
        assert_eq!(
            pairs(&out),
            [
                pair("brokerName", "broker-a"),
                pair("an odd=key", "  C:\\dir\nünter")
            ]
        );
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_panic_and_written_back_equal(bytes: Vec<u8>) {
            let utf16 = matches!(user_text::decode(&bytes), std::borrow::Cow::Owned(_));
            if let Ok(file) = PropertiesFile::parse(&bytes) {
                prop_assert!(utf16 || file.to_bytes() == bytes);
            }
        }

        #[test]
        fn any_dialect_like_text_is_written_back_equal(text in "([ab=: \t\\\\#!\n\r]|\\\\u0041|é){0,40}") {
            if let Ok(file) = PropertiesFile::parse(text.as_bytes()) {
                prop_assert_eq!(file.to_bytes(), text.as_bytes());
            }
        }

        #[test]
        fn set_gives_that_value_and_touches_no_other_key(
            text in "([abc][=: ][^\\\\\n\r]{0,4}(\\\\\n x)?\n?|#x\n|\n){0,8}",
            key in "[abc]|.{1,5}", value in ".{0,6}|[ \\\\\n\t=:#é😀]{0,5}",
        ) {
            let Ok(mut file) = PropertiesFile::parse(text.as_bytes()) else { return Ok(()) };
            let before = file.clone();
            file.set(&key, &value);
            let again = PropertiesFile::parse(&file.to_bytes()).unwrap();
            prop_assert_eq!(again.get(&key), Some(value.as_str()));
            for entry in before.entries().filter(|e| e.key != key) {
                prop_assert_eq!(again.get(entry.key), before.get(entry.key));
            }
            file.remove(&key);
            let again = PropertiesFile::parse(&file.to_bytes()).unwrap();
            prop_assert_eq!(again.get(&key), None);
        }

        #[test]
        fn exports_of_any_pairs_read_back_equal(pairs in proptest::collection::vec((".{1,6}", ".{0,8}"), 0..5)) {
            let mut out = String::new();
            for (key, value) in &pairs {
                append_pair(&mut out, key, value);
            }
            let file = PropertiesFile::parse(out.as_bytes()).unwrap();
            let read: Vec<_> = file.entries().map(|e| (e.key.to_owned(), e.value.to_owned())).collect();
            prop_assert_eq!(read, pairs);
        }
    }
}
