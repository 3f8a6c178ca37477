//! The transaction id that the proxy returns to a gRPC producer: `LOG_OFFSET:QUEUE_OFFSET:BROKER`.

use std::fmt;

/// The location of a half message, so that any proxy can end its transaction without keeping state.
pub(crate) struct TransactionId<'a> {
    pub(crate) log_offset: i64,
    pub(crate) queue_offset: i64,
    pub(crate) broker: &'a str,
}

impl<'a> TransactionId<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let mut parts = text.splitn(3, ':');
        Some(Self {
            log_offset: parts.next()?.parse().ok()?,
            queue_offset: parts.next()?.parse().ok()?,
            broker: parts.next()?,
        })
    }
}

impl fmt::Display for TransactionId<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{}:{}:{}",
            self.log_offset, self.queue_offset, self.broker
        )
    }
}
