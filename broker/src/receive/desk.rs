//! One task for each group and topic does its requests in turn, so that no message is handed out twice. It ends when it is idle.
//! Acknowledgements that arrive while it works go into one record. While it waits for a filter server, it does them at once.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use minimq_protocol::body::FullGroup;
use minimq_protocol::code::response;
use minimq_protocol::header::{POLLING_FULL, POLLING_TIMEOUT, PopMessageResponse};
use minimq_protocol::name;
use minimq_protocol::refusal::RefusalKind;
use minimq_remoting::{Connection, Responder};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::broker::Broker;
use crate::request::Refusal;
use crate::stats::GetCache;

use super::queue::{Queue, Step, Steps};
use super::requests::checksum;
use super::retries::{FIRST_RETRY_QUEUE, is_retry_queue, parked_ms};
use super::settle::Settling;
use super::table::step_changes;
use super::take::{Took, Wish};

/// How often a desk looks for what nobody tells it: closed connections, new queues, a change of the role or of the clock.
const TICK: Duration = Duration::from_millis(500);
/// A consumer that sends nothing for this long no longer lives.
const SILENCE_MS: i64 = 60_000;
/// Its messages then come again after this time.
const RELEASE_MS: i64 = 1_000;
/// A request whose time is over may look for this long behind messages that do not match.
const GRACE: Duration = Duration::from_secs(1);

pub(crate) enum Order {
    Receive(Waiter),
    Settle(Settling),
    /// The member with this connection has left the group.
    Leave(u64),
}

/// A request for messages.
pub(crate) struct Waiter {
    wish: Wish,
    until: Instant,
    responder: Responder,
    _counted: Counted,
}

