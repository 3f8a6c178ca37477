//! Nodes whose data is lost, replaced, or restored from an older copy.

use minimq_protocol::code::{request, response};
use minimq_protocol::header::ReportMemberRequest;
use minimq_remoting::ClientConfig;

use super::*;

#[test]
fn a_lone_node_that_has_lost_its_file_of_users_says_how_to_get_them_back() {
    let mut machines = Machines::one();
    machines.ok("user create shop -p secret-of-shop");
    machines.node(0).stop();
    let config = machines.path("data-0/broker-a/config");
    std::fs::remove_file(config.join("users.json")).unwrap();
    machines.node(0).spawn_again();
    let remedy = "users.revision and restart: the broker then takes the users of its catalog";
    machines.node(0).wait_for_output(remedy);
    machines.node(0).stop();
    std::fs::remove_file(config.join("users.revision")).unwrap();
    machines.start_again(0);
    assert_says(&machines.ok("user list"), &["admin", "shop"]);
}

#[test]
#[ignore = "long; .ci/run full runs it"]
fn each_machine_is_replaced_in_turn_and_no_empty_disk_revives_the_first_password() {
    let mut machines = Machines::three();
    std::fs::copy(
        machines.path("cluster.admin.yml"),
        machines.path("first.yml"),
    )
    .unwrap();
    machines.ok("user alter admin -p the-second-password");
    std::fs::write(
        machines.path("cluster.admin.yml"),
        "accessKey: admin\nsecretKey: the-second-password\n",
    )
    .unwrap();
    let bodies = ["before-0", "before-1", "before-2"];
    for (machine, body) in bodies.into_iter().enumerate() {
        machines.eventually(&format!("topic produce T {body}"));
        machines.lose(machine);
        // The next loss follows at once, so "ready" must mean that it votes and has all messages.
        machines.start_again(machine);
        assert!(!machines.node(machine).log().contains("own brokerId"));
        for line in [
            format!("getBrokerConfig -b {}", machines.broker(machine)),
            format!(
                "updateKvConfig -s a -k b -v c -n {}",
                machines.address(machine)
            ),
        ] {
            assert_eq!(
                machines
                    .run_bare(&format!(
                        "{line} --credentials first.yml --tls-ca cluster.ca.pem"
                    ))
                    .status,
                exit::REFUSED,
                "{line}"
            );
            machines.ok(&line);
        }
    }
    machines.node(0).kill();
    machines.eventually("topic create AfterAll");
    machines.assert_has("T", &bodies);
}

#[test]
#[ignore = "long; .ci/run full runs it"]
fn two_empty_disks_found_no_second_cluster() {
    let mut machines = Machines::three();
    machines.ok("topic produce T kept");
    machines.node(2).kill();
    for machine in [0, 1] {
        machines.lose(machine);
    }
    for machine in [0, 1] {
        machines.node(machine).spawn_again();
    }
    machines
        .node(0)
        .wait_for_line("not ready: this node has no vote");
    machines.node(2).spawn_again();
    machines
        .node(0)
        .wait_for_line("remove the Raft log of each");
    assert!(!machines.is_ready(0) && !machines.is_ready(1));
    let health = machines.run("cluster health").out;
    assert!(!health.contains("to empty a node"), "{health}");
    let gateway = machines.ports[2] + PROXY_OFFSET;
    let through_gateway = WAIT.until("a finding for the empty nodes", || {
        let health = machines.run(&format!("cluster health -n 127.0.0.1:{gateway}"));
        Some(health.out).filter(|out| out.contains("address not reached"))
    });
    assert_says(&through_gateway, &["its broker has not registered"]);
    machines.lose(1);
    WAIT.until("health names the way out", || {
        machines
            .run("cluster health")
            .out
            .contains("If two disks are lost")
    });
    let election = machines.run(&format!(
        "broker elect {} --force --yes",
        machines.broker(2)
    ));
    assert_says(
        &election.err,
        &["no election is possible", "cluster health"],
    );

    // The remedy of docs/reference/nodes.md.
    machines.lose(0);
    machines.node(2).kill();
    std::fs::remove_dir_all(machines.path("data-2/namesrv")).unwrap();
    std::fs::remove_file(machines.path("data-2/node.properties")).unwrap();
    machines.start_all(&[2, 0, 1], "--key cluster.key");
    machines.assert_has("T", &["kept"]);
    machines.ok("cluster status");
}

