//! `reserve.time`, `topic purge`, and what operators see of the archive.

use std::path::{Path, PathBuf};

use minimq::ClusterBuilder;
use serde_json::Value;

use super::backup::{bodies, fill, plain, start};
use super::support::{Lab, WAIT, bare, commit, exit};

/// A broker whose topic T has the message `old` in the archive, and still in its log.
pub(crate) fn with_archive(data: &Path) -> Lab {
    let lab = start(archiving(), data);
    lab.topic("T", 1);
    lab.ok("updateTopic -c DefaultCluster -t T --patch -a +reserve.time=30d");
    lab.ok("topic produce T old -k first");
    until_archived(&lab, 1);
    lab
}

fn archiving() -> ClusterBuilder {
    plain()
        .set("archiveDelayMillis", "0")
        .set("flushCommitLogLeastPages", "0")
        .set("deleteCommitLogFilesInterval", "0")
        .set("metricsExporterType", "PROM")
}

/// The objects of T, the oldest first.
pub(super) fn segments(data: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(data.join("archive/DefaultCluster/broker-a/T"));
    let mut paths = Vec::from_iter(
        entries
            .into_iter()
            .flatten()
            .map(|entry| entry.unwrap().path()),
    );
    paths.sort();
    paths
}

fn status(lab: &Lab) -> Value {
    lab.json("archive describe T")[0].take()
}

pub(super) fn until_archived(lab: &Lab, messages: i64) {
    WAIT.until("the upload", || {
        let topic = &status(lab)["topics"][0];
        topic["messages"] == messages && topic["waitingMessages"] == 0
    });
}

/// Fills and deletes log files until the messages of T are only in the archive.
pub(crate) fn leave_the_disk(lab: &Lab) {
    lab.topic("Filler", 1);
    fill(lab, "Filler", 4);
    lab.ok("updateBrokerConfig -b broker-a -k fileReservedTime -v 0");
    lab.ok("updateBrokerConfig -b broker-a -k cleanResourceInterval -v 100");
    WAIT.until("the deletion of old log files", || {
        lab.ok("deleteExpiredCommitLog -b broker-a");
        status(lab)["topics"][0]["localFirst"].is_null()
    });
}

fn metric(lab: &Lab, name: &str) -> f64 {
    let value = lab.cluster.metrics().iter().find_map(|address| {
        let mut answer = ureq::get(format!("http://{address}/metrics"))
            .call()
            .unwrap();
        let page = answer.body_mut().read_to_string().unwrap();
        let line = page
            .lines()
            .find(|line| line.starts_with(&format!("{name}{{")))?;
        line.rsplit(' ').next()?.parse().ok()
    });
    value.unwrap_or_else(|| panic!("no series {name}"))
}

fn diagnosis(lab: &Lab) -> String {
    lab.line("cluster health --stuck 1").out
}

#[test]
fn a_time_is_given_as_people_type_it_and_should_be_the_same_on_all_brokers() {
    let lab = Lab::start(&[], 2);
    lab.topic("T", 1);
    let update = "updateTopic -b broker-a -t T --patch -a +message.type=NORMAL,+reserve.time";
    for (typed, hours) in [
        ("5", 5),
        ("36h", 36),
        ("120m", 2),
        ("1d12h", 36),
        ("52w", 8736),
        ("30d", 720),
    ] {
        let told = lab.ok(&format!("{update}={typed}"));
        assert!(told.contains(&format!("reserve.time={hours}}}")), "{told}");
    }
    for wrong in [
        "90m",
        "0d",
        "-3d",
        "1.5",
        "1y",
        "soon",
        "99999999999999999999",
    ] {
        let told = lab.fails(&format!("{update}={wrong}"), exit::USAGE);
        assert!(told.contains(&format!("reserve.time is {wrong}")), "{told}");
    }
    let found = diagnosis(&lab);
    assert!(
        found.contains("topic T: 30 days at broker-a, 3 days at broker-b"),
        "{found}"
    );
    lab.ok("updateTopic -c DefaultCluster -t T --existing --patch -a +reserve.time=30d");
    assert!(!diagnosis(&lab).contains("retention differs"));
}

