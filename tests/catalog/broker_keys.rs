//! `cluster alter` and `broker alter` with separate brokers.

use minimq_client::Client;
use minimq_protocol::Command;
use minimq_protocol::catalog::content::Content;
use minimq_protocol::catalog::entries::BrokerKeyEntry;
use minimq_protocol::catalog::map::Read;
use minimq_protocol::code::request;

use super::joining::assert_says;
use crate::mqadmin::support::{WAIT, exit, runtime};
use crate::processes::{Account, Setup, TestCluster};

fn value(cluster: &TestCluster, broker: &str, key: &str) -> String {
    let addr = cluster.addr(broker);
    let keys = cluster.json(&format!("getBrokerConfig -b {addr}"));
    keys[addr][key].as_str().unwrap().to_owned()
}

fn restart(cluster: &mut TestCluster, broker: &str) {
    cluster.stop(broker);
    cluster.start(broker);
    cluster.settle();
}

#[test]
fn broker_alter_counts_until_it_is_unset_and_health_names_the_difference() {
    let mut cluster = Setup::sets("a").slaves(1).keys(["maxGroups=500"]).start();
    let slave = cluster.addr("a1").to_owned();
    let both =
        |cluster: &TestCluster| ["a", "a1"].map(|broker| value(cluster, broker, "maxTopics"));
    cluster.ok("cluster alter --set maxTopics=1000 --set maxInFlight=5");
    cluster.ok(&format!(
        "broker alter {slave} --set maxTopics=2000 --set maxGroups=600"
    ));
    assert_eq!(value(&cluster, "a1", "maxInFlight"), "5");
    restart(&mut cluster, "a1");
    cluster
        .program("a1")
        .wait_for_output("command line: maxGroups: it has no effect");
    assert_eq!(value(&cluster, "a1", "maxGroups"), "600");
    assert_eq!(both(&cluster), ["1000", "2000"]);
    let health = |cluster: &TestCluster| cluster.run("cluster health --stuck 1").out;
    assert_says(
        &health(&cluster),
        &["maxTopics of broker-a", &format!("2000 at {slave}")],
    );

    let refused = cluster.fails("cluster alter --set maxTopics=1500", exit::INCOMPLETE);
    let unset = format!("broker alter {slave} --unset maxTopics");
    assert_says(&refused, &["keeps its own maxTopics", &unset]);
    assert_eq!(both(&cluster), ["1500", "2000"]);

    cluster.ok(&format!("{unset} --unset maxGroups"));
    assert_says(
        &cluster.fails(&unset, exit::NOT_FOUND),
        &["no change of maxTopics"],
    );
    for _ in ["at once", "after a restart"] {
        assert_eq!(both(&cluster), ["1500", "1500"]);
        assert_eq!(value(&cluster, "a1", "maxGroups"), "500");
        restart(&mut cluster, "a1");
    }
    assert!(!health(&cluster).contains("keys differ"));

    cluster.ok("cluster alter --unset maxTopics");
    assert_eq!(both(&cluster), ["200000", "200000"]);
}

#[test]
fn a_store_of_the_last_release_keeps_the_values_that_were_in_force() {
    let mut cluster = Setup::sets("a").keys(["maxGroups=500"]).start();
    cluster.ok("cluster alter --set maxTopics=1000 --set maxInFlight=5");
    let config = std::path::PathBuf::from(value(&cluster, "a", "storePathRootDir")).join("config");
    let mut catalog = Content::default();
    catalog.update(runtime().block_on(async {
        let client = Client::connect(&cluster.name_servers()).await.unwrap();
        client
            .admin()
            .catalog_client("DefaultCluster")
            .read(&Read::default())
            .await
            .unwrap()
    }));
    let at_ms = catalog
        .get::<BrokerKeyEntry>("maxTopics")
        .unwrap()
        .unwrap()
        .at_ms;
    cluster.stop("a");
    std::fs::remove_file(config.join("altered.properties")).unwrap();
    for (file, text) in [
        (
            "broker.properties",
            "maxTopics=2000\nmaxInFlight=6\nmaxGroups=600\nmaxOffsets=7000\nfileReservedTime=1\n",
        ),
        (
            "overrides.properties",
            &format!("maxTopics={at_ms}\nmaxInFlight=1\n"),
        ),
        ("ignored.properties", "fileReservedTime=1\n"),
    ] {
        std::fs::write(config.join(file), text).unwrap();
    }
    cluster.start("a");
    cluster.settle();
    for _ in ["migrated", "after a restart"] {
        let keys = [
            "maxTopics",
            "maxInFlight",
            "maxGroups",
            "maxOffsets",
            "fileReservedTime",
        ];
        assert_eq!(
            keys.map(|key| value(&cluster, "a", key)),
            ["2000", "5", "500", "7000", "72"]
        );
        restart(&mut cluster, "a");
    }
}

