//! What goes wrong, and how it ends.

use minimq_archive::Condition;
use minimq_protocol::message::{Verdict, VerifyBody, check};
use minimq_store::io::Disk;

use crate::log::journal::is_journal_record;

use super::host::{Host, LOG_FILE_SIZE};
use super::network::NAME_SERVERS;
use super::{MEMBERS, MOST_QUIET_TICKS, World, producers};

pub(super) type Fault = fn(&mut World);

pub(super) const ALL: [Fault; 11] = [
    kill,
    cut_power,
    divide_network,
    hand_over,
    replace_member,
    delete_old_files,
    delete_old_files,
    fill_disk,
    damage_record,
    set_clock,
    stop_filter_server,
];

/// Clocks differ by at most twice this, ms. A consumer relies on its lock for half of its life, so the difference must be below 30 s.
const MOST_SKEW_MS: i64 = 12_000;
/// A smaller disk may hold nothing but waiting messages.
const FILES_OF_A_USABLE_DISK: i64 = 6;

impl World {
    /// The master, as often as any other host. `None` if that host is down.
    fn victim(&mut self) -> Option<usize> {
        let any = self.rng.usize(..MEMBERS);
        let host = self.master().filter(|_| self.rng.bool()).unwrap_or(any);
        self.hosts[host].is_up().then_some(host)
    }

    /// A host that may lose data, since both others have all that was acknowledged.
    fn victim_with_two_copies(&mut self) -> Option<usize> {
        let master = self.hosts[self.master()?].broker();
        let in_sync = master
            .slaves
            .connected()
            .iter()
            .filter(|(_, slave)| slave.in_sync)
            .count();
        let is_intact = |host: &Host| {
            host.is_up()
                && host.broker().log.journal.gap().is_none()
                && host
                    .broker()
                    .store
                    .log_store()
                    .epochs()
                    .is_some_and(|own| own.intact)
        };
        let is_safe = in_sync == MEMBERS - 1
            && self.network.get().set().in_sync.len() == MEMBERS
            && self.network.get().is_whole()
            && self.hosts.iter().all(is_intact);
        self.victim().filter(|_| is_safe)
    }

    fn note(&self, event: String) {
        self.model.get().note(event);
    }
}

fn kill(world: &mut World) {
    if let Some(host) = world.victim() {
        world.note(format!("{host} is killed"));
        world.hosts[host].kill();
    }
}

fn cut_power(world: &mut World) {
    if let Some(host) = world.victim_with_two_copies() {
        world.note(format!("{host} loses power"));
        world.hosts[host].cut_power(&mut world.rng.fork());
    }
}

fn replace_member(world: &mut World) {
    if let Some(host) = world.victim_with_two_copies() {
        world.note(format!("{host} is replaced by an empty member"));
        world.hosts[host].replace_by_empty();
    }
}

fn divide_network(world: &mut World) {
    let Some(host) = world.victim() else { return };
    for other in (0..=NAME_SERVERS).filter(|other| *other != host) {
        if world.rng.bool() {
            world.note(format!("{host} is apart from {other}"));
            world.network.get().divide(host, other);
        }
    }
}

fn hand_over(world: &mut World) {
    world.note("the master is to hand over".to_owned());
    let mut network = world.network.get();
    network.wants_handover = Some(network.set().epoch);
}

/// Retention, as if all messages were old.
fn delete_old_files(world: &mut World) {
    for host in 0..MEMBERS {
        if world.hosts[host].is_up() && world.rng.u8(..4) > 0 {
            world.hosts[host].broker().store.cleaner().clean_now();
            clean(world, host);
            if world.rng.u8(..4) == 0 {
                let _ = world.hosts[host].broker().store.clean_expired_queues();
            }
        }
    }
}

/// One round of a host's cleaner. It deletes nothing that the audit has not read.
fn clean(world: &mut World, host: usize) {
    let store = world.hosts[host].broker().store.clone();
    if world.audit.position()
        < store
            .log()
            .dispatch_limit()
            .min(store.dispatcher().position())
            .get()
    {
        return;
    }
    if store.cleaner().round().log_files > 0 {
        let first = store.log().min_offset().get();
        world.note(format!("{host} deletes its log below {first}"));
        world.model.get().expire_below(first);
    }
}

fn fill_disk(world: &mut World) {
    let Some(host) = world.victim() else { return };
    let disk = &world.hosts[host].disk;
    let space = disk.space(world.hosts[host].root()).unwrap();
    // One in four has not a byte left.
    let free = world
        .rng
        .u64(..4 * LOG_FILE_SIZE)
        .saturating_sub(LOG_FILE_SIZE);
    let capacity = space.total - space.free + free;
    disk.set_capacity(Some(capacity));
    world.note(format!("the disk of {host} has {capacity} bytes"));
}

