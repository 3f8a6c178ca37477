//! The verbs for everyday tasks, and what a terminal shows of them.

use minimq::Role;
use serde_json::{Value, json};

use super::failing_consumer::{Fault, Service, dead_letters, fill};
use super::support::{Lab, WAIT, bare, exit, runtime};
use super::terminal::on_terminal;
use super::users::with_users;
use crate::processes::Setup;

const ROOT: &str = "--access-key root --secret-key root-hidden";
const APP: &str = "--access-key app --secret-key app-hidden";

fn json(lab: &Lab, line: &str) -> Value {
    serde_json::from_str(&lab.ok(&format!("{line} --json"))).unwrap()
}

fn bodies(found: &Value) -> Vec<&str> {
    let messages = found["messages"].as_array().unwrap().iter();
    let mut bodies = Vec::from_iter(messages.map(|message| message["body"].as_str().unwrap()));
    bodies.sort_unstable();
    bodies
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

#[test]
fn dead_letters_at_two_sets_are_listed_shown_replayed_and_discarded() {
    let lab = Lab::start(&[], 2);
    lab.topic("T", 1);
    lab.ok("group create G");
    assert_has(&lab.ok("dlq list G"), "0 of 0 dead letters");
    let service = Service::start(&lab, "G", "T", Fault::Rejects);
    fill(&lab, ("T", "broker-a", 0), "A", &["bad1", "bad2"]);
    fill(&lab, ("T", "broker-b", 0), "B", &["bad3"]);
    dead_letters(&lab, "G", 3);
    assert_eq!(
        json(&lab, "dlq list"),
        json!([{ "group": "G", "count": 3 }])
    );
    assert_eq!(lab.ok("dlq list G"), lab.ok("dlq list G"));
    assert_eq!(bodies(&json(&lab, "dlq show G")), ["bad1", "bad2", "bad3"]);
    assert_eq!(json(&lab, "dlq show G --max 2")["more"], true);
    let shown = lab.ok("dlq show G -k bad3");
    assert!(shown.starts_with("bad3\n"), "{shown}");
    assert!(
        super::support::rows(&shown).contains(&vec!["Sent", "to:", "T"]),
        "{shown}"
    );
    assert_has(
        &lab.fails("dlq show G -k other", exit::NOT_FOUND),
        "`mqadmin dlq list G`",
    );
    lab.fails("dlq show Typo", exit::NOT_FOUND);
    lab.fails("dlq replay G", exit::USAGE);
    service.mend();
    assert_eq!(json(&lab, "dlq replay G --tag B")["count"], 1);
    service.gets("bad3", 1);
    assert_eq!(json(&lab, "dlq discard G --all")["count"], 2);
    assert_eq!(json(&lab, "dlq list"), json!([]));
}

#[test]
fn messages_are_found_by_key_id_and_content() {
    let lab = Lab::shared();
    lab.topic("Searched", 1);
    let (small, large) = (r#"{"total":5}"#, r#"{"total":500}"#);
    lab.send("Searched", small, "-k k1 -b broker-a");
    let id = lab.send("Searched", large, "-k k1 -b broker-b");
    lab.send("Searched", "{}", "-k k2 -b broker-b");
    let search = |options: &str| json(&lab, &format!("topic search Searched {options}"));
    WAIT.until("the index", || bodies(&search("-k k1")) == [large, small]);
    let offset_id = search(&format!("--id {id}"))["messages"][0]["offsetId"].clone();
    for options in [
        &format!("-i {}", offset_id.as_str().unwrap()),
        "--where $.total>100",
        "--key k1 --where $.total>100",
        "-k k1 --max 1",
    ] {
        let found = search(options);
        assert_eq!(bodies(&found), [large], "{options}");
        assert_eq!(found["messages"][0]["broker"], "broker-b", "{options}");
    }
    let shown = lab.ok("topic search Searched -k k1");
    assert_has(&shown, &format!("\n{small}\n"));
    assert!(shown.ends_with("\n2 found\n"), "{shown}");
    for options in ["-k none", "-i none", "-k k1 --end -1h"] {
        assert!(bodies(&search(options)).is_empty(), "{options}");
    }
    for options in [
        "-k k -i i",
        "-k k --sql a>1",
        "-i i --limit 5",
        "-k k --resume a:1",
    ] {
        assert_has(
            &lab.fails(&format!("topic search Searched {options}"), exit::USAGE),
            "has no effect with",
        );
    }
}

#[test]
fn a_paused_group_gets_nothing_until_it_is_resumed() {
    let lab = Lab::start(&[], 2);
    lab.topic("T", 1);
    lab.fails("group pause G", exit::NOT_FOUND);
    lab.ok("group create G --retries 3");
    lab.ok("topic produce T one");
    assert_has(
        &lab.ok("group pause G"),
        "\n  consumeEnable: true -> false\n",
    );
    WAIT.until("the reason", || {
        let run = lab.line("topic consume T -g G --idle 1");
        assert_eq!(run.out, "");
        run.err.contains("is paused until `mqadmin group resume G`")
    });
    let resumed = json(&lab, "group resume G");
    assert_eq!(
        resumed["changes"],
        json!([{ "key": "consumeEnable", "from": ["false"], "to": ["true"] }])
    );
    assert_eq!(
        lab.ok("topic consume T -g G --max 1 --idle 0 --each body"),
        "one\n"
    );
    assert_has(
        &lab.ok("group alter G --retries 3"),
        "retryMaxTimes: 3 (unchanged)",
    );
}

#[test]
fn changes_name_the_old_and_the_new_value() {
    let lab = with_users(2, 1);
    let ok = |line: &str| lab.ok(&format!("{line} {ROOT}"));
    for line in [
        "topic create T --queues 2",
        "group create G",
        "user create app -p app-hidden",
    ] {
        ok(line);
    }
    for (line, change) in [
        (
            "topic alter T --queues 3 -b broker-b",
            "writeQueueNums: 2 -> 3",
        ),
        ("topic alter T --queues 4", "readQueueNums: 2 or 3 -> 4"),
        ("group alter G --retries 3", "retryMaxTimes: 16 -> 3"),
        ("user alter app -t Super", "userType: Normal -> Super"),
        ("cluster alter --set maxMessageSize=9000", " -> 9000"),
        (
            "broker alter broker-a --set maxMessageSize=8000",
            "maxMessageSize: 9000 -> 8000",
        ),
        (
            "quota set topic T send.rate=50",
            "send.rate: (not set) -> 50",
        ),
        (
            "quota set group G consume.rate=60",
            "consume.rate: (not set) -> 60",
        ),
        (
            "quota set user app send.rate=70 send.bytes=9000",
            "send.rate: (not set) -> 70",
        ),
        (
            "quota unset user app send.bytes",
            "send.bytes: 9000 -> (not set)",
        ),
    ] {
        assert_has(&ok(line), change);
    }
    let quotas = json(&lab, &format!("quota list {ROOT}"));
    let mut limits = Vec::from_iter(
        quotas
            .as_array()
            .unwrap()
            .iter()
            .map(|quota| quota["limit"].as_i64().unwrap()),
    );
    limits.sort_unstable();
    // Each of the two brokers lists each quota.
    assert_eq!(limits, [50, 50, 60, 60, 70, 70]);
    for (line, status) in [
        ("quota set topic T consume.rate=1", exit::USAGE),
        ("quota set topic T perm=4", exit::USAGE),
        ("quota set queue T send.rate=1", exit::USAGE),
        ("quota set topic T", exit::USAGE),
        ("quota set topic T send.rate=fast", exit::REFUSED),
        ("quota set topic Typo send.rate=1", exit::NOT_FOUND),
        ("quota set user typo send.rate=1", exit::REFUSED),
    ] {
        lab.fails(&format!("{line} {ROOT}"), status);
    }
}

#[test]
fn rights_are_granted_and_revoked_one_by_one_at_every_member() {
    let lab = with_users(2, 2);
    let run = |line: &str| lab.line(&format!("{line} {ROOT}"));
    let ok = |line: &str| lab.ok(&format!("{line} {ROOT}"));
    // Also checks that all four members agree.
    let may = |right: &str| {
        let members = lab.cluster.brokers().iter().chain(lab.cluster.slaves());
        let verdicts =
            members.map(|addr| json(&lab, &format!("user check app {right} -b {addr} {ROOT}")));
        let verdicts = Vec::from_iter(verdicts.map(|verdict| verdict[0]["allowed"] == true));
        assert_eq!(verdicts, [verdicts[0]; 4], "{right}");
        verdicts[0]
    };
    ok("cluster wait --brokers 4");
    ok("topic create T");
    ok("group create G");
    assert_eq!(run("user grant app Pub Topic:T").status, exit::REFUSED);
    ok("user create app -p app-hidden");
    for line in [
        "user grant app All *",
        "group pause G",
        "quota set user app send.rate=1",
        "topic search T -k k",
        "broker elect broker-a",
    ] {
        let refused = lab.line(&format!("{line} {APP}"));
        assert!(
            refused.status != 0 && refused.out.is_empty(),
            "{line}: {refused:?}"
        );
    }
    ok("user grant app Pub Topic:T --dry-run");
    assert!(!may("Pub Topic:T"));
    ok("user grant app Pub Topic:T");
    assert_eq!(
        ok("user grant app sub Topic:T Group:G"),
        "user app: granted Allow Sub on Topic:T, Group:G\n"
    );
    assert!(may("Pub Topic:T") && may("Sub Topic:T") && may("Sub Group:G"));
    ok("user revoke app Pub Topic:T");
    assert!(!may("Pub Topic:T") && may("Sub Topic:T"));
    assert_eq!(run("user revoke app Pub Topic:T").status, exit::NOT_FOUND);

    ok("user grant app All Topic:*");
    ok("user grant app Pub Topic:T --deny");
    ok("user grant app Get Topic:T -i 192.0.2.0/24");
    assert!(!may("Pub Topic:T") && may("Pub Topic:Other"));
    assert_has(
        &run("user revoke app Sub Topic:T").err,
        "app may still Sub Topic:T",
    );
    assert!(!may("Pub Topic:T"));
    ok("user revoke app Pub Topic:T --deny");
    assert!(may("Pub Topic:T"));
    ok("user revoke app All Topic:* Topic:T,Group:G");
    assert_eq!(
        json(&lab, &format!("user describe app {ROOT}"))["policies"],
        json!([])
    );
    let wrong_action = run("user grant app Read Topic:T");
    assert_eq!(wrong_action.status, exit::USAGE);
    assert_has(&wrong_action.err, ": ACTIONS is \"Read\"");
    assert_has(&run("user grant app Pub T").err, "Topic:Orders");
}

#[test]
fn after_an_election_the_only_set_is_backed_up_and_an_old_id_is_found() {
    let builder = crate::cluster_builder().replicas(2).filter_servers(0);
    let lab = Lab {
        cluster: runtime().block_on(builder.start()).unwrap(),
    };
    lab.ok("cluster wait --brokers 2");
    lab.topic("T", 1);
    let id = lab.json("sendMessage -t T -p kept")["offsetId"].clone();
    lab.fails("broker elect broker-x", exit::NOT_FOUND);
    WAIT.until("the election", || {
        lab.line("broker elect broker-a").status == 0
    });
    let master = &lab.cluster.slaves()[0];
    WAIT.until("the new master", || {
        let route: Value =
            serde_json::from_str(&lab.line("topicRoute -t T --json").out).unwrap_or_default();
        route["brokerDatas"][0]["brokerAddrs"]["0"] == **master
    });
    runtime()
        .block_on(lab.cluster.stop_role(Role::Broker(0)))
        .unwrap();
    // The stopped slave may not have confirmed the new master's first records. The search then warns of its index.
    let found = lab.line(&format!(
        "topic search T -i {} --json",
        id.as_str().unwrap()
    ));
    assert_eq!(found.status, 0, "{found:?}");
    assert_eq!(bodies(&serde_json::from_str(&found.out).unwrap()), ["kept"]);
    let folder = tempfile::tempdir().unwrap();
    lab.ok(&format!("backup {}", folder.path().display()));
    assert!(folder.path().read_dir().unwrap().count() > 0);
}

#[test]
fn a_terminal_and_a_pipe_show_sizes_lags_and_states() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 2);
    lab.topic("%RETRY%G", 1);
    lab.ok("group create G");
    lab.ok("topic produce T a b c");
    lab.stored("T", 3);
    lab.ok("group seek G --to start -t T");
    lab.ok("group pause G");
    let shown = |line| on_terminal(lab.name_server(), line, "", true).1;
    let rows = |line| {
        Vec::from_iter(
            shown(line)
                .lines()
                .skip(1)
                .map(|row| Vec::from_iter(row.split_whitespace()).join(" ")),
        )
    };
    let topics = rows("topic list");
    assert!(
        topics.len() == 2
            && topics[0].starts_with("T 2 3 ~")
            && topics[0].split(' ').nth(6) == Some("3")
            && topics[1].starts_with("Sizes are estimates"),
        "{topics:?}"
    );
    let groups = rows("group list");
    assert!(
        groups.len() == 1 && groups[0].starts_with("G paused 0 3 ") && groups[0].ends_with(" T"),
        "{groups:?}"
    );
    for (line, state) in [
        (
            "topic describe T",
            "Topic T is open, and has 3 messages in 2 queues. The largest lag is 3.",
        ),
        ("group describe G", "Group G is paused. Its lag is 3."),
        ("broker describe broker-a", "Broker broker-a: master "),
        ("group list --all", "Address"),
        ("topic list --all", "%RETRY%G"),
    ] {
        for text in [shown(line), lab.ok(line)] {
            assert!(text.starts_with(state), "{text}");
        }
    }
}

