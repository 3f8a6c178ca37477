//! Limits how many tests run servers at once.
//!
//! Servers have timeouts, and use CPU time even when idle. So too many at once make each other miss their heartbeats,
//! and make the whole run longer. But many tests mostly wait, so a fixed small limit would leave the cores idle.
//!
//! A test has one turn, however many clusters it starts, and keeps it until its thread ends. So a test that has servers
//! never waits for another.

use std::cell::OnceCell;
use std::num::NonZero;
use std::sync::{Condvar, Mutex};
use std::time::Duration;

/// One test more than there are cores may always run. Further ones start only while the machine has idle time, up to
/// this weight for each core.
const MAX_WEIGHT_PER_CORE: usize = 4;
/// How long idle time is measured. Linux counts it in steps of 10 ms.
const SAMPLE_TIME: Duration = Duration::from_millis(150);
/// One more test starts if the cores together were idle for this long during a sample.
const MIN_IDLE_TIME: Duration = Duration::from_millis(50);

struct Running {
    count: usize,
    weight: usize,
}

static RUNNING: Mutex<Running> = Mutex::new(Running {
    count: 0,
    weight: 0,
});
static TURN_ENDED: Condvar = Condvar::new();
/// Held by the test whose turn is next, so that one idle moment admits only one test.
static NEXT: Mutex<()> = Mutex::new(());

struct Turn {
    weight: usize,
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut running = RUNNING.lock().unwrap();
        running.count -= 1;
        running.weight -= self.weight;
        TURN_ENDED.notify_one();
    }
}

/// Blocks until the calling test may start servers. [`Program`](crate::Program) and the servers of
/// `minimq_test_servers` call this themselves.
pub fn take() {
    take_weighing(1);
}

/// As [`take`], for a cluster that replaces a server after a short silence. Half as many of those run at once.
pub fn take_double() {
    take_weighing(2);
}

fn take_weighing(weight: usize) {
    thread_local!(static TURN: OnceCell<Turn> = const { OnceCell::new() });
    // The thread of a test has its path as its name. Any other thread works for a test that may have a turn already.
    let thread = std::thread::current();
    if thread.name().is_some_and(|name| name.contains("::")) {
        TURN.with(|turn| _ = turn.get_or_init(|| wait_for_turn(weight)));
    }
}

fn wait_for_turn(weight: usize) -> Turn {
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    let _next = NEXT.lock().unwrap();
    let mut running = RUNNING.lock().unwrap();
    let idle_time = || idle_time().unwrap_or_default();
    while running.count > cores {
        let idle_before = idle_time();
        running = TURN_ENDED.wait_timeout(running, SAMPLE_TIME).unwrap().0;
        if running.weight + weight <= MAX_WEIGHT_PER_CORE * cores
            && idle_time() >= idle_before + MIN_IDLE_TIME
        {
            break;
        }
    }
    running.count += 1;
    running.weight += weight;
    Turn { weight }
}

/// For how long the cores together have been idle, have waited for a disk, or have run programs of low priority. `None`
/// except on Linux.
fn idle_time() -> Option<Duration> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    // The first line has the word `cpu`, and times in hundredths of a second.
    let fields = stat
        .split_whitespace()
        .skip(1)
        .map_while(|field| field.parse().ok());
    let [_user, nice, _system, idle, iowait, ..] = Vec::<u64>::from_iter(fields)[..] else {
        return None;
    };
    Some(Duration::from_millis((nice + idle + iowait) * 10))
}
