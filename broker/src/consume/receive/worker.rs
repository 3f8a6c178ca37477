//! The event loop of a worker, which is spawned on demand and ends when idle. It processes requests serially, so that
//! no message is handed out twice.
//!
//! Acknowledgements that arrive while the worker is busy are written as one journal record. Those that arrive while it
//! only waits for a filter server are processed at once.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_common::acl::{AccessLevel, Caller, Right};
use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::code::response;
use minimq_protocol::header::{POLLING_FULL, POLLING_TIMEOUT};
use minimq_protocol::name;
use minimq_protocol::refusal::RefusalKind;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::connection::Consumer;
use super::due::TopicHash;
use super::exchange::{ReceiveRequest, ReceivedBatch};
use super::holders::Departure;
use super::mailbox::{Job, Mailbox, Reply, Waiter, WaiterCountGuard};
use super::queue_ref::PlannedSteps;
use super::recent_answers::{Answer, RecentAnswers};
use super::service::ReceiveService;
use super::settlement::{DeliveryHandle, SettleReceiver, Settlement};
use super::take::{Round, TakeOutcome};
use super::worker_state::GroupWorker;
use crate::base::{HashMap, Mutex, Refusal, spawn};
use crate::log::Durability;
use crate::state::{MAX_QUEUES, step_changes};
use crate::statistics::GetCache;

/// How often a worker checks for changes that send no notification: closed connections, new queues, and a change of the
/// broker's role or of the clock.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A round over the waiters pauses after this time, so that the worker can admit new requests and answer those that
/// have timed out.
const MAX_ROUND_TIME: Duration = Duration::from_millis(200);
/// How long after its deadline a proxy's request may wait for an ordered delivery to become durable. The proxy gives up
/// one second after the deadline. Direct clients need no such limit, because they wait longer than the broker waits for
/// the disk and the slaves.
const PROXY_DURABILITY_TIMEOUT: Duration = Duration::from_millis(900);
/// The scan for timeouts visits all waiters, so scans are at least `waiters / WAITERS_PER_MS` milliseconds apart.
const WAITERS_PER_MS: usize = 256;

impl ReceiveService {
    /// Queues a receive request. `reply` is called with messages or a refusal, which is `POLLING_TIMEOUT` if no message
    /// arrives before `poll_deadline`.
    pub(crate) fn receive(
        self: &Arc<Self>,
        (group, topic): (&str, &str),
        request: ReceiveRequest,
        poll_deadline: Instant,
        reply: Reply,
    ) {
        self.workers.waiters.fetch_add(1, Ordering::SeqCst);
        let _count_guard = WaiterCountGuard(self.workers.waiters.clone());
        self.submit(
            group,
            topic,
            Job::Receive(Waiter {
                request,
                arrived_at: Instant::now(),
                poll_deadline,
                reply,
                _count_guard,
            }),
        );
    }

    /// Queues a request to settle messages. The result arrives before the change is durable.
    pub(crate) fn settle(
        self: &Arc<Self>,
        (group, topic): (&str, &str),
        handles: Vec<DeliveryHandle>,
        settlement: Settlement,
    ) -> SettleReceiver {
        let (result_sender, result_receiver) = oneshot::channel();
        self.submit(
            group,
            topic,
            Job::Settle((handles, settlement, result_sender)),
        );
        result_receiver
    }

    fn submit(self: &Arc<Self>, group: &str, topic: &str, job: Job) {
        let mut mailboxes = self.workers.mailboxes.lock();
        if let Some(mailbox) = mailboxes.get(group, topic) {
            return mailbox.post(job);
        }
        let (group, topic, mailbox): (Arc<str>, Arc<str>, Arc<Mailbox>) =
            (group.into(), topic.into(), Arc::default());
        mailbox.jobs.lock().push(job);
        mailboxes.insert(&group, &topic, &mailbox);
        drop(mailboxes);
        let worker = GroupWorker {
            service: self.clone(),
            retry_topic: name::retry_topic(&group).into(),
            topic_hash: TopicHash::of(&topic),
            group,
            topic,
            mailbox,
            waiters: VecDeque::new(),
            next_timeout: Instant::now(),
            next_queue: fastrand::usize(..MAX_QUEUES as usize),
            throttled: Vec::new(),
            holders: HashMap::default(),
            trials: Vec::new(),
            answers: RecentAnswers::default(),
            stats_cache: GetCache::default(),
            archive_loads: Mutex::default(),
        };
        spawn(worker.run());
    }
}

