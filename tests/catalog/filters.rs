//! Deployed filters belong to the cluster, and their modules travel between its sets.

use minimq_protocol::Command;
use minimq_protocol::body::FilterAttachment;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::FilterVersionRequest;
use minimq_protocol::message::split_records;
use minimq_testkit::Signal;

use super::probes::{admits, first_answer, pull, reports, send};
use crate::broker_process::Wire;
use crate::mqadmin::filters::modulo;
use crate::mqadmin::support::WAIT;
use crate::processes::{Account, OPERATOR, Setup, TestCluster};

const ALL: [i64; 6] = [1, 2, 3, 4, 5, 6];

fn fill(cluster: &TestCluster, broker: &str) {
    cluster.ok("updateTopic -c DefaultCluster -t T -r 1 -w 1");
    for number in ALL {
        assert_eq!(cluster.call(broker, send(number)).code, response::SUCCESS);
    }
    WAIT.until("all messages", || {
        first_messages(cluster, broker, "unfiltered") == ALL
    });
}

/// Deploys the next version of `multiples`.
fn deploy(cluster: &TestCluster, divisor: u32) {
    cluster.write("module.wat", &modulo(divisor, 0));
    cluster.ok("filter deploy multiples module.wat");
}

fn version_request(code: i32, version: i32) -> Command {
    Command::request_with(
        code,
        &FilterVersionRequest {
            name: "multiples",
            version,
        },
    )
}

/// The numbers in the first answer that has messages.
fn first_messages(cluster: &TestCluster, broker: &str, group: &str) -> Vec<i64> {
    let answer = WAIT.until("messages", || {
        Some(first_answer(cluster, broker, OPERATOR, &pull(group)))
            .filter(|answer| answer.code == response::SUCCESS)
    });
    split_records(answer.body)
        .map(|message| {
            message
                .unwrap()
                .properties()
                .get("SequenceId")
                .unwrap()
                .parse()
                .unwrap()
        })
        .collect()
}

/// Changes filters and users while the brokers `down` are down. Then starts `returns`, which is one of them, and checks
/// that its first answers already reflect the changes.
fn change_while_down(cluster: &mut TestCluster, down: &[&str], returns: &str) {
    let leaver = Account {
        name: "leaver",
        secret: "secret-of-leaver",
    };
    fill(cluster, "b");
    cluster.ok("user create leaver -p secret-of-leaver -t Super");
    deploy(cluster, 2);
    for group in ["replaced", "detached"] {
        cluster.ok(&format!("filter attach multiples -g {group} -t T"));
    }
    cluster.ok("cluster init");
    WAIT.until("the filter", || {
        first_messages(cluster, returns, "detached") == [2, 4, 6]
    });
    // All are frozen before any is killed, so that none of them is elected in between.
    for broker in down {
        cluster.program(broker).signal(Signal::STOP);
    }
    for broker in down {
        cluster.kill(broker);
    }
    cluster.ok("user delete leaver");
    deploy(cluster, 3);
    for group in ["replaced", "new"] {
        cluster.ok(&format!("filter attach multiples@2 -g {group} -t T"));
    }
    cluster.ok("filter detach -g detached -t T");
    cluster.ok("filter delete multiples@1");

    cluster.spawn(returns);
    assert!(!admits(cluster, returns, leaver));
    assert_eq!(first_messages(cluster, returns, "detached"), ALL);
    cluster.start(&format!("{returns}-filter"));
    assert_eq!(first_messages(cluster, returns, "replaced"), [3, 6]);
    assert_eq!(first_messages(cluster, returns, "new"), [3, 6]);
    assert_eq!(
        cluster
            .call(returns, version_request(request::GET_FILTER_MODULE, 1))
            .code,
        response::QUERY_NOT_FOUND
    );
}

#[test]
fn a_returning_set_and_a_new_one_apply_the_current_filters() {
    let mut cluster = Setup::sets("ab")
        .users()
        .filter_servers()
        .keys(["catalogWaitMillis=-1"])
        .start_without_catalog();
    change_while_down(&mut cluster, &["b"], "b");
    cluster.stop("a");
    cluster.add_set("c");
    fill(&cluster, "c");
    assert_eq!(first_messages(&cluster, "c", "new"), [3, 6]);
}

