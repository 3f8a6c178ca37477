//! [`Command`]: a request or an answer of RocketMQ's remoting protocol, and its encoders. For the encoders, the *head*
//! of a frame is everything before its body. In the parsers, `head` is the header alone.
//!
//! A received command points into its frame instead of copying it. A command that the program creates owns its fields.
//! Frequent answers are written without a command: [`encode_answer_head`] encodes a typed header directly into the
//! output buffer.

pub(crate) mod binary;
pub(crate) mod json;
mod json_text;
mod usual_send;
mod write;

use bytes::{Bytes, BytesMut};
pub use usual_send::{FieldTexts, UsualSend};
pub use write::{EncodedFields, FieldName};

use crate::header::{Header, HeaderError};
use crate::wire::byte_str::ByteStr;
use crate::wire::ext_fields::ExtFields;
use crate::wire::language::Language;
use crate::wire::version;

/// Flag bit 0: an answer.
pub const FLAG_RESPONSE: i32 = 1;
/// Flag bit 1: a one-way request, which gets no answer.
pub const FLAG_ONEWAY: i32 = 2;

/// Encoding of a header, stated in each frame. An answer uses the encoding of its request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum SerializeType {
    /// 0: a JSON object; what everybody sends by default.
    #[default]
    Json,
    /// 1: the compact binary form.
    Rocketmq,
}

impl SerializeType {
    /// Decodes the top byte of the header word (see [`crate::wire::frame`]).
    pub fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::Json),
            1 => Some(Self::Rocketmq),
            _ => None,
        }
    }

    /// The top byte of the header word.
    pub fn byte(self) -> u8 {
        match self {
            Self::Json => 0,
            Self::Rocketmq => 1,
        }
    }

    /// `JSON` or `ROCKETMQ`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Json => "JSON",
            Self::Rocketmq => "ROCKETMQ",
        }
    }

    /// The header word: this type and a header length below 2²⁴.
    pub fn header_word(self, header_len: u32) -> u32 {
        u32::from(self.byte()) << 24 | header_len & 0xFF_FFFF
    }
}

/// A request or an answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Command {
    /// Request code or result code ([`crate::code`]). 16 bits in a binary header.
    pub code: i32,
    /// Language of the sender.
    pub language: Language,
    /// The sender's RocketMQ version, as one of the ordinals in the module `version`.
    pub version: i32,
    /// Correlation id. The client chooses it, and the answer repeats it. 0 until the transport sets it.
    pub opaque: i32,
    /// A set of the bits `FLAG_RESPONSE` and `FLAG_ONEWAY`.
    pub flag: i32,
    /// A reason in plain text. In a binary header, `None` and an empty text are the same.
    pub remark: Option<ByteStr>,
    /// Header fields.
    pub ext: ExtFields,
    /// What follows the header; empty for none.
    pub body: Bytes,
    /// The encoding in which the header was received or will be sent.
    pub serialize: SerializeType,
}

/// The parts of a request that its answer needs, for answers that are sent later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestId {
    /// The correlation id, which the answer repeats.
    pub opaque: i32,
    /// The header encoding, which the answer must use too.
    pub serialize: SerializeType,
    /// Whether the request expects no answer.
    pub oneway: bool,
}

impl Command {
    /// A request without fields, with a JSON header and mini-MQ's language and version. The transport sets `opaque`.
    pub fn request(code: i32) -> Self {
        Self {
            code,
            language: Language::SENT,
            version: version::CURRENT,
            ..Self::default()
        }
    }

