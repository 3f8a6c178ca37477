//! Mistakes of new users: docs/reference/errors.md lists them with their error messages. This test makes each mistake,
//! and compares the message with the page.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command as Process, Stdio};
use std::sync::Arc;
use std::time::Duration;

use minimq_client::{Client, Filter, Message, PushConsumer, StartFrom};
use minimq_testkit::alone;
use minimq_testkit::wait::Within;
use parking_lot::Mutex;

const PATIENCE: Duration = Duration::from_secs(60);

/// The log of this process, which runs the cluster and the clients.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Log {
    fn capture() -> Self {
        let log = Self::default();
        let writer = log.clone();
        tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(move || writer.clone())
            .init();
        log
    }

    /// Waits until the log has the message from the page.
    async fn until(&self, promise: &Promise) -> String {
        let text = || String::from_utf8_lossy(&self.0.lock()).into_owned();
        let is_there = async || promise.is_kept_by(&text());
        Within(PATIENCE).attempt_async(is_there).await;
        text()
    }
}

/// The messages in one row of the page. One of them must appear; `…` matches any text.
#[derive(Debug)]
struct Promise(Vec<String>);

impl Promise {
    fn is_kept_by(&self, text: &str) -> bool {
        self.0.iter().any(|sentence| {
            let mut rest = text;
            sentence.split('…').all(|piece| match rest.find(piece) {
                Some(at) => {
                    rest = &rest[at + piece.len()..];
                    true
                }
                None => false,
            })
        })
    }
}

/// The rows of the page, by the name of the mistake that each has in an HTML comment.
fn page() -> BTreeMap<String, Promise> {
    let text = include_str!("../docs/reference/errors.md");
    let rows = text.lines().filter(|line| line.starts_with("| "));
    rows.skip(1)
        .map(|row| {
            let cells: Vec<&str> = row.split(" | ").collect();
            assert_eq!(cells.len(), 3, "{row}");
            // The texts between backticks.
            let sentences = cells[1].split('`').skip(1).step_by(2).map(str::to_owned);
            let (_, comment) = row.split_once("<!-- ").expect("a row names its case");
            let id = comment.trim_end_matches(" --> |").to_owned();
            (id, Promise(sentences.collect()))
        })
        .collect()
}

/// Runs a program to its end, or until it prints the expected message. Returns its error output.
fn says(promise: &Promise, binary: &str, arguments: &[&str]) -> String {
    let mut child: Child = Process::new(binary)
        .args(arguments)
        .env_remove("NAMESRV_ADDR")
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut text = String::new();
    for line in BufReader::new(child.stderr.take().unwrap()).lines() {
        text.push_str(&line.unwrap());
        text.push('\n');
        if promise.is_kept_by(&text) {
            break;
        }
    }
    let _ = child.kill();
    child.wait().unwrap();
    text
}

const MQBROKER: &str = env!("CARGO_BIN_EXE_mqbroker");
const MQADMIN: &str = env!("CARGO_BIN_EXE_mqadmin");

async fn subscribe(client: &Client, group: &str, topic: &str, filter: Filter) -> PushConsumer {
    let consumer = client.push_consumer(group).subscribe(topic, filter);
    consumer.run(|_| async {}).await.unwrap()
}

/// Makes a mistake that needs a cluster and a client. Returns the message, or `None` for another kind of mistake.
async fn with_a_client(id: &str, promise: &Promise, log: &Log) -> Option<String> {
    let builder = crate::cluster_builder().filter_servers(0);
    let cluster = builder.set("autoCreateTopicEnable", "false");
    let cluster = cluster.start().await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let admin = client.admin();
    let make = async |topic: &str| {
        let config = minimq_protocol::body::TopicConfig::new(topic);
        let broker = &cluster.brokers()[0];
        admin.create_topic(broker, &config).await.unwrap();
        let has_route = async || client.route(topic).await.is_ok();
        Within(PATIENCE).until_async("a route", has_route).await;
    };
    let producer = client.producer("producers").build().await.unwrap();
    let text = match id {
        "topic-not-created" => {
            let sent = producer.send(Message::new("NoSuchTopic", "x")).await;
            sent.unwrap_err().to_string()
        }
        "too-large" => {
            let message = Message::new("T", vec![0; (4 << 20) + 1]);
            producer.send(message).await.unwrap_err().to_string()
        }
        "filter-expression" | "filter-rest" => {
            make("T").await;
            let wrong = if id == "filter-rest" {
                "a > 1 adn b > 2"
            } else {
                "a =="
            };
            let consumer = client.push_consumer("c").subscribe("T", Filter::sql(wrong));
            consumer.run(|_| async {}).await.unwrap_err().to_string()
        }
        "filter-nobody" => {
            make("T").await;
            let module = include_str!("../filtersrv/examples/sequence_id.wat");
            let consumer = subscribe(&client, "c", "T", Filter::wasm(module)).await;
            let text = log.until(promise).await;
            _ = consumer.stop().await;
            text
        }
        "handler-error" => {
            make("T").await;
            let consumer = client.push_consumer("c").subscribe("T", Filter::all());
            let consumer = consumer.start_from(StartFrom::Beginning);
            let failing = consumer.run(|_| async { Err("no stock") }).await.unwrap();
            producer.send(Message::new("T", "x")).await.unwrap();
            let text = log.until(promise).await;
            _ = failing.stop().await;
            text
        }
        "mixed-group" => {
            make("T").await;
            let other = Client::connect(cluster.name_server()).await.unwrap();
            let one = subscribe(&client, "c", "T", Filter::tags("a")).await;
            let two = subscribe(&other, "c", "T", Filter::tags("b")).await;
            let text = log.until(promise).await;
            _ = one.stop().await;
            _ = two.stop().await;
            text
        }
        _ => return None,
    };
    client.shutdown().await;
    cluster.stop().await;
    Some(text)
}

