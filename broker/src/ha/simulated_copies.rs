//! A deterministic simulation test of log replication, with a synchronous master and two slaves in one thread. Network,
//! disks, time and elections are simulated; the brokers' decisions come from the production code (`frame`, `in_sync`,
//! `range`, and the epochs of the store).
//!
//! Each seed gives another schedule of sends, delays, lost connections, kills, power cuts and elections. These
//! invariants must hold after each step:
//!
//! * What was acknowledged is in the log of the master, and of each slave in sync.
//! * What consumers have seen on any broker stays in the master's log, at the same offset.
//! * The log of a replicating slave is a prefix of its master's log.
//! * No broker forgets the newest epoch that it has seen.
//!
//! Acknowledged messages may be lost in two cases (`docs/reference/replication.md`): the master loses the end of its
//! log in a power cut, or a master is elected while a slave has not caught up since a power cut or the previous
//! election.
//!
//! `MINIMQ_SEEDS=100..200` says which schedules are tried.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use fastrand::Rng;
use minimq_protocol::wire::signature::Proof;
use minimq_store::{Beginning, EpochsContent, Member, PhysicalOffset};

use super::frame::{Data, Frame, Join, MasterLog};
use super::range::{CopyStart, LogBounds, LogMismatch};
use crate::log::slaves::in_sync::{InSync, SyncInputs};

const BROKERS: usize = 3;
const STEPS: usize = 1_000;
/// Length of a simulated record, which holds only its sequence number.
const RECORD_LEN: usize = 4;
const COMPARE_LEN: i64 = 4 * RECORD_LEN as i64;
const MAX_LAG: Duration = Duration::from_millis(800);

struct SimulatedBroker {
    log: Vec<u8>,
    /// Length of the log that survives a power cut.
    flushed: usize,
    /// Includes `shown`, the high watermark saved at a restart.
    epochs: EpochsContent,
    is_up: bool,
    /// The broker has not caught up since a power cut took some of its log, or since the last election.
    lacks_records: bool,
    /// Its consumers may see the log up to here.
    high_watermark: i64,
    /// Where the log ended at the last start, when the consume queues were filled.
    end_at_start: i64,
    in_sync: InSync,
}

impl SimulatedBroker {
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
    /// The offset up to which the master has sent its log. `None` until the slave has sent `StartAt`.
    sent: Option<i64>,
    copy: Option<CopyState>,
    /// Number of bytes to compare on the next connection.
    compare_len: i64,
}

struct CopyState {
    start: CopyStart,
    master_log: MasterLog,
    /// The offset of the next byte that the master will send.
    at: i64,
    /// The received bytes that are not appended yet, such as the start of an incomplete record.
    partial: Vec<u8>,
    /// Whether the part that both logs have was compared and found equal.
    is_compared: bool,
}

struct World {
    seed: u64,
    rng: Rng,
    time: Duration,
    brokers: Vec<SimulatedBroker>,
    links: Vec<Link>,
    master: usize,
    /// `minInSyncReplicas`.
    min_in_sync: usize,
    last_sequence_number: u32,
    /// End offsets of the sends that are not acknowledged yet.
    waiting: Vec<i64>,
    /// The log up to the last message that was acknowledged.
    acknowledged: Vec<u8>,
    /// The log as far as any consumer has seen it.
    seen: Vec<u8>,
}

fn encode_frame(frame: &Frame) -> BytesMut {
    let (header, payload) = frame.encode();
    let mut bytes = BytesMut::from(&header[..]);
    bytes.extend_from_slice(&payload);
    bytes
}

fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(a, b)| a == b).count()
}

