//! The id that a producer gets for a transaction.

use std::fmt;

/// Says where a half message is, so that any proxy can end its transaction at any time.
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
