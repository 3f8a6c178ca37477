//! Mistakes of operators are named, and cost no message: the store of another broker set, and clocks that are an hour
//! apart.

use std::path::Path;
use std::process::Command;

use minimq_testkit::Program;
use minimq_testkit::ports;

use super::elections::name_servers;
use super::{WAIT, log};
use crate::broker_process::broker_command;

const MASTER: &str = "brokerRole=SYNC_MASTER";
const ELECTED: &str = "brokerRole=SYNC_MASTER enableControllerMode=true minInSyncReplicas=1";
const TEN_DAYS_IN_HOURS: i32 = 240;

/// Starts a broker without waiting for it. `settings` are separated by blanks. Its wall clock is `hours` ahead.
fn spawn(store: &Path, name_servers: &str, settings: &str, hours: i32) -> Program {
    let settings = format!("namesrvAddr={name_servers} {settings}");
    let mut command = broker_command(store, &settings.split(' ').collect::<Vec<_>>());
    if hours != 0 {
        command
            .env("LD_PRELOAD", faketime().unwrap())
            .env("FAKETIME", format!("{hours:+}h"))
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }
    Program::spawn(command)
}

/// The library that shifts the clock. The program `faketime` itself would leave its broker running when it is killed.
pub(crate) fn faketime() -> Option<String> {
    let arguments = ["-m", "-f", "+0", "printenv", "LD_PRELOAD"];
    loop {
        let Ok(output) = Command::new("faketime").args(arguments).output() else {
            minimq_testkit::skip("faketime is not installed (apt-get install faketime)");
            return None;
        };
        if output.status.success() {
            return Some(String::from_utf8_lossy(&output.stdout).trim().to_owned());
        }
        // In a killed process, the library leaves a semaphore that is named by the process id. The program then needs
        // another id.
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("File exists"), "faketime fails: {error}");
    }
}

