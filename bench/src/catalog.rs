//! Benchmarks a large cluster with and without a catalog: the startup of a new broker set, the failover time, and the
//! send throughput.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command as Process;
use std::time::Instant;

use anyhow::{Context, ensure};
use minimq_protocol::body::{BrokerReplicasInfo, TopicConfig};
use minimq_protocol::catalog::map::{Status, StatusQuery};
use minimq_protocol::catalog::sets::{CatalogMembership, MembershipReport};
use minimq_protocol::code::request;
use minimq_protocol::{Command, SerializeType};
use minimq_remoting::address::reserve;

use crate::builds::send_rate;
use crate::frames::RequestFactory;
use crate::options::CatalogOptions;
use crate::output::print_line;
use crate::peer::call_once;
use crate::ratios::{
    ROUNDS_PER_START, measure_alternately, print_comparison, print_comparison_header,
    print_median_ratios, wait_until_idle,
};
use crate::suite::{Server, TempFolder, wait_for};
use crate::topic::{bulk_creation, master_in_route, route_request};

/// The cluster that gets the catalog.
const CLUSTER: &str = "DefaultCluster";
/// A second cluster on the same name servers, without a catalog.
const PLAIN_CLUSTER: &str = "PlainCluster";
const NAME_SERVERS: usize = 3;
/// For the sets that get no load. By default each broker allocates 2 GiB.
const SMALL_LOG: &str = "mappedFileSizeCommitLog=16777216";

struct Cluster<'o> {
    options: &'o CatalogOptions,
    sets: Vec<BrokerSet>,
    name_servers: Vec<Server>,
}

struct BrokerSet {
    name: String,
    brokers: Vec<Server>,
}

struct NewSet {
    name: String,
    broker: Server,
    ready_ms: f64,
}

fn ms_since(started: Instant) -> f64 {
    started.elapsed().as_secs_f64() * 1e3
}

fn topic_name(number: u32) -> String {
    format!("BenchTopic{number}")
}

/// The ports are reserved first, since each server needs all addresses.
fn start_name_servers(options: &CatalogOptions) -> anyhow::Result<Vec<Server>> {
    let (mut reserved, mut peers) = (Vec::new(), Vec::new());
    for id in 0..NAME_SERVERS {
        let socket = reserve((Ipv4Addr::LOCALHOST, 0).into())?;
        peers.push(format!("n{id}-{}", socket.local_addr()?));
        reserved.push(socket);
    }
    let mut servers = Vec::new();
    for (id, socket) in reserved.iter().enumerate() {
        let folder = TempFolder(options.folder.join(format!("n{id}")));
        folder.create()?;
        let mut process = Process::new(options.programs.join("mqnamesrv"));
        process
            .env("HOME", &folder.0)
            .args(["--listen", &socket.local_addr()?.to_string()])
            .args(["--set", "enableControllerInNamesrv=true"])
            .args(["--set", &format!("controllerDLegerSelfId=n{id}")])
            .args([
                "--set",
                &format!("controllerDLegerPeers={}", peers.join(";")),
            ]);
        servers.push(Server::start(process, folder)?);
    }
    Ok(servers)
}

impl<'o> Cluster<'o> {
    /// Only the sets that will fail over get a slave.
    fn start(options: &'o CatalogOptions) -> anyhow::Result<Self> {
        let mut cluster = Self {
            options,
            sets: Vec::new(),
            name_servers: start_name_servers(options)?,
        };
        for number in 0..usize::from(options.sets) {
            // Each failover uses up one set, and failovers are measured twice: without and with the catalog.
            let will_fail_over = number < 2 * usize::from(options.failovers);
            let (name, setting) = (
                format!("set-{number}"),
                format!("enableControllerMode={will_fail_over}"),
            );
            let brokers = (0..=u8::from(will_fail_over))
                .map(|id| cluster.start_broker(&name, id, &[&setting, SMALL_LOG]));
            let brokers = brokers.collect::<anyhow::Result<_>>()?;
            cluster.sets.push(BrokerSet { name, brokers });
        }
        let topics =
            Vec::from_iter((0..options.topics).map(|number| TopicConfig::new(topic_name(number))));
        for set in &cluster.sets {
            let master = cluster.wait_for_master(set)?;
            for request in bulk_creation(&topics) {
                call_once(master, &request)?;
            }
        }
        Ok(cluster)
    }

    fn name_server_list(&self) -> String {
        Vec::from_iter(
            self.name_servers
                .iter()
                .map(|server| server.addr.to_string()),
        )
        .join(";")
    }

    fn start_broker(&self, set: &str, id: u8, extra_settings: &[&str]) -> anyhow::Result<Server> {
        let folder = TempFolder(self.options.folder.join(format!("{set}-{id}")));
        let settings: [&str; 3] = [
            &format!("brokerName={set}"),
            &format!("brokerId={id}"),
            &format!("namesrvAddr={}", self.name_server_list()),
        ];
        Server::broker(
            &self.options.programs.join("mqbroker"),
            folder,
            &[&settings, extra_settings].concat(),
        )
    }

    fn ask_name_servers(&self, request: &Command) -> anyhow::Result<Command> {
        let mut answers = self
            .name_servers
            .iter()
            .map(|server| call_once(server.addr, request));
        answers
            .find_map(Result::ok)
            .with_context(|| format!("no name server has accepted request {}", request.code))
    }

    /// Looks up a set's master in the route of the topic that is named after the set. Every set has such a topic.
    fn routed_master(&self, set: &str) -> anyhow::Result<SocketAddr> {
        master_in_route(&self.ask_name_servers(&route_request(set))?)
    }

