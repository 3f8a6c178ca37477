//! The header fields (ext fields) that a proxy adds when it calls a broker on behalf of a gRPC SDK client of RocketMQ
//! 5.x.

use std::net::SocketAddr;

use super::header;
use crate::Command;

/// The ext field that marks the request of a proxy.
pub const SDK_PEER: &str = "sdkPeer";
/// Turns a heartbeat into a long poll on permissions, which registers no client. The broker holds the request for the
/// given number of ms, and refuses it as soon as a permission that it needs is revoked.
pub const WATCH_RIGHTS: &str = "watchRightsMillis";
/// A heartbeat or a receive with this ext field creates no group, and is refused with `SUBSCRIPTION_GROUP_NOT_EXIST` if
/// its group is missing.
#[doc(hidden)]
pub const EXISTING_GROUP: &str = "existingGroup";
/// Request `DESCRIBE_FOR_SDK` (31040) with this ext field creates nothing. The body of its answer has the group's
/// settings.
#[doc(hidden)]
pub const GROUP_SETTINGS: &str = "groupSettings";
/// The ext field with the broker's `maxMessageSize`, in the answer to request `DESCRIBE_FOR_SDK` (31040).
#[doc(hidden)]
pub const LARGEST_BODY: &str = "maxMessageSize";
/// The ext field with the SDK client's id. The broker keeps the client's received messages invisible for as long as the
/// client makes calls through any proxy.
#[doc(hidden)]
pub const SDK_CLIENT: &str = "sdkClient";
/// `CHANGE_MESSAGE_INVISIBLETIME` with this ext field changes no timeout. It confirms that the client has received the
/// answer that began with this message.
#[doc(hidden)]
pub const SDK_PASSED_ON: &str = "sdkPassedOn";
/// Marks the heartbeat of a client that has no Telemetry stream at this proxy, so the broker cannot send requests to
/// that client.
#[doc(hidden)]
pub const SDK_WITHOUT_STREAM: &str = "sdkWithoutStream";

/// The address of the SDK client for which a proxy makes this request. `None` if the request is not proxied.
pub fn sdk_peer(request: &Command) -> Option<SocketAddr> {
    request.ext.get(SDK_PEER)?.parse().ok()
}

header! {
    /// The client's identity, which a proxy adds to each request. A proxy has no account: the broker verifies the
    /// client's signature.
    pub struct SdkCaller<'a> {
        /// The client's `ip:port`.
        peer: &'a str = b"sdkPeer",
        /// The client's account.
        access_key: Option<&'a str> = b"sdkAccessKey",
        /// The value of `x-mq-date-time`, which is all that an SDK signs.
        date: Option<&'a str> = b"sdkDate",
        /// HMAC-SHA1 of that value, in hex.
        signature: Option<&'a str> = b"sdkSignature",
    }

    /// Request `DESCRIBE_FOR_SDK` (31040). Without a topic and a group it only checks the account.
    pub struct DescribeForSdkRequest<'a> {
        /// A topic.
        topic: Option<&'a str> = b"topic",
        /// Whether to create that topic if the broker's settings allow it.
        creates: bool = b"create" or false,
        /// A consumer group.
        consumer_group: Option<&'a str> = b"consumerGroup",
        /// `TAG` or `SQL92`.
        exp_type: Option<&'a str> = b"expType",
        /// A filter to check.
        exp: Option<&'a str> = b"exp",
    }

    /// The answer to `DESCRIBE_FOR_SDK` (31040).
    pub struct DescribeForSdkResponse<'a> {
        /// The topic's attribute `message.type`.
        message_type: Option<&'a str> = b"messageType",
        /// Whether the group keeps the order of message groups.
        in_order: bool = b"order" or false,
        /// The maximum number of delivery attempts for a message.
        attempts: i32 = b"attempts" or 1,
        /// The backoff after each of the first attempts, in ms and separated by commas. The last value also applies to
        /// later attempts.
        pauses: Option<&'a str> = b"pauses",
    }
}
