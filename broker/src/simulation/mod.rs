//! Whole brokers in one thread, with clients and operators that send them frames. Transport, handlers, services, journal, store,
//! role machine and replication are the real ones. Clocks, disks, the network, the agreement of the name servers, and the modules of
//! deployed filters are simulated.
//!
//! | module | what |
//! |---|---|
//! | `scenario` | what a seed chooses before it runs |
//! | `world`, `set`, `host` | the course of a run, one broker set, and one broker with its own clock, disk and runtime |
//! | `network`, `catalog_server`, `filter_server` | what brokers and clients reach |
//! | `actors`, `client` | the work, and the connections over which it is done |
//! | `faults`, `damage` | what goes wrong, and the files that a disk damages |
//! | `rollback` | another course, for an elected set whose disks go back in time |
//! | `sickness` | another course, with slow and hung disks and links that work one way |
//! | `model` | what is right, by what the actors did and were answered |
//! | `ageing` | the end of a run: expiry, wrong clocks, and losses in the archive |
//! | `cluster` | another course of a run, for two sets with one catalog |
//! | `lone_store` | another course, for a store that has nobody to repair its files |
//! | `audit`, `tables`, `floors`, `archive` | checks inside the brokers, which excuse nothing that the model demands |
//!
//! `MINIMQ_SEEDS=100..200` says which seeds are run, `MINIMQ_HISTORY` how many events a failure shows, and `MINIMQ_BROKER_LOG=1`
//! prints what the brokers log.

mod actors;
mod ageing;
mod archive;
mod audit;
mod catalog_server;
mod client;
mod cluster;
mod damage;
mod faults;
mod filter_server;
mod floors;
mod host;
mod lone_store;
mod model;
mod network;
mod rollback;
mod scenario;
mod set;
mod sickness;
mod tables;
mod world;

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::sync::{Arc, Once};

use crate::base::time::boot_time;

use world::World;

thread_local! {
    static HISTORY: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// Runtimes and connections catch the panics of their tasks, which must fail the run all the same.
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// The true time. The clocks of brokers may differ from it.
fn now_ms() -> i64 {
    boot_time().as_millis() as i64
}

fn note(event: impl std::fmt::Display) {
    let line = format!("{} ms: {event}", now_ms());
    tracing::info!("{line}");
    HISTORY.with_borrow_mut(|history| history.push(line));
}

/// What the tasks of all hosts use. They run in turn, so nobody waits for it.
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

fn watch_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.set(true);
            usual(panic);
        }));
    });
}

type Course = fn(World);

/// Runs one seed. Returns what has happened, or panics with the end of that.
fn run(seed: u64, course: Course) -> Vec<String> {
    watch_panics();
    // A thread of its own, since the simulated time and the random numbers are those of the thread.
    let thread = std::thread::spawn(move || {
        let shows_log = std::env::var_os("MINIMQ_BROKER_LOG").is_some();
        let log = tracing_subscriber::fmt().with_test_writer().without_time();
        let _logging = shows_log.then(|| tracing::subscriber::set_default(log.finish()));
        let outcome = std::panic::catch_unwind(|| course(World::new(seed)));
        (outcome, HISTORY.take())
    });
    let (outcome, history) = thread.join().unwrap();
    if outcome.is_err() {
        let shown = std::env::var("MINIMQ_HISTORY").map_or(40, |lines| lines.parse().unwrap());
        let last = history[history.len().saturating_sub(shown)..].join("\n");
        panic!(
            "seed {seed} fails. Repeat it with MINIMQ_SEEDS={seed}..{}. Its scenario and last events:\n{}\n{last}",
            seed + 1,
            history[0]
        );
    }
    history
}

fn seeds() -> Range<u64> {
    let seeds = std::env::var("MINIMQ_SEEDS").unwrap_or_else(|_| "0..2".to_owned());
    let (first, end) = seeds.split_once("..").expect("MINIMQ_SEEDS is FIRST..END");
    first.parse().unwrap()..end.parse().unwrap()
}

fn run_seeds(course: Course) {
    let failed: Vec<u64> = seeds()
        .filter(|seed| std::panic::catch_unwind(|| run(*seed, course)).is_err())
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
fn whole_stores_without_a_copy_lose_no_message_in_silence() {
    run_seeds(lone_store::run);
}

#[test]
fn whole_clusters_obey_their_catalog_under_any_changes_and_faults() {
    run_seeds(cluster::run);
}

#[test]
#[ignore = "a soak; .ci/run runs it"]
fn seeds_with_rare_crossings_pass() {
    let of_brokers = [
        1056,
        1396,
        1537,
        1619,
        3382,
        3477,
        3557,
        4361,
        5172,
        5761,
        8016,
        8786,
        8930,
        1_798_708_111_152,
    ]
    .map(|seed| (seed, World::run as Course));
    let of_clusters = [66, 710, 988, 5_000_148].map(|seed| (seed, cluster::run as Course));
    let of_stores = [134, 270, 1203].map(|seed| (seed, lone_store::run as Course));
    let of_sets = [192, 752, 761, 867, 985, 1092, 1093, 1642, 1818]
        .map(|seed| (seed, World::run_with_damage as Course));
    let of_sick_sets = [212, 1538, 1974].map(|seed| (seed, sickness::run as Course));
    let of_rollbacks = [612, 868, 1052, 1638].map(|seed| (seed, rollback::run as Course));
    for (seed, course) in [
        &of_brokers[..],
        &of_clusters,
        &of_stores,
        &of_sets,
        &of_sick_sets,
        &of_rollbacks,
    ]
    .concat()
    {
        run(seed, course);
    }
}

#[test]
#[ignore = "a soak; .ci/run runs it"]
fn a_seed_repeats_exactly() {
    let courses = [World::run as Course, cluster::run];
    for (seed, course) in seeds()
        .take(6)
        .flat_map(|seed| courses.map(|course| (seed, course)))
    {
        let history = run(seed, course);
        assert!(history.len() > 100);
        let again = run(seed, course);
        let difference = history
            .iter()
            .zip(&again)
            .find(|(first, second)| first != second);
        assert_eq!(difference, None, "seed {seed}");
        assert_eq!(history.len(), again.len());
    }
}
