//! Reader of JSON headers (`RemotingSerializable` of RocketMQ 4.9.8). Reads them in one pass directly into a
//! [`Command`], and accepts everything that Java accepts.
//!
//! Beyond standard JSON, it accepts: member names in any case, with `_`, unquoted or in single quotes; numbers as
//! strings and strings as numbers; additional commas in objects; the additional escapes of fastjson; and invalid UTF-8,
//! which is replaced.
//!
//! Text is returned as a `Span`, a byte range. It points into the header or, if the text had to be unescaped or
//! repaired, into the command's arena.

use std::ops::Range;

use bytes::Bytes;

use super::json_text::{
    HeaderTail, Unescaper, fast_int, fast_name, find_quote_or_escape, is_number, is_whitespace,
    parse_int,
};
use super::{Command, SerializeType};
use crate::wire::byte_str::ByteStr;
use crate::wire::ext_fields::{ExtFields, Span};
use crate::wire::frame::FrameError;
use crate::wire::language::Language;

/// The details of an error are stored in [`Reader::failure`], to keep this type small.
type Result<T> = std::result::Result<T, ParseFailed>;

struct ParseFailed;

/// Maximum nesting of objects and arrays in the value of an unknown member. The value of an ext field may be nested one
/// level deeper.
const MAX_DEPTH: u32 = 32;

pub(crate) fn read(head: Bytes, command: &mut Command) -> std::result::Result<(), FrameError> {
    let use_fast_path = true;
    read_header(head, command, use_fast_path)
}

/// Tests turn `use_fast_path` off, to compare the fast paths with the general parser.
fn read_header(
    head: Bytes,
    command: &mut Command,
    use_fast_path: bool,
) -> std::result::Result<(), FrameError> {
    let mut members = Members::default();
    let utf8_text = simdutf8::basic::from_utf8(&head).ok();
    let mut reader = Reader {
        text: &head,
        at: 0,
        skip_depth: 0,
        use_fast_path: use_fast_path && utf8_text.is_some(),
        utf8_text,
        ext: &mut command.ext,
        failure: (0, ""),
    };
    if reader.read_header_object(&mut members).is_err() {
        let (at, what) = reader.failure;
        return Err(FrameError::Json { at, what });
    }
    command.remark = members.remark.map(|span| {
        let without_copy = span
            .is_in_head()
            .then(|| ByteStr::try_from(head.slice(span.range())).ok());
        without_copy.flatten().unwrap_or_else(|| {
            let text = String::from_utf8_lossy(reader.bytes(span));
            ByteStr::from(&*text)
        })
    });
    command.serialize = SerializeType::Json;
    command.code = members.code;
    command.language = members.language;
    command.version = members.version;
    command.opaque = members.opaque;
    command.flag = members.flag;
    command.ext.attach_head(head);
    Ok(())
}

/// The header's values other than the ext fields.
#[derive(Default)]
struct Members {
    code: i32,
    language: Language,
    version: i32,
    opaque: i32,
    flag: i32,
    remark: Option<Span>,
}

impl Members {
    fn read(&mut self, reader: &mut Reader<'_, '_>, name: Span) -> Result<()> {
        match member_of(reader.bytes(name)) {
            Member::Code => self.code = reader.read_int()?,
            Member::Language => self.language = reader.read_language()?,
            Member::Version => self.version = reader.read_int()?,
            Member::Opaque => self.opaque = reader.read_int()?,
            Member::Flag => self.flag = reader.read_int()?,
            Member::Remark => self.remark = reader.read_value()?,
            Member::ExtFields => reader.read_ext_fields()?,
            Member::Other => reader.skip_value()?,
        }
        Ok(())
    }
}

enum Member {
    Code,
    Language,
    Version,
    Opaque,
    Flag,
    Remark,
    ExtFields,
    Other,
}

