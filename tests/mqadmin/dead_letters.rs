//! `dlq list`, `dlq replay` and `dlq discard`.

use minimq::Role;
use minimq_client::Client;
use serde_json::{Value, json};

use super::failing_consumer::{Fault, Service, bury, dead_letters, fill};
use super::support::{Lab, WAIT, exit, runtime};
use super::terminal::on_terminal;

fn keys(letters: &[Value]) -> Vec<&str> {
    let keys = letters.iter().map(|one| one["keys"][0].as_str().unwrap());
    let mut keys: Vec<&str> = keys.collect();
    keys.sort_unstable();
    keys
}

fn diagnosed(lab: &Lab) -> Option<String> {
    let text = lab.line("cluster health --stuck 1").out;
    let mut lines = text.lines();
    let found = lines.find_map(|line| line.strip_prefix("WARN dead letters: "));
    found.map(str::to_owned)
}

#[test]
fn selections_at_two_brokers_are_handled_and_no_longer_count() {
    let lab = Lab::start(&[], 2);
    lab.topic("T", 1);
    let service = Service::start(&lab, "G", "T", Fault::Rejects);
    assert_eq!(dead_letters(&lab, "G", 0).len(), 0);
    fill(&lab, ("T", "broker-a", 0), "A", &["bad1", "bad2", "bad3"]);
    fill(&lab, ("T", "broker-b", 0), "B", &["bad4", "bad5", "bad6"]);
    let first = dead_letters(&lab, "G", 6);
    let later = first[5]["stored"].as_i64().unwrap() + 1;
    WAIT.until("a later millisecond", || {
        minimq_common::clock::Clock::system().now_ms() >= later
    });
    fill(&lab, ("T", "broker-a", 0), "A", &["bad7", "bad8"]);
    let all = dead_letters(&lab, "G", 8);
    let of = |key: &str, field: &str| {
        let found = all.iter().find(|one| one["keys"][0] == key).unwrap();
        found[field].as_str().unwrap().to_owned()
    };
    assert_eq!(
        (&all[0]["topic"], &all[0]["attempts"]),
        (&json!("T"), &json!(1))
    );
    assert_eq!(lab.json("dlq list G --max 7")["more"], true);
    assert_eq!(lab.json("dlq list"), json!([{ "group": "G", "count": 8 }]));
    service.mend();

    let again = format!("queryMsgById -i {} -s true", of("bad5", "offsetId"));
    for line in ["dlq replay G --all", "dlq discard G --all", &again] {
        assert_eq!(lab.json(&format!("{line} --dry-run"))["dryRun"], true);
    }
    assert_eq!(diagnosed(&lab).unwrap(), "group G: 8 not handled");

    let done = lab.json("dlq replay G -k bad2");
    assert_eq!(done, json!({ "group": "G", "count": 1, "left": 7 }));
    lab.ok(&again);
    lab.ok(&format!("dlq discard G --begin {later}"));
    let left = dead_letters(&lab, "G", 4);
    assert_eq!(keys(&left), ["bad1", "bad3", "bad4", "bad6"]);
    assert_eq!(diagnosed(&lab).unwrap(), "group G: 4 not handled");
    service.gets("bad2", 1);
    service.gets("bad5", 1);
    let state = |key| {
        let found = lab.json(&format!("queryMsgByUniqueKey -t T -i {}", of(key, "id")));
        found["tracks"][0]["state"].clone()
    };
    WAIT.until("the state of a replayed letter", || {
        state("bad2") == "RETRIED"
    });
    assert_eq!(state("bad1"), "DEAD_LETTER");

    let ids = format!("{},{}", of("bad1", "id"), of("bad3", "offsetId"));
    assert_eq!(lab.json(&format!("dlq discard G -i {ids}"))["count"], 2);
    let line = format!("dlq replay G --tag B --end {later}");
    assert_eq!(lab.json(&line)["left"], 0);
    assert_eq!((diagnosed(&lab), lab.json("dlq list")), (None, json!([])));
    assert_eq!(lab.json("dlq replay G --all")["count"], 0);
    // A letter that was discarded by mistake can still be sent.
    lab.ok(&format!(
        "queryMsgById -i {} -s true",
        of("bad7", "offsetId")
    ));
    for body in ["bad4", "bad6", "bad7"] {
        service.gets(body, 1);
    }
    let mut consumed = service.consumed();
    consumed.sort();
    assert_eq!(consumed, ["bad2", "bad4", "bad5", "bad6", "bad7"]);

    for (line, status, named) in [
        ("dlq replay G", exit::USAGE, "--all"),
        ("dlq discard G --all -k bad1", exit::USAGE, "either"),
        (
            "dlq discard G --tag A --key=",
            exit::USAGE,
            "--key must not be empty",
        ),
        ("dlq discard G --end someday", exit::USAGE, "not a time"),
        ("dlq replay G -k bad2", exit::NOT_FOUND, "matches"),
        ("dlq list Nobody", exit::NOT_FOUND, "Nobody"),
        ("dlq list -k bad1", exit::USAGE, "need a group"),
    ] {
        let error = lab.fails(line, status);
        assert!(error.contains(named), "{line}: {error}");
    }
}

