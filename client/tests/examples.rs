//! Runs every example with a cluster. Each must print something and end by itself, except the service, which ends on
//! SIGTERM.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use minimq_client::Message;
use minimq_testkit::Program;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{Cluster, WAIT};

const SERVICE: &str = "axum_service";
const NAMES: [&str; 15] = [
    "batch",
    "blocking",
    "broadcast",
    "delay",
    "lite_pull",
    "ordered",
    "quickstart",
    "request_reply",
    "sql_filter",
    "stream",
    "tag_filter",
    "timer",
    "traced",
    "transaction",
    "wasm_filter",
];

/// Path of an example's program. Cargo builds examples together with the tests, in a neighbouring folder.
fn program(name: &str) -> PathBuf {
    let own = std::env::current_exe().unwrap();
    let target = own.ancestors().nth(2).unwrap();
    target.join("examples").join(name)
}

fn command(name: &str, cluster: &Cluster) -> Command {
    let mut command = Command::new(program(name));
    command
        .env("NAMESRV_ADDR", cluster.name_server_addr())
        .env("HOME", cluster.folder());
    command
}

async fn run(name: &str, cluster: &Cluster) {
    let mut command = command(name, cluster);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let started = command.spawn();
    let process = started.unwrap_or_else(|error| panic!("example {name}: {error}"));
    let process = Mutex::new(Some(process));
    WAIT.until_async(&format!("example {name} ends"), async || {
        let mut process = process.lock();
        process.as_mut().unwrap().try_wait().unwrap().is_some()
    })
    .await;
    let output = process.lock().take().unwrap().wait_with_output().unwrap();
    let (said, failed) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    assert!(
        output.status.success(),
        "example {name}: {}\n{said}\n{failed}",
        output.status
    );
    assert!(!said.trim().is_empty(), "example {name} shows nothing");
}

#[test]
fn every_example_is_run() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
    let mut found: Vec<String> = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter_map(|name| name.strip_suffix(".rs").map(str::to_owned))
        .filter(|name| name != "interop" && name != SERVICE)
        .collect();
    found.sort();
    assert_eq!(found, NAMES);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_example_succeeds_and_ends() {
    let cluster = Cluster::start().await;
    let filter_server = cluster.filter_server().await;
    let is_built = |name: &&str| *name != "traced" || cfg!(feature = "opentelemetry");
    for name in NAMES.into_iter().filter(is_built) {
        run(name, &cluster).await;
    }
    filter_server.stop(Duration::ZERO).await;
}

/// The whole answer, with its head.
async fn http_get(address: &str, path: &str) -> String {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn the_service_becomes_ready_and_commits_on_sigterm() {
    let cluster = Cluster::start().await;
    cluster.topic("Payments", 1).await;
    let mut command = command(SERVICE, &cluster);
    command.env("HTTP_ADDR", "127.0.0.1:0");
    let mut service = Program::spawn(command);
    let address = service
        .wait_for_line("listening on ")
        .replace("listening on ", "");
    WAIT.until_async("the service is ready", async || {
        let answer = http_get(&address, "/readyz").await;
        answer.starts_with("HTTP/1.1 200")
    })
    .await;

    let client = cluster.client().await;
    let producer = client.producer("payers").build().await.unwrap();
    let payment = Message::new("Payments", "12.50");
    let queue = producer.send(payment).await.unwrap().queue;
    service.wait_for_line("booked 12.50");
    service.stop();

    let admin = client.admin();
    let committed = admin.consumer_offset("payment-service", &queue).await;
    assert_eq!(committed.unwrap(), Some(1));
}