/// Repeats a command of `mqadmin` until it prints all of `words`.
fn admin_until(name_servers: &str, command: &str, words: &[&str]) {
    WAIT.until(&format!("{words:?} from {command}"), || {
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
    admin_until(name_servers, &command, &["SEND_OK"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_does_not_start_with_the_store_of_another_set() {
    let folder = tempfile::tempdir().unwrap();
    let (_servers, at) = name_servers(folder.path());
    let stores = ["master", "slave"].map(|name| folder.path().join(name));
    let master = spawn(&stores[0], &at, MASTER, 0);
    master.wait_for_output("boot success");
    let slave = spawn(&stores[1], &at, "brokerRole=SLAVE brokerId=1", 0);
    send(&at, "order-1");
    drop((master, slave));

    for store in &stores {
        let before = log(store);
        for role in [MASTER, "brokerRole=SLAVE brokerId=1", ELECTED] {
            let mut wrong = spawn(store, &at, &format!("{role} brokerName=other"), 0);
            wrong.wait_for_output("belongs to the broker set b0");
            wrong.wait_for_output("correct storePathRootDir or brokerName");
            assert!(!wrong.wait().success());
        }
        assert!(log(store) == before, "the log has changed");
    }

    // The refusal also says how to rename a set: by removing this file.
    std::fs::remove_file(stores[0].join("config/set.properties")).unwrap();
    let _renamed = spawn(&stores[0], &at, "brokerName=other", 0);
    admin_until(&at, "consumeMessage -t T -c 9999", &["order-1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long scenario; .ci/run runs it"]
async fn brokers_whose_clocks_are_apart_say_so_and_replace_each_other() {
    if faketime().is_none() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (_servers, at) = name_servers(folder.path());
    let start = |id: usize, hours: i32| {
        let store = folder.path().join(format!("b{id}"));
        spawn(&store, &at, &format!("{ELECTED} brokerId={id}"), hours)
    };
    let (ahead, behind) = (start(0, 1), start(1, -1));
    ahead.wait_for_output("s ahead of that of the name server");
    behind.wait_for_output("s behind that of the name server");
    behind.wait_for_output("synchronise the clocks");
    admin_until(&at, "getSyncStateSet -b b0", &["#SyncStateSetNums\t2"]);
    send(&at, "order-1");

    drop(ahead);
    behind.wait_for_output("this broker is master now");
    let ahead = start(0, 1);
    admin_until(&at, "getSyncStateSet -b b0", &["#SyncStateSetNums\t2"]);
    send(&at, "order-2");

    drop(behind);
    ahead.wait_for_output("this broker is master now");
    let _behind = start(1, -1);
    admin_until(&at, "consumeMessage -t T -c 9999", &["order-1", "order-2"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_master_whose_clock_is_ahead_lets_nothing_expire() {
    if faketime().is_none() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (_servers, at) = name_servers(folder.path());
    let _right = spawn(&folder.path().join("right"), &at, MASTER, 0);
    let mut ahead = spawn(
        &folder.path().join("ahead"),
        &at,
        "brokerRole=SLAVE brokerId=1",
        TEN_DAYS_IN_HOURS,
    );
    send(&at, "order-1");
    admin_until(
        &at,
        "updateTopic -b b0 -t T --patch -a +reserve.time=2",
        &["success"],
    );
    admin_until(
        &at,
        &format!("electMaster -b {}", ahead.wait_until_ready()),
        &["is master"],
    );
    ahead.wait_for_output("expiry is suspended");
    admin_until(
        &at,
        "cluster health --stuck 1",
        &["10 days ahead of the name servers"],
    );
    admin_until(&at, "consumeMessage -t T -c 9999", &["order-1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_that_the_name_servers_confirm_counts_and_the_expiry_is_logged() {
    if faketime().is_none() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (_servers, at) = name_servers(folder.path());
    let start = |hours| {
        spawn(
            &folder.path().join("store"),
            &at,
            "brokerRole=ASYNC_MASTER",
            hours,
        )
    };
    let mut earlier = start(-TEN_DAYS_IN_HOURS);
    send(&at, "order-1");
    admin_until(
        &at,
        "updateTopic -b b0 -t T --patch -a +reserve.time=2",
        &["success"],
    );
    earlier.stop();
    start(0).wait_for_output("messages expired: older than reserve.time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promoted_master_whose_clock_is_ahead_follows_the_next_one() {
    if faketime().is_none() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (_servers, at) = name_servers(folder.path());
    let stores = ["right", "ahead"].map(|name| folder.path().join(name));
    let elect = |broker: &mut Program| {
        let command = format!("electMaster -b {}", broker.wait_until_ready());
        admin_until(&at, &command, &["is master"]);
    };
    let mut right = spawn(&stores[0], &at, MASTER, 0);
    right.wait_for_output("boot success");
    // It comes back at the same address.
    let port = ports::for_broker();
    let settings = format!("brokerRole=SLAVE brokerId=1 listenPort={port}");
    let mut ahead = spawn(&stores[1], &at, &settings, 1);
    send(&at, "order-1");
    admin_until(&at, "cluster health", &["clocks apart", "NTP"]);
    elect(&mut ahead);
    send(&at, "order-2");

    drop(ahead);
    elect(&mut right);
    let ahead = spawn(&stores[1], &at, &settings, 1);
    ahead.wait_for_output("it becomes a slave");
    send(&at, "order-3");
    let all = ["order-1", "order-2", "order-3"];
    admin_until(&at, "consumeMessage -t T -c 9999", &all);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a long scenario; .ci/run runs it"]
async fn a_master_whose_disk_is_over_its_limit_hands_over_and_can_be_removed() {
    let folder = tempfile::tempdir().unwrap();
    let disk = rustix::fs::statvfs(folder.path()).unwrap();
    let used = disk.f_blocks - disk.f_bfree;
    // The first broker gets a limit of 10 %, which the real disk must exceed with a margin.
    if used * 100 < (used + disk.f_bavail) * 12 {
        return minimq_testkit::skip(
            "the disk is too empty for the lowest diskSpaceWarningLevelRatio",
        );
    }
    let (_servers, at) = name_servers(folder.path());
    let start = |id: usize, limit: u8| {
        let settings = format!("{ELECTED} brokerId={id} diskSpaceWarningLevelRatio={limit}");
        spawn(&folder.path().join(format!("b{id}")), &at, &settings, 0)
    };
    let (full, other) = (start(0, 10), start(1, 100));
    other.wait_for_output("this broker is master now");

    let remove = "cleanBrokerMetadata --yes --brokerName b0 -b";
    for (id, reason) in [
        (1, "is the master"),
        (0, "still reports"),
        (2, "know no broker"),
    ] {
        WAIT.until(reason, || {
            let output = Command::new(env!("CARGO_BIN_EXE_mqadmin"))
                .args(format!("{remove} {id} -n {at}").split(' '))
                .output()
                .unwrap();
            String::from_utf8_lossy(&output.stderr).contains(reason)
        });
    }
    drop(full);
    admin_until(
        &at,
        &format!("{remove} 0"),
        &["brokerId=0 is removed from b0"],
    );
    let json = ["\"notInSyncReplicas\": []"];
    admin_until(&at, "getSyncStateSet -b b0 --output json", &json);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_elected_async_master_and_another_file_size_are_named_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let (_servers, at) = name_servers(folder.path());
    let settings = "brokerRole=ASYNC_MASTER enableControllerMode=true";
    let master = spawn(&folder.path().join("master"), &at, settings, 0);
    master.wait_for_output("a failover loses");
    let settings = format!("{ELECTED} brokerId=1 mappedFileSizeCommitLog=2097152");
    let _slave = spawn(&folder.path().join("slave"), &at, &settings, 0);
    let words = [
        "WARN at risk",
        "a failover loses",
        "the slave has mappedFileSizeCommitLog=2097152",
    ];
    admin_until(&at, "cluster health", &words);
}
