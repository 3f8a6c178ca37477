//! Metrics and health checks over HTTP, compared with those of RocketMQ 5.x.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use minimq::{ClusterBuilder, Role};
use minimq_client::{Client, Filter, Message, Outcome, StartFrom, TransactionState};
use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_test_servers::{LocalBroker, name_server};
use minimq_testkit::wait::Within;
use minimq_testkit::{Keys, ports};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const PATIENCE: Duration = Duration::from_secs(20);
/// How the body of `/readyz` begins if a server only waits for other servers. It is then ready, but not healthy.
const WAITING: &str = "waiting for other servers: ";

/// Series of RocketMQ 5.x that are missing here or differ, with the reason.
const DIFFERENCES: [(&str, &str); 12] = [
    (
        "rocketmq_pop_buffer_scan_time_consume_milliseconds",
        "receiving has no checkpoints and no revive topics",
    ),
    (
        "rocketmq_pop_checkpoint_buffer_size",
        "receiving has no checkpoints and no revive topics",
    ),
    (
        "rocketmq_pop_offset_buffer_size",
        "receiving has no checkpoints and no revive topics",
    ),
    (
        "rocketmq_pop_revive_lag_milliseconds",
        "receiving has no checkpoints and no revive topics",
    ),
    (
        "rocketmq_pop_revive_latency_milliseconds",
        "receiving has no checkpoints and no revive topics",
    ),
    (
        "rocketmq_processor_watermark",
        "no requests queue before thread pools",
    ),
    (
        "rocketmq_timer_dequeue_lag",
        "there is no timer wheel; minimq_timer_waiting_messages tells what waits",
    ),
    (
        "rocketmq_timer_dequeue_latency_milliseconds",
        "there is no timer wheel",
    ),
    ("rocketmq_timer_enqueue_lag", "there is no timer wheel"),
    (
        "rocketmq_timer_enqueue_latency_milliseconds",
        "there is no timer wheel",
    ),
    ("rocketmq_timer_message_snapshot", "there is no timer wheel"),
    (
        "rocketmq_topic_create_execution_time_milliseconds",
        "rocketmq_rpc_latency_milliseconds has it as request update_and_create_topic",
    ),
];
/// Label with the name of the Java library's meter. It is the same for all series.
const LEFT_OUT_LABEL: &str = "otel_scope_name";

