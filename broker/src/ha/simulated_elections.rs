//! A deterministic simulation test of master elections, with three brokers and three name servers in one thread.
//! Network, disks and time are simulated. Production code decides who is elected (`minimq_namesrv::consensus`), which
//! role a broker has, which slaves are in sync, and what the metadata tables hold (the journal). All else is
//! simplified, so that many orders of heartbeats and elections can be tried. `crate::simulation` runs whole brokers.
//!
//! Each `World::step` runs one random stage of these two flows, so they interleave freely:
//!
//! * A write: `send_client_request` appends to the master's log, `replicate_to_slave` copies it, and `deliver_acks`
//!   tells the master. After every step, `answer_replicated_requests` answers the clients.
//! * An election: `send_heartbeats` informs the name servers, their leader decides in `propose_commands`, and
//!   `commit_command` stands in for Raft. A later heartbeat's answer brings the result to the broker's `RoleMachine`
//!   (`apply_role_event`), whose actions `execute_action` carries out.
//!
//! Each seed gives another schedule of requests (`clients`), kills, power cuts, handovers, partitions and late answers.
//! These invariants must hold after each step:
//!
//! * An epoch has one master.
//! * Two brokers never acknowledge messages at the same time.
//! * What was acknowledged is in the log and in the tables of each later master, unless all brokers in sync lost their
//!   page cache.
//! * Brokers that have applied the same records have the same tables.
//! * A queue has at most one lock holder.
//!
//! `MINIMQ_SEEDS=100..200` says which schedules are tried.

mod clients;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use minimq_namesrv::consensus::Brokers;
use minimq_namesrv::consensus::state::{BrokerSet, Command, Sets};
use minimq_protocol::header::ReportMemberRequest;
use minimq_store::{Beginning, Member};

use crate::base::LEASE;
use crate::log::journal::memory::{Entry, MemoryLog};
use crate::log::journal::{Journal, JournalLog};
use crate::log::slaves::in_sync::{InSync, SyncInputs, usable_lease};

use super::master::MasterAddresses;
use super::role::{Action, CommittedSetState, Event, Phase, RoleMachine};
use clients::{Clients, Request};

const MEMBERS: usize = 3;
const STEPS: usize = 2_000;
const MAX_LAG: Duration = Duration::from_secs(3);
const SET: &str = "a";

/// What outlives a broker's process.
#[derive(Clone, Default)]
struct Disk {
    log: MemoryLog,
    /// Length of the log that survives a power cut.
    flushed: usize,
    /// Length of the log that this broker knows to be confirmed. A new master must have the rest confirmed again.
    high_watermark: i64,
    /// Whether messages that the broker acknowledged may be missing.
    may_lack_messages: bool,
    newest_seen_epoch: i64,
}

struct SimulatedBroker {
    disk: Disk,
    is_up: bool,
    role_machine: RoleMachine,
    journal: Journal<MemoryLog>,
    /// From [`Action::Lead`] to [`Action::Demote`].
    is_master: bool,
    /// On a slave: its master, and the epoch in which that master has admitted it.
    master: Option<usize>,
    admitted_in_epoch: Option<i64>,
    in_sync: InSync,
    /// On a master: when the lease from each slave expires.
    leases: BTreeMap<i64, Duration>,
    /// Requests without an answer yet, with the end of their records.
    waiting: Vec<(usize, Request)>,
    /// Acknowledgements in flight to this master: (slave, epoch, log end, time at which the acknowledged data was
    /// sent).
    acks: Vec<(usize, i64, usize, Duration)>,
}

impl SimulatedBroker {
    fn start(id: usize, disk: Disk, now: Duration) -> Self {
        // `max_entries` is the log length at which appends fail: 0 blocks writes, and `usize::MAX` allows them.
        disk.log.0.borrow_mut().max_entries = 0;
        Self {
            is_up: true,
            role_machine: RoleMachine::with_elections(
                id as i64,
                disk.newest_seen_epoch,
                LEASE,
                now,
            ),
            journal: disk.log.open_journal(),
            is_master: false,
            master: None,
            admitted_in_epoch: None,
            in_sync: InSync::default(),
            leases: BTreeMap::new(),
            waiting: Vec::new(),
            acks: Vec::new(),
            disk,
        }
    }

