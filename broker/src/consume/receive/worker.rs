//! One task for each group and topic does its requests in turn, so that no message is handed out twice. It ends when it is idle.
//! Acknowledgements that arrive while it works go into one record. While it waits for a filter server, it does them at once.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_common::acl::internal::{AccessLevel, Caller, Right};
use minimq_protocol::body::FullGroup;
use minimq_protocol::code::response;
use minimq_protocol::header::{POLLING_FULL, POLLING_TIMEOUT};
use minimq_protocol::name;
use minimq_protocol::refusal::RefusalKind;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::mailbox::{Counted, Job, Mailbox, Reply, Waiter};
use super::worker_state::GroupWorker;
use crate::base::{HashMap, Mutex, Refusal, spawn};
use crate::log::Durability;
use crate::state::{MAX_QUEUES, step_changes};
use crate::statistics::GetCache;

use super::connection::Consumer;
use super::due::TopicHash;
use super::exchange::{ReceiveRequest, ReceivedBatch};
use super::holders::Departure;
use super::queue_ref::PlannedSteps;
use super::recent_answers::{Answer, RecentAnswers};
use super::service::Receives;
use super::settlement::{Handle, Outcome, Settlement};
use super::take::{Round, Taken};

/// How often a worker looks for what nobody tells it: closed connections, new queues, a change of the role or of the clock.
const TICK: Duration = Duration::from_millis(500);
/// Searches pause after this time, so that the worker can admit new requests and answer those whose time is over.
const ROUND_TIME: Duration = Duration::from_millis(200);
/// How much of that second an answer may wait for the disk and the slaves. Other clients wait longer than these can take.
const PROXY_RESERVE: Duration = Duration::from_millis(900);
/// Finding the requests whose time is over takes a look at all. For each so many, a millisecond passes between two such looks.
const WAITERS_PER_MS: usize = 256;

impl Receives {
    /// Calls `reply` with messages, or with a refusal. That is `POLLING_TIMEOUT` if none has come `until` then.
    pub(crate) fn receive(
        self: &Arc<Self>,
        (group, topic): (&str, &str),
        request: ReceiveRequest,
        until: Instant,
        reply: Reply,
    ) {
        self.workers.waiters.fetch_add(1, Ordering::SeqCst);
        let _counted = Counted(self.workers.waiters.clone());
        self.submit(
            group,
            topic,
            Job::Receive(Waiter {
                request,
                arrived: Instant::now(),
                until,
                reply,
                _counted,
            }),
        );
    }

    /// Acknowledges messages or puts them off. The outcome comes before the change is durable.
    pub(crate) fn settle(
        self: &Arc<Self>,
        (group, topic): (&str, &str),
        handles: Vec<Handle>,
        settlement: Settlement,
    ) -> Outcome {
        let (answer, outcome) = oneshot::channel();
        self.submit(group, topic, Job::Settle((handles, settlement, answer)));
        outcome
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
            receives: self.clone(),
            retry_topic: name::retry_topic(&group).into(),
            topic_hash: TopicHash::of(&topic),
            group,
            topic,
            mailbox,
            waiters: VecDeque::new(),
            next_timeout: Instant::now(),
            turn: fastrand::usize(..MAX_QUEUES as usize),
            limited: Vec::new(),
            holders: HashMap::default(),
            answers: RecentAnswers::default(),
            gets: GetCache::default(),
            archive_loads: Mutex::default(),
        };
        spawn(worker.run());
    }
}

impl GroupWorker {
    pub(super) fn settings(&self) -> FullGroup {
        self.receives.groups.entry(&self.group).unwrap_or_default()
    }

