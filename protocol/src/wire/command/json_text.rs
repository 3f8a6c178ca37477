//! Scanning helpers for the JSON headers of frames. The `fast_` functions accept only the compact form that Java and
//! this crate write; if one returns `None`, the caller falls back to the general parser.

use std::ops::Range;

use memchr::memchr2;

pub(super) fn is_whitespace(byte: u8) -> bool {
    matches!(byte, b' ' | b'\n' | b'\r' | b'\t' | 0x08 | 0x0C)
}

/// Matches `"name":` at `at`, without escapes or whitespace. Returns the range of the name, without its quotes.
#[inline(always)]
pub(super) fn fast_name(text: &[u8], at: usize) -> Option<Range<usize>> {
    let rest = text.get(at..)?;
    // Names of one letter, which are frequent in send requests.
    if let [b'"', letter, b'"', b':', ..] = rest
        && !matches!(letter, b'"' | b'\\')
    {
        return Some(at + 1..at + 2);
    }
    if rest.first() != Some(&b'"') {
        return None;
    }
    let end = find_quote_or_escape(text, at + 1, b'"')?;
    text.get(end..)?.starts_with(b"\":").then_some(at + 1..end)
}

/// Matches up to ten digits at `at`, followed by a comma or closing brace. Returns (value, number of digits).
#[inline]
pub(super) fn fast_int(text: &[u8], at: usize) -> Option<(i32, usize)> {
    let mut number = 0;
    for (len, byte) in text.get(at..)?.iter().take(11).enumerate() {
        match byte {
            b'0'..=b'9' => number = number * 10 + i64::from(byte - b'0'),
            b',' | b'}' if len > 0 => return Some((i32::try_from(number).ok()?, len)),
            _ => return None,
        }
    }
    None
}

/// The header's JSON members after `extFields`: `,"flag":0,"language":"JAVA","opaque":1,"version":1}`.
pub(super) struct HeaderTail<'h> {
    pub(super) flag: i32,
    pub(super) language: &'h [u8],
    pub(super) opaque: i32,
    pub(super) version: i32,
}

impl<'h> HeaderTail<'h> {
    /// Parses the rest of a header. Returns `None` unless it has exactly these members in this order, with an optional
    /// `serializeTypeCurrentRPC` before `version`.
    #[inline]
    pub(super) fn read(text: &'h [u8]) -> Option<Self> {
        let split_int = |text: &'h [u8]| {
            let (number, len) = fast_int(text, 0)?;
            Some((number, text.get(len..)?))
        };
        let (flag, rest) = split_int(text.strip_prefix(b",\"flag\":")?)?;
        let rest = rest.strip_prefix(b",\"language\":\"")?;
        let (language, rest) = rest.split_at_checked(find_quote_or_escape(rest, 0, b'"')?)?;
        let (opaque, rest) = split_int(rest.strip_prefix(b"\",\"opaque\":")?)?;
        let encoding = b",\"serializeTypeCurrentRPC\":\"JSON\"";
        let rest = rest.strip_prefix(encoding).unwrap_or(rest);
        let (version, rest) = split_int(rest.strip_prefix(b",\"version\":")?)?;
        (rest == b"}").then_some(Self {
            flag,
            language,
            opaque,
            version,
        })
    }
}

/// The position of the first `quote` or backslash at or after `start`.
///
/// Tests eight bytes at a time, which is faster than calling `memchr` for a short string. Long strings are left to
/// `memchr`.
#[inline(always)]
pub(super) fn find_quote_or_escape(text: &[u8], start: usize, quote: u8) -> Option<usize> {
    const MEMCHR_THRESHOLD: usize = 64;
    let quotes = ONE_IN_EACH_BYTE * u64::from(quote);
    let mut rest = text.get(start..)?;
    let mut at = start;
    while let Some((chunk, tail)) = rest.split_first_chunk::<8>() {
        let word = u64::from_le_bytes(*chunk);
        // XOR turns each byte that equals the searched byte into zero.
        let found = mark_first_zero_byte(word ^ quotes) | mark_first_zero_byte(word ^ BACKSLASHES);
        if found != 0 {
            return Some(at + found.trailing_zeros() as usize / 8);
        }
        rest = tail;
        at += 8;
        if at >= start + MEMCHR_THRESHOLD {
            break;
        }
    }
    memchr2(quote, b'\\', rest).map(|len| at + len)
}

const ONE_IN_EACH_BYTE: u64 = 0x0101_0101_0101_0101;
const BACKSLASHES: u64 = ONE_IN_EACH_BYTE * b'\\' as u64;

/// Sets the high bit of the lowest zero byte of `word`; returns 0 if no byte is zero. Higher bytes may be marked even
/// if they are not zero.
fn mark_first_zero_byte(word: u64) -> u64 {
    word.wrapping_sub(ONE_IN_EACH_BYTE) & !word & (ONE_IN_EACH_BYTE << 7)
}

/// Whether `word` is a number: an optional `-`, digits, and an optional fraction and exponent.
pub(super) fn is_number(word: &[u8]) -> bool {
    let digits = |text: &[u8]| !text.is_empty() && text.iter().all(u8::is_ascii_digit);
    let word = word.strip_prefix(b"-").unwrap_or(word);
    if digits(word) {
        return true;
    }
    let (mantissa, exponent) = match word.iter().position(|byte| matches!(byte, b'e' | b'E')) {
        Some(at) => (&word[..at], Some(&word[at + 1..])),
        None => (word, None),
    };
    let (whole, fraction) = match mantissa.iter().position(|byte| *byte == b'.') {
        Some(at) => (&mantissa[..at], Some(&mantissa[at + 1..])),
        None => (mantissa, None),
    };
    let exponent = exponent.map(|text| {
        text.strip_prefix(b"+")
            .or(text.strip_prefix(b"-"))
            .unwrap_or(text)
    });
    digits(whole) && fraction.is_none_or(digits) && exponent.is_none_or(digits)
}

