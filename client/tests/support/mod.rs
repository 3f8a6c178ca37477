//! A name server and a broker in this process, on free ports and in a temporary folder.
#![allow(unreachable_pub)]

pub mod applications;
pub mod fake;
pub mod invariants;
pub mod jobs;
pub mod kinds;
pub mod proxy;
pub mod scene;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use minimq_client::{Client, ClientBuilder};
use minimq_common::clock::Clock;
use minimq_common::config::Config;
use minimq_filtersrv::{FilterServer, FiltersrvConfig};
use minimq_test_servers::{LocalBroker, LocalCluster};
use minimq_testkit::wait::Within;
use minimq_testkit::{Keys, ports};
use parking_lot::Mutex;

pub struct Cluster {
    local: LocalCluster,
    port: u16,
    second_port: u16,
    settings: Vec<String>,
    /// The broker's address in routes.
    host: &'static str,
}

/// Clients reach a broker behind a proxy at this address.
const BEHIND: &str = "127.0.0.2";

impl Cluster {
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    pub async fn start_with(settings: &[(&str, &str)]) -> Self {
        Self::start_known_by("127.0.0.1", settings).await
    }

    /// Starts a cluster whose clients reach the broker through a proxy. The proxy has the broker's port at another
    /// loopback address.
    pub async fn start_behind_proxy() -> (Self, proxy::Proxy) {
        let cluster = Self::start_known_by(BEHIND, &[]).await;
        let (outer, inner) = (cluster.broker_addr(), format!("127.0.0.1:{}", cluster.port));
        let proxy = proxy::Proxy::start(outer.parse().unwrap(), inner.parse().unwrap()).await;
        (cluster, proxy)
    }

    async fn start_known_by(host: &'static str, settings: &[(&str, &str)]) -> Self {
        let mut cluster = Self {
            local: LocalCluster::start(1),
            port: ports::for_broker(),
            second_port: ports::for_broker(),
            settings: settings
                .iter()
                .map(|(key, value)| format!("{key}={value}"))
                .collect(),
            host,
        };
        cluster.start_broker().await;
        cluster
    }

    pub async fn stop_name_server(&mut self) {
        self.local.stop_name_server(0).await;
    }

    /// Starts the name server again at the same port. It has no registrations then.
    pub async fn start_name_server(&mut self) {
        self.local.start_name_server(0);
    }

    pub async fn start_broker(&mut self) {
        self.run_broker("broker-a", self.port).await;
    }

    /// Ends the broker and starts it on the same store at another port.
    pub async fn move_broker(&mut self) {
        self.stop_broker().await;
        self.port = ports::for_broker();
        self.start_broker().await;
    }

    pub async fn start_second_broker(&mut self) {
        self.run_broker("broker-b", self.second_port).await;
    }

    /// Starts the second broker of a cluster behind a proxy, and returns its own proxy.
    pub async fn start_second_broker_behind_proxy(&mut self) -> proxy::Proxy {
        self.start_second_broker().await;
        let addr = |host| format!("{host}:{}", self.second_port).parse().unwrap();
        proxy::Proxy::start(addr(BEHIND), addr("127.0.0.1")).await
    }

    /// Restarts the broker with the store of another cluster's broker.
    pub async fn replace_store(&mut self, mut other: Self) {
        tokio::join!(self.stop_broker(), other.stop_broker());
        let store = self.folder().join("broker-a");
        std::fs::remove_dir_all(&store).unwrap();
        std::fs::rename(other.folder().join("broker-a"), store).unwrap();
        self.start_broker().await;
    }

    pub async fn stop_second_broker(&mut self) {
        self.local.stop_broker("broker-b").await;
    }

    pub async fn start_slave(&self) -> LocalBroker {
        let role = ["brokerName=broker-a", "brokerRole=SLAVE", "brokerId=1"];
        LocalBroker::start(self.keys("slave", 0).with(role)).await
    }

    async fn run_broker(&mut self, name: &str, port: u16) {
        self.local.start_broker(name, self.keys(name, port)).await;
    }

    fn keys(&self, name: &str, port: u16) -> Keys {
        self.local
            .broker_keys(name, self.host)
            .set("listenPort", port)
            .with([
                "registerNameServerPeriod=10000",
                "mappedFileSizeCommitLog=16777216",
                "mappedFileSizeConsumeQueue=600000",
            ])
            .with(&self.settings)
    }

    pub async fn stop_broker(&mut self) {
        self.local.stop_broker("broker-a").await;
    }