    fn end(&self) -> usize {
        self.disk.log.end() as usize
    }

    /// The epoch in which this broker writes.
    fn epoch(&self) -> i64 {
        self.disk.log.0.borrow().epoch
    }

    /// Whether this broker is master and holds a lease from every slave that could replace it, as `log::slaves` decides
    /// it.
    fn takes_requests(&self, now: Duration) -> bool {
        let holds = |id| self.leases.get(&id).is_some_and(|until| *until >= now);
        self.role_machine.phase() == Phase::Leading && self.in_sync.electable_slaves().all(holds)
    }
}

/// The length of two logs' common prefix. An epoch has only one writer, so the logs are equal up to the last position
/// at which their epochs are equal.
fn common_prefix_len(left: &[Entry], right: &[Entry]) -> usize {
    let last = left
        .iter()
        .zip(right)
        .rposition(|(a, b)| a.epoch == b.epoch);
    last.map_or(0, |last| last + 1)
}

/// A name server: the heartbeats that it has received, and the index in `history` that it has applied.
#[derive(Default)]
struct NameServer {
    heartbeats: Brokers,
    applied: usize,
}

struct World {
    rng: Rng,
    time: Duration,
    brokers: Vec<SimulatedBroker>,
    servers: Vec<NameServer>,
    leader: usize,
    sets: Sets,
    /// The committed state of the broker set after each Raft command.
    history: Vec<BrokerSet>,
    /// Raft commands that are proposed but not yet committed.
    pending: Vec<Command>,
    /// Pairs of machines that cannot reach each other. Brokers have the indexes below `MEMBERS`, and name servers those
    /// from `MEMBERS` on.
    partitions: BTreeSet<(usize, usize)>,
    /// `minInSyncReplicas`.
    min_in_sync: usize,
    /// The log up to the last request that any master has answered. Each later master's log must begin with it.
    acknowledged: Vec<Entry>,
    masters: BTreeMap<i64, usize>,
    clients: Clients,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let time = Duration::from_secs(1);
        let max_body_len = rng.usize(40..600);
        let broker = |id| {
            let disk = Disk::default();
            disk.log.0.borrow_mut().max_body_len = max_body_len;
            SimulatedBroker::start(id, disk, time)
        };
        Self {
            time,
            brokers: (0..MEMBERS).map(broker).collect(),
            servers: (0..3).map(|_| NameServer::default()).collect(),
            leader: 0,
            sets: Sets::default(),
            history: vec![BrokerSet::default()],
            pending: Vec::new(),
            partitions: BTreeSet::new(),
            min_in_sync: rng.usize(1..=2),
            acknowledged: Vec::new(),
            masters: BTreeMap::new(),
            clients: Clients::default(),
            rng,
        }
    }

    /// The width of each range is the weight of its action.
    fn step(&mut self, has_faults: bool) {
        let target = self.rng.usize(0..MEMBERS);
        let other = self.rng.usize(0..MEMBERS);
        match self.rng.u16(..1000) {
            0..180 => self.send_client_request(target),
            180..400 => self.replicate_to_slave(target),
            400..620 => self.deliver_acks(target),
            620..680 => self.maintain_journal(target),
            680..810 => self.send_heartbeats(target),
            810..860 => self.propose_commands(),
            860..910 => self.commit_command(),
            910..945 => self.time += Duration::from_millis(self.rng.u64(..900)),
            945..955 => _ = self.apply_role_event(target, Event::Drained),
            955..959 => self.partitions.clear(),
            959..965 => self.brokers[target].disk.flushed = self.brokers[target].end(),
            965..987 if !self.brokers[target].is_up => self.start(target),
            _ if !has_faults => {}
            987..990 => self.partition(target, other),
            990 => self.leader = self.rng.usize(0..3),
            991..993 => self.kill(target),
            993..998 => {
                _ = self.apply_role_event(
                    target,
                    Event::StepDown {
                        epoch: self.brokers[target].role_machine.term(),
                    },
                )
            }
            _ => {}
        }
        self.time += Duration::from_millis(self.rng.u64(..4));
        for id in 0..MEMBERS {
            if self.brokers[id].role_machine.deadline().is_some() {
                self.apply_role_event(id, Event::Tick);
            }
            self.answer_replicated_requests(id);
        }
        let masters = self
            .brokers
            .iter()
            .filter(|broker| broker.is_up && broker.takes_requests(self.time));
        assert!(masters.count() <= 1, "two masters at one time");
    }

    fn partition(&mut self, target: usize, other: usize) {
        let servers = MEMBERS..MEMBERS + 3;
        match self.rng.u8(..3) {
            0 => {
                _ = self
                    .partitions
                    .insert((target.min(other), target.max(other)))
            }
            1 => self
                .partitions
                .extend(servers.skip(other).map(|server| (target, server))),
            _ => {
                for broker in (0..MEMBERS).filter(|broker| *broker != target) {
                    self.partitions
                        .insert((target.min(broker), target.max(broker)));
                    self.partitions
                        .extend(servers.clone().map(|server| (broker, server)));
                }
            }
        }
    }

    fn can_reach(&self, from: usize, to: usize) -> bool {
        !self.partitions.contains(&(from.min(to), from.max(to)))
    }

    fn sync_inputs(&self, id: usize) -> SyncInputs {
        SyncInputs {
            end: self.brokers[id].end() as i64,
            time: self.time,
            max_lag: MAX_LAG,
            min_in_sync: self.min_in_sync,
        }
    }

    fn time_ms(&self) -> i64 {
        self.time.as_millis() as i64
    }

    /// Mirrors `Replication::change_role`. Returns whether the broker accepted the event.
    fn apply_role_event(&mut self, id: usize, event: Event) -> bool {
        let broker = &mut self.brokers[id];
        if !broker.is_up {
            return false;
        }
        // Before it gets an election result, the state machine must know whether the log is intact, and the new epoch
        // must be on disk.
        if let Event::Committed(committed) = &event {
            broker
                .role_machine
                .set_intact(!broker.disk.may_lack_messages);
            broker.disk.newest_seen_epoch = broker
                .disk
                .newest_seen_epoch
                .max(broker.role_machine.unsaved_epoch(committed).unwrap_or(0));
        }
        let Ok(actions) = broker.role_machine.step(event, self.time) else {
            return false;
        };
        actions
            .into_iter()
            .for_each(|action| self.execute_action(id, action));
        true
    }

    fn execute_action(&mut self, id: usize, action: Action) {
        let broker = &mut self.brokers[id];
        match action {
            Action::BlockWrites(_) => {
                let _ = broker
                    .journal
                    .writer()
                    .and_then(|mut writer| writer.write_buffered());
                broker.disk.log.0.borrow_mut().max_entries = 0;
            }
            // A real master now waits for its slaves to catch up. Here a random later step ends the wait with
            // `Event::Drained`.
            Action::Drain => {}
            Action::Demote => self.demote(id),
            // A simulated broker's address is its index.
            Action::Follow { master, .. } => {
                let master = master.clients.parse().ok();
                if std::mem::replace(&mut broker.master, master) != master {
                    broker.admitted_in_epoch = None;
                }
            }
            Action::StopFollowing => broker.admitted_in_epoch = None,
            Action::NotifyPredecessor { epoch } => {
                let replaced = Event::Replaced {
                    epoch,
                    id: id as i64,
                    master: addresses_of(id as i64),
                };
                // If the old master is reachable and accepts its replacement, its lease ends early.
                if broker.master.take().is_some_and(|old_master| {
                    self.can_reach(id, old_master) && self.apply_role_event(old_master, replaced)
                }) {
                    self.brokers[id].role_machine.release_lease();
                }
            }
            Action::SetInSyncSlaves { version, slaves } => {
                broker.in_sync.apply_committed(version, slaves)
            }
            Action::BeginEpoch(Beginning::Elected(epoch)) => {
                broker.disk.log.0.borrow_mut().epoch = epoch;
                assert_eq!(
                    self.masters.insert(epoch, id),
                    None,
                    "two masters in epoch {epoch}"
                );
            }
            Action::Lead { .. } => self.begin_as_master(id),
            other => panic!("{other:?} is for configured roles"),
        }
    }

    fn demote(&mut self, id: usize) {
        let broker = &mut self.brokers[id];
        let epoch = std::mem::take(&mut broker.is_master).then(|| broker.epoch());
        broker.journal.stop_being_master();
        broker.in_sync = InSync::default();
        broker.master = None;
        broker.leases.clear();
        broker.waiting.clear();
        // Connected slaves get the step-down notice and end their leases. One notice in ten is lost.
        for slave in 0..MEMBERS {
            let sees_step_down = epoch.is_some()
                && self.brokers[slave].admitted_in_epoch == epoch
                && self.can_reach(id, slave)
                && self.rng.u8(..10) > 0;
            if sees_step_down {
                self.brokers[slave].role_machine.release_lease();
            }
        }
    }

    /// Whether all in-sync brokers had lost messages at an election since the previous master. In that case the longest
    /// log is elected, even that of a broker which was not in sync. There can be several elections, because an elected
    /// broker may be killed before it becomes master.
    fn all_in_sync_lost_messages_before(&self, epoch: i64) -> bool {
        let previous_master = self.masters.range(..epoch).next_back();
        let previous_epoch = previous_master.map_or(0, |(epoch, _)| *epoch);
        let has_lost = |id: &i64| self.brokers[*id as usize].disk.may_lack_messages;
        (previous_epoch..epoch)
            .filter_map(|ended| self.history.iter().rfind(|set| set.epoch == ended))
            .any(|set| !set.in_sync.is_empty() && set.in_sync.iter().all(has_lost))
    }

    fn begin_as_master(&mut self, id: usize) {
        let sync_inputs = self.sync_inputs(id);
        let now_ms = self.time_ms();
        let all_lost = self.all_in_sync_lost_messages_before(self.brokers[id].epoch());
        let broker = &mut self.brokers[id];
        broker.journal.become_master(now_ms).unwrap();
        broker.disk.log.0.borrow_mut().max_entries = usize::MAX;
        broker.is_master = true;
        broker.in_sync.start_as_master(&sync_inputs);
        let high_watermark = broker.disk.high_watermark.min(sync_inputs.end);
        broker.in_sync.resume(high_watermark, &sync_inputs);
        let kept = common_prefix_len(&self.acknowledged, &broker.disk.log.0.borrow().entries);
        // The new master may lack messages. It can have been elected only because all in-sync brokers lack some, so
        // this loss is allowed: reduce the expectations to its log.
        if std::mem::take(&mut broker.disk.may_lack_messages) || all_lost {
            self.acknowledged.truncate(kept);
            self.clients.forget_acknowledged();
        }
        assert_eq!(
            kept,
            self.acknowledged.len(),
            "{id} lacks acknowledged messages"
        );
        self.clients.check_acknowledged(broker.journal.tables());
    }

    fn send_client_request(&mut self, id: usize) {
        let now_ms = self.time_ms();
        let master = &mut self.brokers[id];
        if master.is_up
            && master.takes_requests(self.time)
            && master.in_sync.broker_count() >= self.min_in_sync
        {
            let request = self.clients.request(&master.journal, &mut self.rng, now_ms);
            // A master without slaves grants a lock at once.
            if let Some(request @ Request::Lock { .. }) =
                request.clone().filter(|_| master.in_sync.is_alone())
            {
                return self.clients.record_acknowledged(request, now_ms);
            }
            master
                .waiting
                .extend(request.map(|request| (master.disk.log.end() as usize, request)));
        }
    }

    fn answer_replicated_requests(&mut self, id: usize) {
        let sync_inputs = self.sync_inputs(id);
        let now_ms = self.time_ms();
        let master = &mut self.brokers[id];
        if !master.is_up || !master.is_master {
            return;
        }
        master.in_sync.update(&sync_inputs);
        let confirmed = master.in_sync.confirmed_limit(self.min_in_sync);
        master.disk.high_watermark = confirmed.unwrap_or(sync_inputs.end);
        let copied = master.in_sync.replicated_offset(self.min_in_sync) as usize;
        for (end, request) in master.waiting.extract_if(.., |(end, _)| *end <= copied) {
            let log = &master.disk.log.0.borrow().entries[..end];
            let common_len = common_prefix_len(log, &self.acknowledged);
            assert_eq!(
                common_len,
                end.min(self.acknowledged.len()),
                "{id} acknowledges something else than another master"
            );
            self.acknowledged.extend_from_slice(&log[common_len..]);
            self.clients.record_acknowledged(request, now_ms);
        }
    }

    /// Mirrors the journal's periodic maintenance.
    fn maintain_journal(&mut self, id: usize) {
        let broker = &self.brokers[id];
        if !broker.is_up {
            return;
        }
        // Errors are ignored: a master whose log is closed cannot write.
        match (broker.journal.writer(), self.rng.u8(..8)) {
            (Ok(mut writer), 0) => _ = writer.snapshot(),
            (Ok(mut writer), 1..5) => _ = writer.write_buffered(),
            (Ok(_), _) => {}
            (Err(_), _) => broker.journal.catch_up().unwrap(),
        }
        self.clients.compare_tables(&broker.journal);
    }

    fn replicate_to_slave(&mut self, id: usize) {
        let slave = &self.brokers[id];
        let Some(master_id) = slave
            .master
            .filter(|master| slave.is_up && self.can_reach(id, *master))
        else {
            return;
        };
        let master = &self.brokers[master_id];
        // As in the real handshake, a master refuses a new slave that knows a later epoch.
        let is_admitted = slave.admitted_in_epoch == Some(master.epoch())
            || slave.disk.newest_seen_epoch <= master.disk.newest_seen_epoch;
        if !master.is_up || !master.is_master || !is_admitted {
            return;
        }
        let epoch = master.epoch();
        let source = master.disk.log.clone();
        let slave_log = slave.disk.log.clone();
        let source = &source.0.borrow().entries;
        let confirmed = master.in_sync.confirmed_limit(self.min_in_sync);
        let common_len = common_prefix_len(source, &slave_log.0.borrow().entries);
        if common_len < slave.end() {
            slave_log.0.borrow_mut().entries.truncate(common_len);
            self.brokers[id].disk.flushed = self.brokers[id].disk.flushed.min(common_len);
            return self.start(id);
        }
        let end = common_len + self.rng.usize(..=(source.len() - common_len).min(20));
        slave_log
            .0
            .borrow_mut()
            .entries
            .extend_from_slice(&source[common_len..end]);
        slave_log.0.borrow_mut().confirmed = confirmed.map(|confirmed| confirmed as usize);
        let slave = &mut self.brokers[id];
        slave.admitted_in_epoch = Some(epoch);
        slave.disk.high_watermark = confirmed.unwrap_or(end as i64);
        // A slave that has caught up has recovered from its power cut.
        slave.disk.may_lack_messages &= end < source.len();
        slave.role_machine.grant_lease(self.time + LEASE);
        self.brokers[master_id]
            .acks
            .push((id, epoch, end, self.time));
    }

    fn deliver_acks(&mut self, id: usize) {
        let sync_inputs = self.sync_inputs(id);
        let master = &mut self.brokers[id];
        let count = self.rng.usize(..=master.acks.len());
        // Acknowledgements count only if this broker runs, and is still master in their epoch.
        let epoch = Some(master.epoch()).filter(|_| master.is_up && master.is_master);
        for (slave, _, end, sent) in master
            .acks
            .drain(..count)
            .filter(|ack| Some(ack.1) == epoch)
        {
            let member = Member {
                broker_id: slave as i64,
                store_id: slave as u128,
            };
            master
                .leases
                .insert(member.broker_id, sent + usable_lease(LEASE));
            master.in_sync.record_ack(member, end as i64, &sync_inputs);
        }
    }

    fn send_heartbeats(&mut self, id: usize) {
        let now = self.time_ms();
        for server in 0..3 {
            if !self.brokers[id].is_up || !self.can_reach(id, MEMBERS + server) {
                continue;
            }
            let broker = &mut self.brokers[id];
            let proposal = (broker.role_machine.phase() == Phase::Leading)
                .then(|| broker.in_sync.propose(self.min_in_sync))
                .flatten();
            let in_sync = proposal.as_ref().map(|(_, slaves)| {
                let ids = slaves.iter().map(|id| format!(",{id}"));
                format!("{id}{}", ids.collect::<String>()).into()
            });
            let report = ReportMemberRequest {
                broker_name: SET,
                broker_id: id as i64,
                store_id: &id.to_string(),
                broker_addr: "h:1",
                ha_server_addr: "h:2",
                epoch: broker.role_machine.term(),
                newest_epoch: broker.disk.newest_seen_epoch,
                log_epoch: broker
                    .disk
                    .log
                    .0
                    .borrow()
                    .entries
                    .last()
                    .map_or(0, |entry| entry.epoch),
                log_end: broker.end() as i64,
                intact: !broker.disk.may_lack_messages,
                electable: true,
                leaving: broker.role_machine.declines_election(self.time),
                in_sync,
                version: proposal.map(|(version, _)| version),
            };
            let name_server = &mut self.servers[server];
            name_server.heartbeats.hear(&report, None, now).unwrap();
            // A name server's applied state may lag behind, but never goes back.
            name_server.applied = self.rng.usize(name_server.applied..self.history.len());
            let set = &self.history[name_server.applied];
            let committed = CommittedSetState {
                epoch: set.epoch,
                version: set.version,
                master: set.master.map(|master| (master, addresses_of(master))),
                in_sync: set.in_sync.clone(),
            };
            if self.rng.u8(..10) > 0 {
                self.apply_role_event(id, Event::Committed(committed));
            }
        }
    }

    fn propose_commands(&mut self) {
        let now = self.time_ms();
        // `news` derives commands from the heartbeats. Its last arguments: the leader has been receiving heartbeats
        // since time 0, and unclean elections are off.
        let commands = self.servers[self.leader]
            .heartbeats
            .news(&self.sets, now, 0, false);
        self.pending.extend(commands);
    }

    fn commit_command(&mut self) {
        if self.pending.is_empty() {
            return;
        }
        let command = self
            .pending
            .swap_remove(self.rng.usize(..self.pending.len()));
        if self.rng.u8(..10) > 0 && self.sets.apply(command).is_ok() {
            self.history.extend(self.sets.get(SET).cloned());
        }
    }

    fn kill(&mut self, id: usize) {
        let end = self.brokers[id].end();
        let broker = &mut self.brokers[id];
        broker.is_up = false;
        if self.rng.bool() && broker.disk.flushed < end {
            broker
                .disk
                .log
                .0
                .borrow_mut()
                .entries
                .truncate(self.rng.usize(broker.disk.flushed..=end));
            broker.disk.may_lack_messages = true;
        }
    }

    fn start(&mut self, id: usize) {
        self.brokers[id] = SimulatedBroker::start(id, self.brokers[id].disk.clone(), self.time);
    }

    fn run_until_master_elected(&mut self) {
        self.partitions.clear();
        for _ in 0..100 * STEPS {
            self.step(false);
            let is_master =
                |broker: &SimulatedBroker| broker.is_up && broker.takes_requests(self.time);
            if self.brokers.iter().any(is_master) {
                return;
            }
        }
        panic!("no master is elected");
    }
}

