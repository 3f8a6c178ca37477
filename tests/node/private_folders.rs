//! Other users of a machine cannot read a new data folder, whichever program makes it.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use minimq_testkit::Keys;

use super::*;

#[track_caller]
fn assert_mode(machines: &Machines, folders: &[&str], expected: u32) {
    for folder in folders {
        let mode = machines
            .path(folder)
            .metadata()
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, expected, "{folder} has {mode:o}");
    }
}

fn create_public(machines: &Machines, folder: &str) {
    std::fs::create_dir(machines.path(folder)).unwrap();
    std::fs::set_permissions(machines.path(folder), Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn the_folders_of_a_node_a_backup_and_a_restore_are_private() {
    let machines = Machines::one();
    machines.ok("backup saved --without-users");
    machines.ok("restore saved restored");
    assert_mode(
        &machines,
        &[
            "data-0",
            "data-0/broker-a",
            "data-0/namesrv",
            "saved",
            "restored",
        ],
        0o700,
    );
}

#[test]
fn the_folders_of_other_servers_are_private_and_one_that_exists_keeps_its_mode() {
    let machines = Machines::new(1);
    create_public(&machines, "mounted");
    create_public(&machines, "mounted-store");
    for data in ["laptop", "mounted"] {
        Program::spawn(machines.minimq(&format!("--data {data} --port 0 {SMALL}")))
            .wait_for_line(READY);
    }
    for store in ["store", "mounted-store"] {
        let keys = Keys::broker(&machines.path(store));
        Program::start(keys.pass_to(Command::new(env!("CARGO_BIN_EXE_mqbroker"))));
    }
    let keys = Keys::electing_name_server(&machines.path("namesrv"), 0, &[machines.address(0)]);
    Program::start(keys.pass_to(Command::new(env!("CARGO_BIN_EXE_mqnamesrv"))));
    assert_mode(
        &machines,
        &[
            "laptop",
            "mounted/broker-a",
            "store",
            "mounted-store/commitlog",
            "namesrv",
        ],
        0o700,
    );
    assert_mode(&machines, &["mounted", "mounted-store"], 0o755);
}
