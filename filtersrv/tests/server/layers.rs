//! The files of the filter server import each other in one direction only.

use minimq_testkit::layers::{Order, SourceTree};

/// The files from the bottom up. Each may import only those before it.
const ORDER: Order = Order(&[
    "config",
    "refusal",
    "statistics",
    "evaluator",
    "active_filter",
    "batch",
    "compiler",
    "filter_registry",
    "flow",
    "loaded",
    "registration",
    "state",
    "metrics",
    "repository",
    "upload",
    "pull",
    "handler",
    "deployed",
    "server",
    "command_line",
]);

#[test]
fn no_file_imports_one_above_it() {
    let tree = SourceTree::of_crate(env!("CARGO_MANIFEST_DIR"));
    tree.assert_each_file_is_in(ORDER);
    tree.assert_follows(ORDER);
}

#[test]
fn the_files_of_the_engine_form_no_circle() {
    SourceTree::of_crate(concat!(env!("CARGO_MANIFEST_DIR"), "/engine")).assert_no_cycle();
}