/// Tries the exact names first, and then ignores case, `_` and `-`, as fastjson does.
fn member_of(name: &[u8]) -> Member {
    match name {
        b"code" => Member::Code,
        b"language" => Member::Language,
        b"version" => Member::Version,
        b"opaque" => Member::Opaque,
        b"flag" => Member::Flag,
        b"remark" => Member::Remark,
        b"extFields" => Member::ExtFields,
        b"serializeTypeCurrentRPC" => Member::Other,
        _ => {
            let is = |known: &str| {
                let letters = name
                    .iter()
                    .filter(|byte| !matches!(byte, b'_' | b'-'))
                    .map(u8::to_ascii_lowercase);
                letters.eq(known.bytes())
            };
            match () {
                () if is("code") => Member::Code,
                () if is("language") => Member::Language,
                () if is("version") => Member::Version,
                () if is("opaque") => Member::Opaque,
                () if is("flag") => Member::Flag,
                () if is("remark") => Member::Remark,
                () if is("extfields") => Member::ExtFields,
                () => Member::Other,
            }
        }
    }
}

struct Reader<'h, 'c> {
    text: &'h [u8],
    at: usize,
    /// The nesting depth inside a value that is being skipped or kept as raw JSON. While it is above 0, strings are
    /// neither unescaped nor checked for UTF-8.
    skip_depth: u32,
    /// Whether to use shortcuts for names and numbers in the compact form that Java writes. The result is the same
    /// either way.
    use_fast_path: bool,
    /// The whole header, if it is valid UTF-8. Its parts then need no UTF-8 check of their own.
    utf8_text: Option<&'h str>,
    /// Collects the fields. Its arena stores all unescaped text.
    ext: &'c mut ExtFields,
    /// Offset and reason of an error.
    failure: (usize, &'static str),
}

impl Reader<'_, '_> {
    fn read_header_object(&mut self, members: &mut Members) -> Result<()> {
        self.skip_whitespace();
        self.expect(b'{', "no opening brace")?;
        while self.member(|reader, name| members.read(reader, name))? {
            // Fast path: read all remaining members at once, if they have exactly the order and form that Java writes.
            if self.use_fast_path
                && let Some(tail) = self.text.get(self.at..).and_then(HeaderTail::read)
            {
                members.flag = tail.flag;
                members.language = Language::from_name(tail.language);
                members.opaque = tail.opaque;
                members.version = tail.version;
                return Ok(());
            }
        }
        self.skip_whitespace();
        if self.at < self.text.len() {
            return Err(self.fail("something behind the closing brace"));
        }
        Ok(())
    }

    /// Reads the value of `extFields`, an object or null. If the header has `extFields` more than once, the last one
    /// counts.
    fn read_ext_fields(&mut self) -> Result<()> {
        let is_present = self.peek() == Some(b'{');
        if is_present {
            self.ext.reset(is_present);
            self.at += 1;
            loop {
                self.read_compact_fields();
                if !self.member(|reader, name| reader.read_ext_field(name))? {
                    return Ok(());
                }
            }
        }
        match self.read_value()? {
            None => self.ext.reset(is_present),
            Some(_) => return Err(self.fail("extFields is not an object")),
        }
        Ok(())
    }

    /// Fast path for fields of the form `"name":"value"`, without whitespace or escapes, separated by commas. Leaves
    /// other forms and the closing brace to [`member`](Self::member).
    fn read_compact_fields(&mut self) {
        let text = self.text;
        // A quote, a colon and a quote follow the name, so the value starts at `name.end + 3`.
        while self.use_fast_path
            && let Some(name) = fast_name(text, self.at)
            && text.get(name.end + 2) == Some(&b'"')
            && let Some(end) = find_quote_or_escape(text, name.end + 3, b'"')
            && let Some([b'"', next @ (b',' | b'}'), ..]) = text.get(end..)
        {
            let value = Span::in_head(name.end + 3..end);
            if !self.ext.push_spans(Span::in_head(name), value) {
                // Too many fields. The general parser reads this field again, and reports the error.
                return;
            }
            self.at = end + 1 + usize::from(*next == b',');
        }
    }

