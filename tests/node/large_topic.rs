//! One topic grows without end: its quota, the warning of health, and the way out of the disks that it has filled.

use std::path::Path;

use minimq_client::{Error, Message, Producer};
use minimq_protocol::refusal::RefusalKind;
use minimq_testkit::{Mount, skip};

use super::*;
use crate::mqadmin::health_findings::{commands_of, findings_in};

async fn producer(machines: &Machines) -> Producer {
    machines.ok("user create shop -p secret-of-shop -t Super");
    let client = machines.client("shop", "secret-of-shop").await;
    let producer = client.producer("P").compress_from(usize::MAX);
    producer.build().await.unwrap()
}

/// Sends to `Big` until it is refused for this reason. Returns the bytes of the confirmed bodies.
async fn send_until(producer: &Producer, size: usize, kind: RefusalKind) -> (usize, Error) {
    let mut sent = 0;
    WAIT.until_async("a refusal", async || {
        loop {
            match producer.send(Message::new("Big", vec![1; size])).await {
                Ok(_) => sent += size,
                Err(error) => break (error.refusal_kind() == Some(kind)).then_some((sent, error)),
            }
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long scenario; .ci/run runs it"]
async fn a_topic_keeps_to_its_bytes_through_a_failover_and_a_restart() {
    const LIMIT: usize = 2_000_000;
    let mut machines = Machines::three();
    machines.ok("topic create Big --queues 4");
    machines.ok(&format!("quota set topic Big log.bytes={LIMIT}"));
    let producer = producer(&machines).await;
    let (sent, refusal) = send_until(&producer, 20_000, RefusalKind::Quota).await;
    assert!(sent.abs_diff(LIMIT) < LIMIT / 10, "{sent}");
    assert_says(&refusal.to_string(), &["topic Big", "log.bytes=2000000"]);
    machines.ok("topic produce T others-go-on");

    let master = machines.master();
    machines.node(master).kill();
    assert_eq!(send_until(&producer, 20_000, RefusalKind::Quota).await.0, 0);
    machines.start_again(master);
    machines.eventually(&format!("broker elect {}", machines.address(master)));
    assert_eq!(machines.master(), master);
    // Purged messages still take their space.
    machines.eventually("topic purge Big");
    assert_eq!(send_until(&producer, 20_000, RefusalKind::Quota).await.0, 0);

    let findings = findings_in(&machines.run("cluster health --json"));
    let limited = findings
        .iter()
        .find(|found| found["kind"] == "limited by a quota");
    machines.ok(&commands_of(limited.unwrap())[0]);
    let (sent, _) = send_until(&producer, 20_000, RefusalKind::Quota).await;
    assert!(sent.abs_diff(LIMIT) < LIMIT / 10, "{sent}");
}

/// As another program would.
fn fill_to_percent(disk: &Path, percent: u64) {
    let space = rustix::fs::statvfs(disk).unwrap();
    let blocks = space.f_bavail - space.f_blocks * (100 - percent) / 100;
    std::fs::write(
        disk.join("other"),
        vec![1; (blocks * space.f_frsize) as usize],
    )
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long scenario; .ci/run runs it"]
async fn by_default_only_the_topic_that_fills_the_disk_is_refused() {
    if minimq_common::system::is_portable() {
        return skip("the portable calls reserve no room for a log file");
    }
    let Some(disk) = Mount::new(&["-t", "tmpfs", "-o", "size=32m", "tmpfs"]) else {
        return skip("no right to mount a tmpfs");
    };
    let mut machines = Machines::new(1);
    std::os::unix::fs::symlink(disk.path(), machines.path("data-0")).unwrap();
    machines.start_all(
        &[0],
        "--key cluster.key --set diskSpaceWarningLevelRatio=90 --set mappedFileSizeCommitLog=1048576",
    );
    machines.ok("topic create Big");
    machines.ok("topic create Orders");
    // The broker measures once a second, and a test's disk fills much faster than a real one.
    machines.ok("quota set topic Big send.bytes=4MB");
    let producer = producer(&machines).await;
    let refusal = WAIT
        .until_async("the refusal", async || {
            let (_, refusal) = send_until(&producer, 64 << 10, RefusalKind::Quota).await;
            Some(refusal.to_string()).filter(|refusal| !refusal.contains("send.bytes"))
        })
        .await;
    assert_says(&refusal, &["topic Big holds most of the log"]);
    machines.ok("topic produce Orders goes-on");

    machines.node(0).kill();
    machines.start_again(0);
    let finding = WAIT.until("the finding", || {
        let mut findings = findings_in(&machines.run("cluster health --json")).into_iter();
        findings
            .find(|found| found["kind"] == "topic fills the disk" && found["severity"] == "error")
    });
    assert_says(finding["what"].as_str().unwrap(), &["topic Big"]);
    assert!(
        finding["remedy"]
            .as_str()
            .unwrap()
            .starts_with("removing one topic's bytes needs an archive"),
        "{finding}"
    );
    assert_eq!(
        send_until(&producer, 64 << 10, RefusalKind::Quota).await.0,
        0
    );
    machines.ok("topic produce Orders after-the-restart");
}

/// The commands of a section of the manual.
fn commands_in_manual(heading: &str) -> Vec<String> {
    let page = std::fs::read_to_string("docs/operate/retain.md").unwrap();
    let section = page
        .split("\n## ")
        .find(|section| section.starts_with(heading));
    let commands = section
        .unwrap()
        .lines()
        .filter_map(|line| line.trim().strip_prefix("mqadmin "));
    commands.map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for the cleaner's first round; .ci/run full runs it"]
async fn the_manual_leads_out_of_disks_that_one_topic_has_filled() {
    if minimq_common::system::is_portable() {
        return skip("the portable calls reserve no room for a log file");
    }
    let [Some(a), Some(b), Some(c)] =
        [(); 3].map(|()| Mount::new(&["-t", "tmpfs", "-o", "size=128m", "tmpfs"]))
    else {
        return skip("no right to mount a tmpfs");
    };
    let mut machines = Machines::new(3);
    for (machine, disk) in [&a, &b, &c].into_iter().enumerate() {
        std::os::unix::fs::symlink(disk.path(), machines.path(&format!("data-{machine}"))).unwrap();
    }
    let archive = machines.path("archive");
    let options = format!(
        "--key cluster.key --set diskSpaceWarningLevelRatio=90 --set archiveLocation={}",
        archive.display()
    );
    machines.start_all(&[0, 1, 2], &options);
    for line in [
        "topic create Big",
        "topic create Orders --queues 1",
        "group create billing",
    ] {
        machines.ok(line);
    }
    machines.ok("group seek billing -t Orders --to start");
    machines.ok("topic produce Orders dead");
    machines
        .eventually("group skip billing -t Orders -b broker-a --queue 0 --offset 0 --dead-letter");
    machines.ok("topic produce Orders unread");
    machines.ok("topic produce Orders later -k reminder --delay 1h");
    let producer = producer(&machines).await;

    // A send that a quota refuses waits for its whole timeout, so only these sends get a long one.
    let client = machines.client("shop", "secret-of-shop").await;
    let patient = client.producer("patient").compress_from(usize::MAX);
    let patient = patient.timeout(WAIT.0).build().await.unwrap();
    for _ in 0..11 {
        let message = Message::new("Big", vec![1; 3 << 20]);
        patient.send(message).await.unwrap();
    }
    let warning = WAIT.until("the early warning", || {
        let mut findings = findings_in(&machines.run("cluster health --json")).into_iter();
        findings.find(|found| found["kind"] == "topic fills the disk")
    });
    machines.ok(&commands_of(&warning)[0]);
    send_until(&producer, 256 << 10, RefusalKind::Quota).await;
    machines.ok("topic produce Orders beside-the-quota");
    machines.ok("quota unset topic Big log.bytes");
    let (_, refusal) = send_until(&producer, 256 << 10, RefusalKind::Quota).await;
    assert_says(&refusal.to_string(), &["topic Big holds most of the log"]);
    machines.ok("topic produce Orders in-the-reserve");
    for disk in [&a, &b, &c] {
        fill_to_percent(disk.path(), 92);
    }
    WAIT.until("all sends to be refused", || {
        machines
            .run("cluster health --json")
            .out
            .contains("Sends are refused: the disk")
    });

    let commands = commands_in_manual("If one topic has filled the disk");
    let (back_to_normal, freeing) = commands.split_last().unwrap();
    for command in freeing {
        machines.eventually(command);
    }
    Within::seconds(180).until("room on all disks", || {
        let top: serde_json::Value =
            serde_json::from_str(&machines.run("topic top --json").out).unwrap_or_default();
        top["disks"][0]["roomBytes"].as_u64() > Some(50 << 20)
    });
    machines.ok(back_to_normal);
    machines.eventually("topic produce Orders after");
    let unread = machines.ok("topic consume Orders -g billing --max 4 --idle 60");
    assert_says(
        &unread,
        &["unread", "beside-the-quota", "in-the-reserve", "after"],
    );
    assert_says(&machines.ok("dlq show billing"), &["dead"]);
    assert_says(&machines.ok("timer list Orders"), &["reminder"]);
}
