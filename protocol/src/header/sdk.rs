//! The ext fields and headers with which a proxy calls a broker on behalf of an SDK client.

use std::net::SocketAddr;

use super::header;
use crate::Command;

/// The ext field with the SDK client's `ip:port`. Its presence marks a request as proxied.
pub const SDK_PEER: &str = "sdkPeer";
/// Turns a heartbeat into a long poll that lasts for the field's value in ms, and registers no client. The broker
/// refuses the poll as soon as the client loses a permission that the heartbeat needs, so the proxy learns of the loss.
pub const WATCH_RIGHTS: &str = "watchRightsMillis";
/// A heartbeat or a receive with this ext field creates no group, and is refused with `SUBSCRIPTION_GROUP_NOT_EXIST` if
/// its group is missing. The proxy can then have the group's settings copied from another broker set.
pub const EXISTING_GROUP: &str = "existingGroup";
/// Request `DESCRIBE_FOR_SDK` (31040) with this ext field creates nothing. The body of its answer has the group's
/// settings. A broker that lacks the group sends this request to other brokers.
pub const GROUP_SETTINGS: &str = "groupSettings";
/// The ext field with the broker's `maxMessageSize`, in the answer to request `DESCRIBE_FOR_SDK` (31040).
pub const LARGEST_BODY: &str = "maxMessageSize";
/// The ext field with the SDK client's id. The broker keeps the client's received messages invisible for as long as the
/// client makes calls through any proxy.
pub const SDK_CLIENT: &str = "sdkClient";
/// A `CHANGE_MESSAGE_INVISIBLETIME` request with this ext field changes no invisible time. It confirms that a batch of
/// received messages has reached the client, and names the batch's first message. Without this confirmation, the broker
/// would deliver the batch again.
pub const SDK_PASSED_ON: &str = "sdkPassedOn";
/// Marks the heartbeat of a client that has no Telemetry stream (the gRPC stream for requests to the client) at this
/// proxy. The broker then cannot send requests to that client.
pub const SDK_WITHOUT_STREAM: &str = "sdkWithoutStream";

/// In a request that changes a queue of SQS: the canonical form of the client's HTTP request. It ties the signature to
/// the action and the body.
pub const SDK_AWS_REQUEST: &str = "sdkAwsRequest";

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
        /// The value of the gRPC header `x-mq-date-time`. An SDK signs only this value, not the request.
        date: Option<&'a str> = b"sdkDate",
        /// For a client of SQS, in place of `date`: the text to sign of Amazon's Signature Version 4.
        aws_text: Option<&'a str> = b"sdkAwsText",
        /// The signature of either, in hex.
        signature: Option<&'a str> = b"sdkSignature",
    }

    /// Request `SQS_DESCRIBE_QUEUE` (31150).
    pub struct DescribeSqsQueueRequest<'a> {
        topic: &'a str = b"topic",
        /// Whether to count the messages that the queue's group has not finished.
        counts_backlog: bool = b"backlog" or false,
        /// Whether to count the messages that are not due yet, which reads the timers of all topics.
        counts_timed: bool = b"timed" or false,
    }

    /// Request `SQS_LIST_QUEUES` (31151).
    pub struct ListSqsQueuesRequest<'a> {
        prefix: Option<&'a str> = b"prefix",
        /// The last name of the previous page.
        after: Option<&'a str> = b"after",
        max: i32 = b"max",
    }

    /// Request `GET_GROUP_BACKLOG` (31143).
    pub struct GetGroupBacklogRequest<'a> {
        consumer_group: &'a str = b"consumerGroup",
        topic: &'a str = b"topic",
    }

    /// Request `DESCRIBE_FOR_SDK` (31040), which fetches topic and group settings. Without a topic and a group it only
    /// checks the account.
    pub struct DescribeForSdkRequest<'a> {
        topic: Option<&'a str> = b"topic",
        /// Whether to create that topic if the broker's settings allow it.
        creates: bool = b"create" or false,
        /// The number of queues that a created topic gets.
        new_topic_queues: Option<i32> = b"defaultTopicQueueNums",
        consumer_group: Option<&'a str> = b"consumerGroup",
        /// The type of the filter expression: `TAG` or `SQL92`.
        exp_type: Option<&'a str> = b"expType",
        /// A filter expression to validate.
        exp: Option<&'a str> = b"exp",
    }

    /// The answer to `DESCRIBE_FOR_SDK` (31040).
    pub struct DescribeForSdkResponse<'a> {
        /// The topic's attribute `message.type`.
        message_type: Option<&'a str> = b"messageType",
        /// Whether the consumer group is FIFO.
        in_order: bool = b"order" or false,
        /// The maximum number of delivery attempts for a message.
        attempts: i32 = b"attempts" or 1,
        /// The backoff after attempt 1, 2 and so on, in ms and separated by commas. The last value also applies to all
        /// later attempts.
        pauses: Option<&'a str> = b"pauses",
    }
}

/// Marks a `DESCRIBE_FOR_SDK` request that a proxy sends only to test whether the broker is alive. Any answer, even an
/// error, counts as alive.
pub const PROBE_FIELD: &str = "probe";

/// In the answer to `DESCRIBE_FOR_SDK`: the bytes up to which the client may enlarge the topic's batches of its own
/// accord. It is missing if a quota limits the rate of the client's sends. A broker that sets it also reads
/// `BORN_TIMES_FIELD`.
pub const LARGE_BATCH_FIELD: &str = "largeBatchBytes";
