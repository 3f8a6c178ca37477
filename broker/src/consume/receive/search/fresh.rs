//! The part of a search that reads new messages, from the cursor on.
//!
//! A new message is usually selected for delivery or dropped by a filter. It becomes pending without a delivery if it
//! is parked, or if it is *blocked*: it must wait for earlier messages of its message group.

use std::collections::HashSet;
use std::time::Duration;

use minimq_protocol::message::MessageView;
use minimq_protocol::message::properties::name as property;

use super::{Search, Verdict};
use crate::consume::filters::NoVerdict;
use crate::consume::receive::delivery::Precondition;
use crate::consume::receive::due::Due;
use crate::consume::receive::queue_ref::QueueRef;
use crate::consume::receive::read::QueueRead;
use crate::consume::receive::retries::origin_of;
use crate::selector::PullFilter;
use crate::state::{PendingRun, Step};

/// Once a search is this old, each queue gets a single read, so that one backlog holds up neither other queues nor
/// acknowledgements.
const TIME_SLICE: Duration = Duration::from_millis(20);
/// With ordered delivery, the maximum number of a queue's messages that wait behind an earlier message of their message
/// group.
const MAX_BLOCKED_MESSAGES: i64 = 10_000;
/// How many messages an ordered search reads at a time, even if fewer are requested. Most of them may have to wait for
/// earlier messages of their message groups.
const ORDERED_BATCH_SIZE: usize = 32;

struct QueueScan {
    id: QueueRef,
    cursor: i64,
    /// The number of pending messages that have not had a delivery attempt.
    untried: i64,
    /// The hashes of the message groups in which this search has made a message pending.
    pending_group_hashes: HashSet<u32>,
}

impl Search<'_> {
    pub(super) async fn find_fresh(&mut self, id: QueueRef) -> Result<(), NoVerdict> {
        let scan = self.worker.with_queue(id, |queue| QueueScan {
            id,
            cursor: queue.cursor(),
            untried: queue.untried(),
            pending_group_hashes: HashSet::new(),
        });
        let Some(mut scan) = scan else {
            return Ok(());
        };
        let (topic, queue_id) = self.worker.topic_and_queue_id(id);
        let reader = self.worker.service.store.reader();
        let end = reader.max_offset(topic, queue_id).get();
        if scan.cursor >= end {
            return Ok(());
        }
        self.outcome
            .delivery
            .preconditions
            .push(Precondition::Cursor {
                queue: id,
                cursor: scan.cursor,
            });
        let max_untried = self.max_untried(id);
        while scan.cursor < end
            && self.remaining_count() > 0
            && self.remaining_capacity() > 0
            && scan.untried < max_untried
        {
            let next = self.scan_batch(&mut scan).await?;
            if next == scan.cursor {
                break;
            }
            scan.cursor = next;
            let last_selected = self.outcome.delivery.selected.last();
            // An ordered search stops as soon as it has something to deliver.
            let is_enough = self.limits.is_in_order && last_selected.is_some();
            // Delivering a message moves the cursor past it, so a step is needed only if the batch does not end with a
            // selected message.
            if last_selected
                .is_none_or(|last| last.queue != id || last.message.queue_offset() != next - 1)
            {
                self.plan_step(id, Step::Advance(next));
            }
            if is_enough || self.started.elapsed() >= TIME_SLICE {
                self.outcome.has_more |= next < end;
                break;
            }
        }
        self.outcome.delivery.remaining += (end - scan.cursor).max(0);
        Ok(())
    }

    /// How many more messages this search may make pending.
    fn remaining_capacity(&self) -> i64 {
        self.limits.pending_capacity - self.outcome.delivery.newly_pending
    }

    /// How many messages of a queue may be pending without a delivery attempt, because they are blocked or parked.
    fn max_untried(&self, id: QueueRef) -> i64 {
        let max = if self.limits.is_in_order {
            MAX_BLOCKED_MESSAGES
        } else {
            i64::MAX
        };
        match id {
            QueueRef::Topic(_) => max,
            // Parked retries may use only half of the group's in-flight limit, so that other messages can still be
            // delivered.
            QueueRef::Retry(_) => {
                max.min(self.worker.service.config.get().max_in_flight_per_group / 2 + 1)
            }
        }
    }

    /// Returns the offset of the first unprocessed message.
    async fn scan_batch(&mut self, scan: &mut QueueScan) -> Result<i64, NoVerdict> {
        let Self {
            worker, request, ..
        } = *self;
        let filter = match scan.id {
            QueueRef::Topic(_) => &*request.filter,
            // Retries have passed the tag or SQL filter before, so it is not applied again.
            QueueRef::Retry(_) => &PullFilter::All,
        };
        let count = if self.limits.is_in_order {
            ORDERED_BATCH_SIZE
        } else {
            self.remaining_count()
        };
        let count = count.min(self.remaining_capacity() as usize);
        let (topic, _) = worker.topic_and_queue_id(scan.id);
        let to_read = worker
            .service
            .filters
            .count_to_read(&worker.group, topic, count);
        let Some(QueueRead { mut messages, next }) =
            self.read(scan.id, scan.cursor, to_read, filter)?
        else {
            return Ok(scan.cursor);
        };
        let offsets: Vec<_> = messages.iter().map(MessageView::queue_offset).collect();
        self.truncate_to_authorized(scan.id, &mut messages)?;
        let filtered = self.apply_filter(scan.id, messages, count).await?;
        // If only the first messages got verdicts, continue at the first message without one.
        let next = offsets.get(filtered.len()).copied().unwrap_or(next);
        self.outcome
            .delivery
            .selected
            .reserve(filtered.len().min(count));
        for (message, verdict) in filtered {
            self.apply_verdict(scan, message, verdict);
        }
        Ok(next)
    }

    fn apply_verdict(&mut self, scan: &mut QueueScan, message: MessageView, verdict: Verdict) {
        let is_in_order = self.limits.is_in_order;
        let group_hash = if is_in_order {
            message_group_hash(&message)
        } else {
            0
        };
        let mut must_wait = || {
            let is_first_of_group = scan.pending_group_hashes.insert(group_hash);
            !is_first_of_group
                || self.remaining_count() == 0
                || self
                    .worker
                    .with_queue(scan.id, |queue| queue.has_pending_in_group(group_hash))
                    == Some(true)
        };
        // `None` means that the message is delivered now.
        let due = match verdict {
            Verdict::Dropped => return,
            Verdict::Parked(topic) => Some(Due::Parked(topic)),
            Verdict::Kept => (is_in_order && must_wait()).then_some(Due::AfterPredecessors),
        };
        self.outcome.delivery.newly_pending += 1;
        let Some(due) = due else {
            let earlier_attempts = 0;
            return self.select(scan.id, message, earlier_attempts, group_hash);
        };
        scan.untried += 1;
        let run = PendingRun {
            len: 1,
            group_hash,
            due_ms: due.to_stored(),
            ..PendingRun::default()
        };
        self.plan_step(scan.id, Step::AddPending(message.queue_offset(), run));
    }
}

/// A non-zero hash of the message group, and in a retry topic also of the original topic. Messages without a message
/// group share a hash, and so keep their queue's order.
fn message_group_hash(message: &MessageView) -> u32 {
    let group = message.properties().get(property::SHARDING_KEY);
    let mut hash = crc32fast::Hasher::new();
    if let Some(origin) = origin_of(message) {
        hash.update(origin.as_bytes());
        hash.update(b"@");
    }
    hash.update(group.unwrap_or_default().as_bytes());
    hash.finalize().max(1)
}
