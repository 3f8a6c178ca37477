//! Commands about replication: `haStatus`, `status`, `cluster health`, `getSyncStateSet`.

use std::cell::Cell;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use minimq::{ClusterBuilder, Role};
use minimq_protocol::Command;
use minimq_protocol::code::request;
use minimq_protocol::header::{ReportMemberRequest, ReportMemberResponse};
use minimq_remoting::{Client, ClientConfig};
use minimq_test_servers::{LocalBroker, name_server};
use minimq_testkit::Keys;
use minimq_testkit::ports;
use serde_json::Value;

use super::json_shapes::{Seen, Shapes};
use super::support::{Lab, WAIT, bare, exit, runtime};

pub(super) fn lab(builder: ClusterBuilder) -> Lab {
    let cluster = runtime().block_on(builder.start()).unwrap();
    Lab { cluster }
}

fn findings(lab: &Lab, kinds: &[&str]) -> Vec<Value> {
    let told = lab.json("cluster health");
    let all = told["findings"].as_array().unwrap().iter();
    let wanted = |one: &&Value| kinds.iter().any(|kind| one["kind"] == *kind);
    all.filter(wanted).cloned().collect()
}

const ALL_KINDS: [&str; 5] = [
    "no slave",
    "no master",
    "nothing copied",
    "copy far behind",
    "slaves cannot connect",
];

#[test]
fn every_command_shows_a_slave_that_keeps_up() {
    let lab = lab(crate::cluster_builder().replicas(2).filter_servers(0));
    let slave = lab.cluster.slaves()[0].clone();
    lab.topic("Copied", 1);
    lab.send("Copied", "hello", "-b broker-a -i 0");
    let told = WAIT.until("the slave has all", || {
        let told = lab.json("haStatus");
        let copy = &told[&slave]["haClientRuntimeInfo"];
        let end = &told[lab.broker(0)]["masterCommitLogMaxOffset"];
        (copy["maxOffset"] == *end && copy["masterFlushOffset"] == *end).then_some(told)
    });
    let slaves = &told[lab.broker(0)]["haConnectionInfo"];
    assert_eq!(slaves[0]["inSync"], true, "{told}");
    for line in ["haStatus -c DefaultCluster", "haStatus -b broker-a"] {
        let text = lab.ok(line);
        for part in ["#MasterAddr", "#SlaveNum\t1", "#InSyncSlaveNum\t1", "OK"] {
            assert!(text.contains(part), "{line}: {part}: {text}");
        }
    }
    let text = lab.ok(&format!("haStatus -b {slave}"));
    assert!(text.contains("#Diff\t0"), "{text}");

    // A synchronous master answers a send only when the slave has the message.
    let settings = lab.json("getBrokerConfig -b broker-a");
    assert_eq!(settings[lab.broker(0)]["brokerRole"], "SYNC_MASTER");

    let text = lab.ok("cluster describe");
    assert!(text.contains(" 0 B "), "{text}");
    let status = lab.json("cluster describe");
    assert_eq!(status["brokers"][0]["copyMissingBytes"], Value::Null);
    assert_eq!(status["brokers"][1]["copyMissingBytes"], 0, "{status}");
    assert_eq!(findings(&lab, &ALL_KINDS), Vec::<Value>::new());
}

#[test]
fn a_member_that_lacks_the_filter_server_of_its_set_is_pointed_out() {
    let lab = lab(crate::cluster_builder().replicas(2).filter_servers(1));
    let lacking = || findings(&lab, &["no filter server"]);
    WAIT.until("both filter servers", || lacking().is_empty());
    runtime()
        .block_on(lab.cluster.stop_role(Role::FilterServer(1)))
        .unwrap();
    let slave = format!("broker-a (1) at {}", lab.cluster.slaves()[0]);
    WAIT.until(
        "the finding",
        || matches!(&lacking()[..], [one] if one["what"] == slave),
    );
}

/// Starts a slave of this broker that copies the log from this address.
async fn slave(lab: &Lab, folder: &std::path::Path, broker: &str, log: &str) -> LocalBroker {
    let keys = Keys::broker(folder)
        .with(["brokerRole=SLAVE", "brokerId=1"])
        .set("brokerName", broker)
        .set("namesrvAddr", lab.name_server())
        .set("haMasterAddress", log);
    LocalBroker::start(keys).await
}

#[test]
fn replication_problems_are_reported() {
    let lab = lab(crate::cluster_builder()
        .filter_servers(0)
        .set("brokerRole", "SYNC_MASTER"));
    let folder = tempfile::tempdir().unwrap();
    let runtime = runtime();
    // Nothing listens at this address.
    let mut slave = runtime.block_on(slave(&lab, folder.path(), "broker-x", "127.0.0.1:1"));
    let found = WAIT.until("the findings", || {
        let found = findings(&lab, &ALL_KINDS);
        (found.len() == 3).then_some(found)
    });
    let kinds: Vec<_> = found.iter().map(|one| one["kind"].as_str()).collect();
    let expected = ["no master", "no slave", "nothing copied"].map(Some);
    assert_eq!(kinds, expected, "{found:?}");
    for (one, what) in found.iter().zip(["broker-x", "broker-a", "broker-x"]) {
        assert!(one["what"].as_str().unwrap().contains(what), "{one}");
    }
    let text = lab.ok("haStatus -b broker-x");
    assert!(text.contains("#Trouble"), "{text}");
    runtime.block_on(slave.stop());
}

