//! With default settings, a confirmed message survives a power cut and a full disk, and users keep protecting it.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use minimq_protocol::code::response;
use minimq_store::io::SimulatedDisk;
use minimq_test_servers::LocalBroker;
use minimq_testkit::wait::until;
use minimq_testkit::{Keys, Mount, Program, ports};

use crate::broker_process::{Wire, produce, pull_all, start_broker};
use crate::replication::mixed_workload::send_request;

const MQBROKER: &str = env!("CARGO_BIN_EXE_mqbroker");

/// Makes an ext4 drop all that has not reached its device.
#[cfg(target_os = "linux")]
fn shut_down(disk: &Mount) {
    use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

    const EXT4_IOC_SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
    const WITHOUT_FLUSHING_THE_JOURNAL: u32 = 2;
    let root = File::open(disk.path()).unwrap();
    // SAFETY: this request only reads one `u32`.
    let result = unsafe {
        let request = Setter::<EXT4_IOC_SHUTDOWN, u32>::new(WITHOUT_FLUSHING_THE_JOURNAL);
        ioctl(root, request)
    };
    result.unwrap();
}

/// `start` returns a program that keeps its data in the given folder, with the address of its broker.
#[cfg(target_os = "linux")]
fn keeps_confirmed_sends_through_a_power_cut(start: impl Fn(&Path) -> Program) {
    let folder = tempfile::tempdir().unwrap();
    let image = folder.path().join("image");
    let Some(disk) = Mount::image(&image, 2 << 30, &["mkfs.ext4", "-q"], "loop") else {
        return minimq_testkit::skip("not root, or no mkfs.ext4");
    };
    let data = disk.path().join("data");
    let mut program = start(&data);
    let (address, (report, answers)) = (program.address.clone(), mpsc::channel());
    let producer = std::thread::spawn(move || produce(&address, "order", &[], &report));
    for _ in 0..300 {
        answers.recv_timeout(Duration::from_secs(20)).unwrap();
    }
    program.kill();
    shut_down(&disk);
    let confirmed = producer.join().unwrap();

    disk.mount_again(&image);
    let found = pull_all(&start(&data));
    for (place, body) in &confirmed {
        assert_eq!(found.get(place), Some(body), "{place:?}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_separate_broker_keeps_confirmed_sends_through_a_power_cut() {
    keeps_confirmed_sends_through_a_power_cut(|store| {
        Program::start(Keys::default_broker(store).command(MQBROKER))
    });
}

#[cfg(target_os = "linux")]
#[test]
fn plain_minimq_keeps_confirmed_sends_through_a_power_cut() {
    const BROKER_OFFSET: u16 = 10;
    let port = ports::free(20);
    keeps_confirmed_sends_through_a_power_cut(|data| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_minimq"));
        command.args(["--port", &port.to_string(), "--data"]);
        command.arg(data);
        let mut cluster = Program::spawn(command);
        cluster.wait_for_line("Stop it with");
        cluster.address = format!("127.0.0.1:{}", port + BROKER_OFFSET);
        cluster
    });
}

#[test]
fn a_message_cannot_ask_not_to_wait_for_its_copies() {
    let store = tempfile::tempdir().unwrap();
    let master = start_broker(store.path(), &["brokerRole=SYNC_MASTER"]);
    let mut wire = Wire::connect(&master.address).unwrap();
    for properties in ["WAIT\u{1}true", "WAIT\u{1}false"] {
        let answer = wire.call(&send_request("T", "body", properties));
        assert_eq!(answer.code, response::SLAVE_NOT_AVAILABLE, "{properties}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_send_that_the_disk_does_not_confirm_in_time_fails() {
    let (store, disk) = (tempfile::tempdir().unwrap(), SimulatedDisk::new());
    let keys = Keys::default_broker(store.path()).with(["maxHashSlotNum=100", "maxIndexNum=400"]);
    let mut broker = LocalBroker::new(keys.set("syncFlushTimeout", 200));
    broker.environment.disk = Arc::new(disk.clone());
    broker.open().await;
    let mut wire = Wire::connect(&broker.addr().to_string()).unwrap();
    let mut send = || wire.call(&send_request("T", "body", ""));
    until("a confirmed send", || send().code == response::SUCCESS);

    disk.hold_syncs(true);
    let answer = send();
    disk.hold_syncs(false);
    assert_eq!(answer.code, response::SERVICE_NOT_AVAILABLE);
    assert!(answer.remark().contains("syncFlushTimeout"), "{answer:?}");
    broker.stop().await;
}

#[test]
fn a_disk_that_another_program_fills_refuses_sends_and_deletes_nothing() {
    let Some(disk) = Mount::tmpfs() else {
        return minimq_testkit::skip("not root");
    };
    let keys = Keys::default_broker(&disk.path().join("store")).with([
        "cleanResourceInterval=20",
        "mappedFileSizeConsumeQueue=2000",
        "messageIndexEnable=false",
    ]);
    let broker = Program::start(keys.command(MQBROKER));
    let mut wire = Wire::connect(&broker.address).unwrap();
    let mut confirmed = 0;
    let mut is_confirmed = |body: &str| {
        wire.send(0, 0, body.to_owned()).unwrap();
        let is_confirmed = wire.next().unwrap().code == response::SUCCESS;
        confirmed += usize::from(is_confirmed);
        is_confirmed
    };
    // These fill several log files.
    for _ in 0..40 {
        assert!(is_confirmed(&"x".repeat(100_000)));
    }

    let room = rustix::fs::statvfs(disk.path()).unwrap();
    let all_but_a_fiftieth = (room.f_bavail - room.f_blocks / 50) * room.f_frsize;
    let filler = disk.path().join("filler");
    std::fs::write(&filler, vec![1; all_but_a_fiftieth as usize]).unwrap();
    until("a refusal", || !is_confirmed("small"));
    std::fs::remove_file(filler).unwrap();
    until("room on the disk", || is_confirmed("small"));
    assert_eq!(pull_all(&broker).len(), confirmed);
}

/// Runs a program in a network of its own, and returns the reason why it does not start.
fn refusal(program: &str, arguments: &str, folder: &Path) -> Option<String> {
    let has_network = Command::new("unshare").args(["--net", "true"]).status();
    if !has_network.is_ok_and(|status| status.success()) {
        minimq_testkit::skip("not root");
        return None;
    }
    let mut command = Command::new("unshare");
    command.args(["--net", program]).args(arguments.split(' '));
    command.current_dir(folder);
    let mut refused = Program::spawn(command);
    assert!(!refused.wait().success());
    Some(refused.log())
}

#[test]
fn a_store_with_users_is_not_opened_to_the_network_without_them() {
    let folder = tempfile::tempdir().unwrap();
    let first_user = r#"initAuthenticationUser={"username":"operator","password":"a-long-secret"}"#;
    let store = folder.path().join("store");
    start_broker(&store, &["authenticationEnabled=true", first_user]).stop();
    let arguments = "--set storePathRootDir=store --set mappedFileSizeCommitLog=1048576 --set brokerName=b0 \
                     --set brokerIP1=192.0.2.1";
    if let Some(reason) = refusal(MQBROKER, arguments, folder.path()) {
        assert!(
            reason.contains("authenticationEnabled=true, or false"),
            "{reason}"
        );
    }
}

#[test]
fn a_slave_with_an_account_does_not_lend_it_to_the_network() {
    let folder = tempfile::tempdir().unwrap();
    let arguments = "-t --set storePathRootDir=store --set brokerRole=SLAVE --set brokerId=1 --set bindAddress=0.0.0.0 \
                     --set accessKey=the-admin --set secretKey=the-secret";
    if let Some(reason) = refusal(MQBROKER, arguments, folder.path()) {
        assert!(reason.contains("or set aclEnable=false"), "{reason}");
    }
}

#[test]
fn minimq_with_users_does_not_open_unprotected_name_servers_to_the_network() {
    let folder = tempfile::tempdir().unwrap();
    let arguments = "--memory --host 0.0.0.0 --set authenticationEnabled=true";
    if let Some(reason) = refusal(env!("CARGO_BIN_EXE_minimq"), arguments, folder.path()) {
        assert!(
            reason.contains("--host: with access control, the brokers need an account"),
            "{reason}"
        );
    }
}
