//! `--where`: one expression for a group, for the commands that read messages, and in a cluster file.

use minimq::Role;
use minimq_client::{Client, Message};
use minimq_protocol::body::FilterAttachment;
use serde_json::json;

use super::deployed_filters::DIVISIBLE;
use super::support::{Lab, WAIT, bare, runtime};

/// Without blanks, so that it is one word of a line.
const LARGE: &str = "($.order.total>100)AND($.country)IN('DE','FR')";

/// A cluster whose topic `T` has these bodies in one queue. The producer compresses the large ones.
fn lab_with(bodies: &[String]) -> Lab {
    let runtime = runtime();
    let lab = Lab {
        cluster: runtime.block_on(crate::cluster_builder().start()).unwrap(),
    };
    lab.topic("T", 1);
    runtime.block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        let producer = client.producer("P").build().await.unwrap();
        for body in bodies {
            producer
                .send(Message::new("T", body.clone()))
                .await
                .unwrap();
        }
        client.shutdown().await;
    });
    lab.stored("T", bodies.len() as i64);
    lab
}

/// [`LARGE`] keeps the offsets 1 and 5, and cannot read 3 and 4.
fn orders() -> Vec<String> {
    let order = |total: f64, country: &str, note: &str| {
        json!({ "order": { "total": total }, "country": country, "note": note }).to_string()
    };
    vec![
        order(100.0, "DE", ""),
        order(100.5, "DE", ""),
        order(500.0, "US", ""),
        "hello".to_owned(),
        "[".repeat(200) + &"]".repeat(200),
        order(101.0, "FR", &"compressed ".repeat(1000)),
    ]
}

fn offsets(lines: &str) -> Vec<i64> {
    let messages = serde_json::Deserializer::from_str(lines).into_iter::<serde_json::Value>();
    messages
        .map(|message| message.unwrap()["queueOffset"].as_i64().unwrap())
        .collect()
}

/// The offsets of the next messages that a group gets.
fn gets(lab: &Lab, group: &str, count: usize) -> Vec<i64> {
    offsets(&lab.ok(&format!(
        "topic consume T -g {group} --each json --max {count} --idle 60"
    )))
}

#[test]
fn a_group_gets_the_matches_and_unreadable_bodies_follow_its_policy() {
    let lab = lab_with(&orders());
    for policy in FilterAttachment::ON_ERROR {
        let said = lab.ok(&format!(
            "filter attach -g {policy} -t T --where {LARGE} --on-error {policy}"
        ));
        assert!(
            said.contains(&format!("consumes T where {LARGE} at")),
            "{said}"
        );
    }
    assert_eq!(gets(&lab, "pass", 4), [1, 3, 4, 5]);
    runtime()
        .block_on(lab.cluster.restart_role(Role::Broker(0)))
        .unwrap();
    assert_eq!(gets(&lab, "drop", 2), [1, 5]);
    let figures = &lab.json("filterAttachments -g drop")[0];
    assert_eq!(
        ["kept", "dropped", "failed"].map(|name| &figures[name]),
        [2, 2, 2]
    );
    let listed = lab.ok("filterAttachments -g drop");
    for part in [LARGE, "not JSON, at byte 0", "deeper than 128 levels"] {
        assert!(listed.contains(part), "{listed}");
    }
    assert_eq!(
        lab.json("filter list")[0]["filters"][0]["className"],
        "(expression)"
    );
    assert_eq!(gets(&lab, "dead-letter", 2), [1, 5]);
    lab.stored("%DLQ%dead-letter", 2);

    assert_eq!(gets(&lab, "fail", 1), [1]);
    WAIT.until("the cause", || {
        let stopped = lab.line("topic consume T -g fail --idle 1");
        assert_eq!(stopped.out, "");
        stopped.err.contains("not JSON") && stopped.err.contains("again with --on-error")
    });
    let (_, described) =
        super::terminal::on_terminal(lab.name_server(), "group describe fail", "", true);
    assert!(
        described.contains("a queue waits at such a message"),
        "{described}"
    );
    lab.ok("filter detach -g fail -t T");
    assert!(gets(&lab, "fail", 2).contains(&3));
    assert!(
        lab.ok("filter attach -g drop -t T --where $.other")
            .contains("the message is dropped")
    );
    assert_eq!(lab.json("filter versions"), json!([]));
}

