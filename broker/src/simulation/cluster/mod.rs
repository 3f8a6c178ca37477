//! Simulates two broker sets that share a catalog. Operators change it through either set while the other is down,
//! disconnected or failing over.
//!
//! `cluster init` creates the catalog, or rebuilds it after a loss.
//!
//! Brokers apply catalog changes with a delay, so the checks must know how stale an answer may be. The model therefore
//! tracks a horizon for each term of a broker. A horizon of 0 requires nothing.

mod faults;
mod init;
mod model;
mod scaling;
mod settings;
mod topics;

use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, join_all};
use minimq_remoting::CatalogClient;
use model::{ClusterModel, NEVER_MS, RoleTerm, TOMBSTONE_GRACE_MS};
use settings::Setting;
use tokio::task::JoinHandle;

use super::actors::group_request;
use super::client::Client;
use super::faults::{BROKER_FAULTS, elect_if_none_is_in_sync, heal_all, inject_random_fault};
use super::model::FILTERED_GROUP;
use super::scenario::Scenario;
use super::world::{MAX_QUIET_MS, QUIET_TICK, World};
use super::{Shared, now_ms};

const SETS: usize = 2;
const BUSY_TICK: Duration = Duration::from_millis(100);
const BUSY_TICKS: u32 = 400;
const MEAN_TICKS_PER_FAULT: u32 = 60;
const MEAN_TICKS_TO_REBUILD: u32 = 25;
/// Number of fault-free ticks after which consumer offsets are persisted and delayed requests have arrived.
const SETTLING_TICKS: u32 = 12;

struct Operator {
    client: Client,
    catalog: CatalogClient,
    model: Shared<ClusterModel>,
}

impl Operator {
    fn term(&self) -> Option<RoleTerm> {
        self.model.get().terms.get(&self.client.node()).copied()
    }
}

/// A task of an operator. It yields `None` if it has failed.
type Work = fn(Operator) -> BoxFuture<'static, Option<()>>;

const READ: Work = |operator| async move { operator.read_all().await.map(drop) }.boxed();
const SEND: Work = |operator| operator.send_to_all().boxed();
const DELETE: Work = |operator| operator.delete_topic().boxed();
/// The workload: each task, with the mean number of ticks between its starts.
const WORK: [(Work, u32); 7] = [
    (READ, 6),
    (SEND, 10),
    (|operator| operator.change_any().boxed(), 6),
    (|operator| operator.create_topic().boxed(), 20),
    (DELETE, 80),
    (|operator| operator.delete_filter().boxed(), 40),
    (|operator| operator.drain_or_resume().boxed(), 30),
];

struct ClusterRun {
    world: World,
    model: Shared<ClusterModel>,
    /// For each set, the end of its outage. Its brokers are not restarted before then.
    down_until_ms: [i64; SETS],
    backup: Option<faults::Backup>,
    init: Option<JoinHandle<Option<()>>>,
    tasks: Vec<JoinHandle<Option<()>>>,
}

pub(super) fn run(world: World) {
    let mut run = ClusterRun {
        world,
        model: Shared::new(ClusterModel::default()),
        down_until_ms: [0; SETS],
        backup: None,
        init: None,
        tasks: Vec::new(),
    };
    run.set_up();
    run.run_workload_with_faults();
    run.heal();
    run.check_settings();
    run.check_topics();
    run.simulate_missed_deletion();
    run.check_settings();
    run.check_topics();
    run.shrink();
}

