//! The queues of a worker's topic and of its group's retry topic, and the steps planned for them. Consumers see the
//! retry queues as extra queues of the topic, with high ids.

use crate::state::{MAX_QUEUES, Step, Steps};

/// The id under which consumers see queue 0 of the retry topic. Their acknowledgements carry the same id.
const FIRST_RETRY_QUEUE: i32 = 1_000_000;
const _: () = assert!(FIRST_RETRY_QUEUE >= MAX_QUEUES);

/// A queue, with its id in the store.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum QueueRef {
    Topic(i32),
    Retry(i32),
}

impl QueueRef {
    pub(super) fn from_wire(id: i32) -> Self {
        if id >= FIRST_RETRY_QUEUE {
            Self::Retry(id - FIRST_RETRY_QUEUE)
        } else {
            Self::Topic(id)
        }
    }

    pub(super) fn to_wire(self) -> i32 {
        match self {
            Self::Topic(id) => id,
            Self::Retry(id) => FIRST_RETRY_QUEUE + id,
        }
    }

    pub(super) fn is_retry(self) -> bool {
        matches!(self, Self::Retry(_))
    }
}

#[derive(Default)]
pub(super) struct PlannedSteps {
    pub(super) topic: Steps,
    pub(super) retry: Steps,
}

impl PlannedSteps {
    pub(super) fn push(&mut self, queue: QueueRef, step: Step) {
        match queue {
            QueueRef::Topic(id) => self.topic.push(id, step),
            QueueRef::Retry(id) => self.retry.push(id, step),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.topic.0.is_empty() && self.retry.0.is_empty()
    }

    /// Puts each queue's `AddPending` steps first, by offset. The steps may span several journal records, and a crash
    /// or a snapshot of the state can fall between two records. If the cursor had then moved past a message that was
    /// not pending yet, that message would never be redelivered.
    pub(super) fn sort_add_pending_first(&mut self) {
        for steps in [&mut self.topic, &mut self.retry] {
            steps.0.sort_by_key(|(id, step)| match step {
                Step::AddPending(offset, _) => (*id, *offset),
                _ => (*id, i64::MAX),
            });
        }
    }
}
