//! One broker with its own clock, disk and runtime. Killing it drops the runtime with all its tasks.

use std::path::Path;
use std::sync::Arc;

use fastrand::Rng;
use minimq_archive::Place;
use minimq_common::clock::{Clock, ManualTime};
use minimq_common::config::{Config, Sources};
use minimq_protocol::delay_level::DelayLevels;
use minimq_store::internal;
use minimq_store::io::SimulatedDisk;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::archiver::open_place;
use crate::assembly::{Others, Parts, assemble};
use crate::base::{Environment, Identity, client_of};
use crate::config::BrokerConfig;
use crate::ha::{Role, RoleFiles};
use crate::opening::Opener;
use crate::services::Broker;

use super::consumers::SimulatedFilterServer;
use super::model::Model;
use super::network::{Network, SET, SimulatedPeers};
use super::producers::SimulatedProducers;
use super::{Request, Shared, TICK};

/// The year 2096. The simulated disk dates its files by the real clock, so retention takes each of them for expired.
const START_MS: i64 = 4_000_000_000_000;
pub(super) const LOG_FILE_SIZE: u64 = 16 << 10;
/// The delays of the levels. The last one outlasts several log files.
pub(super) const LEVELS_MS: [i64; 3] = [1_000, 2_000, 20_000];

const KEYS: [(&str, &str); 18] = [
    ("archiveSegmentBytes", "4096"),
    ("archiveDelayMillis", "2000"),
    ("brokerName", SET),
    ("brokerRole", "SYNC_MASTER"),
    ("enableControllerMode", "true"),
    ("minInSyncReplicas", "2"),
    ("namesrvAddr", "names:9876"),
    ("haMaxTimeSlaveNotCatchup", "3000"),
    ("mappedFileSizeConsumeQueue", "800"),
    ("maxHashSlotNum", "16"),
    ("maxIndexNum", "256"),
    ("deleteCommitLogFilesInterval", "0"),
    ("deleteConsumeQueueFilesInterval", "0"),
    ("messageDelayLevel", "1s 2s 20s"),
    ("autoCreateTopicEnable", "false"),
    ("transactionTimeOut", "1000"),
    ("transactionCheckMax", "1000"),
    ("coldDataFlowControlEnable", "false"),
];

pub(super) struct Host {
    pub(super) id: usize,
    network: Shared<Network>,
    model: Shared<Model>,
    /// For the files in `config/`, which are always on the machine's disk.
    folder: TempDir,
    pub(super) disk: SimulatedDisk,
    clock: Clock,
    pub(super) time: ManualTime,
    /// How far its clock is ahead.
    pub(super) skew_ms: i64,
    process: Option<Process>,
}

struct Process {
    /// First, so that its tasks end before the broker is dropped.
    runtime: Runtime,
    broker: Arc<Broker>,
    requests: Vec<JoinHandle<()>>,
    timers_busy_since: Option<Instant>,
}

/// A task that panics must fail the run, though the runtime catches it.
fn check_for_panic(runtime: &Runtime, task: &mut JoinHandle<()>) {
    if let Err(error) = runtime.block_on(task) {
        std::panic::resume_unwind(error.into_panic());
    }
}

impl Host {
    pub(super) fn new(id: usize, network: Shared<Network>, model: Shared<Model>) -> Self {
        let (clock, time) = Clock::manual(START_MS);
        Self {
            id,
            network,
            model,
            folder: minimq_testkit::folder_in_memory(),
            disk: internal::disk_without_threads(),
            clock,
            time,
            skew_ms: 0,
            process: None,
        }
    }

    pub(super) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn broker(&self) -> &Arc<Broker> {
        &self.process.as_ref().unwrap().broker
    }

    pub(super) fn root(&self) -> &Path {
        self.folder.path()
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.clock.now_ms()
    }

    /// Whether it is master, and its slaves allow it to take messages. Its disk may be full.
    pub(super) fn takes_messages(&self) -> bool {
        self.process.as_ref().is_some_and(|Process { broker, .. }| {
            !broker.config.get().is_slave() && broker.log.refuse_changes().is_ok()
        })
    }

    fn config(&self) -> Config<BrokerConfig> {
        let mut sources = Sources::default();
        for (key, value) in KEYS {
            sources.set_key(key, value);
        }
        // With a long interval, a half message stays in its file until retention wants that.
        let interval = if self.id == 1 { "1000" } else { "20000" };
        sources.set_key("transactionCheckInterval", interval);
        sources.set_key("brokerId", &self.id.to_string());
        sources.set_key("mappedFileSizeCommitLog", &LOG_FILE_SIZE.to_string());
        sources.set_key("storePathRootDir", self.root().to_str().unwrap());
        Config::load(&sources).unwrap()
    }

