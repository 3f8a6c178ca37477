//! What a client sees that keeps the address of its first master, as stock clients do for 30 s.

use minimq_protocol::body::{ConsumerIdList, TopicRouteData};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    PullMessageRequest, SendMessageRequest, SendMessageRequestV2, SendMessageResponse,
};
use minimq_protocol::refusal::{FORWARDED, RefusalKind};
use minimq_protocol::{Command, Language, SerializeType};
use minimq_remoting::{Credentials, RequestSigner};
use minimq_testkit::{Program, Signal, ports};
use serde_json::json;

use super::WAIT;
use super::tls::{connect, exchange, get};
use crate::broker_process::Wire;
use crate::processes::{Account, OPERATOR, Setup, TestCluster};

fn set_of_three() -> Setup {
    Setup::sets("a").slaves(2).elections()
}

fn start(setup: Setup) -> TestCluster {
    let cluster = setup.start_without_catalog();
    wait_for_all_members(&cluster);
    // The master learns of its in-sync set with its next report.
    WAIT.until("the topic", || {
        cluster.run("topic create T --queues 1").status == 0
    });
    cluster
}

fn wait_for_all_members(cluster: &TestCluster) {
    WAIT.until("three members are in sync", || {
        cluster
            .run("getSyncStateSet -b broker-a")
            .out
            .contains("#SyncStateSetNums\t3")
    });
}

/// Returns the name of the killed master, which is a slave now.
fn crash_and_restart_master(cluster: &mut TestCluster) -> String {
    let old = cluster.master("a");
    cluster.kill(&old);
    cluster.master("a");
    cluster.start(&old);
    wait_for_all_members(cluster);
    old
}

fn master_in_route(cluster: &TestCluster, language: Language) -> Option<String> {
    let mut request = Command::request(request::GET_ROUTEINFO_BY_TOPIC).with_ext("topic", "T");
    request.language = language;
    let mut route = TopicRouteData::from_json(&cluster.call("n0", request).body).unwrap();
    route.broker_datas[0].broker_addrs.remove(&0)
}

fn slave_of(cluster: &TestCluster) -> &'static str {
    if cluster.master("a") == "a1" {
        "a2"
    } else {
        "a1"
    }
}

fn send(topic: &str, body: &'static str) -> Command {
    let header = SendMessageRequest {
        producer_group: "P",
        topic,
        default_topic: "TBW102",
        ..SendMessageRequest::default()
    };
    Command::request_with(request::SEND_MESSAGE_V2, &SendMessageRequestV2(header)).with_body(body)
}

#[track_caller]
fn assert_code(answer: &Command, code: i32) {
    assert_eq!(answer.code, code, "{}", answer.remark());
}

#[test]
fn a_restarted_master_forwards_sends_in_order_and_serves_pulls_before_a_heartbeat() {
    let mut cluster = start(set_of_three());
    assert_code(
        &cluster.call(&cluster.master("a"), send("T", "first")),
        response::SUCCESS,
    );
    cluster.ok("topic consume T -g G --max 1 --idle 0");
    let old = crash_and_restart_master(&mut cluster);

    let mut wire = Wire::connect(cluster.addr(&old)).unwrap();
    for number in 1..=100 {
        wire.send(number, 0, number.to_string()).unwrap();
    }
    for _ in 1..=100 {
        let answer = wire.next().unwrap();
        assert_code(&answer, response::SUCCESS);
        assert_eq!(
            answer
                .header::<SendMessageResponse<'_>>()
                .unwrap()
                .queue_offset,
            i64::from(answer.opaque)
        );
    }

    for serialize in [SerializeType::Json, SerializeType::Rocketmq] {
        // The mark says that another slave has forwarded this send already.
        let mut from_slave = send("T", "no second hop").with_ext(FORWARDED, "");
        from_slave.serialize = serialize;
        assert_code(&wire.call(&from_slave), response::SERVICE_NOT_AVAILABLE);
    }

    let mut pull = |consumer_group| {
        let header = PullMessageRequest {
            consumer_group,
            topic: "T",
            max_msg_nums: 1,
            ..PullMessageRequest::default()
        };
        wire.call(&Command::request_with(request::PULL_MESSAGE, &header))
    };
    // A slave withholds messages until its queues and tables have caught up.
    WAIT.until("a message", || pull("G").code == response::SUCCESS);
    assert_ne!(pull("Unknown").code, response::SUCCESS);
}

