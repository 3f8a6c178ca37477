//! Protocol constants for deployed filters. With the request `JUDGE_MESSAGES`, a broker sends records to a filter
//! server and gets a verdict, keep or drop, for each.
//!
//! The header fields named below are optional, and older peers ignore them.

use crate::MessageView;
use crate::message::{MAGIC_AT, body_at, body_len_at};

/// Request field: the filter stops when it has kept this many messages.
pub const MAX_KEPT: &str = "mostKept";

/// Answer field: the filter never reads a message's body, not even its length. Later requests may omit the bodies.
pub const IGNORES_BODIES: &str = "ignoresBodies";

/// Request field: this is a dry run, which must change neither the filter's stats nor its backoff after failures.
///
/// Tools set it in `GET_DEPLOYED_FILTERS`, with a group, a topic, and a record as the body. The broker then returns the
/// verdict of that attachment on the record, instead of listing its filters.
pub const DRY_RUN: &str = "trial";

/// Field of the broker's answer to a dry run: whether the filter keeps the message. Absent if the filter fails.
pub const KEPT: &str = "kept";

/// Field of the broker's answer to a dry run: why the filter failed on the message.
pub const FAILURE: &str = "failure";

/// The response code for loading, deploying or attaching a module that is still being compiled. Repeat the request.
pub const STILL_COMPILING: i32 = 31011;

/// How many modules a filter server keeps compiled, besides those in use.
pub const MAX_CACHED_MODULES: usize = 64;

/// A message property, set when the message becomes a dead letter because a filter failed on it. The value is the
/// message's attempt count at that time.
///
/// Later copies of the message inherit the property. So the filter caused a copy's latest failure only if the value
/// equals the copy's attempt count. Otherwise the message has since been delivered to a consumer.
pub const FILTER_FAILED_AT: &str = "FILTER_FAILED_AT_ATTEMPT";

/// Appends a message's commit log record to `out` with the body removed, for filters that ignore bodies.
pub fn append_without_body(message: &MessageView, out: &mut Vec<u8>) {
    let raw = message.raw();
    let body_len = message.body().len();
    let size_without_body = (raw.len() - body_len) as u32;
    out.extend_from_slice(&size_without_body.to_be_bytes());
    out.extend_from_slice(&raw[MAGIC_AT..body_len_at(message.sys_flag())]);
    let empty_body_len = 0_u32;
    out.extend_from_slice(&empty_body_len.to_be_bytes());
    out.extend_from_slice(&raw[body_at(message.sys_flag()) + body_len..]);
}
