//! How the programs are built: their version, their profiles, their banner and their allocator.

use std::process::Command;

use minimq_testkit::Program;

#[test]
fn the_changelog_begins_with_this_version() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/CHANGELOG.md");
    let changelog = std::fs::read_to_string(path).unwrap();
    let newest = changelog.lines().find_map(|line| line.strip_prefix("## "));
    assert_eq!(newest, Some(env!("CARGO_PKG_VERSION")));
}

#[test]
fn the_release_profile_optimises_all_our_crates() {
    let manifest = include_str!("../Cargo.toml");
    let (_, profiles) = manifest.split_once("[profile.release]").unwrap();
    // Without a key, cargo optimises fully. So each key must be that of one dependency.
    for line in profiles.lines().filter(|line| line.contains("opt-level")) {
        let package = line.split_once(".opt-level").map(|(package, _)| package);
        let is_dependency =
            |package: &str| !package.starts_with("minimq") && !package.contains('*');
        assert!(package.is_some_and(is_dependency), "{line}");
    }
}

#[test]
fn only_an_unoptimised_build_recommends_the_release_build() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_minimq"));
    command.args(["--memory", "--port", "0"]);
    let mut cluster = Program::spawn(command);
    cluster.wait_for_line("Stop it with");
    cluster.stop();
    assert_eq!(
        cluster.output().contains("cargo run --release"),
        cfg!(debug_assertions)
    );
}

#[test]
fn every_program_allocates_with_mimalloc() {
    for program in [
        env!("CARGO_BIN_EXE_minimq"),
        env!("CARGO_BIN_EXE_mqadmin"),
        env!("CARGO_BIN_EXE_mqbroker"),
        env!("CARGO_BIN_EXE_mqfiltersrv"),
        env!("CARGO_BIN_EXE_mqnamesrv"),
        env!("CARGO_BIN_EXE_mqproxy"),
    ] {
        let mut command = Command::new(program);
        let output = command
            .arg("--help")
            .env("MIMALLOC_VERBOSE", "1")
            .output()
            .unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(log.contains("mimalloc: reserved"), "{program}: {log}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_broker_gives_memory_back_after_a_peak() {
    use std::io::Write;

    use minimq_common::memory::Memory;
    use minimq_testkit::wait::until;

    const MIB: u64 = 1 << 20;
    let store = tempfile::tempdir().unwrap();
    let broker = crate::broker_process::start_broker(store.path(), &[]);
    let memory = || Memory::of(broker.pid()).unwrap().rss_anon;
    let idle = memory();

    let request = minimq_protocol::Command::request(0).with_body(vec![1; 500_000]);
    let frame = request.to_frame();
    let send_all_but_the_last_byte = |_| {
        let mut connection = std::net::TcpStream::connect(&broker.address).unwrap();
        connection.write_all(&frame[..frame.len() - 1]).unwrap();
        connection
    };
    let connections: Vec<_> = (0..120).map(send_all_but_the_last_byte).collect();
    until("the peak", || memory() > idle + 50 * MIB);
    drop(connections);
    until("free memory", || memory() < idle + 15 * MIB);
}
