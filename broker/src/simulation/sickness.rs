//! Gray failures: machines that keep running, but with slow or hung disks, or with links that work in one direction
//! only.

mod episodes;

use std::time::Duration;

use minimq_store::Store;
use minimq_store::sync_monitor::RunningSync;

use super::faults::Fault;
use super::network::BROKERS;
use super::now_ms;
use super::set::SimulatedSet;
use super::world::World;
use crate::base::boot_time;

pub(super) const FAULTS: [Fault; 6] = [
    slow_down_one_disk,
    slow_down_one_disk_on_and_off,
    slow_down_all_disks,
    hang_one_disk,
    block_ports,
    drop_one_direction,
];
/// The default of `syncFlushTimeout`.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Which syncs of a faulty disk are slow.
#[derive(Clone, Copy, Debug, Default)]
enum Pattern {
    #[default]
    All,
    /// All except every nth sync.
    AllButEvery(u32),
    /// The syncs that start at least this many ms after the end of the last slow one.
    AfterPause(i64),
}

/// Simulates the fsync latency of one host's commit log. The simulated disk completes instantly, so the flush is held
/// back until the delay has passed.
#[derive(Default)]
pub(super) struct SyncLatency {
    delay: Duration,
    pattern: Pattern,
    /// The simulation time at which the disk becomes fast again.
    until_ms: i64,
    running: Option<RunningSync>,
    finished_count: u32,
    last_slow_end_ms: i64,
}

impl SyncLatency {
    fn slow_down(&mut self, delay: Duration, for_ms: i64) {
        self.slow_down_some(Pattern::All, delay, for_ms);
    }

    fn slow_down_some(&mut self, pattern: Pattern, delay: Duration, for_ms: i64) {
        (self.pattern, self.delay, self.until_ms) = (pattern, delay, now_ms() + for_ms);
    }

    pub(super) fn current_delay(&self) -> Duration {
        let is_affected = match self.pattern {
            Pattern::All => true,
            Pattern::AllButEvery(count) => !self.finished_count.is_multiple_of(count),
            Pattern::AfterPause(ms) => now_ms() >= self.last_slow_end_ms + ms,
        };
        match self.is_slow() && is_affected {
            true => self.delay,
            false => Duration::ZERO,
        }
    }

    pub(super) fn heal(&mut self) {
        self.until_ms = 0;
    }

    pub(super) fn is_slow(&self) -> bool {
        now_ms() < self.until_ms
    }

    /// Discards the sync in progress when the broker process ends.
    pub(super) fn abort(&mut self) {
        self.running = None;
    }

    /// Starts and finishes syncs. Returns whether the store may flush now.
    pub(super) fn advance(&mut self, store: &Store) -> bool {
        // The broker judges its disk's health by this monitor, so the simulated syncs are reported to it.
        let (monitor, now) = (store.sync_monitor(), boot_time());
        if self.running.is_none() && store.log().flushed_offset() < store.log().max_offset() {
            let synced_bytes = 0;
            self.running = Some(monitor.start(now, synced_bytes));
        }
        let delay = self.current_delay();
        if let Some(sync) = self.running.take_if(|sync| now - sync.start >= delay) {
            let time = now - sync.start;
            monitor.finish(sync, time);
            self.finished_count += 1;
            if !delay.is_zero() {
                self.last_slow_end_ms = now_ms();
            }
        }
        // A simulated store has no background thread to enforce the flush timeout.
        if monitor.stall(now) >= FLUSH_TIMEOUT {
            store.time_out_flush_waiters();
        }
        self.running.is_none()
    }
}

pub(super) fn run(mut world: World) {
    world.run_elected_set(&FAULTS);
}

fn slow_down_one_disk(set: &mut SimulatedSet) {
    let Some(host) = set.pick_victim() else {
        return;
    };
    let (delay_ms, for_ms) = (set.rng.u64(50..600), set.rng.i64(3_000..15_000));
    set.log_event(format!(
        "the syncs of {host} take {delay_ms} ms for {for_ms} ms"
    ));
    let delay = Duration::from_millis(delay_ms);
    set.hosts[host].syncs.slow_down(delay, for_ms);
}

fn slow_down_one_disk_on_and_off(set: &mut SimulatedSet) {
    let Some(host) = set.pick_victim() else {
        return;
    };
    let (pattern, delay_ms) = match set.rng.bool() {
        true => (
            Pattern::AllButEvery(set.rng.u32(2..20)),
            set.rng.u64(50..600),
        ),
        false => (
            Pattern::AfterPause(set.rng.i64(200..4_000)),
            set.rng.u64(500..4_000),
        ),
    };
    set.log_event(format!(
        "the syncs of {host} take {delay_ms} ms: {pattern:?}"
    ));
    let (delay, for_ms) = (Duration::from_millis(delay_ms), set.rng.i64(5_000..40_000));
    set.hosts[host].syncs.slow_down_some(pattern, delay, for_ms);
}

fn slow_down_all_disks(set: &mut SimulatedSet) {
    let (delay_ms, for_ms) = (set.rng.u64(50..4_000), set.rng.i64(1_000..5_000));
    set.log_event(format!("all syncs take {delay_ms} ms for {for_ms} ms"));
    for host in &mut set.hosts {
        host.syncs
            .slow_down(Duration::from_millis(delay_ms), for_ms);
    }
}

fn hang_one_disk(set: &mut SimulatedSet) {
    let Some(host) = set.pick_victim() else {
        return;
    };
    let for_ms = set.rng.i64(2_000..10_000);
    set.log_event(format!("the disk of {host} hangs for {for_ms} ms"));
    set.hosts[host].syncs.slow_down(Duration::MAX, for_ms);
}

/// Blocks connections from other brokers to one broker, like a firewall. Its outgoing connections still work.
fn block_ports(set: &mut SimulatedSet) {
    let Some(host) = set.pick_victim() else {
        return;
    };
    set.log_event(format!("no member reaches {host}"));
    block_ports_of(set, host);
    set.heals_after_ms = now_ms() + set.rng.i64(2_000..12_000);
}

fn block_ports_of(set: &SimulatedSet, host: usize) {
    let node = set.hosts[host].node();
    for other in BROKERS.filter(|other| *other != node) {
        set.network.get().block(other, node);
    }
}

fn drop_one_direction(set: &mut SimulatedSet) {
    let Some(from) = set.pick_victim() else {
        return;
    };
    let to = (from + set.rng.usize(1..set.hosts.len())) % set.hosts.len();
    set.log_event(format!("nothing gets from {from} to {to}"));
    let (from, to) = (set.hosts[from].node(), set.hosts[to].node());
    set.network.get().mute(from, to);
}
