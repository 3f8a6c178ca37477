//! [`UsualSend`]: a fast parser for send requests in their most common ("usual") JSON layout. It reads straight from
//! the frame, without building a [`Command`].
//!
//! The Java client and the client crate write this layout. Every other frame, valid or not, is left to the general
//! parser, [`crate::wire::frame::parse`], with which a JSON send costs the broker about a quarter more processor time. For a
//! usual send, both parsers give the same result.
//!
//! The layout is `{"code":310,"extFields":{"a":"…","b":"…",…},"flag":0,…}`, without whitespace. Except for the three
//! fields of access control, the ext fields have one-letter names. The field `i` holds the message's properties, and is
//! the only value that may contain escapes.

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use super::json_text::{HeaderTail, Unescaper, fast_int, find_quote_or_escape};
use super::{Command, FLAG_ONEWAY, FLAG_RESPONSE, RequestId, SerializeType};
use crate::code::request::{SEND_BATCH_MESSAGE, SEND_MESSAGE_V2};
use crate::header::{SendMessageRequest, parse_short_number};
use crate::wire::ext_fields::Arena;
use crate::wire::frame::PREFIX_LEN;
use crate::wire::signature::{ACCESS_KEY, SECURITY_TOKEN, SIGNATURE};

/// Bit mask of the fields `a` to `h`, which every send must have. Bit positions are indices into [`NAMES`].
const REQUIRED_FIELDS_MASK: u32 = 0xFF << FIRST_LETTER_INDEX;

/// The fields that a usual send may have, sorted by name, which is the order in which a signature covers them.
const NAMES: [&str; 17] = [
    ACCESS_KEY,
    SECURITY_TOKEN,
    SIGNATURE,
    "a",
    "b",
    "c",
    "d",
    "e",
    "f",
    "g",
    "h",
    "i",
    "j",
    "k",
    "l",
    "m",
    "n",
];
const FIRST_LETTER_INDEX: usize = 3;

/// A `SEND_MESSAGE_V2` or `SEND_BATCH_MESSAGE` request with a JSON header in the usual form.
#[derive(Debug)]
pub struct UsualSend {
    /// What is needed to answer the request.
    pub id: RequestId,
    /// Request code.
    pub code: i32,
    /// Version of the sender.
    pub version: i32,
    /// The flag of the frame.
    pub flag: i32,
    /// A slice of the frame.
    pub body: Bytes,
    fields: Fields,
    frame: Bytes,
}

/// The unparsed values of a send's fields, indexed like `NAMES`. Access control needs them to verify the signature.
/// The properties are left out, because they need unescaping.
#[derive(Debug, Default)]
pub struct FieldTexts<'f>([Option<&'f str>; NAMES.len()]);

/// The parsed fields. The ranges point into `arena`, a buffer that holds copies of the texts.
#[derive(Debug, Default)]
struct Fields {
    /// The header with only its numbers and booleans set. `UsualSend::header` adds the strings from the ranges below.
    scalars: SendMessageRequest<'static>,
    arena: Arena,
    producer_group: Range<usize>,
    topic: Range<usize>,
    default_topic: Range<usize>,
    properties: Option<Range<usize>>,
    broker_name: Option<Range<usize>>,
    access_key: Option<Range<usize>>,
}

impl UsualSend {
    /// Parses a frame that [`crate::wire::frame::check`] has found complete. Returns `None` unless it is a send in the usual
    /// layout.
    pub fn read(frame: &Bytes) -> Option<Self> {
        Self::read_with_texts(frame, &mut FieldTexts::default())
    }

    /// As [`UsualSend::read`], but also fills `texts`, which [`UsualSend::ext_fields`] needs. `texts` must be empty.
    pub fn read_with_texts<'f>(frame: &'f Bytes, texts: &mut FieldTexts<'f>) -> Option<Self> {
        // The frame's prefix ends with one byte for the header's encoding, and three bytes for the header's length.
        let (&[.., encoding, len_high, len_middle, len_low], after_prefix) =
            frame.split_first_chunk::<PREFIX_LEN>()?;
        let header_len = u32::from_be_bytes([0, len_high, len_middle, len_low]) as usize;
        let header = after_prefix.get(..header_len)?;
        let rest = header.strip_prefix(b"{\"code\":")?;
        let (code, code_len) = fast_int(rest, 0)?;
        if encoding != SerializeType::Json.byte()
            || !matches!(code, SEND_MESSAGE_V2 | SEND_BATCH_MESSAGE)
        {
            return None;
        }
        let rest = rest.get(code_len..)?.strip_prefix(b",\"extFields\":{")?;
        let mut fields = Fields::default();
        let fields_len = fields.read(simdutf8::basic::from_utf8(rest).ok()?, texts)?;
        let tail = HeaderTail::read(rest.get(fields_len..)?)?;
        (tail.flag & FLAG_RESPONSE == 0).then(|| Self {
            id: RequestId {
                opaque: tail.opaque,
                serialize: SerializeType::Json,
                oneway: tail.flag & FLAG_ONEWAY != 0,
            },
            code,
            version: tail.version,
            flag: tail.flag,
            body: frame.slice(PREFIX_LEN + header.len()..),
            fields,
            frame: frame.clone(),
        })
    }

    /// The send's fields with their values, sorted by name, as access control needs them.
    pub fn ext_fields<'s>(&'s self, texts: &FieldTexts<'s>) -> SmallVec<[(&'s str, &'s str); 20]> {
        let mut texts = texts.0;
        // `texts` lacks the field `i`, so add the unescaped properties.
        texts[FIRST_LETTER_INDEX + usize::from(b'i' - b'a')] = self.header().properties;
        let fields = NAMES.into_iter().zip(texts);
        fields
            .filter_map(|(name, text)| Some((name, text?)))
            .collect()
    }

    /// Parses the frame again with the general parser, which accepts every usual send.
    pub fn to_command(&self) -> Option<Command> {
        crate::wire::frame::parse(self.frame.clone()).ok()
    }

    /// The access key of the sender's account, if the request has one.
    pub fn access_key(&self) -> Option<&str> {
        let range = self.fields.access_key.clone()?;
        self.fields.arena.text().get(range)
    }

    /// The request's typed header.
    #[inline]
    pub fn header(&self) -> SendMessageRequest<'_> {
        let fields = &self.fields;
        let text = |range: &Range<usize>| fields.arena.text().get(range.clone());
        SendMessageRequest {
            producer_group: text(&fields.producer_group).unwrap_or_default(),
            topic: text(&fields.topic).unwrap_or_default(),
            default_topic: text(&fields.default_topic).unwrap_or_default(),
            properties: fields.properties.as_ref().and_then(text),
            bname: fields.broker_name.as_ref().and_then(text),
            ..fields.scalars
        }
    }
}