/// Kills a broker, and changes a bit in the body of a record of its journal.
fn damage_record(world: &mut World) {
    let Some(id) = world.victim_with_two_copies() else {
        return;
    };
    let host = &mut world.hosts[id];
    let end = host.broker().log.end() as u64;
    host.kill();
    let base = (end - 1) / LOG_FILE_SIZE * LOG_FILE_SIZE;
    let path = host.root().join("commitlog").join(format!("{base:020}"));
    let mut bytes = host.disk.content(&path).unwrap();
    let mut bodies = Vec::new();
    let mut at = 0;
    while let Verdict::Whole(record) = check(&bytes[at..], VerifyBody::Crc) {
        if is_journal_record(&record) {
            bodies.push(record.body().as_ptr().addr() - bytes.as_ptr().addr());
        }
        at += record.size();
    }
    let last = bodies.last().filter(|_| world.rng.bool());
    if let Some(&body) = last.or(world.rng.choice(&bodies)) {
        bytes[body + 1] ^= 1;
        host.disk.put(&path, bytes);
        world.note(format!(
            "{id} is killed, and its log is damaged at {}",
            base + body as u64
        ));
    }
}

fn set_clock(world: &mut World) {
    let host = world.rng.usize(..MEMBERS);
    let skew_ms = world.rng.i64(-MOST_SKEW_MS..MOST_SKEW_MS);
    let before_ms = std::mem::replace(&mut world.hosts[host].skew_ms, skew_ms);
    let now_ms = world.hosts[host].now_ms();
    world.hosts[host].time.set_ms(now_ms - before_ms + skew_ms);
    world.note(format!("the clock of {host} is off by {skew_ms} ms"));
}

fn stop_filter_server(world: &mut World) {
    world.note("the filter server is away".to_owned());
    world.model.get().is_filter_server_away = true;
}

/// Called at each tick.
pub(super) fn mend_by_chance(world: &mut World) {
    let host = world.rng.usize(..MEMBERS);
    let is_up = world.hosts[host].is_up();
    match world.rng.u16(..300) {
        0..20 if !is_up => world.hosts[host].start(),
        // A cleaner deletes only if its disk is nearly full.
        20..60 if is_up => clean(world, host),
        60..62 => world.hosts[host].disk.set_capacity(None),
        62..65 if !world.network.get().is_whole() => {
            world.note("the network is whole".to_owned());
            world.network.get().heal();
        }
        65..68 => world.model.get().is_filter_server_away = false,
        _ => {}
    }
}

/// Fills the master's disk to the last byte, and fails unless its cleaner frees room for messages. Nothing that waits may prevent that.
pub(super) fn fill_disk_until_cleaned(world: &mut World) {
    let Some(host) = world.master() else { return };
    let log = world.hosts[host].broker().store.log().clone();
    if log.max_offset().get() - log.min_offset().get() < FILES_OF_A_USABLE_DISK * log.file_size() {
        return;
    }
    let disk = &world.hosts[host].disk;
    let space = disk.space(world.hosts[host].root()).unwrap();
    disk.set_capacity(Some(space.total - space.free + 2 * LOG_FILE_SIZE));
    world.note(format!("the disk of {host} gets no larger"));
    let is_master = |world: &World| world.master() == Some(host);
    let first = log.min_offset();
    for _ in 0..200 {
        world.request(host, producers::send);
        world.tick();
    }
    let last = world.ticks + MOST_QUIET_TICKS;
    while is_master(world) && log.min_offset() == first {
        assert!(world.ticks < last, "the disk of {host} stays full");
        world.hosts[host].broker().store.cleaner().clean_now();
        clean(world, host);
        world.tick();
    }
    world.hosts[host].disk.set_capacity(None);
    if world.hosts[host].is_up() {
        world.hosts[host].broker().store.cleaner().check_disks();
    }
}

pub(super) fn mend_all(world: &mut World) {
    world.note("all faults end".to_owned());
    world.model.get().archive.objects.set(Condition::Working);
    world.network.get().heal();
    world.model.get().is_filter_server_away = false;
    for host in &mut world.hosts {
        host.disk.set_capacity(None);
        if !host.is_up() {
            host.start();
        }
        host.broker().store.cleaner().check_disks();
    }
}

/// If the only member in sync has lost its disk, the name servers cannot know what is missing. An operator then elects the member
/// with the most complete log.
pub(super) fn elect_if_none_is_in_sync(world: &mut World) {
    let set = world.network.get().set();
    if set.epoch == 0 || !set.in_sync.is_empty() {
        return;
    }
    let log_of = |host: &&Host| {
        let store = &host.broker().store;
        let end = store.log().max_offset();
        (
            store.log_store().epochs().map(|own| own.last_epoch(end)),
            end,
        )
    };
    let best = world.hosts.iter().max_by_key(log_of).unwrap().id;
    world.note(format!("an operator elects {best}"));
    world.network.get().force_election(best as i64);
}
