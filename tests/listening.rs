//! Where the separate roles listen when `bindAddress` is not set. An open server is only printed, and never started.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use minimq_testkit::{ON_A_FULL_DISK, Program, ports};

const BROKER: &str = env!("CARGO_BIN_EXE_mqbroker");
const NAME_SERVER: &str = env!("CARGO_BIN_EXE_mqnamesrv");
const FILTER_SERVER: &str = env!("CARGO_BIN_EXE_mqfiltersrv");
const PROXY: &str = env!("CARGO_BIN_EXE_mqproxy");

/// `keys` are separated by spaces.
fn server(program: &str, home: &Path, keys: &str) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("HOME", home).current_dir(home);
    command.args(keys.split_whitespace().flat_map(|key| ["--set", key]));
    if program == BROKER {
        command.envs(ON_A_FULL_DISK);
        command.args(["--set", "mappedFileSizeCommitLog=1048576"]);
    }
    command
}

/// Runs a program to its end. The error is its log.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(String::from_utf8(output.stderr).unwrap()),
    }
}

#[test]
fn only_users_or_a_named_address_open_a_role() {
    let home = tempfile::tempdir().unwrap();
    let group = "enableControllerInNamesrv=true controllerDLegerSelfId=n0 controllerDLegerPeers";
    let users = "authenticationEnabled=true authorizationEnabled=true authConfigPath=.";
    for (program, keys, address) in [
        (BROKER, "", "127.0.0.1"),
        (BROKER, "brokerIP1=localhost", "127.0.0.1"),
        (BROKER, "brokerIP1=127.0.0.2", "127.0.0.2"),
        (BROKER, "remotingAccessAddr=gateway:8081", "127.0.0.1"),
        (BROKER, "brokerIP1=192.0.2.1", "0.0.0.0"),
        (BROKER, "brokerIP1=2001:db8::1", "::"),
        (BROKER, "brokerIP2=mq1", "0.0.0.0"),
        (BROKER, "aclEnable=true", "0.0.0.0"),
        (BROKER, users, "0.0.0.0"),
        (BROKER, "aclEnable=true bindAddress=127.0.0.1", "127.0.0.1"),
        (NAME_SERVER, "", "127.0.0.1"),
        (NAME_SERVER, &format!("{group}=n0-[::1]:9876"), "::1"),
        (NAME_SERVER, &format!("{group}=n0-mq1:9876"), "0.0.0.0"),
        (NAME_SERVER, "aclEnable=true", "0.0.0.0"),
        (FILTER_SERVER, "", "127.0.0.1"),
        (FILTER_SERVER, "filterServerIP=192.0.2.1", "0.0.0.0"),
        (FILTER_SERVER, users, "0.0.0.0"),
        (PROXY, "namesrvAddr=mq1:9876", "127.0.0.1"),
        (PROXY, "remotingAccessAddr=localhost:18081", "127.0.0.1"),
        (PROXY, "remotingAccessAddr=mq1", "0.0.0.0"),
    ] {
        let printed = run(server(program, home.path(), keys).arg("-p")).unwrap();
        let found = printed
            .lines()
            .find_map(|line| line.strip_prefix("bindAddress="));
        assert_eq!(found, Some(address), "{program} {keys}");
    }
}

#[test]
fn the_supplied_files_serve_only_this_machine_and_the_start_says_how_to_open_them() {
    let home = tempfile::tempdir().unwrap();
    let start = |program: &str, file: &str, keys: &str, options: &[&str]| {
        let supplied = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("conf")
            .join(file);
        std::fs::copy(supplied, home.path().join(file)).unwrap();
        let mut command = server(program, home.path(), keys);
        command.args(["-c", file]).args(options);
        let running = Program::start(command);
        running.wait_for_output("To serve other machines");
        assert!(running.address.starts_with("127.0.0.1:"), "{program}");
        running
    };
    let first = ports::free(7);
    let name_server = start(
        NAME_SERVER,
        "namesrv.conf",
        &format!("listenPort={first}"),
        &[],
    );
    let names = ["-n", &name_server.address];
    let keys = format!("grpcServerPort={} listenPort={}", first + 2, first + 3);
    let broker = start(
        BROKER,
        "broker.conf",
        &keys,
        &[names[0], names[1], "--enable-proxy"],
    );
    let keys = format!("listenPort={}", first + 5);
    let _filter_server = start(
        FILTER_SERVER,
        "filtersrv.conf",
        &keys,
        &["--broker", &broker.address],
    );
    let _proxy = start(
        PROXY,
        "proxy.conf",
        &format!("grpcServerPort={}", first + 6),
        &names,
    );
    // The ports include the VIP channel and replication. One that is open on all addresses cannot be bound again.
    for port in first..first + 7 {
        TcpListener::bind(("127.0.0.2", port)).unwrap();
        TcpStream::connect(("127.0.0.1", port)).unwrap();
    }

    let mut alter = Command::new(env!("CARGO_BIN_EXE_mqadmin"));
    alter
        .env_clear()
        .args(["updateBrokerConfig", "-b", &broker.address]);
    let refusal = run(alter.args(["-k", "brokerIP1", "-v", "192.0.2.1"])).unwrap_err();
    assert!(refusal.contains("set it at the start"), "{refusal}");
}

#[test]
fn a_server_on_loopback_does_not_register_at_another_machine() {
    let home = tempfile::tempdir().unwrap();
    for (program, keys, remedy) in [
        (
            BROKER,
            "namesrvAddr=127.0.0.1:1;mq2.invalid:9876",
            "brokerIP1=ADDRESS",
        ),
        (
            BROKER,
            "namesrvAddr=mq2.invalid:9876 brokerIP1=127.0.0.1",
            "bindAddress=0.0.0.0",
        ),
        (
            FILTER_SERVER,
            "connectWhichBroker=mq2.invalid:10911",
            "filterServerIP=ADDRESS",
        ),
    ] {
        for options in [&["-t"][..], &[]] {
            let mut command = server(program, home.path(), keys);
            command.args(options);
            let mut refused = Program::spawn(command);
            assert!(!refused.wait().success(), "{keys}");
            let log = refused.log();
            let error = log.lines().last().unwrap();
            assert!(
                error.contains("mq2.invalid") && error.contains(remedy),
                "{error}"
            );
        }
        run(server(program, home.path(), keys).args(["--listen", "127.0.0.1", "-t"])).unwrap();
    }
}

#[test]
fn a_broker_for_other_machines_refuses_a_filter_server_that_is_on_loopback_by_default() {
    let home = tempfile::tempdir().unwrap();
    let port = ports::for_broker();
    // The broker dials its advertised address. This one is not loopback, but never leaves the machine.
    let keys = format!("bindAddress=127.0.0.1 listenPort={port} brokerIP1=0.0.0.0");
    let _broker = Program::start(server(BROKER, home.path(), &keys));
    let keys = format!("connectWhichBroker=127.0.0.1:{port}");
    Program::spawn(server(FILTER_SERVER, home.path(), &keys))
        .wait_for_output("set its filterServerIP");
    Program::start(server(
        FILTER_SERVER,
        home.path(),
        &format!("{keys} bindAddress=127.0.0.1"),
    ));
}
