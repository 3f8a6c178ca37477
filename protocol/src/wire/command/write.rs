//! Writes the header of a frame, as JSON or in RocketMQ's binary encoding. The JSON is what Java writes: members in
//! alphabetical order, and the value of every ext field as a string. Only `serializeTypeCurrentRPC` is left out,
//! because nobody reads it.

use bytes::{BufMut, BytesMut};

use super::{FLAG_RESPONSE, SerializeType};
use crate::code::response::SYSTEM_ERROR;
use crate::header::{FieldSink, Header, NoHeader};
use crate::wire::ext_fields::ExtFields;
use crate::wire::frame::{MAX_HEADER_LEN, PREFIX_LEN};
use crate::wire::language::Language;

/// All that a frame's head needs besides the ext fields.
pub(super) struct Head<'a> {
    pub(super) serialize: SerializeType,
    pub(super) code: i32,
    pub(super) language: Language,
    pub(super) version: i32,
    pub(super) opaque: i32,
    pub(super) flag: i32,
    pub(super) remark: Option<&'a str>,
    pub(super) body_len: usize,
}

pub(super) fn head_with_header<'h>(
    out: &mut BytesMut,
    head: &Head<'_>,
    header: Option<&impl Header<'h>>,
) {
    let start = out.len();
    out.put_bytes(0, PREFIX_LEN);
    let fits = match head.serialize {
        SerializeType::Json => {
            json_before_fields(out, head);
            if let Some(header) = header {
                let mut sink = JsonSink::new(out);
                header.write(&mut sink);
                sink.close();
            }
            json_after_fields(out, head)
        }
        SerializeType::Rocketmq => {
            let mut sink = BinarySink::open(out, head);
            if let Some(header) = header {
                header.write(&mut sink);
            }
            sink.close()
        }
    };
    fill_in_prefix(out, start, head, fits);
}

pub(super) fn head_with_ext(out: &mut BytesMut, head: &Head<'_>, ext: &ExtFields) {
    let start = out.len();
    out.put_bytes(0, PREFIX_LEN);
    let fits = match head.serialize {
        SerializeType::Json => {
            json_before_fields(out, head);
            if ext.is_present() && ext.is_empty() {
                out.put_slice(b",\"extFields\":{}");
            } else {
                let mut sink = JsonSink::new(out);
                ext.iter().for_each(|(key, value)| sink.put(key, value));
                sink.close();
            }
            json_after_fields(out, head)
        }
        SerializeType::Rocketmq => {
            let mut sink = BinarySink::open(out, head);
            ext.iter().for_each(|(key, value)| sink.put(key, value));
            sink.close()
        }
    };
    fill_in_prefix(out, start, head, fits);
}

/// Fills in the length field and the header word (the header's encoding and length), which were reserved at `start`. If
/// the header is too long, or a field was too long for its length prefix (`fits` is false), replaces the header with a
/// small one that reports the error.
fn fill_in_prefix(out: &mut BytesMut, start: usize, head: &Head<'_>, fits: bool) {
    let header_len = out.len() - start - PREFIX_LEN;
    if !fits || header_len > MAX_HEADER_LEN {
        out.truncate(start);
        let code = if head.flag & FLAG_RESPONSE != 0 {
            SYSTEM_ERROR
        } else {
            head.code
        };
        let remark = format!(
            "a header of {header_len} bytes for code {} cannot be sent",
            head.code
        );
        return head_with_header(
            out,
            &Head {
                code,
                remark: Some(&remark),
                ..*head
            },
            None::<&NoHeader>,
        );
    }
    // The length field counts the 4-byte header word, but not itself.
    let length = 4 + header_len + head.body_len;
    let length = u32::try_from(length).unwrap_or(u32::MAX);
    let word = head.serialize.header_word(header_len as u32);
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    out[start + 4..start + PREFIX_LEN].copy_from_slice(&word.to_be_bytes());
}

#[inline]
fn json_before_fields(out: &mut BytesMut, head: &Head<'_>) {
    out.put_slice(b"{\"code\":");
    put_int(out, head.code);
}

/// Writes the members after `extFields`. Returns whether all values fit the encoding, which in JSON they always do.
#[inline]
fn json_after_fields(out: &mut BytesMut, head: &Head<'_>) -> bool {
    out.put_slice(b",\"flag\":");
    put_int(out, head.flag);
    out.put_slice(b",\"language\":\"");
    // Peers expect a string here, and Go accepts nothing else.
    out.put_slice(head.language.name().unwrap_or("OTHER").as_bytes());
    out.put_slice(b"\",\"opaque\":");
    put_int(out, head.opaque);
    if let Some(remark) = head.remark {
        out.put_slice(b",\"remark\":\"");
        put_escaped(out, remark);
        out.put_slice(b"\"");
    }
    out.put_slice(b",\"version\":");
    put_int(out, head.version);
    out.put_slice(b"}");
    true
}

