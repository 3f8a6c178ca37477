//! A cluster of processes. Its name servers are called `n0` to `n2`. The brokers of the set `broker-a` are `a`, `a1`
//! and `a2`, and the filter server of `a` is `a-filter`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command as Process;

use minimq_client::Client;
use minimq_protocol::Command;
use minimq_protocol::body::ClusterInfo;
use minimq_protocol::code::request;
use minimq_remoting::{Credentials, RequestSigner};
use minimq_testkit::{Keys, Program, Signal, ports, turn};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::broker_process::Wire;
use crate::mqadmin::support::{Run, WAIT, finish, tool};

#[derive(Clone, Copy)]
pub(crate) struct Account<'a> {
    pub(crate) name: &'a str,
    pub(crate) secret: &'a str,
}

/// A Super user of the brokers, and an admin account of the name servers.
pub(crate) const OPERATOR: Account<'static> = Account {
    name: "operator",
    secret: "secret-of-operator",
};
/// The brokers sign with it.
pub(crate) const BROKERS: Account<'static> = Account {
    name: "brokers",
    secret: "secret-of-brokers",
};

const CHECKS_USERS: [&str; 2] = ["authenticationEnabled=true", "authorizationEnabled=true"];

#[derive(Default)]
#[must_use]
pub(crate) struct Setup {
    sets: &'static str,
    name_servers: usize,
    slaves: usize,
    has_users: bool,
    has_filter_servers: bool,
    keys: Vec<String>,
}

impl Setup {
    /// One name server, and a set for each letter.
    pub(crate) fn sets(sets: &'static str) -> Self {
        Self {
            sets,
            name_servers: 1,
            ..Self::default()
        }
    }

    pub(crate) fn three_name_servers(self) -> Self {
        Self {
            name_servers: 3,
            ..self
        }
    }

    /// In each set.
    pub(crate) fn slaves(self, slaves: usize) -> Self {
        Self { slaves, ..self }
    }

    pub(crate) fn elections(self) -> Self {
        self.keys([
            "enableControllerMode=true",
            "brokerHeartbeatInterval=500",
            "brokerRole=SYNC_MASTER",
        ])
    }

    /// Elected sets of two, in which either broker goes on alone.
    pub(crate) fn elected_pairs(self) -> Self {
        self.slaves(1).elections().keys(["minInSyncReplicas=1"])
    }

    /// Brokers check users, and name servers the accounts of `plain_acl.yml`. Commands and requests are those of
    /// [`OPERATOR`].
    pub(crate) fn users(self) -> Self {
        let first_user = json!({ "username": OPERATOR.name, "password": OPERATOR.secret });
        let own = json!({ "accessKey": BROKERS.name, "secretKey": BROKERS.secret });
        Self {
            has_users: true,
            ..self
        }
        .keys(CHECKS_USERS)
        .keys([
            format!("initAuthenticationUser={first_user}"),
            format!("innerClientAuthenticationCredentials={own}"),
        ])
    }

    /// One for each broker, which starts and stops with it.
    pub(crate) fn filter_servers(self) -> Self {
        Self {
            has_filter_servers: true,
            ..self
        }
    }

    /// For all brokers.
    pub(crate) fn keys(mut self, keys: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.keys.extend(keys.into_iter().map(Into::into));
        self
    }

    pub(crate) fn start(self) -> TestCluster {
        let cluster = self.start_without_catalog();
        cluster.ok("cluster init");
        cluster
    }

