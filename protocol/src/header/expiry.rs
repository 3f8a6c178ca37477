//! Fields of mini-MQ's own that guard messages against early expiry.

use super::header;

/// In the answer to the registration of one of our brokers: the name server's wall clock, ms.
#[doc(hidden)]
pub const NAME_SERVER_TIME: &str = "nameServerTime";

header! {
    /// Code 31080. Without a topic, the body has settings as that of code 25.
    #[doc(hidden)]
    #[non_exhaustive]
    pub struct PreviewExpiryRequest<'a> {
        /// Topic.
        topic: Option<&'a str> = b"topic",
        /// Changes of its attributes, as in code 17.
        attributes: Option<&'a str> = b"attributes",
    }

    /// The answer to code 31080.
    #[doc(hidden)]
    #[non_exhaustive]
    pub struct PreviewExpiryResponse {
        /// How many topics would get a shorter time.
        topics: i64 = b"topics" or 0,
        /// How many of their messages are older than that time.
        messages: i64 = b"messages" or 0,
        /// The longest of their present times.
        old_hours: i64 = b"oldHours" or 0,
        /// The shortest of their new times.
        new_hours: i64 = b"newHours" or 0,
    }
}
