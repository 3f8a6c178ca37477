//! What goes wrong, and how it ends.

use fastrand::Rng;
use minimq_archive::Condition;
use minimq_store::io::Disk;

use super::damage::{Harm, LISTS_OF_DAMAGE, Victim};
use super::host::{Host, LOG_FILE_SIZE};
use super::network::NAME_SERVERS;
use super::scenario::Roles;
use super::set::Set;
use super::world::World;
use super::{actors, archive, now_ms};

pub(super) type Fault = fn(&mut Set);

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

/// Those that leave clocks and filter servers alone.
pub(super) const OF_BROKERS: [Fault; 8] = [
    kill,
    cut_power,
    divide_network,
    hand_over,
    replace_member,
    delete_old_files,
    fill_disk,
    damage_record,
];

/// Every elected set gets them.
pub(super) const OF_ELECTIONS: [Fault; 4] = [isolate_master, isolate_master, suspect_master, stall];

/// These keep every log whole.
pub(super) const RESTARTS: [Fault; 2] = [kill, hand_over];

/// The folders and files of a store that a disk damages, by their frequency.
const KINDS_OF_FILES: [&str; 12] = [
    "commitlog",
    "commitlog",
    "commitlog",
    "commitlog",
    "consumequeue",
    "consumequeue",
    "consumequeue",
    "index",
    "checkpoint",
    "queues",
    "abort",
    "epochs",
];

/// Clocks differ by at most twice this, ms. A consumer relies on its lock for half of its life, so the difference must be below 30 s.
const MOST_SKEW_MS: i64 = 12_000;
/// A smaller disk may hold nothing but waiting messages.
const FILES_OF_A_USABLE_DISK: i64 = 6;

impl Set {
    /// The master, as often as any other host. `None` if that host is down.
    pub(super) fn victim(&mut self) -> Option<usize> {
        let any = self.rng.usize(..self.hosts.len());
        let host = self.master().filter(|_| self.rng.bool()).unwrap_or(any);
        self.hosts[host].is_up().then_some(host)
    }

    /// A host that may lose data, since both others have all that was acknowledged.
    fn victim_with_two_copies(&mut self) -> Option<usize> {
        self.victim().filter(|_| self.has_three_copies())
    }

    pub(super) fn has_three_copies(&self) -> bool {
        let Some(master) = self.master() else {
            return false;
        };
        let master = self.hosts[master].broker();
        let in_sync = master
            .slaves
            .connected()
            .iter()
            .filter(|(_, slave)| slave.in_sync)
            .count();
        let is_intact = |host: &Host| {
            host.is_up()
                && host.stall.is_none()
                && host.endangered.is_empty()
                && host.broker().log.refuse_while_corrupt().is_ok()
                && host
                    .broker()
                    .store
                    .log_store()
                    .epochs()
                    .is_some_and(|own| own.intact)
        };
        self.scenario.roles == Roles::Elected
            && in_sync == self.hosts.len() - 1
            && self.network.get().elected_set().in_sync.len() == self.hosts.len()
            && self.network.get().is_whole()
            && self.hosts.iter().all(is_intact)
    }
}

pub(super) fn kill(set: &mut Set) {
    if let Some(host) = set.victim() {
        set.note(format!("{host} is killed"));
        set.hosts[host].kill();
    }
}

fn cut_power(set: &mut Set) {
    let victim = if set.scenario.relies_on_flush() {
        set.model.get().notes.receives.forget_order();
        set.victim()
    } else {
        set.victim_with_two_copies()
    };
    if let Some(host) = victim {
        set.note(format!("{host} loses power"));
        set.hosts[host].cut_power(&mut set.rng.fork());
    }
}

pub(super) fn replace_member(set: &mut Set) {
    if let Some(host) = set.victim_with_two_copies() {
        set.note(format!("{host} is replaced by an empty member"));
        set.hosts[host].replace_by_empty();
    }
}

