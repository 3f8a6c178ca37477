//! Runs a test in a separate process. The tests of one binary otherwise share memory, file descriptors, resource limits
//! and the logger.

use std::process::Command;

/// The environment variable that marks the child process. It holds the test's name.
const CHILD_PROCESS_VARIABLE: &str = "MINIMQ_TEST_ALONE";

/// Reruns the calling test in a child process. Returns true in the parent once the child has passed, and panics if it
/// has failed. Returns false in the child, which goes on to run the test's body. So an isolated test begins with
/// `if alone::passed_in_child() { return; }`.
pub fn passed_in_child() -> bool {
    passed_in_child_with(&[])
}

/// As `passed_in_child`, with these environment variables in the child process.
pub fn passed_in_child_with(variables: &[(&str, &str)]) -> bool {
    if std::env::var_os(CHILD_PROCESS_VARIABLE).is_some() {
        return false;
    }
    let thread = std::thread::current();
    let test = thread.name().expect("the thread of a test has its name");
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--include-ignored", "--show-output"])
        .env(CHILD_PROCESS_VARIABLE, test)
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    print!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
    // Check the count too: a name that matches no test also exits successfully.
    let has_passed = output.status.success() && stdout.contains("ok. 1 passed;");
    assert!(has_passed, "{test} failed in its own process");
    true
}
