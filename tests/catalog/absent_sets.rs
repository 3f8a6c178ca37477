//! Topics, while one of their sets is away.

use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::DescribeForSdkRequest;

use super::joining::{assert_says, send_one, stored_messages};
use crate::mqadmin::support::WAIT;
use crate::processes::{Account, Setup, TestCluster};

fn has_topic(cluster: &TestCluster, broker: &str, topic: &str) -> bool {
    let answer = cluster.call(
        broker,
        Command::request(request::GET_TOPIC_CONFIG).with_ext("topic", topic),
    );
    assert!(
        [response::SUCCESS, response::TOPIC_NOT_EXIST].contains(&answer.code),
        "{}",
        answer.remark()
    );
    answer.code == response::SUCCESS
}

fn until_serving(cluster: &TestCluster, broker: &str) {
    WAIT.until("the broker has caught up", || {
        cluster
            .call(broker, Command::request(request::GET_ALL_TOPIC_CONFIG))
            .code
            == response::SUCCESS
    });
}

#[test]
fn a_returning_set_revives_no_topic_and_first_use_spreads_none_meanwhile() {
    let mut cluster = Setup::sets("ab").start();
    let create = "updateTopic -c DefaultCluster -r 1 -w 1 -t";
    for topic in ["Orders", "Gone", "Stock"] {
        cluster.ok(&format!("{create} {topic}"));
        send_one(&cluster, topic, "broker-a");
        send_one(&cluster, topic, "broker-b");
    }
    cluster.ok("updateTopic -b broker-b -t Payments -r 2 -w 2 -a +dedup.window=600");
    let pay = "topic produce Payments paid --property DEDUP_ID=order-17";
    cluster.ok(pay);
    cluster.stop("b");

    cluster.ok("deleteTopic -c DefaultCluster -t Orders");
    cluster.ok("deleteTopic -c DefaultCluster -t Gone");
    cluster.ok(&format!("{create} Orders"));
    cluster.ok("topic produce Orders real");
    for (server, code) in [
        ("a", request::DELETE_TOPIC_IN_BROKER),
        ("n0", request::DELETE_TOPIC_IN_NAMESRV),
    ] {
        assert_eq!(
            cluster
                .call(server, Command::request(code).with_ext("topic", "Stock"))
                .code,
            response::SUCCESS
        );
    }
    // Payments is only at the stopped set. Creating it at broker-a would store the repeated payment a second time.
    assert_ne!(cluster.run(pay).status, 0);
    let of_proxy = DescribeForSdkRequest {
        topic: Some("Payments"),
        creates: true,
        ..Default::default()
    };
    let answer = cluster.call(
        "a",
        Command::request_with(request::DESCRIBE_FOR_SDK, &of_proxy),
    );
    assert_eq!(answer.code, response::TOPIC_NOT_EXIST);
    assert!(!has_topic(&cluster, "a", "Payments"));

    cluster.start("b");
    until_serving(&cluster, "b");
    assert_eq!(
        cluster.ok("topic consume Orders --each body").trim(),
        "real"
    );
    WAIT.until("the route is gone", || {
        cluster.run("topicRoute -t Gone").status != 0
    });
    assert_eq!(stored_messages(&cluster, "Payments"), 1);
    assert_eq!(stored_messages(&cluster, "Stock"), 1);
    assert_says(
        &cluster.run("cluster health").out,
        &["partly deleted", "Stock"],
    );
}

#[test]
fn a_name_server_that_has_started_knows_that_a_set_has_yet_to_register() {
    let mut cluster = Setup::sets("ab").start();
    cluster.stop("b");
    cluster.stop("n0");
    cluster.start("n0");
    cluster.wait_for_registration("a");
    let incomplete = cluster.fails("topic list", 4);
    assert_says(&incomplete, &["broker-b was not reached"]);
}

#[test]
fn an_elected_slave_obeys_what_its_set_has_missed() {
    let mut cluster = Setup::sets("ab").elected_pairs().start();
    cluster.ok("topic create Orders --queues 1");
    cluster.ok("topic create Gone --queues 1");
    cluster.wait_until_in_sync("broker-b", 2);
    send_one(&cluster, "Orders", "broker-b");
    cluster.kill("b");
    cluster.kill("b1");
    for line in [
        "topic delete Orders",
        "topic delete Gone",
        "topic create Orders --queues 1",
    ] {
        cluster.ok(line);
    }
    cluster.start("b1");
    assert_eq!(cluster.master("b"), "b1");
    until_serving(&cluster, "b1");
    WAIT.until("the deletion", || !has_topic(&cluster, "b1", "Gone"));
    cluster.start("b");
    until_serving(&cluster, "b");
    assert!(!has_topic(&cluster, "b", "Gone") && has_topic(&cluster, "b", "Orders"));
    assert_eq!(stored_messages(&cluster, "Orders"), 0);
}

#[test]
fn a_shorter_time_needs_the_right_to_delete_also_at_a_set_without_the_topic() {
    let cluster = Setup::sets("ab").users().start();
    let alice = Account {
        name: "alice",
        secret: "password-of-alice",
    };
    cluster.ok("createUser -c DefaultCluster -u alice -p password-of-alice");
    cluster.ok("createAcl -c DefaultCluster -s User:alice -r Topic:* -a Create -d Allow");
    cluster.ok("topic create Listed -b broker-b");
    let first_use = DescribeForSdkRequest {
        topic: Some("FirstUse"),
        creates: true,
        ..Default::default()
    };
    assert_eq!(
        cluster
            .call(
                "b",
                Command::request_with(request::DESCRIBE_FOR_SDK, &first_use)
            )
            .code,
        response::SUCCESS
    );
    send_one(&cluster, "FirstUse", "broker-b");
    let shorten = |topic: &str| {
        let list = serde_json::json!({
            "topicConfigList": [{ "topicName": topic, "attributes": { "+reserve.time": "1" } }],
        });
        cluster.call_as(
            alice,
            "a",
            Command::request(request::UPDATE_AND_CREATE_TOPIC_LIST).with_body(list.to_string()),
        )
    };
    for topic in ["Listed", "FirstUse"] {
        assert_says(shorten(topic).remark(), &["needs the right to delete it"]);
    }
    assert_eq!(shorten("New").code, response::SUCCESS);
}
