//! `backup` and `restore` of a log with damage that the broker has not noticed.

use std::path::Path;

use serde_json::Value;

use super::backup::{bodies, fill, is_refused, plain, start};
use super::offline_stores::turn_byte;
use super::support::{Lab, Run, WAIT, bare, runtime};

/// A broker with three messages in T. The tag of the second is damaged, in a file that a start does not read.
fn damaged_broker(data: &Path) -> Lab {
    let lab = start(plain(), data);
    lab.topic("T", 1);
    for body in ["first", "second", "third"] {
        lab.send("T", body, &format!("-c tag-of-{body}"));
    }
    lab.topic("Filler", 1);
    fill(&lab, "Filler", 6);
    runtime().block_on(lab.cluster.stop());
    turn_byte(&data.join("broker-a"), b"tag-of-second");
    start(plain(), data)
}

/// The one damaged range of a command that has succeeded with a warning.
#[track_caller]
fn damage(run: &Run) -> Value {
    assert!(
        run.status == 0 && run.err.contains("were damaged"),
        "{run:?}"
    );
    let answer: Value = serde_json::from_str(&run.out).unwrap();
    assert_eq!(answer["damaged"].as_array().unwrap().len(), 1);
    let range = &answer["damaged"][0];
    assert!(range["from"].as_i64().unwrap() < range["to"].as_i64().unwrap());
    range.clone()
}

#[test]
fn a_backup_refuses_damage_until_the_broker_has_given_it_up_and_a_restore_gets_past_it() {
    let folder = tempfile::tempdir().unwrap();
    let lab = damaged_broker(&folder.path().join("old"));
    let (backup, new) = (folder.path().join("backup"), folder.path().join("new"));
    let take = format!("backup {} -b broker-a -o json", backup.display());
    is_refused(lab.line(&take), "is damaged at offset");
    assert!(!backup.join("manifest").exists());

    let mut run = None;
    WAIT.until("a backup", || run.insert(lab.line(&take)).status == 0);
    let hole = damage(&run.unwrap());
    let restore = format!(
        "restore {} {}/broker-a -o json",
        backup.display(),
        new.display()
    );
    assert_eq!(damage(&bare(&format!("{restore} --dry-run"))), hole);
    assert_eq!(damage(&bare(&restore)), hole);
    let restored = start(plain(), &new);
    assert_eq!(
        bodies(&restored, "T"),
        [(0, "first".to_owned()), (2, "third".to_owned())]
    );
    assert_eq!(bodies(&restored, "Filler").len(), 6);
}
