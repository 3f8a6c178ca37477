//! Three `minimq node` processes with a key, and so with TLS and users. Requests are signed by their administrator.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command as Process;
use std::time::Duration;

use anyhow::{Context, ensure};
use minimq_protocol::Command;
use minimq_protocol::body::KvTable;
use minimq_protocol::code::request;
use minimq_remoting::Credentials;

use super::launch::{Launcher, port_above, probe_http, wait_until_ready};
use super::system::{Load, System, plain_options};
use crate::access::{Access, Login};
use crate::endpoint::Endpoint;
use crate::measure::Report;
use crate::options::CommonOptions;
use crate::peer::tls_handshake;
use crate::suite::{NO_DISK_LIMIT, Server, wait_for};
use crate::topic::{master_in_route, route_request};

const ADMIN: &str = "admin";
/// The name of the broker set, and so of a topic that always exists.
pub(super) const SET: &str = "broker-a";
// Distances from a node's first port (docs/reference/nodes.md).
pub(super) const PROXY_PORT: u16 = 4;
const BROKER_PORT: u16 = 10;
const METRICS_PORT: u16 = 15;

pub(super) struct Cluster {
    pub(super) nodes: Vec<Server>,
    program: PathBuf,
    key: PathBuf,
    password: String,
    /// Declared last, so that its folder is removed after the nodes have ended.
    _launcher: Launcher,
}

impl Cluster {
    pub(super) fn start(programs: &Path, launcher: Launcher) -> anyhow::Result<Self> {
        let (program, key) = (
            programs.join("minimq"),
            launcher.folder().join("cluster.key"),
        );
        let password = create_key(&program, &key)?;
        let mut cluster = Self::spawn(program, key, password, launcher)?;
        cluster.wait_until_ready()?;
        // The scrub's first pass would otherwise disturb only the first round. The next pass begins minutes later.
        wait_for("the first pass of the scrub", || {
            ensure!(!cluster.counters("store.scrub_passes")?.contains(&0));
            Ok(())
        })?;
        Ok(cluster)
    }

    fn spawn(
        program: PathBuf,
        key: PathBuf,
        password: String,
        launcher: Launcher,
    ) -> anyhow::Result<Self> {
        // Nodes listen only on loopback if all their peers do.
        let peers = launcher.addrs().map(|addr| addr.to_string()).join(",");
        let mut nodes = Vec::new();
        for addr in launcher.addrs() {
            let mut command = launcher.command(&program);
            command.args([
                "node",
                "--peers",
                &peers,
                "--port",
                &addr.port().to_string(),
            ]);
            command.arg("--key").arg(&key);
            command.arg("--data").arg(launcher.data_folder(addr));
            command.args(["--set", NO_DISK_LIMIT]);
            nodes.push(launcher.spawn(command, addr)?);
        }
        Ok(Self {
            nodes,
            program,
            key,
            password,
            _launcher: launcher,
        })
    }

    /// Starts three more nodes with the same key, as at a second site, and does not wait for them.
    pub(super) fn spawn_twin(&self, launcher: Launcher) -> anyhow::Result<Self> {
        Self::spawn(
            self.program.clone(),
            self.key.clone(),
            self.password.clone(),
            launcher,
        )
    }

    pub(super) fn gateway(&self) -> SocketAddr {
        port_above(self.nodes[0].addr, PROXY_PORT)
    }

    /// The name server and the proxy are those of the master's node.
    pub(super) fn access(&self) -> anyhow::Result<Access> {
        let master = self.nodes[self.master_index()?].addr;
        Ok(Access {
            name_server: master,
            proxy: port_above(master, PROXY_PORT),
            login: Some(Login {
                user: ADMIN.to_owned(),
                password: self.password.clone(),
                credentials: self.key.with_extension("admin.yml"),
                authorities: self.ca(),
            }),
            pids: self.pids(),
        })
    }

    /// A command of `mqadmin`, which reaches the cluster at `addr`.
    pub(super) fn admin<const N: usize>(&self, addr: SocketAddr, words: [&str; N]) -> Process {
        let mut command = Process::new(&self.program);
        command
            .arg("admin")
            .args(words)
            .args(["-n", &addr.to_string()]);
        command
            .arg("--credentials")
            .arg(self.key.with_extension("admin.yml"));
        command.arg("--tls-ca").arg(self.ca());
        command
    }