#[test]
fn a_key_reaches_later_sets_and_waits_at_one_whose_topic_needs_the_longer_time() {
    let mut cluster = Setup::sets("a").start();
    cluster.ok("cluster alter --set fileReservedTime=168");
    cluster.add_set("b");
    cluster.settle();
    assert_eq!(value(&cluster, "b", "fileReservedTime"), "168");
    cluster.ok("topic create Long -b broker-b --set reserve.time=150");

    cluster.stop("b");
    cluster.ok("cluster alter --set fileReservedTime=100");
    cluster.start("b");
    WAIT.until("a pending key", || {
        cluster
            .run("cluster status")
            .out
            .contains("key/fileReservedTime")
    });
    // The broker's copy of the catalog now lacks the pending entry. A start must not mistake that for a lost catalog.
    restart(&mut cluster, "b");
    assert_eq!(value(&cluster, "b", "fileReservedTime"), "168");
    cluster.ok("topic alter Long --set reserve.time=90");
    WAIT.until("the shorter time", || {
        value(&cluster, "b", "fileReservedTime") == "100"
    });
}

#[test]
fn the_catalog_takes_no_key_of_one_machine_no_wrong_value_and_none_from_a_normal_user() {
    let cluster = Setup::sets("a")
        .users()
        .keys(["configBlackList=traceOn"])
        .start();
    cluster.ok("user create shop -p password-of-shop");
    cluster.ok("cluster alter --set fileReservedTime=168");
    let revision = || cluster.json("cluster status")["revision"].clone();
    let before = revision();
    for (pair, reason) in [
        ("brokerIP1=127.0.0.2", "one machine"),
        ("listenPort=1", "one machine"),
        ("minInSyncReplicas=2", "its set"),
        ("storePathRootDir=elsewhere", "cannot be changed"),
        ("noSuchKey=1", "no key noSuchKey"),
        ("maxMessageSize=large", "expected"),
        ("traceOn=false", "black list"),
    ] {
        assert_says(
            &cluster.fails(&format!("cluster alter --set {pair}"), exit::REFUSED),
            &[reason],
        );
    }
    let shop = Account {
        name: "shop",
        secret: "password-of-shop",
    };
    assert_eq!(
        cluster
            .run_as(shop, "cluster alter --set maxTopics=99")
            .status,
        exit::REFUSED
    );
    cluster.ok("cluster alter --set maxTopics=99 --dry-run");
    assert_eq!(revision(), before);
}

#[test]
fn a_shorter_time_applies_to_stored_messages_but_an_unset_key_does_not() {
    let cluster = Setup::sets("a").start();
    let hours_of_stored_messages = || {
        let preview = Command::request(request::PREVIEW_EXPIRY).with_body("fileReservedTime=1");
        cluster
            .call("a", preview)
            .ext
            .get("oldHours")
            .unwrap()
            .to_owned()
    };
    cluster.ok("cluster alter --set fileReservedTime=168");
    cluster.ok("topic create T");
    cluster.ok("topic produce T stored");
    cluster.ok("cluster alter --set fileReservedTime=100");
    assert_eq!(hours_of_stored_messages(), "100");
    cluster.ok("cluster alter --unset fileReservedTime");
    assert_eq!(value(&cluster, "a", "fileReservedTime"), "72");
    assert_eq!(hours_of_stored_messages(), "100");
}