impl GroupWorker {
    pub(super) fn settings(&self) -> Arc<SubscriptionGroupConfig> {
        self.service.groups.get(&self.group).unwrap_or_default()
    }

    /// Returns the journal's end after the write. Writes nothing and returns `None` if a topic was deleted meanwhile,
    /// or if `is_still_valid` returns false. `is_still_valid` is called under the journal's lock.
    pub(super) fn write(
        &self,
        steps: PlannedSteps,
        is_still_valid: impl FnOnce() -> bool,
    ) -> Result<Option<i64>, Refusal> {
        let steps_by_topic = [
            (&self.topic, steps.topic.0),
            (&self.retry_topic, steps.retry.0),
        ];
        let mut writer = self.service.log.writer()?;
        let is_deleted = |(topic, steps): &(&Arc<str>, Vec<_>)| {
            !steps.is_empty() && !self.service.topics.contains(topic)
        };
        if !is_still_valid() || steps_by_topic.iter().any(is_deleted) {
            return Ok(None);
        }
        let max_queues = writer.max_queues_per_change();
        writer.write(steps_by_topic.into_iter().flat_map(|(topic, steps)| {
            step_changes((&self.group, topic), steps.into_iter(), max_queues)
        }))?;
        Ok(Some(writer.end()))
    }

    /// Awaits a call to another server, and meanwhile processes settle requests, which need no other server.
    pub(super) async fn settle_during<R>(&self, call: impl Future<Output = R>) -> R {
        let mut call = std::pin::pin!(call);
        let mut was_woken = false;
        let result = loop {
            tokio::select! {
                biased;
                result = &mut call => break result,
                () = self.mailbox.wake.notified() => was_woken = true,
            }
            self.settle(self.mailbox.take_settle_jobs());
        };
        // Pass the wake-up on to the main loop, since it may have been for another kind of job.
        if was_woken {
            self.mailbox.wake.notify_one();
        }
        result
    }

    pub(super) fn refuse_all(&mut self, refusal: &Refusal) {
        for waiter in std::mem::take(&mut self.waiters) {
            waiter.answer(Err(refusal.clone()));
        }
    }

