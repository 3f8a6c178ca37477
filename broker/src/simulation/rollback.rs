//! A simulation test in which one of the three replicas of a broker set (a master and its slaves) is restored from an
//! old disk snapshot. The restored store is consistent, so its broker cannot tell that the data is stale. Even so, no
//! message that was acknowledged to a producer may be lost.

use super::faults::{self, Fault};
use super::set::SimulatedSet;
use super::world::World;

/// Simulates a set with an elected master, adding two faults: disk rollbacks, and handovers of the master role to a
/// slave.
pub(super) fn run(mut world: World) {
    // Faults are drawn at random from a list, so the number of repeats is a fault's weight.
    let weighted_faults = [
        [roll_back as Fault; 12].as_slice(),
        &[faults::hand_over as Fault; 3],
    ];
    world.run_elected_set(&weighted_faults.concat());
}

/// Restores a random host's disk from its snapshot, if all three replicas are healthy. Then takes a snapshot of each
/// host that has none.
fn roll_back(set: &mut SimulatedSet) {
    if let Some(id) = set.pick_victim().filter(|_| set.has_three_copies())
        && set.hosts[id].has_snapshot()
    {
        // Sometimes kill all brokers, so that no other broker can become master before the restored host returns. This
        // is skipped while another fault limits the capacity of a disk.
        let kills_all = set.rng.bool() && set.hosts.iter().all(|host| !host.has_small_disk);
        if kills_all {
            for host in &mut set.hosts {
                host.flush();
                host.kill();
            }
            set.log_event("all are killed".to_owned());
        }
        set.hosts[id].roll_back();
        // `model.master` is the host that the simulated clients regard as master. Clear it if it is this host, which
        // restarts at once as a slave with stale metadata.
        set.model.get().master.take_if(|master| *master == id);
        set.log_event(format!("{id} is killed, and its disk is rolled back"));
        set.hosts[id].start();
    }
    for host in set.hosts.iter_mut().filter(|host| !host.has_snapshot()) {
        host.take_snapshot();
    }
}