    pub(crate) fn start_without_catalog(self) -> TestCluster {
        if self.slaves > 0 {
            turn::take_for_elections();
        }
        let mut cluster = TestCluster {
            servers: BTreeMap::new(),
            name_servers: (0..self.name_servers)
                .map(|_| ports::unused_address().to_string())
                .collect(),
            folder: tempfile::tempdir().unwrap(),
            setup: self,
        };
        cluster.add_name_servers();
        for set in cluster.setup.sets.chars() {
            cluster.add_set(&set.to_string());
        }
        cluster
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Role {
    NameServer,
    Broker,
    FilterServer,
}

struct Server {
    role: Role,
    addr: String,
    keys: Keys,
    /// The process of its last start, which may have ended.
    program: Option<Program>,
    is_running: bool,
}

pub(crate) struct TestCluster {
    servers: BTreeMap<String, Server>,
    name_servers: Vec<String>,
    folder: TempDir,
    setup: Setup,
}

/// Starts and stops servers.
impl TestCluster {
    fn define(&mut self, name: &str, role: Role, addr: String, keys: Keys) {
        let keys = keys.set("listenPort", addr.rsplit(':').next().unwrap());
        self.servers.insert(
            name.to_owned(),
            Server {
                role,
                addr,
                keys,
                program: None,
                is_running: false,
            },
        );
    }

    fn add_name_servers(&mut self) {
        let accounts = [OPERATOR, BROKERS].map(|account| {
            json!({
                "accessKey": account.name,
                "secretKey": account.secret,
                "admin": true,
            })
        });
        let accounts = self.write(
            "plain_acl.yml",
            &json!({ "accounts": accounts }).to_string(),
        );
        for (id, addr) in self.name_servers.clone().into_iter().enumerate() {
            let name = format!("n{id}");
            let mut keys = Keys::electing_name_server(&self.folder(&name), id, &self.name_servers);
            if self.setup.has_users {
                keys = signing(keys)
                    .set("aclEnable", true)
                    .set("aclFile", accounts.display());
            }
            self.define(&name, Role::NameServer, addr, keys);
            self.start(&name);
        }
    }

    /// Starts the brokers of a new set, and returns when they have registered.
    pub(crate) fn add_set(&mut self, set: &str) {
        for id in 0..=self.setup.slaves {
            let name = self.define_broker(set, id);
            self.start(&name);
            // Waiting for a master makes the first broker the master of an elected set.
            self.master(set);
        }
    }

    /// Returns the name under which the broker can be started.
    pub(crate) fn define_broker(&mut self, set: &str, id: usize) -> String {
        let name = if id == 0 {
            set.to_owned()
        } else {
            format!("{set}{id}")
        };
        let addr = format!("127.0.0.1:{}", ports::for_broker());
        if self.setup.has_filter_servers {
            let mut keys = Keys::filter_server(&addr)
                .with(["filterServerIP=127.0.0.1", "shutdownDrainTime=0"]);
            if self.setup.has_users {
                keys = signing(keys).with(CHECKS_USERS).set(
                    "authConfigPath",
                    self.folder(&name).join("config").display(),
                );
            }
            self.define(
                &format!("{name}-filter"),
                Role::FilterServer,
                ports::unused_address().to_string(),
                keys,
            );
        }
        let keys = Keys::broker(&self.folder(&name))
            .with_metrics()
            .with(["maxHashSlotNum=5000", "maxIndexNum=40000"])
            .set("brokerName", format!("broker-{set}"))
            .set("brokerId", id)
            .set("namesrvAddr", self.name_servers())
            .with((id > 0).then_some("brokerRole=SLAVE"))
            .with(&self.setup.keys);
        self.define(&name, Role::Broker, addr, keys);
        name
    }

    fn server(&mut self, name: &str) -> &mut Server {
        self.servers.get_mut(name).expect("a server of this name")
    }

    fn filter_server_of(&self, name: &str) -> Option<String> {
        Some(format!("{name}-filter")).filter(|name| self.servers.contains_key(name))
    }

    /// Sets keys for the next start.
    pub(crate) fn set_keys(&mut self, name: &str, keys: impl IntoIterator<Item = impl AsRef<str>>) {
        let server = self.server(name);
        server.keys = server.keys.clone().with(keys);
    }

    /// Starts only this process, and does not wait for it.
    pub(crate) fn spawn(&mut self, name: &str) -> &mut Program {
        let server = self.server(name);
        assert!(!server.is_running, "{name} runs already");
        server.is_running = true;
        let command = server.keys.command(match server.role {
            Role::NameServer => env!("CARGO_BIN_EXE_mqnamesrv"),
            Role::Broker => env!("CARGO_BIN_EXE_mqbroker"),
            Role::FilterServer => env!("CARGO_BIN_EXE_mqfiltersrv"),
        });
        server.program.insert(Program::spawn(command))
    }

    /// The log of a server that must not start.
    pub(crate) fn refused_start(&mut self, name: &str) -> String {
        assert!(!self.spawn(name).wait().success());
        self.server(name).is_running = false;
        self.program(name).log()
    }

    /// Returns when the server listens, and the running name servers know it.
    pub(crate) fn start(&mut self, name: &str) {
        self.spawn(name).wait_until_ready();
        if self.server(name).role == Role::Broker {
            self.wait_for_registration(name);
        }
        if let Some(filter_server) = self.filter_server_of(name) {
            self.start(&filter_server);
            let route = Command::request(request::GET_ROUTEINFO_BY_TOPIC)
                .with_ext("topic", &format!("broker-{}", &name[..1]));
            self.wait_until_listed(&filter_server, &route);
        }
    }

    pub(crate) fn wait_for_registration(&self, broker: &str) {
        self.wait_until_listed(broker, &Command::request(request::GET_BROKER_CLUSTER_INFO));
    }

    /// Waits until an elected set has this many members in sync, including its master.
    pub(crate) fn wait_until_in_sync(&self, set: &str, members: usize) {
        WAIT.until("the slaves are in sync", || {
            let state = self.ok(&format!("getSyncStateSet -b {set}"));
            state.matches("\nInSyncReplica").count() == members
        });
    }

    fn wait_until_listed(&self, name: &str, request: &Command) {
        for name_server in self.running(Role::NameServer) {
            WAIT.until(&format!("{name_server} knows {name}"), || {
                String::from_utf8_lossy(&self.call(name_server, request.clone()).body)
                    .contains(self.addr(name))
            });
        }
    }

    pub(crate) fn stop(&mut self, name: &str) {
        self.end(name, Signal::TERM);
    }

    pub(crate) fn kill(&mut self, name: &str) {
        self.end(name, Signal::KILL);
    }

    fn end(&mut self, name: &str, signal: Signal) {
        if let Some(filter_server) = self
            .filter_server_of(name)
            .filter(|name| self.servers[name].is_running)
        {
            self.kill(&filter_server);
        }
        let status = self.program(name).end(signal);
        assert!(
            signal == Signal::KILL || status.success(),
            "{name}: {status}"
        );
        self.server(name).is_running = false;
    }

    /// Removes the files of a stopped server.
    pub(crate) fn wipe(&self, name: &str) {
        assert!(!self.servers[name].is_running, "{name} runs");
        std::fs::remove_dir_all(self.folder(name)).unwrap();
    }

    /// The process of its last start.
    pub(crate) fn program(&mut self, name: &str) -> &mut Program {
        self.server(name).program.as_mut().expect("it has started")
    }

    fn running(&self, role: Role) -> impl Iterator<Item = &str> {
        let running = self
            .servers
            .iter()
            .filter(move |(_, server)| server.role == role && server.is_running);
        running.map(|(name, _)| name.as_str())
    }
}

/// Talks to the servers.
impl TestCluster {
    pub(crate) fn addr(&self, name: &str) -> &str {
        &self.servers[name].addr
    }

    /// The addresses of the running brokers.
    pub(crate) fn brokers(&self) -> impl Iterator<Item = &str> {
        self.running(Role::Broker).map(|name| self.addr(name))
    }

    /// The addresses of the name servers, in the form of `namesrvAddr`.
    pub(crate) fn name_servers(&self) -> String {
        self.name_servers.join(";")
    }

    pub(crate) fn folder(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes a file into the folder in which commands run.
    pub(crate) fn write(&self, file: &str, text: &str) -> PathBuf {
        let path = self.folder.path().join(file);
        std::fs::write(&path, text).unwrap();
        path
    }

    /// Waits until a running broker is the master of the set, and returns its name.
    pub(crate) fn master(&self, set: &str) -> String {
        WAIT.until(&format!("set {set} has a master"), || {
            let answer = self.call(
                self.running(Role::NameServer).next()?,
                Command::request(request::GET_BROKER_CLUSTER_INFO),
            );
            let sets = ClusterInfo::from_json(&answer.body).ok()?.broker_addr_table;
            let addr = sets.get(&format!("broker-{set}"))?.broker_addrs.get(&0)?;
            self.running(Role::Broker)
                .find(|name| self.addr(name) == addr)
                .map(str::to_owned)
        })
    }

    /// Waits until each set whose master answers has applied the catalog's revision.
    pub(crate) fn settle(&self) {
        WAIT.until("the sets apply the catalog", || {
            let status: Value =
                serde_json::from_str(&self.run("cluster status --json").out).ok()?;
            let is_current =
                |set: &Value| set["revision"].is_null() || set["revision"] == status["revision"];
            status["sets"]
                .as_array()?
                .iter()
                .all(is_current)
                .then_some(())
        });
    }

    fn account(&self) -> Option<Account<'static>> {
        self.setup.has_users.then_some(OPERATOR)
    }

    /// `mqadmin` with this line, which is split at spaces.
    pub(crate) fn command(&self, line: &str) -> Process {
        self.command_as(self.account(), line)
    }

    fn command_as(&self, account: Option<Account<'_>>, line: &str) -> Process {
        let mut command = tool();
        command
            .args(line.split_whitespace())
            .current_dir(self.folder.path())
            .env("NAMESRV_ADDR", self.name_servers());
        if let Some(account) = account {
            command
                .env("MINIMQ_ACCESS_KEY", account.name)
                .env("MINIMQ_SECRET_KEY", account.secret);
        }
        command
    }

    pub(crate) fn run(&self, line: &str) -> Run {
        finish(&mut self.command(line))
    }

    pub(crate) fn run_as(&self, account: Account<'_>, line: &str) -> Run {
        finish(&mut self.command_as(Some(account), line))
    }

    /// The output of a command that must succeed. It may warn.
    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        let run = self.run(line);
        assert_eq!(run.status, 0, "{line}: {run:?}");
        run.out
    }

    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --json"))).unwrap()
    }

    /// The error message of a command that must end with this status.
    #[track_caller]
    pub(crate) fn fails(&self, line: &str, status: i32) -> String {
        let run = self.run(line);
        assert_eq!(run.status, status, "{line}: {run:?}");
        run.err
    }

    pub(crate) fn call(&self, name: &str, request: Command) -> Command {
        match self.account() {
            Some(account) => self.call_as(account, name, request),
            None => Wire::connect(self.addr(name)).unwrap().call(&request),
        }
    }

    pub(crate) fn call_as(
        &self,
        account: Account<'_>,
        name: &str,
        mut request: Command,
    ) -> Command {
        Credentials::new(account.name, account.secret).sign(&mut request);
        Wire::connect(self.addr(name)).unwrap().call(&request)
    }

    pub(crate) async fn client(&self) -> Client {
        let mut builder = Client::builder().name_servers(self.name_servers());
        if let Some(account) = self.account() {
            builder = builder.credentials(Credentials::new(account.name, account.secret));
        }
        builder.build().await.unwrap()
    }
}

fn signing(keys: Keys) -> Keys {
    keys.set("accessKey", BROKERS.name)
        .set("secretKey", BROKERS.secret)
}
