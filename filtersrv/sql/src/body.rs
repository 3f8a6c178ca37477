//! Reads a message's body for a SQL filter expression. One pass validates the body as JSON (RFC 8259) and extracts the
//! values at the expression's paths.
//!
//! The reader in `minimq_protocol::json` is unsuitable: it accepts Java's non-standard syntax, rounds numbers, and builds a whole
//! tree.

use std::borrow::Cow;
use std::ops::Range;

use smallvec::{SmallVec, smallvec};

use super::decimal::{Decimal, MAX_NUMBER_LEN};
use super::paths::{PathId, Paths, ROOT};
use super::value::Value;

pub const MAX_BODY_DEPTH: usize = 128;

/// The maximum work that the wildcard `[*]`, `LIKE` and `LENGTH` may do for one message. Reading a byte is one step.
pub(crate) const MAX_STEPS: usize = 200_000_000;

/// An expression with up to this many paths needs no allocation for them.
const INLINE_PATHS: usize = 8;

/// Why an expression cannot read a body. Positions count from 0, after decompression.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnreadableBody {
    /// The compressed body is damaged, or decompresses to more than the limit.
    #[error("{0}")]
    Compression(String),
    /// The body is binary, or text in another encoding.
    #[error("the body is not UTF-8, at byte {0}")]
    NotUtf8(usize),
    /// The expression would take too long.
    #[error(
        "[*], LIKE and LENGTH need more than {MAX_STEPS} steps for this body: use fewer of them, or a shorter list \
         behind IN"
    )]
    TooManySteps,
    #[error("the body is not JSON, at byte {0}")]
    NotJson(usize),
    #[error("the body is nested deeper than {MAX_BODY_DEPTH} levels, at byte {0}")]
    TooDeep(usize),
    /// A number that the expression reads cannot be compared.
    #[error(
        "the number at byte {0} of the body has more than {MAX_NUMBER_LEN} characters, or an exponent beyond 32 bits"
    )]
    Number(usize),
}

/// The value at a path. Text has its own variant, because unescaping may allocate and a `Value` can only borrow.
pub(crate) enum Field<'b> {
    Text(Cow<'b, str>),
    Other(Value<'b>),
}

impl<'b> Field<'b> {
    /// Parses validated JSON text. Empty text, for a path that was not found, is NULL. Returns `None` for a number that
    /// is too long or has too large an exponent.
    fn parse(json: &'b str) -> Option<Self> {
        Some(Self::Other(match json.bytes().next() {
            Some(b'"') => return Some(Self::Text(unescape(&json[1..json.len() - 1]))),
            None | Some(b'n') => Value::Null,
            Some(b't') => Value::Bool(true),
            Some(b'f') => Value::Bool(false),
            Some(b'[') => Value::Array(json),
            Some(b'{') => Value::Object(json),
            Some(_) => Value::Decimal(Decimal::parse(json)?),
        }))
    }

    pub(crate) fn value(&self) -> Value<'_> {
        match self {
            Self::Text(text) => Value::Text(text),
            Self::Other(value) => *value,
        }
    }
}

/// A body that is valid JSON, with the extracted values.
pub(crate) struct Document<'b> {
    text: &'b str,
    /// The value of each path, indexed by [`PathId`]. NULL for a path with `[*]`.
    pub(crate) fields: Vec<Field<'b>>,
}

impl Document<'_> {
    /// Reads a value that [`children`] has found in this document.
    pub(crate) fn field<'j>(&self, json: &'j str) -> Result<Field<'j>, UnreadableBody> {
        // `json` is a slice of `self.text`, so the difference of their addresses is its position in the body.
        Field::parse(json)
            .ok_or_else(|| UnreadableBody::Number(json.as_ptr().addr() - self.text.as_ptr().addr()))
    }
}

pub(crate) struct Child<'b> {
    /// The member's name, still escaped. Empty for an array element.
    name: &'b str,
    pub(crate) json: &'b str,
}

impl Child<'_> {
    pub(crate) fn has_name(&self, name: &str) -> bool {
        unescape(self.name) == name
    }
}

/// The children of a valid array or object, in one pass over its text.
pub(crate) fn children(json: &str) -> impl Iterator<Item = Child<'_>> {
    static NO_PATHS: Paths = Paths { nodes: Vec::new() };
    let mut scanner = Scanner {
        text: json,
        paths: &NO_PATHS,
        spans: SmallVec::new(),
    };
    let has_names = json.starts_with('{');
    // Start after the opening bracket.
    let mut at = 1;
    // The text is valid, so a scan fails only where no child is left.
    std::iter::from_fn(move || {
        let mut name = "";
        if has_names {
            let start = scanner
                .expect_bytes(scanner.skip_whitespace(at), b"\"")
                .ok()?;
            let end = scanner.rest_of_string(start).ok()?;
            name = &json[start..end - 1];
            at = scanner
                .expect_bytes(scanner.skip_whitespace(end), b":")
                .ok()?;
        }
        let end = scanner.scan_value(at, None, 0).ok()?;
        let json = json[at..end].trim_ascii();
        // Skip the comma or the closing bracket.
        at = end + 1;
        Some(Child { name, json })
    })
}

