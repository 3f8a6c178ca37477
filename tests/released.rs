//! What released programs offered is still there, and what they stored opens whole: `tests/released/README.md`.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use minimq::{Cluster, Data};
use minimq_client::{Client, Filter, Message, SendStatus, StartFrom};
use minimq_testkit::wait::Within;
use tempfile::TempDir;

const WAIT: Within = Within::seconds(40);

/// Files of all releases with this ending behind the name of the release.
fn kept(ending: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let entries = std::fs::read_dir(folder).unwrap();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| {
        let name = path.file_name().unwrap().to_string_lossy();
        let release = name.strip_suffix(ending);
        release.is_some_and(|release| !release.ends_with("-elected"))
    });
    assert!(!files.is_empty(), "no release has a file {ending}");
    files
}

fn run(command: &str, more: &[&str]) -> Output {
    let mut words = command.split(' ');
    let program = match words.next() {
        Some("minimq") => env!("CARGO_BIN_EXE_minimq"),
        Some("mqadmin") => env!("CARGO_BIN_EXE_mqadmin"),
        Some("mqnamesrv") => env!("CARGO_BIN_EXE_mqnamesrv"),
        Some("mqbroker") => env!("CARGO_BIN_EXE_mqbroker"),
        Some("mqfiltersrv") => env!("CARGO_BIN_EXE_mqfiltersrv"),
        other => panic!("{other:?} is no program"),
    };
    let mut command = Command::new(program);
    command.args(words).args(more).output().unwrap()
}

#[test]
fn commands_options_and_keys_are_never_removed() {
    for file in kept(".words") {
        let list = std::fs::read_to_string(&file).unwrap();
        for line in list.lines() {
            let (what, words) = line.split_once(": ").unwrap();
            let (kind, command) = what.split_once(' ').unwrap();
            let output = run(command, &[if kind == "keys" { "-p" } else { "--help" }]);
            assert!(output.status.success(), "{command}: {output:?}");
            let text = String::from_utf8(output.stdout).unwrap();
            let now: HashSet<&str> = text.split([' ', ',', '=', '\n']).collect();
            for word in words.split(' ').filter(|word| !now.contains(word)) {
                assert_eq!(kind, "options", "{command} lost the key {word}");
                // It may be taken without being shown. The second option ends the program before it does anything.
                let output = run(command, &[word, "--no-such-option"]);
                let told = String::from_utf8_lossy(&output.stderr);
                let unknown = format!("unexpected argument '{word}'");
                assert!(!told.contains(&unknown), "{command} lost {word}");
            }
        }
    }
}

/// Bodies that a group of this name still gets, sorted.
async fn rest(client: &Client, group: &str, count: usize) -> Vec<String> {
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
    consumer.shutdown().await;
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

/// Checks the data folders of all releases side by side, since a check mostly waits.
fn each_store(check: impl AsyncFn(&Path) + Sync) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let check = |file: &Path| runtime.block_on(check(&unpack(file).path().join("data")));
    std::thread::scope(|scope| {
        for file in kept(".tar.gz") {
            let thread = std::thread::Builder::new().name(file.display().to_string());
            thread.spawn_scoped(scope, move || check(&file)).unwrap();
        }
    });
}

async fn start(data: &Path, replicas: usize) -> Cluster {
    let cluster = Cluster::builder().data(Data::Folder(data.to_owned()));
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
    assert_eq!(rest(client, "newcomers", 60).await, expected(1));
    // This group had consumed the first 40.
    assert_eq!(rest(client, "readers", 20).await, expected(41));
}

#[test]
fn a_store_of_a_release_opens_with_all_messages_and_positions() {
    each_store(async |data| has_all_messages_and_positions(start(data, 1).await).await);
}

#[test]
fn a_slave_copies_the_store_of_a_release_and_takes_its_place() {
    each_store(async |data| {
        let (master, slave) = (data.join("broker-a"), data.join("broker-a-slave-1"));
        let cluster = start(data, 2).await;
        let log = |store: &Path| std::fs::read(store.join("commitlog/00000000000000000000")).ok();
        let positions = || {
            let table = std::fs::read_to_string(slave.join("config/consumerOffset.json"));
            table.is_ok_and(|table| table.contains("readers"))
        };
        WAIT.until_async("the slave has the log and the positions", async || {
            positions() && log(&slave) == log(&master)
        })
        .await;
        cluster.stop().await;
        std::fs::remove_dir_all(&master).unwrap();
        std::fs::rename(&slave, &master).unwrap();
        has_all_messages_and_positions(start(data, 1).await).await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn an_elected_set_of_a_release_opens_on_other_ports_and_elects_a_master() {
    for file in kept("-elected.tar.gz") {
        let folder = unpack(&file);
        let cluster = Cluster::builder()
            .data(Data::Folder(folder.path().join("data")))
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
            sent.is_ok_and(|receipt| receipt.status == SendStatus::Stored)
        })
        .await;
        client.shutdown().await;
        cluster.stop().await;
    }
}
