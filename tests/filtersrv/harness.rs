//! The filter server program with its log, routes, and consumers that record their messages.

use std::process::Command as Process;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use minimq::Cluster;
use minimq_client::{Client, Filter, Message, PushConsumer, StartFrom};
use minimq_protocol::Command;
use minimq_protocol::body::{FilterServerStats, TopicConfig, TopicRouteData};
use minimq_protocol::code::request;
use minimq_testkit::Program;
use minimq_testkit::wait::Within;

pub(crate) use super::shared::*;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) const WAIT: Within = Within(TIMEOUT);

/// Starts the filter server program, and returns when it has registered at the broker.
pub(crate) fn filter_server(broker: &str, settings: &[&str]) -> Program {
    let conf = concat!(env!("CARGO_MANIFEST_DIR"), "/conf/filtersrv.conf");
    let mut command = Process::new(env!("CARGO_BIN_EXE_mqfiltersrv"));
    command
        .args(["-c", conf, "--broker", broker, "--listen", "127.0.0.1:0"])
        .args(settings.iter().map(|set| format!("--set={set}")));
    tokio::task::block_in_place(|| Program::start(command))
}

/// A client that refreshes its routes often.
pub(crate) async fn client(cluster: &Cluster) -> Client {
    let client = Client::builder()
        .name_servers(cluster.name_server())
        .route_refresh(Duration::from_millis(200))
        .heartbeat(Duration::from_millis(500));
    client.build().await.unwrap()
}

pub(crate) async fn topic(client: &Client, cluster: &Cluster, name: &str, queues: i32) {
    let config = TopicConfig {
        read_queue_nums: queues,
        write_queue_nums: queues,
        ..TopicConfig::new(name)
    };
    let broker = &cluster.brokers()[0];
    client.admin().create_topic(broker, &config).await.unwrap();
    WAIT.until_async("the topic has a route", async || {
        client.route(name).await.is_ok()
    })
    .await;
}

/// Sends messages with these values of `SequenceId`.
pub(crate) async fn send(client: &Client, topic: &str, numbers: std::ops::Range<u32>) {
    let producer = client.producer("PG").build().await.unwrap();
    for n in numbers {
        let message = Message::new(topic, "body").property("SequenceId", n.to_string());
        producer.send(message).await.unwrap();
    }
}

/// Waits until the route of a topic contains exactly these filter servers. The error shows what other filter servers
/// report about themselves.
pub(crate) async fn wait_for_route(client: &Client, topic: &str, wanted: &[&str]) {
    let begin = Instant::now();
    let mut wanted = wanted.to_vec();
    wanted.sort_unstable();
    loop {
        let route = client.admin().topic_route(topic).await.unwrap();
        let listed = listed(&route.data);
        if listed == wanted {
            return;
        }
        if begin.elapsed() > TIMEOUT {
            let mut strangers = Vec::new();
            for addr in listed
                .iter()
                .filter(|addr| !wanted.contains(&addr.as_str()))
            {
                let figures = client
                    .admin()
                    .raw(addr, Command::request(request::GET_FILTER_STATS))
                    .await
                    .map(|answer| FilterServerStats::from_json(&answer.body));
                strangers.push(format!("{addr} says {figures:?}"));
            }
            panic!(
                "the route is {:?} instead of {wanted:?}; {strangers:?}",
                route.data
            );
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn listed(route: &TopicRouteData) -> Vec<String> {
    let mut listed: Vec<String> = route
        .filter_server_table
        .values()
        .flatten()
        .cloned()
        .collect();
    listed.sort_unstable();
    listed
}

#[derive(Clone, Default)]
pub(crate) struct Got(Arc<Mutex<Vec<u32>>>);

impl Got {
    pub(crate) fn add(&self, number: u32) {
        self.0.lock().unwrap().push(number);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.lock().unwrap().len()
    }

    pub(crate) fn sorted(&self) -> Vec<u32> {
        let mut all = self.0.lock().unwrap().clone();
        all.sort_unstable();
        all
    }

    /// Waits until each of these messages has been delivered once, and no other.
    pub(crate) async fn exactly(&self, wanted: impl Iterator<Item = u32>) {
        let wanted: Vec<u32> = wanted.collect();
        let begin = Instant::now();
        while self.len() < wanted.len() {
            assert!(
                begin.elapsed() < TIMEOUT,
                "only {:?} of {wanted:?}",
                self.sorted()
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(self.sorted(), wanted);
    }
}

#[derive(Clone, Copy, Default)]
pub(crate) struct How {
    pub(crate) broadcast: bool,
    /// Messages per pull. 0: the default.
    pub(crate) batch: i32,
}

/// A consumer that begins with the first message, and records each `SequenceId`.
pub(crate) async fn consumer(
    client: &Client,
    group: &str,
    topic: &str,
    module: &str,
    how: How,
) -> (PushConsumer, Got) {
    let got = Got::default();
    let log = got.clone();
    let mut consumer = client
        .push_consumer(group)
        .subscribe(topic, Filter::wasm(module.to_owned()))
        .broadcast(how.broadcast)
        .commit_every(Duration::from_millis(100))
        .start_from(StartFrom::Beginning);
    if how.batch > 0 {
        consumer = consumer.pull_batch(how.batch);
    }
    let consumer = consumer.run(move |message| {
        let number = message.property("SequenceId").unwrap().parse().unwrap();
        log.add(number);
        async {}
    });
    (consumer.await.unwrap(), got)
}

/// The group's lag in the topic. `None` if it has not committed any offset.
pub(crate) async fn lag(client: &Client, group: &str, topic: &str) -> Option<i64> {
    let stats = client.admin().consume_stats(group, Some(topic)).await;
    let queues = stats.ok()?.offset_table.into_values();
    Some(
        queues
            .map(|queue| queue.broker_offset - queue.consumer_offset)
            .sum(),
    )
}
