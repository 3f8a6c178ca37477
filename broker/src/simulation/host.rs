//! A simulated machine that runs one real broker, with its own clock, disk and tokio runtime. Killing the broker drops
//! the runtime with all its tasks.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::FutureExt;
use minimq_archive::Storage;
use minimq_common::clock::{Clock, ManualTime};
use minimq_common::config::{Config, Sources};
use minimq_protocol::message::delay_level::DelayLevels;
use minimq_store::io::SimulatedDisk;
use minimq_store::io::simulated::{disk_after_kill, disk_without_threads};
use minimq_store::{StoreConfig, StoreRole};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::time::Instant;

use super::actors::SimulatedProducers;
use super::archive::ArchiveAudit;
use super::damage::{RecordAtRisk, open_as_advised};
use super::filter_server::SimulatedFilterServer;
use super::model::Model;
use super::name_servers::{self, NameServer};
use super::network::{Network, Node, SimulatedPeers, client_at};
use super::scenario::{ACCOUNT, Access, INNER_ACCOUNT, PASSWORD, Scenario, Topology};
use super::sickness::SyncLatency;
use super::{Shared, now_ms};
use crate::archiver::open_storage;
use crate::assembly::{Parts, RemoteOverrides, assemble};
use crate::base::{Environment, Identity};
use crate::config::BrokerConfig;
use crate::ha::{Role, RoleFiles};
use crate::opening::{Opener, repair_in};
use crate::requests::access;
use crate::requests::outgoing::RemotePeers;
use crate::services::Broker;

/// The origin of the simulated wall clocks, in the year 2096. The simulated disk dates files by the real clock, so
/// retention considers every file expired.
pub(super) const START_MS: i64 = 4_000_000_000_000;
pub(super) const LOG_FILE_SIZE: u64 = 16 << 10;
/// The duration of each delay level. Several log files are written during the longest.
pub(super) const DELAY_LEVELS_MS: [i64; 3] = [1_000, 2_000, 12_000];
/// How long expired archive segments stay recoverable; a day in production. Simulated jumps in time do not count
/// towards it.
pub(super) const ARCHIVE_GRACE_MS: i64 = 5_000;

const COMMON_SETTINGS: &[(&str, &str)] = &[
    ("archiveSegmentBytes", "4096"),
    ("archiveDelayMillis", "2000"),
    ("enablePropertyFilter", "true"),
    // Otherwise every new group would read a queue from its beginning, as long as the whole queue is in memory.
    ("accessMessageInMemoryMaxRatio", "0"),
    ("haMaxTimeSlaveNotCatchup", "3000"),
    ("mappedFileSizeConsumeQueue", "800"),
    ("maxHashSlotNum", "16"),
    ("maxIndexNum", "256"),
    ("deleteCommitLogFilesInterval", "0"),
    ("deleteConsumeQueueFilesInterval", "0"),
    ("messageDelayLevel", "1s 2s 12s"),
    ("autoCreateTopicEnable", "false"),
    ("transactionTimeOut", "1000"),
    ("coldDataFlowControlEnable", "false"),
];

pub(super) struct Host {
    pub(super) id: usize,
    network: Shared<Network>,
    model: Shared<Model>,
    scenario: Scenario,
    archive: Shared<ArchiveAudit>,
    /// A real folder for the files in `config/`, which bypass the simulated disk.
    folder: TempDir,
    pub(super) disk: SimulatedDisk,
    /// The name server, if the machine runs one as in `minimq node`. Every fault of the machine hits it too, except a
    /// full disk: the simulated capacities are smaller than the Raft log's growth between two compactions.
    pub(super) name_server: Option<Shared<NameServer>>,
    /// An earlier state of the machine, to which a fault may roll back.
    snapshot: Option<Snapshot>,
    pub(super) has_small_disk: bool,
    /// Whether a fault has hit the file `epochs` or `checkpoint` of this disk.
    pub(super) may_have_lost_epochs: bool,
    pub(super) syncs: SyncLatency,
    /// Acknowledged records that injected damage may have hit, and that were not yet verified to be intact.
    pub(super) records_at_risk: Vec<RecordAtRisk>,
    clock: Clock,
    pub(super) time: ManualTime,
    /// How far this host's clock is ahead of the true simulation time.
    pub(super) skew_ms: i64,
    pub(super) start_count: u32,
    /// The interval of true simulation time in which the process is paused, in ms.
    pub(super) stall: Option<std::ops::Range<i64>>,
    process: Option<Process>,
}

