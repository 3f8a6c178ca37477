//! Tests that the modules of this crate are layered, so that their imports form no cycle.

use minimq_testkit::layers::{Order, SourceTree};

/// The crate's modules, from the lowest layer to the highest. Each may import only those listed before it.
const ORDER: Order = Order(&[
    "output",
    "options/values",
    "options/nodes",
    "options",
    "measure",
    "noise",
    "frames",
    "peer",
    "endpoint",
    "grpc",
    "http",
    "topic",
    "member",
    "echo",
    "send",
    "pull",
    "e2e",
    "cold",
    "numbered",
    "ordered",
    "jetstream",
    "jetstream_set",
    "suite",
    "ratios",
    "dedup",
    "filter",
    "replication",
    "timers",
    "quotas",
    "receive",
    "builds",
    "catalog",
    "proxy",
    "costs",
    "bare_grpc",
    "archive/relay",
    "archive/prepare",
    "archive",
    "nodes/table",
    "nodes/launch",
    "nodes/system",
    "nodes/cluster",
    "nodes/baselines",
    "nodes/parts",
    "nodes/large",
    "nodes/link",
    "nodes/standby",
    "nodes/replicas",
    "nodes",
    "tests",
    "layers",
]);

#[test]
fn no_file_imports_one_above_it() {
    let tree = SourceTree::of_crate(env!("CARGO_MANIFEST_DIR"));
    tree.assert_each_file_is_in(ORDER);
    tree.assert_follows(ORDER);
}
