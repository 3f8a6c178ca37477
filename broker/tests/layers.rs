//! The broker is built in floors (`docs/architecture.md`). These tests read its source, and keep it so.

use std::path::{Path, PathBuf};

/// The folders of `src`, and the files directly in it, from the bottom up. Each may import only those before it.
const ORDER: &[&str] = &[
    "config",
    "base",
    "statistics",
    "filter/sql",
    "filter",
    "state",
    "log/records",
    "log/exports",
    "log/journal",
    "log/slaves",
    "log",
    "archive_reads",
    "clients",
    "quota",
    "catalog",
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
    "services",
    "health",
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
    "command_line",
    "compat",
    "internal",
    "simulation",
];

const MOST_FILES_WITH_IMPL_BROKER: usize = 8;

struct Source {
    /// Relative to `src`, without `.rs` and `/mod`.
    module: String,
    /// Without comments.
    code: String,
}

fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut paths: Vec<PathBuf> = vec![root.clone()];
    let mut sources = Vec::new();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let name = path.strip_prefix(&root).unwrap().to_str().unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<&str> = text
            .lines()
            .filter(|line| !line.trim_start().starts_with("//"))
            .collect();
        sources.push(Source {
            module: name
                .trim_end_matches(".rs")
                .trim_end_matches("/mod")
                .to_owned(),
            code: lines.join("\n"),
        });
    }
    sources.retain(|source| source.module != "lib");
    assert!(sources.len() > 100);
    sources
}

/// The index in `ORDER` of the innermost folder that has this module or item.
fn level(path: &str) -> usize {
    let contains = |part: &&str| Path::new(path).starts_with(part);
    let level = ORDER.iter().position(contains);
    level.unwrap_or_else(|| panic!("{path} has no place in ORDER"))
}

impl Source {
    /// What it names by a path that begins with `crate::` or `super::`, in the form of `module`.
    fn imports(&self) -> Vec<String> {
        // Unit tests lie one module deeper.
        let (code, tests) = self
            .code
            .split_once("\nmod tests {")
            .unwrap_or((&self.code, ""));
        let mut imports = paths_in(code, &self.module);
        imports.extend(paths_in(tests, &format!("{}/tests", self.module)));
        imports
    }
}

fn paths_in(code: &str, module: &str) -> Vec<String> {
    let is_of_path = |letter: char| letter.is_alphanumeric() || "_:".contains(letter);
    let mut paths = Vec::new();
    for word in code.split_inclusive(|letter| !is_of_path(letter)) {
        if !word.starts_with("crate::") && !word.starts_with("super::") {
            continue;
        }
        let mut resolved: Vec<&str> = module.split('/').collect();
        for name in word
            .trim_end_matches(|letter| !is_of_path(letter))
            .split("::")
        {
            match name {
                "crate" => resolved.clear(),
                "super" => _ = resolved.pop(),
                name => resolved.push(name),
            }
        }
        let path = resolved.join("/");
        if word.ends_with('{') {
            let rest = &code[word.as_ptr().addr() - code.as_ptr().addr() + word.len()..];
            let names = rest.split_once('}').unwrap().0.split(',').map(str::trim);
            let names = names.filter(|name| !name.is_empty());
            paths.extend(names.map(|name| format!("{path}{}", name.replace("::", "/"))));
        } else {
            paths.push(path);
        }
    }
    paths
}

#[test]
fn paths_are_resolved_from_their_module() {
    let code =
        "use crate::{ha, log::Log};\nuse super::super::Step;\nlet x = crate::base::rank::LEAF;";
    assert_eq!(
        paths_in(code, "consume/pull/read"),
        ["ha", "log/Log", "consume/Step", "base/rank/LEAF"]
    );
}

#[test]
fn no_module_imports_one_above_it() {
    let mut upward = Vec::new();
    for source in sources() {
        let own = level(&source.module);
        let imports = source.imports().into_iter();
        upward.extend(
            imports
                .filter(|path| level(path) > own)
                .map(|path| format!("{} imports {path}", source.module)),
        );
    }
    assert!(upward.is_empty(), "{upward:#?}");
}

#[test]
fn the_architecture_page_lists_the_modules_from_the_top_down() {
    let page = include_str!("../../docs/architecture.md");
    let (_, table) = page.split_once("| floor | modules |").unwrap();
    let rows = table.lines().skip(2).take_while(|row| !row.is_empty());
    let mut above = ORDER.len();
    for row in rows {
        let modules = row.split('|').nth(2).unwrap().split('`').skip(1).step_by(2);
        let levels: Vec<usize> = modules
            .map(|module| level(module.trim_end_matches(".rs")))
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
    let sources = sources().into_iter();
    let modules: Vec<String> = sources
        .filter(|source| source.code.contains("impl Broker {"))
        .map(|source| source.module)
        .collect();
    assert!(modules.len() <= MOST_FILES_WITH_IMPL_BROKER, "{modules:?}");
}

/// Fails if a module outside of `allowed` imports one of these names from another crate.
fn assert_only_in(allowed: &[&str], words: &[&str]) {
    let mut found = Vec::new();
    for source in sources() {
        if allowed
            .iter()
            .any(|part| Path::new(&source.module).starts_with(part))
        {
            continue;
        }
        let imports = source
            .code
            .split("\nuse ")
            .filter_map(|rest| rest.split_once(';'));
        for (import, _) in imports.filter(|(import, _)| !import.starts_with("crate::")) {
            let names: Vec<&str> = import.split([':', '{', '}', ',', ' ', '\n']).collect();
            let named = words.iter().filter(|word| names.contains(word));
            found.extend(named.map(|word| format!("{} imports {word}", source.module)));
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn only_the_handlers_know_request_codes() {
    assert_only_in(
        &["requests", "simulation", "ha/simulated_elections"],
        &["request", "Command"],
    );
}

#[test]
fn all_locks_have_a_rank() {
    assert_only_in(&["base/locks"], &["parking_lot"]);
}

#[test]
fn no_duration_is_measured_by_a_clock_that_tests_cannot_move() {
    let mut found = Vec::new();
    for source in sources() {
        let paths = source.code.split("std::time::").skip(1);
        let mut names = paths.filter_map(|rest| rest.split([';', '(']).next());
        if names.any(|names| names.contains("Instant") || names.contains("SystemTime"))
            || source.code.contains("thread::sleep")
        {
            found.push(source.module);
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}
