//! JSON as RocketMQ reads and writes it with the Java library fastjson (`RemotingSerializable` of RocketMQ 4.9.8): a
//! tolerant reader, and a writer with two flavours, standard JSON and fastjson's dialect.

mod convert;
mod error;
mod reader;
mod reference;
mod value;
mod writer;

pub use convert::{FromValue, MapKey, ToJson, WriteKey};
pub(crate) use convert::{object_key, write_object_key};
pub use error::{BodyError, JsonError, Problem};
pub use reader::{Limits, read, read_with};
pub use value::{Members, Value};
pub use writer::{Flavour, ObjectWriter, Writer};

use std::borrow::Cow;

/// Reads a value of type `T` from a body or a file, within the default [`Limits`].
///
/// Replaces bytes that are not UTF-8 by U+FFFD, as Java does. Returns [`BodyError::Empty`] if the input is `null` or
/// only whitespace.
pub fn decode<T: FromValue>(bytes: &[u8]) -> Result<T, BodyError> {
    decode_with(bytes, Limits::default())
}

/// As [`decode`], with these limits.
pub fn decode_with<T: FromValue>(bytes: &[u8], limits: Limits) -> Result<T, BodyError> {
    let text: Cow<'_, str> = String::from_utf8_lossy(bytes);
    if text.trim().is_empty() {
        return Err(BodyError::Empty);
    }
    let value = read_with(&text, limits)?;
    T::from_value(&value)?.ok_or(BodyError::Empty)
}

/// Writes `value` compactly.
pub fn encode<T: ToJson + ?Sized>(value: &T, flavour: Flavour) -> Vec<u8> {
    let mut writer = Writer::compact(flavour);
    value.write(&mut writer);
    writer.into_bytes()
}

/// Writes `value` as RocketMQ writes its configuration files: indented by tabs, with one member on each line. A map
/// with numeric keys stays on a single line.
pub fn encode_pretty<T: ToJson + ?Sized>(value: &T, flavour: Flavour) -> Vec<u8> {
    let mut writer = Writer::indented(flavour);
    value.write(&mut writer);
    writer.into_bytes()
}

#[cfg(test)]
mod tests;
