//! From a laptop's folder (plain `minimq`) to one node, to three, and to a second set.

use super::*;

const LIMIT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/filtersrv/examples/limit.wat");

fn start_laptop(machines: &Machines) -> Program {
    let mut laptop = Program::spawn(machines.minimq(&format!(
        "--data data-0 --port {} {SMALL}",
        machines.ports[0]
    )));
    laptop.wait_for_line(READY);
    laptop
}

#[track_caller]
fn on_laptop(machines: &Machines, line: &str) -> String {
    let run = machines.run_bare(&format!("{line} -n {}", machines.address(0)));
    assert_eq!(run.status, 0, "{line}: {run:?}");
    run.out
}

#[test]
fn a_laptop_s_folder_grows_to_three_nodes_with_its_messages_offsets_timers_and_filters() {
    let mut machines = Machines::new(3);
    // Empty nodes must have the laptop's size by default.
    machines.log_size = "";
    let mut laptop = start_laptop(&machines);
    for line in [
        "topic create T --queues 1",
        "topic create Later --queues 1",
        &format!("filter deploy cheap {LIMIT}"),
        "filter attach cheap -g G -t T --param limit=100",
        "topic produce T pen --property price=1",
        "topic consume T -g G --max 1 --idle 0",
        "topic produce T piano --property price=4000",
        "topic produce T book --property price=20",
        "topic produce Later reminder --after 1h --key tomorrow",
    ] {
        on_laptop(&machines, line);
    }
    laptop.stop();
    let log_file = |machine| machines.path(&format!("data-{machine}/broker-a/commitlog/{:020}", 0));
    let [of_laptop, of_copy] = [0, 1].map(log_file);
    let file_size = std::fs::metadata(of_laptop).unwrap().len();

    assert_says(
        &machines.refusal(0, &[1, 0, 2], "--key cluster.key"),
        &["has messages", "the first one in --peers"],
    );
    machines.start_all(&[0, 1, 2], "--key cluster.key");
    assert_eq!(std::fs::metadata(of_copy).unwrap().len(), file_size);
    machines.lose(0);
    assert_eq!(
        machines.eventually("topic consume T -g G --each body --max 1 --idle 0"),
        "book\n"
    );
    machines.assert_has("T", &["pen", "piano", "book"]);
    assert_says(&machines.eventually("timer list Later"), &["tomorrow"]);
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn one_node_serves_while_it_grows_and_then_keeps_two_copies_for_good() {
    let mut machines = Machines::new(3);
    machines.start_all(&[0], "--key cluster.key");
    machines.ok("topic create T --queues 1");
    assert_says(&machines.ok("sendMessage -t T -p alone"), &["SEND_OK"]);
    assert_says(
        &machines.ok("cluster health --json"),
        &["The node runs. Sends work, but are stored on one disk only."],
    );
    for line in ["cluster health", "configCheck"] {
        let report = machines.ok(line);
        assert!(!report.contains("slave"), "{report}");
    }
    machines.node(0).stop();

    machines
        .spawn(0, &[0, 1, 2], "--key cluster.key")
        .wait_for_line(READY);
    assert_says(&machines.ok("sendMessage -t T -p growing"), &["SEND_OK"]);
    assert_says(
        &machines.run("cluster health").out,
        &["it takes messages, but they are on one disk only"],
    );
    machines.spawn(1, &[0, 1, 2], "--key cluster.key");
    machines.spawn(2, &[0, 1, 2], "--key cluster.key");
    for machine in 1..3 {
        machines.node(machine).wait_for_line(READY);
    }
    WAIT.until("two copies are required", || {
        machines.broker_key(0, "minInSyncReplicas") == "2"
    });
    assert_eq!(machines.broker_key(0, "brokerHeartbeatInterval"), "250");
    machines.assert_has("T", &["alone", "growing"]);
    for machine in 0..3 {
        machines.node(machine).kill();
    }

    assert_says(
        &machines.refusal(0, &[0], "--key cluster.key"),
        &["keeps 2 copies", "list all machines"],
    );
    assert_says(
        &machines.refusal(1, &[0, 2, 1], "--key cluster.key"),
        &["machine number 2", "keep the order"],
    );
    assert_says(
        &finish(&mut machines.minimq("--data data-0 --port 0")).err,
        &["belongs to a node"],
    );
    machines.node(0).spawn_again();
    WAIT.until("the broker answers", || {
        machines
            .run(&format!("getBrokerConfig -b {}", machines.broker(0)))
            .status
            == 0
    });
    assert_eq!(machines.broker_key(0, "minInSyncReplicas"), "2");
}

#[test]
fn a_folder_that_other_nodes_could_not_share_is_refused() {
    let machines = Machines::new(3);
    let mut laptop = start_laptop(&machines);
    laptop.stop();
    std::fs::create_dir_all(machines.path("data-0/archive/broker-a")).unwrap();
    std::fs::write(machines.path("data-0/archive/broker-a/segment"), "messages").unwrap();
    assert_says(
        &machines.refusal(0, &[0, 1, 2], "--insecure"),
        &["has archived messages", "archiveLocation"],
    );

    std::fs::create_dir_all(machines.path("data-0/broker-b/commitlog")).unwrap();
    assert_says(
        &machines.refusal(0, &[0], "--insecure"),
        &["files of other servers"],
    );
}

#[test]
fn an_insecure_node_takes_a_key_later() {
    let mut machines = Machines::new(1);
    machines.start_all(&[0], "--insecure");
    for line in [
        "topic create T --queues 1",
        "topic produce T open",
        "cluster status",
    ] {
        on_laptop(&machines, line);
    }
    machines.node(0).stop();
    machines.start_all(&[0], "--key cluster.key");
    machines.assert_has("T", &["open"]);
    assert_eq!(
        machines
            .run_bare("topic produce T unsigned --tls-ca cluster.ca.pem")
            .status,
        exit::REFUSED
    );
}

#[test]
#[ignore = "long; .ci/run runs it"]
fn three_more_machines_join_as_a_second_set_and_take_the_users_of_the_first() {
    let mut machines = Machines::new(6);
    machines.start_all(&[0, 1, 2], "--key cluster.key");
    machines.ok("user create shop -p secret-of-shop -t Super");
    let join = format!("--key cluster.key --join {}", machines.list(&[0, 1, 2]));
    machines.start_all(&[3, 4, 5], &join);

    let second = format!("broker-127-0-0-1-{}", machines.ports[3]);
    assert_says(&machines.ok("cluster status"), &["broker-a", &second]);
    machines.ok("topic create T --queues 1");
    machines.lose(3);
    machines.start_again(3);
    let send = format!(
        "sendMessage -t T -b {second} -i 0 -p second --access-key shop --secret-key secret-of-shop --tls-ca cluster.ca.pem"
    );
    WAIT.until("the second set takes it", || {
        machines.run_bare(&send).status == 0
    });
    machines.assert_has("T", &["second"]);

    machines.node(4).stop();
    machines.assert_health(
        &format!(
            "5 of 6 nodes run. Sends work, but those to {second} would not survive another loss."
        ),
        &[4],
    );
    assert_says(
        &machines.refusal(4, &[3, 4, 5], "--key cluster.key"),
        &[&format!("belongs to the broker set {second}")],
    );
    for machine in [3, 5] {
        machines.node(machine).kill();
    }
    WAIT.until("the advice for a set without nodes", || {
        let health = machines.run("cluster health").out;
        health.contains("restore its backup") && !health.contains("on a new one")
    });
}

#[test]
fn a_lone_node_waits_for_no_lease_when_it_restarts() {
    let mut machines = Machines::new(1);
    let mut command = machines.command(0, &[0], "--key cluster.key");
    // A start that waited for this lease of an hour would make the test time out.
    command.env("MINIMQ_TEST_LEASE_MS", "3600000");
    machines.running.insert(0, Program::spawn(command));
    machines.node(0).wait_for_line(READY);
    for end in [Program::stop, Program::kill] {
        end(machines.node(0));
        machines.start_again(0);
    }
}

#[test]
fn a_laptop_s_advice_about_users_names_the_node() {
    let machines = Machines::new(1);
    let _laptop = start_laptop(&machines);
    for line in [
        "user create alice -p secret-of-alice",
        "user list",
        "user grant alice Pub Topic:T",
        "quota set user alice send.rate=10",
    ] {
        assert_says(&machines.run_bare(line).err, &["`minimq node --key`"]);
    }
}
