//! Reads the store's source, and checks that its modules import each other in one direction only.

use minimq_testkit::layers::{Order, SourceTree};

/// The top modules of `src`, from the bottom up. Each may import only those before it, and none may use a re-export of
/// `lib.rs`.
const ORDER: &[&str] = &[
    // Basics
    "offset",
    "record_location",
    "error",
    "config",
    "clock",
    "signal",
    "thread",
    "counters",
    "sync_monitor",
    "heap",
    "prefetch",
    "delay_level",
    "dispatch_record",
    "gate",
    "golden",
    // Files
    "region",
    "io",
    "small_file",
    "checkpoint",
    "damage",
    // Queues and index
    "consume_queue",
    "index",
    // Log
    "recent_records",
    "commit_log",
    "append",
    "flush",
    "epochs",
    "recovery",
    "log_store",
    "sizes",
    // Services
    "log_check",
    "read",
    "dispatch",
    "retention",
    // Store
    "store",
    // Maintenance
    "numbering",
    "padding",
    "backup",
    "patch",
    "repair",
    "scrub",
    "verify",
];

#[test]
fn no_module_imports_one_above_it() {
    SourceTree::of_crate(env!("CARGO_MANIFEST_DIR")).assert_follows(Order(ORDER));
}
