//! `minimq node`, with each machine on loopback ports of its own. `packaging/install/nodes.py` runs
//! docs/operate/deploy.md on separate hosts.

mod advertised;
mod dns;
mod full_disk;
mod gateways;
mod growing;
mod health;
mod keys;
mod large_topic;
mod lost_disks;
mod mistakes;
mod order_service;
mod private_folders;
mod released;
mod second_site;
mod settings;
mod shrinking;
mod slow_disks;
mod starting;
mod three_nodes;
mod upgrade;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use minimq_client::{Client, Credentials};
use minimq_testkit::wait::Within;
use minimq_testkit::{Program, ports, turn};
use tempfile::TempDir;

use crate::mqadmin::support::{Run, WAIT, exit, finish, tool};

const READY: &str = "mini-MQ is ready";
const SMALL_LOG: &str = "--set mappedFileSizeCommitLog=8388608";
/// Small index files, and no refusal of a disk that other tests have filled.
const SMALL: &str =
    "--set maxHashSlotNum=5000 --set maxIndexNum=40000 --set diskSpaceWarningLevelRatio=100";
const PORTS_PER_NODE: u16 = 20;
// Distances from a node's first port, which is that of its name server.
const PROXY_OFFSET: u16 = 4;
const BROKER_OFFSET: u16 = 10;
const BROKER_METRICS_OFFSET: u16 = 15;

/// Machines with the numbers 0, 1, …, and the folder in which their commands run. It has `cluster.key`.
struct Machines {
    running: BTreeMap<usize, Program>,
    ports: Vec<u16>,
    /// The `minimq` that the next start runs.
    program: PathBuf,
    /// The option for the size of log files.
    log_size: &'static str,
    folder: TempDir,
}

impl Machines {
    fn new(count: usize) -> Self {
        match count {
            1 => turn::take(),
            _ => turn::take_for_elections(),
        }
        let machines = Self {
            running: BTreeMap::new(),
            program: env!("CARGO_BIN_EXE_minimq").into(),
            log_size: SMALL_LOG,
            ports: (0..count).map(|_| ports::free(PORTS_PER_NODE)).collect(),
            folder: tempfile::tempdir().unwrap(),
        };
        machines.key("cluster.key");
        machines
    }

    fn one() -> Self {
        let mut machines = Self::new(1);
        machines.start_all(&[0], "--key cluster.key");
        machines
    }

