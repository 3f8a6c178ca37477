//! The modules of `mqadmin` import each other in one direction only. The lists go from the bottom up.

use minimq_testkit::layers::{Order, SourceTree};

const TOOL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/mqadmin");

const OPS: &[&str] = &[
    "process",
    "wording",
    "failure/cause",
    "failure/plain",
    "failure",
    "output/terminal",
    "output/table",
    "output/report",
    "output/time_zone",
    "output/text",
    "output/columns",
    "output/dry_run",
    "output",
    "options/times",
    "options/units",
    "options/values",
    "options/period",
    "options/saved_contexts",
    "options/common_args",
    "options/confirmation",
    "options",
    "connection/credentials",
    "connection/tls",
    "connection/topology",
    "connection/reachability",
    "connection/context",
    "connection/target",
    "connection",
    "queries",
    "operations",
    "compile_notice",
    "filter_module",
    "cluster_file",
    "setup",
];

const COMMANDS: &[&str] = &[
    "syntax/option_names",
    "syntax/command",
    "syntax/rocketmq_spellings",
    "syntax/parse",
    "syntax",
    "views",
    "store_files",
    "message",
    "backup",
    "broker/diagnostics",
    "cluster/overview",
    "group/queue_offset",
    "stock",
    "settings",
    "scaling",
    "filter",
    "topic",
    "group",
    "dlq",
    "timer",
    "transaction",
    "user",
    "quota",
    "broker",
    "cluster",
    "archive",
    "standby",
    "context",
    "console",
    "no_console",
    "cli/nouns",
    "cli/completion",
    "cli/command_list",
    "cli/dispatch",
    "cli/help",
    "cli/unused_options",
    "cli/node_names",
    "cli/run",
    "cli",
];

const CONSOLE: &[&str] = &[
    "prose",
    "page",
    "lag",
    "search_form",
    "forms",
    "tokens",
    "guard",
    "roster",
    "reading",
    "samples",
    "plot",
    "diagnoses",
    "site",
    "logins",
    "results",
    "message_list",
    "search",
    "locate",
    "message",
    "messages",
    "trace",
    "timers",
    "quotas",
    "users",
    "clients",
    "retention",
    "replication",
    "filters",
    "dead_letters",
    "one_queue",
    "settings",
    "topics",
    "groups",
    "diagnosis",
    "overview/servers",
    "overview/sets",
    "overview/snapshot",
    "overview/totals",
    "overview/verdict",
    "overview",
    "perform",
    "actions",
    "server",
];

#[test]
fn no_module_imports_one_above_it() {
    SourceTree::of_crate(format!("{TOOL}/ops")).assert_follows(Order(OPS));
    SourceTree::of_crate(TOOL).assert_follows(Order(COMMANDS));
}

#[test]
fn no_file_of_the_console_imports_one_above_it() {
    let tree = SourceTree::of_crate(format!("{TOOL}/console"));
    tree.assert_each_file_is_in(Order(CONSOLE));
    tree.assert_follows(Order(CONSOLE));
}

#[test]
fn only_the_parser_sees_options_by_name() {
    SourceTree::of_crate(TOOL).assert_only_in(
        &["syntax/command", "syntax/parse", "cli/run"],
        &["ArgMatches"],
    );
}