impl Fields {
    /// Reads fields of the form `"a":"value"` and the brace after them. Returns the number of bytes read.
    fn read<'f>(&mut self, text: &'f str, texts: &mut FieldTexts<'f>) -> Option<usize> {
        let bytes = text.as_bytes();
        let (mut at, mut seen_mask) = (0, 0);
        loop {
            let (index, letter) = match *bytes.get(at..)? {
                [b'"', letter @ b'a'..=b'n', b'"', b':', b'"', ..] => (
                    FIRST_LETTER_INDEX + usize::from(letter - b'a'),
                    Some(letter),
                ),
                // One of the three fields of access control.
                [b'"', ref rest @ ..] => {
                    let is_next_name = |name: &&str| {
                        let after = rest.strip_prefix(name.as_bytes());
                        after.is_some_and(|after| after.starts_with(b"\":\""))
                    };
                    (
                        NAMES[..FIRST_LETTER_INDEX].iter().position(is_next_name)?,
                        None,
                    )
                }
                _ => return None,
            };
            // Repeated fields are left to the general parser, which limits their number.
            if seen_mask & 1 << index != 0 {
                return None;
            }
            seen_mask |= 1 << index;
            // The 4 bytes are the quotes around the name, the colon and the value's opening quote.
            let start = at + NAMES.get(index)?.len() + 4;
            let end = find_quote_or_escape(bytes, start, b'"')?;
            at = if letter == Some(b'i') {
                self.read_properties(text, start, end)?
            } else if bytes.get(end) == Some(&b'"') {
                let value = text.get(start..end)?;
                *texts.0.get_mut(index)? = Some(value);
                if let Some(letter) = letter {
                    self.set(letter, value)?;
                } else if NAMES.get(index) == Some(&ACCESS_KEY) {
                    self.access_key = Some(self.store_text(value));
                }
                end + 1
            } else {
                // An escape outside the properties is left to the general parser.
                return None;
            };
            match bytes.get(at)? {
                b',' => at += 1,
                b'}' if seen_mask & REQUIRED_FIELDS_MASK == REQUIRED_FIELDS_MASK => {
                    return Some(at + 1);
                }
                _ => return None,
            }
        }
    }

    /// Sets the field that `letter` stands for in [`SendMessageRequestV2`](crate::header::SendMessageRequestV2).
    /// Returns `None` if the value cannot be parsed.
    fn set(&mut self, letter: u8, value: &str) -> Option<()> {
        let as_i64 = || parse_short_number(value.as_bytes());
        let as_i32 = || i32::try_from(as_i64()?).ok();
        let scalars = &mut self.scalars;
        match letter {
            b'a' => self.producer_group = self.store_text(value),
            b'b' => self.topic = self.store_text(value),
            b'c' => self.default_topic = self.store_text(value),
            b'd' => scalars.default_topic_queue_nums = as_i32()?,
            b'e' => scalars.queue_id = as_i32()?,
            b'f' => scalars.sys_flag = as_i32()?,
            b'g' => scalars.born_timestamp = as_i64()?,
            b'h' => scalars.flag = as_i32()?,
            b'j' => scalars.reconsume_times = Some(as_i32()?),
            b'k' => scalars.unit_mode = crate::header::is_true(value.as_bytes()),
            b'l' => scalars.max_reconsume_times = Some(as_i32()?),
            b'm' => scalars.batch = crate::header::is_true(value.as_bytes()),
            b'n' => self.broker_name = Some(self.store_text(value)),
            _ => return None,
        }
        Some(())
    }

    fn store_text(&mut self, value: &str) -> Range<usize> {
        let arena = self.arena.text_mut();
        arena.push_str(value);
        arena.len() - value.len()..arena.len()
    }

    /// Unescapes the properties (field `i`) into the arena. The value starts at `start`, and `end` is the position of
    /// its first backslash or closing quote. Returns the position after the closing quote.
    fn read_properties(&mut self, text: &str, start: usize, end: usize) -> Option<usize> {
        let mut unescaper = Unescaper {
            text: text.as_bytes(),
            utf8_text: Some(text),
            at: start,
            quote: b'"',
        };
        let arena = self.arena.text_mut();
        let from = arena.len();
        unescaper.run(arena, end).ok()?;
        self.properties = Some(from..arena.len());
        Some(unescaper.at)
    }
}
