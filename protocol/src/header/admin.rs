//! Headers of administrative requests to a broker (`RequestCode` of RocketMQ 4.9.8), except access control.
//! Administrative requests that are not listed have no header fields.

use super::header;

header! {
    /// Request `UPDATE_AND_CREATE_TOPIC` (17).
    pub struct CreateTopicRequest<'a> {
        topic: &'a str = b"topic",
        /// Not used.
        default_topic: &'a str = b"defaultTopic",
        read_queue_nums: i32 = b"readQueueNums",
        write_queue_nums: i32 = b"writeQueueNums",
        /// Permission bits: 4 = read, 2 = write, 1 = may serve as a template for new topics.
        perm: i32 = b"perm",
        /// `SINGLE_TAG` or `MULTI_TAG`.
        topic_filter_type: &'a str = b"topicFilterType",
        /// Flags of unit mode: 1 = unit topic, 2 = has unit subscriptions.
        topic_sys_flag: Option<i32> = b"topicSysFlag",
        order: bool = b"order" or false,
        /// Changes to the topic's attributes, joined by `,`: `+key=value` sets one, and `-key` removes one (5.x).
        attributes: Option<&'a str> = b"attributes",
    }

    /// Answer to `GET_BROKER_CONFIG` (26); the body is the settings.
    pub struct GetBrokerConfigResponse<'a> {
        /// The version of the settings: RocketMQ's `DataVersion` as JSON.
        version: &'a str = b"version",
    }

    /// Request `GET_TOPIC_STATS_INFO` (202).
    pub struct GetTopicStatsInfoRequest<'a> {
        topic: &'a str = b"topic",
    }

    /// Request `GET_CONSUMER_CONNECTION_LIST` (203).
    pub struct GetConsumerConnectionListRequest<'a> {
        consumer_group: &'a str = b"consumerGroup",
    }

    /// Request `GET_PRODUCER_CONNECTION_LIST` (204).
    pub struct GetProducerConnectionListRequest<'a> {
        producer_group: &'a str = b"producerGroup",
    }

    /// Request `DELETE_SUBSCRIPTIONGROUP` (207).
    pub struct DeleteSubscriptionGroupRequest<'a> {
        group_name: &'a str = b"groupName",
        /// Whether to delete the group's offsets too.
        remove_offset: bool = b"removeOffset" or false,
        /// The same as `remove_offset`, under the name that 5.x uses.
        clean_offset: Option<bool> = b"cleanOffset",
    }

    /// Request `GET_CONSUME_STATS` (208).
    pub struct GetConsumeStatsRequest<'a> {
        consumer_group: &'a str = b"consumerGroup",
        /// Only this topic.
        topic: Option<&'a str> = b"topic",
        /// Only these topics, joined by `;` (5.x).
        topic_list: Option<&'a str> = b"topicList",
    }

    /// Request `DELETE_TOPIC_IN_BROKER` (215).
    pub struct DeleteTopicRequest<'a> {
        topic: &'a str = b"topic",
    }

    /// Resets a group's offsets. Sent to the broker (222), and by the broker to the group's clients (220).
    pub struct ResetOffsetRequest<'a> {
        topic: &'a str = b"topic",
        group: &'a str = b"group",
        /// The time to reset to, in ms since 1970, or −1 for the end of the queues.
        timestamp: i64 = b"timestamp",
        /// Whether offsets may move forward.
        is_force: bool = b"isForce" or false,
        /// Only this queue; −1: all (5.x).
        queue_id: Option<i32> = b"queueId",
        /// The offset instead of a time (5.x).
        offset: Option<i64> = b"offset",
    }

    /// Queries the offsets that a group's clients hold. Sent to the broker (223), and by the broker to the clients
    /// (221).
    pub struct GetConsumerStatusRequest<'a> {
        topic: &'a str = b"topic",
        group: &'a str = b"group",
        /// Despite the name, the id of the one client to ask. If empty or absent, all clients are asked.
        client_addr: Option<&'a str> = b"clientAddr",
    }

    /// Request `QUERY_TOPIC_CONSUME_BY_WHO` (300).
    pub struct QueryTopicConsumeByWhoRequest<'a> {
        topic: &'a str = b"topic",
    }

    /// Request `QUERY_CONSUME_TIME_SPAN` (303).
    pub struct QueryConsumeTimeSpanRequest<'a> {
        topic: &'a str = b"topic",
        group: &'a str = b"group",
    }

    /// Request `GET_CONSUMER_RUNNING_INFO` (307), to the broker and relayed to the client.
    pub struct GetConsumerRunningInfoRequest<'a> {
        consumer_group: &'a str = b"consumerGroup",
        client_id: &'a str = b"clientId",
        /// Whether the client adds its thread stacks.
        jstack_enable: bool = b"jstackEnable" or false,
    }

    /// Request `QUERY_CORRECTION_OFFSET` (308): asks for the lowest consumer offset in each queue, among the topic's
    /// groups.
    pub struct QueryCorrectionOffsetRequest<'a> {
        /// Groups to leave out, joined by `,`.
        filter_groups: Option<&'a str> = b"filterGroups",
        /// For a queue in which this group is behind the lowest offset found, the answer has `i64::MAX` instead.
        compare_group: &'a str = b"compareGroup",
        topic: &'a str = b"topic",
    }

    /// Request `CONSUME_MESSAGE_DIRECTLY` (309), to the broker and, with the message as body, relayed to the client.
    pub struct ConsumeMessageDirectlyResultRequest<'a> {
        consumer_group: &'a str = b"consumerGroup",
        client_id: Option<&'a str> = b"clientId",
        /// The message's offset id.
        msg_id: Option<&'a str> = b"msgId",
        /// Set by the relaying broker.
        broker_name: Option<&'a str> = b"brokerName",
    }

    /// Request `CLONE_GROUP_OFFSET` (314).
    pub struct CloneGroupOffsetRequest<'a> {
        src_group: &'a str = b"srcGroup",
        dest_group: &'a str = b"destGroup",
        /// Only this topic.
        topic: Option<&'a str> = b"topic",
        /// Whether to also copy the offsets in topics to which the source group's members do not subscribe.
        offline: bool = b"offline" or false,
    }

    /// Request `VIEW_BROKER_STATS_DATA` (315).
    pub struct ViewBrokerStatsDataRequest<'a> {
        /// Statistics kind, e.g. `TOPIC_PUT_NUMS`.
        stats_name: &'a str = b"statsName",
        /// Item, e.g. a topic.
        stats_key: &'a str = b"statsKey",
    }

    /// Request `GET_BROKER_CONSUME_STATS` (317).
    pub struct GetConsumeStatsInBroker {
        /// Whether to report only ordered topics.
        is_order: bool = b"isOrder" or false,
    }

    /// Request `QUERY_CONSUME_QUEUE` (321).
    pub struct QueryConsumeQueueRequest<'a> {
        topic: Option<&'a str> = b"topic",
        queue_id: i32 = b"queueId" or 0,
        /// The queue offset of the first entry to return.
        index: i64 = b"index" or 0,
        /// The number of entries to return.
        count: i32 = b"count" or 0,
        /// The group whose filter is evaluated on the entries.
        consumer_group: Option<&'a str> = b"consumerGroup",
    }

    /// Request `GET_TOPIC_CONFIG` (351).
    pub struct GetTopicConfigRequest<'a> {
        topic: &'a str = b"topic",
    }

    /// Request `GET_SUBSCRIPTIONGROUP_CONFIG` (352).
    pub struct GetSubscriptionGroupConfigRequest<'a> {
        group: &'a str = b"group",
    }
}

/// In a broker's runtime table: the time of its clock, in ms since 1970.
pub const CLOCK_STAT: &str = "clockMillis";

/// The prefix of the keys `lostMessages.TOPIC@GROUP`, which count the messages that were removed before the group
/// consumed them. They appear in a broker's runtime table and in the answer to `GET_CONSUME_STATS`.
pub const LOST_MESSAGES: &str = "lostMessages.";

/// In `GET_CONSUME_STATS` for an offline group: asks to omit the topics in which the group still has offsets, but to
/// which its most recent members did not subscribe.
pub const WITHOUT_DROPPED_FIELD: &str = "withoutDroppedTopics";