    pub fn broker_addr(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    pub fn name_server_addr(&self) -> String {
        self.local.name_servers().join(";")
    }

    pub fn folder(&self) -> &std::path::Path {
        self.local.folder()
    }

    pub fn client_builder(&self) -> ClientBuilder {
        Client::builder()
            .name_servers(self.name_server_addr())
            .offset_dir(self.local.folder().join("offsets"))
    }

    pub async fn client(&self) -> Client {
        self.client_builder().build().await.unwrap()
    }

    /// Starts a filter server on a free port, and waits until routes contain it.
    pub async fn filter_server(&self) -> minimq_filtersrv::Running {
        self.filter_server_at(0).await
    }

    pub async fn filter_server_at(&self, port: u16) -> minimq_filtersrv::Running {
        self.filter_server_with(&format!("listenPort={port}")).await
    }

    pub async fn filter_server_with(&self, key: &str) -> minimq_filtersrv::Running {
        // In debug builds filters are slow.
        let keys = Keys::filter_server(&self.broker_addr())
            .with([key])
            .set("filterMessageTimeout", 10_000)
            .set("filterStartTimeout", 10_000)
            .set("filterBatchTimeout", 10_000);
        let config: Config<FiltersrvConfig> =
            Config::load_with(&keys.sources(), FiltersrvConfig::finish, Clock::system()).unwrap();
        // Another process may use the port for a moment.
        let start = async || FilterServer::start(&config).ok();
        let running = WAIT
            .until_async("the filter server has its port", start)
            .await;
        tokio::time::timeout(Duration::from_secs(40), running.registered())
            .await
            .unwrap();
        // Clients get its address from the name server, which gets it from the broker.
        let admin = self.client().await.admin();
        let port = format!(":{}", running.local_addr().port());
        WAIT.until_async("routes name the filter server", async || {
            let known = admin.filter_servers().await.unwrap_or_default();
            known.values().flatten().any(|addr| addr.ends_with(&port))
        })
        .await;
        running
    }

    /// Creates a topic with that many queues and waits until the name server knows it.
    pub async fn topic(&self, topic: &str, queues: i32) {
        let admin = self.client().await.admin();
        let config = minimq_protocol::body::TopicConfig {
            read_queue_nums: queues,
            write_queue_nums: queues,
            ..minimq_protocol::body::TopicConfig::new(topic)
        };
        let brokers = Vec::from_iter(self.local.brokers().map(|broker| broker.addr().to_string()));
        WAIT.until_async("the topic is created", async || {
            for broker in &brokers {
                if admin.create_topic(broker, &config).await.is_err() {
                    return false;
                }
            }
            let route = admin.topic_route(topic).await;
            route.is_ok_and(|route| route.each_broker().count() == brokers.len())
        })
        .await;
    }
}

pub const WAIT: Within = Within::seconds(40);

/// Fails if the call takes longer than [`WAIT`].
pub async fn ends<T>(call: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT.0, call)
        .await
        .expect("the call ends")
}

pub use minimq_testkit::wait::let_pass;

/// Runs `call`, and lets `time` pass once `is_stuck` holds. So a test can give a time limit that no busy machine
/// reaches, and need not wait for it.
pub async fn timing_out<T>(
    time: Duration,
    is_stuck: impl Fn() -> bool,
    call: impl Future<Output = T>,
) -> T {
    let passing = async {
        WAIT.until_async("the call is stuck", async || is_stuck())
            .await;
        let_pass(time).await;
    };
    tokio::join!(call, passing).0
}

/// Moves the clock in small steps until `is_done` holds, and returns how far. Fakes answer within a few steps, so the
/// result does not depend on the machine's speed. Gives up after two minutes. The test needs a runtime with one thread.
pub async fn time_until(mut is_done: impl FnMut() -> bool) -> Duration {
    tokio::time::pause();
    let started = tokio::time::Instant::now();
    while !is_done() && started.elapsed() < Duration::from_secs(120) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let time = started.elapsed();
    tokio::time::resume();
    time
}

/// Counts deliveries by body.
#[derive(Clone, Default)]
pub struct Seen(Arc<Mutex<BTreeMap<String, usize>>>);

impl Seen {
    pub fn add(&self, delivery: &minimq_client::Delivery) {
        let body = String::from_utf8(delivery.body().to_vec()).unwrap();
        *self.0.lock().entry(body).or_default() += 1;
    }

    /// Waits for the bodies that are these numbers.
    pub async fn gets(&self, numbers: std::ops::Range<usize>) {
        let has_all = async || {
            numbers
                .clone()
                .all(|number| self.count(&number.to_string()) > 0)
        };
        let found = WAIT.attempt_async(has_all).await;
        assert!(
            found.is_some(),
            "wanted {numbers:?}, got {:?}",
            self.bodies()
        );
    }

    /// Deliveries of bodies that had come before.
    pub fn doubles(&self) -> usize {
        self.0.lock().values().map(|count| count - 1).sum()
    }

    pub fn bodies(&self) -> Vec<String> {
        self.0.lock().keys().cloned().collect()
    }

    pub fn len(&self) -> usize {
        self.0.lock().len()
    }

    pub fn count(&self, body: &str) -> usize {
        self.0.lock().get(body).copied().unwrap_or(0)
    }
}