#[test]
fn a_seek_says_what_it_has_moved() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 2);
    lab.ok("topic produce T a b c");
    lab.stored("T", 3);
    assert_ne!(lab.line("group seek G --to start -t Typo").status, 0);
    let first = lab.line("group seek G --to start -t T");
    assert_has(&first.err, "there was no group G, so it is created");
    assert_eq!(first.status, 0, "{first:?}");
    let piped = first.out;
    assert!(piped.starts_with("Group G is moved to start"), "{piped}");
    let shown = |line| on_terminal(lab.name_server(), line, "", true).1;
    assert!(!shown("group seek G --to end -t T --dry-run").contains("is moved"));
    assert_has(
        &shown("group seek G --to end -t T --yes"),
        "Group G is moved to end in 2 queues of topic T. Its lag there goes from 3 to 0.",
    );
    lab.ok("group pause G");
    let _member = Service::start(&lab, "G", "T", Fault::Rejects);
    assert_has(
        &shown("group seek G --to start -t T --yes"),
        "Group G is moved to start in 2 queues of topic T. Its lag there goes from 0 to 3.",
    );
}

#[test]
fn a_reset_that_may_only_rewind_gives_a_new_group_its_start_in_every_queue() {
    let lab = Lab::shared();
    lab.topic("Started", 2);
    lab.ok("topic produce Started a b c d");
    lab.ok("topic purge Started --yes");
    lab.ok("topic produce Started e f g h");
    let dry = lab.line("group seek StartedCG --to end -t Started --dry-run");
    assert_has(&dry.err, "so it would be created");
    lab.ok("group create StartedCG");
    lab.ok("resetOffsetByTime -g StartedCG -t Started -s now -f false");
    assert_eq!(lab.json("consumerProgress -g StartedCG")["diffTotal"], 0);
}

