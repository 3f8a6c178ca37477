//! A simulation test in which one of the three replicas of a broker set is restored from an old disk snapshot. The
//! restored store is consistent, so its broker cannot tell that the data is stale. Even so, no message that was
//! acknowledged to a producer may be lost.

use super::faults::{self, Fault};
use super::host::Host;
use super::scenario::Scenario;
use super::set::SimulatedSet;
use super::world::World;
use super::{actors, audit::Audit};

/// The seed of the scripted tests below.
const SEED: u64 = 0;

pub(super) fn run(mut world: World) {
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
        // The actors must not regard this host as master, because it restarts at once as a slave with stale metadata.
        set.model.get().master.take_if(|master| *master == id);
        set.log_event(format!("{id} is killed, and its disk is rolled back"));
        set.hosts[id].start();
    }
    for host in set.hosts.iter_mut().filter(|host| !host.has_snapshot()) {
        host.take_snapshot();
    }
}

/// Starts three hosts, each with a broker and a name server, and waits until the brokers are in sync.
fn start_nodes(world: &mut World) {
    let scenario = Scenario::three_nodes(&mut world.rng);
    world.start_cluster(&[scenario]);
    world.finish_set_up(0);
    faults::wait_for_three_copies(world, 0);
}

/// Lets the name servers commit two changes of the in-sync set.
fn restart_a_slave(world: &mut World) {
    let slave = (world.sets[0].master().unwrap() + 1) % 3;
    world.sets[0].hosts[slave].kill();
    // `poll_until_done` waits until the closure returns `None`.
    world.poll_until_done(0, |world| {
        (world.sets[0].committed().in_sync.len() == 3).then(|| "the slave stays in sync".to_owned())
    });
    world.sets[0].hosts[slave].start();
    faults::wait_for_three_copies(world, 0);
}

#[test]
fn a_restored_leader_of_the_name_servers_does_not_fork_their_log() {
    super::run(SEED, |mut world| {
        start_nodes(&mut world);
        // Convert the leader's network endpoint to the index of its host.
        let leader = world.network.get().leader().unwrap() - super::network::NAME_SERVERS.start;
        world.sets[0].hosts[leader].take_snapshot();
        restart_a_slave(&mut world);
        world.sets[0].hosts[leader].roll_back();
        world.sets[0].hosts[leader].start();
        faults::wait_for_three_copies(&mut world, 0);
    });
}

#[test]
fn a_node_that_is_newer_than_two_restored_ones_does_not_stop_them() {
    super::run(SEED, |mut world| {
        start_nodes(&mut world);
        let restart_two = |world: &mut World| {
            world.sets[0].hosts[..2].iter_mut().for_each(Host::start);
            // Waits until the set has a master.
            world.poll_until_done(0, |_| None);
        };
        for host in &mut world.sets[0].hosts {
            host.kill();
            host.take_snapshot();
        }
        restart_two(&mut world);
        world.sets[0].hosts[2].start();
        faults::wait_for_three_copies(&mut world, 0);
        let before = world.sets[0].committed();
        // Restart host 2, so that the name servers commit two more changes of the in-sync set.
        world.sets[0].hosts[2].kill();
        world.poll_until_done(0, |world| {
            (world.sets[0].committed().in_sync.len() == 3)
                .then(|| "host 2 stays in sync".to_owned())
        });
        world.sets[0].hosts[2].start();
        faults::wait_for_three_copies(&mut world, 0);

        // Roll back hosts 0 and 1. What was written since the snapshots is lost, so the checks must forget it too.
        let set = &mut world.sets[0];
        set.hosts[2].kill();
        set.hosts[..2].iter_mut().for_each(Host::roll_back);
        set.audit = Audit::default();
        set.name_servers.forget_committed();
        restart_two(&mut world);
        let after = world.sets[0].committed();
        assert_eq!((after.epoch, after.master), (before.epoch, before.master));
        // The set must go on confirming messages after the return of host 2, whose data is newer.
        world.sets[0].hosts[2].start();
        (0..50).for_each(|_| world.tick());
        let audited_end = world.sets[0].audit.position();
        world.poll_until_done(0, |world| {
            world.start_at_master(0, actors::SEND);
            (world.sets[0].audit.position() == audited_end)
                .then(|| "nothing is confirmed".to_owned())
        });
    });
}
