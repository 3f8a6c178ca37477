//! The body of a message as text.

use std::borrow::Cow;

use minimq_protocol::json::{self, Flavour, ToJson};
use serde_json::Value;

use crate::output::text;

/// Most bytes of a binary body in a text. JSON has all of them.
const BYTES_SHOWN: usize = 256;

/// The body, if it is text that can be shown.
pub(crate) fn as_text(body: &[u8]) -> Option<&str> {
    std::str::from_utf8(body)
        .ok()
        .filter(|text| !text.contains(|c: char| c.is_control() && !c.is_whitespace()))
}

/// A body for people: its text, or the start of its bytes in hexadecimal.
pub(crate) fn body_text(body: &[u8]) -> Cow<'_, str> {
    as_text(body).map_or_else(
        || {
            let more = if body.len() > BYTES_SHOWN { "…" } else { "" };
            format!(
                "({}, binary) {}{more}",
                text::count(body.len(), "byte"),
                to_hex(&body[..body.len().min(BYTES_SHOWN)])
            )
            .into()
        },
        Cow::Borrowed,
    )
}

pub(crate) fn to_hex(bytes: &[u8]) -> String {
    minimq_protocol::hex::encode(bytes).to_ascii_lowercase()
}

/// A body of the protocol as standard JSON.
pub(crate) fn json_of(body: &impl ToJson) -> Value {
    serde_json::from_slice(&json::encode(body, Flavour::Standard)).unwrap_or_default()
}