    async fn run(mut self) {
        let stopping = self.service.stopping.clone();
        let mut last_check = Instant::now();
        let mut is_idle = false;
        let mut earliest_timeout_scan = last_check;
        loop {
            let jobs = std::mem::take(&mut *self.mailbox.jobs.lock());
            let mut settlements = Vec::new();
            is_idle &= jobs.is_empty();
            for job in jobs {
                match job {
                    Job::Receive(waiter) => self.admit(waiter),
                    Job::Settle(settle_job) => settlements.push(settle_job),
                    Job::CheckRights => self.drop_unauthorized_consumers(),
                    Job::Forwarded(first_message) => self.answers.mark_forwarded(first_message),
                    Job::Confirmed(answer) => self.answers.remove_unconfirmed(&answer),
                    Job::Withheld(answer) => {
                        self.answers.remove_unconfirmed(&answer);
                        self.requeue_now(&answer);
                    }
                    Job::Leave(holder_id) => {
                        // First apply the settlements that the consumer sent before it left.
                        self.settle(std::mem::take(&mut settlements));
                        self.remove_consumer(holder_id);
                    }
                }
            }
            self.settle(settlements);
            if last_check.elapsed() >= CHECK_INTERVAL {
                last_check = Instant::now();
                self.waiters
                    .retain(|waiter| !waiter.request.connection.is_closed());
                self.requeue_from_lost_proxies();
                self.release_dead_holders();
            }
            // Read the clock before the search, so that a message that becomes due during it is not missed.
            let now_ms = self.service.clock.now_ms();
            let has_more_to_search = self.serve_round().await;
            let is_stopping = stopping.is_cancelled();
            let now = Instant::now();
            if is_stopping || now >= self.next_timeout.max(earliest_timeout_scan) {
                self.expire_waiters(now, has_more_to_search);
                self.next_timeout = self
                    .waiters
                    .iter()
                    .map(|waiter| waiter.poll_deadline)
                    .fold(now + CHECK_INTERVAL, Instant::min);
                earliest_timeout_scan =
                    now + Duration::from_millis((self.waiters.len() / WAITERS_PER_MS) as u64);
            }
            // Exit if the worker was idle before its last sleep, and no job has come since. `submit` posts jobs under
            // the `mailboxes` lock too, so none is lost.
            if is_stopping || is_idle {
                let mut mailboxes = self.service.workers.mailboxes.lock();
                if self.mailbox.jobs.lock().is_empty() {
                    return self.unregister(&mut mailboxes);
                }
            }
            is_idle =
                self.waiters.is_empty() && self.holders.is_empty() && self.answers.are_all_sent();
            if has_more_to_search && !self.waiters.is_empty() {
                self.wait_for_archive().await;
                tokio::task::yield_now().await;
                continue;
            }
            // Sleep until the next periodic check or wake-up. With waiters, also wake when a message becomes due, a
            // waiter times out, or a quota allows more.
            let mut earliest_due_ms = None;
            self.for_each_queue(|_, queue| {
                earliest_due_ms = earliest_due_ms
                    .into_iter()
                    .chain(queue.next_due_ms(now_ms))
                    .min();
            });
            let until_due = earliest_due_ms.map(|due_ms: i64| {
                Duration::from_millis((due_ms - self.service.clock.now_ms()).max(0) as u64)
            });
            let max_sleep = until_due
                .filter(|_| !self.waiters.is_empty())
                .map_or(CHECK_INTERVAL, |due| due.min(CHECK_INTERVAL));
            let mut wake_at = now + max_sleep;
            if !self.waiters.is_empty() {
                wake_at = wake_at.min(self.next_timeout.max(earliest_timeout_scan));
                wake_at = self
                    .throttled
                    .iter()
                    .map(|(_, until)| *until)
                    .fold(wake_at, Instant::min);
            }
            let woken = tokio::time::timeout_at(wake_at, self.mailbox.wake.notified());
            stopping.run_until_cancelled(woken).await;
        }
    }

    fn admit(&mut self, waiter: Waiter) {
        let limit = self.service.config.get().max_held_pulls;
        if self.service.workers.waiters.load(Ordering::SeqCst) > limit {
            let why =
                format!("the broker already holds {limit} requests for messages (maxHeldPulls)");
            return waiter.answer(Err(Refusal::new(POLLING_FULL, why)));
        }
        if let Some(id) = &waiter.request.attempt_id {
            self.requeue_if_repeated(id);
        }
        // A request for 0 messages needs no search, so it waits neither for a quota nor behind other requests.
        if waiter.request.count == 0 {
            let result = self.init_cursors_only(&waiter.request);
            return waiter.answer(result.as_ref().map_err(Refusal::clone));
        }
        self.next_timeout = self.next_timeout.min(waiter.poll_deadline);
        self.waiters.push_back(waiter);
    }