#[test]
fn the_end_of_the_largest_body_decides() {
    let body = |total: u32| {
        let order = |note: &str| format!(r#"{{"note":"{note}","total":{total}}}"#);
        order(&"x".repeat((4 << 20) - order("").len()))
    };
    let lab = lab_with(&[body(1), body(2)]);
    lab.ok("filter attach -g G -t T --where $.total=2");
    assert_eq!(gets(&lab, "G", 1), [1]);
    let tried = lab.ok("filter test -t T --where $.total=2");
    assert!(tried.contains("1 kept, 1 dropped, 0 failed"), "{tried}");
}

#[test]
fn the_reading_commands_show_what_a_group_would_get() {
    let lab = lab_with(&orders());
    for command in ["topic consume T", "topic tail T --last 6 --max 2"] {
        let run = lab.line(&format!("{command} --json --where {LARGE}"));
        assert_eq!((run.status, offsets(&run.out)), (0, vec![1, 5]), "{run:?}");
        assert!(run.err.contains("left out 2 messages"), "{run:?}");
    }
    let found = lab.line(&format!("topic search T --where {LARGE}"));
    assert!(
        found.out.contains("2 found") && found.err.contains("not JSON"),
        "{found:?}"
    );

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, orders().join("\n")).unwrap();
    let on_file = format!("filter test --where {LARGE} -f {}", file.path().display());
    assert!(bare(&on_file).err.contains("add --bodies"));
    for run in [
        bare(&format!("{on_file} --bodies")),
        lab.line(&format!("filter test --where {LARGE} -t T")),
    ] {
        assert!(run.out.contains("2 kept, 2 dropped, 2 failed"), "{run:?}");
    }
    let long = r#"{"id":123456789012345678901234567890}"#;
    std::fs::write(&file, long).unwrap();
    let printed = lab.json(&format!(
        "filter test --where $.id>1 -f {} --bodies --print",
        file.path().display()
    ));
    assert_eq!(printed["keptMessages"], json!([{ "body": long }]));
    for indented in [json!({ "country": "DE" }), json!([{ "country": "DE" }])] {
        std::fs::write(&file, format!("{indented:#}")).unwrap();
        let run = bare(&format!("{on_file} --bodies"));
        assert!(run.out.is_empty() && run.err.contains("jq -c"), "{run:?}");
    }
}