    /// Writes steps, and returns the end of the journal. `None`, and nothing is written, if what they were planned for no longer
    /// `holds`, or a topic was deleted meanwhile.
    pub(super) fn write(
        &self,
        steps: PlannedSteps,
        holds: impl FnOnce() -> bool,
    ) -> Result<Option<i64>, Refusal> {
        let lanes = [
            (&self.topic, steps.topic.0),
            (&self.retry_topic, steps.retry.0),
        ];
        let mut writer = self.receives.log.writer()?;
        let is_deleted = |(topic, steps): &(&Arc<str>, Vec<_>)| {
            !steps.is_empty() && !self.receives.topics.contains(topic)
        };
        if !holds() || lanes.iter().any(is_deleted) {
            return Ok(None);
        }
        let most = writer.most_queues();
        writer.write(lanes.into_iter().flat_map(|(topic, steps)| {
            step_changes((&self.group, topic), steps.into_iter(), most)
        }))?;
        Ok(Some(writer.end()))
    }

    /// Waits for another server, and meanwhile acknowledges and puts off messages, which needs no other server.
    pub(super) async fn settle_during<R>(&self, call: impl Future<Output = R>) -> R {
        let mut call = std::pin::pin!(call);
        let mut was_woken = false;
        let result = loop {
            tokio::select! {
                biased;
                result = &mut call => break result,
                () = self.mailbox.wake.notified() => was_woken = true,
            }
            self.settle(self.mailbox.take_settlings());
        };
        // The other reasons for a wake-up are still to be looked at.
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
        let stopping = self.receives.stopping.clone();
        let mut looked = Instant::now();
        let mut is_idle = false;
        let mut no_timeouts_before = looked;
        loop {
            let jobs = std::mem::take(&mut *self.mailbox.jobs.lock());
            let mut settlements = Vec::new();
            is_idle &= jobs.is_empty();
            for job in jobs {
                match job {
                    Job::Receive(waiter) => self.admit(waiter),
                    Job::Settle(settling) => settlements.push(settling),
                    Job::CheckRights => self.check_rights(),
                    Job::PassedOn(first) => self.answers.passed_on(first),
                    Job::Confirmed(answer) => self.answers.end_wait(&answer),
                    Job::Withheld(answer) => {
                        self.answers.end_wait(&answer);
                        self.take_back_at_once(&answer);
                    }
                    Job::Leave(consumer) => {
                        // What it has said about its messages before it left still counts.
                        self.settle(std::mem::take(&mut settlements));
                        self.let_go(consumer);
                    }
                }
            }
            self.settle(settlements);
            if looked.elapsed() >= TICK {
                looked = Instant::now();
                self.waiters
                    .retain(|waiter| !waiter.request.connection.is_closed());
                self.take_back_from_lost_proxies();
                self.release_the_dead();
            }
            // Before the search, so that what becomes due during it is not missed.
            let now_ms = self.receives.clock.now_ms();
            let has_more = self.serve().await;
            let is_stopping = stopping.is_cancelled();
            let now = Instant::now();
            if is_stopping || now >= self.next_timeout.max(no_timeouts_before) {
                self.dismiss(now, has_more);
                self.next_timeout = self
                    .waiters
                    .iter()
                    .map(|waiter| waiter.until)
                    .fold(now + TICK, Instant::min);
                no_timeouts_before =
                    now + Duration::from_millis((self.waiters.len() / WAITERS_PER_MS) as u64);
            }
            if is_stopping || is_idle {
                let mut mailboxes = self.receives.workers.mailboxes.lock();
                if self.mailbox.jobs.lock().is_empty() {
                    return self.leave(&mut mailboxes);
                }
            }
            is_idle =
                self.waiters.is_empty() && self.holders.is_empty() && self.answers.are_all_sent();
            if has_more && !self.waiters.is_empty() {
                self.wait_for_archive().await;
                tokio::task::yield_now().await;
                continue;
            }
            let mut due_ms = None;
            self.each_queue(|_, queue| {
                due_ms = due_ms.into_iter().chain(queue.next_due_ms(now_ms)).min();
            });
            let due = due_ms.map(|due_ms: i64| {
                Duration::from_millis((due_ms - self.receives.clock.now_ms()).max(0) as u64)
            });
            let due = due
                .filter(|_| !self.waiters.is_empty())
                .map_or(TICK, |due| due.min(TICK));
            let mut next = now + due;
            if !self.waiters.is_empty() {
                next = next.min(self.next_timeout.max(no_timeouts_before));
                next = self
                    .limited
                    .iter()
                    .map(|(_, until)| *until)
                    .fold(next, Instant::min);
            }
            let woken = tokio::time::timeout_at(next, self.mailbox.wake.notified());
            stopping.run_until_cancelled(woken).await;
        }
    }