impl ClusterRun {
    /// Starts both sets and creates the catalog. The first set has settings that predate the catalog. The second is
    /// empty, and starts before or after `cluster init`.
    fn set_up(&mut self) {
        let scenarios = Scenario::choose_cluster(&mut self.world.rng);
        self.world.start_name_servers(&scenarios);
        let (before_init, after_init) = scenarios.split_at(self.world.rng.usize(1..=SETS));
        before_init
            .iter()
            .for_each(|scenario| self.world.add_set(*scenario));
        self.retry_at_master(0, |operator| {
            async move {
                operator.create_all_topics().await?;
                operator
                    .client
                    .call(group_request(FILTERED_GROUP, 0))
                    .await
                    .ok()?;
                operator
                    .change(Setting::Group, operator.new_value())
                    .await?;
                operator
                    .change(Setting::Attachment, operator.new_value())
                    .await
            }
            .boxed()
        });
        self.finish_init();
        after_init
            .iter()
            .for_each(|scenario| self.world.add_set(*scenario));
        for set in 0..SETS {
            self.retry_at_master(set, |operator| {
                async move {
                    operator.create_all_topics().await?;
                    operator.consume_first_message().await
                }
                .boxed()
            });
        }
        (0..SETTLING_TICKS).for_each(|_| self.tick());
    }

    fn run_workload_with_faults(&mut self) {
        self.world.tick_length = BUSY_TICK;
        let rng = &mut self.world.rng;
        let broker_faults = Vec::from_iter(BROKER_FAULTS.into_iter().filter(|_| rng.bool()));
        let cluster_faults = Vec::from_iter(faults::ALL.into_iter().filter(|_| rng.bool()));
        for _ in 0..BUSY_TICKS {
            for (work, mean_ticks) in WORK {
                if self.one_in(mean_ticks) {
                    let set = self.any_set();
                    let host = self.world.routed_host(set);
                    self.spawn_work(set, host, work);
                }
            }
            let allows_faults = !faults::has_forgotten_elections(&self.world);
            if allows_faults
                && self.one_in(MEAN_TICKS_PER_FAULT)
                && let Some(fault) = self.world.rng.choice(&cluster_faults)
            {
                fault(self);
            }
            // Inject broker faults less often: at one a second, a set with elections would rarely have a master.
            let broker_faults = if allows_faults && self.one_in(3) {
                &broker_faults[..]
            } else {
                &[]
            };
            for (set, down_until_ms) in self.world.sets.iter_mut().zip(self.down_until_ms) {
                if now_ms() >= down_until_ms {
                    inject_random_fault(set, broker_faults);
                }
            }
            if self.one_in(MEAN_TICKS_TO_REBUILD) && self.model.get().is_catalog_lost() {
                self.start_init();
            }
            self.tick();
        }
    }

    fn heal(&mut self) {
        self.world.tick_length = QUIET_TICK;
        self.world.sets.iter_mut().for_each(heal_all);
        self.world.network.get().cut_off_until_ms.clear();
        self.world.network.get().unreliable_until_ms = 0;
        self.retry_until("the end of all requests", |run| {
            run.tasks.iter().all(JoinHandle::is_finished).then_some(())
        });
        (0..SETTLING_TICKS).for_each(|_| self.tick());
        self.retry_until("a rebuilt catalog", |run| {
            let is_lost = run.model.get().is_catalog_lost();
            if is_lost {
                run.start_init();
            }
            (!is_lost).then_some(())
        });
    }

    /// Waits until all brokers have the same settings, and checks that these are consistent with every answer that an
    /// operator got.
    fn check_settings(&mut self) {
        let values = self.retry_until("equal settings at all brokers", |run| {
            let sets = &run.world.sets;
            let hosts = Vec::from_iter(
                (0..SETS).flat_map(|set| (0..sets[set].hosts.len()).map(move |host| (set, host))),
            );
            let operators = Vec::from_iter(
                hosts
                    .into_iter()
                    .map(|(set, host)| run.connect_operator(set, host)),
            );
            let mut answers =
                run.wait_for(join_all(operators.into_iter().map(|operator| async move {
                    operator.await?.settled_values().await
                })));
            // Succeed only if every broker answered with the same values, so that one entry is left.
            answers.dedup();
            answers.pop().flatten().filter(|_| answers.is_empty())
        });
        for (setting, value) in Setting::all(self.world.sets[0].scenario.access)
            .into_iter()
            .zip(values)
        {
            // All faults are over, so require the writes of the entire run to be applied: the horizon `NEVER_MS` lies
            // after the run's end.
            let possible = self.model.get().possible_values(setting, NEVER_MS);
            assert!(
                possible.contains(&value),
                "the sets agree on {setting:?} = {value}, and not on one of {possible:?}"
            );
        }
    }

