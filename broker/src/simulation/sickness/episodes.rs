//! Scripted simulation tests of gray failures, such as a slow disk or an unreachable master, on one broker set: three
//! brokers with an elected master and synchronous flush. Time is simulated, so the tests can assert exact limits on the
//! downtime. The first argument of `run` is the random seed.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::ha::MachineFault;

use super::super::scenario::Scenario;
use super::super::set::SimulatedSet;
use super::super::world::{BUSY_TICK, QUIET_TICK, World};
use super::super::{actors, faults, now_ms, run};
use super::{Pattern, block_ports_of};

const SLOW_SYNC: Duration = Duration::from_millis(100);
const FOREVER_MS: i64 = 1_000_000;
const SET_INDEX: usize = 0;

/// The test fixture. Initially broker 0 is master, and all three brokers are in sync.
struct Episode(World);

impl Episode {
    fn new(mut world: World) -> Self {
        let scenario = Scenario::three_nodes(&mut world.rng);
        world.start_cluster(&[scenario]);
        world.finish_set_up(SET_INDEX);
        world.tick_length = BUSY_TICK;
        let mut episode = Self(world);
        episode.send_for(4_000);
        episode.assert_roles(0, [0, 1, 2]);
        episode
    }

    fn broker_set(&mut self) -> &mut SimulatedSet {
        &mut self.0.sets[SET_INDEX]
    }

    /// Makes each fsync of `host` take `delay` for the next `for_ms`. `Duration::MAX` makes the disk hang.
    fn slow_down_disk(&mut self, host: usize, delay: Duration, for_ms: i64) {
        self.broker_set().hosts[host].syncs.slow_down(delay, for_ms);
    }

    fn slow_down_some_syncs(&mut self, host: usize, pattern: Pattern, delay: Duration) {
        let syncs = &mut self.broker_set().hosts[host].syncs;
        syncs.slow_down_some(pattern, delay, FOREVER_MS);
    }

    /// Sends messages for `ms`. Returns the longest interval in which no message became durable, in ms.
    fn send_for(&mut self, ms: i64) -> i64 {
        let (end_ms, mut last_progress_ms, mut longest_gap_ms) = (now_ms() + ms, now_ms(), 0);
        let mut durable_offset = 0;
        while now_ms() < end_ms {
            self.0.start_at_master(SET_INDEX, actors::SEND);
            (0..4).for_each(|_| self.0.tick());
            longest_gap_ms = longest_gap_ms.max(now_ms() - last_progress_ms);
            let set = self.broker_set();
            if let Some(master) = set.master().map(|master| &set.hosts[master]) {
                let flushed = master.broker().store.log().flushed_offset().get();
                if flushed.min(master.confirmed_offset()) > durable_offset {
                    (durable_offset, last_progress_ms) =
                        (flushed.min(master.confirmed_offset()), now_ms());
                }
            }
        }
        longest_gap_ms
    }

    #[track_caller]
    fn assert_roles<const N: usize>(&mut self, master: i64, in_sync: [i64; N]) {
        let committed = self.broker_set().committed();
        assert_eq!(
            (committed.master, committed.in_sync),
            (Some(master), BTreeSet::from(in_sync))
        );
    }

    /// The (epoch, version) pair, which increases with each change of the master or of the in-sync set.
    fn version(&mut self) -> (i64, i64) {
        let committed = self.broker_set().committed();
        (committed.epoch, committed.version)
    }

    fn detected_fault(&mut self, host: usize) -> Option<MachineFault> {
        self.broker_set().hosts[host]
            .broker()
            .replication
            .machine_fault()
    }

    /// Heals all faults, and checks that nothing was lost.
    fn finish(mut self) {
        faults::heal_all(self.broker_set());
        self.0.tick_length = QUIET_TICK;
        self.0.run_final_checks(SET_INDEX);
    }
}

#[test]
fn a_master_whose_disk_hangs_is_replaced_within_6_s_and_comes_back() {
    run(0, |world| {
        let mut episode = Episode::new(world);
        episode.slow_down_disk(0, Duration::MAX, 9_000);
        assert!(episode.send_for(8_000) < 6_000);
        episode.assert_roles(1, [1, 2]);
        assert_eq!(episode.detected_fault(0), Some(MachineFault::HungDisk));
        episode.send_for(4_000);
        episode.assert_roles(1, [0, 1, 2]);
        episode.finish();
    });
}