#[test]
fn a_slave_that_lacks_more_than_sends_wait_for_is_pointed_out() {
    // This port accepts connections but sends nothing, like a very slow master.
    let (lab, slow) = WAIT.until("a free port above the broker's", || {
        let builder = crate::cluster_builder().filter_servers(0);
        let lab = lab(builder.set("haSlaveFallbehindMax", "5000"));
        let mut port = lab.broker(0).parse::<SocketAddr>().unwrap();
        port.set_port(port.port() + 1);
        Some((lab, TcpListener::bind(port).ok()?))
    });
    let folder = tempfile::tempdir().unwrap();
    let runtime = runtime();
    let log = slow.local_addr().unwrap().to_string();
    let mut slave = runtime.block_on(slave(&lab, folder.path(), "broker-a", &log));
    lab.send("Copied", "hello", "-b broker-a -i 0");
    assert_eq!(findings(&lab, &ALL_KINDS), Vec::<Value>::new());
    for _ in 0..2 {
        lab.send("Copied", &"x".repeat(3000), "-b broker-a -i 0");
    }
    let found = findings(&lab, &ALL_KINDS);
    assert_eq!(found.len(), 1, "{found:?}");
    assert_eq!(found[0]["kind"], "copy far behind");
    let what = found[0]["what"].as_str().unwrap();
    for part in [
        &format!("broker-a (1) at {}", slave.addr()),
        "KiB are missing",
    ] {
        assert!(what.contains(part), "{what}");
    }
    runtime.block_on(slave.stop());
}

#[test]
fn masters_and_in_sync_sets_are_shown_as_the_name_servers_agree_on_them() {
    let folder = tempfile::tempdir().unwrap();
    let addr = format!("127.0.0.1:{}", ports::free(1));
    let runtime = runtime();
    let keys = Keys::electing_name_server(folder.path(), 0, std::slice::from_ref(&addr));
    let server = runtime.block_on(async { name_server(&keys) });
    let client = runtime.block_on(async { Client::new(ClientConfig::default()).unwrap() });
    let epoch = Cell::new(0);
    let report = |id: i64| {
        let header = ReportMemberRequest {
            broker_name: "broker-a",
            broker_id: id,
            store_id: "s",
            broker_addr: &format!("10.0.0.{id}:10911"),
            ha_server_addr: &format!("10.0.0.{id}:10912"),
            epoch: epoch.get(),
            newest_epoch: epoch.get(),
            electable: true,
            ..ReportMemberRequest::default()
        };
        let request = Command::request_with(request::REPORT_MEMBER, &header);
        let answer = runtime.block_on(client.call(&addr, request, WAIT.0));
        let answer = answer.unwrap();
        assert_eq!(answer.code, 0);
        epoch.set(answer.header::<ReportMemberResponse<'_>>().unwrap().epoch);
    };
    let command = format!("getSyncStateSet -n {addr} -b broker-a");
    let text = WAIT.until("both brokers", || {
        report(0);
        report(1);
        let run = bare(&command);
        let kinds = ["\nInSyncReplica", "\nNotInSyncReplica"];
        kinds
            .iter()
            .all(|kind| run.out.contains(kind))
            .then_some(run.out)
    });
    let expected = "\n#brokerName\tbroker-a\n#MasterBrokerId\t0\n\
                    #MasterAddr\t10.0.0.0:10911\n#MasterEpoch\t1\n\
                    #SyncStateSetEpoch\t1\n#SyncStateSetNums\t1\n\n\
                    InSyncReplica:\tReplicaIdentity{brokerName='broker-a', brokerId=0, brokerAddress='10.0.0.0:10911', \
                    alive=true}\n\n\
                    NotInSyncReplica:\tReplicaIdentity{brokerName='broker-a', brokerId=1, \
                    brokerAddress='10.0.0.1:10911', alive=true}\n";
    assert_eq!(text, expected);
    let json = bare(&format!(
        "getSyncStateSet -a {addr} -n {addr} --output json"
    ));
    Shapes::documented().check("getSyncStateSet", &json.out, &mut Seen::new());
    let json: Value = serde_json::from_str(&json.out).unwrap();
    assert_eq!(json["broker-a"]["masterBrokerId"], 0, "{json}");
    let unknown = bare(&format!("getSyncStateSet -n {addr} -b broker-x"));
    assert_eq!(unknown.status, exit::NOT_FOUND, "{unknown:?}");
    runtime.block_on(server.stop(Duration::ZERO));
}

#[test]
fn a_dry_run_of_an_election_waits_for_no_new_master() {
    let lab = lab(crate::cluster_builder()
        .name_servers(3)
        .replicas(2)
        .filter_servers(0));
    assert!(
        lab.ok("electMaster -b broker-a --dry-run")
            .contains("ELECT_MASTER")
    );
    let sets = lab.json("getSyncStateSet");
    let id = &sets["broker-a"]["masterBrokerId"];
    let as_five = format!(
        "electMaster -a {} -bn broker-a --dry-run",
        lab.name_server()
    );
    assert!(
        lab.ok(&format!("{as_five} -c DefaultCluster -b {id}"))
            .contains(&format!("brokerId={id}"))
    );
    lab.fails(&format!("{as_five} -c Other -b {id}"), exit::NOT_FOUND);
    lab.fails(&format!("{as_five} -b 99"), exit::NOT_FOUND);
}
