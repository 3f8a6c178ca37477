//! Decodes user-supplied text in the encodings that editors use: UTF-8 with or without a byte order mark, and UTF-16.

use std::borrow::Cow;
use std::io::{self, BufRead, BufReader, Cursor, Read};

const UTF_8_BYTE_ORDER_MARK: [u8; 3] = [0xef, 0xbb, 0xbf];
/// Limit of UTF-16 input in [`reader`], which converts all of it at once.
const MAX_UTF_16_BYTES: u64 = 256 << 20;

/// A text that is neither UTF-8 nor UTF-16.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not UTF-8: save the file as UTF-8")]
pub struct NotUtf8 {
    /// The first such line, counted from 1.
    pub line: usize,
}

/// Removes the byte order mark and converts UTF-16 to UTF-8. Bytes in other encodings stay as they are.
#[must_use]
pub fn decode(bytes: &[u8]) -> Cow<'_, [u8]> {
    let Some(decode_unit) = detect_utf_16(bytes) else {
        return Cow::Borrowed(bytes.strip_prefix(&UTF_8_BYTE_ORDER_MARK).unwrap_or(bytes));
    };
    let (pairs, _) = bytes.as_chunks::<2>();
    let text: String = char::decode_utf16(pairs.iter().map(|pair| decode_unit(*pair)))
        .map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER))
        .collect();
    Cow::Owned(text.trim_start_matches('\u{feff}').into())
}

/// As [`decode`], but returns a `str`.
///
/// # Errors
/// [`NotUtf8`].
pub fn read(bytes: &[u8]) -> Result<Cow<'_, str>, NotUtf8> {
    let not_utf8 = |error: std::str::Utf8Error, bytes: &[u8]| {
        let before = bytes.iter().take(error.valid_up_to());
        NotUtf8 {
            line: before.filter(|byte| **byte == b'\n').count() + 1,
        }
    };
    match decode(bytes) {
        Cow::Borrowed(bytes) => std::str::from_utf8(bytes)
            .map(Cow::Borrowed)
            .map_err(|error| not_utf8(error, bytes)),
        Cow::Owned(bytes) => String::from_utf8(bytes)
            .map(Cow::Owned)
            .map_err(|error| not_utf8(error.utf8_error(), error.as_bytes())),
    }
}

/// As [`decode`], for input that is read in pieces.
///
/// # Errors
/// A system error, or UTF-16 of more than 256 MiB.
pub fn reader(input: impl Read + 'static) -> io::Result<Box<dyn BufRead>> {
    let mut input = BufReader::new(input);
    let start = input.fill_buf()?;
    if detect_utf_16(start).is_some() {
        let mut bytes = Vec::new();
        input.take(MAX_UTF_16_BYTES + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > MAX_UTF_16_BYTES {
            return Err(io::Error::other(format!(
                "UTF-16 text of more than {MAX_UTF_16_BYTES} bytes: convert it to UTF-8 first"
            )));
        }
        return Ok(Box::new(Cursor::new(decode(&bytes).into_owned())));
    }
    if start.starts_with(&UTF_8_BYTE_ORDER_MARK) {
        input.consume(UTF_8_BYTE_ORDER_MARK.len());
    }
    Ok(Box::new(input))
}

/// If the text is UTF-16, returns the function that decodes a code unit in its byte order. Some programs omit the byte
/// order mark, so two leading ASCII characters in UTF-16 count too.
fn detect_utf_16(start: &[u8]) -> Option<fn([u8; 2]) -> u16> {
    match start {
        [0xff, 0xfe, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] => Some(u16::from_be_bytes),
        [a, 0, b, 0, ..] if *a != 0 && *b != 0 => Some(u16::from_le_bytes),
        [0, a, 0, b, ..] if *a != 0 && *b != 0 => Some(u16::from_be_bytes),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name=caf\u{e9} \u{1f600}\r\n";

    fn utf_16_of(text: &str, encode_unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(encode_unit).collect()
    }

    fn text_in_all_encodings() -> [Vec<u8>; 6] {
        let marked = format!("\u{feff}{TEXT}");
        [
            TEXT.into(),
            marked.clone().into(),
            utf_16_of(&marked, u16::to_le_bytes),
            utf_16_of(&marked, u16::to_be_bytes),
            utf_16_of(TEXT, u16::to_le_bytes),
            utf_16_of(TEXT, u16::to_be_bytes),
        ]
    }

    #[test]
    fn a_text_reads_alike_however_it_was_saved() {
        for bytes in text_in_all_encodings() {
            assert_eq!(read(&bytes).unwrap(), TEXT, "{bytes:?}");
            let mut piecewise = String::new();
            let mut input = reader(Cursor::new(bytes)).unwrap();
            input.read_to_string(&mut piecewise).unwrap();
            assert_eq!(piecewise, TEXT);
        }
    }

    #[test]
    fn bytes_that_are_no_such_text_stay_as_they_are() {
        for bytes in [&b""[..], b"a", b"\0asm\x01\0\0\0", b"caf\xe9", b"a\0b"] {
            assert_eq!(*decode(bytes), *bytes);
        }
    }

    #[test]
    fn another_encoding_is_named_with_its_line() {
        let error = read(b"\xef\xbb\xbfa: 1\nb: \xc4\xe3\n").unwrap_err();
        assert_eq!(error, NotUtf8 { line: 2 });
        assert!(error.to_string().contains("save the file as UTF-8"));
    }
}