#[test]
fn a_forwarded_send_needs_the_rights_and_the_quota_of_its_client() {
    let app = Account {
        name: "app",
        secret: "secret-of-app",
    };
    let cluster = start(set_of_three().users());
    cluster.ok("topic create Other --queues 1");
    cluster.ok("user create app -p secret-of-app");
    cluster.ok("createAcl -c DefaultCluster -s User:app -r Topic:T -a Pub -d Allow");
    let slave = slave_of(&cluster);
    WAIT.until("the slave forwards", || {
        cluster.call_as(app, slave, send("T", "allowed")).code == response::SUCCESS
    });
    let is_denied = |answer: Command| answer.code == response::NO_PERMISSION;
    assert!(is_denied(cluster.call_as(
        app,
        slave,
        send("Other", "denied")
    )));

    // This is what a slave with an outdated password of the client would send, under an account that has all rights.
    let outdated = send("T", "denied")
        .with_ext("clientAddress", "127.0.0.1")
        .with_ext("clientAccessKey", "app")
        .with_ext("clientSignature", "b2xk");
    assert!(is_denied(cluster.call(&cluster.master("a"), outdated)));

    cluster.ok("quota set user app send.rate=1 -c DefaultCluster");
    std::thread::scope(|scope| {
        let sends = Vec::from_iter(
            (0..10).map(|_| scope.spawn(|| cluster.call_as(app, slave, send("T", "many")))),
        );
        assert!(
            sends
                .into_iter()
                .any(|sent| RefusalKind::of(&sent.join().unwrap()) == Some(RefusalKind::Quota))
        );
    });
}

#[test]
fn a_send_that_a_slave_passes_on_under_the_signature_of_its_client_is_not_audited_as_refused() {
    let mut cluster = start(set_of_three().users());
    let master = cluster.master("a");
    let mut request = send("T", "allowed");
    Credentials::new(OPERATOR.name, OPERATOR.secret).sign(&mut request);
    let signature = request.ext.get("Signature").unwrap().to_owned();
    let passed_on = request
        .with_ext("clientAddress", "127.0.0.1")
        .with_ext("clientAccessKey", OPERATOR.name)
        .with_ext("clientSignature", &signature);
    let mut wire = Wire::connect(cluster.addr(&master)).unwrap();
    assert_code(&wire.call(&passed_on), response::SUCCESS);

    assert_code(&wire.call(&send("T", "unsigned")), response::NO_PERMISSION);
    cluster
        .program(&master)
        .wait_for_output("audit: refused user=\"\"");
    let log = cluster.program(&master).log();
    assert!(!log.contains("refused user=\"operator\""), "{log}");
}

#[test]
#[ignore = "time is its subject, so it runs alone; .ci/run runs it"]
fn no_send_fails_at_a_master_that_gets_sigterm() {
    minimq_testkit::turn::take_alone();
    let mut cluster = start(set_of_three());
    let old = cluster.master("a");
    let mut wire = Wire::connect(cluster.addr(&old)).unwrap();
    let mut send_one = || assert_code(&wire.call(&send("T", "steady")), response::SUCCESS);
    send_one();
    cluster.program(&old).signal(Signal::TERM);
    WAIT.until("another member is master", || {
        send_one();
        cluster.master("a") != old
    });
    (0..100).for_each(|_| send_one());
    assert!(cluster.program(&old).wait().success());
}

#[test]
fn a_crash_resets_connections_and_leaves_the_go_client_no_route_without_a_master() {
    let mut cluster = start(set_of_three());
    let old = cluster.master("a");
    let mut wire = Wire::connect(cluster.addr(&old)).unwrap();
    assert_code(&wire.call(&send("T", "first")), response::SUCCESS);
    cluster.kill(&old);
    assert_eq!(
        wire.next().unwrap_err().kind(),
        std::io::ErrorKind::ConnectionReset
    );
    WAIT.until("another member is master", || {
        assert!(master_in_route(&cluster, Language::Go).is_some());
        master_in_route(&cluster, Language::Rust).is_some_and(|master| master != cluster.addr(&old))
    });
}

#[test]
#[ignore = "time is its subject, so it runs alone; .ci/run runs it"]
fn no_send_fails_when_a_slave_crashes() {
    minimq_testkit::turn::take_alone();
    let mut cluster = start(set_of_three());
    let master = cluster.master("a");
    cluster.kill(slave_of(&cluster));
    assert_code(
        &cluster.call(&master, send("T", "steady")),
        response::SUCCESS,
    );
}