/// Validates `body` and extracts the values at `paths`. There must be at least one path.
pub(crate) fn read_document<'b>(
    body: &'b [u8],
    paths: &Paths,
) -> Result<Document<'b>, UnreadableBody> {
    let text = simdutf8::compat::from_utf8(body)
        .map_err(|error| UnreadableBody::NotUtf8(error.valid_up_to()))?;
    let mut scanner = Scanner {
        text,
        paths,
        spans: smallvec![0..0; paths.nodes.len()],
    };
    scanner.scan_document().map_err(|error| match error {
        // Report UTF-16 as an encoding error. ASCII text in UTF-16 passes the UTF-8 check, because it is ASCII with a
        // zero in every other byte.
        ScanError::Syntax(at) if matches!(body, [_, 0, _, 0, ..] | [0, _, 0, _, ..]) => {
            UnreadableBody::NotUtf8(at)
        }
        ScanError::Syntax(at) => UnreadableBody::NotJson(at),
        ScanError::Depth(at) => UnreadableBody::TooDeep(at),
    })?;
    let mut spans = scanner.spans;
    let mut fields = Vec::with_capacity(spans.len());
    for (id, node) in paths.nodes.iter().enumerate() {
        // If an object repeats a member name, only the last such member counts. A value that was found inside an
        // earlier one lies outside its parent's span, and is discarded.
        if !spans[node.parent].contains(&spans[id].start) {
            spans[id] = 0..0;
        }
        let field = Field::parse(&text[spans[id].clone()]);
        fields.push(field.ok_or(UnreadableBody::Number(spans[id].start))?);
    }
    Ok(Document { text, fields })
}

/// A scan error with its byte position. It is smaller than [`UnreadableBody`], which makes the scan quicker.
enum ScanError {
    Syntax(usize),
    Depth(usize),
}

/// The position after what was scanned.
type ScanResult = Result<usize, ScanError>;

struct Scanner<'s> {
    text: &'s str,
    paths: &'s Paths,
    /// The byte range of each path's value, indexed by [`PathId`]. Empty until the path is found.
    spans: SmallVec<[Range<usize>; INLINE_PATHS]>,
}

