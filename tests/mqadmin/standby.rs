//! `standby` and `cluster fence` with plain clusters. `node::second_site` has nodes.

use std::path::{Path, PathBuf};

use minimq_client::{Client, Message, TransactionState};
use minimq_testkit::{Mount, Program, skip};
use serde_json::Value;
use tempfile::TempDir;

use super::backup::{bodies, files, fill, is_refused, plain, start};
use super::support::{Lab, WAIT, bare, commit, finish, runtime, tool};
use crate::broker_process::{Wire, broker_command};

const FILE_SIZE: i64 = 65_536;

struct Sites {
    first: Lab,
    copy: PathBuf,
    folder: TempDir,
}

fn with_catalog(data: &Path) -> Lab {
    start(plain().catalog().set("cleanResourceInterval", "100"), data)
}

impl Sites {
    /// The first site has the topic `T` of one queue.
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let first = with_catalog(&folder.path().join("first"));
        first.topic("T", 1);
        let copy = folder.path().join("second/broker-a");
        Self {
            first,
            copy,
            folder,
        }
    }

    /// A verb of `standby` for the copy.
    fn standby(&self, verb: &str) -> String {
        format!("standby {verb} {}", self.copy.display())
    }

    fn catch_up(&self) {
        self.first.ok(&self.standby("follow --once"));
    }

    fn follow(&self) -> Program {
        let mut command = tool();
        command.args(["standby", "follow", "-n", self.first.name_server()]);
        command.arg(&self.copy);
        Program::spawn(command)
    }

    fn start_second(&self) -> Lab {
        with_catalog(self.copy.parent().unwrap())
    }

    /// A cluster on a drill of the copy as it is now.
    fn drill(&self, name: &str) -> Lab {
        let data = self.folder.path().join(name);
        let run = bare(&format!(
            "{} {}/broker-a",
            self.standby("drill"),
            data.display()
        ));
        assert_eq!(run.status, 0, "{run:?}");
        with_catalog(&data)
    }

    fn restart_first(self) -> Self {
        drop(self.first);
        let first = with_catalog(&self.folder.path().join("first"));
        Self { first, ..self }
    }

    /// Lets retention delete at least the first `count` files of the log.
    fn expire_files(&self, count: i64) {
        self.first
            .ok("cluster alter --set fileReservedTime=0 --yes");
        let log = self.folder.path().join("first/broker-a/commitlog");
        let last_file = log_file(&log, count - 1);
        WAIT.until("the files are deleted", || {
            self.first
                .ok("deleteExpiredCommitLog -c DefaultCluster --yes");
            !last_file.exists()
        });
        self.first.ok("cluster alter --set fileReservedTime=72");
    }
}

fn log_file(log: &Path, number: i64) -> PathBuf {
    log.join(format!("{:020}", number * FILE_SIZE))
}

fn texts(lab: &Lab, topic: &str) -> Vec<String> {
    Vec::from_iter(bodies(lab, topic).into_iter().map(|(_, body)| body))
}

#[test]
fn a_promotion_fences_the_first_site_and_brings_messages_offsets_timers_and_deletions() {
    let sites = Sites::new();
    let first = &sites.first;
    first.topic("Gone", 1);
    first.send("Gone", "deleted", "");
    first.send("T", "a", "");
    sites.catch_up();
    first.ok("topic delete Gone --yes");
    first.send("T", "b", "");
    first.ok("topic consume T -g G --max 1 --idle 60");
    first.ok("topic produce T later --after 10d");

    assert_eq!(texts(&sites.drill("drill"), "T"), ["a"]);
    first.send("T", "after-the-drill", "");
    first.ok(&sites.standby("promote --dry-run"));
    first.send("T", "after-the-dry-run", "");
    assert_eq!(
        first.verb_json(&sites.standby("promote --yes"))["fenced"],
        true
    );
    is_refused(first.line("topic produce T refused"), "this site is fenced");

    let second = sites.start_second();
    assert_eq!(
        texts(&second, "T"),
        ["a", "b", "after-the-drill", "after-the-dry-run"]
    );
    assert_eq!(second.json("consumerProgress -g G")["diffTotal"], 3);
    // The headings and one timer.
    assert_eq!(second.ok("timer list T").lines().count(), 2);
    second.topic("Gone", 1);
    second.send("Gone", "new", "");
    second.stored("Gone", 1);
    assert_eq!(texts(&second, "Gone"), ["new"]);
    assert!(!second.ok("cluster status").contains("standby"));
    is_refused(first.line(&sites.standby("follow")), "promoted already");
}

