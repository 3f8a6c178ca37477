//! What three new nodes give, without any setting.

use minimq_client::{ClientTls, Filter, Message, Outcome};
use minimq_protocol::name::AUTO_CREATE_TOPIC;
use minimq_testkit::Signal;

use super::*;
use crate::mqadmin::support::exit;

/// Added to the first port of a node.
const NAME_SERVER_METRICS_OFFSET: u16 = 5;

#[test]
fn three_nodes_have_users_tls_and_a_catalog_and_say_how_to_use_them() {
    let mut machines = Machines::new(3);
    let others = format!("waits for {}, {}", machines.address(1), machines.address(2));
    machines
        .spawn(0, &[0, 1, 2], "--key cluster.key")
        .wait_for_line(&others);
    let silent = format!("waiting for {}, which does not answer", machines.address(2));
    machines.node(0).wait_for_line(&silent);
    assert!(!machines.is_ready(0));
    machines.spawn(1, &[0, 1, 2], "--key cluster.key");
    machines.spawn(2, &[0, 1, 2], "--key cluster.key");
    for machine in 0..3 {
        machines.node(machine).wait_for_line("user grant");
        assert!(machines.is_ready(machine));
    }

    let output = machines.node(0).output();
    assert_says(&output, &["console       https://127.0.0.1:", "ssh -L"]);
    let password = std::fs::read_to_string(machines.path("cluster.admin.yml")).unwrap();
    let password = password.split('"').nth(1).unwrap();
    assert!(!output.contains(password) && !machines.node(0).log().contains(password));
    let advised = Vec::from_iter(
        output
            .lines()
            .filter_map(|line| line.strip_prefix("  mqadmin ")),
    );
    assert_eq!(advised.len(), 4, "{output}");
    for line in advised.into_iter().chain([
        "topic create Orders",
        "cluster status",
        "cluster health --check",
    ]) {
        let mut command = tool();
        command
            .args(line.replace('\'', "").split(' '))
            .current_dir(machines.folder.path())
            .env("XDG_CONFIG_HOME", machines.path("config"));
        let run = finish(&mut command);
        assert_eq!(run.status, 0, "{line}: {run:?}");
    }

    let as_shop = "--access-key shop --secret-key PASSWORD";
    assert_eq!(
        machines
            .run_bare(&format!(
                "topic produce Orders book {as_shop} --tls-ca cluster.ca.pem"
            ))
            .status,
        0
    );
    let in_other_group = machines.run_bare(&format!(
        "topic consume Orders -g other {as_shop} --tls-ca cluster.ca.pem"
    ));
    assert_eq!(in_other_group.status, exit::REFUSED, "{in_other_group:?}");
    machines.ok("topic create Salaries");
    assert_says(
        &machines
            .run_bare(&format!(
                "topic produce Salaries none {as_shop} --tls-ca cluster.ca.pem"
            ))
            .err,
        &["no permission"],
    );
    assert_eq!(
        machines
            .run_bare("topic produce Orders unsigned --tls-ca cluster.ca.pem")
            .status,
        exit::REFUSED
    );
    assert_eq!(
        machines
            .run_bare("updateKvConfig -s a -k b -v c --tls-ca cluster.ca.pem")
            .status,
        exit::REFUSED
    );
    assert_says(
        &machines
            .run_bare(&format!("topic produce Orders plain {as_shop}"))
            .err,
        &["--tls-ca"],
    );
    machines.key("other.key");
    assert_says(
        &machines.run_bare("topic list --tls-ca other.ca.pem").err,
        &["certificate"],
    );
    machines.assert_has("Orders", &["book"]);

    for (key, value) in [
        ("flushDiskType", "SYNC_FLUSH"),
        ("minInSyncReplicas", "2"),
        ("cleanFileForciblyEnable", "false"),
        ("brokerHeartbeatInterval", "250"),
        ("archiveLocation", ""),
    ] {
        assert_eq!(machines.broker_key(1, key), value, "{key}");
    }
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn a_send_needs_two_nodes_and_all_three_may_be_killed_at_once() {
    let mut machines = Machines::three();
    machines.ok("topic produce T first");
    for machine in 0..3 {
        machines.node(machine).signal(Signal::KILL);
    }
    for machine in 0..3 {
        machines.node(machine).wait();
        machines.node(machine).spawn_again();
    }
    for machine in 0..3 {
        machines.node(machine).wait_for_line(READY);
    }
    machines.assert_has("T", &["first"]);

    let master = machines.master();
    for slave in (0..3).filter(|machine| *machine != master) {
        machines.node(slave).kill();
    }
    assert_ne!(machines.run("topic produce T alone").status, 0);
    WAIT.until("the last node says that it is not ready", || {
        !machines.is_ready(master)
    });
    let remedy = format!("{} answers, but gives no routes", machines.address(master));
    WAIT.until("a send says that one node is left", || {
        machines.run("topic produce T alone").err.contains(&remedy)
    });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long; .ci/run full runs it"]
async fn no_send_fails_while_all_nodes_are_restarted_by_sigterm() {
    minimq_testkit::turn::take_alone();
    let mut machines = Machines::three();
    machines.ok("user create shop -p secret-of-shop -t Super");
    let producer = machines
        .client("shop", "secret-of-shop")
        .await
        .producer("P")
        .timeout(WAIT.0)
        .build()
        .await
        .unwrap();
    let restarts = tokio::task::spawn_blocking(move || {
        for machine in 0..3 {
            machines.node(machine).stop();
            machines.start_again(machine);
        }
        machines
    });
    let mut sent = Vec::new();
    while !restarts.is_finished() {
        sent.push(sent.len().to_string());
        producer
            .send(Message::new("T", sent[sent.len() - 1].clone()))
            .await
            .unwrap();
    }
    restarts
        .await
        .unwrap()
        .assert_has("T", &Vec::from_iter(sent.iter().map(String::as_str)));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_deletes_a_topic_and_the_audit_log_names_who_has_asked() {
    let mut machines = Machines::three();
    machines.ok("user create shop -p secret-of-shop -t Super");
    let client = machines.client("shop", "secret-of-shop").await;
    machines.ok("topic create Doomed");
    // The tools of RocketMQ 5 ask every member. Machine 0 is the master of a new set, so the slaves are asked first.
    for machine in [2, 1, 0] {
        let (admin, broker) = (client.admin(), machines.broker(machine));
        admin
            .delete_topic_at_broker(&broker, "Doomed")
            .await
            .unwrap();
        WAIT.until("the topic is gone", || {
            !machines.ok("topic list").contains("Doomed")
        });
    }
    let is_deletion =
        |line: &&str| line.contains("DELETE_TOPIC_IN_BROKER") && line.contains("shop");
    WAIT.until("the audit lines", || {
        machines.node(0).log().lines().filter(is_deletion).count() == 3
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_upload_filters_only_with_the_option() {
    let mut machines = Machines::new(1);
    let module = include_str!("../../src/demo/price.wat");
    let start = async |machines: &Machines| {
        let client = machines.client("shop", "secret-of-shop").await;
        let consumer = client
            .push_consumer("G")
            .subscribe("T", Filter::wasm(module));
        let consumer = consumer.run(|_| async { Outcome::Done }).await?;
        consumer.ready().await
    };
    machines.start_all(&[0], "--key cluster.key");
    machines.ok("topic create T");
    machines.ok("user create shop -p secret-of-shop -t Super");
    let refusal = start(&machines).await.unwrap_err().to_string();
    assert_says(&refusal, &["--allow-filter-uploads"]);
    machines.node(0).stop();
    machines.start_all(&[0], "--key cluster.key --allow-filter-uploads");
    start(&machines).await.unwrap();
}

#[test]
fn set_and_apply_work_and_a_key_that_is_changed_later_survives_a_restart() {
    let mut machines = Machines::new(1);
    std::fs::write(machines.path("cluster.yml"), "topics:\n  Applied: {}\n").unwrap();
    // A new file system has this folder, so the node must accept it in an otherwise empty data folder.
    std::fs::create_dir_all(machines.path("data-0/lost+found")).unwrap();
    let options = "--key cluster.key --apply cluster.yml --set flushDiskType=ASYNC_FLUSH \
                   --set tls.server.mode=permissive --filter-servers 0";
    machines.start_all(&[0], options);
    assert_says(&machines.ok("topic list"), &["Applied"]);
    assert_eq!(machines.broker_key(0, "flushDiskType"), "ASYNC_FLUSH");
    assert_says(
        &machines
            .run_bare("sendMessage -t Applied -p plain --credentials cluster.admin.yml")
            .out,
        &["SEND_OK"],
    );

    machines.ok(&format!(
        "updateBrokerConfig -b {} -k fileReservedTime -v 100",
        machines.broker(0)
    ));
    machines.node(0).stop();
    machines.start_again(0);
    assert_eq!(machines.broker_key(0, "fileReservedTime"), "100");
}

#[test]
fn three_nodes_apply_one_file_and_keep_running_while_it_is_wrong() {
    let mut machines = Machines::new(3);
    std::fs::write(
        machines.path("cluster.yml"),
        "topics:\n  Applied: { kweues: 1 }\n",
    )
    .unwrap();
    for machine in 0..3 {
        machines.spawn(machine, &[0, 1, 2], "--key cluster.key --apply cluster.yml");
    }
    machines.node(0).wait_for_line("not ready: --apply fails");
    machines.node(0).wait_for_output("kweues");
    assert!(!machines.is_ready(0));
    machines.ok("topic create Served");
    std::fs::write(
        machines.path("cluster.new"),
        "topics:\n  Applied: {}\ngroups:\n  billing: {}\n",
    )
    .unwrap();
    // The rename keeps the nodes from reading a half-written file.
    std::fs::rename(machines.path("cluster.new"), machines.path("cluster.yml")).unwrap();
    for machine in 0..3 {
        machines.node(machine).wait_for_line(READY);
    }
    assert_says(&machines.ok("topic list"), &["Applied", "Served"]);
}

#[test]
fn only_the_proxy_shows_the_certificate_of_the_operator() {
    let mut machines = Machines::new(1);
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::write(machines.path("own.pem"), own.cert.pem()).unwrap();
    std::fs::write(machines.path("own.key"), own.signing_key.serialize_pem()).unwrap();
    machines.start_all(
        &[0],
        "--key cluster.key --proxy-cert own.pem --proxy-key own.key",
    );
    machines.ok("topic create T");

    let trusting = ClientTls::from_keys(|key| match key {
        "tls.client.trustCertPath" => Some(machines.path("own.pem").display().to_string()),
        _ => None,
    })
    .to_rustls()
    .unwrap();
    let handshake = |port: u16| {
        let mut connection =
            rustls::ClientConnection::new(trusting.clone(), "localhost".try_into().unwrap())
                .unwrap();
        connection.complete_io(&mut std::net::TcpStream::connect(("127.0.0.1", port)).unwrap())
    };
    handshake(machines.ports[0] + PROXY_OFFSET).unwrap();
    handshake(machines.ports[0] + BROKER_OFFSET).unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_ready_only_when_its_name_server_has_the_route_for_new_topics() {
    let mut machines = Machines::new(1);
    // A wrong file holds the node at its last step.
    std::fs::write(machines.path("cluster.yml"), "wrong: {}\n").unwrap();
    let options =
        "--insecure --apply cluster.yml --filter-servers 0 --set registerNameServerPeriod=10000";
    machines
        .spawn(0, &[0], options)
        .wait_for_line("not ready: --apply fails");
    let address = machines.address(0);
    let client = Client::builder().name_servers(address.clone()).build();
    let admin = client.await.unwrap().admin();
    // Deleting the route imitates a late registration of the broker. The broker's next registration brings it back.
    admin
        .delete_topic_at_name_server(&address, AUTO_CREATE_TOPIC, None)
        .await
        .unwrap();
    std::fs::write(machines.path("cluster.yml"), "groups:\n  billing: {}\n").unwrap();
    machines.node(0).wait_for_line(READY);
    let run = machines.run_bare("topic produce New hello");
    assert_eq!(run.status, 0, "{run:?}");
}

#[test]
fn nodes_get_ready_while_their_master_creates_no_topics() {
    let mut machines = Machines::new(3);
    machines.start_all(&[0, 1, 2], "--insecure --set autoCreateTopicEnable=false");
    machines.node(2).stop();
    machines
        .spawn(2, &[0, 1, 2], "--insecure")
        .wait_for_line(READY);
}

#[test]
fn a_probe_that_finds_only_the_name_server_does_not_take_the_node_for_ready() {
    let mut machines = Machines::new(3);
    machines
        .spawn(0, &[0, 1, 2], "--insecure")
        .wait_for_line("which does not answer");
    let probe = finish(&mut machines.minimq(&format!(
        "probe {}",
        machines.ports[0] + NAME_SERVER_METRICS_OFFSET
    )));
    assert_eq!(probe.status, 1, "{probe:?}");
    assert_says(&probe.out, &["this node has no vote"]);
}