#[test]
#[ignore = "long; .ci/run runs it"]
fn a_master_that_returns_from_a_snapshot_of_its_disk_costs_no_message() {
    let mut machines = Machines::three();
    machines.ok("topic produce T before");
    machines.node(1).kill();
    let mut copy = Command::new("cp");
    copy.args(["-a", "data-1", "snapshot"])
        .current_dir(machines.folder.path());
    assert!(copy.status().unwrap().success());
    machines.start_again(1);
    machines.eventually(&format!("broker elect {}", machines.broker(1)));
    machines
        .node(1)
        .wait_for_output("this broker is master now");
    machines.eventually("topic produce T after");
    for machine in 0..3 {
        machines.node(machine).signal(rustix::process::Signal::STOP);
    }
    machines.lose(1);
    machines.node(0).kill();
    machines.node(2).kill();
    std::fs::rename(machines.path("snapshot"), machines.path("data-1")).unwrap();
    machines.start_all(&[0, 1, 2], "--key cluster.key");
    machines.eventually("topic produce T restored");
    machines.assert_has("T", &["before", "after", "restored"]);
}

#[test]
#[ignore = "long; .ci/run runs it"]
fn a_node_that_was_once_started_alone_stops_and_leaves_the_master_in_place() {
    let mut machines = Machines::three();
    machines.lose(0);
    machines.eventually("topic produce T before");
    // Each start raises its epoch, until that is above the epoch of the others.
    for _ in 0..2 {
        machines.start_all(&[0], "--key cluster.key");
        machines.node(0).stop();
    }
    let demotions = |machines: &mut Machines| {
        [1, 2].map(|machine| {
            let log = machines.node(machine).log();
            log.matches("no longer master").count()
        })
    };
    let before = demotions(&mut machines);
    let refusal = machines.refusal(0, &[0, 1, 2], "--key cluster.key");
    assert_says(&refusal, &["of another group", "whole data folder"]);
    machines.eventually("topic produce T after");
    machines.assert_has("T", &["before", "after"]);
    assert_eq!(demotions(&mut machines), before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a long scenario; .ci/run runs it"]
async fn a_new_store_at_the_same_address_is_a_mistake_only_if_the_old_one_reports_again() {
    let mut machines = Machines::new(2);
    machines.start_all(&[0], "--insecure");
    let client = minimq_remoting::Client::new(ClientConfig::default()).unwrap();
    let (own, other) = (machines.broker(1), machines.address(1));
    // The rows are successive heartbeats with one broker id. A new store at the old address may be a replaced disk,
    // so it is refused only once the old store has reported again.
    for (store_id, broker_addr, code) in [
        ("old", &own, response::SUCCESS),
        ("elsewhere", &other, response::SYSTEM_ERROR),
        ("new", &own, response::SUCCESS),
        ("new", &own, response::SUCCESS),
        ("old", &own, response::SUCCESS),
        ("new", &own, response::SYSTEM_ERROR),
    ] {
        let report = ReportMemberRequest {
            broker_name: "broker-b",
            store_id,
            broker_addr,
            ha_server_addr: broker_addr,
            ..ReportMemberRequest::default()
        };
        let report = minimq_protocol::Command::request_with(request::REPORT_MEMBER, &report);
        let answer = client
            .call(&machines.address(0), report, WAIT.0)
            .await
            .unwrap();
        assert_eq!(answer.code, code, "{store_id}: {answer:?}");
    }
}
