//! Typed headers of the remoting protocol (`CommandCustomHeader` of RocketMQ 4.9.8): a struct for the ext fields of
//! each request code. The structs are decoded from [`ExtFields`], so they work with both wire encodings, JSON and
//! binary.
//!
//! The submodules declare these structs with the macro `header!`. A struct has the name of the Java class, without
//! `Header`. A field is required unless its type is `Option` or its declaration ends in `or DEFAULT`. Strings borrow
//! from the command, and unknown fields are ignored. Constants whose names end in `_FIELD` name further ext fields.

use std::borrow::Cow;

use crate::wire::ext_fields::{ExtFields, Text};

mod access;
mod admin;
mod backup;
mod callback;
mod client;
mod consensus;
mod deployed;
mod election;
mod expiry;
mod filter_server;
pub mod fingerprint;
pub(crate) mod macros;
mod name_server;
mod pull;
mod quota;
mod receive;
mod remedies;
mod retention;
mod sdk;
mod send;
mod users;

pub use access::*;
pub use admin::*;
pub use backup::*;
pub use callback::*;
pub use client::*;
pub use consensus::*;
pub use deployed::*;
pub use election::*;
pub use expiry::*;
pub use filter_server::*;
pub(crate) use macros::{header, header_fields};
pub use name_server::*;
pub use pull::*;
pub use quota::*;
pub use receive::*;
pub use remedies::*;
pub use retention::*;
pub use sdk::*;
pub use send::*;
pub use users::*;

pub use crate::wire::command::{EncodedFields, FieldName};

pub trait Header<'a>: Sized {
    /// Reads the header in one pass over the fields. If a field is repeated, the last one counts.
    fn decode(ext: &'a ExtFields) -> Result<Self, HeaderError>;

    /// Writes every field that has a value.
    fn write(&self, sink: &mut impl FieldSink);
}

/// A destination for the fields of a typed header: either an `ExtFields`, or an output buffer in one of the two
/// encodings.
pub trait FieldSink {
    fn put(&mut self, key: &str, value: &str);

    /// Adds a field whose name is known at compile time.
    fn put_named(&mut self, name: &FieldName, value: &str) {
        self.put(name.text, value);
    }

    /// As [`put_named`](Self::put_named), for a value that needs no escapes in JSON.
    fn put_plain(&mut self, name: &FieldName, value: &str) {
        self.put_named(name, value);
    }

    /// Adds fields that are already encoded.
    fn put_encoded(&mut self, fields: &EncodedFields) {
        for (key, value) in fields.iter() {
            self.put(key, value);
        }
    }
}

/// Why ext fields are not a valid header. The error text becomes the remark of a `SYSTEM_ERROR` answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// A required field is missing.
    #[error("header field {field} is missing")]
    Missing {
        /// Wire name.
        field: &'static str,
    },
    /// The value of a field has the wrong form.
    #[error("header field {field} is \"{value}\", not {expected}")]
    Malformed {
        /// Wire name.
        field: &'static str,
        /// What was sent, cut after 64 characters.
        value: String,
        /// What it should be.
        expected: &'static str,
    },
}

impl HeaderError {
    /// The error for a value that is not `expected`.
    pub fn malformed(field: &'static str, value: &str, expected: &'static str) -> Self {
        Self::Malformed {
            field,
            value: value.chars().take(64).collect(),
            expected,
        }
    }
}

/// For answers without header fields, and for requests whose fields are not needed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NoHeader;

impl<'a> Header<'a> for NoHeader {
    fn decode(_: &'a ExtFields) -> Result<Self, HeaderError> {
        Ok(Self)
    }

    fn write(&self, _: &mut impl FieldSink) {}
}

/// Two headers together, for codes whose fields are declared in two structs.
impl<'a, A: Header<'a>, B: Header<'a>> Header<'a> for (A, B) {
    fn decode(ext: &'a ExtFields) -> Result<Self, HeaderError> {
        Ok((A::decode(ext)?, B::decode(ext)?))
    }

    fn write(&self, sink: &mut impl FieldSink) {
        self.0.write(sink);
        self.1.write(sink);
    }
}

pub(crate) trait FieldValue<'a>: Sized {
    fn read(field: &'static str, raw: Text<'a>) -> Result<Self, HeaderError>;

    fn absent(field: &'static str) -> Result<Self, HeaderError> {
        Err(HeaderError::Missing { field })
    }

    fn write(&self, name: &FieldName, sink: &mut impl FieldSink);
}