#[test]
fn a_common_option_has_its_effect_or_gets_a_warning() {
    let lab = Lab::shared();
    assert_has(
        &lab.fails("cluster wait --brokers 99 --timeout 0.5", exit::REFUSED),
        "mqadmin cluster wait: not ready after 0.5 s",
    );
    for (line, warning) in [
        ("completion bash --timeout 5", "--timeout has no effect"),
        ("storeVerify none --parallel 4", "--parallel has no effect"),
        (
            "archive list none --access-key a --secret-key b",
            "--access-key has no effect",
        ),
        ("context list --tls", "--tls has no effect"),
    ] {
        assert_has(&bare(line).err, warning);
    }
    let saving = bare("context add --dry-run new -n 127.0.0.1:1 --tls --timeout 5").err;
    assert_has(&saving, "--timeout has no effect");
    assert!(!saving.contains("--tls has no effect"), "{saving}");
    assert_has(
        &lab.line("topic tail Typo --timeout 5").err,
        "not the command",
    );
}

#[test]
fn consume_names_the_sets_whose_messages_it_leaves_out() {
    let mut cluster = Setup::sets("ab").start_without_catalog();
    cluster.ok("topic create T --queues 1");
    for set in ["a", "b"] {
        WAIT.until("the route", || {
            cluster
                .run(&format!("topic produce T {set} -b broker-{set}"))
                .status
                == 0
        });
    }
    cluster.ok("topic alter T --set perm=2 -b broker-b");
    WAIT.until("the warning", || {
        cluster
            .run("topic consume T")
            .err
            .contains("the messages at broker-b are left out")
    });
    cluster.ok("topic alter T --set perm=6");
    cluster.stop("b");
    cluster.ok("cluster init --without broker-b");
    cluster.start("b");
    let run = WAIT.until("the set outside", || {
        Some(cluster.run("topic consume T --each body"))
            .filter(|run| run.err.contains("`mqadmin cluster join broker-b`"))
    });
    assert_eq!((run.status, &*run.out), (exit::INCOMPLETE, "a\n"));
}
