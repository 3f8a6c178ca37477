//! The test kit itself, and the rule that every test file belongs to a test program.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use minimq_testkit::wait::Within;
use minimq_testkit::{Keys, Program, alone, ports};

#[test]
fn a_killed_role_starts_again_at_its_address() {
    let folder = tempfile::tempdir().unwrap();
    let keys = Keys::name_server(folder.path()).set("listenPort", ports::free(1));
    let mut server = Program::start(keys.command(env!("CARGO_BIN_EXE_mqnamesrv")));
    let (address, pid) = (server.address.clone(), server.pid());
    server.kill();
    assert!(!server.is_running());
    server.start_again();
    // The start message of the first process must not count for the second.
    std::net::TcpStream::connect(&address).unwrap();
    assert_eq!(server.address, address);
    assert_ne!(server.pid(), pid);
    server.stop();
}

#[test]
#[should_panic(expected = "it ended before \"boot success\"")]
fn a_role_that_does_not_start_fails_its_test() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mqnamesrv"));
    command.arg("--no-such-option");
    Program::start(command);
}

#[test]
#[should_panic(expected = "not within 10ms: never")]
fn a_condition_that_never_holds_fails_its_test() {
    Within(Duration::from_millis(10)).until("never", || false);
}

#[test]
fn a_test_that_lacks_a_tool_fails_where_skips_are_forbidden() {
    if alone::passed_in_child_with(&[("MINIMQ_NO_SKIPS", "1")]) {
        return;
    }
    assert!(std::panic::catch_unwind(|| minimq_testkit::skip("no such tool")).is_err());
}

#[test]
#[should_panic(expected = "failed in its own process")]
fn a_failure_in_a_process_of_its_own_fails_the_test() {
    assert!(alone::passed_in_child(), "the test's own process");
}

/// Cargo does not look for test files (`autotests = false`), so it would not notice one that `main.rs` lacks.
#[test]
fn every_test_file_is_a_module_of_its_program() {
    fn check(folder: &Path, checked: &mut usize) {
        let list = ["main.rs", "mod.rs"].map(|name| std::fs::read_to_string(folder.join(name)));
        let Some(list) = list.into_iter().find_map(Result::ok) else {
            return;
        };
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            check(&path, checked);
            let name = path.file_stem().unwrap().to_str().unwrap();
            let is_module =
                path.extension().is_some_and(|end| end == "rs") || path.join("mod.rs").exists();
            // `without_filters.rs` is a test program of its own.
            if is_module && !["main", "mod", "without_filters"].contains(&name) {
                let is_listed = list.contains(&format!("mod {name};"));
                assert!(is_listed, "{} needs a `mod` line", path.display());
                *checked += 1;
            }
        }
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let manifest = std::fs::read_to_string(root.join("Cargo.toml")).unwrap();
    let (_, members) = manifest.split_once("members = [").unwrap();
    let (members, _) = members.split_once(']').unwrap();
    let mut checked = 0;
    for package in members.split('"').skip(1).step_by(2).chain(["."]) {
        check(&root.join(package).join("tests"), &mut checked);
    }
    assert!(checked > 100, "only {checked} files");
}
