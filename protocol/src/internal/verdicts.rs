//! Additions to the requests about deployed filters, above all to code 31012, with which a broker asks for verdicts. Older peers
//! ignore these fields.

use crate::MessageView;
use crate::message::{MAGIC_AT, body_at, body_len_at};

/// In a request: the filter stops when it has kept this many messages.
pub const MOST_KEPT: &str = "mostKept";

/// In an answer: the module can learn nothing about a body, not even its length. Later requests may leave the bodies out.
pub const IGNORES_BODIES: &str = "ignoresBodies";

/// In a request: the verdict is only shown, so it must neither count nor pause the filter. With this field, code 31034 asks a broker
/// for the verdict on the record in its body.
pub const TRIAL: &str = "trial";

/// In the broker's answer to a trial: `true` or `false`, unless the filter fails on the message.
pub const KEPT: &str = "kept";

/// In the broker's answer to a trial: why the filter fails on the message.
pub const FAILURE: &str = "failure";

/// The response code for loading, deploying or attaching a module that is still being compiled. Repeat the request.
pub const STILL_COMPILING: i32 = 31011;

/// How many modules a filter server keeps compiled, besides those in use.
pub const MAX_CACHED_MODULES: usize = 64;

/// A property of a dead letter that the error policy of a filter has made. Its value is the letter's number of attempts. Later copies
/// inherit the property, so a copy with another number has been with a handler since.
pub const FILTER_FAILED_AT: &str = "FILTER_FAILED_AT_ATTEMPT";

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
