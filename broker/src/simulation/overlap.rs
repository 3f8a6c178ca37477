//! Simulates overlapping faults in a set of three members that have the settings of `minimq node`. The faults strike in
//! any state of the set, and include a power cut of all three. No disk loses what it has synced, so any two members
//! together have all acknowledged messages.
//!
//! Two rules are checked:
//!
//! 1. No acknowledged message is lost. The audit and the model check this.
//! 2. After each round of faults one member stays down, and sends must resume with the other two, without an operator.
//!    This rule is waived if the members that could be elected cannot tell whether they have lost a message.

use super::faults::{self, Fault};
use super::host::Host;
use super::scenario::Scenario;
use super::set::SimulatedSet;
use super::world::{BUSY_TICK, QUIET_TICK, World};
use super::{actors, log_event, now_ms, sickness};

const ROUNDS: u32 = 3;
const MAX_TICKS_PER_ROUND: u32 = 200;
const MAX_ELECTION_MS: i64 = 20_000;
const FAULTS: [Fault; 7] = [
    faults::kill,
    faults::partition_network,
    faults::hand_over,
    cut_power_of_one,
    cut_power_of_all,
    // Listed twice, to be chosen more often.
    kill_elected,
    kill_elected,
];

pub(super) fn run(mut world: World) {
    let scenario = Scenario::three_nodes(&mut world.rng);
    world.start_cluster(&[scenario]);
    world.finish_set_up(0);
    let actors = actors::choose(&mut world.rng);
    let mut faults = [&FAULTS[..], &sickness::FAULTS].concat();
    // Each run uses about two thirds of the faults.
    faults.retain(|_| world.rng.u8(..3) > 0);
    for _ in 0..ROUNDS {
        world.tick_length = BUSY_TICK;
        for _ in 0..world.rng.u32(..MAX_TICKS_PER_ROUND) {
            world.start_some_work(0, &actors);
            faults::inject_random_fault(&mut world.sets[0], &faults);
            world.tick();
        }
        world.tick_length = QUIET_TICK;
        go_on_without_one(&mut world);
    }
    faults::heal_all(&mut world.sets[0]);
    world.run_final_checks(0);
}

/// Ends all faults, kills one member, and waits until a new message is confirmed.
fn go_on_without_one(world: &mut World) {
    let set = &mut world.sets[0];
    faults::heal_all(set);
    let random_member = set.rng.usize(..set.hosts.len());
    let victim = elected(set)
        .filter(|_| set.rng.bool())
        .unwrap_or(random_member);
    set.log_event(format!("{victim} is killed, and stays down"));
    set.hosts[victim].kill();
    let deadline_ms = now_ms() + MAX_ELECTION_MS;
    while world.sets[0].master().is_none() && now_ms() < deadline_ms {
        world.tick();
    }
    if world.sets[0].master().is_none() && only_doubtful_logs_are_left(&world.sets[0]) {
        return log_event("the set waits for the member that is down");
    }
    let mut end_before = None;
    world.poll_until_done(0, |world| {
        let set = &world.sets[0];
        let master = &set.hosts[set.master().unwrap()];
        let end_before = *end_before.get_or_insert(master.broker().log.end());
        let has_confirmed_more = master.confirmed_offset() > end_before;
        world.start_at_master(0, actors::SEND);
        (!has_confirmed_more).then(|| format!("sends do not resume without {victim}"))
    });
}

/// Whether a power cut has left no candidate sure of the end of its log. The candidates are the running members of the
/// in-sync set. If the member that is down was elected after the cut, it is alone in that set, and the candidates are
/// those of the other two members whose logs reach the last confirmed record.
fn only_doubtful_logs_are_left(set: &SimulatedSet) -> bool {
    let in_sync = set.committed().in_sync;
    let running = set.hosts.iter().filter(|host| host.is_up());
    let (in_sync_hosts, mut others): (Vec<_>, Vec<_>) =
        running.partition(|host| in_sync.contains(&(host.id as i64)));
    others.retain(|host| host.broker().log.end() >= set.audit.position());
    // A log that was doubtful at the election may have caught up since. But the name servers go by the in-sync set,
    // to which only the master can add it.
    others.retain(|host| !set.doubtful_when_last_chosen.contains(&host.id));
    let candidates = if in_sync_hosts.is_empty() {
        others
    } else {
        in_sync_hosts
    };
    !candidates.into_iter().any(Host::is_log_intact)
}

fn elected(set: &SimulatedSet) -> Option<usize> {
    let master = set.committed().master;
    master.map(|id| id as usize)
}

/// Kills the elected member, even if it has yet to become master.
fn kill_elected(set: &mut SimulatedSet) {
    if let Some(host) = elected(set).filter(|host| set.hosts[*host].is_up()) {
        set.log_event(format!("the elected {host} is killed"));
        set.hosts[host].kill();
    }
}

fn cut_power_of_one(set: &mut SimulatedSet) {
    if let Some(host) = set.pick_victim() {
        faults::cut_power_of(set, host);
    }
}

fn cut_power_of_all(set: &mut SimulatedSet) {
    (0..set.hosts.len()).for_each(|host| faults::cut_power_of(set, host));
}
