//! Decodes user-supplied text as editors save it: UTF-8, or what a byte order mark says.

use std::borrow::Cow;
use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;

/// A text that is neither UTF-8 nor UTF-16 with a byte order mark.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not UTF-8: save the file as UTF-8")]
pub struct NotUtf8 {
    /// The first such line, counted from 1.
    pub line: usize,
}

impl NotUtf8 {
    fn at(bytes: &[u8], offset: usize) -> Self {
        let line = bytes[..offset]
            .iter()
            .filter(|byte| **byte == b'\n')
            .count()
            + 1;
        Self { line }
    }
}

/// Removes the byte order mark and converts UTF-16 to UTF-8. Bytes in other encodings stay as they are.
#[must_use]
pub fn decode(bytes: &[u8]) -> Cow<'_, [u8]> {
    match Encoding::for_bom(bytes) {
        Some((encoding, _)) if encoding != UTF_8 => {
            Cow::Owned(encoding.decode(bytes).0.into_owned().into())
        }
        mark => Cow::Borrowed(&bytes[mark.map_or(0, |(_, len)| len)..]),
    }
}

/// No text has a zero byte. UTF-16 without its mark has many, and would otherwise pass as UTF-8 with other words.
///
/// # Errors
/// [`NotUtf8`].
pub fn refuse_zero_bytes(bytes: &[u8]) -> Result<(), NotUtf8> {
    let zero = bytes.iter().position(|byte| *byte == 0);
    zero.map_or(Ok(()), |offset| Err(NotUtf8::at(bytes, offset)))
}

/// Decodes a file that must be text.
///
/// # Errors
/// [`NotUtf8`].
pub fn read(bytes: &[u8]) -> Result<String, NotUtf8> {
    let decoded = decode(bytes);
    refuse_zero_bytes(&decoded)?;
    String::from_utf8(decoded.into_owned())
        .map_err(|error| NotUtf8::at(error.as_bytes(), error.utf8_error().valid_up_to()))
}

/// Decodes input that is read in pieces.
///
/// # Errors
/// The first piece cannot be read.
pub fn reader(input: impl Read + 'static) -> io::Result<Box<dyn BufRead>> {
    let mut input = BufReader::new(input);
    // The decoder waits for three bytes, which would hold back a short first line in a pipe.
    if Encoding::for_bom(input.fill_buf()?).is_none() {
        return Ok(Box::new(input));
    }
    let decoder = DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build(input);
    Ok(Box::new(BufReader::new(decoder)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name=caf\u{e9} \u{1f600}\r\n";

    fn utf_16_of(text: &str, encode_unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(encode_unit).collect()
    }

    fn text_in_all_encodings() -> [Vec<u8>; 4] {
        let marked = format!("\u{feff}{TEXT}");
        [
            TEXT.into(),
            marked.clone().into(),
            utf_16_of(&marked, u16::to_le_bytes),
            utf_16_of(&marked, u16::to_be_bytes),
        ]
    }

    #[test]
    fn a_text_reads_alike_however_it_was_saved() {
        for bytes in text_in_all_encodings() {
            assert_eq!(read(&bytes).unwrap(), TEXT, "{bytes:?}");
            let mut piecewise = String::new();
            let mut input = reader(io::Cursor::new(bytes)).unwrap();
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
        for unmarked in [u16::to_le_bytes, u16::to_be_bytes] {
            assert_eq!(read(&utf_16_of("a: 1", unmarked)), Err(NotUtf8 { line: 1 }));
        }
    }
}
