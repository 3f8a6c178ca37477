//! What simulated clients ask of a master, and what its answers promise.

use std::collections::HashMap;
use std::ops::Range;

use fastrand::Rng;
use minimq_protocol::body::{MessageQueue, SubscriptionGroupConfig, TopicConfig};
use minimq_store::StoreError;

use crate::log::journal::memory::{Content, MemoryLog};
use crate::log::journal::{Journal, Origin};
use crate::state::{BLOCK, Change, Claim, Run, Step, Tables};
use crate::waiting::{Entries, Schedule, Timer};

const NAMES: [&str; 2] = ["A", "B"];
const DELAYED: &str = "delayed";
const TIMED: &str = "timed";
const HALF: &str = "half";
const TOPIC: &str = "topic";
/// The group that receives, and how long its messages are invisible.
const RECEIVERS: (&str, i64) = ("R", 200);
/// How long a stock consumer relies on a lock.
const TRUSTED_MS: i64 = 30_000;

/// An entry of a table. Its value is the number of the request that set it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Key {
    Topic(&'static str),
    Group(&'static str),
    Offset(&'static str),
}

impl Key {
    fn all() -> impl Iterator<Item = Self> {
        NAMES
            .into_iter()
            .flat_map(|name| [Self::Topic(name), Self::Group(name), Self::Offset(name)])
    }

    fn value(self, tables: &Tables) -> Option<u32> {
        Some(match self {
            Self::Topic(name) => tables.topics.get(name)?.read_queue_nums as u32,
            Self::Group(name) => tables.groups.get(name)?.retry_max_times as u32,
            Self::Offset(group) => tables.offsets.get(group, TOPIC, 0)? as u32,
        })
    }
}

#[derive(Clone, Debug)]
pub(super) enum Request {
    Message,
    Change(Key, u32),
    /// Of the timed message with this number.
    Recall(u32),
    /// Of the message at this queue offset, with this number.
    Acknowledge(i64, u32),
    Lock {
        client: &'static str,
        sent_ms: i64,
    },
}

/// The value of each key, the holder of the lock, and what is in flight.
type Seen = (Vec<Option<u32>>, Option<String>, Vec<Change>);

#[derive(Default)]
pub(super) struct Clients {
    requests: u32,
    /// For each key, the last request that was acknowledged, and the last one that deleted it.
    promised: HashMap<Key, u32>,
    deleted: HashMap<Key, u32>,
    /// The timed messages whose recall was acknowledged.
    recalled: Vec<u32>,
    /// Those whose recall a master has begun.
    maybe_recalled: Vec<u32>,
    /// The deliveries that consumers have: offset, number, and the time in the handle. They acknowledge late, twice, or never.
    receipts: Vec<(i64, u32, i64)>,
    /// The messages whose acknowledgement was answered.
    consumed: Vec<(i64, u32)>,
    /// Those whose acknowledgement a master has begun.
    maybe_consumed: Vec<u32>,
    /// Who relies on the lock, and until when.
    holder: Option<(&'static str, i64)>,
    /// When each client last unlocked.
    unlocked: HashMap<&'static str, i64>,
    /// The tables after a record, by its offset and epoch.
    tables: HashMap<(i64, i64), Seen>,
}

impl Clients {
    /// Has a master take a request. Returns it unless it gets no answer, or a refusal.
    pub(super) fn request(
        &mut self,
        journal: &Journal<MemoryLog>,
        rng: &mut Rng,
        now_ms: i64,
    ) -> Option<Request> {
        self.requests += 1;
        let number = self.requests;
        let name = NAMES[rng.usize(..2)];
        let tables = journal.tables();
        let topics = tables.topics.version().next(now_ms);
        let groups = tables.groups.version().next(now_ms);
        let write = |change| journal.writer().unwrap().write([change]).unwrap();
        let send = |topic| {
            journal
                .log()
                .0
                .borrow_mut()
                .push(Content::Message(topic, number, None))
                .unwrap()
        };
        let key = match rng.u8(..27) {
            21..24 => return self.receive(journal, now_ms),
            24.. => return self.settle(journal, rng, now_ms),
            0 => {
                write(Change::Topic(
                    topics,
                    TopicConfig {
                        read_queue_nums: number as i32,
                        ..TopicConfig::new(name)
                    }
                    .into(),
                ));
                Key::Topic(name)
            }
            1 => {
                write(Change::TopicDeleted(topics, name.into()));
                self.deleted.insert(Key::Topic(name), number);
                Key::Topic(name)
            }
            2 => {
                let group = SubscriptionGroupConfig {
                    retry_max_times: number as i32,
                    ..SubscriptionGroupConfig::new(name)
                };
                write(Change::Group(groups, group.into()));
                Key::Group(name)
            }
            kind @ 3..6 => {
                tables.offsets.commit(name, TOPIC, 0, number.into());
                (kind == 3).then(|| journal.writer().unwrap().write_gathered().unwrap())?;
                Key::Offset(name)
            }
            6 | 7 => return self.lock(journal, name, rng.u8(..4) == 0, now_ms),
            8..11 => {
                // Producers answer more than once, and at any time.
                let halves = waiting(journal, HALF, usize::MAX);
                let first = halves.len().checked_sub(rng.usize(1..4))?;
                commit(journal, first as i64, halves[first]);
                return Some(Request::Message);
            }
            kind @ 11..13 => {
                let timed = waiting(journal, TIMED, usize::MAX);
                let offset = timed.len().checked_sub(rng.usize(1..8))?;
                let number = timed[offset];
                let offset = offset as i64;
                if tables.timers.contains(offset) {
                    return None;
                }
                if kind == 11 {
                    copy_to(journal, TIMED, number, Origin::Timed(offset));
                    return None;
                }
                write(Change::timer_done(offset));
                self.maybe_recalled.push(number);
                return Some(Request::Recall(number));
            }
            kind => {
                send([DELAYED, HALF, TOPIC, TIMED][usize::from(kind) % 4]);
                return Some(Request::Message);
            }
        };
        Some(Request::Change(key, number))
    }

    /// Hands out a message that is due, or the next new one.
    fn receive(&mut self, journal: &Journal<MemoryLog>, now_ms: i64) -> Option<Request> {
        let (due, cursor) = journal.tables().received.look(RECEIVERS.0, TOPIC, |lane| {
            let queue = lane.queues.get(&0);
            (
                queue.and_then(|queue| queue.due(now_ms).next()),
                queue.map_or(0, |queue| queue.cursor()),
            )
        });
        let (offset, before) = due.unwrap_or((cursor, Run::default()));
        let number = *waiting(journal, TOPIC, usize::MAX).get(offset as usize)?;
        assert!(
            !self.consumed.contains(&(offset, number)),
            "message {number} comes although it was acknowledged"
        );
        let run = Run {
            len: 1,
            attempts: before.attempts + 1,
            taken_ms: now_ms,
            due_ms: now_ms + RECEIVERS.1,
            ..before
        };
        write_step(journal, Step::Take(offset, run));
        self.receipts.push((offset, number, now_ms));
        None
    }

    /// Acknowledges or puts off one of the last deliveries.
    fn settle(
        &mut self,
        journal: &Journal<MemoryLog>,
        rng: &mut Rng,
        now_ms: i64,
    ) -> Option<Request> {
        let (offset, number, pop_ms) = *self.receipts.iter().nth_back(rng.usize(..4))?;
        let claim = journal.tables().received.look(RECEIVERS.0, TOPIC, |lane| {
            Some(lane.queues.get(&0)?.claim(offset, pop_ms))
        })?;
        // A broker hands out only what its slaves have. Here it is quicker, and a failover may put another message in that place.
        let is_same = waiting(journal, TOPIC, usize::MAX).get(offset as usize) == Some(&number);
        match claim {
            Claim::Current(run) if is_same && rng.u8(..4) == 0 => {
                let offsets = offset..offset + 1;
                let due_ms = now_ms.max(run.taken_ms) + rng.i64(0..500);
                write_step(
                    journal,
                    Step::Delay {
                        offsets,
                        due_ms,
                        attempts: run.attempts,
                        holder: 0,
                    },
                );
                return None;
            }
            Claim::Current(_) if is_same => write_step(journal, Step::End(offset..offset + 1)),
            Claim::Ended if is_same => {}
            _ => return None,
        }
        self.maybe_consumed.push(number);
        Some(Request::Acknowledge(offset, number))
    }

    fn lock(
        &mut self,
        journal: &Journal<MemoryLog>,
        client: &'static str,
        unlocks: bool,
        at_ms: i64,
    ) -> Option<Request> {
        let locks = &journal.tables().locks;
        let queue = MessageQueue::new(TOPIC, "a", 0);
        let write = |holder| {
            journal
                .writer()
                .unwrap()
                .write([Change::Lock {
                    group: "G".into(),
                    queue: queue.clone(),
                    holder,
                    at_ms,
                }])
                .unwrap()
        };
        if unlocks {
            // A consumer stops before it unlocks, and ignores the answers to its earlier requests.
            self.holder.take_if(|(holder, _)| *holder == client);
            self.unlocked.insert(client, at_ms);
            locks.is_held_by("G", &queue, client).then(|| write(None));
            return None;
        }
        let (_, is_new) = locks.renew("G", client, vec![queue.clone()], at_ms).pop()?;
        is_new.then(|| write(Some(client.into())));
        Some(Request::Lock {
            client,
            sent_ms: at_ms,
        })
    }

    pub(super) fn acknowledged(&mut self, request: Request, now_ms: i64) {
        match request {
            Request::Message => {}
            Request::Recall(number) => self.recalled.push(number),
            Request::Acknowledge(offset, number) => self.consumed.push((offset, number)),
            Request::Change(key, number) => _ = self.promised.insert(key, number),
            Request::Lock { client, sent_ms }
                if self.unlocked.get(client) < Some(&sent_ms) && now_ms < sent_ms + TRUSTED_MS =>
            {
                let other = self
                    .holder
                    .filter(|(holder, until)| *holder != client && now_ms < *until);
                assert_eq!(other, None, "{client} gets the lock at {now_ms}");
                self.holder = Some((client, sent_ms + TRUSTED_MS));
            }
            Request::Lock { .. } => {}
        }
    }

    pub(super) fn forget_promises(&mut self) {
        self.promised.clear();
        self.recalled.clear();
        self.consumed.clear();
        self.holder = None;
    }

    /// A new master has each acknowledged change, or a later one.
    pub(super) fn check_promises(&self, tables: &Tables) {
        for (offset, number) in &self.consumed {
            let claim = tables.received.look(RECEIVERS.0, TOPIC, |lane| {
                Some(lane.queues.get(&0)?.claim(*offset, 0))
            });
            assert_eq!(
                claim,
                Some(Claim::Ended),
                "message {number} was acknowledged"
            );
        }
        for (key, promised) in &self.promised {
            let found = key.value(tables).or(self.deleted.get(key).copied());
            assert!(
                found >= Some(*promised),
                "{key:?} is {found:?}, but request {promised} was acknowledged"
            );
        }
    }

    pub(super) fn compare_tables(&mut self, journal: &Journal<MemoryLog>) {
        let tables = journal.tables();
        let Some(at) = journal
            .last_record()
            .filter(|_| journal.is_source() && !tables.offsets.has_unwritten())
        else {
            return;
        };
        let holder = tables
            .locks
            .snapshot()
            .pop()
            .map(|(.., lock)| lock.client_id);
        let own = (
            Key::all().map(|key| key.value(tables)).collect(),
            holder,
            tables
                .received
                .items(usize::MAX)
                .flatten()
                .collect::<Vec<_>>(),
        );
        let epoch = journal.log().0.borrow().entries[at as usize].epoch;
        assert_eq!(
            *self
                .tables
                .entry((at, epoch))
                .or_insert_with(|| own.clone()),
            own,
            "the tables after record {at}"
        );
    }
}

/// The numbers of the messages of a topic below `end`, by queue offset.
fn waiting(journal: &Journal<MemoryLog>, topic: &str, end: usize) -> Vec<u32> {
    let number = |content: &Content| match content {
        Content::Message(of, number, _) if *of == topic => Some(*number),
        _ => None,
    };
    journal
        .log()
        .0
        .borrow()
        .entries
        .iter()
        .take(end)
        .filter_map(|entry| number(&entry.content))
        .collect()
}

fn write_step(journal: &Journal<MemoryLog>, step: Step) {
    let group = RECEIVERS.0.into();
    let topic = TOPIC.into();
    let steps = vec![(0, step)];
    journal
        .writer()
        .unwrap()
        .write([Change::Received {
            group,
            topic,
            steps,
        }])
        .unwrap();
}

/// As `Broker::append_copies`.
fn copy_to(journal: &Journal<MemoryLog>, topic: &'static str, number: u32, origin: Origin) {
    assert!(
        !waiting(journal, TOPIC, usize::MAX).contains(&number),
        "{origin:?} reaches its topic twice"
    );
    let mut writer = journal.writer().unwrap();
    writer.before_copies().unwrap();
    journal
        .log()
        .0
        .borrow_mut()
        .push(Content::Message(topic, number, Some(origin)))
        .unwrap();
    writer.note(origin.progress(topic, 0));
}

fn commit(journal: &Journal<MemoryLog>, first: i64, number: u32) {
    if !journal.tables().ended.contains(first) {
        copy_to(journal, TOPIC, number, Origin::Ends(first));
    }
}

/// Delivers the delayed messages below `confirmed`.
pub(super) fn deliver_delayed(journal: &Journal<MemoryLog>, confirmed: usize) {
    let next = journal.tables().delay.offset(1).unwrap_or(0);
    for (offset, number) in (0..)
        .zip(waiting(journal, DELAYED, confirmed))
        .skip(next as usize)
    {
        copy_to(journal, TOPIC, number, Origin::Delayed { level: 1, offset });
    }
}

/// The numbers of the timed messages. A message is due when some more requests have been made.
struct Timed(Vec<u32>);

impl Entries for Timed {
    fn offsets(&self) -> Range<i64> {
        0..self.0.len() as i64
    }

    fn read(&self, block: i64, bits: u128) -> Result<Vec<Timer>, StoreError> {
        let offsets = (0..BLOCK)
            .filter(|bit| bits >> bit & 1 == 1)
            .map(|bit| block * BLOCK + bit);
        let timer = |offset: i64| {
            let number = i64::from(self.0[offset as usize]);
            Timer {
                due_ms: number + number * 7 % 40,
                offset,
                at: number,
                size: 1,
            }
        };
        Ok(offsets.map(timer).collect())
    }
}

impl Clients {
    /// Delivers the timed messages below `confirmed` that are due.
    pub(super) fn deliver_timed(&self, journal: &Journal<MemoryLog>, confirmed: usize) {
        let timed = Timed(waiting(journal, TIMED, confirmed));
        let done = &journal.tables().timers;
        let mut schedule = Schedule::default();
        schedule.learn(&timed, done).unwrap();
        for timer in schedule
            .take_due(self.requests.into(), usize::MAX, &timed, done)
            .unwrap()
        {
            let number = timer.at as u32;
            assert!(
                !self.recalled.contains(&number),
                "message {number} comes although it was recalled"
            );
            copy_to(journal, TOPIC, number, Origin::Timed(timer.offset));
        }
    }

    /// Delivers and commits all that waits, and checks that nothing was passed over.
    pub(super) fn finish(&mut self, journal: &Journal<MemoryLog>) {
        deliver_delayed(journal, usize::MAX);
        self.requests = u32::MAX;
        self.deliver_timed(journal, usize::MAX);
        let halves = waiting(journal, HALF, usize::MAX);
        (0..)
            .zip(&halves)
            .for_each(|(first, number)| commit(journal, first, *number));
        let mut timed = waiting(journal, TIMED, usize::MAX);
        timed.retain(|number| !self.maybe_recalled.contains(number));
        let arrived = waiting(journal, TOPIC, usize::MAX);
        for number in [waiting(journal, DELAYED, usize::MAX), halves, timed].concat() {
            assert!(
                arrived.contains(&number),
                "message {number} never reaches its topic"
            );
        }
        assert!(self.recalled.iter().all(|number| !arrived.contains(number)));
        // Each message that nobody has acknowledged comes again.
        self.receipts.clear();
        arrived
            .iter()
            .for_each(|_| _ = self.receive(journal, i64::MAX / 2));
        for number in arrived
            .iter()
            .filter(|number| !self.maybe_consumed.contains(number))
        {
            assert!(
                self.receipts.iter().any(|(_, got, _)| got == number),
                "message {number} is lost for the group"
            );
        }
    }
}
