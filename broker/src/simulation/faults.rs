//! The faults that the simulation injects into a broker set, and the functions that heal them. A fault does nothing
//! when its precondition does not hold.

use fastrand::Rng;
use minimq_archive::Condition;
use minimq_protocol::header::ElectMemberRequest;
use minimq_store::io::Disk;

use crate::ha::epochs_of;

use super::damage::{DAMAGE_LIST_FILES, DamageKind, RecordAtRisk};
use super::host::{Host, LOG_FILE_SIZE};
use super::network::NAME_SERVERS;
use super::scenario::Topology;
use super::set::SimulatedSet;
use super::world::World;
use super::{actors, archive, now_ms};

pub(super) type Fault = fn(&mut SimulatedSet);

/// The faults to choose from. A repeated entry is chosen more often.
pub(super) const ALL: [Fault; 12] = [
    kill,
    crash_name_server,
    cut_power,
    partition_network,
    hand_over,
    replace_member,
    delete_old_files,
    delete_old_files,
    fill_disk,
    damage_journal_record,
    skew_clock,
    stop_filter_server,
];

/// The faults that affect neither clocks nor the filter server.
pub(super) const BROKER_FAULTS: [Fault; 9] = [
    kill,
    crash_name_server,
    cut_power,
    partition_network,
    hand_over,
    replace_member,
    delete_old_files,
    fill_disk,
    damage_journal_record,
];

/// Faults that are always enabled for an elected set.
pub(super) const ELECTION_FAULTS: [Fault; 4] =
    [isolate_master, isolate_master, suspect_master, stall];

/// Faults that lose no log data.
pub(super) const RESTARTS: [Fault; 2] = [kill, hand_over];

/// The folders and files of a store that may be damaged. Repeated entries are chosen more often.
const DAMAGE_TARGETS: [&str; 12] = [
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

/// Two clocks differ by at most twice this value. The difference must stay below 30 s: a consumer trusts its queue lock
/// for only half of the lock's lifetime, and the other half is the margin for skew.
const MAX_SKEW_MS: i64 = 12_000;
/// Minimum length of the log, in files, for the full-disk test. A shorter log may hold only messages that are not yet
/// due, such as timers, which cannot be deleted.
const MIN_LOG_FILES_FOR_FULL_DISK: i64 = 6;

impl SimulatedSet {
    /// Picks a host for a fault: half of the time the master, otherwise any host. Returns `None` if the picked host is
    /// down.
    pub(super) fn pick_victim(&mut self) -> Option<usize> {
        let any = self.rng.usize(..self.hosts.len());
        let host = self.master().filter(|_| self.rng.bool()).unwrap_or(any);
        self.hosts[host].is_up().then_some(host)
    }

    /// Picks a host that may safely lose data, because both other hosts have everything that was acknowledged.
    fn pick_redundant_victim(&mut self) -> Option<usize> {
        self.pick_victim().filter(|_| self.has_three_copies())
    }

    /// Whether the set has an elected master and three healthy, connected replicas, which both the master and the name
    /// servers consider in sync.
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
                && host.records_at_risk.is_empty()
                && host.broker().log.refuse_while_damaged().is_ok()
                && host.is_log_intact()
        };
        self.scenario.topology == Topology::Elected
            && in_sync == self.hosts.len() - 1
            && self.committed().in_sync.len() == self.hosts.len()
            && self.network.get().all_name_servers_vote()
            && self.network.get().all_name_servers_caught_up()
            && self.network.get().is_fully_connected()
            && self.hosts.iter().all(is_intact)
    }
}

pub(super) fn kill(set: &mut SimulatedSet) {
    if let Some(host) = set.pick_victim() {
        set.log_event(format!("{host} is killed"));
        set.hosts[host].kill();
    }
}

fn crash_name_server(set: &mut SimulatedSet) {
    if set.network.get().has_whole_nodes {
        return;
    }
    let any = set.rng.usize(NAME_SERVERS);
    let leader = set.network.get().leader().filter(|_| set.rng.bool());
    let endpoint = leader.unwrap_or(any);
    set.log_event(format!("the name server {endpoint} crashes"));
    let mut server = set.name_servers.servers[endpoint - NAME_SERVERS.start].get();
    if set.rng.bool() {
        server.kill();
    } else {
        server.cut_power(&mut set.rng.fork());
    }
}

