//! The broker is built in layers (`docs/internals/architecture.md`). These tests read its source, and keep it so.

use minimq_testkit::layers::{Order, SourceTree};

/// The folders of `src`, and the files directly in it, from the bottom up. Each may import only those before it.
const ORDER: &[&str] = &[
    "config",
    "base",
    "statistics",
    "selector",
    "state",
    "migrate",
    "key_sources",
    "log/records",
    "log/exports",
    "log/journal",
    "log/slaves",
    "log",
    "archive_reads",
    "clients",
    "quota",
    "metadata",
    "waiting",
    "transaction",
    "dedup",
    "produce",
    "consume/positions",
    "consume/retries",
    "consume/filters",
    "consume/pull",
    "consume/receive",
    "consume",
    "retention",
    "archiver",
    "ha",
    "registration",
    "catalog",
    "services",
    "health",
    "lag",
    "requests/context",
    "requests/outgoing",
    "requests/access",
    "requests/admin",
    "requests/query",
    "requests/send",
    "requests",
    "metrics",
    "arrivals",
    "tasks",
    "settle",
    "opening",
    "assembly",
    "listeners",
    "start_check",
    "start",
    "archive_restore",
    "local_brokers",
    "command_line",
    "hosted",
    "simulation",
];

const MOST_FILES_WITH_IMPL_BROKER: usize = 8;

fn tree() -> SourceTree {
    let tree = SourceTree::of_crate(env!("CARGO_MANIFEST_DIR"));
    assert!(tree.sources().count() > 100);
    tree
}

#[test]
fn no_module_imports_one_above_it() {
    tree().assert_follows(Order(ORDER));
}

#[test]
fn the_architecture_page_lists_the_modules_from_the_top_down() {
    let page = include_str!("../../docs/internals/architecture.md");
    let (_, table) = page.split_once("| layer | modules |").unwrap();
    let rows = table.lines().skip(2).take_while(|row| !row.is_empty());
    let mut above = ORDER.len();
    for row in rows {
        let modules = row.split('|').nth(2).unwrap().split('`').skip(1).step_by(2);
        let levels: Vec<usize> = modules
            .map(|module| Order(ORDER).level(module.trim_end_matches(".rs")))
            .collect();
        assert!(
            levels.iter().all(|own| *own < above),
            "belongs higher up: {row}"
        );
        above = levels.into_iter().min().unwrap();
    }
    assert_eq!(above, 0, "the table ends with the lowest module");
}

#[test]
fn few_files_add_methods_to_the_broker() {
    let modules: Vec<String> = tree()
        .sources()
        .filter(|source| source.code.contains("impl Broker {"))
        .map(|source| source.module.clone())
        .collect();
    assert!(modules.len() <= MOST_FILES_WITH_IMPL_BROKER, "{modules:?}");
}

#[test]
fn only_the_handlers_know_request_codes() {
    tree().assert_only_in(
        &["requests", "simulation", "ha/simulated_elections"],
        &["request", "Command"],
    );
}

#[test]
fn all_locks_have_a_rank() {
    tree().assert_only_in(&["base/locks"], &["parking_lot"]);
}

#[test]
fn no_duration_is_measured_by_a_clock_that_tests_cannot_move() {
    let mut found = Vec::new();
    for source in tree().sources() {
        let paths = source.code.split("std::time::").skip(1);
        let mut names = paths.filter_map(|rest| rest.split([';', '(']).next());
        if names.any(|names| names.contains("Instant") || names.contains("SystemTime"))
            || source.code.contains("thread::sleep")
        {
            found.push(source.module.clone());
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn the_files_of_receiving_form_no_circle() {
    SourceTree::of_folder(env!("CARGO_MANIFEST_DIR"), "consume/receive").assert_no_cycle();
}

#[test]
fn the_tables_form_no_circle() {
    SourceTree::of_folder(env!("CARGO_MANIFEST_DIR"), "state").assert_no_cycle();
}