    /// As `Broker::start`, without sockets.
    pub(super) fn start(&mut self) {
        self.model.get().note(format!("{} starts", self.id));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let entered = runtime.enter();
        let config = self.config();
        let role_files = RoleFiles::open(&config.to_arc()).unwrap();
        Role::apply_first(&role_files, &config);
        let keys = config.to_arc();
        let environment = Environment {
            clock: self.clock.clone(),
            disk: Arc::new(self.disk.clone()),
            archive: Some(Place::simulated(&self.model.get().archive.objects)),
            ..Environment::default()
        };
        let peers = Arc::new(SimulatedPeers {
            own: self.id,
            network: self.network.clone(),
        });
        let mut opener = Opener {
            keys: &keys,
            store_config: keys.store_config(),
            environment: &environment,
            peers: &*peers,
            progress: &mut |_| {},
        };
        let parts = Parts {
            opened: opener.open().unwrap(),
            identity: Identity {
                cluster: keys.broker.broker_cluster_name.clone(),
                name: keys.broker.broker_name.clone(),
                id: self.id as i64,
                address: format!("broker:{}", self.id),
                store_host: ([127, 0, 0, 1], 1 + self.id as u16).into(),
                ha_address: format!("log:{}", self.id),
            },
            clock: self.clock.clone(),
            timings: environment.timings,
            started_ms: self.clock.now_ms(),
            delay_levels: DelayLevels::parse(&keys.store.message_delay_level).unwrap(),
            access: None,
            archive_place: open_place(&keys, &environment).unwrap(),
            client: client_of(&keys).unwrap(),
            config,
            role_files,
        };
        let others = Others {
            peers: Some(peers),
            producers: Some(Arc::new(SimulatedProducers(self.model.clone()))),
            filter_runner: Some(Arc::new(SimulatedFilterServer(self.model.clone()))),
        };
        let broker = assemble(parts, others);
        let _ = broker.replication.tend_journal();
        broker.replication.start_following();
        broker.start_log_tasks();
        let slaves = broker.slaves.clone();
        let requests = vec![
            tokio::spawn(broker.replication.clone().keep_role()),
            tokio::spawn(async move { slaves.expire().await }),
        ];
        self.network.get().brokers[self.id] = Some((broker.clone(), runtime.handle().clone()));
        drop(entered);
        self.process = Some(Process {
            runtime,
            broker,
            requests,
            timers_busy_since: None,
        });
    }

    /// Lets one tick pass. With `checkpoint`, the store writes all to its disk.
    pub(super) fn tick(&mut self, checkpoint: bool) {
        self.time.advance(TICK);
        let Some(Process {
            runtime,
            broker,
            requests,
            timers_busy_since,
        }) = &mut self.process
        else {
            return;
        };
        let _span = tracing::info_span!("broker", id = self.id).entered();
        runtime.block_on(async {
            // A full disk fails here, and the threads of a store would try again.
            let _ = internal::do_background_work(&broker.store, checkpoint);
            broker
                .waiting
                .deliver_round(broker.clock.now_ms(), timers_busy_since);
            tokio::time::sleep(TICK).await;
            let _ = internal::do_background_work(&broker.store, false);
        });
        for mut request in requests.extract_if(.., |request| request.is_finished()) {
            check_for_panic(runtime, &mut request);
        }
        if broker.start_again.is_cancelled() {
            let store = broker.store.clone();
            self.model
                .get()
                .note(format!("{} has to start again", self.id));
            self.end_process();
            let _ = store.close();
            self.disk = internal::disk_after_kill(&self.disk);
            self.start();
        }
    }

    /// Does nothing if the broker is down.
    pub(super) fn spawn(&mut self, request: impl FnOnce(Arc<Broker>) -> Request) {
        if let Some(process) = &mut self.process {
            let task = process.runtime.spawn(request(process.broker.clone()));
            process.requests.push(task);
        }
    }

    fn end_process(&mut self) {
        let reachable = self.network.get().brokers[self.id].take();
        drop(reachable);
        if let Some(Process {
            runtime, broker, ..
        }) = self.process.take()
        {
            drop(runtime);
            // Changes that wait for slaves hold the log, which holds them.
            broker.slaves.end_all();
        }
    }

    pub(super) fn kill(&mut self) {
        self.disk = internal::disk_after_kill(&self.disk);
        self.end_process();
    }

    /// Of what was not synced, the disk keeps some.
    pub(super) fn cut_power(&mut self, rng: &mut Rng) {
        self.disk = self.disk.cut(|| rng.bool());
        self.end_process();
    }

    pub(super) fn replace_by_empty(&mut self) {
        self.end_process();
        self.disk = internal::disk_without_threads();
        self.folder = minimq_testkit::folder_in_memory();
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.end_process();
    }
}
