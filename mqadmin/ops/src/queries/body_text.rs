//! Formats message bodies as text or hexadecimal, and the payloads of requests and answers as JSON.

use std::borrow::Cow;

use minimq_protocol::json::{self, Flavour, ToJson};
use serde_json::Value;

use crate::output::text;

/// Maximum number of bytes of a binary body in text output. JSON output has all of them.
const MAX_BINARY_BYTES: usize = 256;

/// The message body as a string, if it is UTF-8 and has no control characters other than whitespace.
pub fn as_text(body: &[u8]) -> Option<&str> {
    std::str::from_utf8(body)
        .ok()
        .filter(|text| !text.contains(|c: char| c.is_control() && !c.is_whitespace()))
}

pub fn body_text(body: &[u8]) -> Cow<'_, str> {
    as_text(body).map_or_else(
        || {
            let ellipsis = if body.len() > MAX_BINARY_BYTES {
                "…"
            } else {
                ""
            };
            format!(
                "({}, binary) {}{ellipsis}",
                text::count(body.len(), "byte"),
                to_hex(&body[..body.len().min(MAX_BINARY_BYTES)])
            )
            .into()
        },
        Cow::Borrowed,
    )
}

pub fn to_hex(bytes: &[u8]) -> String {
    minimq_protocol::hex::encode(bytes).to_ascii_lowercase()
}

/// Converts a payload to standard JSON, as opposed to RocketMQ's Fastjson dialect. Returns `Null` on failure.
pub fn json_of(body: &impl ToJson) -> Value {
    serde_json::from_slice(&json::encode(body, Flavour::Standard)).unwrap_or_default()
}