/// Cuts a host's power, but only in setups that promise to lose no acknowledged message: a standalone master with
/// synchronous flush, or a host with two in-sync replicas.
fn cut_power(set: &mut SimulatedSet) {
    let victim = if set.scenario.relies_on_flush() {
        // The power cut may lose deliveries of delayed messages that were not flushed. The broker then delivers them
        // again, at other offsets, so reset the check of the delivery order.
        set.model.get().actor_state.receives.forget_order();
        set.pick_victim()
    } else {
        set.pick_redundant_victim()
    };
    if let Some(host) = victim {
        cut_power_of(set, host);
    }
}

pub(super) fn cut_power_of(set: &mut SimulatedSet, host: usize) {
    set.log_event(format!("{host} loses power"));
    set.hosts[host].cut_power(&mut set.rng.fork());
}

pub(super) fn replace_member(set: &mut SimulatedSet) {
    if let Some(host) = set.pick_redundant_victim() {
        set.log_event(format!("{host} is replaced by an empty member"));
        set.hosts[host].replace_with_empty_machine();
    }
}

pub(super) fn partition_network(set: &mut SimulatedSet) {
    let Some(host) = set.pick_victim() else {
        return;
    };
    let node = set.scenario.first_node + host;
    let others = set.network.get().other_machines(node);
    for other in others {
        if set.rng.bool() {
            set.log_event(format!("{host} is apart from node {other}"));
            set.network.get().partition(node, other);
        }
    }
}

/// Partitions the master from all servers for long enough to be replaced. Clients still reach it, so it appends
/// messages that its slaves never get.
fn isolate_master(set: &mut SimulatedSet) {
    let Some(host) = set.master().filter(|_| set.has_three_copies()) else {
        return;
    };
    set.log_event(format!("the master {host} is cut off from all servers"));
    let node = set.hosts[host].node();
    let others = set.network.get().other_machines(node);
    for other in others {
        set.network.get().partition(node, other);
    }
    set.heals_after_ms = now_ms() + set.rng.i64(2_000..7_000);
}

/// Resets a healthy master's connections to the name servers, as a firewall might, so that they suspect a crash.
fn suspect_master(set: &mut SimulatedSet) {
    let Some(host) = set.master().filter(|_| set.has_three_copies()) else {
        return;
    };
    set.log_event(format!("the master {host} is suspected"));
    let node = set.hosts[host].node();
    NAME_SERVERS.for_each(|server| set.network.get().block(node, server));
    set.network.get().reset_wires_of(node);
}

fn stall(set: &mut SimulatedSet) {
    if let Some(host) = set.pick_redundant_victim() {
        let ms = set.rng.i64(500..2_500);
        set.log_event(format!("{host} stalls for {ms} ms"));
        set.hosts[host].stall = Some(now_ms()..now_ms() + ms);
    }
}

pub(super) fn hand_over(set: &mut SimulatedSet) {
    if set.scenario.topology != Topology::Elected {
        return;
    }
    set.log_event("the master is to hand over".to_owned());
    set.handover_epoch = Some(set.committed().epoch);
    set.name_servers.request_election(&ElectMemberRequest {
        broker_name: set.scenario.name,
        broker_id: None,
        force: false,
    });
}

/// Runs retention on most hosts, as if all messages had expired.
pub(super) fn delete_old_files(set: &mut SimulatedSet) {
    for host in 0..set.hosts.len() {
        if set.hosts[host].is_up() && set.rng.u8(..4) > 0 {
            // Despite its name, `clean_now` only lifts the restriction of deletion to certain hours of the day.
            set.hosts[host].broker().store.cleaner().clean_now();
            run_cleaner(set, host);
            if set.rng.u8(..4) == 0 {
                let _ = set.hosts[host].broker().store.clean_expired_queues();
            }
        }
    }
}