    /// A field whose value is null is left out.
    fn read_ext_field(&mut self, name: Span) -> Result<()> {
        match self.read_value()? {
            Some(value) if !self.ext.push_spans(name, value) => {
                Err(self.fail("too many ext fields"))
            }
            _ => Ok(()),
        }
    }

    /// An unquoted number from 0 to 255 is a language's code. Any other value is looked up as a name.
    fn read_language(&mut self) -> Result<Language> {
        let quoted = matches!(self.peek(), Some(b'"' | b'\''));
        let Some(span) = self.read_value()? else {
            return Ok(Language::UNKNOWN_NAME);
        };
        let text = self.bytes(span);
        let number = (!quoted).then(|| parse_int(text));
        Ok(match number.flatten().map(u8::try_from) {
            Some(Ok(code)) => Language::from_code(code),
            _ => Language::from_name(text),
        })
    }

    fn read_int(&mut self) -> Result<i32> {
        if self.use_fast_path
            && let Some((number, len)) = fast_int(self.text, self.at)
        {
            self.at += len;
            return Ok(number);
        }
        let at = self.at;
        match self.read_value()? {
            None => Ok(0),
            Some(span) => match parse_int(self.bytes(span)) {
                Some(number) => Ok(number),
                None => Err(self.fail_at(at, "not a 32-bit number")),
            },
        }
    }

    /// Reads the next member of an object. `read` gets the member's name and reads its value. Returns false at the end
    /// of the object.
    #[inline]
    fn member(&mut self, read: impl FnOnce(&mut Self, Span) -> Result<()>) -> Result<bool> {
        self.skip_whitespace_and_commas();
        if self.eat(b'}') {
            return Ok(false);
        }
        let name = match fast_name(self.text, self.at) {
            Some(name) if self.use_fast_path => {
                // Skip the closing quote and the colon.
                self.at = name.end + 2;
                Span::in_head(name)
            }
            _ => self.slow_name()?,
        };
        self.skip_whitespace();
        read(self, name)?;
        self.skip_whitespace();
        match self.peek() {
            Some(b',' | b'}') => Ok(true),
            _ => Err(self.fail("neither comma nor closing brace behind a value")),
        }
    }

    #[cold]
    fn slow_name(&mut self) -> Result<Span> {
        let name = self.read_name()?;
        self.skip_whitespace();
        self.expect(b':', "no colon behind a name")?;
        Ok(name)
    }

    /// A name may be quoted or not. A number, object or array is accepted too, because fastjson writes map keys that
    /// way in nested values.
    fn read_name(&mut self) -> Result<Span> {
        match self.peek() {
            Some(quote @ (b'"' | b'\'')) => self.string(quote),
            Some(b'{' | b'[') => self.skip_nested(),
            _ => {
                let start = self.at;
                let word = self.word();
                if word.is_empty() {
                    return Err(self.fail("no member name"));
                }
                Ok(Span::in_head(start..self.at))
            }
        }
    }

    /// Returns the value's text, or `None` for null.
    fn read_value(&mut self) -> Result<Option<Span>> {
        match self.peek() {
            Some(quote @ (b'"' | b'\'')) => self.string(quote).map(Some),
            Some(b'{' | b'[') => self.skip_nested().map(Some),
            _ => self.literal(),
        }
    }

    fn literal(&mut self) -> Result<Option<Span>> {
        let start = self.at;
        match self.word() {
            b"null" => Ok(None),
            word if word == b"true" || word == b"false" || is_number(word) => {
                Ok(Some(Span::in_head(start..self.at)))
            }
            _ => Err(self.fail_at(start, "not a value")),
        }
    }

    /// Skips an object or array, and returns its raw text.
    fn skip_nested(&mut self) -> Result<Span> {
        let start = self.at;
        if self.skip_depth > MAX_DEPTH {
            return Err(self.fail("nested too deeply"));
        }
        self.skip_depth += 1;
        if self.eat(b'{') {
            while self.member(|reader, _| reader.read_value().map(drop))? {}
        } else {
            self.skip_array()?;
        }
        self.skip_depth -= 1;
        Ok(self.ensure_utf8(start..self.at))
    }

