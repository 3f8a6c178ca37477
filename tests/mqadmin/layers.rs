//! The modules of `mqadmin` import each other in one direction only. The lists go from the bottom up.

use minimq_testkit::layers::{Order, SourceTree};

const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/mqadmin");

const MODULES: &[&str] = &[
    "dialect",
    "cause",
    "wording",
    "failure",
    "screen",
    "table",
    "report",
    "when",
    "text",
    "columns",
    "plan",
    "values",
    "period",
    "saved_contexts",
    "common_args",
    "question",
    "credentials",
    "tls",
    "topology",
    "reach",
    "context",
    "target",
    "queries",
    "operations",
    "option_names",
    "command",
    "arguments",
    "parse",
    "commands",
    "console",
    "no_console",
    "internal",
    "compat",
    "command_list",
    "dispatch",
    "help",
    "idle_options",
    "run",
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
    let tree = SourceTree::of_crate(PACKAGE);
    tree.assert_follows(Order(MODULES));
    tree.assert_independent("commands", "console");
}

#[test]
fn no_file_of_the_console_imports_one_above_it() {
    let tree = SourceTree::of_folder(PACKAGE, "console");
    tree.assert_each_file_is_in(Order(CONSOLE));
    tree.assert_follows(Order(CONSOLE));
}

#[test]
fn only_the_parser_sees_options_by_name() {
    SourceTree::of_crate(PACKAGE).assert_only_in(&["command", "parse", "run"], &["ArgMatches"]);
}
