//! Three brokers that elect their master by three name servers, in one thread. Network, disks and time are simulated; who is
//! elected (`minimq_namesrv::consensus`), what a broker takes over ([`Agreed::counts`]) and which slaves a master counts on
//! ([`InSync`]) is the code that runs. How logs are copied is simplified here, and simulated in `simulation`.
//!
//! Each seed is another schedule of sends, kills, power cuts, partitions and late answers. After each step this must be so:
//!
//! * An epoch has one master.
//! * Two brokers never acknowledge messages at the same time.
//! * What was acknowledged is in the log of each later master, unless all brokers in sync lost their page cache.
//!
//! `MINIMQ_SCHEDULES` says how many schedules are tried.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use minimq_namesrv::consensus::Brokers;
use minimq_namesrv::consensus::state::{BrokerSet, Command, Sets};
use minimq_protocol::header::ReportMemberRequest;
use minimq_store::Member;

use super::elections::{Agreed, LEASE, RELIED_ON};
use super::in_sync::{InSync, Now};
use super::master::Places;

const MEMBERS: usize = 3;
const STEPS: usize = 4_000;
const PATIENCE: Duration = Duration::from_secs(3);
const SET: &str = "a";

/// A log entry: its number, and the epoch in which it was written.
type Entry = (u32, i64);

#[derive(Default)]
struct Broker {
    log: Vec<Entry>,
    /// What a power cut leaves.
    flushed: usize,
    is_up: bool,
    is_master: bool,
    /// Whether messages that it acknowledged may be missing.
    lost: bool,
    newest_seen: i64,
    /// The epoch of its role; 0 after a start.
    epoch: i64,
    known: Agreed,
    in_sync: InSync,
    /// Of a slave: when it acknowledged something last.
    lease_granted: Option<Duration>,
    /// Of a master: when the lease from each slave expires.
    leases: BTreeMap<i64, Duration>,
    /// Ends of sends without an answer yet.
    waiting: Vec<usize>,
    /// Acknowledgements that are on their way to it: from whom, which end, and when the master sent what they answer.
    acks: Vec<(usize, i64, usize, Duration)>,
}

/// A name server: the brokers that it hears, and how much of what was agreed on it has applied.
#[derive(Default)]
struct NameServer {
    heard: Brokers,
    applied: usize,
}