/// Runs one round of a host's log cleaner, unless the simulation's audit has yet to read some of the log.
fn run_cleaner(set: &mut SimulatedSet, host: usize) {
    let store = set.hosts[host].broker().store.clone();
    if set.audit.position() < store.dispatcher().position().get() {
        return;
    }
    if store.cleaner().round().log_files > 0 {
        let first = store.log().min_offset().get();
        set.log_event(format!("{host} deletes its log below {first}"));
        set.model.get().expire_below(first);
        set.archive.get().check(first);
    }
}

fn fill_disk(set: &mut SimulatedSet) {
    let Some(host) = set.pick_victim() else {
        return;
    };
    let disk = &set.hosts[host].disk;
    let space = disk.space(set.hosts[host].root()).unwrap();
    // Leave room for up to three log files. A quarter of the time, leave none.
    let free = set
        .rng
        .u64(..4 * LOG_FILE_SIZE)
        .saturating_sub(LOG_FILE_SIZE);
    let capacity = space.total - space.free + free;
    set.hosts[host].set_capacity(Some(capacity));
    set.log_event(format!("the disk of {host} has {capacity} bytes"));
}

/// Kills a broker, and flips a bit in the body of a journal record in its last log file.
fn damage_journal_record(set: &mut SimulatedSet) {
    let Some(host_index) = set.pick_redundant_victim() else {
        return;
    };
    let host = &mut set.hosts[host_index];
    let end = host.broker().log.end() as u64;
    if end == 0 {
        return;
    }
    host.kill();
    let last_file_start = (end - 1) / LOG_FILE_SIZE * LOG_FILE_SIZE;
    let bytes = host
        .disk
        .content(&host.log_file_at(last_file_start))
        .unwrap();
    let mut records = RecordAtRisk::all_in(&bytes, last_file_start);
    records.retain(|record| record.is_of_journal);
    let maybe_last = records.last().filter(|_| set.rng.bool());
    if let Some(victim) = maybe_last.or(set.rng.choice(&records)) {
        host.damage_log(victim.body_byte_offset);
        set.log_event(format!(
            "{host_index} is killed, and its log is damaged at {}",
            victim.log_offset
        ));
    }
}

pub(super) fn damage_file(set: &mut SimulatedSet) {
    let Some(host_index) = set.pick_redundant_victim() else {
        return;
    };
    let host = &mut set.hosts[host_index];
    let damage = set.rng.choice(DamageKind::ALL).unwrap();
    let target = host.root().join(set.rng.choice(DAMAGE_TARGETS).unwrap());
    let log_files = host.broker().store.log().file_list();
    let mut paths = host.disk.paths();
    paths.retain(|path| path.starts_with(&target));
    // Never delete the only log file: a broker that finds none refuses to start, suspecting an unmounted volume.
    paths.retain(|path| {
        damage != DamageKind::Delete || log_files.len() > 1 || *path != log_files[0].0
    });
    // Leave a host alone while its disk is limited by `fill_disk`.
    let Some(path) = set.rng.choice(paths).filter(|_| !host.has_small_disk) else {
        return;
    };
    // Flush first: the store can detect vanished records only if the checkpoint covers them.
    if damage != DamageKind::FlipBit {
        host.flush();
    }
    host.kill();
    // Remember the confirmed records. After its restart, the host verifies that each is intact or repaired.
    for (file, base, _) in log_files {
        let records = RecordAtRisk::all_in(&host.disk.content(&file).unwrap(), base.get() as u64);
        let confirmed = records
            .into_iter()
            .filter(|record| record.log_offset < set.audit.position());
        host.records_at_risk.extend(confirmed);
    }
    let at = damage.apply(&host.disk, &path, &mut set.rng);
    // A broker refuses to start with a damaged `epochs` file, and asks the operator to move it away. Do that here.
    if path.ends_with("epochs") {
        host.disk.remove_file(&path).unwrap();
    }
    // A store without a valid checkpoint looks as if RocketMQ had used it, so its start drops the epochs too.
    host.may_have_lost_epochs |= path.ends_with("epochs") || path.ends_with("checkpoint");
    let file = path.strip_prefix(host.root()).unwrap().display();
    set.log_event(format!(
        "{host_index} is killed, and {file} suffers {damage:?} at {at:?}"
    ));
    // Use a separate generator: drawing from `set.rng` would change the runs of the seeds kept as regression tests.
    let mut rng = Rng::with_seed(at.unwrap_or(0) as u64);
    if target.ends_with("commitlog") && rng.u8(..4) == 0 {
        damage_the_damage_list(set, host_index, &mut rng);
    }
}

