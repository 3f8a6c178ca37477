//! Headers for filter servers. A consumer uploads its filter, and then pulls from the filter server with an ordinary
//! [`super::PullMessageRequest`].

use super::header;

/// A header field that mini-MQ adds to pull requests. If it is "true", the filter server must use the filter that was
/// uploaded on the same connection. Broadcast consumers set it, because members of one group may have different
/// filters.
pub const OWN_FILTER: &str = "ownFilter";

header! {
    /// Request `REGISTER_FILTER_SERVER` (301), from a filter server to its broker.
    pub struct RegisterFilterServerRequest<'a> {
        /// The `ip:port` at which consumers reach the filter server.
        filter_server_addr: &'a str = b"filterServerAddr",
    }

    /// Answer to `REGISTER_FILTER_SERVER` (301).
    pub struct RegisterFilterServerResponse<'a> {
        broker_name: &'a str = b"brokerName",
        /// The broker's id. 0 is the master.
        broker_id: i64 = b"brokerId",
    }

    /// Request `REGISTER_MESSAGE_FILTER_CLASS` (302), with which a consumer uploads a filter's code as the body.
    pub struct RegisterMessageFilterClassRequest<'a> {
        consumer_group: &'a str = b"consumerGroup",
        topic: &'a str = b"topic",
        /// Name of the filter.
        class_name: &'a str = b"className",
        /// The CRC-32 of the body with the top bit cleared, or 0 if the sender gives no checksum.
        class_crc: i32 = b"classCRC",
    }
}