#[test]
fn a_fence_stops_sends_deliveries_and_timers_through_a_restart_until_it_is_undone() {
    let sites = Sites::new();
    sites.first.send("T", "before", "");
    let wrong_site = sites
        .first
        .line("cluster fence --wait --catalog other --yes");
    is_refused(wrong_site, "nothing is changed");
    let due_ms = minimq_common::clock::Clock::system().now_ms() + 5_000;
    sites
        .first
        .ok(&format!("topic produce T timer --at {due_ms}"));
    sites.first.ok("cluster fence --yes");
    let sites = sites.restart_first();
    let first = &sites.first;
    WAIT.until("the timer is overdue", || {
        is_refused(first.line("topic produce T refused"), "this site is fenced");
        minimq_common::clock::Clock::system().now_ms() > due_ms + 1_000
    });
    for line in ["topic consume T", "topic consume T -g G", "topic tail T"] {
        let run = first.line(line);
        assert!(
            !run.err.contains("try:"),
            "the remark has the remedy: {run:?}"
        );
        is_refused(run, "this site is fenced");
    }
    assert!(
        first
            .line("cluster status")
            .out
            .contains("this site is fenced")
    );
    assert!(first.line("cluster health").out.contains("fence --undo"));
    assert_eq!(first.ok("timer list T").lines().count(), 2);

    first.ok("cluster fence --undo --yes");
    first.stored("T", 2);
    assert_eq!(texts(first, "T"), ["before", "timer"]);
}

#[test]
fn the_copy_follows_retention_and_its_queues_keep_their_offsets() {
    let sites = Sites::new();
    sites.first.topic("Quiet", 1);
    sites.first.send("Quiet", "expired", "");
    fill(&sites.first, "T", 4);
    sites.catch_up();
    sites.expire_files(2);
    sites.catch_up();
    let log = sites.copy.join("commitlog.unfinished");
    assert!(!log_file(&log, 0).exists() && !log_file(&log, 1).exists());

    let kept = bodies(&sites.first, "T");
    sites.first.ok(&sites.standby("promote --yes"));
    let second = sites.start_second();
    second.send("Quiet", "new", "");
    second.stored("Quiet", 2);
    assert_eq!(bodies(&second, "Quiet"), [(1, "new".to_owned())]);
    assert_eq!(bodies(&second, "T"), kept);
}

#[test]
fn a_gap_or_another_history_ends_the_standby_and_keeps_its_copy() {
    let sites = Sites::new();
    sites.first.send("T", "kept", "");
    sites.catch_up();
    let before = files(&sites.copy);
    let other = with_catalog(&sites.folder.path().join("other"));
    other.topic("Other", 1);
    fill(&other, "Other", 1);
    is_refused(other.line(&sites.standby("follow")), "differs from it");
    is_refused(other.line(&sites.standby("promote --yes")), "add --force");
    other.send("Other", "not-fenced", "");

    fill(&sites.first, "T", 4);
    sites.expire_files(2);
    is_refused(
        sites.first.line(&sites.standby("follow")),
        "has deleted its log",
    );
    assert_eq!(files(&sites.copy), before);

    let forced = sites
        .first
        .verb_json(&sites.standby("promote --force --yes"));
    assert_eq!(forced["fenced"], true);
    is_refused(
        sites.first.line("topic produce T refused"),
        "this site is fenced",
    );
}

