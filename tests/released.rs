//! What each release has stored opens whole: `tests/released/README.md`.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use minimq::{Cluster, Data};
use minimq_client::{Client, Filter, Message, StartFrom};
use minimq_common::clock::Clock;
use minimq_protocol::Command as Request;
use minimq_protocol::body::DeployedFilters;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{PopMessageRequest, PullMessageRequest};
use minimq_protocol::message::{split_records, sys_flag};
use minimq_test_servers::LocalBroker;
use minimq_testkit::Keys;
use minimq_testkit::wait::Within;
use serde_json::Value;
use tempfile::TempDir;

use crate::broker_process::Wire;
use crate::filtersrv::harness::filter_server;

const WAIT: Within = Within::seconds(40);

/// The files `RELEASE<ending>` of all releases. The name of a release has no dash, so `.tar.gz` does not match
/// `RELEASE-busy.tar.gz`.
fn kept(ending: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let entries = std::fs::read_dir(folder).unwrap();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| {
        let name = path.file_name().unwrap().to_string_lossy();
        let release = name.strip_suffix(ending);
        release.is_some_and(|release| !release.contains('-'))
    });
    assert!(!files.is_empty(), "no release has a file {ending}");
    files
}

fn mqadmin(line: &str, more: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mqadmin"));
    command.args(line.split(' ')).args(more).output().unwrap()
}

/// Runs a command that must succeed, and returns its output.
fn output_of(line: &str, more: &[&str]) -> String {
    let output = mqadmin(line, more);
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Consumes as this group until at least `count` messages have come. Returns their bodies, sorted.
async fn consume_rest(client: &Client, group: &str, count: usize) -> Vec<String> {
    let consumer = client
        .pull_consumer(group)
        .subscribe("Kept", Filter::all())
        .start_from(StartFrom::Beginning)
        .start()
        .await
        .unwrap();
    let mut bodies = Vec::new();
    while bodies.len() < count {
        for message in consumer.poll(Duration::from_secs(5)).await.unwrap() {
            bodies.push(String::from_utf8_lossy(message.body()).into_owned());
        }
    }
    // A master refuses commits while it is unsure of its lease.
    WAIT.until_async("the commit", async || consumer.commit().await.is_ok())
        .await;
    consumer.stop().await.unwrap();
    bodies.sort();
    bodies
}

fn unpack(file: &Path) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let unpacked = Command::new("tar")
        .arg("-xzf")
        .arg(file)
        .arg("-C")
        .arg(folder.path())
        .status();
    assert!(unpacked.unwrap().success(), "{}", file.display());
    folder
}

/// Unpacks each release's file with this ending, and checks the folders side by side, since a check mostly waits.
pub(crate) fn each_recording(ending: &str, check: impl AsyncFn(&Path) + Sync) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let check = |file: &Path| runtime.block_on(check(unpack(file).path()));
    std::thread::scope(|scope| {
        for file in kept(ending) {
            let thread = std::thread::Builder::new().name(file.display().to_string());
            thread.spawn_scoped(scope, move || check(&file)).unwrap();
        }
    });
}

/// Checks the recordings one after the other, because a check keeps the cores or the disk busy.
pub(crate) fn each_recording_in_turn(ending: &str, check: impl AsyncFn(&Path)) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    for file in kept(ending) {
        println!("{}", file.display());
        runtime.block_on(check(unpack(&file).path()));
    }
}

/// Each store has a log of 64 MiB, and writing them all at once would stall the syncs of other tests.
fn each_store(check: impl AsyncFn(&Path)) {
    each_recording_in_turn(".tar.gz", async |folder| check(&folder.join("data")).await);
}

pub(crate) fn read_notes(folder: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(folder.join("notes.json")).unwrap()).unwrap()
}

async fn start(data: &Path, replicas: usize) -> Cluster {
    let cluster = Cluster::builder().data(Data::Folder(data.to_owned()));
    // A test waits until the slave has saved the positions.
    let cluster = cluster.set("flushConsumerOffsetInterval", "100");
    cluster.replicas(replicas).start().await.unwrap()
}

async fn has_all_messages_and_positions(cluster: Cluster) {
    let client = Client::connect(cluster.name_server()).await.unwrap();
    gets_all_messages_and_positions(&client).await;
    client.shutdown().await;
    cluster.stop().await;
}

async fn gets_all_messages_and_positions(client: &Client) {
    let expected = |from: usize| {
        let mut bodies: Vec<String> = (from..=60).map(|n| format!("message {n}")).collect();
        bodies.sort();
        bodies
    };
    assert_eq!(consume_rest(client, "newcomers", 60).await, expected(1));
    // This group had consumed the first 40.
    assert_eq!(consume_rest(client, "readers", 20).await, expected(41));
}

#[test]
fn a_store_of_a_release_opens_with_all_messages_and_positions() {
    each_store(async |data| has_all_messages_and_positions(start(data, 1).await).await);
}

