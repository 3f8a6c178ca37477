//! What a proxy adds to the requests that it makes for the gRPC SDKs of RocketMQ 5.x.

use std::net::SocketAddr;

use super::header;
use crate::Command;

/// The ext field that marks the request of a proxy.
pub const SDK_PEER: &str = "sdkPeer";
/// A heartbeat with this ext field registers nobody. The broker holds it for so many ms, and refuses it as soon as a right that it needs
/// is withdrawn.
pub const WATCH_RIGHTS: &str = "watchRightsMillis";
/// A heartbeat or a receive with this ext field creates no group, and is refused with code 26 if its group is missing.
#[doc(hidden)]
pub const EXISTING_GROUP: &str = "existingGroup";
/// Request 31040 with this ext field creates nothing. The body of its answer has the group's settings.
#[doc(hidden)]
pub const GROUP_SETTINGS: &str = "groupSettings";
/// The ext field with the broker's `maxMessageSize`, in the answer to request 31040.
#[doc(hidden)]
pub const LARGEST_BODY: &str = "maxMessageSize";
/// The id of the SDK client. With it, a broker renews the client's messages for as long as it calls through any proxy.
#[doc(hidden)]
pub const SDK_CLIENT: &str = "sdkClient";
/// Code 200053 with this ext field changes nothing. It says that the client has got the answer that began with this message.
#[doc(hidden)]
pub const SDK_PASSED_ON: &str = "sdkPassedOn";
/// A heartbeat with this ext field is of a client that has no Telemetry stream at this proxy, so that it cannot be asked anything.
#[doc(hidden)]
pub const SDK_WITHOUT_STREAM: &str = "sdkWithoutStream";

/// The address of the SDK client for which a proxy makes this request. `None`: the sender asks for itself.
pub fn sdk_peer(request: &Command) -> Option<SocketAddr> {
    request.ext.get(SDK_PEER)?.parse().ok()
}

header! {
    /// Beside the fields of each request. A proxy has no account: the broker checks what the client has signed.
    pub struct SdkCaller<'a> {
        /// The client's `ip:port`.
        peer: &'a str = b"sdkPeer",
        /// Its account.
        access_key: Option<&'a str> = b"sdkAccessKey",
        /// The value of `x-mq-date-time`, which is all that an SDK signs.
        date: Option<&'a str> = b"sdkDate",
        /// HMAC-SHA1 of that value, in hex.
        signature: Option<&'a str> = b"sdkSignature",
    }

    /// Code 31040. Without a topic and a group it only checks the account.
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

    /// The answer to code 31040.
    pub struct DescribeForSdkResponse<'a> {
        /// The topic's attribute `message.type`.
        message_type: Option<&'a str> = b"messageType",
        /// Whether the group keeps the order of message groups.
        in_order: bool = b"order" or false,
        /// How often the group gets a message.
        attempts: i32 = b"attempts" or 1,
        /// The pauses after the first attempts, in ms and separated by commas. The last one also holds for later attempts.
        pauses: Option<&'a str> = b"pauses",
    }
}