#[inline]
fn put_int(out: &mut BytesMut, number: i32) {
    out.put_slice(itoa::Buffer::new().format(number).as_bytes());
}

/// Writes the JSON member `extFields`. To save writes, a value's closing quote is written together with what follows.
/// For example, two fields are made of these pieces:
///
/// 1. `,"extFields":{"` (`opening`), `a":"` and the first value.
/// 2. `","b":"` (`JSON_SEPARATOR` and the name) and the second value.
/// 3. `"}`, from `close`.
///
/// Without fields, nothing is written.
struct JsonSink<'o> {
    out: &'o mut BytesMut,
    opening: &'static [u8],
    /// Not an exact count: it only tells whether a field has been written.
    field_count: usize,
}

impl<'o> JsonSink<'o> {
    #[inline]
    fn new(out: &'o mut BytesMut) -> Self {
        Self {
            out,
            opening: b",\"extFields\":{\"",
            field_count: 0,
        }
    }

    #[inline]
    fn begin_field(&mut self) {
        let before = match self.field_count {
            0 => self.opening,
            _ => JSON_SEPARATOR,
        };
        self.out.put_slice(before);
        self.field_count += 1;
    }

    /// Writes a field up to the opening quote of its value. For the first field, `opening` replaces the separator with
    /// which the pre-encoded name starts.
    #[inline]
    fn begin_named(&mut self, name: &FieldName) {
        if self.field_count == 0 {
            self.begin_field();
            self.out.put_slice(&name.json[JSON_SEPARATOR.len()..]);
        } else {
            self.out.put_slice(name.json);
        }
    }

    #[inline]
    fn close(&mut self) {
        if self.field_count > 0 {
            self.out.put_slice(b"\"}");
        }
    }
}

impl FieldSink for JsonSink<'_> {
    fn put(&mut self, key: &str, value: &str) {
        self.begin_field();
        put_escaped(self.out, key);
        self.out.put_slice(b"\":\"");
        put_escaped(self.out, value);
    }

    #[inline]
    fn put_named(&mut self, name: &FieldName, value: &str) {
        self.begin_named(name);
        put_escaped(self.out, value);
    }

    #[inline]
    fn put_plain(&mut self, name: &FieldName, value: &str) {
        self.begin_named(name);
        self.out.put_slice(value.as_bytes());
    }

    #[inline]
    fn put_encoded(&mut self, fields: &EncodedFields) {
        if !fields.fields.is_empty() {
            self.begin_field();
            self.out.put_slice(&fields.json);
        }
    }
}

/// Ends the value of a field and starts the name of the next.
const JSON_SEPARATOR: &[u8] = b"\",\"";

/// The name of a field of a typed header, with the bytes that precede its value in each of the two encodings.
#[derive(Debug)]
pub struct FieldName {
    pub(crate) text: &'static str,
    /// The name between its JSON punctuation: `","name":"`.
    json: &'static [u8],
    /// The name with its length prefix.
    binary: &'static [u8],
}

impl FieldName {
    pub(crate) const fn new(
        text: &'static str,
        json: &'static [u8],
        binary: &'static [u8],
    ) -> Self {
        Self { text, json, binary }
    }
}

/// Fields that are encoded once and written often, for headers that are mostly the same. Fill it like any other
/// [`FieldSink`], then pass it to `put_encoded` of another sink.
#[derive(Clone, Debug, Default)]
pub struct EncodedFields {
    fields: Vec<(String, String)>,
    json: BytesMut,
    binary: BytesMut,
    too_long_for_binary: bool,
}

impl EncodedFields {
    /// The fields, in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let fields = self.fields.iter();
        fields.map(|(key, value)| (key.as_str(), value.as_str()))
    }
}

impl FieldSink for EncodedFields {
    fn put(&mut self, key: &str, value: &str) {
        // The header's encoding is not known yet, so encode the field both ways. These temporary sinks are neither
        // opened nor closed: the sink that later copies the bytes adds the JSON opening or the binary block length.
        let mut json = JsonSink {
            out: &mut self.json,
            opening: b"",
            field_count: self.fields.len(),
        };
        json.put(key, value);
        let mut binary = BinarySink {
            out: &mut self.binary,
            block_start: 0,
            fits: true,
        };
        binary.put(key, value);
        self.too_long_for_binary |= !binary.fits;
        self.fields.push((key.to_owned(), value.to_owned()));
    }
}

