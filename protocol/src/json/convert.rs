//! Conversions between Rust values and JSON, as lenient as Java's fastjson (`RemotingSerializable` of RocketMQ 4.9.8).
//! Numbers are read from strings and strings from numbers, and booleans from both. A map key may be an object, or a
//! string that holds an object's JSON.

use super::error::BodyError;
use super::value::Value;
use super::writer::{Flavour, Writer};
use super::{encode, reader};
use std::collections::{BTreeMap, BTreeSet};

pub trait FromValue: Sized {
    /// Returns `Ok(None)` where Java reads null: for `null`, an unresolved `$ref`, an empty string where a number is
    /// expected, and an unknown enum variant.
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError>;
}

pub trait ToJson {
    fn write(&self, writer: &mut Writer);

    /// Whether the value is null. The writer omits an object's members that are null.
    fn is_null(&self) -> bool {
        false
    }

    /// Whether the value is a number. Arrays of numbers are written on one line.
    fn is_number(&self) -> bool {
        false
    }
}

pub trait WriteKey {
    fn write_key(&self, writer: &mut Writer);

    /// Whether the key is a string. An indenting writer starts a new line only before such keys.
    fn is_text(&self) -> bool {
        false
    }
}

pub trait MapKey: WriteKey + Ord + Sized {
    /// Reads the key. `Ok(None)` skips the entry.
    fn from_key(key: &Value<'_>) -> Result<Option<Self>, BodyError>;
}

impl FromValue for bool {
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        let text = match value {
            Value::Null | Value::Reference(_) => return Ok(None),
            Value::Bool(value) => return Ok(Some(*value)),
            Value::Integer(number) => return Ok(Some(*number == 1)),
            Value::Text(text) => text.trim(),
            _ => return Err(value.mismatch("a boolean")),
        };
        match text.to_ascii_lowercase().as_str() {
            "" | "null" => Ok(None),
            "true" | "1" | "y" | "t" => Ok(Some(true)),
            "false" | "0" | "n" | "f" => Ok(Some(false)),
            _ => Err(value.mismatch("a boolean")),
        }
    }
}

fn read_integer(value: &Value<'_>) -> Result<Option<i64>, BodyError> {
    let text = match value {
        Value::Null | Value::Reference(_) => return Ok(None),
        Value::Bool(value) => return Ok(Some(i64::from(*value))),
        Value::Integer(number) => return Ok(Some(*number)),
        Value::Decimal(text) => text,
        Value::Text(text) => text,
        _ => return Err(value.mismatch("a whole number")),
    };
    let text = text.trim();
    if matches!(text, "" | "null" | "NULL") {
        return Ok(None);
    }
    if let Ok(number) = text.parse() {
        return Ok(Some(number));
    }
    // A fraction is cut off, as in Java's `longValue`. Numbers beyond 2^63 are an error.
    match text.parse::<f64>() {
        Ok(number) if number.abs() < 9.2e18 => Ok(Some(number as i64)),
        _ => Err(value.mismatch("a whole number")),
    }
}

impl FromValue for i64 {
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        read_integer(value)
    }
}

impl FromValue for i32 {
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        let Some(number) = read_integer(value)? else {
            return Ok(None);
        };
        i32::try_from(number)
            .map(Some)
            .map_err(|_| value.mismatch("a whole number of 32 bits"))
    }
}

impl FromValue for f64 {
    /// NaN and infinities are written as null, and read as null.
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        let text = match value {
            Value::Null | Value::Reference(_) => return Ok(None),
            Value::Integer(number) => return Ok(Some(*number as f64)),
            Value::Decimal(text) => text,
            Value::Text(text) => text,
            _ => return Err(value.mismatch("a number")),
        };
        let text = text.trim();
        if matches!(text, "" | "null" | "NULL") {
            return Ok(None);
        }
        let number: f64 = text.parse().map_err(|_| value.mismatch("a number"))?;
        Ok(Some(number).filter(|number| number.is_finite()))
    }
}

impl FromValue for String {
    /// A number or boolean is read as its text, an array or object as its JSON text.
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        Ok(match value {
            Value::Null | Value::Reference(_) => None,
            Value::Bool(value) => Some(value.to_string()),
            Value::Integer(number) => Some(number.to_string()),
            Value::Decimal(text) | Value::Text(text) => Some(text.clone().into_owned()),
            Value::Array(_) | Value::Object(_) => {
                Some(String::from_utf8_lossy(&encode(value, Flavour::Fastjson)).into_owned())
            }
        })
    }
}

impl<T: FromValue> FromValue for Option<T> {
    /// Reads null as `Ok(Some(None))`, and never returns `Ok(None)`.
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        Ok(Some(T::from_value(value)?))
    }
}

impl<T: FromValue> FromValue for Vec<T> {
    /// Skips null items.
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        let items = match value {
            Value::Null | Value::Reference(_) => return Ok(None),
            Value::Array(items) => items,
            _ => return Err(value.mismatch("an array")),
        };
        let mut converted = Vec::with_capacity(items.len());
        for (index, item) in items.iter().enumerate() {
            converted.extend(
                T::from_value(item).map_err(|error| error.with_parent(&format!("[{index}]")))?,
            );
        }
        Ok(Some(converted))
    }
}

impl<T: FromValue + Ord> FromValue for BTreeSet<T> {
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        Ok(Vec::from_value(value)?.map(BTreeSet::from_iter))
    }
}

