//! `cluster health`: findings that need a specially prepared cluster.

use minimq_client::{Client, Filter, StartFrom};
use serde_json::Value;

use super::support::{Lab, WAIT, finish, runtime, tool};

/// A module that runs forever.
const ENDLESS: &str = "(module (memory (export \"memory\") 1) (func (export \"minimq_filter_abi_1\")) \
    (func (export \"filter\") (result i32) (loop $on (br $on)) (i32.const 1)))";

fn finding(lab: &Lab, kind: &str) -> Option<Value> {
    // The status is 4 if a member joins or leaves during the diagnosis.
    let run = lab.line("cluster health -o json");
    let told: Value = serde_json::from_str(&run.out).ok()?;
    let mut findings = told["findings"].as_array()?.iter();
    findings.find(|one| one["kind"] == kind).cloned()
}

#[test]
fn queues_that_no_member_consumes_are_reported() {
    let lab = Lab::start(&[], 1);
    lab.topic("HalfOne", 2);
    lab.topic("HalfTwo", 2);
    // Each member only consumes half of the queues of its topic. The other half is assigned to the member that has not
    // subscribed to the topic.
    let runtime = runtime();
    let _members = runtime.block_on(async {
        let mut members = Vec::new();
        for topic in ["HalfOne", "HalfTwo"] {
            let client = Client::connect(lab.name_server()).await.unwrap();
            let consumer = client
                .push_consumer("HalfCG")
                .subscribe(topic, Filter::all())
                .run(|_| async {})
                .await
                .unwrap();
            members.push((client, consumer));
        }
        members
    });
    let found = WAIT.until("queues without owner", || {
        let found = finding(&lab, "queues without owner")?;
        let what = found["what"].as_str()?.to_owned();
        (what.contains("HalfOne-broker-a-") && what.contains("HalfTwo-broker-a-")).then_some(what)
    });
    assert!(found.starts_with("group HalfCG: "), "{found}");
}

#[test]
fn a_new_member_without_progress_is_reported_and_its_group_has_a_lag() {
    let lab = Lab::start(&[], 1);
    lab.topic("Stuck", 2);
    for queue in [0, 0, 1] {
        lab.send("Stuck", "hello", &format!("-b broker-a -i {queue}"));
    }
    lab.stored("Stuck", 3);
    let runtime = runtime();
    let (_members, stuck) = runtime.block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        let consumer = |group| {
            let consumer = client.push_consumer(group).start_from(StartFrom::Beginning);
            consumer.subscribe("Stuck", Filter::all())
        };
        let stuck = consumer("StuckCG")
            .run(|_| std::future::pending::<()>())
            .await;
        let busy = consumer("BusyCG").run(|_| async {}).await;
        let id = client.client_id().to_owned();
        ((client.clone(), stuck.unwrap(), busy.unwrap()), id)
    });
    let told = WAIT.until("the stuck member", || {
        let run = lab.line("cluster health --stuck 1");
        run.out
            .contains("member without progress")
            .then_some(run.out)
    });
    let line = format!("WARN member without progress: {stuck} in group StuckCG holds messages: ");
    let line = told.lines().find_map(|one| one.strip_prefix(&line));
    let queues = line.unwrap_or_else(|| panic!("{told}"));
    assert!(queues.contains("2 of Stuck-broker-a-0"), "{told}");
    assert!(!told.contains("BusyCG"), "{told}");

    let progress = lab.json("consumerProgress -g StuckCG");
    assert_eq!(progress["diffTotal"], 3, "{progress}");
    let skipped = lab.json("skipAccumulatedMessage -g StuckCG -t Stuck");
    assert_eq!(skipped["online"], true, "{skipped}");
    WAIT.until("the lag to go", || {
        let progress = lab.json("consumerProgress -g StuckCG");
        (progress["diffTotal"] == 0).then_some(())
    });
}

#[test]
fn a_failing_filter_is_reported_with_its_last_error() {
    let lab = Lab::start(&[], 1);
    lab.topic("Endless", 1);
    WAIT.until("the filter server in the route", || {
        let route = lab.json("topicRoute -t Endless");
        (!route["filterServerTable"].as_object()?.is_empty()).then_some(())
    });
    lab.send("Endless", "hello", "-b broker-a -i 0");
    let runtime = runtime();
    let _member = runtime.block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        let consumer = client
            .push_consumer("EndlessCG")
            .start_from(StartFrom::Beginning)
            .subscribe("Endless", Filter::wasm(ENDLESS))
            .run(|_| async {})
            .await
            .unwrap();
        (client, consumer)
    });
    let found = WAIT.until("the filter", || finding(&lab, "filter failing"));
    let what = found["what"].as_str().unwrap();
    assert!(what.starts_with("Endless@EndlessCG at "), "{found}");
    assert!(found["remedy"].to_string().contains("--where"), "{found}");
    assert!(!found["reason"].as_str().unwrap().is_empty(), "{found}");
    let list = lab.json("filter list");
    assert!(list[0]["filters"][0]["lastError"].is_string(), "{list}");
}

#[test]
fn name_servers_that_know_other_brokers_are_reported() {
    let (one, other) = (Lab::start(&[], 1), Lab::start(&[], 1));
    let servers = format!("{};{}", one.name_server(), other.name_server());
    let run = finish(tool().args(["cluster", "health", "-n", &servers]));
    assert_eq!(run.status, 0, "{run:?}");
    let told = run
        .out
        .lines()
        .find(|line| line.starts_with("ERROR name servers disagree: "))
        .unwrap_or_else(|| panic!("{run:?}"));
    for addr in [
        one.name_server(),
        other.name_server(),
        one.broker(0),
        other.broker(0),
    ] {
        assert!(told.contains(addr), "{told}");
    }
}