#[test]
fn a_replay_ends_although_its_letters_fail_again() {
    let lab = Lab::shared();
    lab.topic("Again", 1);
    let bodies: Vec<String> = (0..300).map(|n| format!("bad{n}")).collect();
    let bodies: Vec<&str> = bodies.iter().map(String::as_str).collect();
    fill(&lab, ("Again", "broker-a", 0), "A", &bodies);
    let _service = Service::start(&lab, "AgainCG", "Again", Fault::Rejects);
    let before = dead_letters(&lab, "AgainCG", 300);
    let line = "dlq replay AgainCG --all";
    let (status, shown) = on_terminal(lab.name_server(), line, "y\n", false);
    assert_eq!(status, 0, "{shown}");
    assert!(shown.contains(" of 300 dead letters"), "{shown}");
    assert!(shown.contains("again: 300, left: 0"), "{shown}");
    let after = dead_letters(&lab, "AgainCG", 300);
    assert_eq!(keys(&before), keys(&after));
    assert_eq!([&before[0]["attempts"], &after[0]["attempts"]], [1, 1]);
    assert!(
        after
            .iter()
            .all(|one| one["queueOffset"].as_i64() >= Some(300))
    );
    assert_eq!(lab.json("dlq discard AgainCG --all")["count"], 300);
}

#[test]
fn a_replay_to_a_group_that_does_not_read_retries_is_refused() {
    let (lab, runtime) = (Lab::shared(), runtime());
    lab.topic("Pulled", 1);
    lab.topic("%DLQ%PulledCG", 1);
    let client = runtime.block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        bury(&client, lab.broker(0), "PulledCG", &[("TAGS", "B")]).await;
        client
    });
    let consumer = client
        .pull_consumer("PulledCG")
        .subscribe("Pulled", minimq_client::Filter::all());
    let consumer = runtime.block_on(consumer.start()).unwrap();
    dead_letters(&lab, "PulledCG", 1);
    WAIT.until("the member", || {
        lab.line("consumerConnection -g PulledCG").status == 0
    });
    let line = "dlq replay PulledCG --tag A||B";
    assert!(
        lab.fails(line, exit::REFUSED)
            .contains("do not read its retry topic")
    );
    runtime.block_on(consumer.stop()).unwrap();
    let done = WAIT.until("the replay", || {
        Some(lab.line(line)).filter(|run| run.status == 0)
    });
    assert!(
        done.out.contains("They wait in %RETRY%PulledCG") && done.out.contains("topic consume"),
        "{done:?}"
    );
}

