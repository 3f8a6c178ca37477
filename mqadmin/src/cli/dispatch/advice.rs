//! Tests the `mqadmin` commands that error messages and documentation recommend. Each must exist, and must use the
//! noun-verb form where there is one.

use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use minimq_ops::failure::Failure;

use super::resolve;
use crate::cli::command_list::{all, verb_for};
use crate::cli::nouns::noun_named;

const TOOL: &str = "mqadmin ";
const SOURCES: &str = "src broker/src broker/store/src client/src common/src filtersrv/src mqadmin/src mqadmin/ops/src mqadmin/console/src namesrv/src \
    proxy/src conf";
const GUIDES: &str = "README.md README.zh-CN.md docs/start docs/concepts docs/develop docs/operate";
const OTHER_PAGES: &str =
    "docs broker/README.md client/README.md filtersrv/README.md mqadmin/README.md proxy/README.md";

/// Files that mention flat names without recommending them.
const EXEMPT: &[&str] = &[
    "mqadmin/src/syntax/rocketmq_spellings.rs",
    "mqadmin/src/cli/command_list.rs",
    "mqadmin/src/cli/dispatch/advice.rs",
    // This file uses a flat name as the name of a request's field.
    "broker/src/requests/outgoing/peers.rs",
];

const EXEMPT_LINES: &[&str] = &[
    // The suggested retry needs options that the noun-verb command lacks.
    "resetOffsetByTime -g {group} -t {topic} -s {time} -f {force}{cpp}",
    // An option of `queryMsgById`.
    "long = \"sendMessage\"",
    // A line that is written to disk, not advice.
    "# Written by mqadmin electMaster",
];

/// The files at or below `relative_paths`, which are separated by spaces.
fn files(relative_paths: &str) -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut paths = Vec::from_iter(relative_paths.split(' ').map(|path| root.join(path)));
    let mut files = Vec::new();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if !EXEMPT.iter().any(|exempt| path.ends_with(exempt)) {
            files.push(path);
        }
    }
    files
}

/// The text of a file that can reach a user: all of a documentation page, or Rust source without comments, tests and
/// command declarations.
fn user_visible_text(path: &Path) -> String {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    if path.extension().is_none_or(|extension| extension != "rs") {
        return text;
    }
    let is_test = |part: &std::ffi::OsStr| part == "tests" || part == "tests.rs";
    let code = text
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .filter(|_| !path.iter().any(is_test));
    let mut visible = String::new();
    for line in code.unwrap_or_default().lines().map(str::trim) {
        let skipped_prefixes = ["//", "name: \"", "example: \"", "Verb::Stock("];
        if skipped_prefixes.iter().any(|start| line.starts_with(start))
            || EXEMPT_LINES.iter().any(|exempt| line.contains(exempt))
        {
            continue;
        }
        // A backslash continues a string on the next line.
        visible.push_str(
            &line
                .strip_suffix('\\')
                .map_or_else(|| format!("{line}\n"), str::to_owned),
        );
    }
    visible
}

/// The words after each `mqadmin` that is in backticks or begins a line.
fn recommended_commands(text: &str) -> Vec<&str> {
    let is_command = |before: &str| {
        let line = before.rsplit('\n').next().unwrap_or_default();
        before.ends_with('`') || ["", "$"].contains(&line.trim())
    };
    let starts = text
        .match_indices(TOOL)
        .filter(|(at, _)| is_command(&text[..*at]));
    let commands = starts.filter_map(|(at, _)| {
        text[at + TOOL.len()..]
            .split(['`', '\n', '|', '#', '>', ';', '\\'])
            .next()
    });
    // Skip sample error output, which has the form `mqadmin COMMAND: …`.
    commands.filter(|command| !command.contains(": ")).collect()
}

/// Whether the command and its options exist. Other parse errors are ignored, because advice has placeholders and omits
/// options.
fn is_known(advice: &str) -> bool {
    // Replace each quoted value by `X`, so that its content is not mistaken for options.
    let unquoted = Vec::from_iter(advice.split(['\'', '"']).step_by(2)).join("X");
    let line = Vec::from_iter(unquoted.split_whitespace().map(str::to_owned));
    let Some(call) = resolve(&line) else {
        // No command matches. Accept `help`, `version`, and a line whose command or verb is missing or a placeholder.
        let is_placeholder = |word: &String| {
            !word.chars().all(|letter| letter.is_ascii_alphabetic()) || *word == word.to_uppercase()
        };
        let first = line.first().map_or("", String::as_str);
        let is_noun = noun_named(first).is_some();
        let command_or_verb = line.get(usize::from(is_noun));
        return ["help", "version"].contains(&first) || command_or_verb.is_none_or(is_placeholder);
    };
    !matches!(call.check_syntax(), Err(Failure::Syntax(error)) if error.kind() == ErrorKind::UnknownArgument)
}

/// The flat commands in `text` that have a noun-verb form.
fn outdated_names(text: &str) -> Vec<String> {
    let is_in_word = |letter: char| letter.is_alphanumeric() || "-_/".contains(letter);
    let mut found = Vec::new();
    for name in all().map(|spec| spec.name) {
        let is_advised = |(at, _): (usize, &str)| {
            let (before, after) = (&text[..at], &text[at + name.len()..]);
            let is_prefix_of_error = before.ends_with(TOOL) && after.starts_with(':');
            !before.ends_with(is_in_word) && !after.starts_with(is_in_word) && !is_prefix_of_error
        };
        if text.match_indices(name).any(is_advised) {
            found.extend(verb_for(name).map(|verb| format!("{name}, which is now `{verb}`")));
        }
    }
    found
}

fn assert_none_outdated(files: impl Iterator<Item = PathBuf>) {
    let mut found = Vec::new();
    for path in files {
        found.extend(
            outdated_names(&user_visible_text(&path))
                .iter()
                .map(|name| format!("{}: {name}", path.display())),
        );
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn each_command_that_errors_and_pages_advise_exists() {
    let (mut count, mut unknown) = (0, Vec::new());
    for path in files(&format!(
        "{SOURCES} README.md README.zh-CN.md {OTHER_PAGES}"
    )) {
        for advice in recommended_commands(&user_visible_text(&path)) {
            count += 1;
            // `updateTopik` is a deliberate typo in the documentation.
            if !is_known(advice) && advice != "updateTopik" {
                unknown.push(format!("{}: {advice}", path.display()));
            }
        }
    }
    // The minimum count guards against a broken search that finds nothing to check.
    assert!(count > 300 && unknown.is_empty(), "{count}: {unknown:#?}");
}

#[test]
fn errors_advise_no_flat_command_that_has_a_verb() {
    assert_none_outdated(files(SOURCES).into_iter());
}

#[test]
fn guides_teach_no_flat_command_that_has_a_verb() {
    // Migration and upgrade guides may use flat names, which their readers already know.
    let is_about_old_tools = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_string_lossy();
        name.contains("migrat") || name.contains("upgrad")
    };
    assert_none_outdated(
        files(GUIDES)
            .into_iter()
            .filter(|path| !is_about_old_tools(path)),
    );
}

#[test]
fn wrong_advice_is_noticed() {
    assert_eq!(
        recommended_commands("run `mqadmin a b`, or\n  mqadmin c # d"),
        ["a b", "c "]
    );
    assert!(!is_known("topic grow T") && !is_known("topic alter T --size 1"));
    assert_eq!(
        outdated_names("see topicList, or `mqadmin sendMessage -t T`").len(),
        2
    );
    // `heldPulls` has no noun-verb form.
    assert!(outdated_names("send it with `mqadmin topic produce`, and see heldPulls").is_empty());
}
