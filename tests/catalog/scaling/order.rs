//! The order configuration in a topic's entry.

use minimq_protocol::body::TopicRouteData;
use minimq_protocol::code::request;
use minimq_protocol::header::WITH_ABSENT_SETS;
use serde_json::json;

use super::{WAIT, request_with};
use crate::mqadmin::support::exit;
use crate::processes::Setup;

/// Not sorted, so that it cannot be rebuilt from the queues.
const ORDER: &str = "broker-b:2;broker-a:2";

#[test]
fn an_order_configuration_moves_into_the_catalog_and_outlasts_the_name_servers() {
    let mut cluster = Setup::sets("ab")
        .three_name_servers()
        .start_without_catalog();
    cluster.ok("topic create Orders --queues 2");
    cluster.ok(&format!(
        "updateOrderConf -t Orders -m put -v {ORDER} -n {}",
        cluster.addr("n1")
    ));
    cluster.ok("cluster init");
    WAIT.until("another name server has it", || {
        cluster.order_config_at("n2", "Orders") == ORDER
    });
    cluster.fails_with(
        "updateOrderConf -t Orders -m put -v broker-a:2;broker-b:2",
        exit::INCOMPLETE,
        "move keys",
    );
    cluster.settle();

    cluster.kill("n2");
    cluster.wipe("n2");
    // With a different list of peers it cannot rejoin, and so stays without the catalog.
    let peers = ["n0", "n1", "n2"]
        .map(|name| format!("{name}-{}", cluster.addr(name)))
        .join(";");
    cluster.set_keys(
        "n2",
        [format!(
            "controllerDLegerPeers={peers};n3-{}",
            minimq_testkit::ports::unused_address()
        )],
    );
    cluster.start("n2");
    let route = format!("topicRoute -t Orders -n {}", cluster.addr("n2"));
    cluster.wait_for_registration("a");
    WAIT.until("a name server without the catalog gives no route", || {
        cluster.run(&route).status != 0
    });

    let refused = cluster.run("topic resize Orders --queues 3 --route-wait 0s --wait 1s");
    assert!(
        refused.status != 0 && !refused.err.contains("paused"),
        "{refused:?}"
    );
    cluster.stores("a", "Orders", 0, &[]);

    cluster.set_keys("n2", [format!("controllerDLegerPeers={peers}")]);
    let name_servers = ["n0", "n1", "n2"];
    for name in name_servers {
        cluster.kill(name);
        cluster.wipe(name);
    }
    for name in name_servers {
        cluster.start(name);
    }
    for broker in ["a", "b"] {
        cluster.wait_for_registration(broker);
    }
    cluster.ok("cluster init");
    WAIT.until("the rebuilt catalog has it", || {
        cluster.order_config_at("n0", "Orders") == ORDER
    });
    cluster.ok("topic alter Orders --set order=false");
    assert_eq!(cluster.order_config_at("n1", "Orders"), "");
}

#[test]
fn a_proxy_learns_the_queues_of_a_set_that_is_down() {
    let mut cluster = Setup::sets("ab").start();
    cluster.ok("topic create Orders --queues 2 --set order=true");
    cluster.ok("topic create Logs --queues 2");
    cluster.stop("b");
    let sets = |topic| {
        let request = request_with(
            request::GET_ROUTEINFO_BY_TOPIC,
            &[("topic", topic), (WITH_ABSENT_SETS, "true")],
        );
        TopicRouteData::from_json(&cluster.call("n0", request).body)
            .unwrap()
            .queue_datas
            .len()
    };
    assert_eq!([sets("Orders"), sets("Logs")], [2, 2]);
}

#[test]
fn an_order_configuration_names_only_queues_that_exist() {
    let cluster = Setup::sets("ab").start_without_catalog();
    cluster.ok("topic create Orders --queues 2");
    let put = |value| format!("updateOrderConf -t Orders -m put -v {value}");
    let mistakes = [
        ("broker-a:2;broker-z:2", "no queues at broker-z"),
        ("broker-a:3", "only 2 queues at broker-a"),
    ];
    // Without a catalog these are only warnings, because the set might just be down.
    for (value, words) in mistakes {
        cluster.fails_with(&put(value), 0, words);
    }
    cluster.ok(&put(ORDER));
    cluster.ok("cluster init");
    for (value, words) in mistakes {
        cluster.fails_with(&put(value), exit::REFUSED, words);
    }
    assert_eq!(cluster.order_config_at("n0", "Orders"), ORDER);
}

#[test]
fn an_order_configuration_that_is_stored_otherwise_is_no_success() {
    let cluster = Setup::sets("ab").start();
    cluster.ok("topic create Orders --queues 2 --set order=true");
    let run = cluster.run(&format!("updateOrderConf -t Orders -m put -v {ORDER}"));
    assert!(
        run.status == exit::INCOMPLETE && !run.out.contains("success"),
        "{run:?}"
    );
}

#[test]
fn the_removal_of_an_order_configuration_is_warned_of() {
    let cluster = Setup::sets("a").start();
    cluster.write("c.yaml", "topics: {Orders: {order: false}}");
    cluster.ok("topic create Orders --queues 2");
    for line in ["topic alter Orders --set order=false", "apply -f c.yaml"] {
        cluster.ok("topic alter Orders --set order=true");
        cluster.fails_with(line, 0, "removes its order configuration");
        assert!(!cluster.run(line).err.contains("order configuration"));
    }
}

#[test]
fn a_dry_run_says_that_the_command_would_pause_an_ordered_topic() {
    let cluster = Setup::sets("ab").start();
    cluster.ok("topic create Orders --queues 2 --set order=true -b broker-a");
    cluster.stores("a", "Orders", 0, &[]);
    let line = "topic create Orders --dry-run";
    let plan = cluster.ok(line);
    assert!(
        plan.contains("would first resize topic Orders, and pause its sends"),
        "{plan}"
    );
    assert_eq!(cluster.json(line)["resizes"], json!(["Orders"]));
    cluster.has_queues("Orders", "a:2/2");
}

#[test]
fn closing_a_set_that_the_order_configuration_names_is_warned_of() {
    for cluster in [
        Setup::sets("ab").start(),
        Setup::sets("ab").start_without_catalog(),
    ] {
        cluster.ok("topic create Orders --queues 2 --set order=true");
        let words = "order configuration still names broker-a";
        assert!(
            !cluster
                .run("topic alter Orders --set perm=4 --dry-run")
                .err
                .contains("still names")
        );
        cluster.fails_with("topic alter Orders -b broker-a --set perm=4", 0, words);
    }
}