    fn skip_array(&mut self) -> Result<()> {
        self.expect(b'[', "no opening bracket")?;
        loop {
            self.skip_whitespace_and_commas();
            if self.eat(b']') {
                return Ok(());
            }
            self.read_value()?;
            self.skip_whitespace();
            if !matches!(self.peek(), Some(b',' | b']')) {
                return Err(self.fail("neither comma nor closing bracket behind a value"));
            }
        }
    }

    #[inline]
    fn string(&mut self, quote: u8) -> Result<Span> {
        let start = self.at + 1;
        let Some(end) = find_quote_or_escape(self.text, start, quote) else {
            return Err(self.fail("string without end"));
        };
        if self.text[end] == quote {
            self.at = end + 1;
            return Ok(self.ensure_utf8(start..end));
        }
        self.escaped_string(start, end, quote)
    }

    /// Reads a string whose content begins at `start`, and whose first backslash is at `escape`.
    fn escaped_string(&mut self, start: usize, escape: usize, quote: u8) -> Result<Span> {
        if self.skip_depth > 0 {
            return self.skip_string(start, escape, quote);
        }
        let mut unescaper = Unescaper {
            text: self.text,
            utf8_text: self.utf8_text,
            at: start,
            quote,
        };
        let mut outcome = Ok(());
        let span = self
            .ext
            .store(|arena| outcome = unescaper.run(arena, escape));
        self.at = unescaper.at;
        match outcome {
            Ok(()) => Ok(span),
            Err(what) => Err(self.fail(what)),
        }
    }

    /// Skips a string inside a nested value, without unescaping it.
    fn skip_string(&mut self, start: usize, mut escape: usize, quote: u8) -> Result<Span> {
        loop {
            let Some(end) = find_quote_or_escape(self.text, escape + 2, quote) else {
                return Err(self.fail("string without end"));
            };
            if self.text[end] == quote {
                self.at = end + 1;
                return Ok(Span::in_head(start..end));
            }
            escape = end;
        }
    }

    fn skip_value(&mut self) -> Result<()> {
        self.skip_depth += 1;
        self.read_value()?;
        self.skip_depth -= 1;
        Ok(())
    }

    /// Returns the range itself, or a repaired copy if it is not UTF-8.
    #[inline]
    fn ensure_utf8(&mut self, range: Range<usize>) -> Span {
        let needs_no_check = self.utf8_text.is_some() || self.skip_depth > 0;
        if needs_no_check || std::str::from_utf8(&self.text[range.clone()]).is_ok() {
            return Span::in_head(range);
        }
        let text = String::from_utf8_lossy(&self.text[range]);
        self.ext.store(|arena| arena.push_str(&text))
    }

    fn bytes(&self, span: Span) -> &[u8] {
        if span.is_in_head() {
            self.text.get(span.range()).unwrap_or_default()
        } else {
            self.ext.bytes(span)
        }
    }

    fn word(&mut self) -> &[u8] {
        let rest = &self.text[self.at..];
        let is_word = |byte: &u8| {
            byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | b'-' | b'+' | b'.')
        };
        let len = rest
            .iter()
            .position(|byte| !is_word(byte))
            .unwrap_or(rest.len());
        self.at += len;
        &rest[..len]
    }

    fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    fn eat(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        self.at += usize::from(found);
        found
    }

    fn expect(&mut self, byte: u8, what: &'static str) -> Result<()> {
        if self.eat(byte) {
            Ok(())
        } else {
            Err(self.fail(what))
        }
    }

    fn skip_whitespace(&mut self) {
        while self.peek().is_some_and(is_whitespace) {
            self.at += 1;
        }
    }

    fn skip_whitespace_and_commas(&mut self) {
        while self
            .peek()
            .is_some_and(|byte| byte == b',' || is_whitespace(byte))
        {
            self.at += 1;
        }
    }

    #[cold]
    fn fail(&mut self, what: &'static str) -> ParseFailed {
        self.fail_at(self.at, what)
    }

