//! The JSON request and answer of COUNT_REMAINS. Before a broker set or some of its queues are removed, a tool counts
//! the *remains*: the messages there that are still needed, and would be lost.

use std::collections::BTreeMap;

use crate::body::{body, wire_enum};

body! {
    /// Body of COUNT_REMAINS (31125).
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct RemainsQuery: Standard, large {
        /// Topic → the lowest queue id to count. `None` counts everything at the broker set.
        first_queues: Option<BTreeMap<String, i32>> = "firstQueues";
        /// Counts only the groups' lag and in-flight messages, which is cheap.
        only_lag: bool = "onlyLag";
        /// Also counts queues that were removed from their topic's configuration but are still stored.
        with_removed_queues: bool = "withRemovedQueues";
    }
}

wire_enum! {
    /// Why a message is still needed.
    #[derive(Default, PartialOrd, Ord)]
    pub enum RemainsKind {
        /// A group has not consumed the message, or its topic has no group yet.
        #[default]
        Lag = "lag",
        /// Consumption has failed, and the message awaits a retry.
        Retries = "retries",
        /// The message was received, but is not acknowledged.
        InFlight = "in-flight",
        /// The message is delayed by a delay level.
        Delays = "delays",
        /// The message is scheduled for a later time.
        Timers = "timers",
        /// The message's transaction is open.
        Transactions = "transactions",
        /// An unhandled dead letter, or a transaction that the broker has abandoned.
        DeadLetters = "dead-letters",
        /// The message's topic is kept in the archive, and its retention time has not expired.
        Archived = "archived",
    }
}

body! {
    /// The remaining messages of one kind, topic and group.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct RemainingMessages: Standard {
        /// The number of messages. Positive unless `is_count_unknown` is set.
        count: i64 = "count";
        /// When the last of the messages is due, or expires.
        ends_ms: Option<i64> = "endsMillis";
        /// The group that needs the messages.
        group: Option<String> = "group";
        /// Whether a connected member of that group reads the topic.
        has_members: bool = "hasMembers";
        /// Whether `count` may lack messages that the answering broker does not know: those in the archive, or in an
        /// earlier store of the broker set.
        is_count_unknown: bool = "isCountUnknown";
        kind: RemainsKind = "kind";
        /// The topic. `None` if the broker has counted waiting messages without reading their records, or if the entry
        /// stands for unknown messages in the archive.
        topic: Option<String> = "topic";
    }
}

body! {
    /// Answer to COUNT_REMAINS.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Remains: Standard, large {
        /// The counted topics that a running consumer group reads in broadcast mode.
        broadcast_topics: Vec<String> = "broadcastTopics";
        /// The counts. Empty if no message is still needed.
        items: Vec<RemainingMessages> = "items";
    }
}
