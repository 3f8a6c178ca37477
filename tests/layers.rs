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
    "roles",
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

/// The modules of `src` whose code has this text.
fn modules_with(text: &str) -> Vec<String> {
    let tree = SourceTree::of_crate(env!("CARGO_MANIFEST_DIR"));
    let found = tree.sources().filter(|source| source.code.contains(text));
    found.map(|source| source.module.clone()).collect()
}

#[test]
fn each_role_is_started_in_one_place() {
    for (start, module) in [
        ("Broker::start", "roles/broker"),
        ("NameServer::start", "roles/name_servers"),
        ("FilterServer::start", "roles/filter_servers"),
        ("Proxy::start", "roles/proxy"),
    ] {
        assert_eq!(modules_with(start), [module]);
    }
}

#[test]
fn no_server_depends_on_the_command_line_of_the_tool() {
    assert_eq!(
        modules_with("minimq_mqadmin"),
        ["bin/mqadmin", "command_line"]
    );
}

#[test]
fn no_module_is_kept_for_old_programs_and_only_macros_hide_items() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut hiding = Vec::new();
    for package in std::iter::once("").chain(
        include_str!("../Cargo.toml")
            .lines()
            .filter_map(|line| line.strip_prefix("    \"")?.strip_suffix("\",")),
    ) {
        let folder = root.join(package);
        let has_modules = folder
            .join("src")
            .read_dir()
            .is_ok_and(|files| files.count() > 1);
        if !has_modules {
            continue;
        }
        for source in SourceTree::of_crate(folder).sources() {
            let is_for_old_programs = source
                .module
                .split('/')
                .any(|name| ["compat", "internal"].contains(&name));
            assert!(!is_for_old_programs, "{package}: {}", source.module);
            hiding.extend(
                source
                    .code
                    .contains("doc(hidden)")
                    .then(|| format!("{package}: {}", source.module)),
            );
        }
    }
    assert_eq!(hiding, ["common: config/macros", "filtersrv/sdk: guest"]);
}
