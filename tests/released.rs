//! What released programs offered is still there, and what they stored opens whole: `tests/released/README.md`.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use minimq::{Cluster, Data};
use minimq_client::{Client, Filter, StartFrom};
use tempfile::TempDir;

/// Files of all releases with this extension.
fn kept(extension: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    let entries = std::fs::read_dir(folder).unwrap();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|found| found == extension));
    assert!(!files.is_empty(), "no release has a .{extension}");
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
    for file in kept("words") {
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

async fn start(data: &Path, replicas: usize) -> Cluster {
    let cluster = Cluster::builder().data(Data::Folder(data.to_owned()));
    cluster.replicas(replicas).start().await.unwrap()
}

async fn has_all_messages_and_positions(cluster: Cluster) {
    let client = Client::connect(cluster.name_server()).await.unwrap();
    let expected = |from: usize| {
        let mut bodies: Vec<String> = (from..=60).map(|n| format!("message {n}")).collect();
        bodies.sort();
        bodies
    };
    assert_eq!(rest(&client, "newcomers", 60).await, expected(1));
    // This group had consumed the first 40.
    assert_eq!(rest(&client, "readers", 20).await, expected(41));
    client.shutdown().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_of_a_release_opens_with_all_messages_and_positions() {
    for file in kept("gz") {
        let folder = unpack(&file);
        has_all_messages_and_positions(start(&folder.path().join("data"), 1).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slave_copies_the_store_of_a_release_and_takes_its_place() {
    for file in kept("gz") {
        let folder = unpack(&file);
        let data = folder.path().join("data");
        let (master, slave) = (data.join("broker-a"), data.join("broker-a-slave-1"));
        let cluster = start(&data, 2).await;
        let log = |store: &Path| std::fs::read(store.join("commitlog/00000000000000000000")).ok();
        let positions = || {
            let table = std::fs::read_to_string(slave.join("config/consumerOffset.json"));
            table.is_ok_and(|table| table.contains("readers"))
        };
        let begun = Instant::now();
        while log(&slave) != log(&master) || !positions() {
            assert!(
                begun.elapsed() < Duration::from_secs(40),
                "it is not copied"
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        cluster.stop().await;
        std::fs::remove_dir_all(&master).unwrap();
        std::fs::rename(&slave, &master).unwrap();
        has_all_messages_and_positions(start(&data, 1).await).await;
    }
}
