//! Stores a message's attributes as properties, and reads any client's properties as attributes.
//!
//! An attribute normally becomes the property of the same name, so that filters and other clients can read it. The
//! properties whose names begin with `SQS_` hold what does not fit there.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use minimq_common::sqs::{Error, ErrorCode, Result};
use minimq_protocol::hex;
use minimq_protocol::message::dedup::{DEDUP_ID, DEDUP_MARK};
use serde::de::{self, IgnoredAny, MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::wire::Property;
use crate::wire::message::is_reserved;

/// A `MessageGroupId` that is not the message group: one that is too long, or one in a standard queue.
pub(super) const GROUP_ID: &str = "SQS_GROUP_ID";
pub(super) const TRACE_HEADER: &str = "SQS_TRACE_HEADER";
/// The topic from which a message was redriven.
pub(super) const SOURCE_TOPIC: &str = "SQS_SOURCE_TOPIC";
/// JSON with the type of each attribute that is not simply a `String`.
const TYPES: &str = "SQS_TYPES";
/// Precedes the name of an attribute that is stored in Base64: a binary one, one with a line break or a tab, or one
/// whose name has a meaning for brokers.
const IN_BASE64: &str = "SQS_BASE64.";
const OWN_PREFIX: &str = "SQS_";

const STRING: &str = "String";
const NUMBER: &str = "Number";
const BINARY: &str = "Binary";
const MAX_ATTRIBUTES: usize = 10;
/// For a name, and for a type.
const MAX_NAME_LEN: usize = 256;

pub(super) fn property(key: &str, value: String) -> Property {
    Property {
        key: key.to_owned(),
        value,
    }
}

pub(super) fn md5(bytes: &[u8]) -> String {
    hex::encode_lower(&Md5::digest(bytes))
}

/// Refuses the characters that XML cannot hold, as Amazon does.
pub(super) fn check_characters(text: &str, what: &str) -> Result<()> {
    // This pass has no early exit, so the compiler vectorises it. U+FFFE and U+FFFF begin with 0xEF.
    let is_suspect =
        |byte: u8| (byte < b' ' && !matches!(byte, b'\t' | b'\n' | b'\r')) || byte == 0xEF;
    if !text
        .bytes()
        .fold(false, |found, byte| found | is_suspect(byte))
    {
        return Ok(());
    }
    let is_forbidden = |character: &char| matches!(character, '\0'..='\x08' | '\x0B' | '\x0C' | '\x0E'..='\x1F' | '\u{FFFE}' | '\u{FFFF}');
    match text.chars().find(is_forbidden) {
        None => Ok(()),
        Some(character) => Err(ErrorCode::InvalidMessageContents.because(format!(
            "{what} has the character U+{:04X}, which SQS does not allow: encode it, as in Base64",
            u32::from(character)
        ))),
    }
}

/// The attributes of one message, by name.
#[derive(Default)]
pub(super) struct Attributes(BTreeMap<String, Attribute>);

struct Attribute {
    /// `String`, `Number` or `Binary`, perhaps with a label, as in `Number.cents`.
    data_type: String,
    value: Value,
}

enum Value {
    Text(String),
    Binary(Vec<u8>),
}

impl Value {
    fn bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Binary(bytes) => bytes,
        }
    }
}

/// The attributes as a request has them, before any check but that of their number.
#[derive(Default)]
pub(super) struct GivenAttributes(Vec<(String, GivenValue)>);

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct GivenValue {
    data_type: Option<String>,
    string_value: Option<String>,
    binary_value: Option<String>,
    /// Amazon has only reserved these two, but some SDKs send them empty.
    #[serde(rename = "StringListValues")]
    _strings: Option<[IgnoredAny; 0]>,
    #[serde(rename = "BinaryListValues")]
    _binaries: Option<[IgnoredAny; 0]>,
}

fn base_type(data_type: &str) -> &str {
    data_type.split('.').next().unwrap_or_default()
}

fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let is_amazons = name.split_once('.').is_some_and(|(first, _)| {
        first.eq_ignore_ascii_case("AWS") || first.eq_ignore_ascii_case("Amazon")
    });
    name.len() <= MAX_NAME_LEN
        && !is_amazons
        && name
            .split('.')
            .all(|part| !part.is_empty() && part.bytes().all(is_allowed))
}

/// Whether this property is none of the application's.
fn is_internal(name: &str) -> bool {
    name.starts_with(OWN_PREFIX) || [DEDUP_ID, DEDUP_MARK].contains(&name)
}

impl GivenValue {
    fn checked(self, name: &str) -> Result<Attribute> {
        let wrong = |why: &str| Error::invalid(format!("the attribute \"{name:.200}\" {why}"));
        if !is_valid_name(name) {
            return Err(wrong(
                "needs a name of up to 256 characters of a-zA-Z0-9_-, in parts joined by dots, without AWS. or Amazon.",
            ));
        }
        let data_type = (self.data_type)
            .filter(|text| text.len() <= MAX_NAME_LEN && !text.contains(char::is_control))
            .unwrap_or_default();
        let is_number = |text: &str| text.parse().is_ok_and(f64::is_finite);
        let value = match (base_type(&data_type), self.string_value, self.binary_value) {
            (NUMBER, Some(text), None) if !is_number(&text) => return Err(wrong("is no number")),
            (STRING | NUMBER, Some(text), None) => {
                check_characters(&text, "an attribute")?;
                Value::Text(text)
            }
            (BINARY, None, Some(encoded)) => Value::Binary(
                STANDARD
                    .decode(encoded)
                    .map_err(|_| wrong("is not Base64"))?,
            ),
            _ => {
                return Err(wrong(
                    "needs the DataType String or Number and a StringValue, or Binary and a BinaryValue",
                ));
            }
        };
        if value.bytes().is_empty() {
            return Err(wrong("is empty: give a value, or leave it out"));
        }
        Ok(Attribute { data_type, value })
    }
}

impl Attributes {
    pub(super) fn checked(given: Option<GivenAttributes>) -> Result<Self> {
        let check =
            |(name, value): (String, GivenValue)| value.checked(&name).map(|value| (name, value));
        given
            .unwrap_or_default()
            .0
            .into_iter()
            .map(check)
            .collect::<Result<_>>()
            .map(Self)
    }

    /// Never fails, because any client can write any property.
    pub(super) fn of_properties(properties: &[Property]) -> Self {
        let types = properties.iter().find(|property| property.key == TYPES);
        let mut types: BTreeMap<String, String> = types
            .and_then(|types| serde_json::from_str(&types.value).ok())
            .unwrap_or_default();
        let mut attributes = Self::default();
        for Property { key, value } in properties {
            let decoded = key
                .strip_prefix(IN_BASE64)
                .and_then(|name| Some((name, STANDARD.decode(value).ok()?)));
            let (name, bytes) = match decoded {
                Some(decoded) => decoded,
                None if is_internal(key) => continue,
                None => (key.as_str(), value.clone().into_bytes()),
            };
            let data_type = types.remove(name).unwrap_or_default();
            let attribute = match (base_type(&data_type), String::from_utf8(bytes)) {
                (BINARY, text) => Attribute {
                    value: Value::Binary(
                        text.map_or_else(|error| error.into_bytes(), String::into_bytes),
                    ),
                    data_type,
                },
                (STRING | NUMBER, Ok(text)) => Attribute {
                    data_type,
                    value: Value::Text(text),
                },
                (_, Ok(text)) => Attribute::text(text),
                (_, Err(error)) => Attribute {
                    data_type: BINARY.to_owned(),
                    value: Value::Binary(error.into_bytes()),
                },
            };
            attributes.0.insert(name.to_owned(), attribute);
        }
        attributes
    }