#[test]
fn a_purge_reaches_the_brokers_that_have_the_topic() {
    let lab = Lab::start(&[], 2);
    lab.topic("T", 1);
    lab.ok("topic produce T a b -b broker-a -i 0");
    lab.ok("topic produce T c -b broker-b -i 0");
    lab.stored("T", 3);
    commit(&lab, "G", "T", 1);
    lab.ok("topic purge T --dry-run");
    lab.ok("topic purge T --before -1h");
    for (wrong, status) in [
        ("T --before 7d", exit::USAGE),
        ("T --before -1", exit::USAGE),
        ("Unknown", exit::NOT_FOUND),
        ("T -c Unknown", exit::NOT_FOUND),
        ("TBW102", exit::REFUSED),
    ] {
        lab.fails(&format!("topic purge {wrong}"), status);
    }
    assert_eq!(bodies(&lab, "T").len(), 3);
    let purged = &lab.json("topic purge T")["brokers"];
    assert!(
        purged[0]["messages"] == 2 && purged[1]["messages"] == 1,
        "{purged}"
    );
    lab.ok("topic produce T d -b broker-a -i 0");
    lab.stored("T", 4);
    assert_eq!(bodies(&lab, "T"), [(2, "d".to_owned())]);

    lab.ok("updateTopic -b broker-b -t Solo");
    let purged = lab.json("topic purge -c DefaultCluster Solo");
    assert_eq!(purged["brokers"][0]["addr"], lab.broker(1));
}

#[test]
fn a_purge_is_exact_inside_a_segment_and_frees_the_archive() {
    let data = tempfile::tempdir().unwrap();
    let lab = start(archiving(), data.path());
    lab.topic("T", 1);
    lab.ok("topic produce T old -k same");
    let between = minimq_common::clock::Clock::system().now_ms() + 1;
    lab.stored("T", 1);
    lab.ok("topic produce T young -k same");
    lab.ok("updateTopic -c DefaultCluster -t T --patch -a +reserve.time=30d");
    until_archived(&lab, 2);
    leave_the_disk(&lab);
    assert_eq!(bodies(&lab, "T").len(), 2);
    assert!(metric(&lab, "minimq_archive_read_bytes_total") > 0.0);

    assert!(
        lab.ok(&format!("topic purge T --before {between}"))
            .contains("purged 1 message ")
    );
    drop(lab);
    let lab = start(archiving(), data.path());
    assert_eq!(bodies(&lab, "T"), [(1, "young".to_owned())]);
    assert_eq!(
        lab.json("queryMsgByKey -t T -k same")
            .as_array()
            .unwrap()
            .len(),
        1
    );
    assert!(status(&lab)["topics"][0]["archiveFirst"].as_i64() >= Some(between));
    assert!(lab.ok("topic purge T").contains("purged 1 message "));
    WAIT.until("the deletion of the objects", || {
        segments(data.path()).is_empty()
    });
}

#[test]
fn an_outage_shows_in_the_status_the_diagnosis_and_the_metrics() {
    let data = tempfile::tempdir().unwrap();
    let lab = with_archive(data.path());
    let size = segments(data.path())[0].metadata().unwrap().len();
    assert_eq!(status(&lab)["topics"][0]["bytes"], size);
    assert_eq!(metric(&lab, "minimq_archive_size_bytes"), size as f64);
    assert_eq!(metric(&lab, "minimq_archive_failing"), 0.0);

    let archive = data.path().join("archive");
    let away = data.path().join("away");
    std::fs::rename(&archive, &away).unwrap();
    lab.ok("topic produce T waits");
    WAIT.until("the trouble", || {
        status(&lab)["trouble"].is_string()
            && metric(&lab, "minimq_archive_waiting_messages") == 1.0
    });
    assert!(lab.ok("archive describe").contains("TROUBLE"));
    assert_eq!(metric(&lab, "minimq_archive_failing"), 1.0);
    let found = diagnosis(&lab);
    assert!(
        found.contains("ERROR archive failing") && !found.contains("cannot do its job"),
        "{found}"
    );

    std::fs::rename(&away, &archive).unwrap();
    until_archived(&lab, 2);
    WAIT.until("the end of the trouble", || {
        status(&lab)["trouble"].is_null()
    });

    std::fs::rename(&archive, &away).unwrap();
    let deleted = lab.line("deleteTopic -c DefaultCluster -t T");
    assert_eq!(deleted.status, exit::INCOMPLETE);
    assert!(deleted.err.contains("the archive does not know that yet"));
}

