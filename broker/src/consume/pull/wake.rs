//! Holds and answers long polls. `resume_poll` repeats a poll's read and answers it, when:
//!
//! - a matching message arrives (`held.rs` selects those polls);
//! - the poll times out;
//! - it has waited for a while and its queue has grown only by messages that its filter rejects, so that the consumer's
//!   offset can move past them; or
//! - the broker stops, the topic is deleted, the client loses its rights, or hidden messages become readable.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::code::response;
use minimq_store::Blocking;
use tokio::time::Instant;

use crate::base::sleep_unless_stopping;
use crate::config::BrokerConfig;
use crate::state::QueueOffsets;

use super::Pulls;
use super::held::LongPoll;

const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Pulls {
    pub(crate) fn hold(self: &Arc<Self>, poll: LongPoll, config: &BrokerConfig) {
        if self.stopping.is_cancelled() {
            return self.resume_poll(poll);
        }
        if self.held.len() >= config.max_held_pulls {
            let remark = format!(
                "the broker already holds {} pulls (maxHeldPulls)",
                config.max_held_pulls
            );
            return poll.responder.refuse(response::SYSTEM_BUSY, &remark);
        }
        let topic = poll.plan.topic.clone();
        let queue_id = poll.plan.queue_id;
        let offset = poll.plan.offset;
        self.held.add(poll);
        // A message that arrived between the pull's read and `add` found no poll to wake, so check the queue again.
        let queue_end = self.queue_end_for_wakeup(&topic, queue_id);
        if queue_end <= offset {
            return;
        }
        let mut ready = Vec::new();
        self.held.take_from(&topic, queue_id, &mut ready, |poll| {
            poll.plan.offset < queue_end
        });
        for poll in ready {
            self.resume_poll(poll);
        }
    }

    /// The end of a queue, or 0 while the store hides messages, for example until the slaves have them.
    ///
    /// The real end would wake polls in vain. A periodic task calls `resume_all_polls` once the messages are readable.
    fn queue_end_for_wakeup(&self, topic: &str, queue_id: i32) -> i64 {
        if self.store.hides_messages() {
            0
        } else {
            self.store.reader().max_offset(topic, queue_id).get()
        }
    }

    /// Validates the pull again, repeats its read, and answers even if no message was found, as
    /// `PullRequestHoldService` of RocketMQ 4.9.8 does.
    pub(crate) fn resume_poll(self: &Arc<Self>, poll: LongPoll) {
        let LongPoll {
            mut plan,
            responder,
            ..
        } = poll;
        if responder.connection().is_closed() {
            return;
        }
        if let Err(refusal) = plan.revalidate(self, responder.connection().peer()) {
            return responder.refuse(refusal.code, &refusal.remark);
        }
        // On a slave that is catching up with its master, the copied messages wake polls while the queues are still
        // outdated. Send such a consumer to the master.
        if self.log.has_yet_to_catch_up() && plan.needs_current_queue() {
            return plan.redirect_to_master(self, responder);
        }
        let read = plan.read(self, Blocking::Refused);
        plan.respond_or_read_from_disk(self, responder, read);
    }

    /// Runs until the broker stops.
    pub(crate) async fn answer_due_pulls(self: Arc<Self>) {
        while sleep_unless_stopping(&self.stopping, TIMEOUT_CHECK_INTERVAL).await {
            let queue_end = |topic: &str, queue_id| self.queue_end_for_wakeup(topic, queue_id);
            let due = self.held.take_due(Instant::now(), queue_end);
            for poll in due {
                self.resume_poll(poll);
            }
        }
    }

    pub(crate) fn resume_all_polls(self: &Arc<Self>) {
        for poll in self.held.take_where(|_| true) {
            self.resume_poll(poll);
        }
    }

    /// Resuming such a poll refuses it, because the rights are checked again before a pull is answered.
    pub(crate) fn refuse_unauthorized_polls(self: &Arc<Self>) {
        let lacks_right = |poll: &LongPoll| !poll.plan.rights.allows(poll.plan.needed_rights());
        for poll in self.held.take_where(lacks_right) {
            self.resume_poll(poll);
        }
    }

    /// Answers a group's long polls in the queues that a seek has moved, so that the next pulls follow the seek.
    pub(crate) fn end_polls_after_seek(
        &self,
        (group, topic): (&str, &str),
        targets: &QueueOffsets,
    ) {
        let is_moved = |LongPoll { plan, .. }: &LongPoll| {
            plan.consumer_group() == group
                && *plan.topic == *topic
                && targets.contains_key(&plan.queue_id)
        };
        for poll in self.held.take_where(is_moved) {
            // This broker is the master, so the consumer gets an empty answer and pulls here again.
            poll.plan.redirect_to_master(self, poll.responder);
        }
    }

    /// Answers the long polls of a deleted topic. If the topic were recreated, its first messages would lie below the
    /// polls' offsets, and would not wake them.
    pub(crate) fn resume_polls_of_topic(self: &Arc<Self>, topic: &str) {
        let pulls = self.clone();
        let taken = self.held.take_where(|poll| *poll.plan.topic == *topic);
        // Answer from another task, because the caller holds the lock for metadata changes.
        self.tasks.spawn(async move {
            for poll in taken {
                pulls.resume_poll(poll);
            }
        });
    }
}
