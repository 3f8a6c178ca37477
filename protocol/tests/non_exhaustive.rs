//! Bodies and headers get new fields. That breaks no program if their structs are `#[non_exhaustive]` from the start.

use std::collections::BTreeSet;
use std::path::Path;

/// The structs that were released without the attribute. They cannot get it, and the list must not grow.
const RELEASED: &str = include_str!("released_structs.txt");

/// The structs of `body!` and `header!` in a source file that lack the attribute.
fn exhaustive_structs(source: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut is_in_macro = false;
    let mut has_attribute = false;
    for line in source.lines() {
        if line.ends_with("body! {") || line.ends_with("header! {") {
            is_in_macro = !line.starts_with([' ', '/']);
        } else if line == "}" {
            is_in_macro = false;
        } else if line.trim() == "#[non_exhaustive]" {
            has_attribute = true;
        } else if let Some(rest) = line.trim().strip_prefix("pub struct ") {
            if is_in_macro && !has_attribute {
                names.push(rest.chars().take_while(|c| c.is_alphanumeric()).collect());
            }
            has_attribute = false;
        }
    }
    names
}

fn exhaustive_structs_below(path: &Path) -> Vec<String> {
    if path.is_file() {
        return exhaustive_structs(&std::fs::read_to_string(path).unwrap());
    }
    let entries = std::fs::read_dir(path).unwrap();
    entries
        .flat_map(|entry| exhaustive_structs_below(&entry.unwrap().path()))
        .collect()
}

#[test]
fn each_new_struct_of_a_body_or_header_is_non_exhaustive() {
    let found = exhaustive_structs_below(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    let found: BTreeSet<&str> = found.iter().map(String::as_str).collect();
    let released: BTreeSet<&str> = RELEASED.lines().collect();
    let new: Vec<_> = found.difference(&released).collect();
    assert!(new.is_empty(), "add #[non_exhaustive] to {new:?}");
    let changed: Vec<_> = released.difference(&found).collect();
    assert!(
        changed.is_empty(),
        "released programs build {changed:?} with struct expressions"
    );
}