    pub(super) fn into_properties(self) -> Vec<Property> {
        let mut types = BTreeMap::new();
        let mut properties = Vec::new();
        for (name, Attribute { data_type, value }) in self.0 {
            if data_type != STRING {
                types.insert(name.clone(), data_type);
            }
            let is_free = !is_reserved(&name) && !is_internal(&name);
            properties.push(match value {
                Value::Text(value) if is_free && !value.contains(char::is_control) => {
                    Property { key: name, value }
                }
                value => Property {
                    key: format!("{IN_BASE64}{name}"),
                    value: STANDARD.encode(value.bytes()),
                },
            });
        }
        if !types.is_empty() {
            properties.push(property(
                TYPES,
                serde_json::to_string(&types).expect("a map of texts is JSON"),
            ));
        }
        properties
    }

    pub(super) fn set_text(&mut self, name: &str, text: String) {
        self.0.insert(name.to_owned(), Attribute::text(text));
    }

    /// Adds a `String`, unless there is an attribute of that name.
    pub(super) fn add_text(&mut self, name: &str, text: String) {
        self.0
            .entry(name.to_owned())
            .or_insert_with(|| Attribute::text(text));
    }

    /// The value, if this `String` is the only attribute.
    pub(super) fn only_text(&self, name: &str) -> Option<&str> {
        match self
            .0
            .get(name)
            .filter(|only| self.0.len() == 1 && only.data_type == STRING)?
            .value
        {
            Value::Text(ref text) => Some(text),
            Value::Binary(_) => None,
        }
    }

    /// Keeps the attributes that a receive asks for: by name, with `All`, or by a prefix such as `order.*`.
    pub(super) fn select(&mut self, patterns: &[String]) {
        self.0.retain(|name, _| {
            patterns
                .iter()
                .any(|pattern| match pattern.strip_suffix('*') {
                    Some(prefix) => prefix == "." || name.starts_with(prefix),
                    None => pattern == "All" || pattern == name,
                })
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// What the attributes add to the size of a message.
    pub(super) fn size(&self) -> usize {
        let size = |(name, attribute): (&String, &Attribute)| {
            name.len() + attribute.data_type.len() + attribute.value.bytes().len()
        };
        self.0.iter().map(size).sum()
    }

    /// The digest that SDKs check, as Amazon's developer guide defines it. `None` without attributes.
    pub(super) fn md5(&self) -> Option<String> {
        let mut bytes = Vec::new();
        let add_with_length = |bytes: &mut Vec<u8>, part: &[u8]| {
            bytes.extend((part.len() as u32).to_be_bytes());
            bytes.extend(part);
        };
        for (name, Attribute { data_type, value }) in &self.0 {
            add_with_length(&mut bytes, name.as_bytes());
            add_with_length(&mut bytes, data_type.as_bytes());
            bytes.push(match value {
                Value::Text(_) => 1,
                Value::Binary(_) => 2,
            });
            add_with_length(&mut bytes, value.bytes());
        }
        (!self.is_empty()).then(|| md5(&bytes))
    }
}

impl Attribute {
    fn text(text: String) -> Self {
        Self {
            data_type: STRING.to_owned(),
            value: Value::Text(text),
        }
    }
}

impl Serialize for Attributes {
    fn serialize<S: Serializer>(&self, out: S) -> std::result::Result<S::Ok, S::Error> {
        self.0.serialize(out)
    }
}

impl Serialize for Attribute {
    fn serialize<S: Serializer>(&self, out: S) -> std::result::Result<S::Ok, S::Error> {
        let mut fields = out.serialize_map(Some(2))?;
        fields.serialize_entry("DataType", &self.data_type)?;
        match &self.value {
            Value::Text(text) => fields.serialize_entry("StringValue", text)?,
            Value::Binary(bytes) => {
                fields.serialize_entry("BinaryValue", &STANDARD.encode(bytes))?
            }
        }
        fields.end()
    }
}

impl<'de> Deserialize<'de> for GivenAttributes {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        from.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for GivenAttributes {
    type Value = Self;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "at most {MAX_ATTRIBUTES} attributes of a message")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> std::result::Result<Self, A::Error> {
        while let Some(attribute) = map.next_entry()? {
            if self.0.len() == MAX_ATTRIBUTES {
                return Err(de::Error::invalid_length(MAX_ATTRIBUTES + 1, &self));
            }
            self.0.push(attribute);
        }
        Ok(self)
    }
}
