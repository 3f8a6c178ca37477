//! Runs the fuzz target `recovery` on its seeds, on inputs that failed once (fuzz/corpus/recovery), and on random ones.

use std::path::Path;

use proptest::prelude::*;

#[path = "../../../fuzz/entry/recovery.rs"]
mod recovery;

#[test]
fn damaged_stores_are_opened_or_refused_and_have_no_messages_that_were_never_stored() {
    let folder = Path::new(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../fuzz/corpus/recovery"
    ));
    let entries =
        std::fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(!paths.is_empty(), "{} is empty", folder.display());
    for path in paths {
        println!("{}", path.display());
        recovery::run(&std::fs::read(&path).unwrap());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn random_damage_invents_no_message(
        flags in any::<u8>(),
        instructions in prop::collection::vec(any::<[u8; 7]>(), 0..10),
    ) {
        recovery::run(&[&[flags], instructions.as_flattened()].concat());
    }
}
