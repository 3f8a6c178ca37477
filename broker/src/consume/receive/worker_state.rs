//! The state of a worker, and its access to the in-flight state of its queues.

use std::collections::VecDeque;
use std::sync::Arc;

use minimq_common::acl::Rights;
use tokio::time::Instant;

use super::archive_loads::ArchiveLoads;
use super::connection::Holder;
use super::directory::Directory;
use super::due::TopicHash;
use super::mailbox::{Mailbox, Waiter};
use super::queue_ref::QueueRef;
use super::recent_answers::RecentAnswers;
use super::service::ReceiveService;
use crate::base::{HashMap, Mutex};
use crate::state::InFlightQueue;
use crate::statistics::GetCache;

/// A trial whose consumer gets no other message.
pub(super) struct ExclusiveTrial {
    pub(super) holder_id: u32,
    pub(super) queue: QueueRef,
    pub(super) offset: i64,
    pub(super) delivered_ms: i64,
}

pub(super) struct GroupWorker {
    pub(super) service: Arc<ReceiveService>,
    pub(super) group: Arc<str>,
    pub(super) topic: Arc<str>,
    pub(super) retry_topic: Arc<str>,
    pub(super) topic_hash: TopicHash,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) waiters: VecDeque<Waiter>,
    /// When to look next for waiters that have timed out.
    pub(super) next_timeout: Instant,
    /// The index of the queue at which the next search through all queues begins.
    pub(super) next_queue: usize,
    /// The accounts whose requests wait for a quota, and until when.
    pub(super) throttled: Vec<(Rights, Instant)>,
    /// By holder id.
    pub(super) holders: HashMap<u32, Holder>,
    pub(super) trials: Vec<ExclusiveTrial>,
    pub(super) answers: RecentAnswers,
    pub(super) stats_cache: GetCache,
    pub(super) archive_loads: Mutex<ArchiveLoads>,
}

/// Unregisters the worker even after a panic, so that the next request spawns a new one.
impl Drop for GroupWorker {
    fn drop(&mut self) {
        self.unregister(&mut self.service.workers.mailboxes.lock());
    }
}

impl GroupWorker {
    pub(super) fn unregister(&self, mailboxes: &mut Directory<Mailbox>) {
        mailboxes.remove(&self.group, &self.topic, &self.mailbox);
    }

    pub(super) fn topic_and_queue_id(&self, id: QueueRef) -> (&Arc<str>, i32) {
        match id {
            QueueRef::Topic(id) => (&self.topic, id),
            QueueRef::Retry(id) => (&self.retry_topic, id),
        }
    }

    /// Returns `None` if the group does not consume that queue by POP.
    pub(super) fn with_queue<R>(
        &self,
        id: QueueRef,
        read: impl FnOnce(&InFlightQueue) -> R,
    ) -> Option<R> {
        let (topic, id) = self.topic_and_queue_id(id);
        self.service
            .log
            .tables()
            .with_in_flight_queue((&self.group, topic), id, read)
    }

    /// Visits the queues that the group consumes by POP.
    pub(super) fn for_each_queue(&self, mut visit: impl FnMut(QueueRef, &InFlightQueue)) {
        let service = &self.service;
        let group = &*self.group;
        let mut visit_topic = |topic: &str, queue_ref: fn(i32) -> QueueRef| {
            service
                .log
                .tables()
                .in_flight
                .with_topic(group, topic, |state| {
                    for (id, queue) in &state.queues {
                        // With POP, the group's committed offset is the queue's lowest unfinished offset. If the two
                        // differ, the offset was moved in another way, and the in-flight state is outdated.
                        if service.offsets.get(group, topic, *id) == Some(queue.consumer_offset()) {
                            visit(queue_ref(*id), queue);
                        }
                    }
                });
        };
        visit_topic(&self.topic, QueueRef::Topic);
        if self.topic != self.retry_topic {
            visit_topic(&self.retry_topic, QueueRef::Retry);
        }
    }

    pub(super) fn version_of(&self, topic: &str) -> u64 {
        self.service
            .log
            .tables()
            .in_flight
            .with_topic(&self.group, topic, |state| state.version)
    }

    /// Every change to a queue of this worker changes one of these versions.
    pub(super) fn in_flight_versions(&self) -> [u64; 2] {
        [&self.topic, &self.retry_topic].map(|topic| self.version_of(topic))
    }
}
