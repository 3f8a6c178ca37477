//! The messages that this member has received and has neither acknowledged nor rejected.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_protocol::body::MessageQueue;
use minimq_protocol::header::error_text;
use tokio::time::Instant;

use crate::consumer::health::{STALLED_AFTER, STALLED_AFTER_FAILURES};
use crate::error::Error;

/// By queue and offset.
#[derive(Default)]
pub(super) struct Unsettled(BTreeMap<Arc<MessageQueue>, BTreeMap<i64, Entry>>);

struct Entry {
    custody: Custody,
    received: Instant,
    /// Includes the attempts of other members, and those whose invisible time has ended.
    failures: i32,
    last_error: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Custody {
    /// The application has the delivery of this time.
    Held { pop_time: i64 },
    /// The application has dropped the message, which the broker still hides.
    Dropped,
    /// The broker will deliver it again, to any member.
    Returned,
}

/// What a broker says about the group in one queue.
pub(super) struct Progress {
    /// The first message that is not acknowledged. `None` if the broker does not say.
    pub(super) oldest_offset: Option<i64>,
    pub(super) is_ordered: bool,
}

impl Entry {
    fn keeps_failing(&self) -> bool {
        self.failures >= STALLED_AFTER_FAILURES
    }

    fn is_overdue(&self) -> bool {
        self.custody != Custody::Returned && self.received.elapsed() >= STALLED_AFTER
    }

    /// Another member or an operator may have settled a message that the application no longer holds.
    fn may_hold_up(&self, offset: i64, progress: &Progress) -> bool {
        match (self.custody, progress.oldest_offset) {
            (Custody::Held { .. }, _) => true,
            (Custody::Returned, _) if !progress.is_ordered => false,
            (_, Some(oldest)) if oldest >= offset => oldest == offset,
            _ => self.received.elapsed() < STALLED_AFTER,
        }
    }

    fn stall_reason(&self, progress: &Progress) -> Option<String> {
        if progress.is_ordered && self.keeps_failing() {
            let error = self
                .last_error
                .as_deref()
                .unwrap_or("the application gave no reason");
            return Some(format!("it has failed {} times: {error}", self.failures));
        }
        let reason = match self.custody {
            Custody::Dropped => "the application has dropped it without ack, retry or reject",
            _ => "the application has not finished it",
        };
        self.is_overdue().then(|| reason.to_owned())
    }
}

impl Unsettled {
    pub(super) fn received(
        &mut self,
        queue: &Arc<MessageQueue>,
        offset: i64,
        pop_time: i64,
        failures: i32,
    ) {
        let entries = self.0.entry(queue.clone()).or_default();
        let entry = Entry {
            custody: Custody::Held { pop_time },
            received: Instant::now(),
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

    pub(super) fn failed(&mut self, queue: &MessageQueue, offset: i64, error: Option<&str>) {
        if let Some(entry) = self.entry(queue, offset) {
            entry.failures = entry.failures.saturating_add(1);
            entry.last_error = error.map(error_text);
        }
        self.returned(queue, offset);
    }

    pub(super) fn returned(&mut self, queue: &MessageQueue, offset: i64) {
        match self.entry(queue, offset) {
            Some(entry) if entry.keeps_failing() => entry.custody = Custody::Returned,
            _ => self.forget(queue, offset),
        }
    }

    pub(super) fn dropped(&mut self, queue: &MessageQueue, offset: i64, pop_time: i64) {
        if let Some(entry) = self.entry(queue, offset)
            && entry.custody == (Custody::Held { pop_time })
        {
            entry.custody = Custody::Dropped;
        }
    }

    /// The queues that may be stalled.
    pub(super) fn suspects(&mut self) -> Vec<Arc<MessageQueue>> {
        self.0.retain(|_, entries| !entries.is_empty());
        let is_suspect = |entry: &Entry| entry.keeps_failing() || entry.is_overdue();
        let suspects = self
            .0
            .iter()
            .filter(|(_, entries)| entries.values().any(is_suspect));
        suspects.map(|(queue, _)| queue.clone()).collect()
    }

    /// Forgets the messages that hold up nothing, and describes the first one that is stuck.
    pub(super) fn find_stall(
        &mut self,
        queue: &MessageQueue,
        progress: &Progress,
    ) -> Option<Error> {
        let entries = self.0.get_mut(queue)?;
        entries.retain(|offset, entry| entry.may_hold_up(*offset, progress));
        entries.iter().find_map(|(offset, entry)| {
            Some(Error::Stalled {
                reason: entry.stall_reason(progress)?,
                queue: queue.clone(),
                offset: *offset,
            })
        })
    }
}
