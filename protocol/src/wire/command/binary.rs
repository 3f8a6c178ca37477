//! Parses the binary encoding of a frame's header (`RocketMQSerializable` of RocketMQ 4.9.8): the fixed fields, the
//! remark, then the ext fields. Keys and values are not copied, but kept as `Span`s, which are byte ranges of the
//! header.

use bytes::{Buf, Bytes};

use super::{Command, SerializeType};
use crate::wire::byte_str::ByteStr;
use crate::wire::ext_fields::{ExtFields, Span};
use crate::wire::frame::FrameError;
use crate::wire::language::Language;

/// Length of the shortest header: the fixed fields, and the lengths of the remark and of the ext fields.
const FIXED_LEN: usize = 21;

/// Reads a header into an empty command. Ignores bytes after the ext fields, because the header length says where the
/// body starts.
pub(crate) fn read(head: Bytes, command: &mut Command) -> Result<(), FrameError> {
    if head.len() < FIXED_LEN {
        return Err(FrameError::Binary {
            at: head.len(),
            what: "shorter than 21 bytes",
        });
    }
    let mut fixed = &head[..];
    command.code = i32::from(fixed.get_i16());
    command.language = Language::from_code(fixed.get_u8());
    command.version = i32::from(fixed.get_i16());
    command.opaque = fixed.get_i32();
    command.flag = fixed.get_i32();
    command.serialize = SerializeType::Rocketmq;

    let mut reader = Reader {
        head: &head,
        at: head.len() - fixed.len(),
        end: head.len(),
    };
    let remark = reader.read_i32_prefixed("remark longer than the header")?;
    if !remark.is_empty() {
        let bytes = head.slice(remark.range());
        command.remark =
            Some(ByteStr::try_from(bytes).unwrap_or_else(|_| lossy(&head[remark.range()]).into()));
    }

    let ext_range = reader
        .read_i32_prefixed("ext fields longer than the header")?
        .range();
    if ext_range.is_empty() {
        return Ok(());
    }
    let all_ascii = head[ext_range.clone()].is_ascii();
    let mut reader = Reader {
        head: &head,
        at: ext_range.start,
        end: ext_range.end,
    };
    let ext = &mut command.ext;
    ext.treat_empty_as_absent();
    while reader.at < reader.end {
        let at = reader.at;
        let key = reader.read_i16_prefixed("key longer than the ext fields")?;
        let value = reader.read_i32_prefixed("value longer than the ext fields")?;
        // ASCII is valid UTF-8, so one check of the whole block usually replaces a check of each field.
        let (key, value) = if all_ascii {
            (key, value)
        } else {
            (ensure_utf8(&head, ext, key), ensure_utf8(&head, ext, value))
        };
        if !ext.push_spans(key, value) {
            return Err(FrameError::Binary {
                at,
                what: "too many ext fields",
            });
        }
    }
    // The spans are ranges of `head`, so `ext` must keep `head`.
    ext.attach_head(head);
    Ok(())
}

struct Reader<'a> {
    head: &'a [u8],
    at: usize,
    end: usize,
}

impl Reader<'_> {
    fn read_i16_prefixed(&mut self, what: &'static str) -> Result<Span, FrameError> {
        let len = self
            .rest()
            .first_chunk::<2>()
            .map(|len| i16::from_be_bytes(*len));
        self.read_prefixed(2, len.map(i32::from), what)
    }

    fn read_i32_prefixed(&mut self, what: &'static str) -> Result<Span, FrameError> {
        let len = self
            .rest()
            .first_chunk::<4>()
            .map(|len| i32::from_be_bytes(*len));
        self.read_prefixed(4, len, what)
    }

    /// `len` is `None` if the length prefix itself is incomplete. `what` is the error text if the string does not fit.
    fn read_prefixed(
        &mut self,
        prefix_len: usize,
        len: Option<i32>,
        what: &'static str,
    ) -> Result<Span, FrameError> {
        let error = FrameError::Binary { at: self.at, what };
        let Some(len) = len.and_then(|len| usize::try_from(len).ok()) else {
            return Err(error);
        };
        let start = self.at + prefix_len;
        if len > self.end - start {
            return Err(error);
        }
        self.at = start + len;
        Ok(Span::in_head(start..self.at))
    }

    fn rest(&self) -> &[u8] {
        self.head.get(self.at..self.end).unwrap_or_default()
    }
}

/// Returns `span` if it is valid UTF-8. Otherwise stores a copy in `ext`, with the invalid bytes replaced as Java does,
/// and returns the copy's span.
fn ensure_utf8(head: &[u8], ext: &mut ExtFields, span: Span) -> Span {
    let bytes = &head[span.range()];
    if std::str::from_utf8(bytes).is_ok() {
        return span;
    }
    let text = lossy(bytes);
    ext.store(|arena| arena.push_str(&text))
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
