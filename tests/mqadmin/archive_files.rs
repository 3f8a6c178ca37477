//! `archive list` and `archive export`, which need no broker.

use serde_json::Value;

use super::backup::is_refused;
use super::retention::{segments, until_archived, with_archive};
use super::support::{bare, exit};
use super::terminal::on_terminal;
use crate::released::{each_recording, has_archive_notes};

fn field(lines: &str, name: &str) -> Vec<Value> {
    let of_line = |line| serde_json::from_str::<Value>(line).unwrap()[name].take();
    lines.lines().map(of_line).collect()
}

#[test]
fn an_export_is_what_consume_writes_and_send_makes_the_same_messages_of_it() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let lab = with_archive(folder.path());
    // The producer compresses the long one.
    for (count, body) in [(2, vec![0xff, 0, b'\n']), (3, vec![0xfe; 20_000])] {
        std::fs::write(path("body"), body).unwrap();
        lab.ok(&format!(
            "topic produce T -f {} --each file -c tag --property a=b",
            path("body")
        ));
        until_archived(&lab, count);
    }
    let export = format!("archive export {} -t T", path("archive"));
    assert_eq!(bare(&format!("{export} -f {}", path("out"))).status, 0);
    let exported = std::fs::read_to_string(path("out")).unwrap();
    assert_eq!(exported, lab.ok("topic consume T --each json"));
    let compressed: i64 = 1;
    assert_eq!(
        field(&exported, "sysFlag")[2].as_i64().unwrap() & compressed,
        compressed
    );
    lab.topic("Copy", 1);
    lab.ok(&format!(
        "topic produce Copy --each json -f {}",
        path("out")
    ));
    lab.stored("Copy", 3);
    let copied = lab.ok("topic consume Copy --each json");
    for name in [
        "id",
        "born",
        "tags",
        "keys",
        "properties",
        "body",
        "bodyHex",
    ] {
        assert_eq!(field(&copied, name), field(&exported, name), "{name}");
    }
    drop(lab);

    let stored = field(&exported, "stored");
    let period = bare(&format!(
        "{export} --begin {} --end {}",
        stored[1], stored[2]
    ));
    assert_eq!(field(&period.out, "queueOffset"), [1]);
    let dry = format!("{export} -f {} --dry-run", path("none"));
    let (_, shown) = on_terminal("127.0.0.1:1", &dry, "", false);
    assert!(
        shown.contains(" left") && shown.contains("would write 3"),
        "{shown}"
    );
    assert!(!folder.path().join("none").exists());
    // This makes `-t T` into `-t Typo`.
    is_refused(bare(&format!("{export}ypo")), "has no segments of Typo");

    std::fs::write(&segments(folder.path())[1], "damaged").unwrap();
    assert_eq!(field(&bare(&export).out, "queueOffset"), [0, 2]);
    for run in [
        bare(&export),
        bare(&format!("archive list {}", path("archive"))),
    ] {
        assert!(
            run.status == exit::INCOMPLETE && run.err.contains("is damaged"),
            "{run:?}"
        );
        is_refused(run, "T at broker-a: queue 0 lacks the offsets 1 to 1");
    }
    std::os::unix::fs::symlink("DefaultCluster", path("archive/Other")).unwrap();
    is_refused(bare(&export), "several clusters");
}

#[test]
fn the_segments_of_releases_are_listed_and_exported() {
    each_recording("-managed.tar.gz", async |folder| {
        // Without notes, nothing tells that the first two messages were purged.
        let first = if has_archive_notes(&folder.join("data")) {
            2
        } else {
            0
        };
        for part in ["", "DefaultCluster", "DefaultCluster/broker-a"] {
            let archive = format!("{}/data/archive/{part}", folder.display());
            let listed = bare(&format!("archive list {archive} -o json"));
            let rows: Vec<Value> = serde_json::from_str(&listed.out).unwrap();
            assert_eq!((listed.status, rows.len()), (0, 2));
            assert!(
                rows.iter().all(|row| row["messages"] == 6 - first),
                "{rows:?}"
            );
            let run = bare(&format!("archive export {archive} -t Archived-early"));
            assert_eq!(field(&run.out, "queueOffset"), Vec::from_iter(first..6));
            assert_eq!(field(&run.out, "broker"), vec!["broker-a"; 6 - first]);
        }
    });
}