impl<'a> FieldValue<'a> for &'a str {
    fn read(_: &'static str, raw: Text<'a>) -> Result<Self, HeaderError> {
        Ok(raw.as_str())
    }

    fn write(&self, name: &FieldName, sink: &mut impl FieldSink) {
        sink.put_named(name, self);
    }
}

/// A string that is borrowed when decoded, but may be owned when the header is built for sending.
impl<'a> FieldValue<'a> for Cow<'a, str> {
    fn read(field: &'static str, raw: Text<'a>) -> Result<Self, HeaderError> {
        <&str>::read(field, raw).map(Cow::Borrowed)
    }

    fn write(&self, name: &FieldName, sink: &mut impl FieldSink) {
        sink.put_named(name, self);
    }
}

/// A fast path for the most common numbers: 1 to 18 digits, which cannot overflow, and no sign. Returns `None` for
/// anything else.
#[inline]
pub(crate) fn parse_short_number(digits: &[u8]) -> Option<i64> {
    if digits.is_empty() || digits.len() > 18 {
        return None;
    }
    digits.iter().try_fold(0, |number, digit| {
        let digit = digit.wrapping_sub(b'0');
        (digit < 10).then(|| number * 10 + i64::from(digit))
    })
}

#[cold]
fn out_of_range(field: &'static str, number: i64, expected: &'static str) -> HeaderError {
    HeaderError::malformed(field, itoa::Buffer::new().format(number), expected)
}

macro_rules! integer_field {
    ($($integer:ty, $expected:literal;)*) => {$(
        /// A decimal number as Java parses it: without blanks and within the range. A leading `+` is accepted.
        impl<'a> FieldValue<'a> for $integer {
            fn read(field: &'static str, raw: Text<'a>) -> Result<Self, HeaderError> {
                if let Some(number) = parse_short_number(raw.as_bytes()) {
                    let converted = Self::try_from(number);
                    return converted.map_err(|_| out_of_range(field, number, $expected));
                }
                let text = raw.as_str();
                text.parse().map_err(|_| HeaderError::malformed(field, text, $expected))
            }

            fn write(&self, name: &FieldName, sink: &mut impl FieldSink) {
                sink.put_plain(name, itoa::Buffer::new().format(*self));
            }
        }
    )*};
}

integer_field! {
    i32, "a 32-bit number";
    i64, "a 64-bit number";
}

/// Whether the text is `true`, in any letter case, or `1`, which the C++ client sends.
pub fn is_true(text: &[u8]) -> bool {
    text == b"1" || text.eq_ignore_ascii_case(b"true")
}

/// Boolean fields that reject an unknown text, because they choose what an admin request changes. Otherwise a misspelt
/// `true` would count as false, and the request would still report success. Other boolean fields read an unknown text
/// as false, as in RocketMQ, because clients depend on that.
const STRICT_BOOLEANS: &[&str] = &[
    "admin",
    "cleanOffset",
    "deadLetter",
    "force",
    "isForce",
    "offline",
    "removeOffset",
    "replay",
];

impl<'a> FieldValue<'a> for bool {
    fn read(field: &'static str, raw: Text<'a>) -> Result<Self, HeaderError> {
        let text = raw.as_bytes();
        if is_true(text) {
            return Ok(true);
        }
        let is_false = text.eq_ignore_ascii_case(b"false") || text == b"0" || text.is_empty();
        if !is_false && STRICT_BOOLEANS.contains(&field) {
            return Err(HeaderError::malformed(field, raw.as_str(), "true or false"));
        }
        Ok(false)
    }

    fn write(&self, name: &FieldName, sink: &mut impl FieldSink) {
        sink.put_plain(name, if *self { "true" } else { "false" });
    }
}

impl<'a, T: FieldValue<'a>> FieldValue<'a> for Option<T> {
    fn read(field: &'static str, raw: Text<'a>) -> Result<Self, HeaderError> {
        T::read(field, raw).map(Some)
    }

    fn absent(_: &'static str) -> Result<Self, HeaderError> {
        Ok(None)
    }

    fn write(&self, name: &FieldName, sink: &mut impl FieldSink) {
        if let Some(value) = self {
            value.write(name, sink);
        }
    }
}
