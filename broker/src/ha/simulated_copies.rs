//! Three brokers in one thread: a synchronous master and its slaves. Network, disks, time and whoever elects masters are
//! simulated; what brokers decide is the code that they run (`frame`, `in_sync`, `range`, and the epochs of the store).
//!
//! Each seed is another schedule of sends, delays, lost connections, kills, power cuts and elections. After each step this
//! must be so:
//!
//! * What was acknowledged is in the log of the master, and of each slave in sync.
//! * What consumers have seen on any broker stays in the master's log, at its place.
//! * A slave that copies has a beginning of its master's log.
//! * No broker forgets the newest epoch that it has heard of.
//!
//! A master that lost the end of its log in a power cut may lose what was acknowledged there (`docs/reference/replication.md`). So may
//! an election while a slave has not caught up since a power cut, or since the last election.
//!
//! `MINIMQ_SCHEDULES` says how many schedules are tried.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use fastrand::Rng;
use minimq_protocol::acl_signature::Proof;
use minimq_store::{Beginning, EpochsContent, Member, PhysicalOffset};

use crate::log::slaves::in_sync::{InSync, Now};

use super::frame::{Data, Frame, Join, MasterLog};
use super::range::{CopyStart, LogBounds, LogMismatch};

const BROKERS: usize = 3;
const STEPS: usize = 1_000;
/// Bytes of a record: its number.
const RECORD: usize = 4;
const COMPARED: i64 = 4 * RECORD as i64;
const PATIENCE: Duration = Duration::from_millis(800);

struct Node {
    log: Vec<u8>,
    /// What a power cut leaves.
    flushed: usize,
    epochs: EpochsContent,
    is_up: bool,
    /// It has not caught up since a power cut took some of its log, or since the last election.
    lacks: bool,
    /// Its consumers may see the log up to here.
    shown: i64,
    /// Where its log ended at the last start, when its queues were filled.
    filled: i64,
    /// Of a master.
    in_sync: InSync,
}

impl Node {
    fn end(&self) -> i64 {
        self.log.len() as i64
    }
}

/// A slave's connection to its master; in both directions frames arrive in order.
#[derive(Default)]
struct Link {
    is_open: bool,
    to_master: VecDeque<BytesMut>,
    to_slave: VecDeque<BytesMut>,
    /// The master has sent the log up to here, once it was asked.
    sent: Option<i64>,
    copy: Option<Copying>,
    /// How much is compared the next time.
    compared: i64,
}

/// What a slave knows while it copies.
struct Copying {
    begin: CopyStart,
    follow: MasterLog,
    at: i64,
    rest: Vec<u8>,
    is_compared: bool,
}

struct World {
    seed: u64,
    rng: Rng,
    time: Duration,
    brokers: Vec<Node>,
    links: Vec<Link>,
    /// Who was elected last.
    master: usize,
    /// `minInSyncReplicas`.
    least: usize,
    records: u32,
    /// Ends of sends without an answer yet.
    waiting: Vec<i64>,
    /// The log up to the last message that was acknowledged.
    acknowledged: Vec<u8>,
    /// The log as far as any consumer has seen it.
    seen: Vec<u8>,
}

fn bytes_of(frame: &Frame) -> BytesMut {
    let (header, payload) = frame.encode();
    let mut bytes = BytesMut::from(&header[..]);
    bytes.extend_from_slice(&payload);
    bytes
}