    /// Three ready nodes with the topic `T`.
    fn three() -> Self {
        let mut machines = Self::new(3);
        machines.start_all(&[0, 1, 2], "--key cluster.key");
        machines.ok("topic create T --queues 1");
        machines
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn minimq(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args(line.split_whitespace())
            .current_dir(self.folder.path());
        command
    }

    #[track_caller]
    fn key(&self, words: &str) {
        let run = finish(&mut self.minimq(&format!("node key {words}")));
        assert_eq!(run.status, 0, "{run:?}");
    }

    fn address(&self, machine: usize) -> String {
        format!("127.0.0.1:{}", self.ports[machine])
    }

    fn broker(&self, machine: usize) -> String {
        format!("127.0.0.1:{}", self.ports[machine] + BROKER_OFFSET)
    }

    fn list(&self, machines: &[usize]) -> String {
        Vec::from_iter(machines.iter().map(|machine| self.address(*machine))).join(",")
    }

    fn command(&self, machine: usize, peers: &[usize], options: &str) -> Command {
        let (peers, port) = (self.list(peers), self.ports[machine]);
        self.minimq(&format!(
            "node --peers {peers} --port {port} --data data-{machine} {SMALL} {} {options}",
            self.log_size
        ))
    }

    fn spawn(&mut self, machine: usize, peers: &[usize], options: &str) -> &mut Program {
        let program = Program::spawn(self.command(machine, peers, options));
        self.running.insert(machine, program);
        self.node(machine)
    }

    fn node(&mut self, machine: usize) -> &mut Program {
        self.running.get_mut(&machine).expect("it has started")
    }

    fn start_all(&mut self, peers: &[usize], options: &str) {
        for machine in peers {
            self.spawn(*machine, peers, options);
        }
        for machine in peers {
            self.node(*machine).wait_for_line(READY);
        }
    }

    /// The message of a node that must not start.
    #[track_caller]
    fn refusal(&self, machine: usize, peers: &[usize], options: &str) -> String {
        let mut program = Program::spawn(self.command(machine, peers, options));
        assert_eq!(program.wait().code(), Some(1));
        program.log()
    }

    fn start_again(&mut self, machine: usize) {
        self.node(machine).spawn_again();
        self.node(machine).wait_for_line(READY);
    }

    /// Kills a node, and deletes its data folder.
    fn lose(&mut self, machine: usize) {
        self.node(machine).kill();
        std::fs::remove_dir_all(self.path(&format!("data-{machine}"))).unwrap();
    }

    /// Stops a node, and checks every record of its store.
    #[track_caller]
    fn stop_and_verify(&mut self, machine: usize) {
        self.node(machine).stop();
        let run = self.run_bare(&format!("storeVerify data-{machine}/broker-a"));
        assert_eq!(run.status, 0, "{run:?}");
    }

    /// Whether `/readyz` says so.
    fn is_ready(&self, machine: usize) -> bool {
        finish(&mut self.minimq(&format!(
            "probe {}",
            self.ports[machine] + BROKER_METRICS_OFFSET
        )))
        .status
            == 0
    }

    fn name_servers(&self) -> String {
        Vec::from_iter((0..self.ports.len().min(3)).map(|machine| self.address(machine))).join(";")
    }

    /// `mqadmin` with this line and no further options.
    fn run_bare(&self, line: &str) -> Run {
        let mut command = tool();
        command
            .args(line.split_whitespace())
            .current_dir(self.folder.path())
            .env("NAMESRV_ADDR", self.name_servers());
        finish(&mut command)
    }

    /// `mqadmin` as the first administrator.
    fn run(&self, line: &str) -> Run {
        self.run_bare(&format!(
            "{line} --credentials cluster.admin.yml --tls-ca cluster.ca.pem"
        ))
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let run = self.run(line);
        assert_eq!(run.status, 0, "{line}: {run:?}");
        run.out
    }

    /// Repeats a command until it succeeds, as during a failover.
    #[track_caller]
    fn eventually(&self, line: &str) -> String {
        WAIT.until(line, || Some(self.run(line)).filter(|run| run.status == 0))
            .out
    }

    /// Waits for a master, and returns its machine.
    #[track_caller]
    fn master(&self) -> usize {
        WAIT.until("a master", || {
            let state = self.run("getSyncStateSet -b broker-a").out;
            (0..self.ports.len())
                .find(|machine| state.contains(&format!("#MasterAddr\t{}", self.broker(*machine))))
        })
    }

    /// Waits until the topic has just these bodies. Repeats count once, since a repeated send may be stored twice.
    #[track_caller]
    fn assert_has(&self, topic: &str, bodies: &[&str]) {
        WAIT.until(&format!("{topic} has {bodies:?}"), || {
            let found = self.run(&format!("topic consume {topic} --each body")).out;
            let mut found = Vec::from_iter(found.lines());
            found.dedup();
            found == bodies
        });
    }

    /// Empty if the key has no value.
    fn broker_key(&self, machine: usize, key: &str) -> String {
        let keys = self.ok(&format!("getBrokerConfig -b {}", self.broker(machine)));
        let value = |line: &str| {
            Some(
                line.strip_prefix(key)?
                    .trim_start()
                    .strip_prefix('=')?
                    .trim()
                    .to_owned(),
            )
        };
        keys.lines().find_map(value).unwrap_or_default()
    }

    async fn client(&self, name: &str, password: &str) -> Client {
        let builder = Client::builder()
            .name_servers(self.name_servers())
            .credentials(Credentials::new(name, password));
        builder
            .tls_ca(self.path("cluster.ca.pem"))
            .build()
            .await
            .unwrap()
    }
}

#[track_caller]
fn assert_says(text: &str, words: &[&str]) {
    assert!(
        words.iter().all(|word| text.contains(word)),
        "{words:?} are not all in: {text}"
    );
}
