//! The course of a run: work and faults, and then quiet until each group has had its messages.

use std::time::Duration;

use fastrand::Rng;
use futures_util::FutureExt;
use tokio::runtime::Runtime;

use crate::base::time::{SIMULATED, boot_time};

use super::actors::{self, Actor};
use super::catalog_server::publish_empty;
use super::client::Client;
use super::faults::Fault;
use super::host::paused_runtime;
use super::network::{self, Network};
use super::scenario::{Access, Roles, Scenario};
use super::set::Set;
use super::{HAS_PANICKED, Shared, ageing, archive, faults, note, now_ms};

/// Time passes in these steps while there are faults. What a connection sends in one step arrives in one read.
pub(super) const BUSY_TICK: Duration = Duration::from_millis(50);
const BUSY_TICKS: u32 = 320;
/// Before and after, the brokers mostly wait for an election or for delayed messages.
pub(super) const QUIET_TICK: Duration = Duration::from_millis(200);
/// How long anything may take without faults.
pub(super) const MAX_QUIET_MS: i64 = 150_000;

pub(super) struct World {
    pub(super) rng: Rng,
    /// Runs the actors, which outlive the brokers that they call.
    pub(super) runtime: Runtime,
    pool: minimq_remoting::Client,
    pub(super) network: Shared<Network>,
    pub(super) sets: Vec<Set>,
    pub(super) tick: Duration,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        fastrand::seed(seed);
        SIMULATED.set(Some(Duration::from_secs(100)));
        let network = Shared::new(Network::default());
        let runtime = paused_runtime();
        network.get().leader.runtime = Some(runtime.handle().clone());
        Self {
            pool: runtime.block_on(async { network::client_at(network::CLIENTS, &network) }),
            rng: Rng::with_seed(seed).fork(),
            runtime,
            network,
            sets: Vec::new(),
            tick: QUIET_TICK,
        }
    }

    pub(super) fn run(mut self) {
        let scenarios = Scenario::choose_all(&mut self.rng);
        self.work_among_faults(scenarios, &[]);
        let with_archive = self.sets.iter().position(|set| set.scenario.uses_archive);
        let set = with_archive.unwrap_or(0);
        ageing::run(&mut self, set);
        self.complete(set, actors::log_in_all);
        self.sets[set].check_snapshot();
    }

    /// Another course, for one elected set whose disks often damage a file.
    pub(super) fn run_with_damage(mut self) {
        self.work_in_elected_set(&[faults::damage_file as Fault; 6]);
        self.repeat(0, |world| {
            let mut hosts = world.sets[0].hosts.iter();
            let victim = hosts.find_map(|host| host.endangered.first())?;
            Some(format!("{victim:?} is never repaired"))
        });
    }

    pub(super) fn work_in_elected_set(&mut self, further_faults: &[Fault]) {
        let scenarios = std::iter::repeat_with(|| Scenario::choose_all(&mut self.rng))
            .find(|all| matches!(all[..], [only] if only.roles == Roles::Elected));
        self.work_among_faults(scenarios.unwrap(), further_faults);
    }

    fn work_among_faults(&mut self, scenarios: Vec<Scenario>, further_faults: &[Fault]) {
        note(format_args!("{scenarios:?}"));
        if scenarios.iter().any(|scenario| scenario.has_catalog) {
            self.runtime.block_on(publish_empty(&self.network));
        }
        for scenario in scenarios {
            self.add_set(scenario);
        }
        // A first election would take most of the time that the later set has.
        self.repeat(self.sets.len() - 1, |_| None);
        self.finish_set_up(0);
        self.tick = BUSY_TICK;
        let actors = actors::choose(&mut self.rng);
        let mut faults = Vec::from_iter(faults::ALL.into_iter().filter(|_| self.rng.bool()));
        faults.extend(further_faults);
        if self
            .sets
            .iter()
            .any(|set| set.scenario.roles == Roles::Elected)
        {
            faults.extend(faults::OF_ELECTIONS);
        }
        let joins_at = self.rng.u32(..BUSY_TICKS / 2);
        for tick in 0..BUSY_TICKS {
            let set = if tick < joins_at {
                0
            } else {
                self.rng.usize(..self.sets.len())
            };
            self.start_some_work(set, &actors);
            for set in &mut self.sets {
                faults::disturb_by_chance(set, &faults);
            }
            self.tick();
        }
        self.sets.iter_mut().for_each(faults::mend_all);
        self.tick = QUIET_TICK;
        // The later set comes first, so that its groups may start before it has heard from the other.
        for set in (0..self.sets.len()).rev() {
            self.finish(set);
        }
    }

    pub(super) fn add_set(&mut self, scenario: Scenario) {
        self.sets
            .push(Set::start(scenario, &self.network, self.rng.fork()));
    }

    pub(super) fn finish_set_up(&mut self, set: usize) {
        self.repeat(set, |world| {
            world.start_at_master(set, actors::SET_UP);
            let is_set_up = world.sets[set].model.get().is_set_up;
            (!is_set_up).then(|| "the set cannot be set up".to_owned())
        });
    }

    fn start_some_work(&mut self, set: usize, actors: &[Actor]) {
        if !self.sets[set].model.get().is_set_up {
            return self.start_at_master(set, actors::SET_UP);
        }
        for _ in 0..self.rng.choice([0, 0, 1, 1, 1, 3]).unwrap() {
            let host = self.routed_host(set);
            let actor = *self.rng.choice(actors).unwrap();
            self.start(set, host, actor);
        }
    }

    /// Mostly the master. Clients with an old route ask a slave, or a master that was replaced.
    pub(super) fn routed_host(&mut self, set: usize) -> usize {
        let any = self.rng.usize(..self.sets[set].hosts.len());
        let master = self.sets[set].master().filter(|_| self.rng.u8(..8) > 0);
        master.unwrap_or(any)
    }

    pub(super) fn connect(
        &mut self,
        set: usize,
        host: usize,
    ) -> impl Future<Output = Option<Client>> + use<> {
        Client::connect(
            self.pool.clone(),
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

    /// Repeats some work at the master until it has a result.
    #[track_caller]
    pub(super) fn complete<T, F>(&mut self, set: usize, work: impl Fn(Client) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = Option<T>> + Send + 'static,
    {
        let caller = std::panic::Location::caller();
        let mut result = None;
        self.repeat(set, |world| {
            result = world.attempt(set, &work);
            result
                .is_none()
                .then(|| format!("the work at {caller} never succeeds"))
        });
        result.unwrap()
    }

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
        while !task.is_finished() {
            self.tick();
        }
        task.now_or_never()?.ok()?
    }

    pub(super) fn tick(&mut self) {
        let tick = self.tick;
        self.runtime
            .block_on(async { tokio::time::sleep(tick).await });
        SIMULATED.set(Some(boot_time() + tick));
        self.network.get().elect(&mut self.rng);
        self.sets.iter_mut().for_each(|set| set.tick(tick));
        if HAS_PANICKED.get() {
            std::panic::resume_unwind(Box::new("a task has panicked"));
        }
    }

    /// Calls `attempt` from time to time, while the set has a master, until it no longer says what is missing.
    pub(super) fn repeat(
        &mut self,
        set: usize,
        mut attempt: impl FnMut(&mut Self) -> Option<String>,
    ) {
        let deadline_ms = now_ms() + MAX_QUIET_MS;
        loop {
            let missing = if self.sets[set].master().is_some() {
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

    pub(super) fn finish(&mut self, set: usize) {
        self.finish_set_up(set);
        if self.rng.u8(..4) == 0 {
            faults::fill_disk_until_cleaned(self, set);
        }
        self.repeat(set, |world| {
            for actor in actors::FINAL_ACTORS {
                world.start_at_master(set, *actor);
            }
            let Set { model, audit, .. } = &world.sets[set];
            let model = model.get();
            audit.missing(&model).or_else(|| model.missing())
        });
        let Scenario { roles, access, .. } = self.sets[set].scenario;
        if roles == Roles::Elected && access == Access::Users {
            faults::renew_master(self, set);
        }
        self.complete(set, actors::log_in_all);
        archive::finish(self, set);
        self.sets[set].check_snapshot();
    }
}