fn equal_len(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

impl World {
    fn new(seed: u64) -> Self {
        let broker = |number: usize| Node {
            log: Vec::new(),
            flushed: 0,
            epochs: EpochsContent::new(number as u128),
            is_up: true,
            lacks: false,
            shown: 0,
            filled: 0,
            in_sync: InSync::default(),
        };
        let mut rng = Rng::with_seed(seed);
        let mut world = Self {
            seed,
            time: Duration::ZERO,
            brokers: (0..BROKERS).map(broker).collect(),
            links: (0..BROKERS).map(|_| Link::default()).collect(),
            master: 0,
            least: rng.usize(1..=2),
            records: 0,
            waiting: Vec::new(),
            acknowledged: Vec::new(),
            seen: Vec::new(),
            rng,
        };
        world.append();
        let log = (PhysicalOffset(0), PhysicalOffset(RECORD as i64));
        world.brokers[0].epochs.begin_next(Beginning::Start, log);
        world
    }

    fn now(&self) -> Now {
        Now {
            end: self.brokers[self.master].end(),
            time: self.time,
            patience: PATIENCE,
            least: self.least,
        }
    }

    fn step(&mut self) {
        let other = self.rng.usize(0..BROKERS);
        match self.rng.u8(..200) {
            0..30 => self.send(),
            30..78 => self.feed(other),
            78..126 => self.master_receives(other),
            126..174 => self.slave_receives(other),
            174..180 => self.time += Duration::from_millis(self.rng.u64(..100)),
            180..186 => self.connect(other),
            186 => self.close(other),
            187..190 => self.brokers[other].flushed = self.brokers[other].log.len(),
            190 => self.stop(other, false),
            191 => self.stop(other, true),
            192..197 => self.start(other),
            _ => self.elect(other),
        }
        let now = self.now();
        let master = &mut self.brokers[self.master];
        if master.is_up {
            master.in_sync.pass(&now);
        }
        self.answer();
        self.check();
    }

    fn has_all(&self, number: usize) -> bool {
        let log = &self.brokers[number].log;
        log.starts_with(&self.acknowledged) && log.starts_with(&self.seen)
    }

    fn append(&mut self) {
        // The first byte of a log is 0.
        self.records += 1;
        let log = &mut self.brokers[self.master].log;
        log.extend(self.records.to_be_bytes());
    }

    fn send(&mut self) {
        let master = &self.brokers[self.master];
        if !master.is_up || master.in_sync.brokers() < self.least {
            return;
        }
        let is_waited_for = !master.in_sync.is_alone();
        self.append();
        if is_waited_for {
            self.waiting.push(self.brokers[self.master].end());
        }
    }

    /// Answers sends, and shows consumers what they may see.
    fn answer(&mut self) {
        let master = &mut self.brokers[self.master];
        if !master.is_up {
            return;
        }
        let copied = master.in_sync.copied(self.least);
        let answered = self.waiting.extract_if(.., |end| *end <= copied);
        if let Some(end) = answered.max()
            && end as usize > self.acknowledged.len()
        {
            self.acknowledged = master.log[..end as usize].to_vec();
        }
        master.shown = master.in_sync.limit(self.least).unwrap_or(master.end());
        if master.shown >= master.filled {
            master.epochs.shown = None;
        }
    }

    fn connect(&mut self, slave: usize) {
        let link = &mut self.links[slave];
        let broker = &self.brokers[slave];
        let is_possible = slave != self.master && broker.is_up && self.brokers[self.master].is_up;
        if link.is_open || !is_possible {
            return;
        }
        link.is_open = true;
        link.compared = link.compared.max(COMPARED);
        let join = Join {
            needs_snapshot: false,
            wants_users: false,
            log_file_size: None,
            member: Member {
                broker_id: slave as i64,
                store_id: broker.epochs.store_id,
            },
            newest_epoch: broker.epochs.newest_seen,
            broker_name: "b".into(),
            access_key: String::new(),
        };
        let join = Frame::Join(join, Proof::default());
        link.to_master.push_back(bytes_of(&join));
    }

    fn close(&mut self, slave: usize) {
        let compared = self.links[slave].compared;
        self.links[slave] = Link {
            compared,
            ..Link::default()
        };
    }

    /// The master sends a slave some of its log, or a sign of life.
    fn feed(&mut self, slave: usize) {
        let link = &mut self.links[slave];
        let master = &self.brokers[self.master];
        let Some(at) = link.sent else { return };
        let rest = &master.log[at as usize..];
        let len = self.rng.usize(..=rest.len().min(8 * RECORD));
        let data = Data {
            at,
            confirmed: master.in_sync.limit(self.least).unwrap_or(i64::MAX),
            time: 0,
            bytes: Bytes::copy_from_slice(&rest[..len]),
        };
        link.sent = Some(at + len as i64);
        link.to_slave.push_back(bytes_of(&Frame::Data(data)));
    }

    /// The master gets the next frame of a slave.
    fn master_receives(&mut self, slave: usize) {
        let now = self.now();
        let link = &mut self.links[slave];
        let master = &mut self.brokers[self.master];
        let Some(mut bytes) = link.to_master.pop_front() else {
            return;
        };
        match Frame::decode(&mut bytes).unwrap().unwrap() {
            Frame::Join(join, _) if master.epochs.is_outdated_by(join.newest_epoch) => {
                panic!("seed {}: the master is outdated", self.seed)
            }
            Frame::Join(..) => {
                let follow = MasterLog {
                    features: Default::default(),
                    journaling_role: None,
                    first: 0,
                    end: master.end(),
                    newest_epoch: master.epochs.newest_seen,
                    epochs: master.epochs.epochs.clone(),
                };
                link.to_slave.push_back(bytes_of(&Frame::MasterLog(follow)));
            }
            Frame::StartAt(at) => link.sent = Some(at),
            Frame::Ack { end, .. } => {
                assert!(
                    Some(end) <= link.sent,
                    "seed {}: it was not sent",
                    self.seed
                );
                let member = Member {
                    broker_id: slave as i64,
                    store_id: slave as u128,
                };
                master.in_sync.hears(member, end, &now);
                self.brokers[slave].lacks &= !self.has_all(slave);
            }
            frame => panic!("seed {}: {frame:?}", self.seed),
        }
    }

    /// A slave gets the next frame of its master.
    fn slave_receives(&mut self, slave: usize) {
        let link = &mut self.links[slave];
        let broker = &mut self.brokers[slave];
        let Some(mut bytes) = link.to_slave.pop_front() else {
            return;
        };
        let own = LogBounds {
            first: 0,
            end: broker.end(),
        };
        let done = match Frame::decode(&mut bytes).unwrap().unwrap() {
            Frame::MasterLog(follow) => {
                let begin =
                    CopyStart::by_epochs(own, &broker.epochs.epochs, &follow, link.compared);
                begin.map(|begin| {
                    let want = Frame::StartAt(begin.from);
                    link.to_master.push_back(bytes_of(&want));
                    link.copy = Some(Copying {
                        begin,
                        follow,
                        at: begin.from,
                        rest: begin.first_bytes().to_vec(),
                        is_compared: false,
                    });
                })
            }
            Frame::Data(data) => link.copy.as_mut().unwrap().take(broker, &data),
            frame => panic!("seed {}: {frame:?}", self.seed),
        };
        match done {
            Ok(()) if link.copy.as_ref().is_some_and(|copy| copy.is_compared) => {
                link.to_master.push_back(bytes_of(&Frame::Ack {
                    end: broker.end(),
                    wants_to_delete: 0,
                    time: 0,
                }));
            }
            Ok(()) => {}
            Err(LogMismatch::CompareMore(_)) => {
                link.compared *= 16;
                self.close(slave);
            }
            Err(LogMismatch::Lost(at) | LogMismatch::Differs(at)) => {
                let point = at as usize - at as usize % RECORD;
                broker.log.truncate(point);
                broker.flushed = broker.flushed.min(point);
                broker.epochs.end_at(PhysicalOffset(point as i64));
                self.stop(slave, false);
                self.start(slave);
            }
            Err(apart) => panic!("seed {}: {apart}", self.seed),
        }
    }

    /// A broker is killed, or its machine loses power.
    fn stop(&mut self, number: usize, loses_power: bool) {
        let broker = &mut self.brokers[number];
        if loses_power {
            // Slaves refuse a master that lost everything, until somebody decides.
            let least = broker.flushed.max(RECORD).min(broker.log.len());
            let kept = self.rng.usize(least..=broker.log.len());
            let kept = kept - kept % RECORD;
            broker.lacks |= kept < broker.log.len();
            broker.log.truncate(kept);
        }
        broker.is_up = false;
        if number == self.master {
            self.waiting.clear();
            (0..BROKERS).for_each(|slave| self.close(slave));
        }
        self.close(number);
    }

    fn start(&mut self, number: usize) {
        let broker = &mut self.brokers[number];
        if std::mem::replace(&mut broker.is_up, true) {
            return;
        }
        let end = PhysicalOffset(broker.end());
        // Of the last entries in its queues some were in memory only.
        let shown = PhysicalOffset(broker.shown.min(end.get()) - self.rng.i64(0..=RECORD as i64));
        broker.epochs.note_shown(shown.max(PhysicalOffset(0)), end);
        broker.filled = end.get();
        broker.shown = broker.epochs.shown.unwrap_or(end).get();
        broker.flushed = broker.log.len();
        if number == self.master {
            let log = (PhysicalOffset(0), end);
            broker.epochs.begin_next(Beginning::Start, log);
            broker.lacks = false;
            self.lead();
            self.acknowledged.truncate(self.brokers[number].log.len());
            self.seen.truncate(self.brokers[number].log.len());
        }
    }

    /// The master begins.
    fn lead(&mut self) {
        let now = self.now();
        let master = &mut self.brokers[self.master];
        master.in_sync = InSync::default();
        master.in_sync.resume(master.shown, &now);
    }

    /// A slave takes the place of a master that is lost, if it has a log, and no other slave has more.
    fn elect(&mut self, number: usize) {
        let before = self.master;
        let rank = |broker: &Node| {
            let end = PhysicalOffset(broker.end());
            (broker.epochs.last_epoch(end), end)
        };
        let slaves = (0..BROKERS).filter(|slave| *slave != before);
        let mut slaves = slaves.map(|slave| &self.brokers[slave]);
        let own = rank(&self.brokers[number]);
        if number == before
            || self.brokers[number].log.is_empty()
            || self.brokers[before].is_up
            || !slaves.all(|slave| slave.is_up && rank(slave) <= own)
        {
            return;
        }
        let is_excused = (0..BROKERS).any(|slave| slave != before && self.brokers[slave].lacks);
        self.close(number);
        self.master = number;
        let broker = &mut self.brokers[number];
        let log = (PhysicalOffset(0), PhysicalOffset(broker.end()));
        self.time += Duration::from_millis(1);
        let beginning = Beginning::Promotion(self.time.as_millis() as i64);
        broker.epochs.begin_next(beginning, log);
        if is_excused {
            let kept = equal_len(&self.acknowledged, &broker.log);
            self.acknowledged.truncate(kept);
        }
        if is_excused || self.least == 1 {
            // A master alone shows what nobody else has.
            let kept = equal_len(&self.seen, &broker.log);
            self.seen.truncate(kept);
        }
        // Its consumers may have seen what a master lost since.
        let shown = &broker.log[..broker.shown as usize];
        let new = shown.get(self.seen.len()..).unwrap_or_default();
        self.seen.extend_from_slice(new);
        (0..BROKERS).for_each(|slave| self.brokers[slave].lacks = !self.has_all(slave));
        self.lead();
    }

    fn check(&mut self) {
        let seed = self.seed;
        let master = &self.brokers[self.master];
        if !master.is_up {
            return;
        }
        for (number, broker) in self.brokers.iter().enumerate() {
            let is_copying = |copy: &Copying| copy.is_compared;
            let copies = self.links[number].copy.as_ref().is_some_and(is_copying);
            if copies || number == self.master {
                assert!(
                    master.log.starts_with(&broker.log),
                    "seed {seed}: {number} differs"
                );
                let shown = &broker.log[..broker.shown.min(broker.end()) as usize];
                let common = equal_len(shown, &self.seen);
                assert!(
                    common == shown.len().min(self.seen.len()),
                    "seed {seed}: consumers of {number} see something else at {common}"
                );
                self.seen.extend_from_slice(&shown[common..]);
            }
        }
        assert!(
            master.log.starts_with(&self.seen),
            "seed {seed}: what consumers saw is gone"
        );
        assert!(
            master.log.starts_with(&self.acknowledged),
            "seed {seed}: the master lost what was acknowledged"
        );
        for member in master.in_sync.members() {
            let slave = &self.brokers[member.broker_id as usize];
            assert!(
                slave.lacks || slave.log.starts_with(&self.acknowledged),
                "seed {seed}: {} is in sync without what was acknowledged",
                member.broker_id
            );
        }
    }
}

impl Copying {
    /// Compares and appends, as `copy` does.
    fn take(&mut self, broker: &mut Node, data: &Data) -> Result<(), LogMismatch> {
        assert_eq!(data.at, self.at);
        let both = (self.begin.local.end - self.at).clamp(0, data.bytes.len() as i64) as usize;
        let (theirs, new) = data.bytes.split_at(both);
        let at = self.at as usize;
        let own = broker.log.get(at..at + both).unwrap_or_default();
        self.begin.compare(self.at, own, theirs)?;
        self.at += data.bytes.len() as i64;
        self.rest.extend_from_slice(new);
        if self.at < self.begin.local.end {
            return Ok(());
        }
        if !self.is_compared {
            let before = broker.epochs.newest_seen;
            let follow = &self.follow;
            broker.epochs.adopt(follow.newest_epoch, &follow.epochs);
            assert!(broker.epochs.newest_seen >= before);
            self.is_compared = true;
        }
        let whole = self.rest.len() - self.rest.len() % RECORD;
        broker.log.extend(self.rest.drain(..whole));
        broker.shown = data.confirmed.min(broker.end());
        if broker.shown >= broker.filled {
            broker.epochs.shown = None;
        }
        Ok(())
    }
}

#[test]
fn nothing_acknowledged_or_seen_is_lost_whatever_fails_when() {
    let schedules = std::env::var("MINIMQ_SCHEDULES").map_or(200, |text| text.parse().unwrap());
    let mut elected = 0;
    let mut acknowledged = 0;
    for seed in 0..schedules {
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            let master = world.master;
            let before = world.acknowledged.len();
            world.step();
            elected += usize::from(world.master != master);
            acknowledged += world.acknowledged.len().saturating_sub(before) / RECORD;
        }
    }
    println!(
        "{schedules} schedules: {acknowledged} messages acknowledged, {elected} masters elected"
    );
    assert!(elected as u64 > schedules / 10 && acknowledged as u64 > schedules);
}