    fn check_topics(&mut self) {
        for set in 0..SETS {
            self.retry_at_master(set, |mut operator| {
                async move {
                    // A set that has missed a topic's deletion, and then stored messages in the topic, does not delete
                    // them. The set closes the topic and asks the operator to run `cluster join`, which keeps the
                    // topic. Run that command here.
                    if operator
                        .membership()
                        .await?
                        .pending
                        .values()
                        .any(|why| why.contains("cluster join"))
                    {
                        operator.join().await?;
                    }
                    // Resume the set, in case it is drained.
                    operator
                        .change(
                            Setting::Drained(operator.client.scenario.name),
                            Setting::ABSENT,
                        )
                        .await?;
                    operator.create_all_topics().await?;
                    operator.send(topics::PERMANENT_TOPIC).await?;
                    operator.check_offset().await?;
                    operator.check_messages().await?;
                    operator
                        .membership()
                        .await?
                        .pending
                        .is_empty()
                        .then_some(())
                }
                .boxed()
            });
            self.world.sets[set].check_snapshot();
        }
    }

    /// Makes a set miss a topic deletion, and then sends to that set after the tombstone's grace period.
    /// Random faults rarely produce this case, and later deletions would hide its effects.
    fn simulate_missed_deletion(&mut self) {
        let set = self.any_set();
        // This disconnects the set from the catalog, and also starts the deletion at the other set.
        faults::cut_off_until(self, set, NEVER_MS);
        let until_ms = now_ms() + TOMBSTONE_GRACE_MS + 2_000;
        self.retry_until("the end of the grace", |_| {
            (now_ms() >= until_ms).then_some(())
        });
        let host = self.world.routed_host(set);
        self.spawn_work(set, host, SEND);
        self.tick();
        self.heal();
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.world.rng.u32(..count) == 0
    }

    fn any_set(&mut self) -> usize {
        self.world.rng.usize(..SETS)
    }

