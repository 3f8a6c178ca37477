//! Our client and tool at the gateways of nodes, and nodes whose clients make mistakes with addresses or TLS.

use minimq_client::Message;

use super::*;
use crate::addresses::gateway::use_everything;

fn gateway(machines: &Machines, machine: usize) -> String {
    format!("localhost:{}", machines.ports[machine] + PROXY_OFFSET)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_gateway_shows_and_serves_all_three_nodes_also_after_a_failover() {
    let mut machines = Machines::new(3);
    machines.start_all(
        &[0, 1, 2],
        "--key cluster.key --allow-filter-uploads --set transactionTimeOut=100 --set transactionCheckInterval=200",
    );
    let master = machines.master();
    let address = gateway(&machines, (master + 1) % 3);
    let through = |line: &str| format!("{line} -n {address}");
    for line in [
        "topic create Steps --queues 1",
        "topic create Payments --queues 1",
        "topic create Questions --queues 1",
        "topic create Salaries --queues 1",
        "user create shop --password secret123",
        "user grant shop Pub,Sub Topic:Steps Topic:Payments Topic:Questions Topic:DefaultCluster_REPLY_TOPIC Group:*",
        "cluster status",
    ] {
        machines.ok(&through(line));
    }
    let status = machines.ok(&through("cluster describe"));
    for machine in 0..3 {
        assert_says(
            &status,
            &[&machines.address(machine), &machines.broker(machine)],
        );
    }
    machines.eventually(&through("cluster health --check"));

    let client = machines.client("shop", "secret123").await;
    client.set_name_servers(&format!("{};{address}", gateway(&machines, master)));
    use_everything(&client).await;
    let producer = client.producer("late").build().await.unwrap();
    let denied = producer
        .send(Message::new("Salaries", "x"))
        .await
        .unwrap_err();
    assert_says(&denied.to_string(), &["no permission"]);
    let receipt = producer
        .send(Message::new("Steps", "before"))
        .await
        .unwrap();

    machines.node(master).kill();
    WAIT.until_async("a send", async || {
        producer.send(Message::new("Steps", "after")).await.is_ok()
    })
    .await;
    // The id names the lost master.
    machines.eventually(&through(&format!("queryMsgById -i {}", receipt.offset_id)));
    let health = machines.run(&through("cluster health --check --stuck 1"));
    assert_eq!(health.status, exit::INCOMPLETE, "{health:?}");
    assert_says(
        &health.out,
        &[&machines.address(master), &machines.broker(master)],
    );
    client.shutdown().await;
}

#[test]
fn a_node_needs_no_advertised_address_and_logs_clients_without_tls_once_for_each_port() {
    let mut machines = Machines::new(1);
    machines.start_all(&[0], "--key cluster.key --set brokerIP1=127.0.0.2");
    assert!(machines.is_ready(0));
    machines.ok(&format!("topic create T -n {}", gateway(&machines, 0)));
    for address in [machines.address(0), gateway(&machines, 0)] {
        for _ in 0..2 {
            assert_says(
                &machines.run_bare(&format!("topic list -n {address}")).err,
                &["--tls"],
            );
        }
    }
    machines.node(0).stop();
    let log = machines.node(0).log();
    assert_eq!(
        log.matches("a client without TLS was turned away").count(),
        2,
        "{log}"
    );
    assert_says(&log, &["tls.server.mode=permissive"]);
}

#[test]
fn a_node_shows_listings_and_settings_only_to_users_and_each_only_its_own_topics() {
    let machines = Machines::one();
    for topic in ["Orders", "Layoffs"] {
        machines.ok(&format!("topic create {topic}"));
    }
    machines.ok("user create shop -p secret-of-shop");
    machines.ok("user grant shop Pub Topic:Orders");
    for address in [machines.address(0), gateway(&machines, 0)] {
        let run =
            |line: &str| machines.run_bare(&format!("{line} -n {address} --tls-ca cluster.ca.pem"));
        let as_shop = |line: &str| {
            run(&format!(
                "{line} --access-key shop --secret-key secret-of-shop"
            ))
        };
        for line in [
            "topicList",
            "getNamesrvConfig",
            "kvList -s ORDER_TOPIC_CONFIG",
            "getSyncStateSet -b broker-a",
        ] {
            assert_eq!(run(line).status, exit::REFUSED, "{line} at {address}");
            assert_eq!(as_shop(line).status, 0, "{line} at {address}");
        }
        assert_eq!(run("topicRoute -t Orders").status, 0);
        let topics = as_shop("topicList").out;
        assert!(
            topics.contains("Orders") && !topics.contains("Layoffs"),
            "{topics}"
        );
    }
}
