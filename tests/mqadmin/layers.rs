//! The modules of `mqadmin` import each other in one direction only. The lists go from the bottom up.

use minimq_testkit::layers::{Order, SourceTree};

const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/mqadmin");

const MODULES: &[&str] = &[
    "dialect",
    "failure/cause",
    "failure/wording",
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
    "syntax/option_names",
    "syntax/command",
    "syntax/rocketmq_spellings",
    "syntax/parse",
    "syntax",
    "commands/shared",
    "commands/minimq",
    "commands/rocketmq",
    "commands",
    "commands/nouns",
    "console",
    "no_console",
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
    SourceTree::of_crate(PACKAGE).assert_only_in(
        &["syntax/command", "syntax/parse", "cli/run"],
        &["ArgMatches"],
    );
}
