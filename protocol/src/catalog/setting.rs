//! The format of keys and values in the catalog. A value is JSON text (`Opaque`) that omits default fields, so equal
//! settings have equal bytes.

use std::collections::BTreeMap;

use super::map::Opaque;
use crate::body::wire_enum;
use crate::json::{self, BodyError, Flavour, FromValue, ToJson, Value, Writer};

wire_enum! {
    /// What an entry is about.
    #[derive(PartialOrd, Ord)]
    pub enum Kind {
        Set = "set",
        /// A tombstone.
        Mark = "mark",
        /// The catalog revision up to which old tombstones have been removed. A single entry, with an empty name.
        DroppedMarks = "droppedMarks",
        Topic = "topic",
        Group = "group",
        /// A user, with password and policies.
        User = "user",
        /// The count of user deletions. A single entry, with an empty name.
        UserDeletions = "userDeletions",
        /// The accounts with which the brokers of a set sign their own requests.
        Signers = "signers",
        /// The quotas of an account.
        AccountQuota = "quota",
        /// A version of a deployed filter.
        Filter = "filter",
        Attachment = "attachment",
        /// A configuration key of all brokers.
        BrokerKey = "key",
        /// Fences the cluster. A single entry, with an empty name.
        Fence = "fence",
    }
}

impl Kind {
    pub fn key(self, name: &str) -> String {
        [self.as_str(), "/", name].concat()
    }

    /// The kind and the name in a key. `None` for a kind that only a later release knows.
    pub fn split(key: &str) -> Option<(Self, &str)> {
        let (kind, name) = key.split_once('/')?;
        Some((Self::from_name(kind)?, name))
    }
}

pub trait Setting: FromValue + ToJson {
    const KIND: Kind;

    /// Reads a value.
    ///
    /// # Errors
    /// The value is malformed.
    fn decode(value: &Opaque) -> Result<Self, BodyError> {
        json::decode(value.0.as_bytes())
    }

    fn encode(&self) -> Opaque {
        to_json_text(self)
    }
}

fn to_json_text(value: &(impl ToJson + ?Sized)) -> Opaque {
    Opaque(String::from_utf8_lossy(&json::encode(value, Flavour::Standard)).into_owned())
}

/// The fields of a JSON object, each as unparsed JSON text. Preserves fields that this release does not know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawFields(pub(super) BTreeMap<String, Opaque>);

impl RawFields {
    /// The members of `object` whose names are not in `known`.
    pub(super) fn except(object: &Value<'_>, known: &[&str]) -> Result<Self, BodyError> {
        let others = object.members()?.iter().filter_map(|(name, value)| {
            let name = name.as_text().filter(|name| !known.contains(name))?;
            Some((name.to_owned(), to_json_text(value)))
        });
        Ok(Self(others.collect()))
    }

    pub(super) fn of(body: &impl ToJson) -> Self {
        let text = to_json_text(body);
        let fields = json::read(&text.0)
            .ok()
            .and_then(|object| Self::except(&object, &[]).ok());
        fields.unwrap_or_default()
    }

    pub(super) fn set(&mut self, name: &str, value: &impl ToJson) {
        self.0.insert(name.to_owned(), to_json_text(value));
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

impl ToJson for RawFields {
    fn write(&self, writer: &mut Writer) {
        struct Raw<'a>(&'a str);

        impl ToJson for Raw<'_> {
            fn write(&self, writer: &mut Writer) {
                writer.raw(self.0);
            }
        }

        let mut object = writer.object();
        for (name, value) in &self.0 {
            object.entry(name, &Raw(&value.0));
        }
        object.end();
    }
}

/// Declares a struct and its JSON encoding, which omits fields that have their type's default value.
///
/// `pub struct Name: Kind { .. }` declares the value of entries of that kind, and implements `Setting`. Without
/// `: Kind`, it declares a struct to be nested in such a value.
macro_rules! setting {
    (
        $(#[$attribute:meta])*
        pub struct $name:ident $(: $kind:ident)? {
            $( $(#[$field_attribute:meta])* $field:ident: $type:ty = $json:literal; )*
        }
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $name {
            $( $(#[$field_attribute])* pub $field: $type, )*
            /// The fields that are not declared, such as those of a later release. They are preserved when the entry is
            /// rewritten.
            pub other: $crate::catalog::setting::RawFields,
        }

        impl $crate::json::FromValue for $name {
            fn from_value(value: &$crate::json::Value<'_>) -> Result<Option<Self>, $crate::json::BodyError> {
                if value.is_absent() {
                    return Ok(None);
                }
                let members = value.members()?;
                Ok(Some(Self {
                    $( $field: members.field(&[$json], Default::default)?, )*
                    other: $crate::catalog::setting::RawFields::except(value, &[$($json),*])?,
                }))
            }
        }

        impl $crate::json::ToJson for $name {
            fn write(&self, writer: &mut $crate::json::Writer) {
                let mut fields = self.other.clone();
                $(
                    if self.$field != <$type>::default() {
                        fields.set($json, &self.$field);
                    }
                )*
                $crate::json::ToJson::write(&fields, writer);
            }
        }

        $(
            impl $crate::catalog::setting::Setting for $name {
                const KIND: $crate::catalog::setting::Kind = $crate::catalog::setting::Kind::$kind;
            }
        )?
    };
}

pub(super) use setting;
