//! Three whole brokers that elect their master, in one thread. Services, journal, store, role machine and replication are the real
//! ones. Clocks, disks, the network, the agreement of the name servers, and the modules of deployed filters are simulated.
//! Sockets, registration and the tasks that expire clients do not run.
//!
//! | module | what |
//! |---|---|
//! | `host` | one broker with its own clock, disk and runtime |
//! | `network` | what a broker reaches of the others and of the name servers |
//! | `producers`, `consumers`, `operators` | the work |
//! | `floors` | purges, and their invariants |
//! | `faults` | what goes wrong |
//! | `archive` | outages of the archive, and its invariants |
//! | `model` | what clients were told, and the invariants |
//! | `audit` | reads the confirmed log, and compares the members |
//!
//! A seed chooses the kinds of work and faults, and their order. `MINIMQ_SEEDS=100..200` says which seeds are run,
//! `MINIMQ_HISTORY` how many events a failure shows, and `MINIMQ_BROKER_LOG=1` prints what the brokers log.

mod archive;
mod audit;
mod consumers;
mod faults;
mod floors;
mod host;
mod model;
mod network;
mod operators;
mod producers;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::BoxFuture;

use crate::base::time::{SIMULATED, boot_time};
use crate::services::Broker;

use audit::Audit;
use faults::Fault;
use host::Host;
use model::Model;
use network::Network;

/// Simulated time passes in these steps.
const TICK: Duration = Duration::from_millis(25);
/// Steps with work and faults.
const BUSY_TICKS: u32 = 1_000;
/// After so many more steps without faults, all must be consumed.
const MOST_QUIET_TICKS: u32 = 6_000;
const MEMBERS: usize = 3;

/// The future of one request, or of a few that belong together.
type Request = BoxFuture<'static, ()>;
/// A kind of work: the request of a client to a broker.
type Work = fn(Client) -> Request;

/// What a request needs.
struct Client {
    broker: Arc<Broker>,
    model: Shared<Model>,
    rng: Rng,
}

/// What the tasks of all hosts use. They run in turn, so nobody waits for it.
struct Shared<T>(Arc<std::sync::Mutex<T>>);

impl<T> Shared<T> {
    fn new(content: T) -> Self {
        Self(Arc::new(std::sync::Mutex::new(content)))
    }

    fn get(&self) -> std::sync::MutexGuard<'_, T> {
        // The history is printed after a panic.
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

struct World {
    rng: Rng,
    hosts: Vec<Host>,
    network: Shared<Network>,
    model: Shared<Model>,
    audit: Audit,
    ticks: u32,
}

impl World {
    fn new(seed: u64, model: Shared<Model>) -> Self {
        fastrand::seed(seed);
        SIMULATED.set(Some(Duration::from_secs(100)));
        model.get().archive.is_used = seed % 2 == 1;
        let network = Shared::new(Network::default());
        let mut hosts: Vec<Host> = (0..MEMBERS)
            .map(|id| Host::new(id, network.clone(), model.clone()))
            .collect();
        hosts.iter_mut().for_each(Host::start);
        Self {
            rng: Rng::with_seed(seed),
            hosts,
            network,
            model,
            audit: Audit::default(),
            ticks: 0,
        }
    }

    fn tick(&mut self) {
        self.ticks += 1;
        SIMULATED.set(Some(boot_time() + TICK));
        self.model.get().ticks = self.ticks;
        self.network.get().elect(&mut self.rng);
        for host in &mut self.hosts {
            host.tick(self.rng.u8(..40) == 0);
        }
        let masters = self.hosts.iter().filter(|host| host.takes_messages());
        assert!(masters.count() <= 1, "two masters take messages");
        if let Some(master) = self.master() {
            let master = self.hosts[master].broker().clone();
            self.audit.read_log(&master, &mut self.model.get());
            self.model.get().archive.read_log(&master);
        }
        if self.ticks.is_multiple_of(20) {
            self.audit.compare_tables(&self.hosts);
        }
    }

    fn master(&self) -> Option<usize> {
        self.hosts.iter().position(Host::takes_messages)
    }

    fn request(&mut self, host: usize, work: Work) {
        let rng = self.rng.fork();
        self.hosts[host].spawn(|broker| {
            work(Client {
                broker,
                model: self.model.clone(),
                rng,
            })
        });
    }

