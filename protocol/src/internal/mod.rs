//! Protocol extensions that only mini-MQ's crates use, with no stability guarantee.
//!
//! Constants whose names end in `_FIELD` name ext fields.

pub mod attributes;
pub mod catalog;
pub mod clients;
pub mod dedup;
pub mod epoch;
pub mod fingerprint;
pub mod gateway;
pub mod health;
pub mod lag;
pub mod limits;
pub mod locate;
pub mod member_health;
pub mod message_group;
pub mod on_error;
pub mod remains;
pub mod request_traits;
pub mod sql;
pub mod standby;
pub mod usage;
pub mod verdicts;

/// Signs `date` as a gRPC SDK does.
pub fn sign_date(secret: &str, date: &str) -> String {
    crate::acl_signature::SigningKey::new(secret).sign_date(date)
}

/// Parses a length of time such as `90s` or `1h30m`. A day has 24 hours.
pub fn parse_duration(text: &str) -> Result<std::time::Duration, String> {
    let span = text.trim().parse::<jiff::Span>().ok();
    let days = jiff::SpanRelativeTo::days_are_24_hours();
    let signed = span.and_then(|span| span.to_duration(days).ok());
    signed
        .and_then(|signed| signed.try_into().ok())
        .ok_or_else(|| format!("\"{text}\" is not a length of time: use 500ms, 90s, 1h30m or 300d"))
}

/// The items of a list of addresses that a user has written, which `;` or `,` separates.
pub fn address_list(text: &str) -> impl Iterator<Item = &str> {
    let items = text.split([';', ',']).map(str::trim);
    items.filter(|item| !item.is_empty())
}

/// The permission of an ordinary topic.
pub const READ_WRITE: i32 = crate::perm::READ | crate::perm::WRITE;

/// The broker id of a master in routes. All other ids belong to slaves.
pub const MASTER_ID: i64 = 0;

/// Marks a `DESCRIBE_FOR_SDK` request that a proxy sends only to test whether the broker is alive. Any answer, even an
/// error, counts as alive.
pub const PROBE_FIELD: &str = "probe";

/// In the answer to `DESCRIBE_FOR_SDK`: the bytes up to which the client may enlarge the topic's batches of its own
/// accord. It is missing if a quota limits the rate of the client's sends. A broker that sets it also reads
/// [`BORN_TIMES_FIELD`].
pub const LARGE_BATCH_FIELD: &str = "largeBatchBytes";

/// In a batch send: the born time of each message in ms, comma-separated. Without it, all have that of the header.
pub const BORN_TIMES_FIELD: &str = "bornTimes";

/// In a `READ_LOG` request: the backup tool reports that the record at the requested offset is damaged. The broker then
/// checks that record.
pub const DAMAGED_FIELD: &str = "damaged";

/// In the answer to `BEGIN_BACKUP`: the last part of the returned log range is not confirmed, so a failover may remove
/// it.
pub const UNCONFIRMED_FIELD: &str = "unconfirmed";

/// In a `READ_LOG` request: reports that a backup has succeeded. The broker exports the time of this report as a
/// metric.
pub const BACKED_UP_FIELD: &str = "backedUp";

/// In a POP request: the maximum offset of each queue when the consumer started, comma-separated in the order of the
/// queue ids. A new group that consumes only new messages starts at these offsets.
pub const QUEUE_ENDS_FIELD: &str = "queueEnds";

/// In a POP request: a new group starts at the first message that was stored at or after this time, in ms since 1970.
pub const START_TIME_FIELD: &str = "startTime";

/// In a POP request or in `QUERY_CONSUMER_OFFSET`: a new group starts at the end even if the topic is young. Without
/// this field, RocketMQ's rule gives the group all messages of a topic that is still wholly in memory.
pub const STRICT_END_FIELD: &str = "strictEnd";

/// In `QUERY_CONSUMER_OFFSET`: if the group has no offset, the consumer will read the topic from its beginning.
pub const FROM_BEGINNING_FIELD: &str = "fromBeginning";

/// In a broker's runtime table: the time of its clock, in ms since 1970.
pub const CLOCK_STAT: &str = "clockMillis";

/// The prefix of the keys `lostMessages.TOPIC@GROUP`, which count the messages that were removed before the group
/// consumed them. They appear in a broker's runtime table and in the answer to `GET_CONSUME_STATS`.
pub const LOST_MESSAGES: &str = "lostMessages.";

/// In `GET_CONSUME_STATS` for an offline group: asks to omit the topics in which the group still has offsets, but to
/// which its most recent members did not subscribe.
pub const WITHOUT_DROPPED_FIELD: &str = "withoutDroppedTopics";

/// In `UPDATE_CONSUMER_OFFSET`: an operator has chosen this offset, and the group's consumers must continue from it.
pub const SEEK_FIELD: &str = "seek";

/// In `RESET_CONSUMER_CLIENT_OFFSET`: the broker's time in ms. No message below the new offsets is younger, unless the
/// queue has been replaced since.
pub const SEEK_TIME_FIELD: &str = "seekTime";

/// In `UPDATE_CONSUMER_OFFSET`: the offset comes from a consumer, not from an operator, so it may be outdated.
pub const BY_CONSUMER_FIELD: &str = "byConsumer";

/// In `QUERY_CONSUMER_OFFSET` from another broker set: the group is new at the sending set, and its start position
/// there is the time this many ms ago. If the group is new at the receiving set too, it starts there at the same time.
/// The value is an age so that the two clocks need not agree.
pub const STARTED_MS_AGO_FIELD: &str = "startedMillisAgo";

/// In a request for the members of a group: asks the broker to compare the members' subscriptions to this topic,
/// instead of listing the members. The answer has [`MISMATCH_FIELD`] if the subscriptions differ.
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

/// In a broker's failover heartbeat to the name servers: its heartbeat timeout in ms. A master may be replaced after
/// that time without a heartbeat, or soon after its connection has closed.
pub const HEARTBEAT_TIMEOUT_FIELD: &str = "allowedSilence";

/// In a broker's failover heartbeat: the number of name servers to which the broker sends heartbeats.
pub const NAME_SERVER_COUNT_FIELD: &str = "nameServerCount";

/// In a broker's registration: a fixed address for the master of its broker set. Topic routes give clients this
/// address, whichever member is currently master.
pub const MASTER_ADDRESS_FIELD: &str = "masterAddress";