#[test]
fn mistakes_are_refused_by_the_tool_and_by_the_broker() {
    let lab = lab_with(&orders());
    for (line, reason) in [
        ("filter attach -g G -t T --where $.a==1", "at byte 3"),
        ("filter attach -g G -t T", "--where"),
        ("filter attach f -g G -t T --where $.a", "no effect"),
        (
            "filter attach -g G -t T --where $.a --param a=1",
            "no effect",
        ),
        ("filter test -t T --where $.a --param a=1", "no effect"),
        ("filter test -t T --where $.a --bodies", "no effect"),
        ("topic consume T -g G --where $.a", "would lose"),
        ("topic consume T --sql $.a=1", "filter attach --where"),
    ] {
        let run = lab.line(line);
        assert!(
            run.status != 0 && run.err.contains(reason),
            "{line}: {run:?}"
        );
    }
    let mut with_version = FilterAttachment::of_expression("$.a", "G", "T");
    with_version.version = 1;
    runtime().block_on(async {
        let client = Client::connect(lab.name_server()).await.unwrap();
        for (attachment, reason) in [
            (
                FilterAttachment::of_expression("$.a >", "G", "T"),
                "at byte 5",
            ),
            (with_version, "no version"),
        ] {
            let error = client.admin().attach_filter(&attachment).await.unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
    });
    assert_eq!(lab.json("filterAttachments"), json!([]));
}

#[test]
fn a_cluster_file_attaches_an_expression_and_the_export_shows_it() {
    let lab = lab_with(&orders());
    let file = tempfile::NamedTempFile::new().unwrap();
    let apply = |text: &str, flags: &str| {
        std::fs::write(&file, text).unwrap();
        lab.line(&format!("apply -f {} {flags}", file.path().display()))
    };
    let with = |entry: &str| format!("groups: {{G: {{filters: {{T: {{{entry}}}}}}}}}");
    for (entry, reason) in [
        ("where: $.a >", "at byte 5"),
        ("where: $.a, filter: f", "either filter or where"),
        ("where: $.a, parameters: {a: b}", "either filter or where"),
        ("onError: drop", "either filter or where"),
        ("where: $.a", "may drop messages"),
    ] {
        let run = apply(&with(entry), "");
        assert!(
            run.status != 0 && run.err.contains(reason),
            "{entry}: {run:?}"
        );
    }
    for entry in ["where: $.a, onError: drop", &format!("where: {LARGE:?}")] {
        let run = apply(&with(entry), "--allow-loss");
        assert_eq!(run.status, 0, "{run:?}");
    }
    assert_eq!(
        lab.json("export")["groups"]["G"]["filters"]["T"],
        json!({ "where": LARGE, "onError": "drop" })
    );
    assert_eq!(apply(&lab.ok("export"), "").out, "0 changes made\n");
    assert_eq!(gets(&lab, "G", 2), [1, 5]);
}

const TEXT_TOTAL: &str = r#"{"total":"250.00","tags":["vip"]}"#;
const NUMBER_TOTAL: &str = r#"{"total":250}"#;

#[test]
fn mismatches_are_shown_before_and_after_the_attachment() {
    let lab = Lab::start(&[("metricsExporterType", "PROM")], 1);
    lab.topic("T", 1);
    lab.ok(&format!(
        "topic produce T {TEXT_TOTAL} {TEXT_TOTAL} {NUMBER_TOTAL}"
    ));
    lab.stored("T", 3);
    let says = |line: &str, part: &str| {
        let run = lab.line(line);
        assert!(
            run.out.contains(part) || run.err.contains(part),
            "{line}: {run:?}"
        );
    };
    let hint = "$.total has the type text in 2 of 3 messages: write CAST($.total AS NUMBER)";
    for command in [
        "filter test -t T",
        "topic consume T",
        "filter attach -g G -t T --dry-run",
        "filter attach -g G -t T",
    ] {
        says(
            &format!("{command} --where total>100"),
            "the property total is missing in 3 of 3 messages: write $.total",
        );
        says(&format!("{command} --where $.total>100"), hint);
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "groups: {H: {filters: {T: {where: $.total>1}}}}").unwrap();
    says(
        &format!("apply --allow-loss -f {}", file.path().display()),
        hint,
    );

    assert_eq!(gets(&lab, "G", 1), [2]);
    for command in ["group describe G", "filterAttachments"] {
        says(command, hint);
    }
    let pages = String::from_iter(lab.cluster.metrics().iter().map(|address| {
        let mut answer = ureq::get(format!("http://{address}/metrics"))
            .call()
            .unwrap();
        answer.body_mut().read_to_string().unwrap()
    }));
    let series = pages
        .lines()
        .find(|line| line.starts_with("minimq_filter_mismatches_total{"))
        .unwrap();
    assert!(
        series.contains(r#"mismatch_path="$.total",mismatch_type="text""#)
            && series.ends_with(" 2"),
        "{series}"
    );

    let warns = || {
        lab.line("cluster health")
            .out
            .contains("CAST($.total AS NUMBER)")
    };
    // The warning needs 20 evaluated messages, of which more than half have the wrong type.
    assert!(!warns(), "three messages are too few");
    let bodies = [r#"{"total":"1"}"#; 9].join(" ") + " " + &[NUMBER_TOTAL; 9].join(" ");
    lab.ok(&format!("topic produce T {bodies}"));
    gets(&lab, "G", 9);
    assert!(warns(), "11 of 21");
    lab.ok(&format!("topic produce T {NUMBER_TOTAL}"));
    assert_eq!(gets(&lab, "G", 1), [21]);
    assert!(!warns(), "11 of 22");

    let mended = "CAST($.total AS NUMBER) > 100 AND $.tags[*] LIKE 'v%'";
    let run = lab.run(&["filter", "attach", "-g", "H", "-t", "T", "--where", mended]);
    assert!(
        run.out.contains("would keep 2 of the 22 newest messages") && !run.out.contains("type"),
        "{run:?}"
    );
    assert_eq!(gets(&lab, "H", 2), [0, 1]);
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn the_trial_and_the_warning_follow_a_producer_that_changes_its_format() {
    let bodies = [
        vec![NUMBER_TOTAL.to_owned(); 1300],
        vec![TEXT_TOTAL.to_owned(); 1200],
        vec![r#"{"total":1}"#.to_owned()],
    ];
    let lab = lab_with(&bodies.concat());
    // The trial reads the newest 1,000 messages.
    let trial = &lab.json("filter attach -g G -t T --where $.total<100")["trial"];
    assert_eq!(
        [
            &trial["messages"],
            &trial["kept"],
            &trial["mismatches"][0]["messages"]
        ],
        [1000, 1, 999]
    );
    assert_eq!(gets(&lab, "G", 1), [2500]);
    let health = lab.line("cluster health");
    assert!(
        health.out.contains("does not fit most messages"),
        "{health:?}"
    );
}

#[test]
fn an_expression_is_attached_to_a_topic_that_may_not_be_read() {
    let lab = lab_with(&orders());
    lab.ok("updateTopicPerm -c DefaultCluster -t T -p 2");
    let said = lab.ok("filter attach -g G -t T --where $.a");
    assert!(
        said.contains("consumes T where") && said.contains("was not tried"),
        "{said}"
    );
}

#[test]
fn the_error_policy_outlasts_a_switch_to_another_filter() {
    let lab = lab_with(&[r#"{"a":true,"b":true}"#.to_owned()]);
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().display();
    std::fs::write(&file, DIVISIBLE).unwrap();
    lab.ok(&format!("filter deploy every {path}"));
    std::fs::write(&file, "groups: {G: {filters: {T: {where: $.b}}}}").unwrap();
    for line in [
        "filter attach -g G -t T --where $.a --on-error dead-letter",
        "filter attach every -g G -t T --param by=2",
        &format!("apply --allow-loss -f {path}"),
    ] {
        lab.ok(line);
        assert_eq!(
            lab.json("filterAttachments")[0]["onError"],
            "dead-letter",
            "{line}"
        );
    }
}

#[test]
fn an_attachment_is_listed_before_its_group_consumes() {
    let lab = lab_with(&orders());
    lab.ok("filter attach -g G -t T --where $.a");
    let listed = lab.ok("filter list");
    assert!(
        listed.contains("T@G") && listed.contains("idle"),
        "{listed}"
    );
}

#[test]
fn a_group_that_has_only_a_filter_is_described() {
    let lab = lab_with(&orders());
    lab.ok(&format!("filter attach -g new -t T --where {LARGE}"));
    let (status, text) =
        super::terminal::on_terminal(lab.name_server(), "group describe new", "", true);
    assert!(status == 0 && text.contains(LARGE), "{text}");
    assert!(lab.ok("group describe new").contains(LARGE));
    let unknown = lab.line("group describe other");
    assert!(unknown.err.contains("no group other"), "{}", unknown.err);
}