struct World {
    seed: u64,
    rng: Rng,
    time: Duration,
    brokers: Vec<Broker>,
    servers: Vec<NameServer>,
    leader: usize,
    sets: Sets,
    /// The set after each command.
    history: Vec<BrokerSet>,
    /// Commands that may still take effect.
    pending: Vec<Command>,
    /// Pairs of brokers, and of a broker and a name server (from `MEMBERS` on), that do not reach each other.
    apart: BTreeSet<(usize, usize)>,
    /// `minInSyncReplicas`.
    least: usize,
    numbers: u32,
    acknowledged: Vec<Entry>,
    masters: BTreeMap<i64, usize>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let broker = || Broker {
            is_up: true,
            ..Broker::default()
        };
        Self {
            seed,
            time: Duration::from_secs(1),
            brokers: (0..MEMBERS).map(|_| broker()).collect(),
            servers: (0..3).map(|_| NameServer::default()).collect(),
            leader: 0,
            sets: Sets::default(),
            history: vec![BrokerSet::default()],
            pending: Vec::new(),
            apart: BTreeSet::new(),
            least: rng.usize(1..=2),
            numbers: 0,
            acknowledged: Vec::new(),
            masters: BTreeMap::new(),
            rng,
        }
    }

    fn step(&mut self) {
        let (one, other) = (self.rng.usize(0..MEMBERS), self.rng.usize(0..MEMBERS));
        match self.rng.u16(..1000) {
            0..250 => self.send(one),
            250..500 => self.copy(one),
            500..700 => self.hear_slave(one),
            700..850 => self.report(one),
            850..900 => self.lead(),
            900..950 => self.agree(),
            950..970 => self.time += Duration::from_millis(self.rng.u64(..900)),
            970..972 => self.part(one, other),
            972..976 => self.apart.clear(),
            976 => self.leader = self.rng.usize(0..3),
            977 => {
                let loses_power = self.rng.bool();
                self.stop(one, loses_power);
            }
            978..982 => self.brokers[one].flushed = self.brokers[one].log.len(),
            _ => self.start(one),
        }
        self.time += Duration::from_millis(self.rng.u64(..4));
        for id in 0..MEMBERS {
            self.become_master(id);
            self.answer(id);
        }
        let takes = |broker: &&Broker| broker.is_master && self.relies_on_leases(broker);
        let masters = self.brokers.iter().filter(takes).count();
        assert!(
            masters <= 1,
            "seed {}: {masters} masters at one time",
            self.seed
        );
    }

    /// The network fails between two brokers, between a broker and some name servers, or between the other brokers and the rest.
    fn part(&mut self, one: usize, other: usize) {
        let servers = MEMBERS..MEMBERS + 3;
        match self.rng.u8(..3) {
            0 => _ = self.apart.insert((one.min(other), one.max(other))),
            1 => self
                .apart
                .extend(servers.skip(other).map(|server| (one, server))),
            _ => {
                for broker in (0..MEMBERS).filter(|broker| *broker != one) {
                    self.apart.insert((one.min(broker), one.max(broker)));
                    self.apart
                        .extend(servers.clone().map(|server| (broker, server)));
                }
            }
        }
    }

    fn reach(&self, one: usize, other: usize) -> bool {
        let pair = (one.min(other), one.max(other));
        !self.apart.contains(&pair)
    }

    fn now(&self, id: usize) -> Now {
        Now {
            end: self.brokers[id].log.len() as i64,
            time: self.time,
            patience: PATIENCE,
            least: self.least,
        }
    }

    /// Whether no slave can have been elected in the place of this master, as `slaves::set` decides it.
    fn relies_on_leases(&self, master: &Broker) -> bool {
        let holds = |id| {
            master
                .leases
                .get(&id)
                .is_some_and(|until| *until >= self.time)
        };
        master.in_sync.may_take_over().all(holds)
    }

    fn send(&mut self, id: usize) {
        let master = &self.brokers[id];
        let takes = master.is_master
            && self.relies_on_leases(master)
            && master.in_sync.brokers() >= self.least;
        if takes {
            self.numbers += 1;
            let master = &mut self.brokers[id];
            master.log.push((self.numbers, master.epoch));
            master.waiting.push(master.log.len());
        }
    }

    /// Answers the sends whose messages are on all brokers in sync.
    fn answer(&mut self, id: usize) {
        let now = self.now(id);
        let master = &mut self.brokers[id];
        if !master.is_master {
            return;
        }
        master.in_sync.pass(&now);
        let copied = usize::try_from(master.in_sync.copied(self.least)).unwrap();
        let answered = master.waiting.extract_if(.., |end| *end <= copied).max();
        let Some(end) = answered else { return };
        let both = end.min(self.acknowledged.len());
        assert_eq!(
            master.log[..both],
            self.acknowledged[..both],
            "seed {}: {id} acknowledges something else than another master",
            self.seed
        );
        if end > both {
            self.acknowledged = master.log[..end].to_vec();
        }
    }

    /// A slave gets some of what its master has, and acknowledges it.
    fn copy(&mut self, id: usize) {
        let slave = &self.brokers[id];
        let Some((master_id, _)) = slave.known.master else {
            return;
        };
        let (epoch, master_id) = (slave.epoch, usize::try_from(master_id).unwrap());
        let master = &self.brokers[master_id];
        let follows =
            slave.is_up && !slave.is_master && master_id != id && self.reach(id, master_id);
        if !follows || !master.is_master || master.epoch != epoch {
            return;
        }
        let equal = master
            .log
            .iter()
            .zip(&slave.log)
            .take_while(|(a, b)| a == b)
            .count();
        let new = self.rng.usize(..=(master.log.len() - equal).min(20));
        let part = master.log[equal..equal + new].to_vec();
        let has_all = equal + new == master.log.len();
        let (slave, time) = (&mut self.brokers[id], self.time);
        slave.log.truncate(equal);
        slave.flushed = slave.flushed.min(equal);
        slave.log.extend(part);
        slave.lost &= !has_all;
        slave.lease_granted = Some(time);
        let ack = (id, epoch, slave.log.len(), time);
        self.brokers[master_id].acks.push(ack);
    }

    /// A master hears of a slave, perhaps late.
    fn hear_slave(&mut self, id: usize) {
        let now = self.now(id);
        let master = &mut self.brokers[id];
        if master.acks.is_empty() {
            return;
        }
        let (slave, epoch, end, sent) = master.acks.remove(0);
        if master.is_master && master.epoch == epoch && self.rng.u8(..10) > 0 {
            let member = Member {
                broker_id: slave as i64,
                store_id: slave as u128,
            };
            master.leases.insert(member.broker_id, sent + RELIED_ON);
            master.in_sync.hears(member, end as i64, &now);
        }
    }

    /// A broker reports to the name servers that it reaches, and takes over what they answer.
    fn report(&mut self, id: usize) {
        let now = i64::try_from(self.time.as_millis()).unwrap();
        for server in 0..3 {
            if !self.brokers[id].is_up || !self.reach(id, MEMBERS + server) {
                continue;
            }
            let broker = &mut self.brokers[id];
            let proposal = broker.in_sync.propose().filter(|_| broker.is_master);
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
                epoch: broker.epoch,
                newest_epoch: broker.newest_seen,
                log_epoch: broker.log.last().map_or(0, |(_, epoch)| *epoch),
                log_end: broker.log.len() as i64,
                intact: !broker.lost,
                electable: true,
                leaving: false,
                in_sync,
                version: proposal.map(|(version, _)| version),
            };
            let name_server = &mut self.servers[server];
            name_server.heard.hear(&report, None, now).unwrap();
            // It may lag behind, but not go back.
            name_server.applied = self.rng.usize(name_server.applied..self.history.len());
            if self.rng.u8(..10) == 0 {
                // The answer is lost.
                continue;
            }
            let set = &self.history[name_server.applied];
            let places = Places {
                log: String::new(),
                clients: String::new(),
            };
            let agreed = Agreed {
                epoch: set.epoch,
                version: set.version,
                master: set.master.map(|master| (master, places)),
                in_sync: set.in_sync.clone(),
            };
            self.accept(id, agreed);
        }
    }

    /// As `Broker::accept` and `Broker::follow_elections`.
    fn accept(&mut self, id: usize, agreed: Agreed) {
        let broker = &mut self.brokers[id];
        let own = id as i64;
        if !agreed.counts(&broker.known, broker.epoch, broker.newest_seen, own) {
            return;
        }
        let leads = agreed
            .master
            .as_ref()
            .is_some_and(|(master, _)| *master == own);
        if leads {
            let slaves = agreed.in_sync.iter().copied().filter(|id| *id != own);
            broker.in_sync.agree(agreed.version, slaves.collect());
        }
        broker.newest_seen = broker.newest_seen.max(agreed.epoch);
        broker.epoch = broker.epoch.max(agreed.epoch);
        broker.known = agreed;
        if broker.is_master && !leads {
            self.stop(id, false);
            self.start(id);
        }
    }

    /// An elected broker begins as soon as the lease that it granted has expired.
    fn become_master(&mut self, id: usize) {
        let now = self.now(id);
        let broker = &mut self.brokers[id];
        let is_elected = broker
            .known
            .master
            .as_ref()
            .is_some_and(|(master, _)| *master == id as i64);
        let is_bound = broker
            .lease_granted
            .is_some_and(|then| then + LEASE > self.time);
        if !broker.is_up || broker.is_master || !is_elected || is_bound {
            return;
        }
        broker.is_master = true;
        broker.in_sync.begin(&now);
        broker.in_sync.resume(now.end, &now);
        let before = self.masters.insert(broker.epoch, id);
        assert_eq!(
            before, None,
            "seed {}: two masters in epoch {}",
            self.seed, broker.epoch
        );
        let kept = self
            .acknowledged
            .iter()
            .zip(&broker.log)
            .take_while(|(a, b)| a == b)
            .count();
        if broker.lost {
            // All others in sync lacked messages too.
            self.acknowledged.truncate(kept);
        }
        assert_eq!(
            kept,
            self.acknowledged.len(),
            "seed {}: {id} lacks acknowledged messages",
            self.seed
        );
        broker.lost = false;
    }

    /// The leader of the name servers makes changes, which may take effect later.
    fn lead(&mut self) {
        let now = i64::try_from(self.time.as_millis()).unwrap();
        let server = &mut self.servers[self.leader];
        let commands = server.heard.news(&self.sets, now, 0, false);
        self.pending.extend(commands);
    }

    fn agree(&mut self) {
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

    fn stop(&mut self, id: usize, loses_power: bool) {
        let broker = &mut self.brokers[id];
        let mut log = std::mem::take(&mut broker.log);
        let mut lost = broker.lost;
        if loses_power && broker.flushed < log.len() {
            log.truncate(self.rng.usize(broker.flushed..=log.len()));
            lost = true;
        }
        *broker = Broker {
            flushed: broker.flushed.min(log.len()),
            log,
            lost,
            newest_seen: broker.newest_seen,
            ..Broker::default()
        };
    }

    fn start(&mut self, id: usize) {
        let broker = &mut self.brokers[id];
        if !broker.is_up {
            broker.is_up = true;
            broker.lease_granted = Some(self.time);
        }
    }
}

#[test]
fn elected_masters_never_acknowledge_beside_each_other_and_lose_nothing() {
    let schedules = std::env::var("MINIMQ_SCHEDULES").map_or(300, |text| text.parse().unwrap());
    let (mut elected, mut acknowledged) = (0, 0);
    for seed in 0..schedules {
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.step();
        }
        elected += world.masters.len();
        acknowledged += world.acknowledged.len();
    }
    println!(
        "{schedules} schedules: {acknowledged} messages acknowledged, {elected} masters elected"
    );
    assert!(elected as u64 > schedules && acknowledged as u64 > schedules);
}
