//! Why messages arrive late: lag as a time, its trend, and the warning of a group that stays behind.

use std::time::Duration;

use minimq_common::clock::Clock;
use minimq_protocol::Command;
use minimq_protocol::code::{request, response};
use minimq_remoting::{Client, ClientConfig};
use minimq_test_servers::{LocalBroker, LocalCluster};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::support::{Lab, WAIT, bare, runtime};
use super::terminal::on_terminal;

/// A member of a group in queue 0 of topic T, which fetches and commits only when the test says so.
struct Member {
    client: Client,
    runtime: Runtime,
    broker: String,
    group: &'static str,
}

impl Member {
    fn join(broker: &str, group: &'static str, tags: &str) -> Self {
        let runtime = runtime();
        let client = runtime.block_on(async { Client::new(ClientConfig::default()).unwrap() });
        let member = Self {
            client,
            runtime,
            broker: broker.to_owned(),
            group,
        };
        let heartbeat = json!({ "clientID": "member", "consumerDataSet": [{
            "groupName": group, "consumeType": "CONSUME_ACTIVELY", "messageModel": "CLUSTERING",
            "subscriptionDataSet": [{ "topic": "T", "subString": tags, "expressionType": "TAG", "subVersion": 1 }],
        }] });
        let request =
            Command::request(request::HEART_BEAT).with_body(heartbeat.to_string().into_bytes());
        assert_eq!(member.call(request, "").code, response::SUCCESS);
        member.commit(0);
        member
    }

    fn call(&self, request: Command, fields: &str) -> Command {
        let fields = format!("consumerGroup={} topic=T queueId=0 {fields}", self.group);
        let pairs = fields.split(' ').filter_map(|pair| pair.split_once('='));
        let request = pairs.fold(request, |request, (name, value)| {
            request.with_ext(name, value)
        });
        self.runtime.block_on(async {
            self.client
                .call(&self.broker, request, Duration::from_secs(30))
                .await
                .unwrap()
        })
    }

    fn code_of(&self, code: i32, fields: &str) -> i32 {
        self.call(Command::request(code), fields).code
    }

    fn commit(&self, offset: i64) {
        assert_eq!(
            self.code_of(
                request::UPDATE_CONSUMER_OFFSET,
                &format!("commitOffset={offset}")
            ),
            response::SUCCESS
        );
    }

    fn pull(&self, offset: i64) -> i32 {
        self.code_of(
            request::PULL_MESSAGE,
            &format!(
                "queueOffset={offset} maxMsgNums=32 sysFlag=0 commitOffset=0 suspendTimeoutMillis=0 subVersion=0"
            ),
        )
    }
}

fn lag_of(name_server: &str, group: &str) -> Value {
    let run = bare(&format!("group describe {group} --json -n {name_server}"));
    let described: Value = serde_json::from_str(&run.out).unwrap();
    described["topics"][0].clone()
}