    /// Makes one pass over the waiters, and searches for their messages. A request that exceeds a quota keeps waiting,
    /// and all requests of its account are skipped until the quota allows more.
    ///
    /// Returns `true` if the round or one of its searches stopped early, so that the next round should not wait for new
    /// messages.
    async fn serve_round(&mut self) -> bool {
        // The searches that have yielded no message in this round, even if they were incomplete. Further requests for
        // the same search are skipped. A search is a queue id (`None` means all queues), and a filter if they differ.
        let mut empty_searches = BTreeSet::new();
        let filters_differ = self
            .service
            .clients
            .filters_differ(&self.group, &self.topic);
        let search_of = |request: &ReceiveRequest| {
            let filter = request.reader.filter_id().filter(|_| filters_differ);
            (request.queue_id, filter)
        };
        let mut has_more_to_search = false;
        let deadline = Instant::now() + MAX_ROUND_TIME;
        // The deadline applies only once a search has found something to do. An interrupted round continues at once, so
        // a worker with many waiters and only empty queues would otherwise never sleep.
        let mut has_worked = false;
        let mut index = 0;
        self.throttled.retain(|(_, until)| *until > Instant::now());
        self.forget_ended_trials();
        while index < self.waiters.len() && !empty_searches.contains(&(None, None)) {
            let request = &self.waiters[index].request;
            let is_throttled = self
                .throttled
                .iter()
                .any(|(rights, _)| rights.is_same_account(&request.rights));
            if is_throttled
                || empty_searches.contains(&search_of(request))
                || self.is_busy_with_trial(request)
            {
                index += 1;
                continue;
            }
            if has_worked && Instant::now() >= deadline {
                // The next round begins with the requests that this one has not reached.
                self.waiters.rotate_left(index);
                return true;
            }
            let account = request.rights.caller().map(Caller::name);
            let grant = match self
                .service
                .quotas
                .grant(&self.group, account, request.count)
            {
                Ok(grant) => grant,
                Err(exceeded) => {
                    exceeded.count_limited();
                    self.throttled
                        .push((request.rights.clone(), exceeded.retry_at()));
                    index += 1;
                    continue;
                }
            };
            let Some(waiter) = self
                .waiters
                .remove(index)
                .filter(|waiter| !waiter.request.connection.is_closed())
            else {
                continue;
            };
            // Capture the flush and replication requirements before `take` journals the delivery.
            let durability = self.service.log.capture_durability().allow_without_slave();
            let round = Round {
                deadline,
                // An earlier search of this round has already initialized the queues.
                queues_initialized: !empty_searches.is_empty(),
            };
            let taken = self.take(&waiter.request, grant, round).await;
            has_more_to_search |= matches!(taken, Ok(TakeOutcome::Incomplete));
            has_worked |= !matches!(taken, Ok(TakeOutcome::Nothing | TakeOutcome::Busy));
            match taken {
                Ok(TakeOutcome::Busy) => {
                    self.waiters.insert(index, waiter);
                    index += 1;
                }
                Ok(TakeOutcome::Incomplete | TakeOutcome::Nothing) => {
                    empty_searches.insert(search_of(&waiter.request));
                    self.waiters.insert(index, waiter);
                    index += 1;
                }
                Ok(TakeOutcome::Messages(batch)) => {
                    // Another filter's search may have stopped before these messages.
                    has_more_to_search |= filters_differ && !empty_searches.is_empty();
                    self.answers.add(&waiter.request, &batch);
                    if waiter.request.auto_renew {
                        self.add_holder(
                            Consumer::of(&waiter.request),
                            waiter.request.rights.clone(),
                            batch.pop_ms,
                        );
                    }
                    // An unordered delivery need not be durable: a failover that loses its record only redelivers the
                    // messages early.
                    if !batch.is_in_order || durability.needs_no_wait(&self.service.log) {
                        waiter.answer(Ok(&batch));
                        continue;
                    }
                    self.answer_when_durable(waiter, batch, durability);
                }
                Err(refusal) => waiter.answer(Err(refusal)),
            }
        }
        has_more_to_search
    }