#[test]
fn the_error_is_one_plain_line_in_the_table_and_whole_in_json() {
    let lab = Lab::shared();
    lab.topic("%DLQ%ErrorCG", 1);
    let error = format!("no \x1b[2Jprice\nat all {}", "x".repeat(200));
    runtime().block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        bury(&client, lab.broker(0), "ErrorCG", &[("LAST_ERROR", &error)]).await;
        client.shutdown().await;
    });
    assert_eq!(dead_letters(&lab, "ErrorCG", 1)[0]["error"], error);
    let text = lab.ok("dlq list ErrorCG");
    assert!(
        text.contains("no  [2Jprice at all xx") && text.contains("x…\n"),
        "{text}"
    );
}

#[test]
fn a_consumer_s_account_handles_its_dead_letters_and_only_an_admin_moves_a_queue() {
    let (lab, _folder) = super::access::guarded();
    let admin = "--access-key adminkey --secret-key admin-secret-1";
    lab.ok(&format!("updateTopic -b broker-a -t T -r 1 -w 1 {admin}"));
    lab.ok(&format!("updateSubGroup -b broker-a -g G {admin}"));
    for (account, groups) in [("consumer", "G=SUB"), ("stranger", "G=DENY")] {
        lab.ok(&format!(
            "updateAclConfig -b broker-a -a {account} -s some-secret -i SUB -u SUB -g {groups} {admin}"
        ));
    }
    WAIT.until("the topic", || {
        let send = format!("sendMessage -t T -p x -b broker-a -i 0 {admin}");
        lab.line(&send).status == 0
    });
    let [consumer, stranger] =
        ["consumer", "stranger"].map(|key| format!("--access-key {key} --secret-key some-secret"));
    let skip = "group skip G -t T -b broker-a -i 0 --offset 0 --dead-letter";
    WAIT.until("a refusal", || {
        lab.line(&format!("{skip} {consumer}"))
            .err
            .contains("admin")
    });
    lab.ok(&format!("{skip} {admin}"));
    WAIT.until("the one dead letter", || {
        let list = lab.line(&format!("dlq list G {consumer}"));
        list.out.ends_with("1 of 1 dead letter.\n")
    });
    lab.fails(&format!("dlq discard G --all {stranger}"), exit::REFUSED);
    let done = lab.json(&format!("dlq replay G --all {consumer}"));
    assert_eq!(done["count"], 1);
}

#[test]
fn what_was_handled_survives_a_failover() {
    let builder = crate::cluster_builder()
        .replicas(3)
        .name_servers(3)
        .filter_servers(0);
    let runtime = runtime();
    let cluster = runtime.block_on(builder.start()).unwrap();
    let lab = Lab { cluster };
    lab.topic("T", 1);
    fill(&lab, ("T", "broker-a", 0), "A", &["bad1", "bad2", "bad3"]);
    let service = Service::start(&lab, "G", "T", Fault::Rejects);
    dead_letters(&lab, "G", 3);
    lab.ok("dlq discard G -k bad2");
    service.mend();
    runtime
        .block_on(lab.cluster.stop_role(Role::Broker(0)))
        .unwrap();
    let left = dead_letters(&lab, "G", 2);
    assert_eq!(keys(&left), ["bad1", "bad3"]);
    // The letters have the address of the old master.
    WAIT.until("a new master", || {
        lab.line("dlq replay G -k bad1");
        lab.line("dlq list G")
            .out
            .ends_with("1 of 1 dead letter.\n")
    });
    let third = left.iter().find(|one| one["keys"][0] == "bad3").unwrap();
    let id = third["id"].as_str().unwrap();
    let again = format!("queryMsgById -t %DLQ%G -i {id} -s true");
    WAIT.until("a slave in sync", || lab.line(&again).status == 0);
    dead_letters(&lab, "G", 0);
    service.gets("bad1", 1);
    service.gets("bad3", 1);
}