struct Counted(Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Waiter {
    pub(super) fn new(broker: &Broker, wish: Wish, until: Instant, responder: Responder) -> Self {
        broker.desks.waiters.fetch_add(1, Ordering::SeqCst);
        let _counted = Counted(broker.desks.waiters.clone());
        Self {
            wish,
            until,
            responder,
            _counted,
        }
    }
}

#[derive(Default)]
struct Tray {
    orders: Mutex<Vec<Order>>,
    wake: Notify,
}

impl Tray {
    fn take_settlings(&self) -> Vec<Settling> {
        let (mut orders, mut settlings) = (self.orders.lock(), Vec::new());
        for order in std::mem::take(&mut *orders) {
            match order {
                Order::Settle(settling) => settlings.push(settling),
                other => orders.push(other),
            }
        }
        settlings
    }
}

/// By topic and group.
type Trays = HashMap<Arc<str>, HashMap<Arc<str>, Arc<Tray>>>;

/// The desks of a broker.
#[derive(Default)]
pub(crate) struct Desks {
    trays: Mutex<Trays>,
    waiters: Arc<AtomicUsize>,
    /// Pending messages that retention has deleted.
    pub(crate) lost: AtomicU64,
    /// The groups that have received a topic of type FIFO without order, with that topic.
    pub(super) unordered: Mutex<HashSet<(Arc<str>, Arc<str>)>>,
}

impl Desks {
    pub(crate) fn is_waiting(&self) -> bool {
        self.waiters.load(Ordering::SeqCst) > 0
    }

    /// A topic has new messages.
    pub(crate) fn arrived(&self, topic: &str) {
        let trays = self.trays.lock();
        let own = trays.get(topic).into_iter().flat_map(HashMap::values);
        own.for_each(|tray| tray.wake.notify_one());
        if let Some(group) = name::group_of_retry_topic(topic) {
            let of_group = trays.values().filter_map(|groups| groups.get(group));
            of_group.for_each(|tray| tray.wake.notify_one());
        }
    }

    pub(crate) fn member_left(&self, group: &str, connection: u64) {
        for tray in self
            .trays
            .lock()
            .values()
            .filter_map(|groups| groups.get(group))
        {
            tray.orders.lock().push(Order::Leave(connection));
            tray.wake.notify_one();
        }
    }
}

impl Broker {
    pub(super) fn order(self: &Arc<Self>, group: &str, topic: &str, order: Order) {
        let mut trays = self.desks.trays.lock();
        if let Some(tray) = trays.get(topic).and_then(|groups| groups.get(group)) {
            tray.orders.lock().push(order);
            return tray.wake.notify_one();
        }
        let (group, topic, tray): (Arc<str>, Arc<str>, Arc<Tray>) =
            (group.into(), topic.into(), Arc::default());
        tray.orders.lock().push(order);
        trays
            .entry(topic.clone())
            .or_default()
            .insert(group.clone(), tray.clone());
        drop(trays);
        let desk = Desk {
            broker: self.clone(),
            retry_topic: name::retry_topic(&group).into(),
            parked_ms: parked_ms(&topic),
            group,
            topic,
            tray,
            waiters: VecDeque::new(),
            holders: HashMap::new(),
            attempts: VecDeque::new(),
            gets: GetCache::default(),
        };
        tokio::spawn(desk.run());
    }

    /// Calls `look` with a queue if the group receives from it. It does not if somebody else has moved its offset since.
    pub(crate) fn received_queue<R>(
        &self,
        (group, topic): (&str, &str),
        queue_id: i32,
        look: impl FnOnce(&Queue) -> R,
    ) -> Option<R> {
        self.received().look(group, topic, |lane| {
            let is_current =
                |queue: &&Queue| self.offsets.get(group, topic, queue_id) == Some(queue.lowest());
            lane.queues.get(&queue_id).filter(is_current).map(look)
        })
    }

    pub(super) fn received(&self) -> &super::Received {
        &self.journal.tables().received
    }
}

/// A consumer whose messages the broker renews.
pub(super) struct Holder {
    connection: Connection,
    received_bytes: u64,
    seen_ms: i64,
}

/// The number by which runs name the consumer on a connection.
pub(super) fn holder_of(connection: u64) -> u32 {
    (connection % u64::from(u32::MAX)) as u32 + 1
}

/// The id of a request, the time in its handles, and its messages by queue id and offset.
pub(super) type Attempt = (String, i64, Vec<(i32, i64)>);

pub(super) struct Desk {
    pub(super) broker: Arc<Broker>,
    pub(super) group: Arc<str>,
    pub(super) topic: Arc<str>,
    pub(super) retry_topic: Arc<str>,
    /// The due time of the retries that are parked for this desk.
    pub(super) parked_ms: i64,
    tray: Arc<Tray>,
    waiters: VecDeque<Waiter>,
    pub(super) holders: HashMap<u32, Holder>,
    /// The last requests that had an id.
    pub(super) attempts: VecDeque<Attempt>,
    pub(super) gets: GetCache,
}

/// Also after a panic, the next request gets a new desk.
impl Drop for Desk {
    fn drop(&mut self) {
        self.leave(&mut self.broker.desks.trays.lock());
    }
}

impl Desk {
    fn leave(&self, trays: &mut Trays) {
        if let Some(groups) = trays.get_mut(&self.topic) {
            if groups
                .get(&self.group)
                .is_some_and(|tray| Arc::ptr_eq(tray, &self.tray))
            {
                groups.remove(&self.group);
            }
            if groups.is_empty() {
                trays.remove(&self.topic);
            }
        }
    }

    /// The topic and queue id in the store of a queue of this desk.
    pub(super) fn stored_as(&self, id: i32) -> (&Arc<str>, i32) {
        match is_retry_queue(id) {
            true => (&self.retry_topic, id - FIRST_RETRY_QUEUE),
            false => (&self.topic, id),
        }
    }

    /// Calls `look` with a queue of this desk, if the group receives from it.
    pub(super) fn queue<R>(&self, id: i32, look: impl FnOnce(&Queue) -> R) -> Option<R> {
        let (topic, id) = self.stored_as(id);
        self.broker.received_queue((&self.group, topic), id, look)
    }

    /// Calls `visit` with each queue of this desk from which the group receives.
    fn each_queue(&self, mut visit: impl FnMut(i32, &Queue)) {
        let (broker, group) = (&self.broker, &*self.group);
        let retries =
            (self.topic != self.retry_topic).then_some((&self.retry_topic, FIRST_RETRY_QUEUE));
        for (topic, first) in [(&self.topic, 0)].into_iter().chain(retries) {
            broker.received().look(group, topic, |lane| {
                for (id, queue) in &lane.queues {
                    if broker.offsets.get(group, topic, *id) == Some(queue.lowest()) {
                        visit(first + id, queue);
                    }
                }
            });
        }
    }

    pub(super) fn version_of(&self, topic: &str) -> u64 {
        self.broker
            .received()
            .look(&self.group, topic, |lane| lane.version)
    }

    /// Differs after every change of a queue of this desk.
    pub(super) fn version(&self) -> [u64; 2] {
        [&self.topic, &self.retry_topic].map(|topic| self.version_of(topic))
    }

    pub(super) fn settings(&self) -> FullGroup {
        self.broker.groups.entry(&self.group).unwrap_or_default()
    }

    /// Writes steps, and returns the end of the journal. `None`, and nothing is written, if what they were planned for no longer
    /// `holds`, or a topic was deleted meanwhile.
    pub(super) fn write(
        &self,
        steps: Steps,
        holds: impl FnOnce() -> bool,
    ) -> Result<Option<i64>, Refusal> {
        let (retries, own): (Vec<_>, Vec<_>) =
            steps.0.into_iter().partition(|(id, _)| is_retry_queue(*id));
        let lanes = [(&self.topic, own), (&self.retry_topic, retries)];
        let mut writer = self.broker.journal_writer()?;
        let is_deleted = |(topic, steps): &(&Arc<str>, Vec<_>)| {
            !steps.is_empty() && !self.broker.topics.contains(topic)
        };
        if !holds() || lanes.iter().any(is_deleted) {
            return Ok(None);
        }
        let most = writer.most_queues();
        writer.write(lanes.into_iter().flat_map(|(topic, steps)| {
            let steps = steps
                .into_iter()
                .map(|(id, step)| (self.stored_as(id).1, step));
            step_changes((&self.group, topic), steps, most)
        }))?;
        Ok(Some(writer.end()))
    }

    /// Waits for another server, and meanwhile acknowledges and puts off messages, which needs no other server.
    pub(super) async fn settle_during<R>(&self, call: impl Future<Output = R>) -> R {
        let (mut call, mut was_woken) = (std::pin::pin!(call), false);
        let result = loop {
            tokio::select! {
                biased;
                result = &mut call => break result,
                () = self.tray.wake.notified() => was_woken = true,
            }
            self.settle(self.tray.take_settlings());
        };
        // The other reasons for a wake-up are still to be looked at.
        if was_woken {
            self.tray.wake.notify_one();
        }
        result
    }

    pub(super) fn refuse_all(&mut self, refusal: &Refusal) {
        for waiter in std::mem::take(&mut self.waiters) {
            self.refuse(waiter, refusal.clone());
        }
    }

    async fn run(mut self) {
        let (stopping, mut looked, mut is_idle) =
            (self.broker.stopping.clone(), Instant::now(), false);
        loop {
            let (orders, mut settlements) =
                (std::mem::take(&mut *self.tray.orders.lock()), Vec::new());
            is_idle &= orders.is_empty();
            for order in orders {
                match order {
                    Order::Receive(waiter) => self.admit(waiter),
                    Order::Settle(settling) => settlements.push(settling),
                    Order::Leave(connection) => {
                        self.dismiss(|waiter| waiter.responder.connection().id() == connection);
                        self.release(holder_of(connection));
                    }
                }
            }
            self.settle(settlements);
            if looked.elapsed() >= TICK {
                looked = Instant::now();
                self.release_the_dead();
            }
            // Before the search, so that what becomes due during it is not missed.
            let now_ms = self.broker.clock.now_ms();
            let has_more = self.serve().await;
            let is_stopping = stopping.is_cancelled();
            let now = Instant::now();
            self.dismiss(|waiter| {
                is_stopping || now >= waiter.until + if has_more { GRACE } else { Duration::ZERO }
            });
            if is_stopping || is_idle {
                let mut trays = self.broker.desks.trays.lock();
                if self.tray.orders.lock().is_empty() {
                    return self.leave(&mut trays);
                }
            }
            is_idle = self.waiters.is_empty() && self.holders.is_empty();
            if has_more && !self.waiters.is_empty() {
                tokio::task::yield_now().await;
                continue;
            }
            let mut due_ms = None;
            self.each_queue(|_, queue| {
                due_ms = due_ms.into_iter().chain(queue.next_due_ms(now_ms)).min();
            });
            let due = due_ms.map(|due_ms: i64| {
                Duration::from_millis((due_ms - self.broker.clock.now_ms()).max(0) as u64)
            });
            let due = due
                .filter(|_| !self.waiters.is_empty())
                .map_or(TICK, |due| due.min(TICK));
            let next = self
                .waiters
                .iter()
                .map(|waiter| waiter.until)
                .fold(now + due, Instant::min);
            let woken = tokio::time::timeout_at(next, self.tray.wake.notified());
            stopping.run_until_cancelled(woken).await;
        }
    }

    fn admit(&mut self, waiter: Waiter) {
        let most = self.broker.config.get().max_held_pulls;
        if self.broker.desks.waiters.load(Ordering::SeqCst) > most {
            let why =
                format!("the broker already holds {most} requests for messages (maxHeldPulls)");
            return self.refuse(waiter, Refusal::new(POLLING_FULL, why));
        }
        if let Some(id) = &waiter.wish.attempt_id {
            self.take_back(id);
        }
        self.waiters.push_back(waiter);
    }

    /// Answers the waiters that get messages or a refusal. Returns whether there is more to look through.
    async fn serve(&mut self) -> bool {
        // What one request does not get, another one for the same queues does not get either.
        let (mut empty, mut has_more) = (Vec::new(), false);
        let mut at = 0;
        while at < self.waiters.len() && !empty.contains(&None) {
            if empty.contains(&self.waiters[at].wish.queue_id) {
                at += 1;
                continue;
            }
            let Some(waiter) = self
                .waiters
                .remove(at)
                .filter(|one| !one.responder.connection().is_closed())
            else {
                continue;
            };
            let durability = self.broker.begin_change().even_alone();
            let connection = waiter.responder.connection();
            match self.take(&waiter.wish, connection).await {
                Ok(took) if took.records.is_empty() => {
                    has_more |= took.has_more;
                    empty.push(waiter.wish.queue_id);
                    self.waiters.insert(at, waiter);
                    at += 1;
                }
                Ok(took) => {
                    if waiter.wish.renews {
                        let (received_bytes, seen_ms) = (connection.received_bytes(), took.pop_ms);
                        let holder = Holder {
                            connection: connection.clone(),
                            received_bytes,
                            seen_ms,
                        };
                        self.holders.insert(holder_of(connection.id()), holder);
                    }
                    let (broker, sum) = (self.broker.clone(), checksum(&self.group, &self.topic));
                    // Without order, a failover that loses the record only delivers the messages again early.
                    if !took.is_in_order || durability.is_met(&broker) {
                        respond(waiter, sum, &took);
                        continue;
                    }
                    tokio::spawn(async move {
                        match durability.wait(&broker, took.end).await {
                            Ok(()) => respond(waiter, sum, &took),
                            Err(refusal) => {
                                let answer = refusal.to_answer(waiter.responder.request());
                                waiter.responder.respond(answer);
                            }
                        }
                    });
                }
                Err(refusal) => self.refuse(waiter, refusal),
            }
        }
        has_more
    }

    /// Stock clients read the header of 209 and 210 too.
    fn refuse(&self, waiter: Waiter, refusal: Refusal) {
        let header = PopMessageResponse {
            invisible_time: waiter.wish.invisible_ms,
            ..Default::default()
        };
        let answer = refusal
            .to_answer(waiter.responder.request())
            .with_header(&header);
        waiter.responder.respond(answer);
    }

    fn dismiss(&mut self, is_meant: impl Fn(&Waiter) -> bool) {
        if !self.waiters.iter().any(&is_meant) {
            return;
        }
        let (meant, others): (VecDeque<_>, _) = std::mem::take(&mut self.waiters)
            .into_iter()
            .partition(is_meant);
        self.waiters = others;
        for waiter in meant {
            self.refuse(
                waiter,
                match self.broker.stopping.is_cancelled() {
                    true => Refusal::unavailable(RefusalKind::Stopping, "The broker is stopping"),
                    false => Refusal::new(POLLING_TIMEOUT, "no message came in time"),
                },
            );
        }
    }

    fn release_the_dead(&mut self) {
        self.waiters
            .retain(|waiter| !waiter.responder.connection().is_closed());
        let (now_ms, mut dead) = (self.broker.clock.now_ms(), Vec::new());
        for (id, holder) in &mut self.holders {
            let received_bytes = holder.connection.received_bytes();
            if std::mem::replace(&mut holder.received_bytes, received_bytes) != received_bytes {
                holder.seen_ms = now_ms;
            }
            dead.extend(
                (holder.connection.is_closed() || now_ms - holder.seen_ms > SILENCE_MS)
                    .then_some(*id),
            );
        }
        dead.into_iter().for_each(|id| self.release(id));
    }

    /// Lets the messages of a consumer come again soon. If that cannot be written, they come when their last renewal ends.
    fn release(&mut self, holder: u32) {
        if self.holders.remove(&holder).is_none() {
            return;
        }
        let (due_ms, mut steps) = (self.broker.clock.now_ms() + RELEASE_MS, Steps::default());
        let version = self.version();
        self.each_queue(|id, queue| {
            for (start, run) in queue.runs().filter(|(_, run)| run.holder == holder) {
                let step = Step::Delay {
                    offsets: start..start + i64::from(run.len),
                    due_ms,
                    attempts: run.attempts,
                    holder: 0,
                };
                steps.push(id, step);
            }
        });
        let _ = self.write(steps, || self.version() == version);
    }

    /// A request is repeated, so its answer was lost. Its messages are due at once, and that delivery does not count.
    fn take_back(&mut self, attempt_id: &str) {
        let at = self.attempts.iter().position(|(id, ..)| id == attempt_id);
        let Some((_, pop_ms, messages)) = at.and_then(|at| self.attempts.remove(at)) else {
            return;
        };
        let (version, mut steps) = (self.version(), Steps::default());
        for (id, offset) in messages {
            let run = self.queue(id, |queue| queue.pending_at(offset));
            if let Some(run) = run.flatten().filter(|run| run.taken_ms == pop_ms) {
                let attempts = run.attempts.saturating_sub(1);
                steps.push(
                    id,
                    Step::Delay {
                        offsets: offset..offset + 1,
                        due_ms: pop_ms,
                        attempts,
                        holder: 0,
                    },
                );
            }
        }
        let _ = self.write(steps, || self.version() == version);
    }
}

fn respond(waiter: Waiter, revive_qid: i32, took: &Took) {
    let (mut starts, mut offsets) = (Vec::new(), Vec::new());
    for queue in took.places.chunk_by(|a, b| a.0 == b.0) {
        let (id, all) = (queue[0].0, queue.iter().map(|(_, offset)| *offset));
        starts.push(format!("0 {id} {}", all.clone().min().unwrap_or(0)));
        offsets.push(format!(
            "0 {id} {}",
            Vec::from_iter(all.map(|offset| offset.to_string())).join(",")
        ));
    }
    let (starts, offsets) = (starts.join(";"), offsets.join(";"));
    let header = PopMessageResponse {
        pop_time: took.pop_ms,
        invisible_time: waiter.wish.invisible_ms,
        revive_qid,
        rest_num: took.rest,
        start_offset_info: Some(&starts),
        msg_offset_info: Some(&offsets),
    };
    let records: &[Bytes] = &took.records;
    waiter
        .responder
        .respond_head(response::SUCCESS, Some("FOUND"), Some(&header), records);
}
