//! Headers for filter servers, which run consumers' message filters next to a broker (`RequestCode` of RocketMQ 4.9.8).
//! Pulls from a filter server use [`super::PullMessageRequest`].

use super::header;

/// An ext field of mini-MQ in a pull from a filter server: only a filter that was uploaded on the same connection may serve it.
#[doc(hidden)]
pub const OWN_FILTER: &str = "ownFilter";

header! {
    /// Request `REGISTER_FILTER_SERVER` (301), from a filter server to its broker.
    pub struct RegisterFilterServerRequest<'a> {
        /// The `ip:port` at which consumers reach the filter server.
        filter_server_addr: &'a str = b"filterServerAddr",
    }

    /// Answer to `REGISTER_FILTER_SERVER` (301).
    pub struct RegisterFilterServerResponse<'a> {
        /// The broker's name.
        broker_name: &'a str = b"brokerName",
        /// Its id; 0: master.
        broker_id: i64 = b"brokerId",
    }

    /// Request `REGISTER_MESSAGE_FILTER_CLASS` (302); the body is the filter.
    pub struct RegisterMessageFilterClassRequest<'a> {
        /// Consumer group.
        consumer_group: &'a str = b"consumerGroup",
        /// Topic.
        topic: &'a str = b"topic",
        /// Name of the filter.
        class_name: &'a str = b"className",
        /// CRC-32 of the body, top bit cleared; 0: not given.
        class_crc: i32 = b"classCRC",
    }
}