/// Parses an integer as leniently as fastjson: empty text is 0, booleans are 1 and 0, and fractions are truncated.
pub(super) fn parse_int(text: &[u8]) -> Option<i32> {
    let text = std::str::from_utf8(text).ok()?;
    if let Ok(number) = text.parse() {
        return Some(number);
    }
    match text {
        "" | "null" | "false" => return Some(0),
        "true" => return Some(1),
        _ => {}
    }
    // `f64` would also accept `inf` and `nan`.
    let is_numeric = |byte: u8| !byte.is_ascii_alphabetic() || matches!(byte, b'e' | b'E');
    if !text.bytes().all(is_numeric) {
        return None;
    }
    let number = text.parse::<f64>().ok()?.trunc();
    (f64::from(i32::MIN)..=f64::from(i32::MAX))
        .contains(&number)
        .then_some(number as i32)
}

/// The character of an escape like `\u0001` or `\u007F`.
#[inline]
fn ascii_escape(text: &[u8]) -> Option<char> {
    let [b'\\', b'u', b'0', b'0', high @ b'0'..=b'7', low, ..] = text else {
        return None;
    };
    let low = char::from(*low).to_digit(16)?;
    Some(char::from((high - b'0') << 4 | low as u8))
}

/// Decodes a JSON string that contains escapes, starting at `at`.
pub(super) struct Unescaper<'h> {
    pub(super) text: &'h [u8],
    /// The same text, if it is valid UTF-8.
    pub(super) utf8_text: Option<&'h str>,
    pub(super) at: usize,
    pub(super) quote: u8,
}

impl Unescaper<'_> {
    /// Appends the text up to the closing quote, and moves past the quote. `end` is where the first run of plain text
    /// ends: at a backslash or the closing quote.
    pub(super) fn run(&mut self, out: &mut String, mut end: usize) -> Result<(), &'static str> {
        loop {
            match self.utf8_text.and_then(|text| text.get(self.at..end)) {
                Some(plain) => out.push_str(plain),
                None => out.push_str(&String::from_utf8_lossy(&self.text[self.at..end])),
            }
            self.at = end + 1;
            if self.text[end] == self.quote {
                return Ok(());
            }
            match ascii_escape(&self.text[end..]) {
                // Fast path for `\u00XX`, six bytes. It is the most frequent escape, because U+0001 and U+0002 separate
                // a message's properties.
                Some(ascii) => {
                    out.push(ascii);
                    self.at = end + 6;
                }
                None => out.push(self.decode_escape()?),
            }
            end = match find_quote_or_escape(self.text, self.at, self.quote) {
                Some(end) => end,
                None => return Err("string without end"),
            };
        }
    }

    fn decode_escape(&mut self) -> Result<char, &'static str> {
        let Some(byte) = self.text.get(self.at).copied() else {
            return Err("string without end");
        };
        self.at += 1;
        Ok(match byte {
            b'n' => '\n',
            b't' => '\t',
            b'r' => '\r',
            b'b' => '\u{8}',
            b'f' | b'F' => '\u{c}',
            b'v' => '\u{b}',
            b'"' | b'\\' | b'/' | b'\'' => char::from(byte),
            b'0'..=b'7' => char::from(byte - b'0'),
            b'x' => char::from(self.read_hex(2)? as u8),
            b'u' => self.decode_unicode_escape()?,
            _ => return Err("unknown escape"),
        })
    }

    /// Also decodes two escapes that form a surrogate pair. A lone surrogate becomes U+FFFD.
    fn decode_unicode_escape(&mut self) -> Result<char, &'static str> {
        let unit = self.read_hex(4)?;
        if (0xD800..0xDC00).contains(&unit) && self.text[self.at..].starts_with(b"\\u") {
            let after_first_unit = self.at;
            self.at += 2;
            let low = self.read_hex(4)?;
            if (0xDC00..0xE000).contains(&low) {
                let pair = 0x1_0000 + ((unit - 0xD800) << 10) + (low - 0xDC00);
                return Ok(char::from_u32(pair).unwrap_or(char::REPLACEMENT_CHARACTER));
            }
            self.at = after_first_unit;
        }
        Ok(char::from_u32(unit).unwrap_or(char::REPLACEMENT_CHARACTER))
    }

    fn read_hex(&mut self, digits: usize) -> Result<u32, &'static str> {
        let mut number = 0;
        for _ in 0..digits {
            let digit = self
                .text
                .get(self.at)
                .and_then(|byte| char::from(*byte).to_digit(16));
            let Some(digit) = digit else {
                return Err("bad hexadecimal escape");
            };
            number = number << 4 | digit;
            self.at += 1;
        }
        Ok(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quick_way_to_unescape_a_control_character_is_the_long_one() {
        let digits = "0123456789abcdefABCDEFgG\"\\";
        for high in digits.chars() {
            for low in digits.chars() {
                let text = format!("\\u00{high}{low}\"");
                let mut unescaper = Unescaper {
                    text: text.as_bytes(),
                    utf8_text: Some(&text),
                    at: 1,
                    quote: b'"',
                };
                let expected = unescaper.decode_escape().ok().filter(char::is_ascii);
                assert_eq!(ascii_escape(text.as_bytes()), expected, "{text}");
            }
        }
        for text in [
            "", "\\", "\\u", "\\u0", "\\u00", "\\u001", "\\u0101", "\\v0001",
        ] {
            assert_eq!(ascii_escape(text.as_bytes()), None, "{text}");
        }
    }
}
