//! A message that blocks a queue: `cluster health`, `group skip` and `group move`.

use minimq_client::{Client, Filter};
use serde_json::{Value, json};

use super::failing_consumer::{Fault, Service, dead_letters, fill};
use super::support::{Lab, WAIT, commit, exit, runtime};

/// Queue 0 of both brokers and queue 1 of `broker-a` have a bad message.
fn blocked() -> Lab {
    let lab = Lab::start(&[], 2);
    lab.topic("T", 2);
    fill(&lab, ("T", "broker-a", 0), "A", &["a0", "bad-a1", "a2"]);
    fill(&lab, ("T", "broker-a", 1), "A", &["bad-b0", "b1"]);
    fill(&lab, ("T", "broker-b", 0), "A", &["c0", "bad-c1"]);
    lab.stored("T", 7);
    lab
}

/// Waits until the diagnosis names these keys, and returns its findings.
fn until_blockers(lab: &Lab, keys: &[&str]) -> Vec<Value> {
    WAIT.until(&format!("the blockers {keys:?}"), || {
        let run = lab.line("cluster health --stuck 1 -o json");
        let told: Value = serde_json::from_str(&run.out).ok()?;
        let mut found = told["findings"].as_array()?.clone();
        found.retain(|one| one["kind"] == "blocked queue");
        found.sort_by_key(|one| one["message"]["keys"].to_string());
        let named = found.iter().map(|one| &one["message"]["keys"][0]);
        named.eq(keys).then_some(found)
    })
}

fn a_running_group_gets_past(fault: Fault) {
    let lab = blocked();
    let service = Service::start(&lab, "G", "T", fault);
    let found = until_blockers(&lab, &["bad-a1", "bad-b0", "bad-c1"]);
    let id = found[0]["message"]["id"].as_str().unwrap();
    let what = format!("group G: message {id} (key bad-a1) at offset 1 blocks T-broker-a-0");
    assert_eq!(found[0]["what"], what);
    let remedy = found[0]["remedy"].as_str().unwrap();
    let command = remedy.split('`').nth(1).unwrap();
    let command = command.strip_prefix("mqadmin ").unwrap();

    let error = lab.fails(
        "group skip G -t T -b broker-a -i 0 --offset 0",
        exit::REFUSED,
    );
    assert!(error.contains("is at offset 1 of that queue"), "{error}");
    let json_of =
        |line: &str| -> Value { serde_json::from_str(&lab.ok(&format!("{line} --json"))).unwrap() };
    assert_eq!(json_of(&format!("{command} --dry-run"))["dryRun"], true);
    let done = json_of(command);
    assert_eq!((&done["id"], &done["online"]), (&json!(id), &json!(true)));
    service.gets("a2", 1);
    let letters = dead_letters(&lab, "G", 1);
    assert_eq!(
        (&letters[0]["id"], &letters[0]["topic"]),
        (&json!(id), &json!("T"))
    );
    until_blockers(&lab, &["bad-b0", "bad-c1"]);
    lab.fails(command, exit::REFUSED);

    lab.ok("group skip G -t T -b broker-a -i 1 --offset 0");
    service.gets("b1", 1);
    until_blockers(&lab, &["bad-c1"]);
    dead_letters(&lab, "G", 1);
    let count = |body| service.consumed().iter().filter(|one| *one == body).count();
    assert_eq!((count("a0"), count("c0")), (1, 1));

    lab.ok("group move G -t T -b broker-b -i 0 --from 1 --to 0");
    service.gets("c0", 2);
    service.mend();
    lab.ok("dlq replay G --all");
    service.gets("bad-a1", 1);
    assert_eq!((count("a0"), count("bad-b0")), (1, 0));
}

#[test]
fn an_ordered_group_gets_past_the_message_that_the_diagnosis_names() {
    a_running_group_gets_past(Fault::FailsInOrder);
}

#[test]
fn a_concurrent_group_gets_past_the_message_that_the_diagnosis_names() {
    a_running_group_gets_past(Fault::Hangs);
}

