//! The main loop. A run applies a random workload with faults, heals the faults, and waits until each consumer group
//! has all its messages. Sets and hosts are passed by index.

use std::time::Duration;

use fastrand::Rng;
use futures_util::FutureExt;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::base::time::{SIMULATED, boot_time};

use super::actors::{self, Actor};
use super::client::Client;
use super::faults::Fault;
use super::host::paused_runtime;
use super::name_servers::NameServerGroup;
use super::network::{self, Network};
use super::scenario::{Access, Scenario, Topology};
use super::set::SimulatedSet;
use super::{HAS_PANICKED, Shared, ageing, archive, faults, log_event, now_ms};

/// The tick length during fault injection. Whatever a connection sends within one tick arrives in one read.
pub(super) const BUSY_TICK: Duration = Duration::from_millis(50);
const BUSY_TICK_COUNT: u32 = 320;
/// The tick length before and after fault injection, when brokers mostly wait for an election or for delayed messages.
pub(super) const QUIET_TICK: Duration = Duration::from_millis(200);
/// The timeout for any wait while no faults are injected.
pub(super) const MAX_QUIET_MS: i64 = 150_000;

pub(super) struct World {
    pub(super) rng: Rng,
    /// Runs the actors, which outlive the brokers that they call.
    pub(super) runtime: Runtime,
    connection_pool: minimq_remoting::Client,
    pub(super) network: Shared<Network>,
    pub(super) name_servers: NameServerGroup,
    pub(super) sets: Vec<SimulatedSet>,
    pub(super) tick_length: Duration,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        fastrand::seed(seed);
        // Switch this thread to the simulated monotonic clock, which `boot_time` and `now_ms` read.
        SIMULATED.set(Some(Duration::from_secs(100)));
        let network = Shared::new(Network::default());
        let runtime = paused_runtime();
        let handle = runtime.handle().clone();
        let _entered = handle.enter();
        Self {
            name_servers: NameServerGroup::new(&network),
            connection_pool: network::actors_client(&network),
            rng: Rng::with_seed(seed).fork(),
            runtime,
            network,
            sets: Vec::new(),
            tick_length: QUIET_TICK,
        }
    }

    pub(super) fn run(mut self) {
        let scenarios = Scenario::choose_all(&mut self.rng);
        self.run_workload_with_faults(scenarios, &[]);
        let with_archive = self.sets.iter().position(|set| set.scenario.uses_archive);
        let set = with_archive.unwrap_or(0);
        ageing::run(&mut self, set);
        self.retry_at_master(set, actors::log_in_all);
        self.sets[set].check_snapshot();
    }

    /// Runs one set with an elected master under frequent damage to files, and checks that all records are repaired.
    pub(super) fn run_with_damage(mut self) {
        // Faults are drawn from a list, so repeating one makes it more frequent.
        self.run_elected_set(&[faults::damage_file as Fault; 6]);
        self.poll_until_done(0, |world| {
            let mut hosts = world.sets[0].hosts.iter();
            let record = hosts.find_map(|host| host.records_at_risk.first())?;
            Some(format!("{record:?} is never repaired"))
        });
    }

    pub(super) fn run_elected_set(&mut self, extra_faults: &[Fault]) {
        let scenarios = std::iter::repeat_with(|| Scenario::choose_all(&mut self.rng))
            .find(|all| matches!(all[..], [only] if only.topology == Topology::Elected));
        self.run_workload_with_faults(scenarios.unwrap(), extra_faults);
    }

    fn run_workload_with_faults(&mut self, scenarios: Vec<Scenario>, extra_faults: &[Fault]) {
        self.start_cluster(&scenarios);
        // Wait until the last set has a master (`poll_until_done` does that before calling the closure). Otherwise its
        // first election would take up most of the workload phase.
        self.poll_until_done(self.sets.len() - 1, |_| None);
        self.finish_set_up(0);
        self.tick_length = BUSY_TICK;
        let actors = actors::choose(&mut self.rng);
        let mut faults = Vec::from_iter(faults::ALL.into_iter().filter(|_| self.rng.bool()));
        faults.extend(extra_faults);
        if self
            .sets
            .iter()
            .any(|set| set.scenario.topology == Topology::Elected)
        {
            faults.extend(faults::ELECTION_FAULTS);
        }
        // A second set gets work only from this tick on, like a set that is added to a running cluster.
        let second_set_start_tick = self.rng.u32(..BUSY_TICK_COUNT / 2);
        for tick in 0..BUSY_TICK_COUNT {
            let set = if tick < second_set_start_tick {
                0
            } else {
                self.rng.usize(..self.sets.len())
            };
            self.start_some_work(set, &actors);
            for set in &mut self.sets {
                faults::inject_random_fault(set, &faults);
            }
            self.tick();
        }
        self.sets.iter_mut().for_each(faults::heal_all);
        self.tick_length = QUIET_TICK;
        // Finish the second set first. A consumer group may then start reading at the second set before that set has
        // learned that the group already reads the topic at the first set.
        for set in (0..self.sets.len()).rev() {
            self.run_final_checks(set);
        }
    }

    /// Returns when the name servers have a leader.
    pub(super) fn start_name_servers(&mut self, scenarios: &[Scenario]) {
        log_event(format_args!("{scenarios:?}"));
        self.network.get().has_whole_nodes =
            matches!(scenarios, [only] if only.topology == Topology::Elected);
        self.name_servers.start_all();
        let deadline_ms = now_ms() + MAX_QUIET_MS;
        while !self.network.get().all_name_servers_vote() {
            assert!(now_ms() < deadline_ms, "the name servers never agree");
            self.tick();
        }
    }

    pub(super) fn start_cluster(&mut self, scenarios: &[Scenario]) {
        self.start_name_servers(scenarios);
        if scenarios.iter().any(|scenario| scenario.has_catalog) {
            let publishing = self
                .runtime
                .spawn(self.name_servers.publish_empty_catalog());
            self.tick_until_finished(publishing).unwrap();
        }
        scenarios
            .iter()
            .for_each(|scenario| self.add_set(*scenario));
    }

    pub(super) fn add_set(&mut self, scenario: Scenario) {
        self.sets.push(SimulatedSet::start(
            scenario,
            &self.network,
            &self.name_servers,
            self.rng.fork(),
        ));
    }

    pub(super) fn finish_set_up(&mut self, set: usize) {
        self.poll_until_done(set, |world| {
            world.start_at_master(set, actors::SET_UP);
            let is_set_up = world.sets[set].model.get().is_set_up;
            (!is_set_up).then(|| "the set cannot be set up".to_owned())
        });
    }

    pub(super) fn start_some_work(&mut self, set: usize, actors: &[Actor]) {
        if !self.sets[set].model.get().is_set_up {
            return self.start_at_master(set, actors::SET_UP);
        }
        let actor_count = self.rng.choice([0, 0, 1, 1, 1, 3]).unwrap();
        for _ in 0..actor_count {
            let host = self.routed_host(set);
            let actor = *self.rng.choice(actors).unwrap();
            self.start(set, host, actor);
        }
    }

    /// Picks the host for a request: usually the master, but sometimes any host, as a client with a stale route would.
    pub(super) fn routed_host(&mut self, set: usize) -> usize {
        let random_host = self.rng.usize(..self.sets[set].hosts.len());
        let master = self.sets[set].master().filter(|_| self.rng.u8(..8) > 0);
        master.unwrap_or(random_host)
    }

    pub(super) fn connect(
        &mut self,
        set: usize,
        host: usize,
    ) -> impl Future<Output = Option<Client>> + use<> {
        Client::connect(
            self.connection_pool.clone(),
            self.sets[set].model.clone(),
            self.rng.fork(),
            host,
        )
    }

    pub(super) fn start_at_master(&mut self, set: usize, actor: Actor) {
        if let Some(master) = self.sets[set].master() {
            self.start(set, master, actor);
        }
    }

    fn start(&mut self, set: usize, host: usize, actor: Actor) {
        let client = self.connect(set, host);
        self.runtime
            .spawn(async move { actor(client.await?).await });
    }

    #[track_caller]
    pub(super) fn retry_at_master<T, F>(&mut self, set: usize, work: impl Fn(Client) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = Option<T>> + Send + 'static,
    {
        let caller = std::panic::Location::caller();
        let mut result = None;
        self.poll_until_done(set, |world| {
            result = world.attempt(set, &work);
            result
                .is_none()
                .then(|| format!("the work at {caller} never succeeds"))
        });
        result.unwrap()
    }

    /// Runs `work` once at the master, ticking until it ends. Returns `None` if there is no master or the work fails.
    fn attempt<T, F>(&mut self, set: usize, work: impl Fn(Client) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = Option<T>> + Send + 'static,
    {
        let master = self.sets[set].master()?;
        let client = self.connect(set, master);
        let task = self
            .runtime
            .block_on(async { Some(tokio::spawn(work(client.await?))) })?;
        self.tick_until_finished(task)?
    }

    /// Ticks until a task of an actor ends. Returns `None` if the task has panicked.
    pub(super) fn tick_until_finished<T>(&mut self, task: JoinHandle<T>) -> Option<T> {
        while !task.is_finished() {
            self.tick();
        }
        task.now_or_never()?.ok()
    }

    pub(super) fn tick(&mut self) {
        let tick = self.tick_length;
        self.runtime
            .block_on(async { tokio::time::sleep(tick).await });
        SIMULATED.set(Some(boot_time() + tick));
        self.name_servers.tick(tick);
        self.sets.iter_mut().for_each(|set| set.tick(tick));
        if HAS_PANICKED.get() {
            std::panic::resume_unwind(Box::new("a task has panicked"));
        }
    }

    /// Calls `attempt` every few ticks while the set has a master, until it returns `None`. `Some` describes what is
    /// still missing, and becomes the panic message on timeout.
    pub(super) fn poll_until_done(
        &mut self,
        set: usize,
        mut attempt: impl FnMut(&mut Self) -> Option<String>,
    ) {
        let deadline_ms = now_ms() + MAX_QUIET_MS;
        loop {
            let missing = if self.sets[set].master().is_some() {
                faults::replace_slaves_that_lost_their_epochs(&mut self.sets[set]);
                attempt(self)
            } else {
                faults::elect_if_none_is_in_sync(&mut self.sets[set]);
                Some("there is no master".to_owned())
            };
            let Some(missing) = missing else { return };
            assert!(
                now_ms() < deadline_ms,
                "{}: {missing}",
                self.sets[set].scenario.name
            );
            (0..5).for_each(|_| self.tick());
        }
    }

    /// Runs a set's final checks: every message that the model expects must be delivered, and the set's users, archive
    /// and metadata snapshot must be correct.
    pub(super) fn run_final_checks(&mut self, set: usize) {
        self.finish_set_up(set);
        if self.rng.u8(..4) == 0 {
            faults::fill_disk_until_cleaned(self, set);
        }
        self.poll_until_done(set, |world| {
            for actor in actors::FINAL_ACTORS {
                world.start_at_master(set, *actor);
            }
            let Some(master) = world.sets[set].master() else {
                return Some("there is no master".to_owned());
            };
            let master = world.sets[set].hosts[master].broker();
            let SimulatedSet { model, audit, .. } = &world.sets[set];
            let model = model.get();
            audit
                .unmet_expectation(&model)
                .or_else(|| model.unmet_expectation())
                .or_else(|| audit.kept_letters.unmet_expectation(master, &model))
        });
        let Scenario {
            topology, access, ..
        } = self.sets[set].scenario;
        // Check the users' logins after the master has been replaced by a broker with an empty disk.
        if topology == Topology::Elected && access == Access::Users {
            faults::replace_master(self, set);
        }
        self.retry_at_master(set, actors::log_in_all);
        archive::settle_and_verify(self, set);
        self.sets[set].check_snapshot();
    }
}
