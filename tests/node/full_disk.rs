//! Another program fills the disk of a node.

use std::io::Write;

use minimq_client::Message;
use minimq_testkit::{Mount, skip};

use super::*;

const OPTIONS: &str = "--key cluster.key --set fileReservedTime=0";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long scenario; .ci/run runs it"]
async fn a_node_on_a_full_disk_runs_deletes_what_has_expired_starts_and_recovers() {
    if minimq_common::system::is_portable() {
        return skip("the portable calls reserve no room for a log file");
    }
    let Some(disk) = Mount::tmpfs() else {
        return skip("no right to mount a tmpfs");
    };
    let mut machines = Machines::new(3);
    std::os::unix::fs::symlink(disk.path(), machines.path("data-1")).unwrap();
    machines.spawn(0, &[0, 1, 2], OPTIONS);
    machines.spawn(2, &[0, 1, 2], OPTIONS);
    let with_limit = format!("{OPTIONS} --set diskSpaceWarningLevelRatio=90");
    machines.spawn(1, &[0, 1, 2], &with_limit);
    for machine in 0..3 {
        machines.node(machine).wait_for_line(READY);
    }
    machines.ok("topic create T --queues 1");
    machines.ok("user create shop -p secret-of-shop -t Super");
    let client = machines.client("shop", "secret-of-shop").await;
    let producer = client.producer("P").compress_from(usize::MAX);
    let producer = producer.timeout(WAIT.0).build().await.unwrap();
    for _ in 0..3 {
        let message = Message::new("T", vec![1; 3 << 20]);
        producer.send(message).await.unwrap();
    }
    // The cleaner's first round would otherwise come after a minute.
    let broker = machines.broker(1);
    machines.ok(&format!(
        "broker alter {broker} --set cleanResourceInterval=100"
    ));

    let other_file = disk.path().join("backup");
    let mut other_program = std::fs::File::create(&other_file).unwrap();
    let mut fill = move || while other_program.write_all(&[0; 4096]).is_ok() {};
    let first_log_file = disk.path().join(format!("broker-a/commitlog/{:020}", 0));
    WAIT.until("the expired file is deleted", || {
        fill();
        !first_log_file.exists()
    });
    fill();
    // The queue of a new topic needs room.
    machines.ok("topic create New --queues 1");
    machines.ok("topic produce New while-full");

    machines.node(1).kill();
    fill();
    machines.node(1).spawn_again();
    let probe = format!("probe {}", machines.ports[1] + BROKER_METRICS_OFFSET);
    let mut groups = 0;
    WAIT.until("probe and health name the disk", || {
        fill();
        // The broker frees some room at its start, in which the name server may have written all that it had. New
        // groups with long names soon fill the last page of its log. The command can fail during an election.
        groups += 1;
        machines.run(&format!("group create {groups:G>120}"));
        let health = machines.run("cluster health").out;
        finish(&mut machines.minimq(&probe))
            .out
            .contains("the disk is 100 % full")
            && health
                .lines()
                .any(|line| line.contains("disk") && line.contains(&broker))
            && health.contains("cannot write its Raft log")
            && !health.contains("start the other name servers")
    });
    machines.node(1).wait_for_output("the disk is full");

    machines.assert_health(
        "3 of 3 nodes run. Sends work, but may not survive the loss of a node.",
        &[1],
    );

    drop(fill);
    std::fs::remove_file(other_file).unwrap();
    machines.node(1).wait_for_line(READY);
    // The election needs its vote, and the send its copy.
    machines.node(0).kill();
    machines.eventually("topic produce New afterwards");
    machines.assert_has("New", &["while-full", "afterwards"]);
}
