//! A simulation test in which one of three replicas is restored from a disk snapshot. Its store is consistent, and
//! nothing in it shows that it is stale. No confirmed message may be lost.

use minimq_store::internal::disk_after_kill;

use super::faults::{self, Fault};
use super::set::SimulatedSet;
use super::world::World;

pub(super) fn run(mut world: World) {
    let faults = [
        [roll_back as Fault; 12].as_slice(),
        &[faults::hand_over as Fault; 3],
    ];
    world.run_elected_set(&faults.concat());
}

/// Restores a random host's disk from its snapshot, if all three replicas are healthy. Then takes a snapshot of each
/// host that has none.
fn roll_back(set: &mut SimulatedSet) {
    if let Some(id) = set.pick_victim().filter(|_| set.has_three_copies())
        && let Some(snapshot) = set.hosts[id].disk_snapshot.take()
    {
        // Sometimes kill all brokers, so that no other can become master before the restored host returns.
        let kills_all = set.rng.bool() && set.hosts.iter().all(|host| !host.has_small_disk);
        if kills_all {
            for host in &mut set.hosts {
                host.flush();
                host.kill();
            }
            set.log_event("all are killed".to_owned());
        }
        set.hosts[id].kill();
        set.hosts[id].disk = snapshot;
        // The host returns within this tick, as a slave with stale metadata. The simulated clients must not treat it as
        // the master.
        set.model.get().master.take_if(|master| *master == id);
        set.log_event(format!("{id} is killed, and its disk is rolled back"));
        set.hosts[id].start();
    }
    for host in set
        .hosts
        .iter_mut()
        .filter(|host| host.disk_snapshot.is_none())
    {
        host.disk_snapshot = Some(disk_after_kill(&host.disk));
    }
}