/// Writes the content of a JSON string. Escapes only what JSON requires, and U+007F as Java does.
fn put_escaped(out: &mut BytesMut, text: &str) {
    let mut rest = text.as_bytes();
    while let Some(at) = first_escaped(rest) {
        out.put_slice(&rest[..at]);
        match rest[at] {
            b'"' => out.put_slice(b"\\\""),
            b'\\' => out.put_slice(b"\\\\"),
            b'\n' => out.put_slice(b"\\n"),
            b'\t' => out.put_slice(b"\\t"),
            b'\r' => out.put_slice(b"\\r"),
            byte => {
                const HEX: &[u8; 16] = b"0123456789ABCDEF";
                let [high, low] = [HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]];
                out.put_slice(&[b'\\', b'u', b'0', b'0', high, low]);
            }
        }
        rest = &rest[at + 1..];
    }
    out.put_slice(rest);
}

/// The position of the first byte that must be escaped. Tests eight bytes at a time.
fn first_escaped(text: &[u8]) -> Option<usize> {
    const ONES: u64 = 0x0101_0101_0101_0101;
    const HIGH: u64 = ONES << 7;
    // `any_zero`, `any_control` and `any_equal` each have a `HIGH` bit set if any of the eight bytes passes the test.
    let any_zero = |bytes: u64| bytes.wrapping_sub(ONES) & !bytes;
    let is_clean = |chunk: &[u8; 8]| {
        let chunk = u64::from_ne_bytes(*chunk);
        let any_control = chunk.wrapping_sub(ONES * 0x20) & !chunk;
        let any_equal = |byte: u8| any_zero(chunk ^ (ONES * u64::from(byte)));
        (any_control | any_equal(b'"') | any_equal(b'\\') | any_equal(0x7F)) & HIGH == 0
    };
    let (chunks, _) = text.as_chunks::<8>();
    let clean_len = 8 * chunks.iter().take_while(|chunk| is_clean(chunk)).count();
    let needs_escape = |byte: &u8| matches!(byte, b'"' | b'\\' | 0..0x20 | 0x7F);
    Some(clean_len + text.get(clean_len..)?.iter().position(needs_escape)?)
}

struct BinarySink<'o> {
    out: &'o mut BytesMut,
    /// The position of the 4-byte length that precedes the ext fields. `close` fills it in.
    block_start: usize,
    /// False once a remark, key or value was too long to encode.
    fits: bool,
}

impl<'o> BinarySink<'o> {
    fn open(out: &'o mut BytesMut, head: &Head<'_>) -> Self {
        // Codes and versions have 16 bits here.
        out.put_i16(head.code as i16);
        out.put_u8(head.language.code());
        out.put_i16(head.version as i16);
        out.put_i32(head.opaque);
        out.put_i32(head.flag);
        let remark = head.remark.unwrap_or_default();
        let fits = remark.len() <= MAX_HEADER_LEN;
        let remark = if fits { remark } else { "" };
        out.put_u32(remark.len() as u32);
        out.put_slice(remark.as_bytes());
        let block_start = out.len();
        out.put_u32(0);
        Self {
            out,
            block_start,
            fits,
        }
    }

    /// Fills in the length of the ext fields. Returns false if a field was too long.
    fn close(self) -> bool {
        let len = self.out.len() - self.block_start - 4;
        self.out[self.block_start..self.block_start + 4]
            .copy_from_slice(&(len as u32).to_be_bytes());
        self.fits && len <= MAX_HEADER_LEN
    }
}

impl FieldSink for BinarySink<'_> {
    fn put(&mut self, key: &str, value: &str) {
        match i16::try_from(key.len()) {
            Ok(len) if value.len() <= MAX_HEADER_LEN => {
                self.out.put_i16(len);
                self.out.put_slice(key.as_bytes());
                self.out.put_u32(value.len() as u32);
                self.out.put_slice(value.as_bytes());
            }
            _ => self.fits = false,
        }
    }

    fn put_named(&mut self, name: &FieldName, value: &str) {
        self.fits &= value.len() <= MAX_HEADER_LEN;
        if self.fits {
            self.out.put_slice(name.binary);
            self.out.put_u32(value.len() as u32);
            self.out.put_slice(value.as_bytes());
        }
    }

    fn put_encoded(&mut self, fields: &EncodedFields) {
        self.fits &= !fields.too_long_for_binary;
        self.out.put_slice(&fields.binary);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_byte_to_escape_is_found_wherever_it_is() {
        for byte in 0..=255 {
            for len in 0..20 {
                let mut text = vec![b'a'; len];
                for at in 0..len {
                    text[at] = byte;
                    let needs_escape = byte < 0x20 || matches!(byte, b'"' | b'\\' | 0x7F);
                    assert_eq!(
                        first_escaped(&text),
                        needs_escape.then_some(at),
                        "{byte} in {len}"
                    );
                    text[at] = b'a';
                }
                assert_eq!(first_escaped(&text), None);
            }
        }
    }
}
