//! Tracks the messages that a consumer has received but neither acknowledged nor rejected. A queue is stalled if the
//! application has not finished such a message within `STALLED_AFTER`, or if the queue is ordered and a message keeps
//! failing.
//!
//! Once this consumer has dropped, retried or given back a message, another member may finish it, or an operator
//! may skip it. So `possibly_stalled_queues` only names suspects, and `find_stall` decides with the broker's
//! `QueueProgress`.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_protocol::body::MessageQueue;
use minimq_protocol::header::error_text;
use tokio::time::Instant;

use crate::consumer::health::{STALLED_AFTER, STALLED_AFTER_FAILURES};
use crate::error::Error;

/// By queue and offset.
#[derive(Default)]
pub(super) struct UnsettledMessages(BTreeMap<Arc<MessageQueue>, BTreeMap<i64, Entry>>);

struct Entry {
    state: DeliveryState,
    received_at: Instant,
    /// The number of failed deliveries, including those to other members and those that timed out.
    failures: i32,
    last_error: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum DeliveryState {
    /// The application holds the message. `pop_time` distinguishes this delivery from others of the same message.
    Held { pop_time: i64 },
    /// The message was returned to the broker, which will redeliver it to any member.
    Returned,
}

/// The group's progress in one queue, as reported by the broker.
pub(super) struct QueueProgress {
    /// The first message that is not acknowledged. `None` if the broker does not say.
    pub(super) oldest_offset: Option<i64>,
    pub(super) is_ordered: bool,
}

impl Entry {
    fn keeps_failing(&self) -> bool {
        self.failures >= STALLED_AFTER_FAILURES
    }

    fn is_overdue(&self) -> bool {
        self.state != DeliveryState::Returned && self.received_at.elapsed() >= STALLED_AFTER
    }

    fn needs_tracking(&self, offset: i64, progress: &QueueProgress) -> bool {
        match (self.state, progress.oldest_offset) {
            (DeliveryState::Held { .. }, _) => true,
            // Without ordering, no later message waits for a retry.
            (DeliveryState::Returned, _) if !progress.is_ordered => false,
            // The oldest unacknowledged message blocks the queue. Any message before it is already finished.
            (_, Some(oldest)) if oldest >= offset => oldest == offset,
            // The broker reports no offset, or an earlier one, so this message's state is unknown. Keep tracking it for
            // a limited time.
            _ => self.received_at.elapsed() < STALLED_AFTER,
        }
    }

    fn stall_reason(&self, progress: &QueueProgress) -> Option<String> {
        if progress.is_ordered && self.keeps_failing() {
            let error = self
                .last_error
                .as_deref()
                .unwrap_or("the application gave no reason");
            return Some(format!("it has failed {} times: {error}", self.failures));
        }
        self.is_overdue()
            .then(|| "the application has not finished it".to_owned())
    }
}

impl UnsettledMessages {
    pub(super) fn record_received(
        &mut self,
        queue: &Arc<MessageQueue>,
        offset: i64,
        pop_time: i64,
        failures: i32,
    ) {
        let entries = self.0.entry(queue.clone()).or_default();
        let entry = Entry {
            state: DeliveryState::Held { pop_time },
            received_at: Instant::now(),
            failures,
            last_error: entries
                .remove(&offset)
                .and_then(|earlier| earlier.last_error),
        };
        entries.insert(offset, entry);
    }

    fn entry(&mut self, queue: &MessageQueue, offset: i64) -> Option<&mut Entry> {
        self.0.get_mut(queue)?.get_mut(&offset)
    }

    pub(super) fn forget(&mut self, queue: &MessageQueue, offset: i64) {
        if let Some(entries) = self.0.get_mut(queue) {
            entries.remove(&offset);
        }
    }

    pub(super) fn record_failed(&mut self, queue: &MessageQueue, offset: i64, error: Option<&str>) {
        if let Some(entry) = self.entry(queue, offset) {
            entry.failures = entry.failures.saturating_add(1);
            entry.last_error = error.map(error_text);
        }
        self.record_returned(queue, offset);
    }

    /// The message stays tracked only if it keeps failing, as it may then block an ordered queue.
    pub(super) fn record_returned(&mut self, queue: &MessageQueue, offset: i64) {
        match self.entry(queue, offset) {
            Some(entry) if entry.keeps_failing() => entry.state = DeliveryState::Returned,
            _ => self.forget(queue, offset),
        }
    }

    pub(super) fn record_dropped(&mut self, queue: &MessageQueue, offset: i64, pop_time: i64) {
        if let Some(entry) = self.entry(queue, offset)
            && entry.state == (DeliveryState::Held { pop_time })
        {
            entry.failures = entry.failures.saturating_add(1);
            self.record_returned(queue, offset);
        }
    }

    pub(super) fn possibly_stalled_queues(&mut self) -> Vec<Arc<MessageQueue>> {
        self.0.retain(|_, entries| !entries.is_empty());
        let is_suspect = |entry: &Entry| entry.keeps_failing() || entry.is_overdue();
        let suspects = self
            .0
            .iter()
            .filter(|(_, entries)| entries.values().any(is_suspect));
        suspects.map(|(queue, _)| queue.clone()).collect()
    }

    /// Forgets the messages that no longer block the queue, and returns an `Error::Stalled` for the first stuck
    /// message.
    pub(super) fn find_stall(
        &mut self,
        queue: &MessageQueue,
        progress: &QueueProgress,
    ) -> Option<Error> {
        let entries = self.0.get_mut(queue)?;
        entries.retain(|offset, entry| entry.needs_tracking(*offset, progress));
        entries.iter().find_map(|(offset, entry)| {
            Some(Error::Stalled {
                reason: entry.stall_reason(progress)?,
                queue: queue.clone(),
                offset: *offset,
            })
        })
    }
}