/// Damages a file in which the store lists the log's damaged ranges. First starts the store and kills it before any
/// repair, so that the list has entries.
fn damage_the_damage_list(set: &mut SimulatedSet, host_index: usize, rng: &mut Rng) {
    let host = &mut set.hosts[host_index];
    host.interrupt_start();
    let (list, damage) = (
        rng.choice(DAMAGE_LIST_FILES).unwrap(),
        rng.choice(DamageKind::ALL).unwrap(),
    );
    let at = damage.apply(&host.disk, &host.root().join(list), rng);
    // If the start fails on the damaged list, `interrupt_start` removes the lists, as the error advises an operator to
    // do.
    host.interrupt_start();
    set.log_event(format!(
        "a start of {host_index} is interrupted, and {list} suffers {damage:?} at {at:?}"
    ));
}

fn skew_clock(set: &mut SimulatedSet) {
    let host = set.rng.usize(..set.hosts.len());
    let skew_ms = set.rng.i64(-MAX_SKEW_MS..MAX_SKEW_MS);
    let before_ms = std::mem::replace(&mut set.hosts[host].skew_ms, skew_ms);
    set.hosts[host].time.step_ms(skew_ms - before_ms);
    let skews_ms = set.model.get().skews_ms.clone();
    set.model.get().skews_ms = skew_ms.min(*skews_ms.start())..=skew_ms.max(*skews_ms.end());
    set.log_event(format!("the clock of {host} is off by {skew_ms} ms"));
}

fn stop_filter_server(set: &mut SimulatedSet) {
    set.log_event("the filter server is away".to_owned());
    set.model.get().is_filter_server_down = true;
}

pub(super) fn inject_random_fault(set: &mut SimulatedSet, faults: &[Fault]) {
    if set.rng.u8(..20) == 0
        && let Some(fault) = set.rng.choice(faults)
    {
        set.model.get().last_fault_ms = now_ms();
        fault(set);
    }
    heal_random_fault(set);
    archive::inject_random_fault(set);
}

fn heal_random_fault(set: &mut SimulatedSet) {
    let host = set.rng.usize(..set.hosts.len());
    let is_up = set.hosts[host].is_up();
    // The width of each range is the action's probability per tick, out of 150.
    match set.rng.u16(..150) {
        0..20 if !is_up => set.hosts[host].start(),
        // A cleaner deletes only if its disk is nearly full.
        20..40 if is_up => run_cleaner(set, host),
        60..62 => set.hosts[host].set_capacity(None),
        62..65 if now_ms() >= set.heals_after_ms && !set.network.get().is_fully_connected() => {
            set.log_event("the network is whole".to_owned());
            set.network.get().heal();
        }
        65..68 => set.model.get().is_filter_server_down = false,
        68..78 if !set.network.get().has_whole_nodes => {
            set.rng
                .choice(&set.name_servers.servers)
                .unwrap()
                .get()
                .start();
        }
        _ => {}
    }
}

/// Fills the master's disk, and panics unless its cleaner then frees space. Pending messages, such as timers, must not
/// prevent the cleanup.
pub(super) fn fill_disk_until_cleaned(world: &mut World, set_index: usize) {
    let set = &mut world.sets[set_index];
    let Some(host) = set.master() else { return };
    let log = set.hosts[host].broker().store.log().clone();
    if log.max_offset().get() - log.min_offset().get()
        < MIN_LOG_FILES_FOR_FULL_DISK * log.file_size()
    {
        return;
    }
    let disk = &set.hosts[host].disk;
    let space = disk.space(set.hosts[host].root()).unwrap();
    set.hosts[host].set_capacity(Some(space.total - space.free + 2 * LOG_FILE_SIZE));
    set.log_event(format!("the disk of {host} gets no larger"));
    let min_offset_before = log.min_offset();
    for _ in 0..20 {
        (0..6).for_each(|_| world.start_at_master(set_index, actors::SEND));
        world.tick();
    }
    world.poll_until_done(set_index, |world| {
        let set = &mut world.sets[set_index];
        set.hosts[host].broker().store.cleaner().clean_now();
        run_cleaner(set, host);
        let is_full = set.master() == Some(host) && log.min_offset() == min_offset_before;
        is_full.then(|| format!("the disk of {host} stays full"))
    });
    let set = &mut world.sets[set_index];
    set.hosts[host].set_capacity(None);
    if set.hosts[host].is_up() {
        set.hosts[host].broker().store.cleaner().check_disks();
    }
}

