//! Protocol extensions that only mini-MQ's crates use. This module has no stability guarantee. The `_FIELD` constants
//! are names of ext fields, the key-value pairs in the header of a request or an answer.

pub mod attributes;
pub mod catalog;
pub mod dedup;
pub mod epoch;
pub mod fingerprint;
pub mod gateway;
pub mod health;
pub mod lag;
pub mod limits;
pub mod locate;
pub mod member_health;
pub mod on_error;
pub mod remains;
pub mod request_traits;
pub mod sql;
pub mod usage;
pub mod verdicts;

/// Marks a `DESCRIBE_FOR_SDK` request as a proxy's liveness probe. Even a refusal shows that the broker is alive.
pub const PROBE_FIELD: &str = "probe";

/// Marks a `READ_LOG` request by which a backup reports that the record at this offset is corrupt. The broker then
/// checks the record.
pub const CORRUPT_FIELD: &str = "damaged";

/// Marks a `READ_LOG` by which a backup says that its run has succeeded. The broker's metrics then show the time.
pub const BACKED_UP_FIELD: &str = "backedUp";

/// In a receive that lets a new group begin at the end: where the queues ended when the consumer started. The offsets are in the
/// order of the queue ids, with commas between them.
pub const QUEUE_ENDS_FIELD: &str = "queueEnds";

/// The prefix of the entries that count the messages which a group has lost, in a broker's runtime stats and in the
/// answer to `GET_CONSUME_STATS`. `TOPIC@GROUP` follows.
pub const LOST_MESSAGES: &str = "lostMessages.";

/// In `GET_CONSUME_STATS`: omits the topics to which the last members of an offline group no longer subscribed.
pub const WITHOUT_DROPPED_FIELD: &str = "withoutDroppedTopics";

/// In a request for the members of a group: names a topic whose subscriptions the broker is to compare. The answer then lists no
/// members, and has [`MISMATCH_FIELD`] if they differ.
pub const COMPARE_FIELD: &str = "compareTopic";

/// The answer field that holds a [`Mismatch`].
pub const MISMATCH_FIELD: &str = "mismatch";

crate::body::wire_enum! {
    /// How the subscriptions of a group's members to one topic differ.
    pub enum Mismatch {
        /// The members subscribe with different expressions.
        Filters = "filters",
        /// Some members do not subscribe to the topic.
        Topics = "topics",
    }
}

/// In a broker's heartbeat to the electing name servers: its heartbeat timeout in ms. As master, the broker may be
/// replaced after that time without a heartbeat, or soon after its connection has closed.
pub const HEARTBEAT_TIMEOUT_FIELD: &str = "allowedSilence";

/// In a broker's heartbeat to the electing name servers: the number of name servers to which it sends heartbeats.
pub const NAME_SERVER_COUNT_FIELD: &str = "nameServerCount";

/// In a broker's registration: the address that routes give for the master of its broker set, whichever member is
/// master.
pub const MASTER_ADDRESS_FIELD: &str = "masterAddress";
