//! `cluster health` gives each state of a group its one finding, with a remedy that works when it is pasted.

use std::time::Duration;

use minimq_client::{Client, Delivery, Outcome, StartFrom};
use serde_json::{Value, json};

use super::failing_consumer::fill;
use super::support::{Lab, Run, WAIT, commit, exit, runtime};
use super::users::with_users;

/// The arguments of each command in a finding's remedy.
pub(crate) fn commands_of(finding: &Value) -> Vec<String> {
    let quoted = finding["remedy"].as_str().unwrap().split('`');
    let commands = quoted.filter_map(|text| text.strip_prefix("mqadmin "));
    // The names in these tests have no spaces, so a shell would only take the quotes away.
    commands.map(|command| command.replace('\'', "")).collect()
}

pub(crate) fn findings_in(health: &Run) -> Vec<Value> {
    let report: Value = serde_json::from_str(&health.out).unwrap_or_default();
    report["findings"].as_array().cloned().unwrap_or_default()
}

fn findings(lab: &Lab) -> Vec<Value> {
    findings_in(&lab.line("cluster health --stuck 2 --late 1 --json"))
}

/// Each finding as `GROUP: KIND`, in the order of the alphabet.
fn kinds_by_group(findings: &[Value]) -> Vec<String> {
    let mut kinds = Vec::from_iter(findings.iter().map(|finding| {
        let what = finding["what"].as_str().unwrap();
        let group = what.split("group ").nth(1).unwrap_or(what);
        let group = group.split([':', ' ']).next().unwrap();
        format!("{group}: {}", finding["kind"].as_str().unwrap())
    }));
    kinds.sort();
    kinds
}

async fn handle(group: &str, message: Delivery) -> Outcome {
    let is_bad = &message.body()[..] == b"bad";
    match group {
        // This is the handler's work, not a wait of the test.
        "slow" => tokio::time::sleep(Duration::from_millis(300)).await,
        "hung" | "hung-receiver" if is_bad => std::future::pending().await,
        "all-hung" => std::future::pending().await,
        "failing" if is_bad => return Outcome::Reject,
        _ => {}
    }
    Outcome::Done
}

#[test]
fn each_state_of_a_group_gets_its_finding_and_no_other() {
    let (lab, runtime) = (Lab::start(&[], 1), runtime());
    lab.topic("T", 2);
    fill(&lab, ("T", "broker-a", 0), "A", &["a", "bad", "b"]);
    fill(&lab, ("T", "broker-a", 1), "A", &["c"]);
    // One handler for sixteen queues, so that most of them stand still for longer than `--stuck`.
    lab.topic("Backlog", 16);
    lab.ok("topic produce Backlog --count 2000 --size 10");
    for group in ["stopped", "paused"] {
        lab.ok(&format!("group create {group}"));
        commit(&lab, group, "T", 0);
    }
    lab.ok("group pause paused");
    let _members = runtime.block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        let mut members = Vec::new();
        for group in [
            "sound",
            "slow",
            "hung",
            "hung-receiver",
            "all-hung",
            "failing",
            "paused",
            "misspelt",
        ] {
            let member = client.push_consumer(group).start_from(StartFrom::Beginning);
            let member = match group {
                "slow" => member.subscribe("Backlog", "*").concurrency(1),
                "misspelt" => member.subscribe("Ordrs", "*"),
                _ => member.subscribe("T", "*"),
            };
            let member = member.receiving(group == "hung-receiver");
            members.push(
                member
                    .run(move |message| handle(group, message))
                    .await
                    .unwrap(),
            );
        }
        (client, members)
    });
    let expected = [
        "all-hung: member without progress",
        "failing: dead letters",
        "hung-receiver: blocked queue",
        "hung: blocked queue",
        "misspelt: subscribed topic missing",
        "paused: group paused",
        "slow: group stays behind",
        "stopped: group without consumers",
    ];
    let mut found = Vec::new();
    WAIT.attempt(|| {
        found = findings(&lab);
        let kinds = kinds_by_group(&found);
        assert!(
            !kinds.contains(&"slow: blocked queue".to_owned()),
            "{found:#?}"
        );
        kinds == expected
    });
    assert_eq!(kinds_by_group(&found), expected, "{found:#?}");

    for finding in &found {
        assert_eq!(
            finding["kind"] == "blocked queue",
            finding["message"]["keys"] == json!(["bad"]),
            "{finding}"
        );
        for command in commands_of(finding) {
            let run = lab.line(&command);
            assert_eq!(run.status, 0, "{command}: {run:?}");
        }
    }
    WAIT.until("the remedies to work", || {
        let kinds = kinds_by_group(&findings(&lab)).join("\n");
        ["blocked", "paused", "misspelt"]
            .iter()
            .all(|word| !kinds.contains(word))
    });
}

#[test]
fn closed_routes_are_found() {
    let lab = Lab::start(&[], 1);
    assert_eq!(lab.line("wipeWritePerm -b broker-a").status, 0);
    let health = lab.line("cluster health --check --json");
    assert!(
        health.status == exit::INCOMPLETE
            && health
                .out
                .contains("Sends are refused: the routes are closed"),
        "{health:?}"
    );
    let [finding] = &findings_in(&health)[..] else {
        panic!("{health:?}")
    };
    lab.ok(&commands_of(finding)[0]);
    lab.ok("cluster health --check");
}

