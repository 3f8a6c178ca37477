//! Header fields with which mini-MQ keeps a wrong clock or a shortened retention time from deleting messages too early.

use super::header;

/// The field with the name server's wall clock (ms), in its answer to the registration of a mini-MQ broker. The broker
/// checks its own clock against it.
pub const NAME_SERVER_TIME: &str = "nameServerTime";

header! {
    /// Request `PREVIEW_EXPIRY` (31080): asks how many messages a change of retention would expire. If `topic` is set,
    /// the change is in `attributes`. Otherwise the body has broker settings, formatted as for `UPDATE_BROKER_CONFIG`.
    #[non_exhaustive]
    pub struct PreviewExpiryRequest<'a> {
        topic: Option<&'a str> = b"topic",
        /// Changes to the topic's attributes: `+key=value` or `-key`, separated by commas.
        attributes: Option<&'a str> = b"attributes",
    }

    /// The answer to `PREVIEW_EXPIRY` (31080).
    #[non_exhaustive]
    pub struct PreviewExpiryResponse {
        /// How many topics would get a shorter retention time.
        topics: i64 = b"topics" or 0,
        /// How many of their messages are older than that time.
        messages: i64 = b"messages" or 0,
        /// The longest current retention time among those topics.
        old_hours: i64 = b"oldHours" or 0,
        /// The shortest new retention time among those topics.
        new_hours: i64 = b"newHours" or 0,
    }
}

impl PreviewExpiryResponse {
    /// The retention time of dead letters that are kept until they are handled. No broker key allows a longer one.
    pub const UNLIMITED_HOURS: i64 = 1_000_000;
}
