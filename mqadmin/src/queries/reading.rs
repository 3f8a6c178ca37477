//! Reads the messages of a queue in order.

use minimq_client::admin::{Expression, PullRequest, PullStatus};
use minimq_client::{Delivery, MessageQueue};

use crate::context::Context;
use crate::failure::Failure;

/// The number of messages in one pull.
const BATCH: i32 = 32;

/// A range of a queue, and which of its messages are wanted.
pub(crate) struct Walk<'w> {
    pub(crate) queue: &'w MessageQueue,
    pub(crate) expression: Expression<'w>,
    pub(crate) group: &'w str,
    pub(crate) span: Span,
}

/// A range of offsets, whose end is not included, and a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) from: i64,
    pub(crate) to: i64,
    /// Stored at this time or later, ms.
    pub(crate) since_ms: i64,
    /// Stored before this time, ms.
    pub(crate) until_ms: i64,
}

impl Span {
    /// All messages in this range of offsets.
    pub(crate) fn all(from: i64, to: i64) -> Self {
        Self {
            from,
            to,
            since_ms: i64::MIN,
            until_ms: i64::MAX,
        }
    }
}

impl Walk<'_> {
    /// Calls `each` with the messages until it returns `Ok(false)`.
    pub(crate) async fn run(
        &self,
        cx: &Context,
        mut each: impl FnMut(Delivery) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let span = self.span;
        let mut offset = span.from;
        while offset < span.to {
            let pulled = cx
                .admin
                .pull_as(PullRequest {
                    queue: self.queue,
                    expression: self.expression,
                    offset,
                    max: BATCH,
                    hold: std::time::Duration::ZERO,
                    group: self.group,
                })
                .await?;
            for message in pulled.messages {
                // If all messages are older, a search by time returns the last one.
                if message.stored_ms() < span.since_ms {
                    continue;
                }
                let past =
                    message.queue_offset() >= span.to || message.stored_ms() >= span.until_ms;
                if past || !each(message)? {
                    return Ok(());
                }
            }
            if pulled.status == PullStatus::NothingNew || pulled.next_offset <= offset {
                return Ok(());
            }
            offset = pulled.next_offset;
        }
        Ok(())
    }
}