    pub(super) fn ca(&self) -> PathBuf {
        self.key.with_extension("ca.pem")
    }

    pub(super) fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        let ca = self.ca();
        wait_until_ready(&mut self.nodes, |node| probe_readiness(node, &ca))
    }

    /// Starts a killed node again, and waits until it is ready.
    pub(super) fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        self.nodes[index].respawn()?;
        let ca = self.ca();
        wait_until_ready(&mut self.nodes[index..=index], |node| {
            probe_readiness(node, &ca)
        })
    }

    fn endpoint(&self, addr: SocketAddr) -> Endpoint {
        Endpoint {
            addr,
            tls_ca: Some(self.ca()),
            credentials: Some(Credentials::new(ADMIN, &self.password)),
        }
    }

    fn brokers(&self) -> impl Iterator<Item = Endpoint> {
        self.nodes
            .iter()
            .map(|node| self.endpoint(port_above(node.addr, BROKER_PORT)))
    }

    /// The master, according to the first name server that has a route.
    pub(super) fn master(&self) -> anyhow::Result<Endpoint> {
        let ask = |node: &Server| self.endpoint(node.addr).call(route_request(SET)).ok();
        let answer = self
            .nodes
            .iter()
            .find_map(ask)
            .context("no name server has a route")?;
        Ok(self.endpoint(master_in_route(&answer)?))
    }

    pub(super) fn master_index(&self) -> anyhow::Result<usize> {
        let master = self.master()?.addr;
        self.brokers()
            .position(|broker| broker.addr == master)
            .context("the master is none of the nodes")
    }

    pub(super) fn load_options(&self, seconds: Duration) -> anyhow::Result<CommonOptions> {
        Ok(CommonOptions {
            tls_ca: Some(self.ca()),
            account: vec![ADMIN.to_owned(), self.password.clone()],
            ..plain_options(self.master()?.addr, self.pids(), seconds)
        })
    }

    pub(super) fn counters(&self, name: &str) -> anyhow::Result<Vec<u64>> {
        let read = |broker: Endpoint| {
            let answer = broker.call(Command::request(request::GET_BROKER_RUNTIME_INFO))?;
            let status = KvTable::from_json(&answer.body)?.table;
            let value = status
                .get(name)
                .with_context(|| format!("a broker's status lacks {name}"))?;
            Ok(value.parse()?)
        };
        self.brokers().map(read).collect()
    }

    pub(super) fn setting(&self, key: &str) -> anyhow::Result<u64> {
        let answer = self
            .master()?
            .call(Command::request(request::GET_BROKER_CONFIG))?;
        Ok(value_after(str::from_utf8(&answer.body)?, &format!("{key}="))?.parse()?)
    }

    pub(super) fn set(&self, key: &str, value: u64) -> anyhow::Result<()> {
        let request = Command::request(request::UPDATE_BROKER_CONFIG)
            .with_body(format!("{key}={value}\n").into_bytes());
        self.brokers()
            .try_for_each(|broker| broker.call(request.clone()).map(drop))
    }
}

impl System for Cluster {
    fn servers(&self) -> &[Server] {
        &self.nodes
    }

    fn run(&self, load: Load, seconds: Duration) -> anyhow::Result<Report> {
        load.run_on_broker(self.load_options(seconds)?)
    }
}

fn probe_readiness(node: SocketAddr, ca: &Path) -> anyhow::Result<()> {
    let stream = tls_handshake(port_above(node, METRICS_PORT), ca)?;
    probe_http(stream, "/readyz")
}

/// Creates a cluster's key, and returns the password of its administrator.
fn create_key(program: &Path, key: &Path) -> anyhow::Result<String> {
    let output = Process::new(program)
        .args(["node", "key"])
        .arg(key)
        .output();
    let output =
        output.with_context(|| format!("cannot start {}: check --programs", program.display()))?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let account = std::fs::read_to_string(key.with_extension("admin.yml"))?;
    Ok(value_after(&account, "secretKey: ")?
        .trim_matches('"')
        .to_owned())
}

fn value_after<'t>(text: &'t str, prefix: &str) -> anyhow::Result<&'t str> {
    let value = text.lines().find_map(|line| line.strip_prefix(prefix));
    value.with_context(|| format!("no line begins with {prefix}"))
}
