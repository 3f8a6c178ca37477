//! Mistakes of operators are named, and cost no message: the store of another broker set, and clocks that are an hour apart.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use crate::elections::name_servers;
use crate::{log, ports, until};

const MASTER: &str = "brokerRole=SYNC_MASTER";
const ELECTED: &str = "brokerRole=SYNC_MASTER enableControllerMode=true";

/// A broker process whose output is kept beside its store. It is killed when this is dropped.
struct Broker {
    process: Child,
    output: PathBuf,
}

impl Broker {
    /// `settings` are separated by blanks. Its wall clock is `hours` ahead.
    fn start(store: &Path, name_servers: &str, settings: &str, hours: i32) -> Self {
        let output = store.with_extension("log");
        let file = File::create(&output).unwrap();
        let settings = format!(
            "bindAddress=127.0.0.1 brokerIP1=127.0.0.1 listenPort=0 brokerName=b0 mappedFileSizeCommitLog=1048576 \
             diskSpaceWarningLevelRatio=100 diskSpaceCleanForciblyRatio=100 namesrvAddr={name_servers} {settings}"
        );
        let mut command = Command::new(env!("CARGO_BIN_EXE_mqbroker"));
        command
            .args(settings.split(' ').flat_map(|setting| ["--set", setting]))
            .arg("--set")
            .arg(format!("storePathRootDir={}", store.display()))
            .stdout(file.try_clone().unwrap())
            .stderr(file);
        if hours != 0 {
            command
                .env("LD_PRELOAD", faketime().unwrap())
                .env("FAKETIME", format!("{hours:+}h"))
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        let process = command.spawn().unwrap();
        Self { process, output }
    }

    fn said(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.output).unwrap()).into_owned()
    }

    fn says(&self, words: &str) {
        until(words, || self.said().contains(words));
    }

    fn address(&self) -> String {
        self.says("boot success");
        let said = self.said();
        let (_, rest) = said.split_once("The broker[b0, ").unwrap();
        rest.split(']').next().unwrap().to_owned()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            println!("{}:\n{}", self.output.display(), self.said());
        }
    }
}

/// The library that shifts the clock. The program `faketime` itself would leave its broker running when it is killed.
fn faketime() -> Option<String> {
    let arguments = ["-m", "-f", "+0", "printenv", "LD_PRELOAD"];
    let Ok(output) = Command::new("faketime").args(arguments).output() else {
        let line = b"skipped: faketime is not installed (apt-get install faketime)\n";
        std::io::stderr().write_all(line).unwrap();
        return None;
    };
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Repeats a command of `mqadmin` until it prints all of `words`.
fn admin(name_servers: &str, command: &str, words: &[&str]) {
    until(&format!("{words:?} from {command}"), || {
        let output = Command::new(env!("CARGO_BIN_EXE_mqadmin"))
            .args(command.split(' '))
            .args(["-n", name_servers])
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        words.iter().all(|word| text.contains(*word))
    });
}

fn send(name_servers: &str, body: &str) {
    let command = format!("sendMessage -t T -p {body}");
    admin(name_servers, &command, &["SEND_OK"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_does_not_start_with_the_store_of_another_set() {
    let folder = tempfile::tempdir().unwrap();
    let (_servers, at) = name_servers(folder.path());
    let stores = ["master", "slave"].map(|name| folder.path().join(name));
    let master = Broker::start(&stores[0], &at, MASTER, 0);
    master.says("boot success");
    let slave = Broker::start(&stores[1], &at, "brokerRole=SLAVE brokerId=1", 0);
    send(&at, "order-1");
    drop((master, slave));

    for store in &stores {
        let before = log(store);
        for role in [MASTER, "brokerRole=SLAVE brokerId=1", ELECTED] {
            let mut wrong = Broker::start(store, &at, &format!("{role} brokerName=other"), 0);
            wrong.says("belongs to the broker set b0");
            wrong.says("correct storePathRootDir or brokerName");
            assert!(!wrong.process.wait().unwrap().success());
        }
        assert!(log(store) == before, "the log has changed");
    }

    // The message also says how a set is renamed.
    std::fs::remove_file(stores[0].join("config/set.properties")).unwrap();
    let _renamed = Broker::start(&stores[0], &at, "brokerName=other", 0);
    admin(&at, "consumeMessage -t T -c 9999", &["order-1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_whose_clocks_are_apart_say_so_and_replace_each_other() {
    if faketime().is_none() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (_servers, at) = name_servers(folder.path());
    let start = |id: usize, hours: i32| {
        let store = folder.path().join(format!("b{id}"));
        Broker::start(&store, &at, &format!("{ELECTED} brokerId={id}"), hours)
    };
    let (ahead, behind) = (start(0, 1), start(1, -1));
    ahead.says("s ahead of that of the name server");
    behind.says("s behind that of the name server");
    behind.says("synchronise the clocks");
    admin(&at, "getSyncStateSet -b b0", &["#SyncStateSetNums\t2"]);
    send(&at, "order-1");

    drop(ahead);
    behind.says("this broker is master now");
    let ahead = start(0, 1);
    admin(&at, "getSyncStateSet -b b0", &["#SyncStateSetNums\t2"]);
    send(&at, "order-2");

    drop(behind);
    ahead.says("this broker is master now");
    let _behind = start(1, -1);
    admin(&at, "consumeMessage -t T -c 9999", &["order-1", "order-2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promoted_master_whose_clock_is_ahead_follows_the_next_one() {
    if faketime().is_none() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (_servers, at) = name_servers(folder.path());
    let stores = ["right", "ahead"].map(|name| folder.path().join(name));
    let elect = |broker: &Broker| {
        let command = format!("electMaster -b {}", broker.address());
        admin(&at, &command, &["is master"]);
    };
    let right = Broker::start(&stores[0], &at, MASTER, 0);
    right.says("boot success");
    // It comes back at the same address. A broker also listens two ports below its own, and one above.
    let port = ports::free(4) + 2;
    let settings = format!("brokerRole=SLAVE brokerId=1 listenPort={port}");
    let ahead = Broker::start(&stores[1], &at, &settings, 1);
    send(&at, "order-1");
    admin(&at, "clusterDiagnose", &["clocks apart", "NTP"]);
    elect(&ahead);
    send(&at, "order-2");

    drop(ahead);
    elect(&right);
    let ahead = Broker::start(&stores[1], &at, &settings, 1);
    ahead.says("starts again as its slave");
    send(&at, "order-3");
    let all = ["order-1", "order-2", "order-3"];
    admin(&at, "consumeMessage -t T -c 9999", &all);
}