#[test]
fn a_lost_site_needs_force_and_is_fenced_when_it_returns() {
    let sites = Sites::new();
    sites.first.send("T", "copied", "");
    sites.catch_up();
    sites.first.send("T", "only-there", "");
    let promote = format!(
        "{} --yes -n 127.0.0.1:{} --timeout 1s",
        sites.standby("promote"),
        minimq_testkit::ports::free(1)
    );
    is_refused(bare(&promote), "add --force");
    let forced = bare(&format!("{promote} --force"));
    // The commands between backticks: one fences the first site, and one sends what was not copied.
    let advice = Vec::from_iter(forced.out.split('`').skip(1).step_by(2));
    let second = sites.start_second();
    assert_eq!(texts(&second, "T"), ["copied"]);

    sites.first.ok(&format!(
        "{} --yes",
        advice[0].trim_start_matches("mqadmin ")
    ));
    is_refused(
        sites.first.line("topic produce T refused"),
        "this site is fenced",
    );
    drop(sites.first);
    let store = sites.folder.path().join("first/broker-a");
    let resend = advice[1].trim_start_matches("mqadmin ");
    second.ok(&resend.replace("STORE", store.to_str().unwrap()));
    second.stored("T", 2);
    assert_eq!(texts(&second, "T"), ["copied", "only-there"]);
}

/// The fields of a topic's messages that a copy keeps.
fn exported(lab: &Lab, topic: &str) -> Vec<[Value; 7]> {
    let out = lab.ok(&format!("topic consume {topic} --each json"));
    let kept = |line: &str| {
        let message: Value = serde_json::from_str(line).unwrap();
        ["id", "born", "queueId", "tags", "keys", "body", "bodyHex"]
            .map(|field| message[field].clone())
    };
    out.lines().map(kept).collect()
}

#[test]
fn the_messages_that_only_a_lost_site_has_are_sent_again_unchanged() {
    let sites = Sites::new();
    let first = &sites.first;
    first.topic("Paid", 2);
    first.send("T", "copied", "");
    first.stored("T", 1);
    sites.catch_up();
    let from = sites.first.verb_json(&sites.standby("describe"))["end"].clone();
    let second = sites.drill("drill");

    let client = runtime();
    let undecided = client.block_on(async {
        let client = Client::connect(first.name_server()).await.unwrap();
        let producer = client
            .producer("P")
            .transaction_checker(|_| async { TransactionState::Unknown });
        let producer = producer.build().await.unwrap();
        let compressed = "sku ".repeat(5000).into_bytes();
        for body in [b"\x08\x96\x01\xff\xfe".to_vec(), compressed] {
            let message = Message::new("T", body).tag("A").key("k");
            producer.send(message).await.unwrap();
        }
        let begin = async |body| producer.begin(Message::new("Paid", body)).await.unwrap();
        begin("committed").await.commit().await.unwrap();
        begin("rolled back").await.rollback().await.unwrap();
        begin("undecided").await
    });
    first.ok("topic produce T later --after 10d");
    first.ok("topic produce T cancelled --after 10d -k cancelled");
    WAIT.until("the recall", || {
        first.line("timer recall T --key cancelled --yes").status == 0
    });
    first.ok("group create G");
    commit(first, "G", "T", 0);
    first.ok("group skip G -t T -b broker-a --queue 0 --offset 0 --dead-letter --yes");
    first.stored("T", 3);
    first.stored("Paid", 1);
    first.topic("New", 1);
    first.send("New", "new", "");

    let store = sites.folder.path().join("first/broker-a");
    let source = format!("{} --from {from} --while-running", store.display());
    let resend = format!("standby resend {source} --yes");
    is_refused(second.line(&resend), "this site lacks New");
    is_refused(
        second.line(&format!("{resend} -t T").replace(&format!("--from {from}"), "--from 9999999")),
        "before --from",
    );
    let inside = from.as_i64().unwrap() + 1;
    is_refused(
        second.line(&resend.replace(&format!("--from {from}"), &format!("--from {inside}"))),
        "inside the record",
    );
    is_refused(
        second.line(&format!("{resend} -t Nope")),
        "no message for Nope",
    );
    second.topic("New", 1);
    let sent = second.line(&resend);
    assert!(
        sent.out.contains("1 for New, 1 for Paid, 3 for T"),
        "{sent:?}"
    );
    assert!(sent.err.contains("1 transaction had not ended"), "{sent:?}");
    for (topic, count) in [("T", 3), ("Paid", 1), ("New", 1)] {
        second.stored(topic, count);
        assert_eq!(exported(&second, topic), exported(first, topic));
    }
    let timers = |lab: &Lab| {
        let timers = lab.verb_json("timer list T");
        Vec::from_iter(
            timers
                .as_array()
                .unwrap()
                .iter()
                .map(|timer| [timer["id"].clone(), timer["due"].clone()]),
        )
    };
    assert_eq!(timers(&second), timers(first));

    let repeated = second.line(&format!("{resend} --json"));
    let repeated: Value = serde_json::from_str(&repeated.out).unwrap();
    assert_eq!(
        repeated,
        serde_json::json!({ "topics": {}, "present": 5, "sent": 0 })
    );
    drop(undecided);

    // `topic produce` reads a dump too.
    let dump = sites.folder.path().join("dump");
    std::fs::write(&dump, bare(&format!("storeDump {source} -t T --json")).out).unwrap();
    second.topic("Copy", 1);
    second.ok(&format!(
        "topic produce Copy --each json -f {}",
        dump.display()
    ));
    second.stored("Copy", 2);
    assert_eq!(exported(&second, "Copy"), exported(first, "T")[1..]);
}

