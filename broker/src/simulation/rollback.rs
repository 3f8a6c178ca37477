//! A machine returns from a snapshot of its disk. Its store is consistent, and nothing in it shows that it is old.

use minimq_store::internal::disk_after_kill;

use super::faults::{self, Fault};
use super::set::Set;
use super::world::World;

pub(super) fn run(mut world: World) {
    let faults = [
        [roll_back as Fault; 12].as_slice(),
        &[faults::hand_over as Fault; 3],
    ];
    world.work_in_elected_set(&faults.concat());
}

/// Puts a host's snapshot back, and takes one of each host that has none.
fn roll_back(set: &mut Set) {
    if let Some(id) = set.victim().filter(|_| set.has_three_copies())
        && let Some(snapshot) = set.hosts[id].snapshot.take()
    {
        // Members that are down cannot replace the master before it returns.
        let kills_all = set.rng.bool() && set.hosts.iter().all(|host| !host.has_small_disk);
        if kills_all {
            for host in &mut set.hosts {
                host.flush();
                host.kill();
            }
            set.note("all are killed".to_owned());
        }
        set.hosts[id].kill();
        set.hosts[id].disk = snapshot;
        // The host is back within this tick, as a slave with old tables. Actors must not take it for the master.
        set.model.get().master.take_if(|master| *master == id);
        set.note(format!("{id} is killed, and its disk is rolled back"));
        set.hosts[id].start();
    }
    for host in set.hosts.iter_mut().filter(|host| host.snapshot.is_none()) {
        host.snapshot = Some(disk_after_kill(&host.disk));
    }
}