fn divide_network(set: &mut Set) {
    let Some(host) = set.victim() else { return };
    let node = set.scenario.first_node + host;
    for other in (0..=NAME_SERVERS).filter(|other| *other != node) {
        if set.rng.bool() {
            set.note(format!("{host} is apart from node {other}"));
            set.network.get().divide(node, other);
        }
    }
}

/// It goes on taking messages that its slaves never get, and stays cut off for long enough to be replaced.
fn isolate_master(set: &mut Set) {
    let Some(host) = set.master().filter(|_| set.has_three_copies()) else {
        return;
    };
    set.note(format!("the master {host} is cut off from all servers"));
    let node = set.hosts[host].node();
    for other in (0..=NAME_SERVERS).filter(|other| *other != node) {
        set.network.get().divide(node, other);
    }
    set.heals_after_ms = now_ms() + set.rng.i64(2_000..7_000);
}

/// A firewall resets the connections of a sound master to the name servers.
fn suspect_master(set: &mut Set) {
    let Some(host) = set.master().filter(|_| set.has_three_copies()) else {
        return;
    };
    set.note(format!("the master {host} is suspected"));
    let node = set.hosts[host].node();
    set.network.get().divide(node, NAME_SERVERS);
    set.network.get().close_reports(node);
}

fn stall(set: &mut Set) {
    if let Some(host) = set.victim_with_two_copies() {
        let ms = set.rng.i64(500..2_500);
        set.note(format!("{host} stalls for {ms} ms"));
        set.hosts[host].stall = Some(now_ms()..now_ms() + ms);
    }
}

pub(super) fn hand_over(set: &mut Set) {
    if set.scenario.roles != Roles::Elected {
        return;
    }
    set.note("the master is to hand over".to_owned());
    let mut network = set.network.get();
    network.wants_handover = Some(network.elected_set().epoch);
}

/// Retention, as if all messages were old.
pub(super) fn delete_old_files(set: &mut Set) {
    for host in 0..set.hosts.len() {
        if set.hosts[host].is_up() && set.rng.u8(..4) > 0 {
            set.hosts[host].broker().store.cleaner().clean_now();
            clean(set, host);
            if set.rng.u8(..4) == 0 {
                let _ = set.hosts[host].broker().store.clean_expired_queues();
            }
        }
    }
}

/// One round of a host's cleaner. It deletes nothing that the audit has not read.
fn clean(set: &mut Set, host: usize) {
    let store = set.hosts[host].broker().store.clone();
    if set.audit.position() < store.dispatcher().position().get() {
        return;
    }
    if store.cleaner().round().log_files > 0 {
        let first = store.log().min_offset().get();
        set.note(format!("{host} deletes its log below {first}"));
        set.model.get().expire_below(first);
        set.archive.get().check(first);
    }
}

fn fill_disk(set: &mut Set) {
    let Some(host) = set.victim() else { return };
    let disk = &set.hosts[host].disk;
    let space = disk.space(set.hosts[host].root()).unwrap();
    // One in four has not a byte left.
    let free = set
        .rng
        .u64(..4 * LOG_FILE_SIZE)
        .saturating_sub(LOG_FILE_SIZE);
    let capacity = space.total - space.free + free;
    set.hosts[host].set_capacity(Some(capacity));
    set.note(format!("the disk of {host} has {capacity} bytes"));
}

/// Kills a broker, and changes a bit in the body of a record of its journal.
fn damage_record(set: &mut Set) {
    let Some(id) = set.victim_with_two_copies() else {
        return;
    };
    let host = &mut set.hosts[id];
    let end = host.broker().log.end() as u64;
    if end == 0 {
        return;
    }
    host.kill();
    let base = (end - 1) / LOG_FILE_SIZE * LOG_FILE_SIZE;
    let bytes = host.disk.content(&host.log_file_at(base)).unwrap();
    let mut victims = Victim::all_in(&bytes, base);
    victims.retain(|victim| victim.is_of_journal);
    let last = victims.last().filter(|_| set.rng.bool());
    if let Some(victim) = last.or(set.rng.choice(&victims)) {
        host.damage_log(victim.body);
        set.note(format!(
            "{id} is killed, and its log is damaged at {}",
            victim.at
        ));
    }
}

