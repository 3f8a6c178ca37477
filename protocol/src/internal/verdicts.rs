//! Optional fields of code 31012, with which a broker asks for the verdicts of a deployed filter. Older peers ignore them.

use crate::MessageView;
use crate::message::{MAGIC_AT, body_at, body_len_at};

/// In a request: the filter stops when it has kept this many messages.
pub const MOST_KEPT: &str = "mostKept";

/// In an answer: the module can learn nothing about a body, not even its length. Later requests may leave the bodies out.
pub const IGNORES_BODIES: &str = "ignoresBodies";

/// Appends the record of a message, with an empty body.
pub fn append_without_body(message: &MessageView, out: &mut Vec<u8>) {
    let raw = message.raw();
    let body_len = message.body().len();
    let size = (raw.len() - body_len) as u32;
    out.extend_from_slice(&size.to_be_bytes());
    out.extend_from_slice(&raw[MAGIC_AT..body_len_at(message.sys_flag())]);
    out.extend_from_slice(&0_u32.to_be_bytes());
    out.extend_from_slice(&raw[body_at(message.sys_flag()) + body_len..]);
}