    fn connect_operator(
        &mut self,
        set: usize,
        host: usize,
    ) -> BoxFuture<'static, Option<Operator>> {
        let client = self.world.connect(set, host);
        let (catalog, model) = (self.world.name_servers.catalog(), self.model.clone());
        async move {
            Some(Operator {
                client: client.await?,
                catalog,
                model,
            })
        }
        .boxed()
    }

    fn spawn_work(&mut self, set: usize, host: usize, work: Work) {
        let operator = self.connect_operator(set, host);
        self.tasks.push(
            self.world
                .runtime
                .spawn(async move { work(operator.await?).await }),
        );
    }

    /// Returns a future that runs `cluster init`, or `None` unless each set has a master.
    fn prepare_init(&mut self) -> Option<BoxFuture<'static, Option<()>>> {
        let sets = 0..self.world.sets.len();
        let at_master =
            |set: usize| Some(self.connect_operator(set, self.world.sets[set].master()?));
        let masters: Vec<_> = sets.map(at_master).collect::<Option<_>>()?;
        let id = format!("catalog-{}", self.model.get().losses.len());
        Some(
            async move {
                let masters: Vec<_> = join_all(masters).await.into_iter().collect::<Option<_>>()?;
                init::init(&masters, &id).await
            }
            .boxed(),
        )
    }

    fn start_init(&mut self) {
        if self.init.as_ref().is_none_or(JoinHandle::is_finished) {
            self.init = self
                .prepare_init()
                .map(|init| self.world.runtime.spawn(init));
        }
    }

    fn finish_init(&mut self) {
        self.retry_until("the first catalog", |run| {
            let init = run.prepare_init()?;
            run.wait_for(init)
        });
    }

    #[track_caller]
    fn retry_at_master(
        &mut self,
        set: usize,
        work: impl Fn(Operator) -> BoxFuture<'static, Option<()>> + Copy + Send + Sync + 'static,
    ) {
        self.retry_until(
            &format!("the work at {}", std::panic::Location::caller()),
            |run| {
                let operator = run.connect_operator(set, run.world.sets[set].master()?);
                run.wait_for(async move { work(operator.await?).await })
            },
        );
    }

    fn wait_for<T: Send + 'static>(&mut self, work: impl Future<Output = T> + Send + 'static) -> T {
        let task = self.world.runtime.spawn(work);
        while !task.is_finished() {
            self.tick();
        }
        task.now_or_never().unwrap().unwrap()
    }

    fn retry_until<T>(&mut self, what: &str, mut attempt: impl FnMut(&mut Self) -> Option<T>) -> T {
        let deadline_ms = now_ms() + MAX_QUIET_MS;
        loop {
            if let Some(result) = attempt(self) {
                return result;
            }
            assert!(now_ms() < deadline_ms, "the run waits in vain for {what}");
            self.world
                .sets
                .iter_mut()
                .for_each(elect_if_none_is_in_sync);
            (0..5).for_each(|_| self.tick());
        }
    }

    fn tick(&mut self) {
        for set in 0..self.world.sets.len() {
            for host in 0..self.world.sets[set].hosts.len() {
                if self.update_term(set, host) {
                    self.spawn_work(set, host, READ);
                    self.spawn_work(set, host, SEND);
                }
            }
        }
        self.world.tick();
    }

    /// Returns whether a new term has begun.
    fn update_term(&self, set: usize, host: usize) -> bool {
        let set = &self.world.sets[set];
        let host = &set.hosts[host];
        let (mut model, network) = (self.model.get(), self.world.network.get());
        // After a restart, the recorded term belongs to an earlier process and is ignored.
        let previous_term = model
            .terms
            .remove(&host.node())
            .filter(|term| term.starts == host.start_count);
        if !host.is_up() {
            return false;
        }
        let is_master = !host.broker().config.get().is_slave();
        let has_catalog = !model.is_catalog_lost() && model.is_initialized;
        let reaches_catalog = has_catalog
            && network
                .leader()
                .is_some_and(|leader| network.reaches(host.node(), leader));
        let continued_term = previous_term.filter(|term| term.is_master == is_master);
        let mut term = continued_term.unwrap_or_else(|| {
            // The term may have begun at any time during the last tick.
            let started_ms = now_ms() - QUIET_TICK.as_millis() as i64;
            let is_handover =
                previous_term.is_some() && set.handover_epoch == Some(set.committed().epoch - 1);
            // A new master must catch up fully before it serves, except after a planned handover.
            let initial_horizon_ms = if is_master && has_catalog && !is_handover {
                started_ms
            } else if previous_term.is_none() && reaches_catalog {
                // A slave that has just started needs only what its master has applied. Even that is required only if
                // the slave reaches the name servers: with an empty store, it cannot otherwise know of the catalog.
                let master = set
                    .master()
                    .and_then(|master| model.terms.get(&set.hosts[master].node()));
                master.map_or(0, |master| master.followed_horizon_ms)
            } else {
                0
            };
            RoleTerm {
                started_ms,
                starts: host.start_count,
                is_master,
                initial_horizon_ms,
                waits_for_ever: set.scenario.waits_for_catalog,
                followed_horizon_ms: 0,
                disturbed_ms: now_ms(),
            }
        });
        // Only a working master with disk space and a reliable link is required to keep up with the catalog.
        let is_reliable = reaches_catalog && now_ms() >= network.unreliable_until_ms;
        term.pass_tick(is_reliable && host.accepts_writes() && !host.has_small_disk);
        model.terms.insert(host.node(), term);
        continued_term.is_none()
    }
}
