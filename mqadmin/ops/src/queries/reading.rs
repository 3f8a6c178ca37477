//! Scans a range of a queue in offset order, pulling its messages in batches.

use minimq_client::admin::{Expression, PullRequest, PullStatus};
use minimq_client::{Delivery, MessageQueue};
use minimq_protocol::name::TOOLS_CONSUMER_GROUP;

use crate::connection::context::Context;
use crate::failure::Failure;
use crate::options::period::TimeRange;

const PULL_BATCH_SIZE: i32 = 32;

pub struct QueueScan<'w> {
    pub queue: &'w MessageQueue,
    pub expression: Expression<'w>,
    pub group: &'w str,
    pub from: i64,
    /// The end offset, exclusive.
    pub to: i64,
    /// Messages stored before this time are skipped. In ms since 1970.
    since_ms: i64,
    /// The scan ends at the first message stored at or after this time. In ms since 1970.
    until_ms: i64,
}

impl<'w> QueueScan<'w> {
    /// A scan of all messages in this range of offsets, as the consumer group reserved for tools.
    pub fn new(queue: &'w MessageQueue, from: i64, to: i64) -> Self {
        Self {
            queue,
            expression: Expression::Tags("*"),
            group: TOOLS_CONSUMER_GROUP,
            from,
            to,
            since_ms: i64::MIN,
            until_ms: i64::MAX,
        }
    }

    /// A scan of the messages stored in `range`. A missing or negative time sets no limit.
    pub async fn within(
        cx: &Context,
        queue: &'w MessageQueue,
        range: TimeRange,
    ) -> Result<Self, Failure> {
        let (min, max) = (
            cx.admin.min_offset(queue).await?,
            cx.admin.max_offset(queue).await?,
        );
        let mut scan = Self::new(queue, min, max);
        if let Some(when) = range.begin_ms.filter(|when| *when >= 0) {
            scan.from = cx.admin.search_offset(queue, when).await?.max(min);
            scan.since_ms = when;
        }
        if let Some(when) = range.end_ms.filter(|when| *when >= 0) {
            scan.until_ms = when;
        }
        Ok(scan)
    }

    /// Calls `each` with the messages until it returns `Ok(false)`.
    pub async fn run(
        &self,
        cx: &Context,
        mut each: impl FnMut(Delivery) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let mut offset = self.from;
        while offset < self.to {
            let pulled = cx
                .admin
                .pull_as(PullRequest {
                    queue: self.queue,
                    expression: self.expression,
                    offset,
                    max: PULL_BATCH_SIZE,
                    hold: std::time::Duration::ZERO,
                    group: self.group,
                })
                .await?;
            for message in pulled.messages {
                // The scan can start too early: if all messages are older than `since_ms`, `search_offset` returns the
                // offset of the last message.
                if message.stored_ms() < self.since_ms {
                    continue;
                }
                let is_past_end =
                    message.queue_offset() >= self.to || message.stored_ms() >= self.until_ms;
                if is_past_end || !each(message)? {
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