impl World {
    fn new(seed: u64) -> Self {
        let broker = |broker_index: usize| SimulatedBroker {
            log: Vec::new(),
            flushed: 0,
            epochs: EpochsContent::new(broker_index as u128),
            is_up: true,
            lacks_records: false,
            high_watermark: 0,
            end_at_start: 0,
            in_sync: InSync::default(),
        };
        let mut rng = Rng::with_seed(seed);
        let mut world = Self {
            seed,
            time: Duration::ZERO,
            brokers: (0..BROKERS).map(broker).collect(),
            links: (0..BROKERS).map(|_| Link::default()).collect(),
            master: 0,
            min_in_sync: rng.usize(1..=2),
            last_sequence_number: 0,
            waiting: Vec::new(),
            acknowledged: Vec::new(),
            seen: Vec::new(),
            rng,
        };
        world.append();
        let log_range = (PhysicalOffset(0), PhysicalOffset(RECORD_LEN as i64));
        world.brokers[0]
            .epochs
            .begin_next(Beginning::Start, log_range);
        world
    }

    fn sync_inputs(&self) -> SyncInputs {
        SyncInputs {
            end: self.brokers[self.master].end(),
            time: self.time,
            max_lag: MAX_LAG,
            min_in_sync: self.min_in_sync,
        }
    }

    /// The width of each range is the weight of its action.
    fn step(&mut self) {
        let broker = self.rng.usize(0..BROKERS);
        match self.rng.u8(..200) {
            0..30 => self.send(),
            30..78 => self.master_sends(broker),
            78..126 => self.master_receives(broker),
            126..174 => self.slave_receives(broker),
            174..180 => self.time += Duration::from_millis(self.rng.u64(..100)),
            180..186 => self.connect(broker),
            186 => self.close(broker),
            187..190 => self.brokers[broker].flushed = self.brokers[broker].log.len(),
            190 => self.stop(broker),
            191 => self.cut_power(broker),
            192..197 => self.start(broker),
            _ => self.elect(broker),
        }
        let sync_inputs = self.sync_inputs();
        let master = &mut self.brokers[self.master];
        if master.is_up {
            master.in_sync.update(&sync_inputs);
        }
        self.acknowledge_sends();
        self.check_invariants();
    }

    fn has_acknowledged_and_seen(&self, broker_index: usize) -> bool {
        let log = &self.brokers[broker_index].log;
        log.starts_with(&self.acknowledged) && log.starts_with(&self.seen)
    }

    fn append(&mut self) {
        // The big-endian number makes the log's first byte 0, as the replication protocol assumes.
        self.last_sequence_number += 1;
        let log = &mut self.brokers[self.master].log;
        log.extend(self.last_sequence_number.to_be_bytes());
    }

    fn send(&mut self) {
        let master = &self.brokers[self.master];
        if !master.is_up || master.in_sync.broker_count() < self.min_in_sync {
            return;
        }
        // A send to a master without slaves is not tracked as acknowledged, since a failover may lose it.
        let is_waited_for = !master.in_sync.is_alone();
        self.append();
        if is_waited_for {
            self.waiting.push(self.brokers[self.master].end());
        }
    }