#[test]
fn a_stopped_group_moves_in_one_queue_only() {
    let lab = blocked();
    let service = Service::start(&lab, "G", "T", Fault::FailsInOrder);
    until_blockers(&lab, &["bad-a1", "bad-b0", "bad-c1"]);
    service.stop();
    // Queues 0 and 1 of `broker-a`, then those of `broker-b`.
    let offsets = || {
        let progress = lab.json("consumerProgress -g G");
        let queues = progress["queues"].as_array().unwrap().iter();
        let queues = queues.filter(|one| one["topic"] == "T");
        Vec::from_iter(queues.map(|one| one["consumerOffset"].as_i64().unwrap()))
    };
    WAIT.until("the last commits", || offsets() == [1, 0, 1, 0]);
    let queue = "G -t T -b broker-a -i 0";
    let done = lab.json(&format!("group skip {queue} --offset 1 --dead-letter"));
    assert_eq!((&done["to"], &done["online"]), (&json!(2), &json!(false)));
    assert_eq!(offsets(), [2, 0, 1, 0]);
    let letter = &dead_letters(&lab, "G", 1)[0];
    assert!(
        letter["error"]
            .as_str()
            .unwrap()
            .contains("blocked its queue")
    );
    let by_address = format!("G -t T -b {} -i 0", lab.broker(0));
    lab.ok(&format!("group move {by_address} --from 2 --to 3"));
    for (line, status, named) in [
        (
            &*format!("group skip {queue} --offset 1"),
            exit::REFUSED,
            "at offset 3",
        ),
        (
            &format!("group skip {queue} --offset 3"),
            exit::NOT_FOUND,
            "at the end",
        ),
        (
            &format!("group skip {queue} --offset x"),
            exit::USAGE,
            "whole number",
        ),
        (
            &format!("group move {queue} --from 2 --to 0"),
            exit::REFUSED,
            "not at 2",
        ),
        (
            &format!("group move {queue} --from 3 --to 4"),
            exit::USAGE,
            "from 0 to 3",
        ),
        (
            "group skip G -t T -b broker-a -i 9 --offset 0",
            exit::NOT_FOUND,
            "no queue 9",
        ),
        (
            "group skip G -t T -b broker-x -i 0 --offset 0",
            exit::NOT_FOUND,
            "broker-x",
        ),
        (
            "group skip Nobody -t T -b broker-a -i 0 --offset 0",
            exit::NOT_FOUND,
            "Nobody",
        ),
    ] {
        let error = lab.fails(line, status);
        assert!(error.contains(named), "{line}: {error}");
    }
    assert_eq!(offsets(), [3, 0, 1, 0]);

    // The broker checks too, in case the group moves between the tool's look and its request.
    commit(&lab, "G", "T", 2);
    runtime().block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        let queue = minimq_client::MessageQueue::new("T", "broker-a", 0);
        let moved = client.admin().move_to_dead_letters("G", &queue, 1).await;
        assert!(moved.unwrap_err().to_string().contains("not at 1"));
    });
    dead_letters(&lab, "G", 1);
}

#[test]
fn members_that_would_not_follow_are_refused() {
    let lab = Lab::shared();
    lab.topic("Unmoved", 1);
    let runtime = runtime();
    let _members = runtime.block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        let all = client.push_consumer("UnmovedAllCG").broadcast(true);
        let all = all.subscribe("Unmoved", Filter::all()).run(|_| async {});
        let all = all.await.unwrap();
        let pulling = client.pull_consumer("UnmovedPullCG");
        let pulling = pulling.subscribe("Unmoved", Filter::all()).start().await;
        (all, pulling.unwrap(), client)
    });
    for (group, named) in [
        ("UnmovedAllCG", "broadcasts"),
        ("UnmovedPullCG", "stop them"),
    ] {
        let line = format!("group move {group} -t Unmoved -b broker-a -i 0 --from 0 --to 0");
        WAIT.until(named, || lab.line(&line).err.contains(named));
    }
}