#[test]
fn a_damaged_segment_is_named_and_can_be_given_up() {
    let data = tempfile::tempdir().unwrap();
    let lab = with_archive(data.path());
    lab.ok("topic produce T sound");
    until_archived(&lab, 2);
    leave_the_disk(&lab);
    assert_eq!(lab.json("archive verify")[0]["messages"], 2);
    let first = &segments(data.path())[0];
    let assert_verify_names_it = || {
        let run = lab.line("archive verify -t T");
        assert!(
            run.status == exit::INCOMPLETE
                && run
                    .out
                    .contains(first.file_name().unwrap().to_str().unwrap()),
            "{run:?}"
        );
    };
    let mut bytes = std::fs::read(first).unwrap();
    let after_the_signature = 40;
    bytes[after_the_signature] ^= 1;
    std::fs::write(first, bytes).unwrap();
    assert_verify_names_it();
    std::fs::remove_file(first).unwrap();
    assert_verify_names_it();
    let adopted = lab.line("archive adopt -b broker-a");
    assert!(
        adopted.status == 0
            && adopted.out.contains("1 no longer there")
            && adopted.err.contains("gave up 1 message"),
        "{adopted:?}"
    );
    assert_eq!(status(&lab)["topics"][0]["lostMessages"], 1);
    assert_eq!(lab.json("archive verify")[0]["sound"], true);
    assert_eq!(bodies(&lab, "T"), [(1, "sound".to_owned())]);
    lab.fails("archive verify -b broker-a -t Unknown", exit::NOT_FOUND);
}

#[test]
fn a_restored_broker_deletes_orphans_only_after_an_adoption() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let old = folder.path().join("old");
    let lab = with_archive(&old);
    lab.ok(&format!("backup {} -b broker-a", path("backup")));
    drop(lab);
    // A temporary file that an interrupted write would leave behind.
    let orphan = old.join("archive/DefaultCluster/broker-a/owner.id.f.tmp");
    std::fs::write(&orphan, "four").unwrap();
    assert_eq!(
        bare(&format!(
            "restore {} {}",
            path("backup"),
            path("new/broker-a")
        ))
        .status,
        0
    );
    let lab = start(
        archiving().set("archiveLocation", &path("old/archive")),
        &folder.path().join("new"),
    );
    WAIT.until("the diagnosis", || {
        diagnosis(&lab).contains("`mqadmin archive adopt -b broker-a`")
    });
    let found = diagnosis(&lab);
    assert!(found.contains("stop all members of broker-a"), "{found}");
    assert_eq!(found.matches("was restored from").count(), 1, "{found}");
    lab.ok("archive adopt -b broker-a --dry-run");
    assert_eq!(status(&lab)["readOnly"], true);
    assert!(
        lab.fails("archive clean -b broker-a", exit::REFUSED)
            .contains("archive adopt")
    );

    lab.ok("archive adopt -b broker-a");
    assert_eq!(status(&lab)["readOnly"], false);
    assert_eq!(
        lab.json("archive orphans -b broker-a")["objects"][0]["name"],
        "owner.id.f.tmp"
    );
    lab.ok("archive clean -b broker-a --dry-run");
    assert!(orphan.exists());
    assert_eq!(lab.json("archive clean -b broker-a")["bytes"], 4);
    assert!(!orphan.exists());
    assert_eq!(lab.json("archive verify")[0]["messages"], 1);
}