    /// A request with the fields of `header`.
    pub fn request_with<'h>(code: i32, header: &impl Header<'h>) -> Self {
        Self::request(code).with_header(header)
    }

    /// Creates the answer to `request`, with the same correlation id and header encoding.
    pub fn response_to(request: &Command, code: i32) -> Self {
        Self::response(request.id(), code)
    }

    /// An answer to the request with this id.
    pub fn response(id: RequestId, code: i32) -> Self {
        let mut response = Self::request(code);
        response.flag = FLAG_RESPONSE;
        response.opaque = id.opaque;
        response.serialize = id.serialize;
        response
    }

    /// Adds the fields of `header`.
    pub fn with_header<'h>(mut self, header: &impl Header<'h>) -> Self {
        header.write(&mut self.ext);
        self
    }

    /// Adds one ext field.
    pub fn with_ext(mut self, key: &str, value: &str) -> Self {
        self.ext.push(key, value);
        self
    }

    /// Sets the body.
    pub fn with_body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    /// Sets the remark.
    pub fn with_remark(mut self, remark: impl AsRef<str>) -> Self {
        self.remark = Some(ByteStr::from(remark.as_ref()));
        self
    }

    /// Sets the encoding of the header.
    pub fn with_serialize(mut self, serialize: SerializeType) -> Self {
        self.serialize = serialize;
        self
    }

    /// The parts of this request that its answer needs.
    pub fn id(&self) -> RequestId {
        RequestId {
            opaque: self.opaque,
            serialize: self.serialize,
            oneway: self.is_oneway(),
        }
    }

    /// Whether this is an answer.
    pub fn is_response(&self) -> bool {
        self.flag & FLAG_RESPONSE != 0
    }

    /// Whether this is a one-way request.
    pub fn is_oneway(&self) -> bool {
        self.flag & FLAG_ONEWAY != 0
    }

    /// Makes this a one-way request.
    pub fn mark_oneway(&mut self) {
        self.flag |= FLAG_ONEWAY;
    }

    /// The remark, or an empty text.
    pub fn remark(&self) -> &str {
        self.remark.as_deref().unwrap_or_default()
    }

    /// Reads the ext fields as a typed header. If that fails, the error's text can serve as the answer's remark.
    pub fn header<'a, H: Header<'a>>(&'a self) -> Result<H, HeaderError> {
        H::decode(&self.ext)
    }

    /// Appends the whole frame.
    pub fn encode(&self, out: &mut BytesMut) {
        self.encode_head(out);
        out.extend_from_slice(&self.body);
    }

    /// Appends length field, header word and header. The length includes [`Command::body`], which is not appended.
    ///
    /// A header over 16 MiB, or a key over 32,767 bytes in a binary header, cannot be encoded. It is replaced by a
    /// header without ext fields, whose remark reports the error, and an answer gets the code 1 (`SYSTEM_ERROR`). The
    /// sender must check the length of the whole frame.
    pub fn encode_head(&self, out: &mut BytesMut) {
        self.encode_head_for(out, self.body.len());
    }

    /// As [`encode_head`](Self::encode_head), for a body of `body_len` bytes that is stored elsewhere.
    pub fn encode_head_for(&self, out: &mut BytesMut, body_len: usize) {
        let head = write::Head {
            serialize: self.serialize,
            code: self.code,
            language: self.language,
            version: self.version,
            opaque: self.opaque,
            flag: self.flag,
            remark: self.remark.as_deref(),
            body_len,
        };
        write::head_with_ext(out, &head, &self.ext);
    }

    /// The whole frame in a new buffer.
    pub fn to_frame(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(256 + self.body.len());
        self.encode(&mut out);
        out.freeze()
    }
}

/// Appends length field, header word and header of an answer without creating a [`Command`]. `body_len` bytes must
/// follow. Allocates only if `out` must grow. For an answer without fields pass `None::<&NoHeader>`.
pub fn encode_answer_head<'h>(
    out: &mut BytesMut,
    serialize: SerializeType,
    opaque: i32,
    code: i32,
    remark: Option<&str>,
    header: Option<&impl Header<'h>>,
    body_len: usize,
) {
    let head = write::Head {
        serialize,
        code,
        language: Language::SENT,
        version: version::CURRENT,
        opaque,
        flag: FLAG_RESPONSE,
        remark,
        body_len,
    };
    write::head_with_header(out, &head, header);
}

/// As [`encode_answer_head`] for a request that wants an answer.
pub fn encode_request_head<'h>(
    out: &mut BytesMut,
    serialize: SerializeType,
    code: i32,
    opaque: i32,
    header: &impl Header<'h>,
    body_len: usize,
) {
    let head = write::Head {
        serialize,
        code,
        language: Language::SENT,
        version: version::CURRENT,
        opaque,
        flag: 0,
        remark: None,
        body_len,
    };
    write::head_with_header(out, &head, Some(header));
}
