//! The macros that declare typed headers.

/// Declares header structs and implements `Header` for them. Each field is written as `field: Type = b"wireName"`,
/// optionally followed by `or VALUE`, the value to use if the field is missing.
macro_rules! header {
    ($(
        $(#[$attribute:meta])*
        pub struct $name:ident $(<$lifetime:lifetime>)? {
            $( $(#[$doc:meta])* $field:ident: $type:ty = $key:literal $(or $default:expr)? ),* $(,)?
        }
    )*) => {$(
        $(#[$attribute])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct $name $(<$lifetime>)? {
            $( $(#[$doc])* pub $field: $type, )*
        }

        $crate::header::macros::header_impl! {
            [$($lifetime)?] $name,
            decode: |ext| $crate::header::header_fields!(@decode ext, $name, $($field: $type = $key $(or $default)?,)*),
            write: |header, sink| $crate::header::header_fields!(@write header, sink, $($field = $key,)*)
        }
    )*};
}

/// Implements `Header` from a decode and a write expression. The brackets hold the struct's lifetime, if it has one.
macro_rules! header_impl {
    ([] $name:ident, decode: |$ext:ident| $decode:expr, write: |$header:ident, $sink:ident| $write:expr) => {
        impl<'a> $crate::header::Header<'a> for $name {
            fn decode($ext: &'a $crate::ExtFields) -> Result<Self, $crate::HeaderError> {
                Ok($decode)
            }

            fn write(&self, $sink: &mut impl $crate::FieldSink) {
                let $header = self;
                $write
            }
        }
    };
    (
        [$lifetime:lifetime] $name:ident,
        decode: |$ext:ident| $decode:expr,
        write: |$header:ident, $sink:ident| $write:expr
    ) => {
        impl<$lifetime> $crate::header::Header<$lifetime> for $name<$lifetime> {
            fn decode($ext: &$lifetime $crate::ExtFields) -> Result<Self, $crate::HeaderError> {
                Ok($decode)
            }

            fn write(&self, $sink: &mut impl $crate::FieldSink) {
                let $header = self;
                $write
            }
        }
    };
}

/// Generates the bodies of the `Header` methods.
///
/// - `@decode` builds the struct, and returns errors with `?`. It collects all raw values before it parses them, so
///   only the last value of a repeated field must be valid.
/// - `@absent` gives a missing field its `or` value. If there is no such value, an `Option` becomes `None`, and any
///   other type is an error.
macro_rules! header_fields {
    (@decode $ext:ident, $name:ident, $($field:ident: $type:ty = $key:literal $(or $default:expr)?,)*) => {{
        $( let mut $field = None; )*
        for (key, value) in $ext.raw() {
            match key {
                $( $key => $field = value, )*
                _ => {}
            }
        }
        $name {
            $(
                $field: match $field {
                    Some(raw) => <$type as $crate::header::FieldValue<'_>>::read(
                        const { $crate::header::macros::key_text($key) },
                        raw,
                    )?,
                    None => $crate::header::header_fields!(@absent $key, $type, $($default)?),
                },
            )*
        }
    }};
    (@absent $key:literal, $type:ty, $default:expr) => { $default };
    (@absent $key:literal, $type:ty,) => {
        <$type as $crate::header::FieldValue<'_>>::absent(const { $crate::header::macros::key_text($key) })?
    };
    (@write $header:expr, $sink:ident, $($field:ident = $key:literal,)*) => {{
        $( $crate::header::FieldValue::write(&$header.$field, $crate::header::macros::field_name!($key), $sink); )*
    }};
}

macro_rules! field_name {
    ($key:literal) => {{
        use $crate::header::macros::{joined, key_text};
        // The JSON form, `","name":"`, also closes the previous value and opens this one. The binary form has a 16-bit
        // length prefix.
        const JSON: &[u8] = &joined::<{ $key.len() + 6 }>(&[b"\",\"", $key, b"\":\""]);
        const BINARY: &[u8] = &joined::<{ $key.len() + 2 }>(&[&[0, $key.len() as u8], $key]);
        const NAME: &$crate::header::FieldName =
            &$crate::header::FieldName::new(key_text($key), JSON, BINARY);
        NAME
    }};
}

pub(crate) use {field_name, header, header_fields, header_impl};

/// Concatenates `parts` at compile time. `N` must be their total length.
pub(crate) const fn joined<const N: usize>(parts: &[&[u8]]) -> [u8; N] {
    let (mut all, mut filled, mut part) = ([0; N], 0, 0);
    while part < parts.len() {
        let mut at = 0;
        while at < parts[part].len() {
            all[filled] = parts[part][at];
            filled += 1;
            at += 1;
        }
        part += 1;
    }
    all
}

/// Converts a wire name to `&str`. Names are declared as byte strings so that they can be matched against raw keys.
pub(crate) const fn key_text(key: &'static [u8]) -> &'static str {
    assert!(key.len() < 256 && key.is_ascii(), "wire names are short");
    match std::str::from_utf8(key) {
        Ok(text) => text,
        Err(_) => panic!("wire names are ASCII"),
    }
}