    /// Sends an ordered delivery from another task once its journal record is durable. Until then its messages are not
    /// redelivered, even if their invisible time ends. On failure the consumer gets a refusal, and the worker requeues
    /// the messages.
    fn answer_when_durable(
        &mut self,
        waiter: Waiter,
        batch: ReceivedBatch,
        durability: Durability,
    ) {
        self.answers.unconfirmed.extend(&batch.positions);
        let (service, group, topic) =
            (self.service.clone(), self.group.clone(), self.topic.clone());
        spawn(async move {
            let durable = durability.wait(&service.log, batch.journal_end);
            let is_from_proxy = waiter.request.sdk_client.is_some();
            let outcome = if is_from_proxy {
                let why = "The disk or the slaves have not confirmed the delivery within the time of the request: try \
                           again";
                tokio::time::timeout_at(waiter.poll_deadline + PROXY_DURABILITY_TIMEOUT, durable)
                    .await
                    .unwrap_or_else(|_| Err(Refusal::unavailable(RefusalKind::Unconfirmed, why)))
            } else {
                durable.await
            };
            // Check that this broker is still master: while its disk hung, a successor may have delivered later
            // messages.
            let outcome = outcome.and_then(|()| service.log.check_changes_allowed());
            let answer = Answer::new(&waiter.request, &batch);
            let job = match outcome {
                Ok(()) => Job::Confirmed(answer),
                Err(_) => Job::Withheld(answer),
            };
            service.submit(&group, &topic, job);
            waiter.answer(outcome.map(|()| &batch));
        });
    }

    fn remove_waiters(&mut self, predicate: impl Fn(&Waiter) -> bool) -> VecDeque<Waiter> {
        if !self.waiters.iter().any(&predicate) {
            return VecDeque::new();
        }
        let (removed, others) = std::mem::take(&mut self.waiters)
            .into_iter()
            .partition(predicate);
        self.waiters = others;
        removed
    }

    fn remove_consumer(&mut self, holder_id: u32) {
        for waiter in
            self.remove_waiters(|waiter| Consumer::of(&waiter.request).holder_id() == holder_id)
        {
            // A proxy polls again after `POLLING_TIMEOUT`. It may not know that its client has left through another
            // proxy, so answer with a code that stops the polling.
            let code = match waiter.request.sdk_client {
                Some(_) => response::CONSUMER_NOT_ONLINE,
                None => POLLING_TIMEOUT,
            };
            waiter.answer(Err(Refusal::new(code, "the consumer has left its group")));
        }
        self.release(holder_id, Departure::Left);
    }

    fn expire_waiters(&mut self, now: Instant, has_more_to_search: bool) {
        if self.service.stopping.is_cancelled() {
            return self.refuse_all(&Refusal::unavailable(
                RefusalKind::Stopping,
                "The broker is stopping",
            ));
        }
        for waiter in self.remove_waiters(|waiter| now >= waiter.deadline(has_more_to_search)) {
            // If the search is stuck because the filter server is down, report that. A plain timeout would look like an
            // empty topic.
            let outage = has_more_to_search.then(|| {
                self.service
                    .filters
                    .refusal_if_unavailable(&self.group, &self.topic)
            });
            let timeout = || Refusal {
                kind: has_more_to_search.then_some(RefusalKind::Searching),
                ..Refusal::new(POLLING_TIMEOUT, "no message came in time")
            };
            waiter.answer(Err(outage.flatten().unwrap_or_else(timeout)));
        }
    }

    /// The access rights that a consumer needs for as long as it waits or holds messages.
    pub(super) fn needed_rights(&self) -> [Right<'_>; 2] {
        AccessLevel::Consume.on_both(&self.group, &self.topic)
    }

    fn drop_unauthorized_consumers(&mut self) {
        for waiter in std::mem::take(&mut self.waiters) {
            match waiter.request.rights.require(self.needed_rights()) {
                Ok(()) => self.waiters.push_back(waiter),
                Err(denied) => waiter.answer(Err(denied.into())),
            }
        }
        let unauthorized_holder_ids: Vec<u32> = self
            .holders
            .iter()
            .filter(|(_, holder)| !holder.rights.allows(self.needed_rights()))
            .map(|(id, _)| *id)
            .collect();
        for holder_id in unauthorized_holder_ids {
            self.release(holder_id, Departure::Left);
        }
    }
}