#[test]
fn a_message_without_an_id_is_sent_again_only_once() {
    let sites = Sites::new();
    sites.catch_up();
    let second = sites.drill("drill");
    let mut producer = Wire::connect(sites.first.broker(0)).unwrap();
    producer.send(1, 0, "nameless".to_owned()).unwrap();
    assert_eq!(producer.next().unwrap().code, 0);
    let store = sites.folder.path().join("first/broker-a");
    let resend = format!(
        "standby resend {} --from 0 --while-running --yes",
        store.display()
    );
    for sent in [1, 0] {
        assert_eq!(second.verb_json(&resend)["sent"], sent);
        second.stored("T", 1);
    }
}

#[test]
fn a_standby_without_room_for_old_and_new_files_deletes_the_old_ones_first() {
    let Some(disk) = Mount::new(&["-t", "tmpfs", "-o", "size=1m", "tmpfs"]) else {
        return skip("no right to mount a tmpfs");
    };
    let sites = Sites {
        copy: disk.path().join("broker-a"),
        ..Sites::new()
    };
    // The disk holds 16 files, and each of these messages takes one.
    fill(&sites.first, "T", 12);
    sites.catch_up();
    sites.expire_files(10);
    fill(&sites.first, "T", 6);
    let followed = sites.first.line(&sites.standby("follow --once"));
    assert!(
        followed.status == 0 && followed.err.contains("deleted first"),
        "{followed:?}"
    );
    let newest = |lab: &Lab| bodies(lab, "T").pop();
    assert_eq!(newest(&sites.drill("drill")), newest(&sites.first));
}

#[test]
fn a_standby_that_is_killed_under_load_can_be_promoted_or_continued() {
    let sites = Sites::new();
    sites.catch_up();
    for round in 0..3 {
        fill(&sites.first, "T", 6);
        let mut follower = sites.follow();
        // Each message fills most of a log file, so this file is in the middle of the six new ones.
        let newest = log_file(&sites.copy.join("commitlog.unfinished"), 6 * round + 2);
        WAIT.until("it is writing", || newest.exists());
        follower.kill();
        let copied = bodies(&sites.drill(&format!("drill-{round}")), "T");
        assert!(bodies(&sites.first, "T").starts_with(&copied));
    }
    let follower = sites.follow();
    follower.wait_for_output("has caught up");
    is_refused(
        sites.first.line(&sites.standby("promote --yes")),
        "stop it first",
    );
    drop(follower);
    let all = bodies(&sites.first, "T");
    sites.first.ok(&sites.standby("promote --yes"));
    assert_eq!(bodies(&sites.start_second(), "T"), all);
}