    #[cold]
    fn fail_at(&mut self, at: usize, what: &'static str) -> ParseFailed {
        self.failure = (at, what);
        ParseFailed
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    fn both_ways(head: &[u8]) -> [std::result::Result<Command, FrameError>; 2] {
        [true, false].map(|use_fast_path| {
            let mut command = Command::default();
            read_header(Bytes::copy_from_slice(head), &mut command, use_fast_path).map(|()| command)
        })
    }

    fn recorded() -> Vec<Vec<u8>> {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/frames");
        let files = std::fs::read_dir(folder).expect("the recorded frames");
        let headers: Vec<_> = files
            .map(|file| file.and_then(|file| std::fs::read(file.path())))
            .filter_map(|frame| {
                let frame = frame.expect("a recorded frame");
                // One byte for the header's encoding, where 0 is JSON, and three for its length.
                let word = frame.get(4..8)?;
                let len = usize::from_be_bytes([0, 0, 0, 0, 0, word[1], word[2], word[3]]);
                (word[0] == 0).then(|| frame[8..8 + len].to_vec())
            })
            .collect();
        assert!(headers.len() > 400, "only {} headers", headers.len());
        headers
    }

    #[test]
    fn the_quick_steps_read_recorded_headers_as_the_tolerant_ones_do() {
        for header in RECORDED.iter() {
            let [fast, general] = both_ways(header);
            assert!(fast.is_ok());
            assert_eq!(fast, general, "{}", header.escape_ascii());
        }
    }

    static RECORDED: LazyLock<Vec<Vec<u8>>> = LazyLock::new(recorded);

    /// Parts of headers. Valid ones are more frequent than invalid ones.
    const PIECES: [&[u8]; 43] = [
        b"{",
        b"}",
        b"[",
        b"]",
        b":",
        b",",
        b" ",
        b"\n",
        b"\"",
        b"'",
        b"\\",
        b"-",
        b"\xFF",
        b"\"code\":",
        b"\"code\":310,",
        b"\"flag\":0}",
        b"\"opaque\":-7,",
        b"\"opaque\":2147483647,",
        b"\"opaque\":2147483648,",
        b"\"version\":1234567890,",
        b"\"version\" : 409 ,",
        b"\"language\":\"JAVA\",",
        b"\"extFields\":{",
        b"\"a\":\"group\",",
        b"\"b\":\"topic\"",
        b"\"i\":\"x\\u0001y\\u0002\",",
        b"\"i\":\"\\u00e4\\u007F\\u12\",",
        b"\"\":\"\",",
        b"\"\"\":\"\",",
        b"\"\\\":\"1\",",
        b"\"\\u0061\":\"1\"}",
        b"\"k\":false,",
        b"\"k\":null",
        b"\"n\":{\"m\":[1,\"2\"]},",
        b"\"queueId\":3,",
        b"'single':'1',",
        b"bare:1,",
        b"\"\xC3\xA4\":\"\xC3\xA4\",",
        b"12",
        b"007,",
        b"1.5e3,",
        b"\"remark\":\"no\",",
        b"true",
    ];

    proptest! {
        #[test]
        fn the_quick_steps_read_any_pieces_as_the_tolerant_ones_do(
            pieces in vec(select(&PIECES[..]), 0..24),
            has_braces in any::<bool>(),
        ) {
            let mut header = pieces.concat();
            if has_braces {
                header = [b"{", &header[..], b"}"].concat();
            }
            let [fast, general] = both_ways(&header);
            prop_assert_eq!(fast, general);
        }

        #[test]
        fn the_quick_steps_read_damaged_headers_as_the_tolerant_ones_do(
            which in any::<prop::sample::Index>(),
            damages in vec((any::<prop::sample::Index>(), select(&PIECES[..]), 0..3_usize), 1..4),
        ) {
            let mut header = which.get(&RECORDED).clone();
            for (at, piece, removed_len) in damages {
                let at = at.index(header.len());
                let end = header.len().min(at + removed_len);
                header.splice(at..end, piece.iter().copied());
            }
            let [fast, general] = both_ways(&header);
            prop_assert_eq!(fast, general);
        }
    }
}
