//! Optional header fields of the requests about deployed (server-side) message filters. Most belong to
//! `JUDGE_MESSAGES`, with which a broker asks its filter server for a verdict, keep or drop, on each message. Older
//! peers ignore these fields.

use crate::MessageView;
use crate::message::{MAGIC_AT, body_at, body_len_at};

/// In a request: the filter stops when it has kept this many messages.
pub const MAX_KEPT: &str = "mostKept";

/// In an answer: the filter's WebAssembly module never reads a message's body, not even its length. Later requests may
/// omit the bodies.
pub const IGNORES_BODIES: &str = "ignoresBodies";

/// In a request: this is a dry run, which must neither count in the filter's stats nor pause the filter. With this
/// field, `GET_DEPLOYED_FILTERS` asks a broker for the verdict on the record in the request's body.
pub const DRY_RUN: &str = "trial";

/// In the broker's answer to a dry run: whether the filter keeps the message. Absent if the filter fails on it.
pub const KEPT: &str = "kept";

/// In the broker's answer to a dry run: why the filter fails on the message.
pub const FAILURE: &str = "failure";

/// The response code for loading, deploying or attaching a module that is still being compiled. Repeat the request.
pub const STILL_COMPILING: i32 = 31011;

/// How many modules a filter server keeps compiled, besides those in use.
pub const MAX_CACHED_MODULES: usize = 64;

/// A property of a message that was dead-lettered because a filter failed on it. The value is the message's attempt
/// count at that time. Later copies inherit the property, so a copy with a different attempt count has since been
/// delivered to a consumer.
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