    fn acknowledge_sends(&mut self) {
        let master = &mut self.brokers[self.master];
        if !master.is_up {
            return;
        }
        let copied = master.in_sync.replicated_offset(self.min_in_sync);
        let answered = self.waiting.extract_if(.., |end| *end <= copied);
        if let Some(end) = answered.max()
            && end as usize > self.acknowledged.len()
        {
            self.acknowledged = master.log[..end as usize].to_vec();
        }
        master.high_watermark = master
            .in_sync
            .confirmed_limit(self.min_in_sync)
            .unwrap_or(master.end());
        // The saved high watermark is obsolete once everything from before the restart is confirmed.
        if master.high_watermark >= master.end_at_start {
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
        link.compare_len = link.compare_len.max(COMPARE_LEN);
        let join = Join {
            needs_snapshot: false,
            wants_users: false,
            log_file_size: 0,
            member: Member {
                broker_id: slave as i64,
                store_id: broker.epochs.store_id,
            },
            newest_epoch: broker.epochs.newest_seen,
            broker_name: "b".into(),
            access_key: String::new(),
        };
        let join = Frame::Join(join, Proof::default());
        link.to_master.push_back(encode_frame(&join));
    }

    fn close(&mut self, slave: usize) {
        let compare_len = self.links[slave].compare_len;
        self.links[slave] = Link {
            compare_len,
            ..Link::default()
        };
    }

    fn master_sends(&mut self, slave: usize) {
        let link = &mut self.links[slave];
        let master = &self.brokers[self.master];
        let Some(at) = link.sent else { return };
        let unsent = &master.log[at as usize..];
        let len = self.rng.usize(..=unsent.len().min(8 * RECORD_LEN));
        let data = Data {
            at,
            confirmed: master
                .in_sync
                .confirmed_limit(self.min_in_sync)
                .unwrap_or(i64::MAX),
            time: 0,
            bytes: Bytes::copy_from_slice(&unsent[..len]),
        };
        link.sent = Some(at + len as i64);
        link.to_slave.push_back(encode_frame(&Frame::Data(data)));
    }

    fn master_receives(&mut self, slave: usize) {
        let sync_inputs = self.sync_inputs();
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
                let master_log = MasterLog {
                    features: Default::default(),
                    journaling_role: None,
                    first: 0,
                    end: master.end(),
                    newest_epoch: master.epochs.newest_seen,
                    epochs: master.epochs.epochs.clone(),
                };
                link.to_slave
                    .push_back(encode_frame(&Frame::MasterLog(master_log)));
            }
            Frame::StartAt { offset, .. } => link.sent = Some(offset),
            Frame::Ack { end, .. } => {
                assert!(
                    Some(end) <= link.sent,
                    "seed {}: the slave acknowledges more than was sent",
                    self.seed
                );
                let member = Member {
                    broker_id: slave as i64,
                    store_id: slave as u128,
                };
                master.in_sync.record_ack(member, end, &sync_inputs);
                self.brokers[slave].lacks_records &= !self.has_acknowledged_and_seen(slave);
            }
            frame => panic!("seed {}: {frame:?}", self.seed),
        }
    }

    fn slave_receives(&mut self, slave: usize) {
        let link = &mut self.links[slave];
        let broker = &mut self.brokers[slave];
        let Some(mut bytes) = link.to_slave.pop_front() else {
            return;
        };
        let local = LogBounds {
            first: 0,
            end: broker.end(),
        };
        let outcome = match Frame::decode(&mut bytes).unwrap().unwrap() {
            Frame::MasterLog(master_log) => {
                let start = CopyStart::by_epochs(
                    local,
                    &broker.epochs.epochs,
                    &master_log,
                    link.compare_len,
                );
                start.map(|start| {
                    let start_at = Frame::start_at(start.from);
                    link.to_master.push_back(encode_frame(&start_at));
                    link.copy = Some(CopyState {
                        start,
                        master_log,
                        at: start.from,
                        partial: start.implied_prefix().to_vec(),
                        is_compared: false,
                    });
                })
            }
            Frame::Data(data) => link
                .copy
                .as_mut()
                .unwrap()
                .compare_and_append(broker, &data),
            frame => panic!("seed {}: {frame:?}", self.seed),
        };
        match outcome {
            Ok(()) if link.copy.as_ref().is_some_and(|copy| copy.is_compared) => {
                link.to_master.push_back(encode_frame(&Frame::Ack {
                    end: broker.end(),
                    wants_to_delete: 0,
                    time: 0,
                }));
            }
            Ok(()) => {}
            Err(LogMismatch::CompareMore(_)) => {
                link.compare_len *= 16;
                self.close(slave);
            }
            Err(LogMismatch::Lost(at) | LogMismatch::Differs(at)) => {
                // Truncate at the record boundary and restart, as a real slave does.
                let point = at as usize - at as usize % RECORD_LEN;
                broker.log.truncate(point);
                broker.flushed = broker.flushed.min(point);
                broker.epochs.end_at(PhysicalOffset(point as i64));
                self.stop(slave);
                self.start(slave);
            }
            Err(mismatch) => panic!("seed {}: {mismatch}", self.seed),
        }
    }

    fn cut_power(&mut self, broker_index: usize) {
        let broker = &mut self.brokers[broker_index];
        // Keep at least one record: slaves refuse a master that lost everything until an operator steps in.
        let min_len = broker.flushed.max(RECORD_LEN).min(broker.log.len());
        let kept = self.rng.usize(min_len..=broker.log.len());
        let kept = kept - kept % RECORD_LEN;
        broker.lacks_records |= kept < broker.log.len();
        broker.log.truncate(kept);
        self.stop(broker_index);
    }

    fn stop(&mut self, broker_index: usize) {
        self.brokers[broker_index].is_up = false;
        if broker_index == self.master {
            self.waiting.clear();
            (0..BROKERS).for_each(|slave| self.close(slave));
        }
        self.close(broker_index);
    }

    /// Starts a stopped broker. A master begins a new epoch, and the invariants no longer cover what it lost in a power
    /// cut.
    fn start(&mut self, broker_index: usize) {
        let broker = &mut self.brokers[broker_index];
        if std::mem::replace(&mut broker.is_up, true) {
            return;
        }
        let end = PhysicalOffset(broker.end());
        // Recover a high watermark that may be slightly too low, since the last consume queue entries may have been in
        // memory only.
        let visible = PhysicalOffset(
            broker.high_watermark.min(end.get()) - self.rng.i64(0..=RECORD_LEN as i64),
        );
        broker
            .epochs
            .note_shown(visible.max(PhysicalOffset(0)), end);
        broker.end_at_start = end.get();
        broker.high_watermark = broker.epochs.shown.unwrap_or(end).get();
        broker.flushed = broker.log.len();
        if broker_index == self.master {
            let log_range = (PhysicalOffset(0), end);
            broker.epochs.begin_next(Beginning::Start, log_range);
            broker.lacks_records = false;
            self.reset_in_sync_set();
            self.acknowledged
                .truncate(self.brokers[broker_index].log.len());
            self.seen.truncate(self.brokers[broker_index].log.len());
        }
    }

    fn reset_in_sync_set(&mut self) {
        let sync_inputs = self.sync_inputs();
        let master = &mut self.brokers[self.master];
        master.in_sync = InSync::default();
        master.in_sync.resume(master.high_watermark, &sync_inputs);
    }

    /// Promotes the slave `broker_index` if the master is down, the slave has a log, and no other slave has more.
    fn elect(&mut self, broker_index: usize) {
        let old_master = self.master;
        let rank = |broker: &SimulatedBroker| {
            let end = PhysicalOffset(broker.end());
            (broker.epochs.last_epoch(end), end)
        };
        let slaves = (0..BROKERS).filter(|slave| *slave != old_master);
        let mut slaves = slaves.map(|slave| &self.brokers[slave]);
        let candidate_rank = rank(&self.brokers[broker_index]);
        if broker_index == old_master
            || self.brokers[broker_index].log.is_empty()
            || self.brokers[old_master].is_up
            || !slaves.all(|slave| slave.is_up && rank(slave) <= candidate_rank)
        {
            return;
        }
        // If a slave had not caught up, the election may lose messages: the expectations are then reduced to the new
        // master's log.
        let is_loss_allowed =
            (0..BROKERS).any(|slave| slave != old_master && self.brokers[slave].lacks_records);
        self.close(broker_index);
        self.master = broker_index;
        let broker = &mut self.brokers[broker_index];
        let log_range = (PhysicalOffset(0), PhysicalOffset(broker.end()));
        self.time += Duration::from_millis(1);
        let beginning = Beginning::Promotion(self.time.as_millis() as i64);
        broker.epochs.begin_next(beginning, log_range);
        if is_loss_allowed {
            let kept = common_prefix_len(&self.acknowledged, &broker.log);
            self.acknowledged.truncate(kept);
        }
        if is_loss_allowed || self.min_in_sync == 1 {
            // A master without slaves lets consumers read records that no other broker has.
            let kept = common_prefix_len(&self.seen, &broker.log);
            self.seen.truncate(kept);
        }
        // While it was a slave, the new master may have served records that an earlier master then lost, and that were
        // removed from `seen`. They are in the master's log again, so add them back.
        let visible = &broker.log[..broker.high_watermark as usize];
        let new = visible.get(self.seen.len()..).unwrap_or_default();
        self.seen.extend_from_slice(new);
        (0..BROKERS).for_each(|slave| {
            self.brokers[slave].lacks_records = !self.has_acknowledged_and_seen(slave)
        });
        self.reset_in_sync_set();
    }

    /// Also extends `seen` by what consumers can read now.
    fn check_invariants(&mut self) {
        let seed = self.seed;
        let master = &self.brokers[self.master];
        if !master.is_up {
            return;
        }
        for (broker_index, broker) in self.brokers.iter().enumerate() {
            let is_copying = |copy: &CopyState| copy.is_compared;
            let is_replicating = self.links[broker_index]
                .copy
                .as_ref()
                .is_some_and(is_copying);
            if is_replicating || broker_index == self.master {
                assert!(
                    master.log.starts_with(&broker.log),
                    "seed {seed}: {broker_index} differs"
                );
                let visible = &broker.log[..broker.high_watermark.min(broker.end()) as usize];
                let common = common_prefix_len(visible, &self.seen);
                assert!(
                    common == visible.len().min(self.seen.len()),
                    "seed {seed}: consumers of {broker_index} see something else at {common}"
                );
                self.seen.extend_from_slice(&visible[common..]);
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
                slave.lacks_records || slave.log.starts_with(&self.acknowledged),
                "seed {seed}: {} is in sync without what was acknowledged",
                member.broker_id
            );
        }
    }
}

