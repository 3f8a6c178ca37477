//! A command for a cluster names each broker set that it did not reach, and ends with status 4.

use minimq::Role;
use minimq_testkit::ports;

use super::support::{Lab, WAIT, commit, exit, runtime};

/// Commands that need the master of each set.
const FOR_MASTERS: &[&str] = &[
    "updateTopic -c DefaultCluster -t New",
    "updateTopic -c DefaultCluster -t T --patch -o true",
    "updateTopicPerm -c DefaultCluster -t T -p 6",
    "deleteTopic -c DefaultCluster -t New",
    "updateSubGroup -c DefaultCluster -g New",
    "setConsumeMode -c DefaultCluster -t T -g New -m POP",
    "getConsumerConfig -g New",
    "deleteSubGroup -c DefaultCluster -g New",
    "updateBrokerConfig -c DefaultCluster -k traceOn -v true",
    "exportMetadata -c DefaultCluster -f FOLDER",
    "exportConfigs -c DefaultCluster -f FOLDER",
    "exportMetrics -c DefaultCluster -f FOLDER",
    "importMetadata FOLDER/metadata.json -c DefaultCluster",
    "cloneGroupOffset -s G -d H -t T",
    "group list",
    "heldPulls -c DefaultCluster",
    "filter versions",
    "quota list",
    "timer list T",
    "topic purge T --before beginning",
    "archive describe",
    "archive verify -t T",
    "archive recover -t T",
    "consumerProgress",
    "statsAll",
    "cluster describe",
    "top --times 1",
    "startMonitoring --times 1",
    "clusterRT -a 1 --times 1",
];

/// Commands that a slave can serve too.
const FOR_MEMBERS: &[&str] = &[
    "brokerStatus -c DefaultCluster",
    "getBrokerConfig -c DefaultCluster",
    "cleanExpiredCQ",
    "configCheck",
    "haStatus",
    "queryMsgByKey -t T -k key",
    "resetOffsetByTime -g G -t T -s beginning",
    "skipAccumulatedMessage -g G -t T",
];

/// Two sets with a topic `T`, of which the group `G` has an offset.
fn two_sets(replicas: usize) -> Lab {
    let builder = crate::cluster_builder()
        .brokers(2)
        .replicas(replicas)
        .filter_servers(0);
    let lab = Lab {
        cluster: runtime().block_on(builder.start()).unwrap(),
    };
    lab.ok(&format!("cluster wait --brokers {}", 2 * replicas));
    lab.topic("T", 1);
    lab.topic("%RETRY%G", 1);
    lab.ok("updateSubGroup -c DefaultCluster -g G");
    lab.ok("updateOrderConf -t T -m put -v broker-a:1;broker-b:1");
    lab.send("T", "one", "-k key -b broker-a");
    WAIT.until("the index", || {
        lab.line("queryMsgByKey -t T -k key").status == 0
    });
    commit(&lab, "G", "T", 0);
    lab
}

fn stop_second_master(lab: &Lab) {
    runtime()
        .block_on(lab.cluster.stop_role(Role::Broker(1)))
        .unwrap();
    WAIT.until("the master to leave", || {
        !lab.line("clusterList").out.contains(lab.broker(1))
    });
}

/// Runs the program, because a client in the test's process would reach a broker at whatever address it has registered.
fn assert_all_name_the_second_set(lab: &Lab, lines: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    let wrong: Vec<_> = lines
        .iter()
        .map(|line| {
            (
                line,
                lab.program(&line.replace("FOLDER", folder.path().to_str().unwrap())),
            )
        })
        .filter(|(_, run)| {
            run.status != exit::INCOMPLETE
                || !run.err.contains("broker-b")
                || run.out.contains("from cluster")
        })
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(lab.ok("updateOrderConf -t T -m get").contains("broker-b:1"));
}

#[test]
fn a_set_without_a_master_is_named() {
    let lab = two_sets(2);
    stop_second_master(&lab);
    assert_all_name_the_second_set(&lab, FOR_MASTERS);
    assert_all_name_the_second_set(&lab, &["updateTopic -c DefaultCluster -t New --dry-run"]);
    lab.ok("brokerStatus -c DefaultCluster");
    lab.ok("updateTopic -b broker-a -t One");
}

#[test]
fn a_set_whose_master_does_not_answer_is_named() {
    let lab = two_sets(1);
    // The master registers the new port at once, but goes on listening on the old one.
    let port = ports::free(1);
    let run = lab.line(&format!(
        "updateBrokerConfig -b broker-b -k listenPort -v {port}"
    ));
    assert!(
        run.status == 0 && run.err.contains("old port until it is restarted"),
        "{run:?}"
    );
    WAIT.until("the new port in the routes", || {
        lab.program("clusterList").status == exit::INCOMPLETE
    });
    assert_all_name_the_second_set(&lab, FOR_MASTERS);
    assert_all_name_the_second_set(&lab, FOR_MEMBERS);
    let (_, undo) = run.err.split_once("To undo this: mqadmin ").unwrap();
    lab.ok(undo);
    WAIT.until("the old port in the routes", || {
        lab.program("clusterList").status == 0
    });
}

#[test]
fn a_set_that_has_left_is_named_until_it_is_back_or_forgotten() {
    let lab = two_sets(1);
    stop_second_master(&lab);
    assert_all_name_the_second_set(&lab, FOR_MASTERS);
    assert_all_name_the_second_set(&lab, FOR_MEMBERS);
    assert_all_name_the_second_set(
        &lab,
        &[
            "topic consume T",
            "consumeMessage -t T",
            "topicList --sort size",
            "queryMsgByKey -t T -k other",
            "getConsumerConfig -g Other",
            "printMsg -t T",
            "topic search T",
            "topicStatus -t T",
            "consumerProgress -g G",
            "dlq list",
            "dlq replay G --all",
            "dlq show G",
            "topic search T -k key",
            "topic search -k key",
            "group pause G",
            "quota set topic T send.rate=5",
        ],
    );
    let run = lab.line("cluster health --check");
    assert!(
        run.status == exit::INCOMPLETE && run.out.contains("no broker of broker-b"),
        "{run:?}"
    );

    let is_complete = || lab.line("group list").status == 0;
    runtime()
        .block_on(lab.cluster.start_role(Role::Broker(1)))
        .unwrap();
    WAIT.until("the set to be back", is_complete);
    stop_second_master(&lab);
    lab.ok("updateNamesrvConfig -k absentBrokerKeepTime -v 0");
    WAIT.until("the set to be forgotten", is_complete);
}

#[test]
fn a_topic_whose_set_is_down_is_not_reported_as_missing() {
    let lab = two_sets(1);
    lab.ok("topic create Solo -b broker-b");
    lab.fails("topic consume Typo", exit::NOT_FOUND);
    stop_second_master(&lab);
    for line in [
        "topic consume Solo",
        "topic produce Solo x -b broker-b",
        "topic tail Solo",
        "topic search Solo -k key",
        "topicRoute -t Solo",
    ] {
        let said = lab.fails(line, exit::INCOMPLETE);
        assert!(
            said.contains("broker-b was not reached") && !said.contains("topic create"),
            "{line}: {said}"
        );
    }
    assert!(
        lab.fails("backup /dev/null/none", exit::USAGE)
            .contains("broker-a or broker-b")
    );
}