    fn admit(&mut self, waiter: Waiter) {
        let most = self.receives.config.get().max_held_pulls;
        if self.receives.workers.waiters.load(Ordering::SeqCst) > most {
            let why =
                format!("the broker already holds {most} requests for messages (maxHeldPulls)");
            return waiter.answer(Err(Refusal::new(POLLING_FULL, why)));
        }
        if let Some(id) = &waiter.request.attempt_id {
            self.take_back_repeated(id);
        }
        // It needs no search, so it waits neither for a quota nor behind other requests.
        if waiter.request.count == 0 {
            let begun = self.begin_only(&waiter.request);
            return waiter.answer(begun.as_ref().map_err(Refusal::clone));
        }
        self.next_timeout = self.next_timeout.min(waiter.until);
        self.waiters.push_back(waiter);
    }

    /// Answers the waiters that get messages or a refusal. Returns whether there is more to look through.
    async fn serve(&mut self) -> bool {
        // What one request does not get, another one for the same queues does not get either.
        let mut empty = BTreeSet::new();
        let mut has_more = false;
        let deadline = Instant::now() + ROUND_TIME;
        // A round that finds only empty queues must get to its end, or the worker would never rest.
        let mut has_worked = false;
        let mut at = 0;
        self.limited.retain(|(_, until)| *until > Instant::now());
        while at < self.waiters.len() && !empty.contains(&None) {
            let request = &self.waiters[at].request;
            let is_limited = self
                .limited
                .iter()
                .any(|(rights, _)| rights.is_same_account(&request.rights));
            if is_limited || empty.contains(&request.queue_id) {
                at += 1;
                continue;
            }
            if has_worked && Instant::now() >= deadline {
                // The next round begins with those that have not had their turn.
                self.waiters.rotate_left(at);
                return true;
            }
            let account = request.rights.caller().map(Caller::name);
            let grant = match self
                .receives
                .quotas
                .grant(&self.group, account, request.count)
            {
                Ok(grant) => grant,
                Err(exceeded) => {
                    exceeded.count_limited();
                    self.limited
                        .push((request.rights.clone(), exceeded.next_try()));
                    at += 1;
                    continue;
                }
            };
            let Some(waiter) = self
                .waiters
                .remove(at)
                .filter(|waiter| !waiter.request.connection.is_closed())
            else {
                continue;
            };
            let durability = self.receives.log.begin_change().allow_without_slave();
            let round = Round {
                deadline,
                has_begun_queues: !empty.is_empty(),
            };
            let taken = self.take(&waiter.request, grant, round).await;
            has_more |= matches!(taken, Ok(Taken::Paused));
            has_worked |= !matches!(taken, Ok(Taken::Nothing));
            match taken {
                Ok(Taken::Paused | Taken::Nothing) => {
                    empty.insert(waiter.request.queue_id);
                    self.waiters.insert(at, waiter);
                    at += 1;
                }
                Ok(Taken::Messages(batch)) => {
                    self.answers.add(&waiter.request, &batch);
                    if waiter.request.renews {
                        self.hold(
                            Consumer::of(&waiter.request),
                            waiter.request.rights.clone(),
                            batch.pop_ms,
                        );
                    }
                    // Without order, a failover that loses the record only delivers the messages again early.
                    if !batch.is_in_order || durability.is_met(&self.receives.log) {
                        waiter.answer(Ok(&batch));
                        continue;
                    }
                    self.answer_when_durable(waiter, batch, durability);
                }
                Err(refusal) => waiter.answer(Err(refusal)),
            }
        }
        has_more
    }