/// Sends a plain HTTP request. Returns the status line with headers, and the body.
async fn ask(address: &str, request: &str) -> (String, String) {
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let text = format!("{request} HTTP/1.1\r\nHost: {address}\r\n\r\n");
    stream.write_all(text.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    let answer = String::from_utf8(answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.to_owned(), body.to_owned())
}

pub(crate) async fn metrics(address: &str) -> String {
    let (head, body) = ask(address, "GET /metrics").await;
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    assert!(head.contains("text/plain; version=0.0.4"), "{head}");
    body
}

/// Values of the series with this name and these labels.
pub(crate) fn values(text: &str, name: &str, labels: &[(&str, &str)]) -> Vec<f64> {
    let pairs: Vec<String> = labels.iter().map(|(k, v)| format!("{k}=\"{v}\"")).collect();
    let lines = text.lines().filter_map(|line| line.rsplit_once(' '));
    lines
        .filter(|(series, _)| {
            series
                .strip_prefix(name)
                .is_some_and(|l| l.starts_with('{'))
        })
        .filter(|(series, _)| pairs.iter().all(|pair| series.contains(pair)))
        .map(|(_, value)| value.parse().unwrap())
        .collect()
}

pub(crate) async fn figures_show(address: &str, so: impl Fn(&str) -> bool) {
    let mut text = String::new();
    let found = Within(PATIENCE).attempt_async(async || {
        text = metrics(address).await;
        so(&text)
    });
    assert!(found.await.is_some(), "{text}");
}

/// Waits until `/readyz` has this status and says this. Returns the value of `minimq_healthy`.
pub(crate) async fn readiness(address: &str, status: u16, words: &str) -> f64 {
    let (mut answer, status) = (Default::default(), format!("HTTP/1.1 {status}"));
    let found = Within::seconds(60).attempt_async(async || {
        answer = ask(address, "GET /readyz").await;
        answer.0.starts_with(&status) && answer.1.contains(words)
    });
    assert!(found.await.is_some(), "{status} {words}: {answer:?}");
    values(&metrics(address).await, "minimq_healthy", &[])[0]
}

/// The keys with metrics on a free port, and its address.
pub(crate) fn monitored(keys: Keys) -> (Keys, String) {
    let port = ports::free(1);
    let keys = keys.set("metricsExporterType", "PROM");
    (
        keys.set("metricsPromExporterPort", port),
        format!("127.0.0.1:{port}"),
    )
}

/// Type and labels of all series with one name.
#[derive(Debug, Default, PartialEq, Eq)]
struct Shape {
    kind: String,
    labels: BTreeSet<String>,
    /// Upper limits of a histogram's buckets.
    ends: Vec<String>,
}

/// Parses a bucket's limit, so that different spellings of a number are equal.
fn end(text: &str) -> String {
    text.parse::<f64>().unwrap().to_string()
}

/// Parses all series by name. The suffixes `_bucket`, `_sum` and `_count` of histograms are removed.
fn shapes(text: &str) -> BTreeMap<String, Shape> {
    let mut shapes: BTreeMap<String, Shape> = BTreeMap::new();
    let mut kinds = BTreeMap::new();
    for line in text.lines() {
        if let Some(declared) = line.strip_prefix("# TYPE ") {
            let (name, kind) = declared.split_once(' ').unwrap();
            kinds.insert(name.to_owned(), kind.to_owned());
        }
        let Some((series, _)) = line.rsplit_once(' ').filter(|_| !line.starts_with('#')) else {
            continue;
        };
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let of_histogram = ["_bucket", "_sum", "_count"].into_iter();
        let family = of_histogram
            .filter_map(|suffix| name.strip_suffix(suffix))
            .find(|family| kinds.get(*family).is_some_and(|kind| kind == "histogram"))
            .unwrap_or(name);
        let shape = shapes.entry(family.to_owned()).or_default();
        shape.kind.clone_from(&kinds[family]);
        // No label value in these tests contains a comma or a quote.
        for pair in labels
            .trim_end_matches('}')
            .split(',')
            .filter(|p| !p.is_empty())
        {
            let (label, value) = pair.split_once('=').unwrap();
            let value = value.trim_matches('"').to_owned();
            if label != "le" {
                shape.labels.insert(label.to_owned());
            } else if !shape.ends.contains(&end(&value)) {
                shape.ends.push(end(&value));
            }
        }
    }
    shapes
}

/// The series of RocketMQ 5.x that must exist here.
fn expected() -> BTreeMap<String, Shape> {
    let rows = include_str!("golden/metrics.tsv").lines();
    let list = |text: &str| -> Vec<String> {
        let words = text.split(',').filter(|word| !word.is_empty());
        words.map(str::to_owned).collect()
    };
    let row = |row: &str| {
        let cells: Vec<&str> = row.split('\t').collect();
        let [name, kind, labels, ends] = cells[..] else {
            panic!("{row}");
        };
        let mut labels: BTreeSet<String> = list(labels).into_iter().collect();
        assert!(labels.remove(LEFT_OUT_LABEL));
        let shape = Shape {
            kind: kind.to_owned(),
            labels,
            ends: list(ends).iter().map(|text| end(text)).collect(),
        };
        (name.to_owned(), shape)
    };
    rows.filter(|row| !row.starts_with('#')).map(row).collect()
}

/// Its `metrics()` are those of the name server, the broker, any slave, and the filter server, in this order.
fn cluster() -> ClusterBuilder {
    crate::cluster_builder()
        .set("metricsExporterType", "PROM")
        .set("messageDelayLevel", "1s")
}

/// Sends and consumes messages of all kinds that have metrics.
pub(crate) async fn use_everything(client: &Client) {
    let producer = client.producer("sellers");
    let producer = producer.transaction_checker(|_| async { TransactionState::Commit });
    let producer = producer.build().await.unwrap();
    producer.send(Message::new("Orders", "one")).await.unwrap();
    let delayed = Message::new("Orders", "late").delay_level(1);
    producer.send(delayed).await.unwrap();
    for state in [TransactionState::Commit, TransactionState::Rollback] {
        let half = Message::new("Orders", "whole");
        let ended = producer.send_in_transaction(half, |_| async move { state });
        ended.await.unwrap();
    }
    let consumer = client
        .push_consumer("billing")
        .subscribe("Orders", Filter::all())
        .start_from(StartFrom::Beginning);
    let consumer = consumer.run(|_| async { Outcome::Reject }).await.unwrap();
    // Both must stay connected.
    std::mem::forget((producer, consumer));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn series_have_the_names_types_labels_and_classes_of_5x() {
    let cluster = cluster().start().await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    use_everything(&client).await;
    let mut expected = expected();
    for (name, reason) in DIFFERENCES {
        assert!(expected.remove(name).is_some(), "{name}: {reason}");
    }
    let (begun, broker) = (Instant::now(), &cluster.metrics()[1]);
    let served = loop {
        let served = shapes(&metrics(broker).await);
        let all = expected.keys().all(|name| served.contains_key(name));
        if all || begun.elapsed() > PATIENCE {
            break served;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let missing = expected.keys().filter(|name| !served.contains_key(*name));
    assert_eq!(missing.collect::<Vec<_>>(), Vec::<&String>::new());
    for (name, shape) in &expected {
        assert_eq!(served.get(name), Some(shape), "{name}");
    }
    for (name, reason) in DIFFERENCES {
        assert!(!served.contains_key(name), "{name} is served: {reason}");
    }
    client.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_server_reports_whether_it_runs_and_is_ready_or_why_not() {
    let cluster = cluster().start().await.unwrap();
    assert_eq!(cluster.metrics().len(), 3, "one for each program");
    for address in cluster.metrics() {
        for page in ["/healthz", "/readyz"] {
            let (head, body) = ask(address, &format!("GET {page}")).await;
            assert!(head.starts_with("HTTP/1.1 200"), "{page}: {head}");
            assert_eq!(body, "ok\n");
        }
        assert_eq!(
            values(&metrics(address).await, "minimq_healthy", &[]),
            [1.0]
        );
        let (head, body) = ask(address, "GET /").await;
        assert!(head.starts_with("HTTP/1.1 404"), "{head}");
        assert!(body.contains("/metrics"), "{body}");
        let (head, _) = ask(address, "POST /metrics").await;
        assert!(head.starts_with("HTTP/1.1 405"), "{head}");
    }
    let year_2100 = "4102444800000";
    let closed = self::cluster().set("startAcceptSendRequestTimeStamp", year_2100);
    let closed = closed.start().await.unwrap();
    let (head, body) = ask(&closed.metrics()[1], "GET /readyz").await;
    assert!(head.starts_with("HTTP/1.1 503"), "{head}");
    assert!(body.contains("startAcceptSendRequestTimeStamp"), "{body}");
    let (head, _) = ask(&closed.metrics()[1], "GET /healthz").await;
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");

    // A slave without a master counts as ready, because its master may not be started before that.
    let slave = self::cluster()
        .set("brokerRole", "SLAVE")
        .set("brokerId", "1");
    let slave = slave.start().await.unwrap();
    assert_eq!(readiness(&slave.metrics()[1], 200, WAITING).await, 0.0);
    let text = metrics(&slave.metrics()[1]).await;
    assert_eq!(values(&text, "minimq_storage_writable", &[]), [0.0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_cannot_do_its_job_is_neither_ready_nor_healthy() {
    let cluster = cluster().start().await.unwrap();
    let [_, broker, filter_server] = cluster.metrics() else {
        panic!("{:?}", cluster.metrics())
    };
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let admin = client.admin();
    // The permission 4 is read-only, 2 is write-only, and 6 allows both.
    for (permission, status, words, healthy, writable) in [
        ("4", 503, "read-only", 0.0, 0.0),
        ("2", 503, "consumers are refused", 0.0, 1.0),
        ("6", 200, "ok\n", 1.0, 1.0),
    ] {
        let change = [("brokerPermission".into(), permission.into())].into();
        admin
            .update_broker_config(&cluster.brokers()[0], &change)
            .await
            .unwrap();
        assert_eq!(readiness(broker, status, words).await, healthy);
        assert_eq!(
            values(&metrics(broker).await, "minimq_storage_writable", &[]),
            [writable]
        );
    }
    client.shutdown().await;
    cluster.stop_role(Role::Broker(0)).await.unwrap();
    assert_eq!(
        readiness(filter_server, 503, &cluster.brokers()[0]).await,
        0.0
    );

    let folder = tempfile::tempdir().unwrap();
    let nobody = format!("127.0.0.1:{}", ports::free(1));
    let (keys, address) = monitored(Keys::broker(folder.path()).set("namesrvAddr", nobody));
    let mut unknown = LocalBroker::start(keys).await;
    assert_eq!(readiness(&address, 503, "no name server").await, 0.0);
    unknown.stop().await;
}

/// This is how a StatefulSet of Kubernetes starts them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_elected_set_comes_up_if_each_server_starts_when_the_one_before_is_ready() {
    let folder = tempfile::tempdir().unwrap();
    let addresses = [0, 1, 2].map(|_| format!("127.0.0.1:{}", ports::free(1)));
    let mut name_servers = Vec::new();
    for id in 0..3 {
        let folder = folder.path().join(format!("n{id}"));
        let (keys, address) = monitored(Keys::electing_name_server(&folder, id, &addresses));
        name_servers.push(name_server(&keys));
        match id {
            0 => assert_eq!(readiness(&address, 200, WAITING).await, 0.0),
            _ => _ = readiness(&address, 200, "").await,
        }
    }
    let member = |set: &str, id: usize| {
        let keys = Keys::broker(&folder.path().join(format!("{set}{id}")))
            .with([
                "enableControllerMode=true",
                "brokerRole=SYNC_MASTER",
                "minInSyncReplicas=2",
            ])
            .set("brokerName", set)
            .set("brokerId", id)
            .set("listenPort", ports::for_broker())
            .set("namesrvAddr", addresses.join(";"));
        let (keys, address) = monitored(keys);
        (LocalBroker::new(keys), address)
    };
    let mut set = [0, 1, 2].map(|id| member("a", id));
    // The second time, the first to start is one that cannot be elected.
    for order in [[0, 1, 2], [2, 1, 0]] {
        for id in order {
            let (broker, address) = &mut set[id];
            broker.open().await;
            match id == order[0] {
                true => assert_eq!(readiness(address, 200, WAITING).await, 0.0),
                false => _ = readiness(address, 200, "").await,
            }
        }
        for (_, address) in &set {
            figures_show(address, |text| values(text, "minimq_healthy", &[]) == [1.0]).await;
        }
        if order[0] == 0 {
            set[2].0.stop().await;
            set[1].0.stop().await;
            // A master that has worked does not wait for a start: it has lost its slaves.
            assert_eq!(readiness(&set[0].1, 503, "sends are refused").await, 0.0);
            set[0].0.stop().await;
        }
    }
    // No order of starts helps a new set that lacks its broker 0.
    let (mut alone, address) = member("b", 1);
    alone.open().await;
    assert_eq!(readiness(&address, 503, "no role").await, 0.0);
    assert_eq!(
        values(&metrics(&address).await, "minimq_storage_writable", &[]),
        [0.0]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_do_not_keep_a_probe_waiting() {
    let cluster = cluster().filter_servers(0).start().await.unwrap();
    let address = &cluster.metrics()[0];
    let mut idle = Vec::new();
    for _ in 0..100 {
        idle.push(tokio::net::TcpStream::connect(address).await.unwrap());
    }
    assert_eq!(ask(address, "GET /healthz").await.1, "ok\n");
    // The probe has not waited for their time limit: an older one is still open.
    let mut older = idle.swap_remove(60);
    older
        .write_all(b"GET /healthz HTTP/1.1\r\nHost: h\r\n\r\n")
        .await
        .unwrap();
    let mut answer = String::new();
    older.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_disk_of_the_log_is_reported_first_and_another_one_with_its_path() {
    let store = tempfile::tempdir().unwrap();
    let device = |folder: &tempfile::TempDir| folder.path().metadata().unwrap().dev();
    let log = tempfile::tempdir_in("/dev/shm").ok();
    let Some(log) = log.filter(|log| device(log) != device(&store)) else {
        return minimq_testkit::skip("/dev/shm is not a second disk");
    };
    let keys = Keys::broker(store.path()).set("storePathCommitLog", log.path().display());
    let (keys, address) = monitored(keys);
    let mut broker = LocalBroker::start(keys).await;
    let text = metrics(&address).await;
    let names = ["rocketmq_storage_size_bytes", "minimq_storage_free_bytes"];
    let [used, free] = names.map(|name| values(&text, name, &[]));
    // Other tests change what is free, but not the sum.
    let disk = rustix::fs::statvfs(log.path()).unwrap();
    assert_eq!(used[0] + free[0], (disk.f_blocks * disk.f_frsize) as f64);
    let path = format!("storage_path=\"{}", store.path().display());
    let lines = text.lines().filter(|line| line.starts_with(names[1]));
    assert_eq!(
        Vec::from_iter(lines.map(|line| line.contains(&path))),
        [false, true],
        "{text}"
    );
    broker.stop().await;
}

/// Dashboards add up the series of all brokers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slave_reports_the_lag_of_groups_only_while_its_master_is_away() {
    let cluster = cluster().replicas(2).filter_servers(0);
    let cluster = cluster.start().await.unwrap();
    let [_, master, slave] = cluster.metrics() else {
        panic!("{:?}", cluster.metrics())
    };
    assert_eq!(readiness(slave, 200, "ok\n").await, 1.0);
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let producer = client.producer("sellers").build().await.unwrap();
    let sent = producer.send(Message::new("Orders", "one")).await.unwrap();
    let (admin, group) = (client.admin(), SubscriptionGroupConfig::new("late"));
    admin
        .create_group(&cluster.brokers()[0], &group)
        .await
        .unwrap();
    admin
        .set_consumer_offset(&cluster.brokers()[0], "late", &sent.queue, 0)
        .await
        .unwrap();
    let lag = |text: &str| {
        values(
            text,
            "rocketmq_consumer_lag_messages",
            &[("topic", "Orders")],
        )
    };
    figures_show(master, |text| lag(text) == [1.0]).await;
    let copied = Within(PATIENCE).until_async("the offset on the slave", async || {
        let offsets = admin.all_consumer_offsets(&cluster.slaves()[0]).await;
        offsets.unwrap().offset_table.contains_key("Orders@late")
    });
    copied.await;
    assert!(lag(&metrics(slave).await).is_empty());
    client.shutdown().await;
    cluster.stop_role(Role::Broker(0)).await.unwrap();
    figures_show(slave, |text| lag(text) == [1.0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn masters_and_slaves_report_what_is_not_copied() {
    let cluster = cluster().replicas(2).filter_servers(0);
    let cluster = cluster.start().await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let producer = client.producer("sellers").build().await.unwrap();
    producer.send(Message::new("Orders", "one")).await.unwrap();
    let [_, master, slave] = cluster.metrics() else {
        panic!("{:?}", cluster.metrics())
    };
    let missing = "minimq_replication_missing_bytes";
    let slave_here = [("slave", "127.0.0.1")];
    figures_show(master, |text| values(text, missing, &slave_here) == [0.0]).await;
    let text = metrics(master).await;
    assert_eq!(values(&text, "minimq_replication_slaves", &[]), [1.0]);
    figures_show(slave, |text| {
        values(text, missing, &[]) == [0.0]
            && values(text, "minimq_replication_running", &[]) == [1.0]
            && values(text, "minimq_storage_writable", &[]) == [1.0]
    })
    .await;
    let (head, body) = ask(slave, "GET /readyz").await;
    assert!(head.starts_with("HTTP/1.1 200"), "{head} {body}");
    client.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stuck_queues_dead_letters_and_the_stages_of_sends_are_reported() {
    let cluster = cluster().start().await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let consumer = |group| {
        let consumer = client
            .push_consumer(group)
            .subscribe("Orders", Filter::all());
        consumer.start_from(StartFrom::Beginning)
    };
    let consumers = [
        consumer("done").run(|_| async { Outcome::Done }).await,
        consumer("stuck")
            .run(|_| std::future::pending::<Outcome>())
            .await,
        // A message becomes a dead letter after two attempts.
        consumer("strict")
            .run(|message| async move {
                match message.attempts() {
                    0 => Outcome::Retry,
                    _ => Outcome::Reject,
                }
            })
            .await,
    ];
    let producer = client.producer("sellers").build().await.unwrap();
    producer.send(Message::new("Orders", "one")).await.unwrap();

    let broker = &cluster.metrics()[1];
    let of = |group| [("topic", "Orders"), ("consumer_group", group)];
    let dead = "rocketmq_send_to_dlq_messages_total";
    figures_show(broker, |text| {
        let behind = |group| -> f64 {
            let queues = values(text, "minimq_consumer_queue_lag_messages", &of(group));
            queues.iter().sum()
        };
        let in_flight = values(text, "rocketmq_consumer_inflight_messages", &of("stuck"));
        // The sum of lags is 0 too while a group has no series.
        let done = values(text, "minimq_consumer_queue_offset", &of("done"));
        (behind("done"), behind("stuck")) == (0.0, 1.0)
            && done.contains(&1.0)
            && in_flight == [1.0]
            && values(text, dead, &of("done")) == [0.0]
            && values(text, dead, &of("strict")) == [1.0]
    })
    .await;
    let text = metrics(broker).await;
    let offsets = |group| values(&text, "minimq_consumer_queue_offset", &of(group));
    assert_eq!(offsets("done").iter().sum::<f64>(), 1.0);
    assert_eq!(offsets("stuck").iter().sum::<f64>(), 0.0);

    // Only one read of 32 is timed. On the consumers' connection, each of those could be a pull.
    let sender = Client::connect(cluster.name_server()).await.unwrap();
    let producer = sender.producer("sellers").build().await.unwrap();
    for _ in 0..100 {
        producer.send(Message::new("Orders", "x")).await.unwrap();
    }
    figures_show(broker, |text| {
        let stages = [
            "timed_messages",
            "parse_nanos",
            "append_nanos",
            "answer_nanos",
            "write_nanos",
        ];
        let sum = |stage| values(text, &format!("minimq_send_{stage}_total"), &[])[0];
        stages.into_iter().all(|stage| sum(stage) > 0.0)
    })
    .await;
    // A shutdown would wait for the handler, which never ends.
    std::mem::forget((consumers, client));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_filter_server_reports_the_results_of_each_filter() {
    let cluster = cluster().start().await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let module = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/filtersrv/examples/sequence_id.wat"
    );
    let filter = Filter::wasm_file(module)
        .unwrap()
        .named("org.example.SequenceId");
    let consumer = client.push_consumer("filtered").subscribe("Orders", filter);
    let consumer = consumer.start_from(StartFrom::Beginning);
    let consumer = consumer.run(|_| async { Outcome::Done }).await.unwrap();
    let producer = client.producer("sellers").build().await.unwrap();
    let labels = [
        ("topic", "Orders"),
        ("consumer_group", "filtered"),
        ("class_name", "org.example.SequenceId"),
    ];
    // The counts are cumulative: kept, dropped and failed so far.
    for (sequence_id, counts) in [
        ("12", [1.0, 0.0, 0.0]),
        ("13", [1.0, 1.0, 0.0]),
        ("no number", [1.0, 1.0, 1.0]),
    ] {
        let message = Message::new("Orders", "x").property("SequenceId", sequence_id);
        producer.send(message).await.unwrap();
        figures_show(&cluster.metrics()[2], |text| {
            let names = ["kept_messages", "dropped_messages", "failures"].into_iter();
            let one = |name| values(text, &format!("minimq_filter_{name}_total"), &labels);
            // Counts are capped at 1, because a message for which the filter fails is filtered again and again.
            names
                .map(one)
                .zip(counts)
                .all(|(told, wanted)| told.first().is_some_and(|told| told.min(1.0) == wanted))
        })
        .await;
    }
    let text = metrics(&cluster.metrics()[2]).await;
    // One series for the median, and one for the 99th percentile.
    let times = values(&text, "minimq_filter_message_seconds", &labels);
    assert!(
        times.len() == 2 && times.iter().all(|time| *time > 0.0),
        "{times:?}"
    );
    std::mem::forget(consumer);
    client.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn series_beyond_the_limit_are_left_out_and_counted() {
    let cluster = cluster().set("metricsOtelCardinalityLimit", "3");
    let cluster = cluster.start().await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let producer = client.producer("sellers").build().await.unwrap();
    for n in 0..5 {
        let message = Message::new(format!("Topic{n}"), "x");
        producer.send(message).await.unwrap();
    }
    let text = metrics(&cluster.metrics()[1]).await;
    let of = |name: &str| text.lines().filter(|line| line.starts_with(name)).count();
    assert_eq!(of("rocketmq_messages_in_total{"), 3, "{text}");
    let left_out = text.lines().find(|line| {
        line.starts_with("minimq_metrics_series_left_out{")
            && line.contains("\"rocketmq_messages_in\"")
    });
    assert!(left_out.is_some_and(|line| line.ends_with(" 2")), "{text}");
    client.shutdown().await;
}

#[tokio::test]
async fn without_the_key_nothing_is_served() {
    let cluster = crate::cluster_builder().start().await.unwrap();
    assert!(cluster.metrics().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timers_are_counted_while_they_wait_and_when_they_end() {
    let cluster = cluster().filter_servers(0).start().await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let producer = client.producer("sellers").build().await.unwrap();
    let send = async |ms| {
        producer
            .send(Message::new("Orders", "x").deliver_after(Duration::from_millis(ms)))
            .await
            .unwrap()
    };
    for ms in [1, 3_600_000, 3_600_001] {
        send(ms).await;
    }
    producer
        .recall(send(7_200_000).await.recall_handle().unwrap())
        .await
        .unwrap();
    figures_show(&cluster.metrics()[1], |text| {
        let names = [
            "waiting_messages",
            "recalled_messages_total",
            "lateness_seconds_count",
        ];
        names.map(|name| values(text, &format!("minimq_timer_{name}"), &[]))
            == [[2.0], [1.0], [1.0]]
    })
    .await;
    let first_of_its_level = Message::new("Orders", "x").delay_level(18);
    producer.send(first_of_its_level).await.unwrap();
    figures_show(&cluster.metrics()[1], |text| {
        values(text, "minimq_delayed_messages", &[]) == [1.0]
    })
    .await;
    client.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_backup_that_succeeds_shows_in_the_metrics() {
    let cluster = cluster().start().await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let back_up = async |words: &str| {
        let mut tool = crate::mqadmin::support::tool();
        tool.current_dir(folder.path())
            .args(["backup", "-n", cluster.name_server()]);
        let run = crate::mqadmin::support::finish(tool.args(words.split(' ')));
        let text = metrics(&cluster.metrics()[1]).await;
        (
            run,
            values(&text, "minimq_backup_last_success_timestamp_seconds", &[])[0],
        )
    };
    // A file has the name of the folder `queues`, so a run fails only after it has copied the log.
    std::fs::create_dir(folder.path().join("blocked")).unwrap();
    std::fs::write(folder.path().join("blocked/queues"), "").unwrap();
    for (words, error) in [
        ("blocked", "queues"),
        ("new/backup --apart-from .", "same file system"),
        ("new/backup --apart-from missing", "cannot read missing"),
        ("new/backup --dry-run", ""),
    ] {
        let (run, time) = back_up(words).await;
        assert!(run.err.contains(error) && time == 0.0, "{words}: {run:?}");
    }
    let start = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() as f64;
    let (run, time) = back_up("new/backup --apart-from /dev").await;
    assert_eq!((run.status, &*run.err), (0, ""));
    assert!((start..start + 600.0).contains(&time), "{time}");
}
