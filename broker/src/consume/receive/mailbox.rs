//! The job queues of the POP workers. Each group and topic has one worker task, to which request handlers post jobs
//! through its `Mailbox`.

use std::collections::HashSet;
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
use super::sdk_clients::SdkClients;
use super::settlement::{DeliveryHandle, SettleJob};

/// While unsearched messages remain, even a request that does not long-poll gets this much time. Together with one more
/// search round, that stays below the one second that a proxy keeps in reserve.
pub(super) const MIN_SEARCH_TIME: Duration = Duration::from_millis(600);

pub(crate) enum Job {
    Receive(Waiter),
    /// Acknowledge, delay or retry delivered messages.
    Settle(SettleJob),
    /// A proxy has forwarded to its client the answer that began with this message.
    Forwarded(DeliveryHandle),
    /// The journal record of this delivery is durable on the disk and the slaves.
    Confirmed(Answer),
    /// The delivery was not confirmed, so the consumer got a refusal instead of this answer.
    Withheld(Answer),
    /// The consumer with this holder id has left the group.
    Leave(u32),
    /// Accounts have changed, so access rights must be checked again.
    CheckRights,
}

/// The callback that takes the answer to a receive request.
pub(crate) type Reply = Box<dyn FnOnce(Result<&ReceivedBatch, Refusal>) + Send + Sync>;

/// A receive request that waits for messages.
pub(crate) struct Waiter {
    pub(super) request: ReceiveRequest,
    pub(super) arrived: Instant,
    pub(super) until: Instant,
    pub(super) reply: Reply,
    pub(super) _count_guard: WaiterCountGuard,
}

impl Waiter {
    /// When the request times out. `has_more`: the queues still have unsearched messages.
    pub(super) fn deadline(&self, has_more: bool) -> Instant {
        if has_more {
            self.until.max(self.arrived + MIN_SEARCH_TIME)
        } else {
            self.until
        }
    }

    pub(super) fn answer(self, outcome: Result<&ReceivedBatch, Refusal>) {
        (self.reply)(outcome);
    }
}

/// Decrements the broker's count of waiting requests when dropped.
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

/// The workers of a broker.
#[derive(Default)]
pub(crate) struct Workers {
    pub(super) mailboxes: Mutex<Directory<Mailbox>, { rank::TABLE }>,
    pub(crate) sdk_clients: SdkClients,
    pub(super) waiters: Arc<AtomicUsize>,
    /// The (group, topic) pairs in which a FIFO topic was consumed without ordering.
    pub(crate) unordered: Mutex<HashSet<(Arc<str>, Arc<str>)>>,
}

impl Workers {
    pub(crate) fn has_waiters(&self) -> bool {
        self.waiters.load(Ordering::SeqCst) > 0
    }

    /// Wakes the workers for a topic's new messages. For retried messages, `origin` is their original topic, if they
    /// name one.
    pub(crate) fn arrived(&self, topic: &str, origin: Option<&str>) {
        let mailboxes = self.mailboxes.lock();
        mailboxes.for_each_affected(topic, origin, |mailbox| mailbox.wake.notify_one());
    }

    /// Refuses the waiting requests whose right was withdrawn, and stops renewing the messages of their consumers.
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

    /// Reports that a proxy has forwarded the answer that began with this message.
    pub(crate) fn notify_forwarded(&self, (group, topic): (&str, &str), first: DeliveryHandle) {
        if let Some(mailbox) = self.mailboxes.lock().get(group, topic) {
            mailbox.post(Job::Forwarded(first));
        }
    }
}
