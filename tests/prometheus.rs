//! Tests `conf/prometheus` and `conf/grafana` with a real Prometheus, which scrapes a cluster. It must have data for
//! every alert and every panel of the dashboard. Skipped with a message if `prometheus` is not installed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use minimq_client::{Client, Filter, Message, Outcome, Producer, StartFrom};
use minimq_testkit::Program;
use minimq_testkit::ports;
use minimq_testkit::wait::Within;
use serde_json::Value;

use crate::metrics::{metrics, use_everything};

const PATIENCE: Duration = Duration::from_secs(90);
/// The broker refuses larger messages.
const LARGEST: usize = 2000;

fn at_root(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(file)
}

/// Whether Prometheus and its tool are installed. If not, reports the test as skipped.
fn is_installed() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders: Vec<PathBuf> = std::env::split_paths(&path).collect();
    let missing = ["prometheus", "promtool"]
        .into_iter()
        .find(|program| !folders.iter().any(|folder| folder.join(program).is_file()));
    if let Some(program) = missing {
        minimq_testkit::skip(&format!(
            "{program} is not installed (apt-get install prometheus)"
        ));
    }
    missing.is_none()
}

/// A Prometheus server that ends with the test.
struct Prometheus {
    _process: Program,
    address: String,
}

impl Prometheus {
    /// Starts Prometheus with the configuration in `conf`, for these addresses: name server, broker, slave, filter
    /// server.
    fn start(folder: &Path, metrics: &[String]) -> Self {
        let mut config =
            std::fs::read_to_string(at_root("conf/prometheus/prometheus.yml")).unwrap();
        let [name_server, broker, _, filter_server, ..] = metrics else {
            panic!("{metrics:?}");
        };
        for (usual, here) in [
            ("127.0.0.1:5558", name_server.as_str()),
            ("127.0.0.1:5557", broker),
            ("127.0.0.1:5559", filter_server),
            ("scrape_interval: 15s", "scrape_interval: 1s"),
        ] {
            assert!(config.contains(usual), "{usual}");
            config = config.replace(usual, here);
        }
        std::fs::write(folder.join("prometheus.yml"), config).unwrap();
        let alerts = at_root("conf/prometheus/alerts.yml");
        std::fs::copy(alerts, folder.join("alerts.yml")).unwrap();
        let address = format!("127.0.0.1:{}", ports::free(1));
        let mut command = Command::new("prometheus");
        command
            .current_dir(folder)
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
            .arg(format!("--web.listen-address={address}"));
        let _process = Program::spawn(command);
        Self { _process, address }
    }

    /// The result of an expression. Empty while Prometheus is starting.
    fn query(&self, expression: &str) -> Vec<Value> {
        let url = format!("http://{}/api/v1/query", self.address);
        let Ok(mut answer) = ureq::get(&url).query("query", expression).call() else {
            return Vec::new();
        };
        let text = answer.body_mut().read_to_string().unwrap();
        let answer: Value = serde_json::from_str(&text).unwrap();
        answer["data"]["result"].as_array().unwrap().clone()
    }
}

/// An alert's expression without its limits, so that it has a result in a healthy cluster: `a > 5 and b == 0 unless c`
/// becomes `a and b`.
fn without_limits(expression: &str) -> String {
    let (alert, _) = expression
        .split_once(" unless ")
        .unwrap_or((expression, ""));
    let mut kept = Vec::new();
    let mut words = alert.split(' ');
    while let Some(word) = words.next() {
        if ["==", ">", "<"].contains(&word) {
            let limit = words.next().unwrap();
            limit.parse::<f64>().unwrap();
        } else {
            kept.push(word);
        }
    }
    kept.join(" ")
}

fn alert_expressions() -> Vec<String> {
    let alerts = std::fs::read_to_string(at_root("conf/prometheus/alerts.yml")).unwrap();
    let expressions = alerts
        .lines()
        .filter_map(|line| line.trim().strip_prefix("expr: "));
    // A healthy cluster lacks this series: it exists only once the broker has left other series out.
    let always = expressions.filter(|text| !text.contains("series_left_out"));
    always.map(without_limits).collect()
}

