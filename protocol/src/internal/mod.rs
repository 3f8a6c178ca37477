//! What only the crates of mini-MQ need. No promise covers it.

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
pub mod on_error;
pub mod remains;
pub mod request_traits;
pub mod sickness;
pub mod sql;
pub mod usage;
pub mod verdicts;

/// Marks a `DESCRIBE_FOR_SDK` by which a proxy only tests whether the broker answers. A refusal will do.
pub const PROBE_FIELD: &str = "probe";

/// Marks a `READ_LOG` by which a backup says that the record at this offset is damaged. The broker then checks it.
pub const DAMAGED_FIELD: &str = "damaged";

/// Marks a `READ_LOG` by which a backup says that its run has succeeded. The broker's metrics then show the time.
pub const BACKED_UP_FIELD: &str = "backedUp";

/// In a receive that lets a new group begin at the end: where the queues ended when the consumer started. The offsets are in the
/// order of the queue ids, with commas between them.
pub const QUEUE_ENDS_FIELD: &str = "queueEnds";

/// Begins the keys of a broker's runtime table, and the fields of answer 208, that count the messages which a group has lost. `TOPIC@GROUP` follows.
pub const LOST_MESSAGES: &str = "lostMessages.";

/// In request 208: leaves out the topics that the last members of a stopped group no longer subscribed.
pub const WITHOUT_DROPPED_FIELD: &str = "withoutDroppedTopics";

/// In a request for the members of a group: names a topic whose subscriptions the broker is to compare. The answer then lists no
/// members, and has [`MISMATCH_FIELD`] if they differ.
pub const COMPARE_FIELD: &str = "compareTopic";

/// Has a [`Mismatch`].
pub const MISMATCH_FIELD: &str = "mismatch";

crate::body::wire_enum! {
    /// How the members of a group differ about a topic.
    pub enum Mismatch {
        /// They subscribe it with different expressions.
        Filters = "filters",
        /// Some do not subscribe it.
        Topics = "topics",
    }
}

/// In a member's report: as master, it may be replaced after a silence of so many ms, or soon after its connection has closed.
pub const ALLOWED_SILENCE_FIELD: &str = "allowedSilence";

/// In a member's report: to how many name servers it reports.
pub const NAME_SERVER_COUNT_FIELD: &str = "nameServerCount";

/// In a registration: the address that routes name for the set's master, whichever member that is.
pub const MASTER_ADDRESS_FIELD: &str = "masterAddress";
