use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::consensus::fixtures::{heartbeat_of, set_of_three};

fn syncs_in(ms: u64) -> HealthSample {
    let time = Duration::from_millis(ms);
    HealthSample::new(false, 0, Some(SyncTimes::new(time, time)))
}

fn stalled(stall_ms: i64) -> HealthSample {
    HealthSample::new(false, stall_ms, None)
}

fn isolated() -> HealthSample {
    HealthSample::new(true, 0, None)
}

/// Broker 0 is master, and all three are in sync.
struct Scene {
    brokers: Brokers,
    set: BrokerSet,
    now: i64,
    hands_over: bool,
}

impl Scene {
    fn new() -> Self {
        Self {
            brokers: Brokers::default(),
            set: set_of_three(),
            now: 0,
            hands_over: false,
        }
    }

    /// Advances the clock by `for_ms`, while broker N reports `all[N]` four times a second. The others are silent.
    fn report(&mut self, all: &[HealthSample], for_ms: i64) -> &mut Self {
        for _ in 0..for_ms / 250 {
            self.now += 250;
            for (broker_id, sample) in (0..).zip(all) {
                let report = heartbeat_of(broker_id, self.set.epoch);
                self.brokers.hear(&report, None, self.now).unwrap();
                self.hands_over |= self
                    .brokers
                    .update_health(&report, *sample, &self.set, self.now);
            }
        }
        self
    }

    fn slow(&self) -> Vec<i64> {
        self.brokers.unhealthy_members("a", self.now).slow
    }

    /// The new master and its in-sync set.
    fn election(&self) -> Option<(i64, BTreeSet<i64>)> {
        let members = &self.brokers.sets["a"];
        match self
            .brokers
            .replace_unhealthy_master(&self.set, members, self.now)?
        {
            Decision::Elect {
                master,
                in_sync,
                may_lose_messages: false,
            } => Some((master, in_sync)),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_disk_is_slow_only_beside_two_that_are_much_quicker() {
    let slow_among = |all: &[HealthSample]| Scene::new().report(all, 1_000).slow();
    // A slow disk takes longer than `SLOW_SYNC_US`, and more than `SLOW_FACTOR` times as long as two others.
    assert_eq!(slow_among(&[1, 100, 19].map(syncs_in)), [1]);
    for healthy in [[100, 100, 100], [1, 100, 100], [1, 100, 20], [1, 20, 1]] {
        assert!(slow_among(&healthy.map(syncs_in)).is_empty(), "{healthy:?}");
    }
    assert!(slow_among(&[1, 100].map(syncs_in)).is_empty());
    let earlier_release = HealthSample::default();
    assert!(slow_among(&[syncs_in(1), syncs_in(100), earlier_release]).is_empty());
}

#[test]
fn a_disk_with_quick_syncs_is_slow_if_sends_keep_waiting_for_it_alone() {
    let waits = |all_ms, recurring_ms| {
        let ms = Duration::from_millis;
        let times = SyncTimes::new(ms(1), ms(1)).with_waits(ms(all_ms), ms(recurring_ms));
        HealthSample::new(false, 0, Some(times))
    };
    let slow_among = |other| {
        let all = [other, waits(300, 100), other];
        Scene::new().report(&all, 1_000).slow()
    };
    assert_eq!(slow_among(waits(1, 1)), [1]);
    assert!(slow_among(waits(200, 1)).is_empty());
    assert!(slow_among(syncs_in(1)).is_empty(), "an earlier release");
}

#[test]
fn a_slow_master_hands_over_if_another_member_is_in_sync() {
    let slow_master = [100, 1, 1].map(syncs_in);
    assert!(Scene::new().report(&slow_master, 500).hands_over);
    let slow_slave = [1, 100, 1].map(syncs_in);
    assert!(!Scene::new().report(&slow_slave, 500).hands_over);
    let mut alone = Scene::new();
    alone.set.in_sync = [0].into();
    assert!(!alone.report(&slow_master, 500).hands_over);
}

#[test]
fn a_slow_member_is_taken_back_later_after_each_relapse() {
    let (sick, healthy) = ([1, 100, 1].map(syncs_in), [1, 1, 1].map(syncs_in));
    let mut scene = Scene::new();
    // The rows follow each other: each relapse doubles the wait, until a long healthy time resets it.
    for (healthy_for_ms, wait_s) in [(0, 30), (0, 60), (0, 120), (RELAPSE_MS, 30)] {
        scene.report(&healthy, healthy_for_ms).report(&sick, 1_000);
        assert_eq!(scene.report(&healthy, wait_s * 1000 - 250).slow(), [1]);
        assert!(scene.report(&healthy, 250).slow().is_empty());
    }
}

#[test]
fn a_slow_member_stays_slow_when_a_quick_one_stops() {
    let all = [1, 100, 1].map(syncs_in);
    let mut scene = Scene::new();
    assert_eq!(
        scene.report(&all, 1_000).report(&all[..2], 60_000).slow(),
        [1]
    );
}

#[test]
fn a_master_whose_disk_hangs_is_replaced_by_members_whose_disks_work() {
    // A disk hangs after `HUNG_AFTER_MS`. A slave whose own disk has stalled for over `STALL_MS` is not elected.
    let election = |all: [i64; 3]| Scene::new().report(&all.map(stalled), 250).election();
    assert_eq!(election([2_500, 0, 0]), None);
    assert_eq!(election([3_100, 0, 0]), Some((1, [1, 2].into())));
    assert_eq!(election([3_100, 2_900, 0]), Some((2, [2].into())));
    assert_eq!(election([0, 9_000, 0]), None);
}

#[test]
fn nothing_changes_when_all_disks_hang_and_the_masters_recovers_last() {
    let mut scene = Scene::new();
    scene.report(&[3_100, 2_900, 2_900].map(stalled), 250);
    assert_eq!(scene.election(), None);
    // The slaves have recovered, but may replace the master only after `AFTER_STALL_MS`.
    scene.report(&[9_000, 0, 0].map(stalled), 1_000);
    assert_eq!(scene.election(), None);
    scene.report(&[9_000, 0, 0].map(stalled), 1_500);
    assert!(scene.election().is_some());
}

#[test]
fn an_isolated_master_is_replaced_when_its_slaves_have_had_time_to_connect() {
    let all = [isolated(), syncs_in(1), syncs_in(1)];
    let mut scene = Scene::new();
    // `MAX_ISOLATION_MS` counts only from when the slaves reach this name server.
    assert_eq!(scene.report(&all[..1], 10_000).election(), None);
    assert_eq!(scene.report(&all, 3_000).election(), None);
    assert_eq!(scene.report(&all, 750).election(), Some((1, [1, 2].into())));
    assert_eq!(
        scene.brokers.unhealthy_members("a", scene.now).unreachable,
        [0]
    );
}

#[test]
fn two_members_that_do_not_reach_each_other_stay_in_sync_and_do_not_take_turns() {
    let mut scene = Scene::new();
    scene.report(&[isolated(), syncs_in(1)], 4_000);
    assert_eq!(scene.election(), Some((1, [0, 1].into())));
    (scene.set.master, scene.set.epoch) = (Some(1), 2);
    scene.report(&[syncs_in(1), isolated()], WRITE_FAILURE_PENALTY_MS);
    assert_eq!(scene.election(), None);
}