fn addresses_of(id: i64) -> MasterAddresses {
    MasterAddresses {
        log: String::new(),
        clients: id.to_string(),
    }
}

#[test]
fn elected_masters_never_acknowledge_beside_each_other_and_lose_nothing() {
    let seeds = minimq_testkit::seeds(0..50);
    let schedules = seeds.end - seeds.start;
    let mut elected = 0;
    let mut acknowledged = 0;
    for seed in seeds {
        let run = std::panic::catch_unwind(|| {
            let mut world = World::new(seed);
            (0..STEPS).for_each(|_| world.step(true));
            world.run_until_master_elected();
            (world.masters.len(), world.acknowledged.len())
        });
        let (masters, records) = run.unwrap_or_else(|_| panic!("seed {seed}"));
        elected += masters;
        acknowledged += records;
    }
    println!(
        "{schedules} schedules: {acknowledged} records acknowledged, {elected} masters elected"
    );
    assert!(elected as u64 > schedules && acknowledged as u64 > schedules);
}

#[test]
fn only_the_next_master_is_excused_for_what_all_in_sync_brokers_lost() {
    let mut world = World::new(0);
    // Broker 0 is master alone, and loses its page cache. Broker 2 is then elected twice.
    for (epoch, master) in [(1, 0), (2, 2), (3, 2)] {
        world.history.push(BrokerSet {
            epoch,
            in_sync: BTreeSet::from([master]),
            ..BrokerSet::default()
        });
    }
    world.masters.insert(1, 0);
    world.brokers[0].disk.may_lack_messages = true;
    assert!(
        world.all_in_sync_lost_messages_before(3),
        "nobody was master in epoch 2"
    );
    world.masters.insert(2, 2);
    assert!(!world.all_in_sync_lost_messages_before(3));
}
