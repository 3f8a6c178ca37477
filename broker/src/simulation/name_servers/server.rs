//! One real name server, with its own disk and tokio runtime.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::BoxFuture;
use minimq_common::config::{Config, Sources};
use minimq_namesrv::{
    Embedding, Ending, Folder, InMemory, InNode, LogFile, Machine, NamesrvConfig,
};
use minimq_store::io::simulated::{disk_after_kill, disk_without_threads};
use minimq_store::io::{Disk, DiskFile, SimulatedDisk};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep, sleep_until};

use super::address_of;
use crate::simulation::host::paused_runtime;
use crate::simulation::network::{NAME_SERVERS, Network, RunningNameServer, client_at};
use crate::simulation::scenario::{INNER_ACCOUNT, PASSWORD};
use crate::simulation::{Shared, log_event};

const RAFT_FOLDER: &str = "/raft";
const SLOW_SYNC_POLL: Duration = Duration::from_millis(10);

pub(in crate::simulation) struct NameServer {
    endpoint: usize,
    network: Shared<Network>,
    /// A real folder for the file of accounts.
    folder: TempDir,
    disk: SimulatedDisk,
    /// How long a sync takes at present.
    sync_delay: Shared<Duration>,
    is_paused: bool,
    process: Option<Process>,
}

struct Process {
    runtime: Runtime,
    server: InMemory,
    /// The time that the runtime's clock should show. The clock gets slightly ahead of this time when messages are
    /// exchanged, and falls behind during a pause.
    due: Instant,
}

fn empty_disk() -> SimulatedDisk {
    let disk = disk_without_threads();
    disk.create_folder(Path::new(RAFT_FOLDER)).unwrap();
    disk.sync_folder(Path::new(RAFT_FOLDER)).unwrap();
    disk
}

impl NameServer {
    pub(super) fn new(endpoint: usize, network: Shared<Network>) -> Self {
        Self {
            endpoint,
            network,
            folder: minimq_testkit::folder_in_memory(),
            disk: empty_disk(),
            sync_delay: Shared::new(Duration::ZERO),
            is_paused: false,
            process: None,
        }
    }

    fn config(&self) -> Config<NamesrvConfig> {
        let peer = |endpoint| format!("n{endpoint}-{}", address_of(endpoint));
        // A catalog with passwords needs access control.
        let accounts = self.folder.path().join("plain_acl.yml");
        let admin = format!("{{accessKey: {INNER_ACCOUNT}, secretKey: {PASSWORD}, admin: true}}");
        std::fs::write(&accounts, format!("accounts:\n- {admin}\n")).unwrap();
        let mut sources = Sources::default();
        for (key, value) in [
            ("enableControllerInNamesrv", "true"),
            (
                "controllerDLegerPeers",
                &Vec::from_iter(NAME_SERVERS.map(peer)).join(";"),
            ),
            ("controllerDLegerSelfId", &format!("n{}", self.endpoint)),
            (
                "kvConfigPath",
                self.folder.path().join("kv.json").to_str().unwrap(),
            ),
            ("aclEnable", "true"),
            ("aclFile", accounts.to_str().unwrap()),
            ("accessKey", INNER_ACCOUNT),
            ("secretKey", PASSWORD),
        ] {
            sources.set_key(key, value);
        }
        Config::load(&sources).unwrap()
    }

    /// Does nothing if the server is running.
    pub(in crate::simulation) fn start(&mut self) {
        if self.process.is_some() {
            return;
        }
        let runtime = paused_runtime();
        let entered = runtime.enter();
        let machine = Machine {
            client: client_at(self.endpoint, &self.network),
            folder: Some(Arc::new(RaftFolder {
                disk: self.disk.clone(),
                sync_delay: self.sync_delay.clone(),
            })),
        };
        let mut network = self.network.get();
        let embedding = Embedding {
            node: network.has_whole_nodes.then(|| InNode {
                set_size: NAME_SERVERS.len(),
                problems: tokio::sync::watch::channel(Default::default()).1,
            }),
            ..Embedding::default()
        };
        let server = InMemory::start(Arc::new(self.config()), embedding, machine).unwrap();
        let running = RunningNameServer {
            server: server.clone(),
            runtime: runtime.handle().clone(),
        };
        network.name_servers.insert(self.endpoint, running);
        network.plug_in(self.endpoint);
        let due = Instant::now();
        drop(entered);
        self.process = Some(Process {
            runtime,
            server,
            due,
        });
    }

