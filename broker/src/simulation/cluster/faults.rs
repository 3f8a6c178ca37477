//! Faults of the cluster simulation that hit a whole broker set (a master and its slaves), or the name servers, which
//! hold the catalog (the cluster-wide metadata).

use std::sync::Arc;

use minimq_namesrv::internal::LocalCatalogs;

use crate::simulation::network::CLIENTS;
use crate::simulation::{log_event, now_ms};

use super::model::{CatalogLoss, NEVER_MS};
use super::{ClusterRun, DELETE, SETS};

/// Long enough to exceed two time limits: how long a broker waits for the catalog before it serves without it, and the
/// grace period of a deleted topic's tombstone.
const MAX_OUTAGE_MS: i64 = 20_000;

pub(super) type Fault = fn(&mut ClusterRun);

/// The faults to choose from at random. Those listed twice are twice as likely.
pub(super) const ALL: [Fault; 8] = [
    stop_set,
    stop_set,
    cut_off_set,
    cut_off_set,
    lose_leader,
    lose_answers,
    wipe_name_servers,
    back_up_or_restore,
];

/// A copy of the name servers' disks.
pub(super) struct Backup {
    catalogs: LocalCatalogs,
    taken_ms: i64,
}

/// Picks and logs the end time of an outage, and returns it.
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
    run.world
        .network
        .get()
        .leader
        .cut_off_until_ms
        .extend(nodes);
    let other = (set + 1) % SETS;
    let host = run.world.routed_host(other);
    run.spawn_work(other, host, DELETE);
}

/// Makes the name servers' leader unreachable from everywhere. `CLIENTS` is the highest node id in the simulated
/// network.
fn lose_leader(run: &mut ClusterRun) {
    let until_ms = pick_outage_end(run, "the catalog is away", MAX_OUTAGE_MS / 4);
    let nodes = (0..=CLIENTS).map(|node| (node, until_ms));
    run.world
        .network
        .get()
        .leader
        .cut_off_until_ms
        .extend(nodes);
}

fn lose_answers(run: &mut ClusterRun) {
    let until_ms = pick_outage_end(run, "calls to the catalog are late or lost", MAX_OUTAGE_MS);
    run.world.network.get().leader.unreliable_until_ms = until_ms;
}

fn wipe_name_servers(run: &mut ClusterRun) {
    replace_catalogs(run, LocalCatalogs::default(), None);
}

/// Restores the name servers from the backup if there is one. Otherwise takes a backup, unless the catalog is lost.
fn back_up_or_restore(run: &mut ClusterRun) {
    match run.backup.take() {
        Some(Backup { catalogs, taken_ms }) => replace_catalogs(run, catalogs, Some(taken_ms)),
        None if run.model.get().is_catalog_lost() => {}
        None => {
            let catalogs = run.world.network.get().leader.catalogs.copy();
            run.backup = Some(Backup {
                catalogs,
                taken_ms: now_ms(),
            });
        }
    }
}

/// Replaces the name servers' catalog and records the loss, unless an earlier loss is not repaired yet. `backup_ms` is
/// when the replacement was copied, or `None` if it is empty.
fn replace_catalogs(run: &mut ClusterRun, catalogs: LocalCatalogs, backup_ms: Option<i64>) {
    let mut model = run.model.get();
    if !model.is_catalog_lost() {
        log_event(format_args!(
            "the name servers lose the catalog, and have a backup from {backup_ms:?}"
        ));
        model.losses.push(CatalogLoss {
            backup_ms,
            rebuilt_ms: NEVER_MS,
        });
        run.world.network.get().leader.catalogs = Arc::new(catalogs);
    }
}
