//! Reports tests that are skipped because the machine lacks a tool or a privilege.

use std::io::Write;

/// If this variable is set, a test that cannot run fails. `.ci/run` sets it.
const NO_SKIPS: &str = "MINIMQ_NO_SKIPS";

/// Reports that the calling test is skipped, wholly or in part, and why. Panics if `MINIMQ_NO_SKIPS` is set.
#[track_caller]
pub fn skip(reason: &str) {
    assert!(
        std::env::var_os(NO_SKIPS).is_none(),
        "{NO_SKIPS} is set, but this test cannot run here: {reason}"
    );
    // The test harness would hide what `eprintln!` prints, because the test passes.
    let line = format!("skipped: {reason}\n");
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}