struct Snapshot {
    broker: SimulatedDisk,
    name_server: Option<SimulatedDisk>,
}

struct Process {
    /// Declared first, so that the tasks are dropped before the broker.
    runtime: Runtime,
    broker: Arc<Broker>,
    /// When the current backlog of due timers began. `deliver_round` carries this from one call to the next.
    timers_busy_since: Option<Instant>,
}

/// Creates a runtime whose clock advances only while all its tasks are idle.
pub(super) fn paused_runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        // Run tasks woken from outside the runtime first. By default, their turn depends on the count of earlier polls.
        .global_queue_interval(1)
        .build()
        .unwrap()
}

impl Host {
    pub(super) fn new(
        id: usize,
        network: Shared<Network>,
        model: Shared<Model>,
        archive: Shared<ArchiveAudit>,
    ) -> Self {
        let (clock, time) = Clock::manual(START_MS + now_ms());
        let scenario = model.get().scenario;
        Self {
            id,
            network,
            model,
            scenario,
            archive,
            name_server: None,
            snapshot: None,
            has_small_disk: false,
            may_have_lost_epochs: false,
            syncs: SyncLatency::default(),
            records_at_risk: Vec::new(),
            folder: minimq_testkit::folder_in_memory(),
            disk: disk_without_threads(),
            clock,
            time,
            skew_ms: 0,
            start_count: 0,
            stall: None,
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

    /// Whether the broker is a running master whose replication state allows writes. Its disk may still be full.
    pub(super) fn accepts_writes(&self) -> bool {
        self.stall.is_none()
            && self.process.as_ref().is_some_and(|Process { broker, .. }| {
                !broker.config.get().is_slave() && broker.log.check_changes_allowed().is_ok()
            })
    }

    /// Whether the running broker is sure that no power cut has taken an acknowledged message from its log.
    pub(super) fn is_log_intact(&self) -> bool {
        let epochs = self.broker().store.log_store().epochs();
        epochs.is_some_and(|epochs| epochs.intact)
    }

    /// The log offset below which this master's records must survive every simulated fault.
    pub(super) fn confirmed_offset(&self) -> i64 {
        let log = self.broker().store.log();
        if self.scenario.relies_on_flush() {
            log.flushed_offset().get()
        } else {
            log.dispatch_limit().get()
        }
    }

    /// The broker's endpoint in the simulated network.
    pub(super) fn node(&self) -> usize {
        self.scenario.first_node + self.id
    }

    fn apply_scenario_settings(&self, sources: &mut Sources) {
        let role = match self.scenario.topology {
            Topology::Elected => {
                sources.set_key("enableControllerMode", "true");
                // Vary `quickFailover` between brokers and between restarts: each start reads another bit of a random
                // mask.
                let rotation = self.start_count * 3 + self.id as u32;
                let is_quick = self.scenario.quick_failover_bits.rotate_left(rotation) % 2 == 1;
                sources.set_key("quickFailover", &is_quick.to_string());
                "SYNC_MASTER"
            }
            _ if self.id > 0 => "SLAVE",
            Topology::SyncMasterAndSlave => "SYNC_MASTER",
            Topology::AsyncMasterAndSlave | Topology::LoneMaster => "ASYNC_MASTER",
        };
        sources.set_key("brokerRole", role);
        sources.set_key("brokerName", self.scenario.name);
        if self.scenario.waits_for_catalog {
            sources.set_key("catalogWaitMillis", "-1");
        }
        if !self.scenario.uses_sync_flush {
            sources.set_key("flushDiskType", "ASYNC_FLUSH");
        }
        if self.scenario.access == Access::Users {
            let initial_user = format!(r#"{{"username":"{ACCOUNT}","password":"{PASSWORD}"}}"#);
            let broker_credentials =
                format!(r#"{{"accessKey":"{INNER_ACCOUNT}","secretKey":"{PASSWORD}"}}"#);
            sources.set_key("authenticationEnabled", "true");
            sources.set_key("authorizationEnabled", "true");
            sources.set_key("initAuthenticationUser", &initial_user);
            sources.set_key("innerClientAuthenticationCredentials", &broker_credentials);
        }
        if self.scenario.access == Access::WhiteList {
            let file = self.root().join("plain_acl.yml");
            let rules = format!(
                "globalWhiteRemoteAddresses: [127.0.0.*]\naccounts:\n- {{accessKey: {ACCOUNT}, secretKey: \
                 {PASSWORD}}}\n"
            );
            std::fs::write(&file, rules).unwrap();
            sources.set_key("aclEnable", "true");
            sources.set_key("aclFile", file.to_str().unwrap());
        }
    }

    fn config(&self) -> Config<BrokerConfig> {
        let mut sources = Sources::default();
        for (key, value) in COMMON_SETTINGS {
            sources.set_key(key, value);
        }
        sources.set_key("namesrvAddr", &name_servers::addresses().join(";"));
        self.apply_scenario_settings(&mut sources);
        // Only broker 1 checks open transactions often. The others cover the case that an uncommitted message is still
        // in its original log file when retention wants to delete that file.
        let interval = if self.id == 1 { "1000" } else { "12000" };
        sources.set_key("transactionCheckInterval", interval);
        // Checks slow down only without a limit. At the longer interval, they would not fit into a run.
        if self.id != 1 {
            sources.set_key("transactionCheckMax", "1000");
        }
        sources.set_key("archiveGraceMillis", &ARCHIVE_GRACE_MS.to_string());
        sources.set_key("listenPort", &self.node().to_string());
        sources.set_key("brokerId", &self.id.to_string());
        sources.set_key("mappedFileSizeCommitLog", &LOG_FILE_SIZE.to_string());
        sources.set_key("storePathRootDir", self.root().to_str().unwrap());
        Config::load(&sources).unwrap()
    }

    fn environment(&self) -> Environment {
        Environment {
            clock: self.clock.clone(),
            disk: Arc::new(self.disk.clone()),
            archive: Some(Storage::simulated(&self.archive.get().objects)),
            ..Environment::default()
        }
    }

    fn peers(&self) -> SimulatedPeers {
        SimulatedPeers {
            local_node: self.node(),
            remote: RemotePeers(client_at(self.node(), &self.network)),
            network: self.network.clone(),
        }
    }

    /// Does the work of `mqbroker --repair-journal`, which repairs damaged journal records while the broker is down.
    pub(super) fn repair_journal(&mut self) {
        let runtime = paused_runtime();
        let _entered = runtime.enter();
        repair_in(&self.config().to_arc(), &self.environment(), &self.peers()).unwrap();
        self.disk = disk_after_kill(&self.disk);
    }

    /// Simulates a start that is killed as soon as the store is open, before damaged data can be repaired from a
    /// replica.
    pub(super) fn interrupt_start(&mut self) {
        let config = StoreConfig {
            role: StoreRole::Slave,
            ..self.config().get().store_config()
        };
        let _store = open_as_advised(&self.disk, &config).unwrap();
        self.disk = disk_after_kill(&self.disk);
    }

    pub(super) fn log_file_at(&self, offset: u64) -> PathBuf {
        let base = offset - offset % LOG_FILE_SIZE;
        self.root().join("commitlog").join(format!("{base:020}"))
    }

    /// Flips one bit of the commit log. The broker must be down.
    pub(super) fn damage_log(&self, offset: u64) {
        let path = self.log_file_at(offset);
        let mut bytes = self.disk.content(&path).unwrap();
        bytes[(offset % LOG_FILE_SIZE) as usize] ^= 1;
        self.disk.put(&path, bytes);
    }

    /// As `Broker::start`, without sockets.
    pub(super) fn start(&mut self) {
        self.model.get().log_event(format!("{} starts", self.id));
        self.start_count += 1;
        self.network.get().plug_in(self.node());
        self.with_name_server(NameServer::start);
        let runtime = paused_runtime();
        let entered = runtime.enter();
        let config = self.config();
        let role_files = RoleFiles::open(&config.to_arc()).unwrap();
        Role::apply_initial_role(&role_files, &config);
        let settings = config.to_arc();
        let environment = self.environment();
        let node = self.node();
        let peers = Arc::new(self.peers());
        let mut opener = Opener {
            config: &settings,
            store_config: settings.store_config(),
            environment: &environment,
            peers: &*peers,
            progress: &mut |_| {},
        };
        let parts = Parts {
            opened: opener.open().unwrap(),
            identity: Identity {
                cluster: settings.broker.broker_cluster_name.clone(),
                name: settings.broker.broker_name.clone(),
                id: self.id as i64,
                address: format!("broker:{node}"),
                store_host: ([127, 0, 0, 1], 1 + node as u16).into(),
                ha_address: format!("log:{node}"),
                resolved_ip: [127, 0, 0, 1].into(),
                fingerprint: node.to_string(),
            },
            clock: self.clock.clone(),
            timings: environment.timings,
            started_ms: self.clock.now_ms(),
            delay_levels: DelayLevels::parse(&settings.store.message_delay_level).unwrap(),
            access: access::open(&settings, self.clock.clone()).unwrap(),
            archive_storage: open_storage(&settings, &environment).unwrap(),
            client: peers.remote.0.clone(),
            config,
            role_files,
        };
        let overrides = RemoteOverrides {
            peers: Some(peers),
            producers: Some(Arc::new(SimulatedProducers(self.model.clone()))),
            filter_runner: Some(Arc::new(SimulatedFilterServer(self.model.clone()))),
        };
        let broker = assemble(parts, overrides);
        // Ask the name servers whether the cluster has a catalog. The simulated call completes at once.
        broker.catalog.probe().now_or_never().unwrap();
        let _ = broker.replication.maintain_journal();
        if settings.is_slave() {
            broker.replication.start_following();
        }
        broker.registration.changed();
        broker.start_log_tasks();
        let slaves = broker.slaves.clone();
        tokio::spawn(broker.replication.clone().run_role_loop());
        tokio::spawn(broker.registrar.clone().keep_registered());
        tokio::spawn(broker.pulls.clone().answer_due_pulls());
        tokio::spawn(async move { slaves.expire().await });
        self.network.get().nodes[node] = Some(Node::new(broker.clone()));
        drop(entered);
        self.process = Some(Process {
            runtime,
            broker,
            timers_busy_since: None,
        });
    }

    pub(super) fn tick(&mut self, tick: Duration, checkpoint: bool) {
        self.time.advance(tick);
        self.with_name_server(|server| {
            server.set_condition(self.syncs.current_delay(), self.stall.is_some())
        });
        let Some(Process {
            runtime,
            broker,
            timers_busy_since,
        }) = &mut self.process
        else {
            return;
        };
        let _span = tracing::info_span!("broker", set = self.scenario.name, id = self.id).entered();
        // A paused process runs nothing. When the pause ends, its timers jump ahead by the whole pause.
        if let Some(stall) = self.stall.take_if(|stall| stall.end <= now_ms()) {
            runtime.block_on(tokio::time::advance(Duration::from_millis(
                (stall.end - stall.start) as u64,
            )));
        }
        if self.stall.is_some() {
            return;
        }
        // Do the work of the broker's background threads, and then let its async tasks run for the tick.
        runtime.block_on(async {
            let may_flush = self.syncs.advance(&broker.store);
            // Errors from a full disk are ignored: the store's real background threads would retry too.
            let _ = broker.store.do_background_work(checkpoint && may_flush);
            broker.replication.check_machine_health();
            broker
                .waiting
                .deliver_round(broker.clock.now_ms(), timers_busy_since);
            tokio::time::sleep(tick).await;
            // Do the background work again for what the tasks have appended. Scenarios whose durability depends on the
            // flush skip this, so that a power cut can fall between an append and its flush.
            if !self.scenario.relies_on_flush() {
                self.syncs.advance(&broker.store);
                let writes_checkpoint = false;
                let _ = broker.store.do_background_work(writes_checkpoint);
            }
        });
        let expired_below = self.model.get().expiry.log_offset;
        self.records_at_risk
            .retain(|record| !record.is_recovered_at(broker, expired_below));
        // The broker cancels this token to request its own restart, for example to truncate a slave's log.
        if broker.start_again.is_cancelled() {
            let store = broker.store.clone();
            self.model
                .get()
                .log_event(format!("{} has to start again", self.id));
            self.end_process();
            let _ = store.close();
            self.disk = disk_after_kill(&self.disk);
            self.start();
        }
    }

    pub(super) fn flush(&self) {
        let Process {
            runtime, broker, ..
        } = self.process.as_ref().unwrap();
        let _entered = runtime.enter();
        let writes_checkpoint = true;
        broker.store.do_background_work(writes_checkpoint).unwrap();
    }

    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.process.as_ref().unwrap().runtime.spawn(task);
    }

    pub(super) fn set_capacity(&mut self, bytes: Option<u64>) {
        self.has_small_disk = bytes.is_some();
        self.disk.set_capacity(bytes);
    }

    fn with_name_server<T>(&self, action: impl FnOnce(&mut NameServer) -> T) -> Option<T> {
        Some(action(&mut self.name_server.as_ref()?.get()))
    }

    fn end_process(&mut self) {
        let node = self.network.get().nodes[self.node()].take();
        node.into_iter().for_each(Node::close);
        self.stall = None;
        self.syncs.abort();
        if let Some(Process {
            runtime, broker, ..
        }) = self.process.take()
        {
            drop(runtime);
            // Drop the callbacks that wait for slaves. They form a reference cycle with the log, so both would leak.
            broker.slaves.close_all();
        }
    }

    /// Kills the process. All written data survives, and the name servers see the connection close.
    pub(super) fn kill(&mut self) {
        self.with_name_server(NameServer::kill);
        self.disk = disk_after_kill(&self.disk);
        self.end_process();
    }

    /// Simulates a power cut. A random part of the unsynced data survives.
    pub(super) fn cut_power(&mut self, rng: &mut Rng) {
        self.network.get().unplug(self.node());
        self.with_name_server(|server| server.cut_power(rng));
        self.disk = self.disk.cut(|| rng.bool());
        self.end_process();
    }

    pub(super) fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    pub(super) fn take_snapshot(&mut self) {
        self.snapshot = Some(Snapshot {
            broker: disk_after_kill(&self.disk),
            name_server: self.with_name_server(|server| server.snapshot()),
        });
    }

    pub(super) fn roll_back(&mut self) {
        self.kill();
        let snapshot = self.snapshot.take().unwrap();
        self.disk = snapshot.broker;
        self.with_name_server(|server| server.restore(snapshot.name_server.unwrap()));
    }

    pub(super) fn wipe_name_server(&self) {
        self.with_name_server(NameServer::wipe);
    }

    pub(super) fn replace_with_empty_machine(&mut self) {
        self.wipe_name_server();
        self.end_process();
        self.disk = disk_without_threads();
        self.snapshot = None;
        self.may_have_lost_epochs = false;
        self.folder = minimq_testkit::folder_in_memory();
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.end_process();
    }
}
