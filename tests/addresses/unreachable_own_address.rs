//! A server that cannot reach the address that it advertises.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use minimq_testkit::{ON_A_FULL_DISK, Program, ports};

use super::{OUTSIDE, closed, ok};
use crate::mqadmin::support::WAIT;

#[test]
fn catalog_cluster_file_slaves_and_console_need_no_advertised_address() {
    let (folder, base) = (tempfile::tempdir().unwrap(), ports::free(26));
    // Above the base port are the console (1), the gateway (4), the brokers (10, 20) and their replication (11, 21).
    let _outside = [10, 11, 20, 21].map(|step| closed(base + step));
    std::fs::write(
        folder.path().join("cluster.yml"),
        "topics:\n  Orders: {queues: 4}\n",
    )
    .unwrap();
    let line = format!(
        "--port {base} --data data --replicas 2 --catalog --apply cluster.yml --set brokerIP1={OUTSIDE} --set \
         mappedFileSizeCommitLog=8388608"
    );
    let mut command = Command::new(env!("CARGO_BIN_EXE_minimq"));
    command.args(line.split(' ')).current_dir(folder.path());
    command.envs(ON_A_FULL_DISK);
    let mut server = Program::spawn(command);
    server.wait_for_line("is ready");

    // The send is confirmed only when the slave has the message.
    assert!(
        ok(
            &format!("127.0.0.1:{}", base + 4),
            "sendMessage -t Orders -p x"
        )
        .contains("SEND_OK")
    );
    WAIT.until("a console that reaches every server", || {
        let (mut console, mut page) = (
            TcpStream::connect(("127.0.0.1", base + 1)).unwrap(),
            String::new(),
        );
        write!(
            console,
            "GET / HTTP/1.1\r\nHost: 127.0.0.1:{}\r\nConnection: close\r\n\r\n",
            base + 1
        )
        .unwrap();
        console.read_to_string(&mut page).unwrap();
        page.contains("broker-a") && !page.contains("cannot connect")
    });
}