#[test]
fn a_master_that_no_slave_reaches_is_replaced_within_6_s() {
    run(0, |world| {
        let mut episode = Episode::new(world);
        block_ports_of(episode.broker_set(), 0);
        assert!(episode.send_for(10_000) < 6_000);
        episode.assert_roles(1, [0, 1, 2]);
        assert_eq!(episode.detected_fault(0), Some(MachineFault::Unreachable));
        episode.finish();
    });
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn a_slow_master_hands_over_and_is_taken_back_when_it_has_recovered() {
    run(0, |world| {
        let mut episode = Episode::new(world);
        episode.slow_down_disk(0, SLOW_SYNC, 8_000);
        assert!(episode.send_for(30_000) < 2_000);
        episode.assert_roles(1, [1, 2]);
        assert_eq!(episode.detected_fault(0), Some(MachineFault::SlowDisk));
        episode.send_for(10_000);
        episode.assert_roles(1, [0, 1, 2]);
        episode.finish();
    });
}

/// Slows the disk of slave 1 until it leaves the in-sync set, then kills `victim`. Slave 1 must rejoin, with `survivor`
/// as master.
fn slow_down_slave_then_kill(world: World, victim: usize, survivor: i64) {
    let mut episode = Episode::new(world);
    episode.slow_down_disk(1, SLOW_SYNC, FOREVER_MS);
    assert!(episode.send_for(6_000) < 1_000);
    episode.assert_roles(0, [0, 2]);
    episode.broker_set().hosts[victim].kill();
    assert!(episode.send_for(5_000) < 3_000);
    episode.assert_roles(survivor, [1, survivor]);
    episode.finish();
}

#[test]
fn a_slow_slave_leaves_the_set_and_is_back_when_another_member_dies() {
    run(0, |world| slow_down_slave_then_kill(world, 2, 0));
    run(0, |world| slow_down_slave_then_kill(world, 0, 2));
}

#[test]
fn nothing_changes_for_one_sync_of_2_s_or_when_all_disks_are_slow_or_hang() {
    run(0, |world| {
        let mut episode = Episode::new(world);
        let version = episode.version();
        for host in 0..2 {
            episode.slow_down_disk(host, Duration::MAX, 2_000);
            episode.send_for(4_000);
        }
        (0..3).for_each(|host| episode.slow_down_disk(host, SLOW_SYNC, 8_000 + 500 * host as i64));
        episode.send_for(10_000);
        (0..3).for_each(|host| episode.slow_down_disk(host, Duration::MAX, 6_000));
        episode.send_for(10_000);
        assert_eq!(episode.version(), version);
        episode.finish();
    });
}

const MOSTLY_SLOW: (Pattern, Duration) = (Pattern::AllButEvery(10), Duration::from_millis(200));
const SHORT_STALLS: (Pattern, Duration) = (Pattern::AfterPause(1_000), Duration::from_millis(800));
const HANGS: (Pattern, Duration) = (Pattern::AfterPause(4_000), Duration::from_secs(4));

fn slow_down_slave_on_and_off(world: World, (pattern, delay): (Pattern, Duration)) {
    let mut episode = Episode::new(world);
    episode.slow_down_some_syncs(1, pattern, delay);
    episode.send_for(25_000);
    episode.assert_roles(0, [0, 2]);
    let version = episode.version();
    assert!(episode.send_for(40_000) < 500);
    assert_eq!(episode.version(), version);
    assert!(episode.detected_fault(1).is_some());
    episode.finish();
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn a_disk_that_is_sick_on_and_off_leaves_the_set_within_25_s_and_stays_out() {
    run(0, |world| slow_down_slave_on_and_off(world, MOSTLY_SLOW));
    run(0, |world| slow_down_slave_on_and_off(world, SHORT_STALLS));
    run(0, |world| slow_down_slave_on_and_off(world, HANGS));
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn nothing_changes_when_all_disks_stall_again_and_again() {
    run(0, |world| {
        let mut episode = Episode::new(world);
        let version = episode.version();
        let (pattern, delay) = SHORT_STALLS;
        (0..3).for_each(|host| episode.slow_down_some_syncs(host, pattern, delay));
        episode.send_for(40_000);
        assert_eq!(episode.version(), version);
        episode.finish();
    });
}

#[test]
#[ignore = "a soak; .ci/run runs it"]
fn nothing_changes_in_20_minutes_in_which_each_disk_stalls_now_and_then() {
    run(0, |world| {
        let mut episode = Episode::new(world);
        let (version, end_ms) = (episode.version(), now_ms() + 20 * 60_000);
        while now_ms() < end_ms {
            let rng = &mut episode.0.rng;
            let (host, stall_ms, pause_ms) =
                (rng.usize(..3), rng.i64(100..2_000), rng.i64(10_000..60_000));
            episode.slow_down_disk(host, Duration::MAX, stall_ms);
            episode.send_for(4_000);
            episode.0.tick_length = QUIET_TICK;
            episode.send_for(pause_ms);
            episode.0.tick_length = BUSY_TICK;
            assert_eq!(episode.version(), version);
        }
    });
}
