//! The test kit's checker of layers, on small crates that are written for it.

use minimq_testkit::layers::{Order, SourceTree};

const ORDER: Order = Order(&["low", "high/inner", "high"]);

/// The folder `part` with the modules of `ORDER`. Only `file` has any code.
fn tree_with(file: &str, code: &str) -> SourceTree {
    let package = tempfile::tempdir().unwrap();
    let folder = package.path().join("src/part");
    std::fs::create_dir_all(folder.join("high")).unwrap();
    for empty in [
        "mod.rs",
        "low.rs",
        "high/inner.rs",
        "high/mod.rs",
        "page.css",
    ] {
        std::fs::write(folder.join(empty), "").unwrap();
    }
    std::fs::write(folder.join(file), code).unwrap();
    SourceTree::of_folder(package.path(), "part")
}

#[test]
fn paths_are_resolved_from_their_module() {
    let code = "use crate::{outside, part::{low::{self, A as B}, high::*,}};
use super::super::Step;
// use super::Comment;
pub(in crate::part) const X: u8 = crate::part::low::LEAF;
mod tests { use super::X; }";
    let tree = tree_with("high/inner.rs", code);
    let imports: Vec<_> = tree.sources().flat_map(|source| &source.imports).collect();
    assert_eq!(
        imports,
        ["low", "low/A", "high", "Step", "low/LEAF", "high/inner/X"]
    );
}

#[test]
fn imports_may_lead_down_or_out_of_the_folder() {
    let tree = tree_with("high/mod.rs", "use super::low::A;\nuse crate::partner::B;");
    tree.assert_follows(ORDER);
    tree.assert_each_file_is_in(ORDER);
    tree.assert_independent("low", "high/inner");
}

#[test]
#[should_panic(expected = "high/inner imports high/A")]
fn an_import_that_leads_up_is_found() {
    tree_with("high/inner.rs", "use super::A;").assert_follows(ORDER);
}

#[test]
#[should_panic(expected = "low imports A")]
fn an_import_from_the_root_is_found() {
    tree_with("low.rs", "use super::A;").assert_follows(ORDER);
}

#[test]
#[should_panic(expected = "not in the order: [\"high/new\"]")]
fn a_file_that_is_not_listed_is_found() {
    tree_with("high/new.rs", "").assert_each_file_is_in(ORDER);
}

#[test]
#[should_panic(expected = "high/inner imports low/A")]
fn an_import_between_independent_modules_is_found() {
    tree_with("high/inner.rs", "use crate::part::low::A;").assert_independent("low", "high");
}