    /// Waits until all brokers of the set are in sync and the route has a master. Returns the master's address.
    fn wait_for_master(&self, set: &BrokerSet) -> anyhow::Result<SocketAddr> {
        wait_for(&format!("the brokers of {}", set.name), || {
            if set.brokers.len() > 1 {
                let answer = self
                    .ask_name_servers(&Command::request(request::CONTROLLER_GET_SYNC_STATE_DATA))?;
                let sets = BrokerReplicasInfo::from_json(&answer.body)?.replicas_info_table;
                let in_sync = sets.get(&set.name).map(|set| set.in_sync_replicas.len());
                ensure!(
                    in_sync == Some(set.brokers.len()),
                    "the slave is not in sync"
                );
            }
            self.routed_master(&set.name)
        })
    }

    fn wait_until_idle(&self) -> anyhow::Result<()> {
        let brokers = self.sets.iter().flat_map(|set| &set.brokers);
        wait_until_idle(&Vec::from_iter(
            brokers.chain(&self.name_servers).map(Server::pid),
        ))
    }

    /// Kills a set's master. Returns the time until the route names a new master and a send to it succeeds.
    fn failover_ms(&mut self, index: usize) -> anyhow::Result<f64> {
        let master = self.wait_for_master(&self.sets[index])?;
        let requests = RequestFactory {
            serialize: SerializeType::Json,
            queues: 1,
            size: 1,
        };
        let send = requests.send(&topic_name(0), 0, 1)?;
        call_once(master, &send)?;
        let started = Instant::now();
        // Dropping a `Server` kills its process.
        self.sets[index]
            .brokers
            .retain(|broker| broker.addr != master);
        wait_for("a new master", || {
            call_once(self.routed_master(&self.sets[index].name)?, &send)
        })?;
        Ok(ms_since(started))
    }

    fn failovers_ms(&mut self, first_set: usize) -> anyhow::Result<Vec<f64>> {
        self.wait_until_idle()?;
        let sets = (first_set..).take(self.options.failovers.into());
        sets.map(|index| self.failover_ms(index)).collect()
    }

    fn init_catalog(&self) -> anyhow::Result<()> {
        let started = Instant::now();
        let mut process = Process::new(self.options.programs.join("mqadmin"));
        process.args(["cluster", "init", "--yes", "-n", &self.name_server_list()]);
        let output = process
            .output()
            .with_context(|| format!("cannot start {process:?}"))?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        let took = started.elapsed();
        let request = Command::request(request::GET_CATALOG_STATUS)
            .with_ext("clusterName", CLUSTER)
            .with_body(StatusQuery::default().to_wire());
        let status =
            Status::from_json(&wait_for("a leader", || self.ask_name_servers(&request))?.body)?;
        ensure!(
            status.entries >= self.options.topics.into(),
            "the catalog lacks topics"
        );
        print_line(format_args!(
            "`cluster init` takes {took:.1?} for {} sets, and makes {} entries with {} KiB\n",
            self.sets.len(),
            status.entries,
            status.bytes >> 10
        ))
    }

    /// Starts a set of one broker, and measures the time until it serves requests. In `CLUSTER` it must also have
    /// joined the catalog.
    fn add_set(&self, name: &str, cluster: &str) -> anyhow::Result<NewSet> {
        let started = Instant::now();
        let broker = self.start_broker(name, 0, &[&format!("brokerClusterName={cluster}")])?;
        let expected = if cluster == CLUSTER {
            CatalogMembership::Member
        } else {
            CatalogMembership::NoCatalog
        };
        wait_for("a new set", || {
            let answer = call_once(
                self.routed_master(name)?,
                &Command::request(request::GET_CATALOG_STANDING),
            )?;
            let report = MembershipReport::from_json(&answer.body)?;
            ensure!(
                report.serves && report.standing == expected,
                "its standing is {}",
                report.standing
            );
            Ok(())
        })?;
        let ready_ms = ms_since(started);
        // The other sets now query the new set for the consumers of their topics, which would take CPU time from the
        // next measurement.
        self.wait_until_idle()?;
        Ok(NewSet {
            name: name.to_owned(),
            broker,
            ready_ms,
        })
    }
}

pub fn run(options: &CatalogOptions) -> anyhow::Result<()> {
    ensure!(
        options.failovers <= options.sets / 2,
        "each failover takes a set of its own: --failovers may be half of --sets at most"
    );
    let mut cluster = Cluster::start(options)?;
    let before = cluster.failovers_ms(0)?;
    cluster.init_catalog()?;
    let after = cluster.failovers_ms(before.len())?;
    let (mut ready_ms, mut sends) = (Vec::new(), Vec::new());
    for round in 0..options.rounds {
        let add =
            |cluster_name| cluster.add_set(&format!("new-{round}-{cluster_name}"), cluster_name);
        let sets = [add(CLUSTER)?, add(PLAIN_CLUSTER)?];
        ready_ms.push(sets.each_ref().map(|set| set.ready_ms));
        sends.extend(measure_alternately(ROUNDS_PER_START, |side| {
            let NewSet { name, broker, .. } = &sets[side];
            send_rate(
                broker,
                &format!("Bench-{name}"),
                options.seconds.as_secs_f64(),
            )
        })?);
    }
    print_comparison_header()?;
    print_comparison(("a new set is ready, ms", "no catalog", ready_ms))?;
    let failovers = after.into_iter().zip(before).map(Into::into).collect();
    print_comparison(("failover, ms", "no catalog", failovers))?;
    print_line(format_args!(""))?;
    print_median_ratios("a set without a catalog", [("send 1 KiB, 8×32", sends)])
}
