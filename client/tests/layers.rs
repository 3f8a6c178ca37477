//! The client's modules import each other in one direction only.

use minimq_testkit::layers::{Order, SourceTree};

/// The crate's subjects, from the bottom up.
const SUBJECTS: &[&str] = &[
    "system",
    "receipt",
    "error",
    "settings",
    "message",
    "routes",
    "connection",
    "observing",
    "producer",
    "admin",
    "consumer",
    "client",
    "blocking",
    "protocol",
    "internal",
    "examples",
];

/// The files of `src/consumer`, from the bottom up.
const ORDER: &[&str] = &[
    "process_queue",
    "rebalance",
    "outcome",
    "failure",
    "settings",
    "stats",
    "budget",
    "status",
    "health",
    "liveness",
    "absent_sets",
    "membership",
    "group_checks",
    "watched",
    "handler",
    "pulling/offset_file",
    "pulling/offset_store",
    "pulling/start",
    "pulling/continuity",
    "pulling/lease",
    "pulling/locks",
    "pulling/queue",
    "pulling/commit",
    "pulling/filter_servers",
    "pulling/request",
    "pulling/send_back",
    "pulling/slot",
    "pulling/fetch",
    "pulling/concurrent",
    "pulling/ordered",
    "pulling/stall",
    "pulling/owner",
    "pulling/assignment",
    "pulling/balance",
    "pulling/group_pause",
    "pulling/polls",
    "pulling",
    "receiving/unsettled",
    "receiving/pace",
    "receiving/receipt",
    "receiving/ack_queue",
    "receiving/taken",
    "receiving/source",
    "receiving/inbox",
    "receiving/stall",
    "receiving/handle_each",
    "receiving",
    "inspection",
    "running",
    "shared_methods",
    "push",
    "stream",
    "polled",
    "receiver",
];

fn tree() -> SourceTree {
    SourceTree::of_folder(env!("CARGO_MANIFEST_DIR"), "consumer")
}

#[test]
fn each_file_has_its_own_place_in_the_order() {
    tree().assert_each_file_is_in(Order(ORDER));
}

#[test]
fn no_file_imports_one_above_it() {
    tree().assert_follows(Order(ORDER));
}

#[test]
fn pulling_and_receiving_never_import_each_other() {
    tree().assert_independent("pulling", "receiving");
}

#[test]
fn no_subject_imports_one_above_it() {
    SourceTree::of_crate(env!("CARGO_MANIFEST_DIR")).assert_follows(Order(SUBJECTS));
}

#[test]
fn the_files_of_a_subject_form_no_circle() {
    for folder in ["routes", "connection", "observing", "producer"] {
        SourceTree::of_folder(env!("CARGO_MANIFEST_DIR"), folder).assert_no_cycle();
    }
}
