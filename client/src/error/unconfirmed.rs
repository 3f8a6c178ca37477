//! [`UnconfirmedReason`]: why a broker could not confirm a message that it has stored.

use std::fmt;

use minimq_protocol::code::response;

/// The reason of an [`Error::Unconfirmed`](super::Error::Unconfirmed).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnconfirmedReason {
    /// The flush to disk did not end in time. RocketMQ calls this `FLUSH_DISK_TIMEOUT`.
    FlushTimeout,
    /// The slaves did not copy the message in time. RocketMQ calls this `FLUSH_SLAVE_TIMEOUT`.
    SlaveTimeout,
    /// No slave is in sync. RocketMQ calls this `SLAVE_NOT_AVAILABLE`.
    NoSlave,
}

impl UnconfirmedReason {
    pub(crate) fn from_code(code: i32) -> Option<Self> {
        [Self::FlushTimeout, Self::SlaveTimeout, Self::NoSlave]
            .into_iter()
            .find(|reason| reason.code() == code)
    }

    pub(super) fn code(self) -> i32 {
        match self {
            Self::FlushTimeout => response::FLUSH_DISK_TIMEOUT,
            Self::SlaveTimeout => response::FLUSH_SLAVE_TIMEOUT,
            Self::NoSlave => response::SLAVE_NOT_AVAILABLE,
        }
    }
}

impl fmt::Display for UnconfirmedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::FlushTimeout => "its disk did not confirm it in time",
            Self::SlaveTimeout => "its slaves did not confirm it in time",
            Self::NoSlave => "no slave is in sync to copy it",
        })
    }
}
