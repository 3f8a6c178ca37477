//! Reads the queues of a worker, from the log or from the archive.
//!
//! A search never waits for the archive, because a proxy takes a broker that answers a poll late for failed. The worker waits between
//! two searches instead, and meanwhile serves other queues, acknowledgements and timeouts.

use std::fmt;
use std::time::Duration;

use minimq_protocol::message::MessageView;
use minimq_store::internal::Seam;
use minimq_store::{Blocking, GetRequest, GetStatus, QueueOffset, ReadError};
use tokio::time::Instant;

use crate::archive_reads::{archive_read_error, archive_timeout_error};
use crate::base::{Refusal, may_block};
use crate::selector::PullFilter;
use crate::selector::stored_bits::Wanted;

use super::queue_ref::QueueRef;
use super::worker_state::GroupWorker;

/// An answer is full with so many bytes.
pub(super) const MAX_BYTES: usize = 1 << 20;
/// A worker waits for one load at a time, and looks at its other queues after this time.
const PAUSE: Duration = Duration::from_millis(50);

/// What a read brings.
pub(super) struct Read {
    pub(super) messages: Vec<MessageView>,
    /// The offset after the messages that were looked at or are gone.
    pub(super) next: i64,
}

impl GroupWorker {
    /// Reads from an offset on. The deadline limits only the time of a filter. `None`: the messages are being loaded from the archive.
    pub(super) fn read(
        &self,
        id: QueueRef,
        offset: i64,
        max_count: usize,
        filter: &PullFilter,
        deadline: Instant,
    ) -> Result<Option<Read>, Refusal> {
        let (topic, queue_id) = self.stored_as(id);
        let request = GetRequest {
            topic,
            queue_id,
            offset: QueueOffset(offset),
            max_count,
            max_bytes: MAX_BYTES,
        };
        let mut records = Vec::new();
        let begun = Instant::now();
        let mut get = |blocking| {
            Wanted::new(filter).read_until(
                deadline,
                &self.receives.store,
                &request,
                blocking,
                &mut records,
            )
        };
        let result = match get(Blocking::Refused) {
            Err(ReadError::WouldBlock)
                if Seam::of(&self.receives.store, topic, queue_id).needs_archive(offset) =>
            {
                if self.archive_loads.lock().may_wait((id, offset)) {
                    return Ok(None);
                }
                Err(archive_read_error(archive_timeout_error()).into())
            }
            Err(ReadError::WouldBlock) => may_block(|| get(Blocking::Allowed)),
            other => other,
        };
        let result = result.map_err(|error| unreadable(topic, queue_id, &error))?;
        self.archive_loads.lock().tried.remove(&(id, offset));
        self.receives
            .stats
            .store
            .get_took(result.count, begun.elapsed());
        self.receives
            .positions
            .count_skipped(self.group_queue(id), offset, filter, &result);
        // A new master may not show the last messages yet.
        let is_shown = !matches!(
            result.status,
            GetStatus::OffsetOverflowBadly | GetStatus::NoMessageInQueue
        );
        let messages: Result<_, _> = records.into_iter().map(MessageView::parse).collect();
        let next = if is_shown {
            result.next_begin_offset.get().max(offset)
        } else {
            offset
        };
        Ok(Some(Read {
            messages: messages.map_err(|error| unreadable(topic, queue_id, &error))?,
            next,
        }))
    }

    /// Waits briefly if the last search has paused for the archive.
    pub(super) async fn wait_for_archive(&self) {
        let Some((id, offset)) = self.archive_loads.lock().take_awaited() else {
            return;
        };
        let (topic, queue_id) = self.stored_as(id);
        let loading =
            self.receives
                .archive_reads
                .load(topic, queue_id, offset, Instant::now() + PAUSE);
        // The next search reports a failure.
        let _ = self.settle_during(loading).await;
    }
}

pub(super) fn unreadable(topic: &str, queue_id: i32, error: &dyn fmt::Display) -> Refusal {
    Refusal::error(format!(
        "queue {queue_id} of {topic} cannot be read: {error}"
    ))
}
