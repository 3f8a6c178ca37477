//! Faults that hit a whole broker set, or the name servers.

use minimq_store::io::SimulatedDisk;

use crate::simulation::network::{BROKERS, CLIENTS};
use crate::simulation::scenario::Topology;
use crate::simulation::set::SimulatedSet;
use crate::simulation::world::World;
use crate::simulation::{log_event, now_ms};

use super::model::{CatalogLoss, NEVER_MS};
use super::{ClusterRun, DELETE, SETS};

/// Long enough to exceed two time limits: a broker's wait for the catalog, after which it serves without the catalog,
/// and the grace period of a deleted topic's tombstone.
const MAX_OUTAGE_MS: i64 = 20_000;

pub(super) type Fault = fn(&mut ClusterRun);

/// The faults to choose from at random. Those listed twice are twice as likely.
pub(super) const ALL: [Fault; 8] = [
    stop_set,
    stop_set,
    cut_off_set,
    cut_off_set,
    cut_off_all,
    lose_answers,
    wipe_name_servers,
    back_up_or_restore,
];

/// A copy of the name servers' disks.
pub(super) struct Backup {
    disks: Vec<SimulatedDisk>,
    taken_ms: i64,
}

fn pick_outage_end(run: &mut ClusterRun, what: &str, max_ms: i64) -> i64 {
    let until_ms = now_ms() + run.world.rng.i64(0..max_ms);
    log_event(format_args!("{what} until {until_ms} ms"));
    until_ms
}

fn stop_set(run: &mut ClusterRun) {
    let set = run.any_set();
    let what = format!("{} is down", run.world.sets[set].scenario.name);
    run.down_until_ms[set] = pick_outage_end(run, &what, MAX_OUTAGE_MS);
    for host in run.world.sets[set]
        .hosts
        .iter_mut()
        .filter(|host| host.is_up())
    {
        host.kill();
    }
}

fn cut_off_set(run: &mut ClusterRun) {
    let set = run.any_set();
    let what = format!(
        "{} is cut off from the catalog",
        run.world.sets[set].scenario.name
    );
    let until_ms = pick_outage_end(run, &what, MAX_OUTAGE_MS);
    cut_off_until(run, set, until_ms);
}

/// Disconnects a set from the catalog, and starts a client that deletes a topic at the other set. The disconnected set
/// misses that deletion, and keeps accepting messages for the topic.
pub(super) fn cut_off_until(run: &mut ClusterRun, set: usize, until_ms: i64) {
    let nodes = run.world.sets[set]
        .hosts
        .iter()
        .map(|host| (host.node(), until_ms));
    run.world.network.get().cut_off_until_ms.extend(nodes);
    let other = (set + 1) % SETS;
    let host = run.world.routed_host(other);
    run.spawn_work(other, host, DELETE);
}

fn cut_off_all(run: &mut ClusterRun) {
    let until_ms = pick_outage_end(run, "the catalog is away", MAX_OUTAGE_MS / 4);
    let nodes = BROKERS.chain([CLIENTS]).map(|node| (node, until_ms));
    run.world.network.get().cut_off_until_ms.extend(nodes);
}

fn lose_answers(run: &mut ClusterRun) {
    let until_ms = pick_outage_end(run, "calls to the catalog are late or lost", MAX_OUTAGE_MS);
    run.world.network.get().unreliable_until_ms = until_ms;
}

fn wipe_name_servers(run: &mut ClusterRun) {
    restore_name_servers(run, None);
}

/// Restores the name servers from the backup if there is one. Otherwise takes a backup, unless the catalog is lost.
fn back_up_or_restore(run: &mut ClusterRun) {
    match run.backup.take() {
        Some(backup) => restore_name_servers(run, Some(backup)),
        None if run.model.get().is_catalog_lost() => {}
        None => {
            run.backup = Some(Backup {
                disks: run.world.name_servers.back_up(),
                taken_ms: now_ms(),
            });
        }
    }
}

fn elected_sets(world: &World) -> impl Iterator<Item = &SimulatedSet> {
    let sets = world.sets.iter();
    sets.filter(|set| set.scenario.topology == Topology::Elected)
}

/// Whether the name servers have lost the record of an election, and have not held a later one yet. They then cannot
/// know which members have all messages, so no member may fail.
pub(super) fn has_forgotten_elections(world: &World) -> bool {
    elected_sets(world).any(|set| {
        let running = set.hosts.iter().filter(|host| host.is_up());
        let mut epochs = running.filter_map(|host| host.broker().store.log_store().epochs());
        epochs.any(|epochs| epochs.newest_seen > set.committed().epoch)
    })
}

/// Restarts the name servers from a backup or with empty disks, and records the loss of the catalog. Does nothing if
/// an earlier loss is not repaired yet, or a member of an elected set lacks messages.
fn restore_name_servers(run: &mut ClusterRun, backup: Option<Backup>) {
    let mut model = run.model.get();
    if model.is_catalog_lost() || !elected_sets(&run.world).all(SimulatedSet::has_three_copies) {
        return;
    }
    let backup_ms = backup.as_ref().map(|backup| backup.taken_ms);
    log_event(format_args!(
        "the name servers lose the catalog, and have a backup from {backup_ms:?}"
    ));
    model.losses.push(CatalogLoss {
        backup_ms,
        rebuilt_ms: NEVER_MS,
    });
    run.world
        .name_servers
        .restore(backup.map(|backup| backup.disks));
}