#[test]
fn an_expression_reaches_a_returning_set_and_a_new_one() {
    let mut cluster = Setup::sets("ab")
        .users()
        .filter_servers()
        .keys(["catalogWaitMillis=-1"])
        .start_without_catalog();
    fill(&cluster, "b");
    cluster.ok("filter attach -g early -t T --where SequenceId<3");
    cluster.ok("cluster init");
    cluster.stop("b");
    cluster.ok("filter attach -g late -t T --where SequenceId>4");
    cluster.start("b");
    cluster.add_set("c");
    fill(&cluster, "c");
    for set in ["b", "c"] {
        assert_eq!(first_messages(&cluster, set, "early"), [1, 2]);
        assert_eq!(first_messages(&cluster, set, "late"), [5, 6]);
    }
    assert_eq!(cluster.json("filter versions"), serde_json::json!([]));
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn an_elected_slave_applies_the_current_filters() {
    let mut cluster = Setup::sets("ab")
        .elections()
        .users()
        .filter_servers()
        .keys(["catalogWaitMillis=-1", "minInSyncReplicas=1"])
        .start_without_catalog();
    let slave = cluster.define_broker("b", 1);
    cluster.start(&slave);
    cluster.wait_until_in_sync("broker-b", 2);
    change_while_down(&mut cluster, &["b", "b1"], "b1");
}

#[test]
fn a_group_waits_for_a_lost_module_and_for_the_catalog() {
    let mut cluster = Setup::sets("ab").filter_servers().start();
    fill(&cluster, "b");
    cluster.stop("b");
    deploy(&cluster, 2);
    cluster.ok("filter attach multiples -g G -t T");
    cluster.kill("a");
    cluster.start("b");
    let answer = first_answer(&cluster, "b", OPERATOR, &pull("G"));
    assert!(answer.remark().contains("lacks its module"), "{answer:?}");
    WAIT.until("a warning", || {
        reports(&cluster, "b", "module of the filter multiples@1")
    });
    let other = cluster.call(
        "b",
        version_request(request::DEPLOY_FILTER, 1).with_body(modulo(5, 0)),
    );
    assert!(other.remark().contains("another module"), "{other:?}");
    deploy(&cluster, 3);
    deploy(&cluster, 2);
    assert_eq!(first_messages(&cluster, "b", "G"), [2, 4, 6]);
    WAIT.until("no warning", || !reports(&cluster, "b", "multiples@1"));

    cluster.stop("b");
    cluster.stop("n0");
    cluster.set_keys("b", ["catalogWaitMillis=0"]);
    cluster.start("b");
    assert_eq!(first_messages(&cluster, "b", "unfiltered"), ALL);
    let answer = cluster.call("b", pull("G"));
    assert!(answer.remark().contains("caught up"), "{answer:?}");
    cluster.start("n0");
    assert_eq!(first_messages(&cluster, "b", "G"), [2, 4, 6]);
}

#[test]
fn a_version_is_either_attached_at_one_set_or_deleted_at_another() {
    let cluster = Setup::sets("ab").start();
    let [a, b] = ["a", "b"].map(|broker| cluster.addr(broker));
    let succeeds =
        |address, request| Wire::connect(address).unwrap().call(&request).code == response::SUCCESS;
    for version in 1..=10 {
        assert!(succeeds(
            a,
            version_request(request::DEPLOY_FILTER, version).with_body(modulo(version as u32, 0))
        ));
        let mut attachment = FilterAttachment::new("multiples", "G", "T");
        attachment.version = version;
        let attach = Command::request(request::ATTACH_FILTER).with_body(attachment.to_wire());
        if version == 1 {
            assert!(succeeds(b, attach.clone()), "the module is fetched first");
        }
        std::thread::scope(|scope| {
            let attached = scope.spawn(|| succeeds(a, attach));
            assert_ne!(
                succeeds(b, version_request(request::DELETE_FILTER, version)),
                attached.join().unwrap()
            );
        });
    }
}
