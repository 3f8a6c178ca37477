//! Reads the source of the crate `minimq`, and checks that its modules import each other in one direction only.

use minimq_testkit::layers::{Order, SourceTree};

/// The top modules of `src`, from the bottom up. Each may import only those before it, and none may use a re-export of
/// `lib.rs`.
const ORDER: &[&str] = &[
    // Basics
    "defaults",
    "key_values",
    "ports",
    "data",
    "error",
    "security",
    // Single roles
    "name_servers",
    "filter_servers",
    "proxy",
    "console",
    // Several roles in one process
    "cluster",
    "node",
    // Programs
    "demo",
    "probe",
    "command_line",
    "bin",
];

#[test]
fn no_module_imports_one_above_it() {
    SourceTree::of_crate(env!("CARGO_MANIFEST_DIR")).assert_follows(Order(ORDER));
}

#[test]
fn node_and_cluster_do_not_import_each_other() {
    SourceTree::of_crate(env!("CARGO_MANIFEST_DIR")).assert_independent("node", "cluster");
}
