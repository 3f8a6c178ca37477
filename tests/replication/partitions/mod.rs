//! Three name servers, three brokers and two applications, each on a host of its own, while processes end or stand
//! still and the network is slow or divided. Whatever a client was told must be true at the end.
//!
//! `MINIMQ_SOAK_S` says for how many seconds there are faults, `MINIMQ_SOAK_SEED` which ones.

mod check;
mod client;
mod faults;
mod network;
mod node;

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use network::{Network, address};
use node::Node;

use minimq_testkit::Keys;

use crate::replication::load::now;
use crate::replication::{WAIT, log};

// Hosts are numbered: name servers below `NAME_SERVERS`, then brokers below `SERVERS`, then clients below `HOSTS`.
const NAME_SERVERS: usize = 3;
const SERVERS: usize = 6;
const HOSTS: usize = 8;

const TEST: &str = "replication::partitions::whatever_clients_were_told_is_true_after_all_faults";
/// Tells a process of this test what it is: `faults SEED`, or `client NUMBER NAME_SERVERS FILE`.
const PART: &str = "MINIMQ_TEST_PART";

/// Runs this test in another process, as a part of it.
fn part(mut command: Command, part: &str) -> Command {
    command.args([TEST, "--exact", "--ignored", "--nocapture"]);
    command.env(PART, part);
    command
}

fn this_program() -> String {
    let program = std::env::current_exe().unwrap();
    program.into_os_string().into_string().unwrap()
}

#[test]
#[ignore = "a soak; .ci/run runs it"]
fn whatever_clients_were_told_is_true_after_all_faults() {
    let own_part = std::env::var(PART).unwrap_or_default();
    match *own_part.split(' ').collect::<Vec<_>>() {
        ["faults", seed] => {
            // This process runs no other test, so the turn only gives the brokers the leases that users have.
            minimq_testkit::turn::take_alone();
            with_faults(seed.parse().unwrap());
        }
        ["client", number, name_servers, file] => {
            client::run(number.parse().unwrap(), name_servers, Path::new(file));
        }
        _ => {
            if let Some(reason) = network::why_not() {
                return minimq_testkit::skip(&format!(
                    "no network namespaces with a bridge: {reason}"
                ));
            }
            let seed = std::env::var("MINIMQ_SOAK_SEED");
            let seed = seed.unwrap_or_else(|_| "1".to_owned());
            let command = network::unshared(&this_program());
            let output = part(command, &format!("faults {seed}")).output().unwrap();
            println!("{}", String::from_utf8_lossy(&output.stdout));
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "MINIMQ_SOAK_SEED={seed}: {errors}");
        }
    }
}

fn name_servers(network: &Network, folder: &Path) -> Vec<Node> {
    let addresses = (0..NAME_SERVERS).map(|id| format!("{}:9876", address(id)));
    let addresses: Vec<String> = addresses.collect();
    let start = |id: usize| {
        let folder = folder.join(format!("n{id}"));
        let keys = Keys::electing_name_server(&folder, id, &addresses);
        let program = env!("CARGO_BIN_EXE_mqnamesrv");
        Node::start(network, id, program, folder, keys)
    };
    (0..NAME_SERVERS).map(start).collect()
}

fn brokers(network: &Network, folder: &Path, name_servers: &str, min_in_sync: u64) -> Vec<Node> {
    let start = |host: usize| {
        let id = host - NAME_SERVERS;
        let folder = folder.join(format!("b{id}"));
        let keys = Keys::broker(&folder)
            .with_metrics()
            .with([
                "listenPort=10911",
                "brokerName=b",
                "brokerRole=SYNC_MASTER",
                "enableControllerMode=true",
            ])
            .set("brokerIP1", address(host))
            .set("brokerId", id)
            .set("minInSyncReplicas", min_in_sync)
            .set("namesrvAddr", name_servers);
        let program = env!("CARGO_BIN_EXE_mqbroker");
        Node::start(network, host, program, folder, keys)
    };
    (NAME_SERVERS..SERVERS).map(start).collect()
}

/// Starts a client, and returns when it sends and consumes.
fn start_client(network: &Network, host: usize, name_servers: &str, file: &Path) -> Child {
    let number = host - SERVERS;
    let command = network.command(host, &this_program());
    let role = format!("client {number} {name_servers} {}", file.display());
    let mut client = part(command, &role)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(client.stdout.take().unwrap()).lines();
    let begins = |line: std::io::Result<String>| line.unwrap().ends_with("sends and consumes");
    assert!(lines.any(begins), "client {number} has ended");
    std::thread::spawn(move || {
        let lines = lines.map_while(Result::ok);
        lines
            .filter(|line| line.starts_with("client "))
            .for_each(|line| println!("{line}"));
    });
    client
}

fn with_faults(seed: u64) {
    // It stays after a failure.
    let folder = tempfile::tempdir().unwrap().keep();
    println!("MINIMQ_SOAK_SEED={seed}, files in {}", folder.display());
    let mut network = Network::new(HOSTS);
    let addresses = (0..NAME_SERVERS).map(|id| format!("{}:9876", address(id)));
    let addresses = addresses.collect::<Vec<_>>().join(";");
    let mut nodes = name_servers(&network, &folder);
    let min_in_sync = 1 + seed % 2;
    nodes.extend(brokers(&network, &folder, &addresses, min_in_sync));
    let files = (SERVERS..HOSTS).map(|host| folder.join(format!("client{host}")));
    let files: Vec<PathBuf> = files.collect();
    let start = |(host, file): (usize, &PathBuf)| start_client(&network, host, &addresses, file);
    let clients = (SERVERS..HOSTS).zip(&files).map(start);
    let clients: Vec<Child> = clients.collect();

    let length = std::env::var("MINIMQ_SOAK_S").map_or(20, |text| text.parse().unwrap());
    let begun = now();
    faults::cause(seed, Duration::from_secs(length), &mut network, &mut nodes);
    let healed = now() - begun;
    for mut client in clients {
        drop(client.stdin.take());
        assert!(client.wait().unwrap().success(), "a client failed");
    }
    nodes.iter_mut().for_each(Node::check);
    let stores: Vec<&Path> = nodes[NAME_SERVERS..]
        .iter()
        .map(|node| &*node.folder)
        .collect();
    WAIT.until("the same log on all brokers", || {
        let first = log(stores[0]);
        stores[1..].iter().all(|other| log(other) == first)
    });

    let told: Vec<_> = files.iter().map(|file| client::read(file)).collect();
    for (begin, length) in check::without_service(&told) {
        let begin = begin.saturating_sub(begun).as_secs_f32();
        println!("{begin:5.1} s: no message taken for {length:.1?}");
    }
    println!("{:5.1} s: no faults any more", healed.as_secs_f32());
    let breaches = check::breaches(&log(stores[0]), &epochs(stores[0]), &told);
    let some = &breaches[..breaches.len().min(10)];
    assert!(some.is_empty(), "{} breaches: {some:#?}", breaches.len());
    drop(nodes);
    std::fs::remove_dir_all(folder).unwrap();
}

/// Where each epoch begins in a store's log.
fn epochs(store: &Path) -> Vec<i64> {
    let text = std::fs::read_to_string(store.join("epochs")).unwrap();
    let lines = text.lines().filter_map(|line| line.strip_prefix("epoch\t"));
    let begins = lines.map(|line| line.split('\t').nth(1).unwrap().parse().unwrap());
    begins.collect()
}