/// The first MiB of a log of 64 MiB. It has all records of a recorded store.
fn log_start(store: &Path) -> Option<Vec<u8>> {
    let mut file = File::open(store.join("commitlog/00000000000000000000")).ok()?;
    let mut bytes = vec![0; 1 << 20];
    file.read_exact(&mut bytes).ok()?;
    Some(bytes)
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn a_slave_copies_the_store_of_a_release_and_takes_its_place() {
    each_store(async |data| {
        let (master, slave) = (data.join("broker-a"), data.join("broker-a-slave-1"));
        let cluster = start(data, 2).await;
        let positions = || {
            let table = std::fs::read_to_string(slave.join("config/consumerOffset.json"));
            table.is_ok_and(|table| table.contains("readers"))
        };
        WAIT.until_async("the slave has the log and the positions", async || {
            positions() && log_start(&slave) == log_start(&master)
        })
        .await;
        cluster.stop().await;
        std::fs::remove_dir_all(&master).unwrap();
        std::fs::rename(&slave, &master).unwrap();
        has_all_messages_and_positions(start(data, 1).await).await;
    });
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn an_elected_set_of_a_release_opens_on_other_ports_and_elects_a_master() {
    each_recording("-elected.tar.gz", async |folder| {
        let cluster = Cluster::builder()
            .data(Data::Folder(folder.join("data")))
            .name_servers(3)
            .replicas(3)
            .filter_servers(0)
            .set("mappedFileSizeCommitLog", "1048576");
        let cluster = cluster.start().await.unwrap();
        let client = Client::connect(cluster.name_server()).await.unwrap();
        let admin = client.admin();
        let any = cluster.name_server().split(';').next().unwrap();
        let agreed = async || {
            let leader = admin.leading_name_server(any).await.ok()??;
            let mut sets = admin.in_sync_sets(&leader, &[]).await.ok()?;
            sets.replicas_info_table.remove("broker-a")
        };
        // The set was recorded in epoch 2.
        let mut set = None;
        WAIT.until_async("a new master has both slaves in sync", async || {
            set = agreed().await;
            set.as_ref()
                .is_some_and(|set| set.master_epoch > 2 && set.in_sync_replicas.len() == 3)
        })
        .await;
        let set = set.unwrap();
        // The in-sync set had changed three times. Name servers that ignored their logs would count from 0 again.
        assert!(set.sync_state_set_epoch > 3, "{set:?}");
        let addresses = [cluster.brokers(), cluster.slaves()].concat();
        for member in &set.in_sync_replicas {
            assert!(addresses.contains(&member.broker_address), "{set:?}");
        }
        gets_all_messages_and_positions(&client).await;

        let producer = client.producer("writers").build().await.unwrap();
        WAIT.until_async("the slaves confirm a new message", async || {
            let sent = producer.send(Message::new("Kept", "message 61")).await;
            sent.is_ok()
        })
        .await;
        client.shutdown().await;
        cluster.stop().await;
    });
}

/// The bodies in the answer to a request.
fn bodies(wire: &mut Wire, request: &Request) -> Vec<String> {
    let records = split_records(wire.call(request).body).map(Result::unwrap);
    records
        .map(|record| String::from_utf8_lossy(record.body()).into_owned())
        .collect()
}

fn pull(consumer_group: &str, topic: &str) -> Request {
    let header = PullMessageRequest {
        consumer_group,
        topic,
        max_msg_nums: 32,
        sys_flag: sys_flag::pull::SUBSCRIPTION,
        subscription: Some("*"),
        ..PullMessageRequest::default()
    };
    Request::request_with(request::PULL_MESSAGE, &header)
}

/// Checks a store that has what `record` left open, at the time of the recording and after it.
async fn goes_on_with_its_work(store: &Path, notes: &Value) {
    let (clock, time) = Clock::manual(notes["time"].as_i64().unwrap());
    let mut broker = LocalBroker::new(Keys::broker(store).set("brokerName", "broker-a"));
    broker.environment.clock = clock;
    broker.open().await;
    broker.settle().await;
    let address = broker.addr().to_string();
    let wire = &mut Wire::connect(&address).unwrap();

    let filters = wire.call(&Request::request(request::GET_DEPLOYED_FILTERS));
    assert_eq!(
        DeployedFilters::from_json(&filters.body)
            .unwrap()
            .versions
            .len(),
        2
    );
    let judge = filter_server(&address, &[]);
    assert_eq!(bodies(wire, &pull("hunters", "Offers")), ["for 5"]);
    assert_eq!(bodies(wire, &pull("others", "Offers")).len(), 3);
    drop(judge);

    // Jobs 0 to 3 were received for an hour, and job 1 is acknowledged.
    let receive = PopMessageRequest {
        consumer_group: "workers",
        topic: "Jobs",
        max_msg_nums: 32,
        invisible_time: 12 * 3_600_000,
        ..PopMessageRequest::default()
    };
    let receive = Request::request_with(request::POP_MESSAGE, &receive);
    assert_eq!(bodies(wire, &receive), ["job 4"]);
    assert_eq!(bodies(wire, &pull("others", "Paid")), ["committed"]);
    for (code, note) in [
        (request::ACK_MESSAGE, "receipt"),
        (request::END_TRANSACTION, "committed"),
        (request::END_TRANSACTION, "open"),
    ] {
        let mut request = Request::request(code);
        for (field, value) in notes[note].as_object().unwrap() {
            request.ext.push(field, value.to_string().trim_matches('"'));
        }
        let answer = wire.call(&request);
        assert_eq!(
            answer.code,
            response::SUCCESS,
            "{note}: {}",
            answer.remark()
        );
    }
    broker.settle().await;
    assert_eq!(bodies(wire, &pull("others", "Paid")), ["committed", "open"]);

    let timed = [
        "delivered",
        "in an hour",
        "level of two hours",
        "in 300 days",
    ];
    assert_eq!(bodies(wire, &pull("others", "Timed")), timed[..1]);
    // Each row moves the clock further, and says how many of the timed messages are due by then.
    for (hours, count) in [(1, 2), (1, 3), (300 * 24, 4)] {
        time.advance(Duration::from_secs(hours * 3600));
        broker.settle().await;
        assert_eq!(bodies(wire, &pull("others", "Timed")), timed[..count]);
        // After the first hour, the received jobs are visible again, except 0, whose receipt was acknowledged above.
        if count == 2 {
            assert_eq!(bodies(wire, &receive), ["job 2", "job 3"]);
        }
    }
    broker.stop().await;
}

#[test]
fn a_busy_store_of_a_release_and_its_backup_keep_timers_receipts_transactions_and_filters() {
    each_recording("-busy.tar.gz", async |folder| {
        let at = |name: &str| folder.join(name);
        let notes = read_notes(folder);
        goes_on_with_its_work(&at("data/broker-a"), &notes).await;

        let [backup, store] = ["backup", "restored"].map(|name| at(name).display().to_string());
        output_of("restore", &[&backup, &store]);
        goes_on_with_its_work(&at("restored"), &notes).await;
    });
}

#[test]
fn a_catalog_of_a_release_opens_with_its_settings_and_takes_changes() {
    each_recording("-catalog.tar.gz", async |folder| {
        let cluster = Cluster::builder()
            .data(Data::Folder(folder.join("data")))
            .catalog()
            .brokers(2)
            .filter_servers(0)
            .set("mappedFileSizeCommitLog", "1048576");
        let cluster = cluster.start().await.unwrap();
        let admin = |line: &str| output_of(line, &["-n", cluster.name_server()]);
        assert_eq!(
            admin("export"),
            std::fs::read_to_string(folder.join("cluster.yaml")).unwrap()
        );
        assert!(admin("cluster status").contains("draining"));
        admin("topic alter Limited --set send.rate=8");
        let client = Client::connect(cluster.name_server()).await.unwrap();
        assert_eq!(consume_rest(&client, "newcomers", 60).await.len(), 60);
        assert!(admin("consumerProgress -g readers").contains("Diff Total: 20"));
        client.shutdown().await;
        cluster.stop().await;
    });
}

async fn start_site(data: &Path) -> Cluster {
    let cluster = Cluster::builder().data(Data::Folder(data.to_owned()));
    let cluster = cluster.catalog().filter_servers(0);
    let cluster = cluster.set("mappedFileSizeCommitLog", "1048576");
    cluster.start().await.unwrap()
}

async fn has_all_that_the_first_site_had(site: Cluster) {
    let admin = |line: &str| output_of(line, &["-n", site.name_server()]);
    let found = admin("topic search Passed --key jumped-over -o json");
    assert!(found.contains("skipped"), "{found}");
    assert_eq!(
        admin("topic consume Passed -g jumpers --max 1 --idle 60 --each body"),
        "after the jump\n"
    );
    assert!(!admin("topic list").contains("Deleted"));
    has_all_messages_and_positions(site).await;
}

#[test]
fn a_fenced_site_of_a_release_its_standby_and_its_backup_keep_messages_positions_and_jumps() {
    each_recording("-standby.tar.gz", async |folder| {
        let at = |name: &str| folder.join(name).display().to_string();
        output_of("standby promote --force --yes", &[&at("standby/broker-a")]);
        has_all_that_the_first_site_had(start_site(&folder.join("standby")).await).await;

        output_of("restore", &[&at("backup"), &at("restored/broker-a")]);
        has_all_that_the_first_site_had(start_site(&folder.join("restored")).await).await;

        let first_site = start_site(&folder.join("data")).await;
        let at_first_site = ["-n", first_site.name_server()];
        let refused = mqadmin("topic produce Kept late", &at_first_site);
        let reason = String::from_utf8_lossy(&refused.stderr);
        assert!(reason.contains("fenced"), "{refused:?}");
        output_of("cluster fence --undo --yes", &at_first_site);
        has_all_that_the_first_site_had(first_site).await;
    });
}

/// Whether the archive of a managed store has the notes in which the later releases keep times and purges.
pub(crate) fn has_archive_notes(data: &Path) -> bool {
    let files = crate::safe_start::files(&data.join("archive"));
    files
        .iter()
        .any(|(path, _)| path.extension() == Some("topic".as_ref()))
}
