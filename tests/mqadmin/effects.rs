//! What the question before a deletion, a purge or a seek counts.

use serde_json::json;

use super::support::{Lab, WAIT, commit};
use super::terminal::on_terminal;

/// The topic `T` has five messages and two timers, and the group `G` has consumed three.
fn scene() -> Lab {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 1);
    lab.ok("topic produce T 1 2 3 4 5");
    lab.ok("topic produce T a b --after 2h");
    lab.stored("T", 5);
    lab.ok("group create G");
    commit(&lab, "G", "T", 3);
    lab
}

#[track_caller]
fn assert_asks(lab: &Lab, line: &str, counts: &str) {
    let (_, shown) = on_terminal(lab.name_server(), line, "n\n", false);
    assert!(
        shown.contains(counts) && shown.contains("Go on?"),
        "{shown}"
    );
    let planned = lab.ok(&format!("{line} --dry-run"));
    assert!(planned.contains(counts), "{planned}");
}

#[test]
fn a_deletion_and_a_purge_count_the_timers_too() {
    let lab = scene();
    assert_asks(
        &lab,
        "topic delete T",
        "removes 5 messages, and 2 timed messages.",
    );
    assert_asks(
        &lab,
        "topic purge T",
        "removes 5 messages. It leaves 2 timed messages",
    );
    assert_asks(&lab, "topic purge T --before -1h", "removes 0 messages.");
    assert_eq!(
        lab.verb_json("topic delete T --dry-run")["effect"],
        json!("The deletion removes 5 messages, and 2 timed messages")
    );
}

#[test]
fn a_seek_counts_what_comes_again_and_what_is_skipped() {
    let lab = scene();
    assert_asks(
        &lab,
        "group seek G -t T --to -1h",
        "receive 3 messages again, and skip 0 messages",
    );
    assert_asks(
        &lab,
        "group seek G -t T --to end",
        "receive 0 messages again, and skip 2 messages",
    );
    let one_queue = "group move G -t T -b broker-a --queue 0 --from 3 --to 2";
    assert_asks(&lab, one_queue, "receive 1 message again");
}

#[test]
fn the_deletion_of_a_group_counts_its_dead_letters() {
    let lab = scene();
    lab.ok("group skip G -t T -b broker-a --queue 0 --offset 3 --dead-letter --yes");
    WAIT.until("the dead letter", || {
        lab.line("dlq show G").out.contains('4')
    });
    assert_asks(
        &lab,
        "group delete G",
        "removes 0 pending retries and 1 dead letter.",
    );
}