#[test]
fn a_sound_cluster_has_no_finding_for_a_user_with_few_rights() {
    let lab = with_users(1, 1);
    for line in [
        "topic create Orders --queues 1",
        "user create app -p app-hidden",
        "user grant app Pub,Sub Topic:Orders Group:shop",
        "group create billing",
        "group seek billing -t Orders --to start",
        "topic produce Orders bad",
        "group skip billing -t Orders -b broker-a --queue 0 --offset 0 --dead-letter",
    ] {
        let line = format!("{line} --access-key root --secret-key root-hidden");
        WAIT.until(&line, || lab.line(&line).status == 0);
    }
    WAIT.until("the dead letter", || {
        !findings_in(&lab.line("cluster health --json --access-key root --secret-key root-hidden"))
            .is_empty()
    });
    let health = lab.verb_json("cluster health --access-key app --secret-key app-hidden");
    assert_eq!(health["findings"], json!([]), "{health}");
}

#[test]
fn after_a_restart_a_group_with_old_messages_is_not_known_to_be_idle() {
    let lab = Lab::start(&[], 1);
    lab.topic("Prices", 1);
    lab.send("Prices", "first", "");
    lab.stored("Prices", 1);
    lab.ok("group create cache");
    commit(&lab, "cache", "Prices", 0);
    let idle_seconds = || {
        let listed = lab.line("group list --idle 0s --json");
        let groups: serde_json::Value = serde_json::from_str(&listed.out).ok()?;
        groups[0]["idleSeconds"].as_u64()
    };
    WAIT.until("an idle group", || idle_seconds() >= Some(3));
    let restart = std::time::Instant::now();
    runtime().block_on(async {
        let broker = minimq::Role::Broker(0);
        lab.cluster.stop_role(broker).await.unwrap();
        lab.cluster.start_role(broker).await.unwrap();
    });
    assert!(WAIT.until("the group", idle_seconds) <= restart.elapsed().as_secs() + 1);
}

#[test]
fn abandoned_groups_are_counted_listed_and_deleted_together() {
    let lab = Lab::start(&[], 1);
    lab.topic("Prices", 1);
    lab.send("Prices", "first", "");
    lab.stored("Prices", 1);
    for number in 0..14 {
        lab.ok(&format!("group create cache-{number}"));
        commit(&lab, &format!("cache-{number}"), "Prices", 0);
    }
    let health = lab.ok("cluster health");
    assert_eq!(health.matches("WARN").count(), 10, "{health}");
    assert!(
        health.contains("And 4 more of the kind \"group without consumers\"")
            && !health.contains("delete"),
        "{health}"
    );
    assert_eq!(lab.ok("cluster health --all").matches("WARN").count(), 14);
    assert_eq!(findings(&lab).len(), 14);

    assert_eq!(
        lab.verb_json("group delete cache-0 cache-1"),
        json!({ "groups": ["cache-0", "cache-1"] })
    );
    lab.ok("group pause cache-2");
    let _member = super::failing_consumer::Service::start(
        &lab,
        "cache-3",
        "Prices",
        super::failing_consumer::Fault::Hangs,
    );
    assert_eq!(lab.verb_json("group list --idle 1h"), json!([]));
    assert_eq!(
        lab.verb_json("group delete --idle 1h"),
        json!({ "groups": [] })
    );
    let idle = || {
        lab.verb_json("group list --idle 1ms")
            .as_array()
            .unwrap()
            .len()
    };
    WAIT.until("all but the paused and the running group", || idle() == 10);
    let preview = lab.line("group delete --idle 1ms --dry-run");
    assert!(
        preview.err.contains("10 groups are idle: cache-"),
        "{preview:?}"
    );
    assert_eq!(
        lab.ok("group delete --idle 1ms"),
        "10 groups are deleted.\n"
    );
    assert_eq!(lab.ok("group list").matches("cache-").count(), 2);
    lab.fails("group delete cache-2 --idle 1d", exit::USAGE);
}

#[test]
fn clients_are_listed_with_their_users_for_those_who_may_see_them() {
    let (lab, runtime) = (with_users(2, 1), runtime());
    for line in [
        "topic create Orders",
        "user create app -p app-hidden",
        "user create other -p other-hidden",
        "user grant app Pub,Sub Topic:Orders Group:billing",
    ] {
        lab.ok(&format!(
            "{line} --access-key root --secret-key root-hidden"
        ));
    }
    let (client, _member) = runtime.block_on(async {
        let builder = Client::builder().name_servers(lab.name_server());
        let builder = builder.credentials(minimq_client::Credentials::new("app", "app-hidden"));
        let client = builder.build().await.unwrap();
        let member = client.push_consumer("billing").subscribe("Orders", "*");
        let member = member.run(|_| async {}).await.unwrap();
        (client, member)
    });
    let listed = |user: &str| {
        let mut clients = lab.verb_json(&format!(
            "cluster clients --access-key {user} --secret-key {user}-hidden"
        ));
        std::mem::take(clients.as_array_mut().unwrap())
    };
    for user in ["root", "app"] {
        let [one] = &listed(user)[..] else {
            panic!("{:?}", listed(user))
        };
        let seen = json!([
            one["user"],
            one["clientId"],
            one["host"],
            one["consumerGroups"]
        ]);
        assert_eq!(
            seen,
            json!(["app", client.client_id(), "127.0.0.1", ["billing"]])
        );
        assert!(
            one["version"]
                .as_str()
                .unwrap()
                .contains(env!("CARGO_PKG_VERSION")),
            "{one}"
        );
    }
    assert!(listed("other").is_empty());
}