impl CopyState {
    /// Compares received bytes with the part that the slave already has, and appends the rest, like the production
    /// module `copy`.
    fn compare_and_append(
        &mut self,
        broker: &mut SimulatedBroker,
        data: &Data,
    ) -> Result<(), LogMismatch> {
        assert_eq!(data.at, self.at);
        let overlap = (self.start.local.end - self.at).clamp(0, data.bytes.len() as i64) as usize;
        let (overlapping, new) = data.bytes.split_at(overlap);
        let at = self.at as usize;
        let local = broker.log.get(at..at + overlap).unwrap_or_default();
        self.start.compare(self.at, local, overlapping)?;
        self.at += data.bytes.len() as i64;
        self.partial.extend_from_slice(new);
        if self.at < self.start.local.end {
            return Ok(());
        }
        if !self.is_compared {
            let before = broker.epochs.newest_seen;
            let master_log = &self.master_log;
            broker
                .epochs
                .adopt(master_log.newest_epoch, &master_log.epochs);
            assert!(broker.epochs.newest_seen >= before);
            self.is_compared = true;
        }
        let whole_records_len = self.partial.len() - self.partial.len() % RECORD_LEN;
        broker.log.extend(self.partial.drain(..whole_records_len));
        broker.high_watermark = data.confirmed.min(broker.end());
        if broker.high_watermark >= broker.end_at_start {
            broker.epochs.shown = None;
        }
        Ok(())
    }
}

#[test]
fn nothing_acknowledged_or_seen_is_lost_whatever_fails_when() {
    let seeds = minimq_testkit::seeds(0..200);
    let schedules = seeds.end - seeds.start;
    let mut elected = 0;
    let mut acknowledged = 0;
    for seed in seeds {
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            let master = world.master;
            let before = world.acknowledged.len();
            world.step();
            elected += usize::from(world.master != master);
            acknowledged += world.acknowledged.len().saturating_sub(before) / RECORD_LEN;
        }
    }
    println!(
        "{schedules} schedules: {acknowledged} messages acknowledged, {elected} masters elected"
    );
    assert!(elected as u64 > schedules / 10 && acknowledged as u64 > schedules);
}