impl Scanner<'_> {
    fn byte(&self, at: usize) -> Option<u8> {
        self.text.as_bytes().get(at).copied()
    }

    fn skip_whitespace(&self, mut at: usize) -> usize {
        while matches!(self.byte(at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            at += 1;
        }
        at
    }

    fn expect_bytes<const N: usize>(&self, at: usize, expected: &[u8; N]) -> ScanResult {
        let is_match = (0..N).all(|index| self.byte(at + index) == Some(expected[index]));
        is_match.then_some(at + N).ok_or(ScanError::Syntax(at))
    }

    fn scan_document(&mut self) -> ScanResult {
        const BYTE_ORDER_MARK: &[u8; 3] = b"\xef\xbb\xbf";
        let start = self.expect_bytes(0, BYTE_ORDER_MARK).unwrap_or(0);
        let end = self.scan_value(start, Some(ROOT), 0)?;
        (end == self.text.len())
            .then_some(end)
            .ok_or(ScanError::Syntax(end))
    }

    /// Scans a value and the whitespace around it, and records its byte range under `path`. `path` is `None` if the
    /// expression needs neither the value nor anything inside it.
    #[inline(always)]
    fn scan_value(&mut self, at: usize, path: Option<PathId>, depth: usize) -> ScanResult {
        let at = self.skip_whitespace(at);
        let end = match self.byte(at) {
            Some(b'"') => self.rest_of_string(at + 1),
            Some(b'{' | b'[') if depth == MAX_BODY_DEPTH => Err(ScanError::Depth(at)),
            Some(b'{') => self.rest_of_object(at + 1, path, depth + 1),
            Some(b'[') => self.rest_of_array(at + 1, path, depth + 1),
            Some(b't') => self.expect_bytes(at, b"true"),
            Some(b'f') => self.expect_bytes(at, b"false"),
            Some(b'n') => self.expect_bytes(at, b"null"),
            _ => self.scan_number(at),
        }?;
        if let Some(path) = path {
            self.spans[path] = at..end;
        }
        Ok(self.skip_whitespace(end))
    }

    fn rest_of_object(&mut self, mut at: usize, path: Option<PathId>, depth: usize) -> ScanResult {
        if let Ok(end) = self.expect_bytes(self.skip_whitespace(at), b"}") {
            return Ok(end);
        }
        loop {
            let name_start = self.expect_bytes(self.skip_whitespace(at), b"\"")?;
            at = self.rest_of_string(name_start)?;
            let child_path = path.and_then(|path| {
                self.paths.nodes[path].member(&unescape(&self.text[name_start..at - 1]))
            });
            at = self.expect_bytes(self.skip_whitespace(at), b":")?;
            at = self.scan_value(at, child_path, depth)?;
            if self.byte(at) != Some(b',') {
                return self.expect_bytes(at, b"}");
            }
            at += 1;
        }
    }

    fn rest_of_array(&mut self, mut at: usize, path: Option<PathId>, depth: usize) -> ScanResult {
        if let Ok(end) = self.expect_bytes(self.skip_whitespace(at), b"]") {
            return Ok(end);
        }
        let mut index = 0;
        loop {
            let child_path = path.and_then(|path| self.paths.nodes[path].element(index));
            at = self.scan_value(at, child_path, depth)?;
            if self.byte(at) != Some(b',') {
                return self.expect_bytes(at, b"]");
            }
            at += 1;
            index += 1;
        }
    }

    #[inline(always)]
    fn rest_of_string(&self, mut at: usize) -> ScanResult {
        let bytes = self.text.as_bytes();
        loop {
            at = find_special_byte(bytes, at);
            if self.byte(at) == Some(b'"') {
                return Ok(at + 1);
            }
            let escape_len = match bytes[at..] {
                [
                    b'\\',
                    b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't',
                    ..,
                ] => 2,
                [b'\\', b'u', a, b, c, d, ..] if [a, b, c, d].iter().all(u8::is_ascii_hexdigit) => {
                    6
                }
                _ => return Err(ScanError::Syntax(at)),
            };
            at += escape_len;
        }
    }

    #[inline(always)]
    fn scan_number(&self, mut at: usize) -> ScanResult {
        at += usize::from(self.byte(at) == Some(b'-'));
        at = self
            .expect_bytes(at, b"0")
            .or_else(|_| self.scan_digits(at))?;
        if self.byte(at) == Some(b'.') {
            at = self.scan_digits(at + 1)?;
        }
        if matches!(self.byte(at), Some(b'e' | b'E')) {
            let has_sign = matches!(self.byte(at + 1), Some(b'+' | b'-'));
            at = self.scan_digits(at + 1 + usize::from(has_sign))?;
        }
        Ok(at)
    }

    fn scan_digits(&self, at: usize) -> ScanResult {
        let mut end = at;
        while matches!(self.byte(end), Some(b'0'..=b'9')) {
            end += 1;
        }
        (end > at).then_some(end).ok_or(ScanError::Syntax(at))
    }
}

/// The position of the next quote, backslash or control character, or of the end. Looks at eight bytes at a time.
#[inline(always)]
fn find_special_byte(bytes: &[u8], mut at: usize) -> usize {
    let splat = |byte: u8| u64::from_le_bytes([byte; 8]);
    // Sets the top bit of the first byte that is below the limit, and of none before it.
    let below = |word: u64, limit: u8| word.wrapping_sub(splat(limit)) & !word & splat(0x80);
    while let Some(chunk) = bytes[at..].first_chunk() {
        let word = u64::from_le_bytes(*chunk);
        // The first XOR maps a quote to 0x20 and keeps control characters below that, so one comparison finds both. The
        // second maps a backslash to 0.
        let found = below(word ^ splat(b'"' ^ b' '), b' ' + 1) | below(word ^ splat(b'\\'), 1);
        if found != 0 {
            return at + found.trailing_zeros() as usize / 8;
        }
        at += chunk.len();
    }
    let is_plain = |byte: &&u8| !matches!(byte, b'"' | b'\\' | ..b' ');
    at + bytes[at..].iter().take_while(is_plain).count()
}

/// Resolves the escapes in the text between the quotes of a valid string. An unpaired surrogate becomes U+FFFD.
#[inline]
fn unescape(mut rest: &str) -> Cow<'_, str> {
    if find_special_byte(rest.as_bytes(), 0) == rest.len() {
        return rest.into();
    }
    let mut utf16_units = Vec::with_capacity(rest.len());
    while let Some((plain, escape)) = rest.split_once('\\') {
        utf16_units.extend(plain.encode_utf16());
        rest = &escape[1..];
        utf16_units.push(match escape.as_bytes()[0] {
            b'b' => 0x08,
            b'f' => 0x0c,
            b'n' => b'\n'.into(),
            b'r' => b'\r'.into(),
            b't' => b'\t'.into(),
            b'u' => {
                rest = &escape[5..];
                u16::from_str_radix(&escape[1..5], 16).unwrap_or_default()
            }
            itself => itself.into(),
        });
    }
    utf16_units.extend(rest.encode_utf16());
    String::from_utf16_lossy(&utf16_units).into()
}
