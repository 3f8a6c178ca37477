//! The error policy of an attachment.

/// What becomes of a message on which a filter fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnError {
    /// The group's consumption of the queue stops at this message.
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