#[test]
fn a_send_that_no_slave_confirms_gets_a_code_that_stock_producers_retry() {
    let mut cluster = start(set_of_three());
    let master = cluster.master("a");
    for other in ["n0", "a", "a1", "a2"]
        .into_iter()
        .filter(|name| *name != master)
    {
        cluster.program(other).signal(Signal::STOP);
    }
    // A signal takes effect a moment later.
    let answer = WAIT.until("a send is not confirmed", || {
        Some(cluster.call(&master, send("T", "alone")))
            .filter(|answer| answer.code != response::SUCCESS)
    });
    assert_code(&answer, response::SERVICE_NOT_AVAILABLE);
}

#[test]
fn stock_clients_get_the_address_of_the_balancer_and_it_finds_the_master() {
    let balancer = ports::unused_address().to_string();
    let mut cluster = start(set_of_three().keys([format!("masterAddress={balancer}")]));

    let master = cluster.master("a");
    assert_eq!(master_in_route(&cluster, Language::Java).unwrap(), balancer);
    assert_eq!(
        master_in_route(&cluster, Language::Rust).unwrap(),
        cluster.addr(&master)
    );

    let consumer = json!({
        "groupName": "G",
        "consumeType": "CONSUME_PASSIVELY",
        "messageModel": "CLUSTERING",
        "consumeFromWhere": "CONSUME_FROM_LAST_OFFSET",
        "subscriptionDataSet": [],
    });
    let heartbeat = Command::request(request::HEART_BEAT)
        .with_body(json!({ "clientID": "twice", "consumerDataSet": [consumer] }).to_string());
    let mut wires = [(); 2].map(|()| Wire::connect(cluster.addr(&master)).unwrap());
    for wire in &mut wires {
        let mut answer = wire.call(&heartbeat);
        while answer.code == request::NOTIFY_CONSUMER_IDS_CHANGED {
            answer = wire.next().unwrap();
        }
        assert_code(&answer, response::SUCCESS);
    }
    let members = cluster.call(
        &master,
        Command::request(request::GET_CONSUMER_LIST_BY_GROUP).with_ext("consumerGroup", "G"),
    );
    assert_eq!(
        ConsumerIdList::from_json(&members.body)
            .unwrap()
            .consumer_id_list,
        ["twice"]
    );

    let port = ports::free(1);
    let masterz = || exchange(connect(port), &get("/masterz"));
    cluster.set_keys(&master, [format!("metricsPromExporterPort={port}")]);
    crash_and_restart_master(&mut cluster);
    assert!(masterz().starts_with(b"HTTP/1.1 503"));
    cluster.ok(&format!("electMaster -b {} --yes", cluster.addr(&master)));
    WAIT.until("the balancer would choose it", || {
        masterz().starts_with(b"HTTP/1.1 200")
    });
}