#[test]
fn groups_that_stay_behind_are_named_with_their_lag_time_and_trend() {
    let runtime = runtime();
    let (clock, time) = Clock::manual(Clock::system().now_ms());
    let cluster = runtime.block_on(async { LocalCluster::start(1) });
    let mut broker = LocalBroker::new(cluster.broker_keys("broker-a", "127.0.0.1"));
    broker.environment.clock = clock;
    runtime.block_on(broker.open());
    let (name_server, addr) = (
        cluster.name_servers().remove(0),
        format!("127.0.0.1:{}", broker.addr().port()),
    );
    let run = |line: &str| {
        runtime.block_on(broker.settle());
        let run = bare(&format!("{line} -n {name_server}"));
        assert_eq!(run.status, 0, "{line}: {run:?}");
        run.out
    };
    let produce = |count| {
        run(&format!(
            "topic produce T --tags order {}",
            "m ".repeat(count)
        ))
    };
    run("topic create T --queues 1");
    let [pulling, receiving, prompt, stopped] =
        ["pulling", "receiving", "prompt", "stopped"].map(|group| Member::join(&addr, group, "*"));
    let [_picky, picky_stopped] =
        ["picky", "pickyStopped"].map(|group| Member::join(&addr, group, "refund"));
    produce(10);
    assert!(!run("cluster health").contains("stays behind"));
    let one_message = "maxMsgNums=1 invisibleTime=600000 pollTime=0 initMode=0";
    assert_eq!(
        receiving.code_of(request::POP_MESSAGE, one_message),
        response::SUCCESS
    );
    for member in [&stopped, &picky_stopped] {
        member.code_of(request::UNREGISTER_CLIENT, "clientID=member");
    }

    time.advance(Duration::from_secs(70));
    produce(70);
    pulling.commit(7);
    prompt.commit(80);
    let health = run("cluster health");
    for finding in [
        "group stays behind: group pulling: a lag of 73 in T, whose oldest message has waited 70 s",
        "group stays behind: group receiving: a lag of 80 in T",
        "group without consumers: group stopped: 80 messages wait",
    ] {
        assert!(health.contains(finding), "{health}");
    }
    assert!(
        !health.contains("prompt") && !health.contains("picky"),
        "{health}"
    );
    assert!(!run("cluster health --late 2m").contains("stays behind"));
    // In 70 s, 7 messages were committed and 70 arrived.
    let lag = lag_of(&name_server, "pulling");
    assert_eq!(
        (&lag["lagMillis"], &lag["outRate"]),
        (&json!(70_000), &json!(0.1))
    );
    // The first sample may be from before the first ten messages.
    assert!(
        (1.0..1.2).contains(&lag["inRate"].as_f64().unwrap()),
        "{lag}"
    );
    for line in ["group list", "group describe pulling", "topic describe T"] {
        let shown = on_terminal(&name_server, line, "", true).1;
        assert!(
            shown.contains("70 s") && shown.contains("growing"),
            "{shown}"
        );
    }

    runtime.block_on(async {
        broker.restart().await;
        broker.settle().await;
    });
    assert_eq!(lag_of(&name_server, "pulling")["lagMillis"], 70_000);
    runtime.block_on(broker.stop());
}

#[test]
fn messages_that_a_deployed_filter_has_dropped_do_not_wait_for_a_commit() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 1);
    let member = Member::join(lab.broker(0), "G", "*");
    lab.ok("filter attach -g G -t T --where $.total=2");
    let lag = || lag_of(lab.name_server(), "G");
    lab.ok(r#"topic produce T {"total":1} {"total":2} {"total":3} {"total":4}"#);
    lab.stored("T", 4);
    WAIT.until("the filter", || member.pull(0) == response::SUCCESS);
    assert!(lag()["lagMillis"].as_i64() > Some(0));
    // The filter has dropped the two messages from this offset on.
    member.commit(2);
    assert_eq!((&lag()["lag"], &lag()["lagMillis"]), (&json!(2), &json!(0)));

    lab.ok(r#"topic produce T {"total":5}"#);
    lab.stored("T", 5);
    member.pull(4);
    assert_eq!(lag()["lagMillis"], 0);

    // Without the filter, a member that starts again gets these messages.
    lab.ok("filter detach -g G -t T");
    assert_eq!(member.pull(2), response::SUCCESS);
    assert!(lag()["lagMillis"].as_i64() > Some(0));
}

/// A new master has not filtered these messages itself either.
#[test]
fn dropped_messages_that_the_master_has_not_seen_raise_no_alarm() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 1);
    let member = Member::join(lab.broker(0), "G", "*");
    lab.ok("filter attach -g G -t T --where $.total=2");
    lab.ok(r#"topic produce T {"total":2} {"total":3} {"total":4}"#);
    lab.stored("T", 3);
    let is_behind = || {
        lab.line("cluster health --late 1 --stuck 1 --timeout 1s")
            .out
            .contains("stays behind")
    };
    member.commit(0);
    WAIT.until("the alarm for the first message", is_behind);
    member.commit(1);
    assert!(!is_behind());
}
