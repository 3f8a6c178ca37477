//! The clients of the election simulation. They send random messages, metadata changes and queue lock requests to a
//! master, and check that acknowledged changes survive failovers and that a lock never has two holders. A request acts
//! directly on the master's `Journal`.

use std::collections::HashMap;

use fastrand::Rng;
use minimq_protocol::body::{MessageQueue, SubscriptionGroupConfig, TopicConfig};

use crate::log::journal::Journal;
use crate::log::journal::memory::{Content, MemoryLog};
use crate::state::{Change, Tables};

const NAMES: [&str; 2] = ["A", "B"];
const TOPIC: &str = "topic";
/// How long a RocketMQ consumer relies on a queue lock.
const LOCK_LEASE_MS: i64 = 30_000;

/// Names an entry of a metadata table. The entry's value is the sequence number of the request that set it.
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
    Lock { client: &'static str, sent_ms: i64 },
}

/// The value of each key, and the holder of the lock.
type TableState = (Vec<Option<u32>>, Option<String>);

#[derive(Default)]
pub(super) struct Clients {
    request_count: u32,
    /// For each key, the number of the last request that was acknowledged.
    last_acknowledged: HashMap<Key, u32>,
    /// For each key, the number of the last request that deleted it.
    deleted: HashMap<Key, u32>,
    /// Who relies on the lock, and until when.
    holder: Option<(&'static str, i64)>,
    /// When each client last unlocked.
    unlocked: HashMap<&'static str, i64>,
    /// The state of the tables after each log record, as first seen on any broker. Keyed by the record's (offset,
    /// epoch).
    tables: HashMap<(i64, i64), TableState>,
}

impl Clients {
    /// Returns `None` if the random request is refused or expects no answer.
    pub(super) fn request(
        &mut self,
        journal: &Journal<MemoryLog>,
        rng: &mut Rng,
        now_ms: i64,
    ) -> Option<Request> {
        self.request_count += 1;
        let number = self.request_count;
        let name = NAMES[rng.usize(..2)];
        let tables = journal.tables();
        let topics_version = tables.topics.version().next(now_ms);
        let groups_version = tables.groups.version().next(now_ms);
        let write = |change| journal.writer().unwrap().write([change]).unwrap();
        // A change stores its request number in a numeric setting, from which `Key::value` reads it back.
        let key = match rng.u8(..12) {
            0 => {
                write(Change::Topic(
                    topics_version,
                    TopicConfig {
                        read_queue_nums: number as i32,
                        ..TopicConfig::new(name)
                    }
                    .into(),
                ));
                Key::Topic(name)
            }
            1 => {
                write(Change::TopicDeleted(topics_version, name.into()));
                self.deleted.insert(Key::Topic(name), number);
                Key::Topic(name)
            }
            2 => {
                let group = SubscriptionGroupConfig {
                    retry_max_times: number as i32,
                    ..SubscriptionGroupConfig::new(name)
                };
                write(Change::Group(groups_version, group.into()));
                Key::Group(name)
            }
            kind @ 3..6 => {
                tables.offsets.commit(name, TOPIC, 0, number.into());
                // One commit in three is written to the journal and awaits an answer. The others stay buffered, and
                // return `None`.
                (kind == 3).then(|| journal.writer().unwrap().write_buffered().unwrap())?;
                Key::Offset(name)
            }
            6 | 7 => return self.lock(journal, name, rng.u8(..4) == 0, now_ms),
            _ => {
                let message = Content::Message(TOPIC, number, None);
                journal.log().0.borrow_mut().push(message).unwrap();
                return Some(Request::Message);
            }
        };
        Some(Request::Change(key, number))
    }

    /// Returns a request to acknowledge only if the lock is granted.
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
            // A consumer stops consuming before it unlocks, so it no longer relies on the lock. It also ignores late
            // answers to its earlier lock requests.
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

    pub(super) fn record_acknowledged(&mut self, request: Request, now_ms: i64) {
        match request {
            Request::Message => {}
            Request::Change(key, number) => _ = self.last_acknowledged.insert(key, number),
            // A client relies on a grant only if it has not unlocked since the request, and the lease has not expired.
            Request::Lock { client, sent_ms }
                if self.unlocked.get(client) < Some(&sent_ms)
                    && now_ms < sent_ms + LOCK_LEASE_MS =>
            {
                let other = self
                    .holder
                    .filter(|(holder, until)| *holder != client && now_ms < *until);
                assert_eq!(other, None, "{client} gets the lock at {now_ms}");
                self.holder = Some((client, sent_ms + LOCK_LEASE_MS));
            }
            Request::Lock { .. } => {}
        }
    }

    pub(super) fn forget_acknowledged(&mut self) {
        self.last_acknowledged.clear();
        self.holder = None;
    }

    /// Asserts that a new master has each acknowledged change, or a later change of the same key.
    pub(super) fn check_acknowledged(&self, tables: &Tables) {
        for (key, last_acknowledged) in &self.last_acknowledged {
            // An absent entry counts with the number of the request that deleted it.
            let found = key.value(tables).or(self.deleted.get(key).copied());
            assert!(
                found >= Some(*last_acknowledged),
                "{key:?} is {found:?}, but request {last_acknowledged} was acknowledged"
            );
        }
    }

    /// Asserts that all brokers have the same tables after applying the same record.
    pub(super) fn compare_tables(&mut self, journal: &Journal<MemoryLog>) {
        let tables = journal.tables();
        // Skip tables that do not reflect exactly the log, as with buffered offset commits.
        let Some(at) = journal
            .last_record()
            .filter(|_| journal.is_source_of_tables() && !tables.offsets.has_unwritten())
        else {
            return;
        };
        let holder = tables
            .locks
            .snapshot()
            .pop()
            .map(|(.., lock)| lock.client_id);
        let state = (Key::all().map(|key| key.value(tables)).collect(), holder);
        let epoch = journal.log().0.borrow().entries[at as usize].epoch;
        assert_eq!(
            *self
                .tables
                .entry((at, epoch))
                .or_insert_with(|| state.clone()),
            state,
            "the tables after record {at}"
        );
    }
}
