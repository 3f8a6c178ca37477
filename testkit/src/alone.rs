//! Gives a test a process of its own. The tests of a program share memory, descriptors, limits and the log.

use std::process::Command;

/// Holds the name of the test that a process was started for.
const ALONE: &str = "MINIMQ_TEST_ALONE";

/// Runs the calling test again in a process of its own, and returns true when it has passed there. In that process it returns false.
/// So such a test begins with `if alone::has_passed() { return; }`.
pub fn has_passed() -> bool {
    has_passed_with(&[])
}

/// As [`has_passed`], with these environment variables in the new process.
pub fn has_passed_with(variables: &[(&str, &str)]) -> bool {
    if std::env::var_os(ALONE).is_some() {
        return false;
    }
    let thread = std::thread::current();
    let test = thread.name().expect("the thread of a test has its name");
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--include-ignored", "--show-output"])
        .env(ALONE, test)
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    print!("{said}{}", String::from_utf8_lossy(&output.stderr));
    // A name that matches no test would succeed too.
    let has_passed = output.status.success() && said.contains("ok. 1 passed;");
    assert!(has_passed, "{test} failed in its own process");
    true
}
