//! The job queues of the workers.
//!
//! The jobs `Confirmed`, `Withheld` and `Forwarded` tell a worker how far the answer to a receive request has got on
//! its way to the consumer, so that the worker can requeue the messages of a lost answer (`lost_answers.rs`).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::base::{Mutex, Refusal, rank};

use super::connection::Consumer;
use super::directory::Directory;
use super::exchange::{ReceiveRequest, ReceivedBatch};
use super::recent_answers::Answer;
use super::recipients::Recipients;
use super::sdk_clients::SdkClients;
use super::settlement::{DeliveryHandle, SettleJob};

/// The minimum time that a request gets while messages are still unsearched. With a selective filter, finding a match
/// can take longer than the request's poll time, which may be zero.
///
/// This time plus one round must stay below one second, because a proxy waits only that long beyond the poll time.
pub(super) const MIN_SEARCH_TIME: Duration = Duration::from_millis(600);

pub(crate) enum Job {
    Receive(Waiter),
    Settle(SettleJob),
    /// A proxy has forwarded an answer to its client. The handle is that of the answer's first message.
    Forwarded(DeliveryHandle),
    /// The journal record of this answer's delivery is now durable.
    Confirmed(Answer),
    /// The record of the delivery did not become durable, so the consumer got an error instead of this answer.
    Withheld(Answer),
    /// The consumer with this `Consumer::holder_id` has left the group.
    Leave(u32),
    /// Accounts have changed, so access rights must be checked again.
    CheckRights,
}

pub(crate) type Reply = Box<dyn FnOnce(Result<&ReceivedBatch, Refusal>) + Send + Sync>;

pub(crate) struct Waiter {
    pub(super) request: ReceiveRequest,
    pub(super) arrived_at: Instant,
    pub(super) poll_deadline: Instant,
    pub(super) reply: Reply,
    pub(super) _count_guard: WaiterCountGuard,
}

impl Waiter {
    pub(super) fn deadline(&self, has_unsearched_messages: bool) -> Instant {
        if has_unsearched_messages {
            self.poll_deadline.max(self.arrived_at + MIN_SEARCH_TIME)
        } else {
            self.poll_deadline
        }
    }

    pub(super) fn answer(self, outcome: Result<&ReceivedBatch, Refusal>) {
        (self.reply)(outcome);
    }
}

pub(super) struct WaiterCountGuard(pub(super) Arc<AtomicUsize>);

impl Drop for WaiterCountGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

#[derive(Default)]
pub(super) struct Mailbox {
    pub(super) jobs: Mutex<Vec<Job>>,
    pub(super) wake: Notify,
}

impl Mailbox {
    pub(super) fn post(&self, job: Job) {
        self.jobs.lock().push(job);
        self.wake.notify_one();
    }

    pub(super) fn take_settle_jobs(&self) -> Vec<SettleJob> {
        let mut jobs = self.jobs.lock();
        let mut settle_jobs = Vec::new();
        for job in std::mem::take(&mut *jobs) {
            match job {
                Job::Settle(settle_job) => settle_jobs.push(settle_job),
                other => jobs.push(other),
            }
        }
        settle_jobs
    }
}

#[derive(Default)]
pub(crate) struct Workers {
    pub(super) mailboxes: Mutex<Directory<Mailbox>, { rank::TABLE }>,
    pub(crate) sdk_clients: SdkClients,
    pub(crate) recipients: Recipients,
    pub(super) waiters: Arc<AtomicUsize>,
}

impl Workers {
    pub(crate) fn has_waiters(&self) -> bool {
        self.waiters.load(Ordering::SeqCst) > 0
    }

    /// Wakes the workers for a topic's new messages. For retries, `origin` is their original topic, if it is known.
    pub(crate) fn notify_new_messages(&self, topic: &str, origin: Option<&str>) {
        let mailboxes = self.mailboxes.lock();
        mailboxes.for_each_affected(topic, origin, |mailbox| mailbox.wake.notify_one());
    }

    /// Makes all workers refuse the waiters of consumers that have lost access, and stop renewing their messages.
    pub(crate) fn check_rights(&self) {
        for mailbox in self.mailboxes.lock().all() {
            mailbox.post(Job::CheckRights);
        }
    }

    pub(crate) fn member_left(&self, group: &str, consumer: &Consumer) {
        for mailbox in self.mailboxes.lock().of_group(group) {
            mailbox.post(Job::Leave(consumer.holder_id()));
        }
    }

    pub(crate) fn notify_forwarded(&self, (group, topic): (&str, &str), first: DeliveryHandle) {
        if let Some(mailbox) = self.mailboxes.lock().get(group, topic) {
            mailbox.post(Job::Forwarded(first));
        }
    }
}