/// The expressions of the dashboard's panels and variables.
fn dashboard_expressions() -> Vec<String> {
    let dashboard = std::fs::read_to_string(at_root("conf/grafana/minimq.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let list = |of: &Value| of.as_array().cloned().unwrap_or_default();
    let mut asked = Vec::new();
    for panel in list(&dashboard["panels"]) {
        for target in list(&panel["targets"]) {
            asked.push(target["expr"].as_str().unwrap().to_owned());
        }
    }
    for variable in list(&dashboard["templating"]["list"]) {
        let Some(query) = variable["definition"].as_str() else {
            continue;
        };
        let inside = query.strip_prefix("label_values(").unwrap();
        let (series, label) = inside.strip_suffix(')').unwrap().rsplit_once(", ").unwrap();
        // This has a result only if the series has the label. Otherwise both sides match, and `unless` removes all.
        asked.push(format!(
            "count by ({label}) ({series}) unless count({series})"
        ));
    }
    let filled = |text: String| {
        let variables = ["$cluster", "$broker", "$topic", "$group"];
        let text = text.replace("$__rate_interval", "1m");
        variables
            .iter()
            .fold(text, |text, name| text.replace(name, ".*"))
    };
    asked.into_iter().map(filled).collect()
}

/// Sends messages that are consumed, that a filter keeps or drops, and that the broker refuses.
async fn send(producer: &Producer) {
    // The filter `sequence_id.wat` keeps 12 and drops 13.
    for sequence_id in ["12", "13"].iter().cycle().take(64) {
        let message = Message::new("Orders", "x").property("SequenceId", *sequence_id);
        producer.send(message).await.unwrap();
    }
    let large = Message::new("Orders", "x".repeat(LARGEST + 1));
    producer.send(large).await.unwrap_err();
}

#[test]
fn each_alert_fires_when_it_should_and_only_then() {
    if !is_installed() {
        return;
    }
    for (what, file) in [
        (["check", "config"], "conf/prometheus/prometheus.yml"),
        (["test", "rules"], "tests/prometheus/alerts.yml"),
    ] {
        let mut promtool = Command::new("promtool");
        let checked = promtool.args(what).arg(at_root(file)).output().unwrap();
        let said = [checked.stdout, checked.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        assert!(checked.status.success(), "{file}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long scenario; .ci/run runs it"]
async fn prometheus_has_data_for_all_alerts_and_dashboards() {
    if !is_installed() {
        return;
    }
    let cluster = crate::cluster_builder()
        .replicas(2)
        .set("metricsExporterType", "PROM")
        .set("maxMessageSize", &LARGEST.to_string());
    let cluster = cluster.start().await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let prometheus = Prometheus::start(folder.path(), cluster.metrics());

    let client = Client::connect(cluster.name_server()).await.unwrap();
    let producer = client.producer("sellers").build().await.unwrap();
    let filter = Filter::wasm_file(at_root("filtersrv/examples/sequence_id.wat")).unwrap();
    for (group, filter) in [("billing", Filter::all()), ("filtered", filter)] {
        let consumer = client.push_consumer(group).subscribe("Orders", filter);
        let consumer = consumer.start_from(StartFrom::Beginning);
        let consumer = consumer.run(|_| async { Outcome::Done }).await.unwrap();
        // The client must stay connected.
        std::mem::forget(consumer);
    }

    let mut without_data = [alert_expressions(), dashboard_expressions()].concat();
    let begun = Instant::now();
    while !without_data.is_empty() {
        let waited = begun.elapsed();
        assert!(waited < PATIENCE, "no data for {without_data:#?}");
        send(&producer).await;
        tokio::task::block_in_place(|| {
            without_data.retain(|expression| prometheus.query(expression).is_empty());
        });
    }
    // The name server, the broker and the filter server must be up. This is repeated, because a server counts as down
    // after a scrape that took longer than the interval.
    let begun = Instant::now();
    loop {
        let up = tokio::task::block_in_place(|| prometheus.query("sum(up)"));
        if up[0]["value"][1] == "3" {
            break;
        }
        assert!(begun.elapsed() < PATIENCE, "{up:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    client.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn promtool_objects_only_to_names_that_rocketmq_has_fixed() {
    if !is_installed() {
        return;
    }
    let cluster = crate::cluster_builder()
        .name_servers(3)
        .replicas(2)
        .set("metricsExporterType", "PROM");
    let cluster = cluster.start().await.unwrap();
    let client = Client::connect(cluster.name_server()).await.unwrap();
    use_everything(&client).await;
    let filter = Filter::wasm_file(at_root("filtersrv/examples/sequence_id.wat")).unwrap();
    let consumer = client.push_consumer("filtered").subscribe("Orders", filter);
    let consumer = consumer.start_from(StartFrom::Beginning);
    let _consumer = consumer.run(|_| async { Outcome::Done }).await.unwrap();
    let producer = client.producer("more").build().await.unwrap();
    let pages = Within(PATIENCE).until_async("the series of busy servers", async || {
        let message = Message::new("Orders", "x").property("SequenceId", "12");
        producer.send(message).await.unwrap();
        let mut pages = Vec::new();
        for address in cluster.metrics() {
            pages.push(metrics(address).await);
        }
        let late = [
            "minimq_filter_message_seconds{",
            "rocketmq_send_to_dlq_messages_total{",
            "rocketmq_consumer_lag_messages{",
        ];
        let has = |name: &&str| pages.iter().any(|page| page.contains(name));
        late.iter().all(has).then_some(pages)
    });
    let rocketmq_names = include_str!("golden/metrics.tsv").lines();
    let rocketmq_names: BTreeSet<&str> = rocketmq_names
        .filter_map(|row| row.split('\t').next())
        .collect();
    let mut objections = BTreeSet::new();
    for page in pages.await {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, page).unwrap();
        let mut promtool = Command::new("promtool");
        let checked = promtool
            .args(["check", "metrics"])
            .stdin(file.reopen().unwrap());
        let checked = checked.output().unwrap();
        let said = String::from_utf8([checked.stdout, checked.stderr].concat()).unwrap();
        let is_ours = |line: &&str| {
            line.split(' ')
                .next()
                .is_some_and(|name| !name.is_empty() && !rocketmq_names.contains(name))
        };
        objections.extend(said.lines().filter(is_ours).map(str::to_owned));
    }
    assert!(objections.is_empty(), "{objections:#?}");
}
