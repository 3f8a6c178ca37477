//! What the worker of one group and topic knows. `worker` runs it.

use std::collections::VecDeque;
use std::sync::Arc;

use minimq_common::acl::internal::Rights;
use tokio::time::Instant;

use super::mailbox::{Mailbox, Waiter};
use crate::base::{HashMap, Mutex};
use crate::state::Queue;
use crate::statistics::GetCache;

use super::archive_loads::ArchiveLoads;
use super::connection::Holder;
use super::directory::Directory;
use super::due::TopicHash;
use super::queue_ref::QueueRef;
use super::recent_answers::RecentAnswers;
use super::service::Receives;

pub(super) struct GroupWorker {
    pub(super) receives: Arc<Receives>,
    pub(super) group: Arc<str>,
    pub(super) topic: Arc<str>,
    pub(super) retry_topic: Arc<str>,
    /// Marks the retries that are parked for this worker.
    pub(super) topic_hash: TopicHash,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) waiters: VecDeque<Waiter>,
    /// Earliest deadline of the waiting long polls.
    pub(super) next_timeout: Instant,
    /// Where the next search through all queues begins.
    pub(super) turn: usize,
    /// The accounts whose requests wait for a quota, and until when.
    pub(super) limited: Vec<(Rights, Instant)>,
    pub(super) holders: HashMap<u32, Holder>,
    pub(super) answers: RecentAnswers,
    pub(super) gets: GetCache,
    pub(super) archive_loads: Mutex<ArchiveLoads>,
}

/// Also after a panic, the next request gets a new worker.
impl Drop for GroupWorker {
    fn drop(&mut self) {
        self.leave(&mut self.receives.workers.mailboxes.lock());
    }
}

impl GroupWorker {
    pub(super) fn leave(&self, mailboxes: &mut Directory<Mailbox>) {
        mailboxes.remove(&self.group, &self.topic, &self.mailbox);
    }

    /// The topic and queue id in the store of a queue of this worker.
    pub(super) fn stored_as(&self, id: QueueRef) -> (&Arc<str>, i32) {
        match id {
            QueueRef::Topic(id) => (&self.topic, id),
            QueueRef::Retry(id) => (&self.retry_topic, id),
        }
    }

    /// Calls `look` with a queue of this worker, if the group receives from it.
    pub(super) fn queue<R>(&self, id: QueueRef, look: impl FnOnce(&Queue) -> R) -> Option<R> {
        let (topic, id) = self.stored_as(id);
        self.receives
            .log
            .tables()
            .received_queue((&self.group, topic), id, look)
    }

    /// Calls `visit` with each queue of this worker from which the group receives.
    pub(super) fn each_queue(&self, mut visit: impl FnMut(QueueRef, &Queue)) {
        let receives = &self.receives;
        let group = &*self.group;
        let mut visit_lane = |topic: &str, queue_ref: fn(i32) -> QueueRef| {
            receives.log.tables().received.look(group, topic, |lane| {
                for (id, queue) in &lane.queues {
                    if receives.offsets.get(group, topic, *id) == Some(queue.lowest()) {
                        visit(queue_ref(*id), queue);
                    }
                }
            });
        };
        visit_lane(&self.topic, QueueRef::Topic);
        if self.topic != self.retry_topic {
            visit_lane(&self.retry_topic, QueueRef::Retry);
        }
    }

    pub(super) fn version_of(&self, topic: &str) -> u64 {
        self.receives
            .log
            .tables()
            .received
            .look(&self.group, topic, |lane| lane.version)
    }

    /// Differs after every change of a queue of this worker.
    pub(super) fn version(&self) -> [u64; 2] {
        [&self.topic, &self.retry_topic].map(|topic| self.version_of(topic))
    }
}
