//! Parsed JSON values, whose members are looked up as leniently as by fastjson (`RemotingSerializable` of RocketMQ
//! 4.9.8).

use super::error::BodyError;
use std::borrow::Cow;

/// A parsed JSON value. Strings borrow from the text where they contain no escapes.
#[derive(Debug, Clone, PartialEq)]
pub enum Value<'a> {
    Null,
    Bool(bool),
    /// An integer that fits an `i64`.
    Integer(i64),
    /// Any other number, as its text in valid JSON.
    Decimal(Cow<'a, str>),
    Text(Cow<'a, str>),
    Array(Vec<Value<'a>>),
    /// An object's members in the order of the text, including repeated keys. Most keys are texts, but Java also writes
    /// numbers and objects as keys.
    Object(Vec<(Value<'a>, Value<'a>)>),
    /// A `{"$ref":"path"}` whose target could not be resolved. It is read as null, so that the rest of the document
    /// stays usable.
    Reference(Cow<'a, str>),
}

impl<'a> Value<'a> {
    /// The members, or a [`BodyError::Mismatch`] if this is no object.
    pub fn members(&self) -> Result<Members<'_, 'a>, BodyError> {
        match self {
            Value::Object(members) => Ok(Members(members)),
            other => Err(other.mismatch("an object")),
        }
    }

    pub fn as_text(&self) -> Option<&str> {
        match self {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Whether this counts as null: `null` or an unresolved reference.
    pub fn is_absent(&self) -> bool {
        matches!(self, Value::Null | Value::Reference(_))
    }

    /// The error for a value that is not `expected`.
    pub fn mismatch(&self, expected: &'static str) -> BodyError {
        let found = match self {
            Value::Null => "null".to_owned(),
            Value::Bool(value) => value.to_string(),
            Value::Integer(number) => number.to_string(),
            Value::Decimal(number) => shorten(number),
            Value::Text(text) => format!("\"{}\"", shorten(text)),
            Value::Array(_) => "an array".to_owned(),
            Value::Object(_) => "an object".to_owned(),
            Value::Reference(path) => format!("the unresolved reference {}", shorten(path)),
        };
        BodyError::Mismatch {
            at: "body".to_owned(),
            expected,
            found,
        }
    }
}

fn shorten(text: &str) -> String {
    const MAX_CHARS: usize = 40;
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text.to_owned(),
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Members<'v, 'a>(pub(super) &'v [(Value<'a>, Value<'a>)]);

impl<'v, 'a> Members<'v, 'a> {
    /// All members in the order of the text.
    pub fn iter(&self) -> impl Iterator<Item = (&'v Value<'a>, &'v Value<'a>)> + use<'v, 'a> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    /// Finds the member with one of these names. Tries the names in order, first exactly, and then ignoring case, `_`
    /// and `-`. If several members have the same name, the last one counts.
    pub fn get(&self, names: &[&str]) -> Option<&'v Value<'a>> {
        let exact = |name: &str| {
            self.0
                .iter()
                .rev()
                .find(|(key, _)| key.as_text() == Some(name))
        };
        let loose = |name: &str| {
            self.0
                .iter()
                .rev()
                .find(|(key, _)| key.as_text().is_some_and(|key| eq_loosely(key, name)))
        };
        let found = names
            .iter()
            .find_map(|name| exact(name))
            .or_else(|| names.iter().find_map(|name| loose(name)));
        found.map(|(_, value)| value)
    }

    /// Reads the member with one of these names as a `T`. Returns `default` if the member is missing, or if it is null
    /// and `T` cannot represent null.
    pub fn field<T: super::FromValue>(
        &self,
        names: &[&str],
        default: impl FnOnce() -> T,
    ) -> Result<T, BodyError> {
        let Some(value) = self.get(names) else {
            return Ok(default());
        };
        let read = T::from_value(value)
            .map_err(|error| error.with_parent(names.first().copied().unwrap_or_default()))?;
        Ok(read.unwrap_or_else(default))
    }
}

fn eq_loosely(left: &str, right: &str) -> bool {
    fn folded(text: &str) -> impl Iterator<Item = u8> {
        text.bytes()
            .filter(|byte| !matches!(byte, b'_' | b'-'))
            .map(|byte| byte.to_ascii_lowercase())
    }
    folded(left).eq(folded(right))
}