/// Kills a broker, and harms any file of its store.
pub(super) fn damage_file(set: &mut Set) {
    let Some(id) = set.victim_with_two_copies() else {
        return;
    };
    let host = &mut set.hosts[id];
    let harm = set.rng.choice(Harm::ALL).unwrap();
    let kind = host.root().join(set.rng.choice(KINDS_OF_FILES).unwrap());
    let log_files = host.broker().store.log().file_list();
    let mut paths = host.disk.paths();
    paths.retain(|path| path.starts_with(&kind));
    // A start refuses a store without any log file, since its volume may not be mounted.
    paths.retain(|path| harm != Harm::Delete || log_files.len() > 1 || *path != log_files[0].0);
    let Some(path) = set.rng.choice(paths).filter(|_| !host.has_small_disk) else {
        return;
    };
    // Nothing tells that records have vanished without a trace before the checkpoint has named them.
    if harm != Harm::FlipBit {
        host.flush();
    }
    host.kill();
    for (file, base, _) in log_files {
        let victims = Victim::all_in(&host.disk.content(&file).unwrap(), base.get() as u64);
        let confirmed = victims
            .into_iter()
            .filter(|victim| victim.at < set.audit.position());
        host.endangered.extend(confirmed);
    }
    let at = harm.strike(&host.disk, &path, &mut set.rng);
    // A start refuses a damaged file `epochs`, and asks the operator to move it away.
    if path.ends_with("epochs") {
        host.disk.remove_file(&path).unwrap();
    }
    let file = path.strip_prefix(host.root()).unwrap().display();
    set.note(format!(
        "{id} is killed, and {file} suffers {harm:?} at {at:?}"
    ));
    // A generator of its own keeps the course of the seeds that tests name.
    let mut rng = Rng::with_seed(at.unwrap_or(0) as u64);
    if kind.ends_with("commitlog") && rng.u8(..4) == 0 {
        damage_list_of_damage(set, id, &mut rng);
    }
}

/// The lists name waiting parts only between a start and the repair, so that start is interrupted.
fn damage_list_of_damage(set: &mut Set, id: usize, rng: &mut Rng) {
    let host = &mut set.hosts[id];
    host.interrupt_start();
    let (list, harm) = (
        rng.choice(LISTS_OF_DAMAGE).unwrap(),
        rng.choice(Harm::ALL).unwrap(),
    );
    let at = harm.strike(&host.disk, &host.root().join(list), rng);
    // The operator learns from this start what to do.
    host.interrupt_start();
    set.note(format!(
        "a start of {id} is interrupted, and {list} suffers {harm:?} at {at:?}"
    ));
}

fn set_clock(set: &mut Set) {
    let host = set.rng.usize(..set.hosts.len());
    let skew_ms = set.rng.i64(-MOST_SKEW_MS..MOST_SKEW_MS);
    let before_ms = std::mem::replace(&mut set.hosts[host].skew_ms, skew_ms);
    set.hosts[host].time.step_ms(skew_ms - before_ms);
    let skews_ms = set.model.get().skews_ms.clone();
    set.model.get().skews_ms = skew_ms.min(*skews_ms.start())..=skew_ms.max(*skews_ms.end());
    set.note(format!("the clock of {host} is off by {skew_ms} ms"));
}

fn stop_filter_server(set: &mut Set) {
    set.note("the filter server is away".to_owned());
    set.model.get().is_filter_server_away = true;
}

/// Called at each tick.
pub(super) fn disturb_by_chance(set: &mut Set, faults: &[Fault]) {
    if set.rng.u8(..20) == 0
        && let Some(fault) = set.rng.choice(faults)
    {
        set.model.get().disturbed_ms = now_ms();
        fault(set);
    }
    mend_by_chance(set);
    archive::disturb_by_chance(set);
}