#[test]
fn the_diagnosis_names_a_damaged_segment_until_it_is_put_back() {
    let data = tempfile::tempdir().unwrap();
    let lab = with_archive(data.path());
    leave_the_disk(&lab);
    let path = &segments(data.path())[0];
    let sound = std::fs::read(path).unwrap();
    for (bytes, is_damaged) in [(&sound[1..], true), (&sound[..], false)] {
        std::fs::write(path, bytes).unwrap();
        assert_eq!(lab.line("archive verify").status != 0, is_damaged);
        let found = lab.line("cluster health").out;
        assert_eq!(
            found.contains("is missing or damaged"),
            is_damaged,
            "{found}"
        );
    }
}

#[test]
fn neither_an_import_nor_a_habit_from_kafka_shortens_the_time() {
    let data = tempfile::tempdir().unwrap();
    let lab = with_archive(data.path());
    let folder = data.path().display();
    lab.ok(&format!("exportMetadata -c DefaultCluster -f {folder}"));
    let update = "updateTopic -c DefaultCluster -t T --patch -a +reserve.time";
    lab.ok(&format!("{update}=36500d"));
    let run = lab.line(&format!(
        "importMetadata {folder}/metadata.json -c DefaultCluster"
    ));
    assert!(
        run.status == exit::INCOMPLETE && run.err.contains("kept for 36500 days"),
        "{run:?}"
    );
    assert!(
        lab.fails(&format!("{update}=-1"), exit::USAGE)
            .contains("for ever")
    );
    // Still 36,500 days.
    assert_eq!(status(&lab)["topics"][0]["hours"], 876_000);
}

#[test]
fn a_new_topic_with_a_time_of_minus_one_gets_a_warning() {
    let run = Lab::shared().line("topic create NotForEver --set reserve.time=-1");
    assert!(
        run.status == 0 && run.err.contains("only for fileReservedTime"),
        "{run:?}"
    );
}

#[test]
fn a_topic_that_a_stopped_group_has_dropped_raises_no_alarm() {
    let lab = Lab::start(&[], 1);
    for topic in ["Old", "New"] {
        lab.topic(topic, 1);
        lab.send(topic, "read", "");
        lab.ok(&format!(
            "topic consume {topic} -g billing --max 1 --idle 60"
        ));
    }
    lab.send("Old", "purged", "");
    lab.ok("topic purge Old --yes");
    lab.send("Old", "kept", "");
    lab.send("New", "unread", "");
    let described = lab.ok("group describe billing");
    assert!(described.contains("Old"), "{described}");
    let health = lab.line("cluster health");
    assert!(
        health.out.contains("1 message waits") && !health.out.contains("lost"),
        "{health:?}"
    );
}

#[test]
fn a_dry_run_tells_a_script_the_shorter_time_and_what_it_removes() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 1);
    lab.ok("topic produce T --count 37");
    lab.stored("T", 37);
    WAIT.until("the count", || {
        let run = lab.line("cluster alter --set fileReservedTime=0 --dry-run");
        assert!(
            run.status == 0 && run.err.contains("instead of 3 days"),
            "{run:?}"
        );
        run.err.contains("This removes 37 messages")
    });
    let run = lab.line("topic alter T --retention 2h --dry-run");
    assert!(
        run.err
            .contains("for 2 hours instead of 3 days. This removes 0 messages"),
        "{run:?}"
    );
    lab.ok("cluster alter --set fileReservedTime=100 --dry-run");
}

#[test]
fn the_bytes_of_a_deleted_topic_are_accounted_for_and_its_metrics_go() {
    let lab = Lab::start(&[("metricsExporterType", "PROM")], 1);
    lab.topic("Big", 1);
    lab.ok("topic produce Big --count 500 --size 2000");
    lab.stored("Big", 500);
    let has_series = || {
        let page =
            super::support::runtime().block_on(crate::metrics::metrics(&lab.cluster.metrics()[1]));
        page.contains("topic=\"Big\"")
    };
    assert!(has_series());
    assert_eq!(lab.verb_json("topic top")["estimatedUnlistedBytes"], 0);
    lab.ok("topic delete Big");
    WAIT.until("the deleted topic's bytes", || {
        lab.verb_json("topic top")["estimatedUnlistedBytes"].as_u64() > Some(1_000_000)
    });
    assert!(lab.ok("topic top").contains("belong to deleted topics"));
    WAIT.until("the series to go", || !has_series());
}