pub(super) fn wait_for_three_copies(world: &mut World, set_index: usize) {
    world.poll_until_done(set_index, |world| {
        (!world.sets[set_index].has_three_copies())
            .then(|| "a member never gets in sync".to_owned())
    });
}

/// Replaces the master by an empty member, and lets its successor hand over once that member is in sync.
pub(super) fn replace_master(world: &mut World, set_index: usize) {
    wait_for_three_copies(world, set_index);
    let set = &mut world.sets[set_index];
    let Some(host) = set.master() else { return };
    set.log_event(format!("the master {host} is replaced by an empty member"));
    set.hosts[host].replace_with_empty_machine();
    set.hosts[host].start();
    wait_for_three_copies(world, set_index);
    let epoch_of = |world: &World| world.sets[set_index].committed().epoch;
    let epoch = epoch_of(world);
    hand_over(&mut world.sets[set_index]);
    world.poll_until_done(set_index, |world| {
        (epoch_of(world) == epoch).then(|| "the master never hands over".to_owned())
    });
    let set = &world.sets[set_index];
    set.log_event(format!("the master is now {:?}", set.master()));
}

pub(super) fn heal_all(set: &mut SimulatedSet) {
    set.log_event("all faults end".to_owned());
    set.archive.get().objects.set(Condition::Working);
    set.network.get().heal();
    set.name_servers.start_all();
    set.model.get().is_filter_server_down = false;
    for host in &mut set.hosts {
        host.set_capacity(None);
        host.syncs.heal();
        if !host.is_up() {
            host.start();
        }
        host.broker().store.cleaner().check_disks();
    }
}

/// If the only member in sync has lost its disk, the name servers cannot know which messages the others lack. An
/// operator then elects the member with the most complete log.
pub(super) fn elect_if_none_is_in_sync(set: &mut SimulatedSet) {
    let committed = set.committed();
    // Epoch 0 means that the first election is still to come.
    if set.scenario.topology != Topology::Elected
        || committed.epoch == 0
        || !committed.in_sync.is_empty()
        || !set.hosts.iter().all(Host::is_up)
    {
        return;
    }
    let last_epoch_and_end = |host: &&Host| {
        let store = &host.broker().store;
        let end = store.log().max_offset();
        (
            store
                .log_store()
                .epochs()
                .map(|epochs| epochs.last_epoch(end)),
            end,
        )
    };
    let best = set.hosts.iter().max_by_key(last_epoch_and_end).unwrap().id;
    set.log_event(format!("an operator elects {best}"));
    set.name_servers.request_election(&ElectMemberRequest {
        broker_name: set.scenario.name,
        broker_id: Some(best as i64),
        force: true,
    });
}

/// Acts as the operator who gives a slave the empty store that it asks for. A slave keeps its log and asks for that
/// when it has lost its epochs and cannot prove that its log belongs to this set: the master has deleted the part that
/// both logs had in common, or the logs differ by more than one file.
pub(super) fn replace_slaves_that_lost_their_epochs(set: &mut SimulatedSet) {
    for id in 0..set.hosts.len() {
        let host = &mut set.hosts[id];
        let asks_for_empty_store = host.is_up()
            && host.may_have_lost_epochs
            && epochs_of(&host.broker().store).is_empty()
            && host
                .broker()
                .master
                .trouble()
                .is_some_and(|problem| problem.contains("the store of another broker set"));
        if asks_for_empty_store {
            host.replace_with_empty_machine();
            host.start();
            set.log_event(format!("an operator has given {id} an empty store"));
        }
    }
}