/// Makes a mistake with one of the programs. Returns the message, or `None` for another kind of mistake.
async fn with_a_program(id: &str, promise: &Promise, folder: &Path) -> Option<String> {
    let at = |name: &str| folder.join(name).display().to_string();
    let data = minimq::Data::Folder(folder.join(format!("cluster-{id}")));
    let cluster = crate::cluster_builder().data(data).filter_servers(0);
    let cluster = cluster.start().await.unwrap();
    let name_server = cluster.name_server().to_owned();
    let store = cluster.data().join("broker-a");
    let store = format!("storePathRootDir={}", store.display());
    let local = [
        "--set",
        "bindAddress=127.0.0.1",
        "--set",
        "brokerIP1=127.0.0.1",
    ];
    let free = ["--set", "listenPort=0"];
    let own = format!("storePathRootDir={}", at("own"));
    let port = format!(
        "listenPort={}",
        cluster.brokers()[0].rsplit(':').next().unwrap()
    );
    let conf = |text: &str| {
        std::fs::write(folder.join("broker.conf"), text).unwrap();
        at("broker.conf")
    };
    let broker = |more: &[&str]| says(promise, MQBROKER, &[&local[..], more].concat());
    let mqadmin = |arguments: &[&str]| {
        let name_server = ["-n", name_server.as_str()];
        says(promise, MQADMIN, &[arguments, &name_server[..]].concat())
    };
    let text = match id {
        "wrong-port" => says(promise, MQADMIN, &["clusterList", "-n", "127.0.0.1:1"]),
        "topic-missing" => mqadmin(&["topicRoute", "-t", "NoSuchTopic"]),
        "topic-name" => mqadmin(&["updateTopic", "-c", "DefaultCluster", "-t", "bad topic!"]),
        "unknown-command" => mqadmin(&["updateTopik"]),
        "missing-option" => mqadmin(&["updateTopic", "-t", "T"]),
        "unknown-cluster" => mqadmin(&["updateTopic", "-t", "T", "-c", "NoCluster"]),
        "broker-alone" => broker(&[&free[..], &["--set", &own]].concat()),
        "store-locked" => broker(&[&free[..], &["--set", &store]].concat()),
        "port-in-use" => broker(&["--set", &port, "--set", &own]),
        "unknown-key" => {
            let conf = conf("fileReservedTme=48\n");
            broker(&[&free[..], &["-c", &conf, "--set", &own]].concat())
        }
        "unknown-safety-key" => {
            let conf = conf("flushDiskTipe=SYNC_FLUSH\n");
            broker(&[&free[..], &["-c", &conf, "--set", &own]].concat())
        }
        "wrong-value" => broker(&["-c", &conf("flushDiskType=SOMETIMES\n")]),
        "no-such-file" => broker(&["-c", &at("none.conf")]),
        "foreign-folder" => {
            std::fs::create_dir_all(folder.join("foreign/thing")).unwrap();
            let minimq = env!("CARGO_BIN_EXE_minimq");
            says(promise, minimq, &["--port", "0", "--data", &at("foreign")])
        }
        "filter-server-alone" => {
            let arguments = ["--broker", "127.0.0.1:1", "--listen", "127.0.0.1:0"];
            says(promise, env!("CARGO_BIN_EXE_mqfiltersrv"), &arguments)
        }
        _ => return None,
    };
    cluster.stop().await;
    Some(text)
}

async fn subscribe_with_nonsense() -> String {
    let cluster = crate::cluster_builder().start().await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let broker = &cluster.brokers()[0];
    let topic = minimq_protocol::body::TopicConfig::new("T");
    client.admin().create_topic(broker, &topic).await.unwrap();
    let known = async || {
        let route = client.route("T").await;
        route.is_ok_and(|route| !route.filter_servers(broker).is_empty())
    };
    while !known().await {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let consumer = client.push_consumer("c");
    let consumer = consumer.subscribe("T", Filter::wasm("class C {}"));
    let text = consumer.run(|_| async {}).await.unwrap_err().to_string();
    cluster.stop().await;
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn each_mistake_causes_the_documented_sentence() {
    // It reads the log of the whole process.
    if alone::passed_in_child() {
        return;
    }
    let log = Log::capture();
    let folder = tempfile::tempdir().unwrap();
    for (id, promise) in page() {
        let text = match id.as_str() {
            "client-no-name-server" => Client::connect("").await.unwrap_err().to_string(),
            "filter-refused" => subscribe_with_nonsense().await,
            _ => match with_a_program(&id, &promise, folder.path()).await {
                Some(text) => text,
                None => with_a_client(&id, &promise, &log)
                    .await
                    .unwrap_or_else(|| panic!("nobody makes the mistake {id} of the page")),
            },
        };
        assert!(
            promise.is_kept_by(&text),
            "{id}: the page promises {promise:?}; said was:\n{text}"
        );
    }
}
