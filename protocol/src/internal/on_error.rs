//! The error policy of a filter that is attached to a consumer group.

/// What becomes of a message on which a filter fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnError {
    /// The message blocks its queue.
    Fail,
    /// The message is delivered.
    Pass,
    /// The message is skipped.
    Drop,
    /// The message becomes a dead letter of the group.
    DeadLetter,
}

impl OnError {
    /// An unknown policy counts as `Fail`, which loses no message.
    #[must_use]
    pub fn parse(name: &str) -> Self {
        match name {
            "pass" => Self::Pass,
            "drop" => Self::Drop,
            "dead-letter" => Self::DeadLetter,
            _ => Self::Fail,
        }
    }
}