    fn answer_when_durable(
        &mut self,
        waiter: Waiter,
        batch: ReceivedBatch,
        durability: Durability,
    ) {
        self.answers.unconfirmed.extend(&batch.places);
        let (receives, group, topic) = (
            self.receives.clone(),
            self.group.clone(),
            self.topic.clone(),
        );
        spawn(async move {
            let durable = durability.wait(&receives.log, batch.end);
            let outcome = if waiter.request.sdk_client.is_some() {
                let why = "The disk or the slaves have not confirmed the delivery within the time of the request: try again";
                tokio::time::timeout_at(waiter.until + PROXY_RESERVE, durable)
                    .await
                    .unwrap_or_else(|_| Err(Refusal::unavailable(RefusalKind::Unconfirmed, why)))
            } else {
                durable.await
            };
            // While this master's disk hung, a successor may have delivered later messages.
            let outcome = outcome.and_then(|()| receives.log.refuse_changes());
            let answer = Answer::to(&waiter.request, &batch);
            let job = match outcome {
                Ok(()) => Job::Confirmed(answer),
                Err(_) => Job::Withheld(answer),
            };
            receives.submit(&group, &topic, job);
            waiter.answer(outcome.map(|()| &batch));
        });
    }

    fn remove_waiters(&mut self, is_meant: impl Fn(&Waiter) -> bool) -> VecDeque<Waiter> {
        if !self.waiters.iter().any(&is_meant) {
            return VecDeque::new();
        }
        let (meant, others) = std::mem::take(&mut self.waiters)
            .into_iter()
            .partition(is_meant);
        self.waiters = others;
        meant
    }

    fn let_go(&mut self, consumer: u32) {
        for waiter in
            self.remove_waiters(|waiter| Consumer::of(&waiter.request).number() == consumer)
        {
            // The client may have told another proxy. After a timeout, this one would ask again.
            let code = match waiter.request.sdk_client {
                Some(_) => response::CONSUMER_NOT_ONLINE,
                None => POLLING_TIMEOUT,
            };
            waiter.answer(Err(Refusal::new(code, "the consumer has left its group")));
        }
        self.release(consumer, Departure::Left);
    }

    /// Answers the waiters whose time is over, or all of them if the broker stops.
    fn dismiss(&mut self, now: Instant, has_more: bool) {
        if self.receives.stopping.is_cancelled() {
            return self.refuse_all(&Refusal::unavailable(
                RefusalKind::Stopping,
                "The broker is stopping",
            ));
        }
        for waiter in self.remove_waiters(|waiter| now >= waiter.deadline(has_more)) {
            // Messages that wait for a filter server must not look like an empty topic.
            let outage = has_more.then(|| self.receives.filters.outage(&self.group, &self.topic));
            let timeout = || Refusal::new(POLLING_TIMEOUT, "no message came in time");
            waiter.answer(Err(outage.flatten().unwrap_or_else(timeout)));
        }
    }

    /// What a consumer needs for as long as it waits or holds messages.
    pub(super) fn needed_rights(&self) -> [Right<'_>; 2] {
        AccessLevel::Consume.on_both(&self.group, &self.topic)
    }

    fn check_rights(&mut self) {
        for waiter in std::mem::take(&mut self.waiters) {
            match waiter.request.rights.require(self.needed_rights()) {
                Ok(()) => self.waiters.push_back(waiter),
                Err(denied) => waiter.answer(Err(denied.into())),
            }
        }
        let refused: Vec<u32> = self
            .holders
            .iter()
            .filter(|(_, holder)| !holder.rights.allows(self.needed_rights()))
            .map(|(id, _)| *id)
            .collect();
        for holder in refused {
            self.release(holder, Departure::Left);
        }
    }
}
