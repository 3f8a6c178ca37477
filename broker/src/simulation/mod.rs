//! Deterministic simulation tests: complete brokers and name servers run in one thread, under a random workload and
//! random faults that a seed determines. Transport, handlers, services, metadata, store, role changes, replication and
//! Raft are the real code. Clocks, disks, the network and filter modules are simulated.
//!
//! `world` has the main loop. An actor and its steps return `None` to give up, for example after a refusal or a lost
//! connection. That is no test failure.
//!
//! `ageing` is the last phase of the main test. These modules are tests of their own:
//!
//! | module | what it tests |
//! |---|---|
//! | `rollback` | disks that are restored from snapshots |
//! | `outdated_slaves` | slaves that are behind their master, in scripted runs |
//! | `sickness` | slow or hung disks, and one-way links |
//! | `overlap` | faults that overlap, after which the set has to work with two members |
//! | `cluster` | two broker sets with a catalog |
//! | `second_site` | a fence, and a promoted store beside old ones |
//! | `lone_store` | damage in a store without replicas |
//!
//! `MINIMQ_SEEDS=100..200` says which seeds are run, `MINIMQ_HISTORY` how many events a failure shows, and
//! `MINIMQ_BROKER_LOG=1` prints what the servers log.

mod actors;
mod ageing;
mod archive;
mod audit;
mod client;
mod cluster;
mod damage;
mod dead_letters;
mod faults;
mod filter_server;
mod host;
mod journal_records;
mod lone_store;
mod low_watermarks;
mod model;
mod name_servers;
mod network;
mod outdated_slaves;
mod overlap;
mod rollback;
mod scenario;
mod second_site;
mod set;
mod sickness;
mod tables;
mod world;

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::sync::{Arc, Once};

use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;

use crate::base::time::boot_time;

use world::World;

thread_local! {
    static HISTORY: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// Set by the panic hook. Runtimes and connections catch the panics of their tasks, so the run needs this flag to
    /// notice them.
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// The true simulation time. The brokers' clocks may differ from it.
fn now_ms() -> i64 {
    boot_time().as_millis() as i64
}

/// Adds an event to the history that is printed when a run fails.
fn log_event(event: impl std::fmt::Display) {
    let line = format!("{} ms: {event}", now_ms());
    tracing::info!("{line}");
    HISTORY.with_borrow_mut(|history| history.push(line));
}

/// State shared by the tasks of all hosts. They run on one thread, so the mutex is never contended.
struct Shared<T>(Arc<std::sync::Mutex<T>>);

impl<T> Shared<T> {
    fn new(content: T) -> Self {
        Self(Arc::new(std::sync::Mutex::new(content)))
    }

    fn get(&self) -> std::sync::MutexGuard<'_, T> {
        self.0
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

fn install_panic_hook() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.set(true);
            previous_hook(panic);
        }));
    });
}

type SimulationTest = fn(World);

/// Runs a test with one seed, and returns its event history. If the test fails, panics with the last events.
fn run(seed: u64, test: SimulationTest) -> Vec<String> {
    install_panic_hook();
    // Use a new thread, because the simulated time and the random generator are thread-local.
    let thread = std::thread::spawn(move || {
        let shows_log = std::env::var_os("MINIMQ_BROKER_LOG").is_some();
        let log = tracing_subscriber::fmt().with_test_writer().without_time();
        let without_openraft = Targets::new()
            .with_default(Level::INFO)
            .with_target("openraft", LevelFilter::OFF);
        let _logging = shows_log
            .then(|| tracing::subscriber::set_default(log.finish().with(without_openraft)));
        let outcome = std::panic::catch_unwind(|| test(World::new(seed)));
        (outcome, HISTORY.take())
    });
    let (outcome, history) = thread.join().unwrap();
    if outcome.is_err() {
        let shown_count =
            std::env::var("MINIMQ_HISTORY").map_or(40, |lines| lines.parse().unwrap());
        let last = history[history.len().saturating_sub(shown_count)..].join("\n");
        panic!(
            "seed {seed} fails. Repeat it with MINIMQ_SEEDS={seed}..{}. Its scenario and last events:\n{}\n{last}",
            seed + 1,
            history[0]
        );
    }
    history
}

fn seeds() -> Range<u64> {
    minimq_testkit::seeds(0..1)
}

fn run_seeds(test: SimulationTest) {
    let failed: Vec<u64> = seeds()
        .filter(|seed| std::panic::catch_unwind(|| run(*seed, test)).is_err())
        .collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

#[test]
fn whole_brokers_lose_nothing_under_any_work_and_faults() {
    run_seeds(World::run);
}

#[test]
fn whole_sets_repair_the_messages_that_their_disks_damage() {
    run_seeds(World::run_with_damage);
}

#[test]
fn whole_sets_keep_what_is_confirmed_when_a_disk_is_rolled_back() {
    run_seeds(rollback::run);
}

#[test]
fn whole_sets_lose_nothing_when_their_machines_are_sick() {
    run_seeds(sickness::run);
}

#[test]
fn whole_sets_lose_nothing_and_go_on_with_two_members_when_faults_overlap() {
    run_seeds(overlap::run);
}

#[test]
fn whole_stores_without_a_copy_lose_no_message_in_silence() {
    run_seeds(lone_store::run);
}

#[test]
fn whole_clusters_obey_their_catalog_under_any_changes_and_faults() {
    run_seeds(cluster::run);
}

#[test]
fn whole_sets_store_nothing_behind_a_fence() {
    run_seeds(second_site::run_fence);
}

#[test]
fn whole_sets_keep_a_promoted_store_beside_old_ones() {
    run_seeds(second_site::run_promoted_store);
}

/// Regression seeds that produce rare interleavings.
#[test]
#[ignore = "a soak; .ci/run runs it"]
fn seeds_with_rare_crossings_pass() {
    for seed in [134, 270, 1203, 844_602_405_251] {
        run(seed, lone_store::run);
    }
    run(155_486_748_617, overlap::run);
    for seed in [732_749_851_910, 999_738_861_878] {
        run(seed, World::run);
    }
}

#[test]
#[ignore = "a soak; .ci/run runs it"]
fn a_seed_repeats_exactly() {
    let tests = [World::run as SimulationTest, cluster::run, overlap::run];
    for (seed, test) in seeds()
        .take(4)
        .flat_map(|seed| tests.map(|test| (seed, test)))
    {
        let history = run(seed, test);
        assert!(history.len() > 100);
        let again = run(seed, test);
        let difference = history
            .iter()
            .zip(&again)
            .find(|(first, second)| first != second);
        assert_eq!(difference, None, "seed {seed}");
        assert_eq!(history.len(), again.len());
    }
}