    /// Applies the faults of the machine that this server shares with a broker.
    pub(in crate::simulation) fn set_condition(&mut self, sync_delay: Duration, is_paused: bool) {
        *self.sync_delay.get() = sync_delay;
        self.is_paused = is_paused;
    }

    /// Lets a tick pass, in which the server gets no messages.
    pub(super) fn advance(&mut self, tick: Duration) {
        let Some(process) = &mut self.process else {
            return;
        };
        let tick_start = process.due;
        process.due += tick;
        if self.is_paused {
            return;
        }
        let _span = tracing::info_span!("name server", id = self.endpoint).entered();
        process.runtime.block_on(async {
            tokio::time::advance(tick_start.saturating_duration_since(Instant::now())).await;
            sleep_until(process.due).await;
        });
        match process.server.ending() {
            None => {}
            Some(Ending::Failed(reason)) => panic!("{reason}"),
            Some(Ending::Renewed(reason)) => {
                log_event(reason);
                self.kill();
                self.start();
            }
        }
    }

    /// Lets the server handle the messages that have arrived.
    pub(super) fn run_until_idle(&self) {
        if let Some(process) = self.process.as_ref().filter(|_| !self.is_paused) {
            let _span = tracing::info_span!("name server", id = self.endpoint).entered();
            // The runtime's simulated clock moves only when all tasks are idle.
            process
                .runtime
                .block_on(async { sleep(Duration::from_millis(1)).await });
        }
    }

    fn end_process(&mut self) {
        let running = self.network.get().name_servers.remove(&self.endpoint);
        drop(running);
        self.process = None;
        self.is_paused = false;
    }

    pub(in crate::simulation) fn kill(&mut self) {
        self.restore(self.snapshot());
    }

    pub(in crate::simulation) fn cut_power(&mut self, rng: &mut Rng) {
        self.network.get().unplug(self.endpoint);
        let keeps_unsynced_change = || rng.bool();
        self.restore(self.disk.cut(keeps_unsynced_change));
    }

    pub(in crate::simulation) fn wipe(&mut self) {
        self.restore(empty_disk());
    }

    pub(in crate::simulation) fn snapshot(&self) -> SimulatedDisk {
        disk_after_kill(&self.disk)
    }

    /// Ends the process. The next `start` uses `disk`.
    pub(in crate::simulation) fn restore(&mut self, disk: SimulatedDisk) {
        self.end_process();
        self.disk = disk;
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        self.end_process();
    }
}

struct RaftFolder {
    disk: SimulatedDisk,
    sync_delay: Shared<Duration>,
}

impl std::fmt::Debug for RaftFolder {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(RAFT_FOLDER)
    }
}

fn path_of(name: &str) -> PathBuf {
    Path::new(RAFT_FOLDER).join(name)
}

impl Folder for RaftFolder {
    fn open(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        Ok(Box::new(RaftFile(self.disk.create(&path_of(name))?)))
    }

    fn create_private(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        self.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(&path_of(from), &path_of(to))
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.sync_folder(Path::new(RAFT_FOLDER))
    }

    fn before_sync(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let start = Instant::now();
            let is_over = || start.elapsed() >= *self.sync_delay.get();
            while !is_over() {
                sleep(SLOW_SYNC_POLL).await;
            }
        })
    }
}

#[derive(Debug)]
struct RaftFile(Arc<dyn DiskFile>);

impl LogFile for RaftFile {
    fn read(&self) -> io::Result<Vec<u8>> {
        let mut content = vec![0; self.0.len()? as usize];
        self.0.read_at(&mut content, 0)?;
        Ok(content)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}