    /// Runs until the requests that this starts are done, or for a while.
    fn request_and_wait(&mut self, work: Work) {
        while self.master().is_none() {
            assert!(
                self.ticks < BUSY_TICKS + MOST_QUIET_TICKS,
                "no master is elected"
            );
            faults::elect_if_none_is_in_sync(self);
            self.tick();
        }
        self.request(self.master().unwrap(), work);
        (0..8).for_each(|_| self.tick());
    }

    fn run(&mut self) {
        while !self.model.get().is_set_up {
            self.request_and_wait(operators::set_up);
        }
        let kinds = [producers::WORK, consumers::WORK, operators::WORK].concat();
        let mut work: Vec<Work> = vec![producers::send];
        for (kind, weight) in kinds {
            if self.rng.u8(..3) > 0 {
                work.extend(std::iter::repeat_n(kind, weight));
            }
        }
        let faults: Vec<Fault> = faults::ALL
            .iter()
            .copied()
            .filter(|_| self.rng.bool())
            .collect();
        for _ in 0..BUSY_TICKS {
            if self.rng.u8(..3) > 0 {
                // Clients with an old route ask a slave, or a master that was replaced.
                let any = self.rng.usize(..MEMBERS);
                let host = self
                    .master()
                    .filter(|_| self.rng.u8(..8) > 0)
                    .unwrap_or(any);
                let kind = work[self.rng.usize(..work.len())];
                self.request(host, kind);
            }
            if self.rng.u8(..40) == 0
                && let Some(fault) = self.rng.choice(&faults)
            {
                fault(self);
            }
            faults::mend_by_chance(self);
            archive::disturb_by_chance(self);
            self.tick();
        }
        self.finish();
        archive::finish(self);
    }

    /// Ends all faults, and consumes until each group has had every message.
    fn finish(&mut self) {
        faults::mend_all(self);
        if self.rng.u8(..4) == 0 {
            faults::fill_disk_until_cleaned(self);
        }
        let last = self.ticks + MOST_QUIET_TICKS;
        loop {
            self.request_and_wait(consumers::drain);
            self.request_and_wait(producers::answer_checks);
            let Some(missing) = self.model.get().missing() else {
                return;
            };
            assert!(self.ticks < last, "{missing}");
        }
    }
}

/// Runs one seed. Returns what has happened, or panics with the end of that.
fn run(seed: u64) -> Vec<String> {
    let model = Shared::new(Model::default());
    let own = model.clone();
    // A thread of its own, since the simulated time and the random numbers are those of the thread.
    let outcome = std::thread::spawn(move || {
        let shows_log = std::env::var_os("MINIMQ_BROKER_LOG").is_some();
        let log = tracing_subscriber::fmt().with_test_writer().without_time();
        let _logging = shows_log.then(|| tracing::subscriber::set_default(log.finish()));
        World::new(seed, own).run();
    })
    .join();
    let history = std::mem::take(&mut model.get().history);
    if outcome.is_err() {
        let shown = std::env::var("MINIMQ_HISTORY").map_or(40, |lines| lines.parse().unwrap());
        let last = history[history.len().saturating_sub(shown)..].join("\n");
        panic!(
            "seed {seed} fails. Repeat it with MINIMQ_SEEDS={seed}..{}. Its last events:\n{last}",
            seed + 1
        );
    }
    history
}

#[test]
fn whole_brokers_lose_nothing_under_any_work_and_faults() {
    let seeds = std::env::var("MINIMQ_SEEDS").unwrap_or_else(|_| "0..2".to_owned());
    let (first, end) = seeds.split_once("..").expect("MINIMQ_SEEDS is FIRST..END");
    let seeds: Range<u64> = first.parse().unwrap()..end.parse().unwrap();
    let failed: Vec<u64> = seeds
        .filter(|seed| std::panic::catch_unwind(|| run(*seed)).is_err())
        .collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

#[test]
#[ignore = "a soak; .ci/run runs it"]
fn a_seed_repeats_exactly() {
    for seed in 0..2 {
        let history = run(seed);
        assert!(history.len() > 100);
        let again = run(seed);
        let difference = history
            .iter()
            .zip(&again)
            .find(|(first, second)| first != second);
        assert_eq!(difference, None, "seed {seed}");
        assert_eq!(history.len(), again.len());
    }
}
