//! JSON answers with the progress of consumer groups, the offset ranges of queues, and broker statistics. The types
//! have RocketMQ's names.

use super::{MessageQueue, body};
use std::collections::BTreeMap;

body! {
    /// The end of a queue and a group's offset in it.
    #[derive(Copy, Eq)]
    pub struct OffsetWrapper: Fastjson {
        /// End of the queue at the broker.
        broker_offset: i64 = "brokerOffset";
        /// The group's offset.
        consumer_offset: i64 = "consumerOffset";
        /// Store time of the last consumed message, ms; 0 if unknown.
        last_timestamp: i64 = "lastTimestamp";
    }
}

body! {
    /// Answer to GET_CONSUME_STATS (208).
    pub struct ConsumeStats: Fastjson, large {
        /// Messages consumed per second.
        consume_tps: f64 = "consumeTps";
        /// Queue → offsets.
        offset_table: BTreeMap<MessageQueue, OffsetWrapper> = "offsetTable";
    }
}

body! {
    /// The end of a queue and a group's offset in it, with the additional fields that tools of RocketMQ 5.x read.
    #[derive(Copy, Eq)]
    pub struct QueueProgress: Fastjson {
        /// End of the queue at the broker.
        broker_offset: i64 = "brokerOffset";
        /// The group's offset.
        consumer_offset: i64 = "consumerOffset";
        /// Store time of the last consumed message, ms; 0 if unknown.
        last_timestamp: i64 = "lastTimestamp";
        /// Where the group's next pull begins.
        pull_offset: i64 = "pullOffset";
    }
}

body! {
    /// [`ConsumeStats`] as brokers of RocketMQ 5.x send it. Tools of 4.x ignore the additional fields.
    pub struct ConsumeProgress: Fastjson, large {
        /// Messages consumed per second.
        consume_tps: f64 = "consumeTps";
        /// Queue → offsets.
        offset_table: BTreeMap<MessageQueue, QueueProgress> = "offsetTable";
    }
}

body! {
    /// Answer to GET_BROKER_CONSUME_STATS (317).
    pub struct ConsumeStatsList: Fastjson, large {
        /// Address of the broker.
        broker_addr: Option<String> = "brokerAddr";
        /// One map for each group: its name → its progress in each topic.
        consume_stats_list: Vec<BTreeMap<String, Vec<ConsumeStats>>> = "consumeStatsList";
        /// The total lag of all groups, in messages.
        total_diff: i64 = "totalDiff";
    }
}

body! {
    /// The minimum and maximum offset of a queue.
    #[derive(Copy, Eq)]
    pub struct TopicOffset: Fastjson {
        /// Store time of the last message, ms; 0 if there is none.
        last_update_timestamp: i64 = "lastUpdateTimestamp";
        /// Next offset to be written.
        max_offset: i64 = "maxOffset";
        /// First offset.
        min_offset: i64 = "minOffset";
    }
}

body! {
    /// Answer to GET_TOPIC_STATS_INFO (202).
    #[derive(Eq)]
    pub struct TopicStatsTable: Fastjson, large {
        /// Queue → its minimum and maximum offset.
        offset_table: BTreeMap<MessageQueue, TopicOffset> = "offsetTable";
    }
}

body! {
    /// Times of a queue in the answer to `QUERY_CONSUME_TIME_SPAN` (303), ms since 1970. Java also sends them as texts
    /// (`yyyy-MM-dd#HH:mm:ss:SSS`, in the sender's time zone), but readers do not use these.
    #[derive(Eq)]
    pub struct QueueTimeSpan: Fastjson {
        /// Store time of the last consumed message.
        consume_time_stamp: i64 = "consumeTimeStamp";
        /// The same as text.
        consume_time_stamp_str: Option<String> = "consumeTimeStampStr";
        /// How far consumption lags behind, ms.
        delay_time: i64 = "delayTime";
        /// Store time of the last message.
        max_time_stamp: i64 = "maxTimeStamp";
        /// The same as text.
        max_time_stamp_str: Option<String> = "maxTimeStampStr";
        /// The queue.
        message_queue: MessageQueue = "messageQueue";
        /// Store time of the first message.
        min_time_stamp: i64 = "minTimeStamp";
        /// The same as text.
        min_time_stamp_str: Option<String> = "minTimeStampStr";
    }
}

body! {
    /// Answer to QUERY_CONSUME_TIME_SPAN (303).
    #[derive(Eq)]
    pub struct QueryConsumeTimeSpanBody: Fastjson, large {
        /// One entry for each queue.
        consume_time_span_set: Vec<QueueTimeSpan> = "consumeTimeSpanSet";
    }
}

body! {
    /// Answer to QUERY_CORRECTION_OFFSET (308).
    #[derive(Eq)]
    pub struct QueryCorrectionOffsetBody: Standard {
        /// Queue id → the lowest offset of any group in that queue.
        correction_offsets: BTreeMap<i32, i64> = "correctionOffsets";
    }
}

body! {
    /// Statistics over one period.
    #[derive(Copy)]
    pub struct BrokerStatsItem: Fastjson {
        /// `sum` divided by the number of events that added to it.
        avgpt: f64 = "avgpt";
        /// Sum over the period.
        sum: i64 = "sum";
        /// Average per second.
        tps: f64 = "tps";
    }
}

body! {
    /// Answer to VIEW_BROKER_STATS_DATA (315).
    #[derive(Copy)]
    pub struct BrokerStatsData: Fastjson {
        /// The last day.
        stats_day: BrokerStatsItem = "statsDay";
        /// The last hour.
        stats_hour: BrokerStatsItem = "statsHour";
        /// The last minute.
        stats_minute: BrokerStatsItem = "statsMinute";
    }
}

body! {
    /// Which groups have consumed a message. RocketMQ declares this body, but no request uses it.
    #[derive(Eq)]
    pub struct ConsumeByWho: Fastjson {
        /// Groups that have consumed it.
        consumed_group: Vec<String> = "consumedGroup";
        /// Groups that have not consumed it.
        not_consumed_group: Vec<String> = "notConsumedGroup";
        /// Queue offset of the message.
        offset: i64 = "offset";
        /// Its queue.
        queue_id: i32 = "queueId";
        /// Its topic.
        topic: Option<String> = "topic";
    }
}