#[test]
fn consume_and_tail_go_on_through_a_failover() {
    let mut cluster = start(set_of_three());
    let mut readers = ["topic consume T -g G --idle 0", "topic tail T --last 5"]
        .map(|line| Program::spawn(cluster.command(line)));
    let mut send_and_read = |cluster: &TestCluster, body| {
        WAIT.until("the set takes it", || {
            cluster.call(&cluster.master("a"), send("T", body)).code == response::SUCCESS
        });
        for reader in &mut readers {
            reader.wait_for_line(body);
        }
    };
    send_and_read(&cluster, "before-the-crash");
    cluster.kill(&cluster.master("a"));
    send_and_read(&cluster, "after-the-crash");
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn tail_outlasts_a_set_that_is_down() {
    let mut cluster = start(set_of_three());
    let mut tail = Program::spawn(cluster.command("topic tail T --last 5"));
    let send_one = |cluster: &TestCluster, body| {
        WAIT.until("the set takes it", || {
            cluster.call(&cluster.master("a"), send("T", body)).code == response::SUCCESS
        });
    };
    send_one(&cluster, "before-the-outage");
    tail.wait_for_line("before-the-outage");
    for member in ["a", "a1", "a2"] {
        cluster.kill(member);
    }
    tail.wait_for_output("mqadmin topic tail:");
    for member in ["a", "a1", "a2"] {
        cluster.start(member);
    }
    send_one(&cluster, "after-the-outage");
    tail.wait_for_line("after-the-outage");
}

#[test]
fn settings_that_would_have_no_effect_in_a_failover_are_named() {
    let mut cluster = start(set_of_three());
    let slave = slave_of(&cluster);
    cluster.stop(slave);
    cluster.set_keys(slave, ["masterAddress=0.0.0.0:10911"]);
    assert!(
        cluster
            .refused_start(slave)
            .contains("masterAddress is \"0.0.0.0:10911\": give the address at which clients")
    );

    cluster.set_keys(
        slave,
        [
            "masterAddress=127.0.0.1:1",
            "quickFailover=true",
            "minInSyncReplicas=1",
        ],
    );
    cluster.start(slave);
    cluster
        .program(slave)
        .wait_for_output("quickFailover=true has no effect");
    let findings = cluster.run("cluster health").out;
    for key in ["masterAddress", "minInSyncReplicas"] {
        assert!(
            findings.contains(&format!("members differ: {key} of broker-a")),
            "{findings}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "time is its subject, so it runs alone; .ci/run runs it"]
async fn our_producer_loses_at_most_one_send_to_a_silent_master() {
    minimq_testkit::turn::take_alone();
    let mut cluster = start(set_of_three());
    let client = cluster.client().await;
    let producer = client.producer("P").build().await.unwrap();
    let send = || producer.send(minimq_client::Message::new("T", "steady"));
    send().await.unwrap();
    let old = cluster.master("a");
    cluster.program(&old).signal(Signal::STOP);
    WAIT.until("another member has taken over", || {
        let master = cluster.master("a");
        master != old && cluster.call(&master, self::send("T", "probe")).code == response::SUCCESS
    });
    let _may_time_out = send().await;
    send().await.unwrap();
}

/// No needless elections. `MINIMQ_SOAK_S` sets the duration of each test in seconds.
mod soak {
    use std::time::{Duration, Instant};

    use super::*;

    fn start_three_machines() -> TestCluster {
        start(
            set_of_three()
                .three_name_servers()
                .keys(["flushDiskType=SYNC_FLUSH", "brokerHeartbeatInterval=250"]),
        )
    }

    /// Sends without a pause, and asserts that the master stays. Returns how many sends have succeeded.
    fn send_without_an_election(cluster: &TestCluster) -> usize {
        let epoch = || {
            let state = WAIT.until("a leader", || {
                Some(cluster.run("getSyncStateSet -b broker-a")).filter(|run| run.status == 0)
            });
            state
                .out
                .lines()
                .find(|line| line.starts_with("#MasterEpoch"))
                .unwrap()
                .to_owned()
        };
        let before = epoch();
        let seconds = std::env::var("MINIMQ_SOAK_S").map_or(30, |seconds| seconds.parse().unwrap());
        let end = Instant::now() + Duration::from_secs(seconds);
        let mut wire = Wire::connect(cluster.addr(&cluster.master("a"))).unwrap();
        let mut stored = 0;
        while Instant::now() < end {
            (0..64).for_each(|number| wire.send(number, 0, "x".repeat(1024)).unwrap());
            stored += (0..64)
                .filter(|_| wire.next().unwrap().code == response::SUCCESS)
                .count();
        }
        assert_eq!(epoch(), before);
        stored
    }

    #[test]
    #[ignore = "a soak; .ci/run full runs it"]
    fn full_load_beside_busy_cores_causes_no_election() {
        minimq_testkit::turn::take_alone();
        let cluster = start_three_machines();
        let spin = |_| {
            let mut command = std::process::Command::new("sh");
            command.args(["-c", "while :; do :; done"]);
            Program::spawn(command)
        };
        let _busy =
            Vec::from_iter((0..std::thread::available_parallelism().unwrap().get()).map(spin));
        assert!(send_without_an_election(&cluster) > 0);
    }

    #[test]
    #[ignore = "a soak; .ci/run full runs it"]
    fn syncs_of_two_seconds_cause_no_election() {
        minimq_testkit::turn::take_alone();
        const SYNCS: &str = "fsync,fdatasync,msync";
        let mut cluster = start_three_machines();
        let slowed = ["n0", "n1", "n2", "a", "a1", "a2"].map(|name| {
            let mut command = std::process::Command::new("strace");
            command.args([
                "-f",
                "-e",
                &format!("trace={SYNCS}"),
                "-e",
                &format!("inject={SYNCS}:delay_enter=2s"),
            ]);
            command.args(["-p", &cluster.program(name).pid().to_string()]);
            let tracer = Program::spawn(command);
            tracer.wait_for_output("attached");
            tracer
        });
        send_without_an_election(&cluster);
        assert!(
            slowed
                .iter()
                .any(|tracer| tracer.log().contains("(DELAYED)"))
        );
    }
}
