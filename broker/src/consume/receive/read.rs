//! Reads messages for a worker, from the commit log or from the archive.
//!
//! A read never blocks on the archive, because a proxy treats a broker that answers a poll late as failed. The store
//! only starts the download, and returns `WouldBlock`. The worker goes on serving other queues, acknowledgements and
//! timeouts, and between two searches it waits briefly for the download.

use std::fmt;
use std::time::Duration;

use minimq_protocol::message::MessageView;
use minimq_store::{Blocking, GetRequest, GetStatus, QueueOffset, ReadError, StoreError};
use tokio::time::Instant;

use super::queue_ref::QueueRef;
use super::worker_state::GroupWorker;
use crate::archive_reads::archive_timeout_error;
use crate::base::{Refusal, may_block};
use crate::clients::Contest;
use crate::consume::retries::drop_passed_letters;
use crate::selector::{PullFilter, PullMatcher};

/// The size at which an answer is full.
pub(super) const MAX_ANSWER_BYTES: usize = 1 << 20;
/// How long a worker waits for one archive load before it checks its other queues.
const ARCHIVE_WAIT: Duration = Duration::from_millis(50);

pub(super) struct QueueRead {
    pub(super) messages: Vec<MessageView>,
    /// The offset at which to continue, after all messages that were examined or no longer exist.
    pub(super) next: i64,
}

impl GroupWorker {
    /// Reads a queue from `offset` on. `deadline` limits only the time spent filtering. Returns `None` if the messages
    /// are still being loaded from the archive.
    pub(super) fn read(
        &self,
        id: QueueRef,
        offset: i64,
        max_count: usize,
        (filter, contest): (&PullFilter, Option<&Contest>),
        deadline: Instant,
    ) -> Result<Option<QueueRead>, Refusal> {
        let (topic, queue_id) = self.topic_and_queue_id(id);
        let request = GetRequest {
            topic,
            queue_id,
            offset: QueueOffset(offset),
            max_count,
            max_bytes: MAX_ANSWER_BYTES,
        };
        let mut records = Vec::new();
        let started = Instant::now();
        let store = &self.service.store;
        let mut get = |blocking| match contest {
            Some(contest) => contest.read_until(deadline, store, &request, blocking, &mut records),
            None => PullMatcher::new(filter).read_until(
                deadline,
                store,
                &request,
                blocking,
                &mut records,
            ),
        };
        let result = match get(Blocking::Refused) {
            Err(ReadError::WouldBlock)
                if self
                    .service
                    .store
                    .reader()
                    .tiered_queue(topic, queue_id)
                    .needs_archive(offset) =>
            {
                let is_within_timeout = self.archive_loads.lock().record_attempt((id, offset));
                if is_within_timeout {
                    return Ok(None);
                }
                Err(StoreError::Archive(archive_timeout_error()).into())
            }
            Err(ReadError::WouldBlock) => may_block(|| get(Blocking::Allowed)),
            other => other,
        };
        let mut result = result.map_err(|error| read_refusal(topic, queue_id, &error))?;
        self.archive_loads.lock().attempts.remove(&(id, offset));
        self.service
            .stats
            .store
            .get_took(result.count, started.elapsed());
        self.service
            .positions
            .count_skipped(self.group_queue(id), offset, filter, &result);
        drop_passed_letters(&self.group, topic, &mut result, &mut records);
        // These statuses mean that `offset` lies beyond the queue's end, which happens on a new master whose last
        // messages are not readable yet.
        let is_readable = !matches!(
            result.status,
            GetStatus::OffsetOverflowBadly | GetStatus::NoMessageInQueue
        );
        let messages: Result<_, _> = records.into_iter().map(MessageView::parse).collect();
        let next = if is_readable {
            result.next_begin_offset.get().max(offset)
        } else {
            offset
        };
        Ok(Some(QueueRead {
            messages: messages.map_err(|error| read_refusal(topic, queue_id, &error))?,
            next,
        }))
    }

    /// Waits briefly if the last search has paused for the archive.
    pub(super) async fn wait_for_archive(&self) {
        let Some((id, offset)) = self.archive_loads.lock().take_next_to_await() else {
            return;
        };
        let (topic, queue_id) = self.topic_and_queue_id(id);
        let loading =
            self.service
                .archive_reads
                .load(topic, queue_id, offset, Instant::now() + ARCHIVE_WAIT);
        // An error is ignored, because the next search meets it again.
        let _ = self.settle_during(loading).await;
    }
}

pub(super) fn read_refusal(topic: &str, queue_id: i32, error: &dyn fmt::Display) -> Refusal {
    Refusal::error(format!(
        "queue {queue_id} of {topic} cannot be read: {error}"
    ))
}