#[test]
fn a_standby_waits_out_a_full_disk() {
    let Some(disk) = Mount::tmpfs() else {
        return skip("no right to mount a tmpfs");
    };
    let sites = Sites {
        copy: disk.path().join("broker-a"),
        ..Sites::new()
    };
    let follower = sites.follow();
    follower.wait_for_output("has caught up");
    let other_file = disk.path().join("other");
    let _ = std::io::copy(
        &mut std::io::repeat(0),
        &mut std::fs::File::create(&other_file).unwrap(),
    );
    fill(&sites.first, "T", 3);
    follower.wait_for_output("No space left");
    std::fs::remove_file(other_file).unwrap();
    WAIT.until("it goes on", || {
        follower.log().matches("has caught up").count() > 1
    });
    sites.first.stored("T", 3);
    drop(follower);
    sites.catch_up();
    assert_eq!(
        bodies(&sites.drill("drill"), "T"),
        bodies(&sites.first, "T")
    );
}

#[test]
fn wrong_folders_and_a_cluster_without_a_catalog_are_refused_by_name() {
    let sites = Sites::new();
    is_refused(
        sites.first.line(&sites.standby("promote --yes")),
        "is no standby",
    );
    let without = start(plain(), &sites.folder.path().join("without"));
    is_refused(without.line(&sites.standby("follow")), "cluster init");
    is_refused(
        sites
            .first
            .line(&format!("standby follow {}", sites.folder.path().display())),
        "neither empty nor a standby",
    );
    sites.catch_up();
    let mut broker = Program::spawn(broker_command(&sites.copy, &[]));
    assert!(!broker.wait().success() && broker.log().contains("standby promote"));
    std::fs::write(sites.copy.join("standby/state"), "{").unwrap();
    is_refused(bare(&sites.standby("describe")), "state is damaged");
}

#[test]
fn the_archive_stays_with_the_first_site_through_a_drill_and_passes_on_at_a_promotion() {
    let sites = Sites::new();
    let archive = sites.folder.path().join("first/archive");
    let archive = archive.to_str().unwrap();
    let on_archive = |data: &str| {
        start(
            plain().catalog().set("archiveLocation", archive),
            &sites.folder.path().join(data),
        )
    };
    let first = &sites.first;
    first.ok("cluster alter --set archiveDelayMillis=0");
    first.ok("topic create Kept --queues 1 --retention 365d");
    first.send("Kept", "archived", "");
    let segments = || {
        let is_segment = |path: &PathBuf| {
            path.file_name()
                .unwrap()
                .to_str()
                .unwrap()
                .matches('-')
                .count()
                == 2
                && path.extension().is_none()
        };
        files(Path::new(archive))
            .into_keys()
            .filter(is_segment)
            .count()
    };
    WAIT.until("the upload", || segments() == 1);
    sites.catch_up();

    let drill = sites.folder.path().join("drill/broker-a");
    assert_eq!(
        bare(&format!("{} {}", sites.standby("drill"), drill.display())).status,
        0
    );
    let drill = on_archive("drill");
    WAIT.until("the warning", || {
        drill.line("cluster health").out.contains("leave it so")
    });
    drill.ok("cluster wait --timeout 10s");
    first.ok("archive verify -b broker-a");

    first.ok(&sites.standby("promote --yes"));
    for line in [
        "archive adopt -b broker-a --yes",
        "archive clean -b broker-a --yes",
    ] {
        is_refused(first.line(line), "this site is fenced");
    }
    let keys = [
        format!("archiveLocation={archive}"),
        format!("mappedFileSizeCommitLog={FILE_SIZE}"),
        "brokerName=broker-a".to_owned(),
    ];
    let mut restore = broker_command(&sites.copy, &keys.each_ref().map(String::as_str));
    let restored = finish(restore.arg("--restore-archive"));
    assert_eq!(restored.status, 0, "{restored:?}");
    let second = on_archive("second");
    second.send("Kept", "new", "");
    WAIT.until("the second site uploads", || segments() == 2);
}