impl<K: MapKey, T: FromValue> FromValue for BTreeMap<K, T> {
    /// Skips entries with a null key or value. If a key is repeated, the last entry counts.
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        if value.is_absent() {
            return Ok(None);
        }
        let mut map = BTreeMap::new();
        for (key, item) in value.members()?.iter() {
            let add_key_to_path = |error: BodyError| match String::from_value(key) {
                Ok(Some(key)) => error.with_parent(&key),
                _ => error,
            };
            let Some(key) = K::from_key(key).map_err(add_key_to_path)? else {
                continue;
            };
            if let Some(item) = T::from_value(item).map_err(add_key_to_path)? {
                map.insert(key, item);
            }
        }
        Ok(Some(map))
    }
}

impl MapKey for String {
    fn from_key(key: &Value<'_>) -> Result<Option<Self>, BodyError> {
        String::from_value(key)
    }
}

impl WriteKey for String {
    fn write_key(&self, writer: &mut Writer) {
        writer.text(self);
    }

    fn is_text(&self) -> bool {
        true
    }
}

macro_rules! number_keys {
    ($($number:ty),*) => {$(
        impl MapKey for $number {
            fn from_key(key: &Value<'_>) -> Result<Option<Self>, BodyError> {
                <$number>::from_value(key)
            }
        }

        impl WriteKey for $number {
            fn write_key(&self, writer: &mut Writer) {
                match writer.flavour() {
                    Flavour::Standard => writer.raw(&format!("\"{self}\"")),
                    Flavour::Fastjson => self.write(writer),
                }
            }
        }

        impl ToJson for $number {
            fn write(&self, writer: &mut Writer) {
                writer.raw(itoa::Buffer::new().format(*self));
            }

            fn is_number(&self) -> bool {
                true
            }
        }
    )*};
}
number_keys!(i32, i64);

/// Reads a key that is an object, or a string with the JSON text of an object.
pub(crate) fn object_key<T: FromValue>(key: &Value<'_>) -> Result<Option<T>, BodyError> {
    match key {
        Value::Text(text) => {
            let object =
                reader::read(text).map_err(|_| key.mismatch("an object or its JSON text"))?;
            T::from_value(&object)
        }
        object => T::from_value(object),
    }
}

/// Writes an object as a map key: directly in fastjson's dialect, and as a string in standard JSON.
pub(crate) fn write_object_key<T: ToJson>(key: &T, writer: &mut Writer) {
    match writer.flavour() {
        Flavour::Fastjson => key.write(writer),
        Flavour::Standard => {
            let text = encode(key, Flavour::Standard);
            writer.text(&String::from_utf8_lossy(&text));
        }
    }
}

impl ToJson for bool {
    fn write(&self, writer: &mut Writer) {
        writer.raw(if *self { "true" } else { "false" });
    }
}

impl ToJson for f64 {
    /// Writes doubles as Java does: always with a fraction, and with an exponent (`1.0E10`) if the magnitude is at
    /// least 1e7, or non-zero and below 1e-3. NaN and infinities are written as null.
    fn write(&self, writer: &mut Writer) {
        if !self.is_finite() {
            return writer.raw("null");
        }
        if *self == 0.0 || (1e-3..1e7).contains(&self.abs()) {
            return writer.raw(&format!("{self:?}"));
        }
        let text = format!("{self:E}");
        let (digits, exponent) = text.split_once('E').unwrap_or((&text, "0"));
        let fraction = if digits.contains('.') { "" } else { ".0" };
        writer.raw(&format!("{digits}{fraction}E{exponent}"));
    }

    fn is_number(&self) -> bool {
        true
    }
}

impl ToJson for str {
    fn write(&self, writer: &mut Writer) {
        writer.text(self);
    }
}

impl ToJson for String {
    fn write(&self, writer: &mut Writer) {
        writer.text(self);
    }
}

impl<T: ToJson> ToJson for Option<T> {
    fn write(&self, writer: &mut Writer) {
        match self {
            Some(value) => value.write(writer),
            None => writer.raw("null"),
        }
    }

    fn is_null(&self) -> bool {
        self.as_ref().is_none_or(ToJson::is_null)
    }
}

impl<T: ToJson> ToJson for Vec<T> {
    fn write(&self, writer: &mut Writer) {
        writer.array(self);
    }
}

impl<T: ToJson> ToJson for BTreeSet<T> {
    /// On one line, even if the writer indents.
    fn write(&self, writer: &mut Writer) {
        writer.set(self.iter());
    }
}

impl<K: MapKey, T: ToJson> ToJson for BTreeMap<K, T> {
    fn write(&self, writer: &mut Writer) {
        let mut object = writer.object();
        for (key, value) in self {
            object.entry(key, value);
        }
        object.end();
    }
}

impl ToJson for Value<'_> {
    fn write(&self, writer: &mut Writer) {
        match self {
            Value::Null => writer.raw("null"),
            Value::Bool(value) => value.write(writer),
            Value::Integer(number) => number.write(writer),
            Value::Decimal(text) => writer.raw(text),
            Value::Text(text) => writer.text(text),
            Value::Array(items) => writer.array(items),
            Value::Object(members) => {
                let mut object = writer.object();
                for (key, value) in members {
                    object.entry(&Key(key), value);
                }
                object.end();
            }
            Value::Reference(path) => {
                let mut object = writer.object();
                object.field("$ref", path.as_ref());
                object.end();
            }
        }
    }

    fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    fn is_number(&self) -> bool {
        matches!(self, Value::Integer(_) | Value::Decimal(_))
    }
}

struct Key<'v, 'a>(&'v Value<'a>);

impl WriteKey for Key<'_, '_> {
    fn is_text(&self) -> bool {
        matches!(self.0, Value::Text(_))
    }

    fn write_key(&self, writer: &mut Writer) {
        match (self.0, writer.flavour()) {
            (Value::Text(text), _) => writer.text(text),
            (Value::Integer(number), _) => number.write_key(writer),
            (other, Flavour::Fastjson) => other.write(writer),
            (other, Flavour::Standard) => write_object_key(other, writer),
        }
    }
}