fn mend_by_chance(set: &mut Set) {
    let host = set.rng.usize(..set.hosts.len());
    let is_up = set.hosts[host].is_up();
    match set.rng.u16(..150) {
        0..20 if !is_up => set.hosts[host].start(),
        // A cleaner deletes only if its disk is nearly full.
        20..40 if is_up => clean(set, host),
        60..62 => set.hosts[host].set_capacity(None),
        62..65 if now_ms() >= set.heals_after_ms && !set.network.get().is_whole() => {
            set.note("the network is whole".to_owned());
            set.network.get().heal();
        }
        65..68 => set.model.get().is_filter_server_away = false,
        _ => {}
    }
}

/// Fills the master's disk to the last byte, and fails unless its cleaner frees room for messages. Nothing that waits may prevent that.
pub(super) fn fill_disk_until_cleaned(world: &mut World, index: usize) {
    let set = &mut world.sets[index];
    let Some(host) = set.master() else { return };
    let log = set.hosts[host].broker().store.log().clone();
    if log.max_offset().get() - log.min_offset().get() < FILES_OF_A_USABLE_DISK * log.file_size() {
        return;
    }
    let disk = &set.hosts[host].disk;
    let space = disk.space(set.hosts[host].root()).unwrap();
    set.hosts[host].set_capacity(Some(space.total - space.free + 2 * LOG_FILE_SIZE));
    set.note(format!("the disk of {host} gets no larger"));
    let first = log.min_offset();
    for _ in 0..20 {
        (0..6).for_each(|_| world.start_at_master(index, actors::SEND));
        world.tick();
    }
    world.repeat(index, |world| {
        let set = &mut world.sets[index];
        set.hosts[host].broker().store.cleaner().clean_now();
        clean(set, host);
        let is_full = set.master() == Some(host) && log.min_offset() == first;
        is_full.then(|| format!("the disk of {host} stays full"))
    });
    let set = &mut world.sets[index];
    set.hosts[host].set_capacity(None);
    if set.hosts[host].is_up() {
        set.hosts[host].broker().store.cleaner().check_disks();
    }
}

/// Replaces the master by an empty member, and lets its successor hand over once that member is in sync.
pub(super) fn renew_master(world: &mut World, index: usize) {
    let lacks_copy = |world: &mut World| {
        (!world.sets[index].has_three_copies()).then(|| "a member never gets in sync".to_owned())
    };
    world.repeat(index, lacks_copy);
    let set = &mut world.sets[index];
    let Some(host) = set.master() else { return };
    set.note(format!("the master {host} is replaced by an empty member"));
    set.hosts[host].replace_by_empty();
    set.hosts[host].start();
    world.repeat(index, lacks_copy);
    let epoch_of = |world: &World| world.sets[index].network.get().elected_set().epoch;
    let epoch = epoch_of(world);
    hand_over(&mut world.sets[index]);
    world.repeat(index, |world| {
        (epoch_of(world) == epoch).then(|| "the master never hands over".to_owned())
    });
    let set = &world.sets[index];
    set.note(format!("the master is now {:?}", set.master()));
}

pub(super) fn mend_all(set: &mut Set) {
    set.note("all faults end".to_owned());
    set.archive.get().objects.set(Condition::Working);
    set.network.get().heal();
    set.model.get().is_filter_server_away = false;
    for host in &mut set.hosts {
        host.set_capacity(None);
        host.syncs.heal();
        if !host.is_up() {
            host.start();
        }
        host.broker().store.cleaner().check_disks();
    }
}

/// If the only member in sync has lost its disk, the name servers cannot know what is missing. An operator then elects the member
/// with the most complete log.
pub(super) fn elect_if_none_is_in_sync(set: &mut Set) {
    let agreed = set.network.get().elected_set();
    if set.scenario.roles != Roles::Elected || agreed.epoch == 0 || !agreed.in_sync.is_empty() {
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
    let best = set.hosts.iter().max_by_key(log_of).unwrap().id;
    set.note(format!("an operator elects {best}"));
    set.network.get().force_election(best as i64);
}
