//! The size, count and linger limits of a producer's automatic batching.

use std::time::Duration;

use tokio::time::Instant;

use crate::error::{Error, Result};
use crate::settings::time_limits::FOREVER;

/// The limits of a batch. [`Producer::send_batched`](super::Producer::send_batched) collects messages, and sends them
/// as soon as one of these limits is reached.
///
/// [`send_in_group_batched`](super::Producer::send_in_group_batched) and `send_keyed_batched` have one batch in flight
/// for each queue. The batch behind it may outgrow `max_bytes` and `max_messages`, up to 512 KiB, if the broker takes
/// that much and no quota limits the rate of the sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Batching {
    /// Maximum size of a batch, counting bodies, properties, and 22 bytes of framing for each message. A message that
    /// reaches this limit by itself is sent separately.
    pub max_bytes: usize,
    /// Maximum number of messages in a batch.
    pub max_messages: usize,
    /// How long the first message of a batch may wait for more messages.
    pub linger: Duration,
}

impl Default for Batching {
    /// 32 KiB, 256 messages, 5 ms.
    fn default() -> Self {
        Self {
            max_bytes: 32 * 1024,
            max_messages: 256,
            linger: Duration::from_millis(5),
        }
    }
}

impl Batching {
    /// The deadline of a batched send that starts now.
    pub(super) fn deadline(&self, timeout: Duration) -> Instant {
        Instant::now() + timeout + self.linger.min(FOREVER)
    }

    /// A batch is sent as one message, so it must fit in `max_message_size`.
    pub(super) fn check(&self, max_message_size: usize) -> Result<()> {
        if self.max_messages == 0 || self.max_bytes == 0 {
            return Err(Error::invalid("batching", "sizes must be at least 1"));
        }
        if self.max_bytes > max_message_size {
            return Err(Error::invalid(
                "batching",
                format!("max_bytes is more than the {max_message_size} bytes of a message"),
            ));
        }
        Ok(())
    }
}
