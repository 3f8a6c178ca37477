//! Commands of the form `NOUN VERB NAME`.

use std::process::Command;

use serde_json::{Value, json};

use super::failing_consumer::{Fault, Service};
use super::support::{Lab, WAIT, bare, exit, finish, register_ghost_in};
use super::users::with_users;

const ROOT: &str = "--access-key root --secret-key root-hidden";

fn describe(lab: &Lab, noun: &str, name: &str) -> Value {
    serde_json::from_str(&lab.ok(&format!("{noun} describe {name} --json"))).unwrap()
}

/// The values that the sets have for a key.
fn values(described: &Value, key: &str) -> Vec<Value> {
    let rows = described["settings"].as_array().unwrap().iter();
    rows.filter(|row| row["key"] == key)
        .map(|row| row["value"].clone())
        .collect()
}

#[test]
fn the_help_fits_one_screen_and_a_wrong_guess_is_answered() {
    let help = bare("--help").out;
    assert!(
        help.lines().count() < 24 && help.lines().all(|line| line.len() <= 80),
        "{help}"
    );
    assert!(help.contains("'mqadmin help'") && help.contains("export, diff, apply"));
    assert_eq!(bare("version").out, bare("--version").out);
    assert!(bare("topic").out.contains("\n  alter "));
    let of_verb = bare("cluster health --help").out;
    assert!(
        of_verb.contains("usage: mqadmin cluster health"),
        "{of_verb}"
    );
    assert!(bare("help topic create").out.contains("--queues"));
    for (guess, answer) in [
        ("topic craete T", "Did you mean topic create?"),
        ("topic add-partitions T", "queues (partitions)"),
        ("pub T hello", "Did you mean topic produce?"),
        ("lag", "Did you mean group list?"),
        ("findMessages -t T", "Did you mean topic search?"),
        ("broker alter broker-a", "|--unset"),
        ("topics -n mq:9876", "`mqadmin topic` needs a verb."),
        ("topci list", "Did you mean topic list?"),
        ("groups lst", "Did you mean group list?"),
        ("topic serach T", "Did you mean topic search?"),
        ("group replay G", "Did you mean group seek?"),
        ("group stop G", "Did you mean group pause?"),
        ("dlq purge G", "Did you mean dlq discard?"),
        ("quota show", "Did you mean quota list?"),
        ("cluster elect", "Did you mean broker elect?"),
        ("acl grant U", "Did you mean user grant?"),
        ("message search T", "Did you mean topic search?"),
        ("diagnose", "Did you mean cluster health?"),
        ("filter why G", "Did you mean topic search --id?"),
        ("user limit U", "Did you mean quota set?"),
        ("quota limit user U", "Did you mean quota set?"),
        ("cluster move-master", "Did you mean broker elect?"),
        ("topic create T --ttl 7d", "--retention 30d"),
        ("topic alter T --max-age=7d", "--retention 30d"),
        ("cluster alter --retention 7d", "--set fileReservedTime="),
        ("quota set --user U send.rate=1", "quota set user shop"),
        ("topic create T -c a=1", "use --set a=1"),
        ("topic create -t T -c C", "mqadmin topic create Orders"),
        ("topic update -t T -c C", "the name follows the verb"),
        ("group create -g G -c C", "mqadmin group create billing"),
        ("createTopic -t T -c C", "Did you mean topic create?"),
        ("createGroup -g G -c C", "Did you mean group create?"),
    ] {
        let run = bare(guess);
        assert!(
            run.status == exit::USAGE && run.err.contains(answer),
            "{run:?}"
        );
    }
}

#[test]
fn the_shell_completes_nouns_verbs_and_their_options() {
    let script = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&script, bare("completion bash").out).unwrap();
    let complete = concat!(
        r#". "$0"; COMP_WORDS=(mqadmin "$@"); COMP_CWORD=$#; "#,
        r#"_mqadmin mqadmin "${!#}" ""; echo "${COMPREPLY[@]}""#,
    );
    for (typed, offered) in [
        ("cont", "context"),
        ("group se", "seek"),
        ("topic alter --un", "--unset"),
        ("topic produce --ded", "--dedup-id"),
    ] {
        let run = finish(
            Command::new("bash")
                .args(["-c", complete])
                .arg(script.path())
                .args(typed.split(' ')),
        );
        assert_eq!(run.out.trim(), offered, "{run:?}");
    }
}

#[test]
fn a_topic_changes_only_as_asked() {
    let lab = Lab::shared();
    let create = "topic create Noun --queues 4 --set reserve.time=2d";
    lab.ok(&format!("{create} --dry-run"));
    lab.fails("topic alter Noun --queues 2", exit::NOT_FOUND);
    assert!(lab.ok(create).contains("created"));
    assert!(lab.ok(create).contains("already exists"));
    assert!(
        lab.fails("topic create Noun -p 2", exit::REFUSED)
            .contains("topic alter Noun")
    );
    for wrong in [
        "",
        "--set x",
        "--set a=1,b=2",
        "--unset perm",
        "--set perm=9",
        "--set a=1 --unset a",
    ] {
        lab.fails(&format!("topic alter Noun {wrong}"), exit::USAGE);
    }
    lab.fails("topic alter Noun --set no.such=1", exit::REFUSED);
    lab.ok("topic alter Noun --set dedup.window=120");
    lab.ok("topic alter Noun --unset dedup.window -b broker-b");
    let topic = describe(&lab, "topic", "Noun -c DefaultCluster");
    assert_eq!(values(&topic, "writeQueueNums"), ["4"]);
    assert_eq!(values(&topic, "reserve.time"), ["48"]);
    assert_eq!(values(&topic, "dedup.window"), [Value::Null, json!("120")]);
    lab.fails("topic describe -t Noun", exit::USAGE);
    assert!(lab.ok("archive describe Noun").contains("Noun"));

    lab.ok("topic produce Noun a b -b broker-a");
    lab.stored("Noun", 2);
    let messages = || describe(&lab, "topic", "Noun")["sets"][0]["messages"].clone();
    assert_eq!(messages(), 2);
    lab.ok("topic purge Noun");
    assert_eq!(messages(), 0);
    let unread = lab.line("topic alter Noun --set writeQueueNums=5");
    assert!(
        unread.err.contains("5 queues are written and 4 are read"),
        "{unread:?}"
    );
    lab.ok("topic rm Noun");
    lab.fails("topic describe Noun", exit::NOT_FOUND);
}

#[test]
fn a_group_is_changed_moved_and_described_with_its_filter() {
    let lab = Lab::start(&[], 1);
    lab.topic("Orders", 1);
    lab.fails("group alter billing --retries 1", exit::NOT_FOUND);
    lab.ok("group create billing --retries 3");
    lab.ok("group alter billing --set consume.rate=2000 --set consumeBroadcastEnable=false");
    lab.ok("group create billing --set consumeMessageOrderly=false");
    lab.ok("group alter billing --set consumeTimeoutMinute=5");
    let group = describe(&lab, "group", "billing -c DefaultCluster");
    for (key, value) in [
        ("retryMaxTimes", "3"),
        ("consumeTimeoutMinute", "5"),
        ("consume.rate", "2000"),
        ("consumeBroadcastEnable", "false"),
    ] {
        assert_eq!(values(&group, key), [value]);
    }
    assert_eq!(
        (&group["members"], &group["progress"]),
        (&json!([]), &Value::Null)
    );
    assert!(
        lab.fails("group seek billing --to start", exit::USAGE)
            .contains("--topic")
    );
    lab.ok("topic produce Orders a b");
    assert_eq!(
        lab.ok("topic consume Orders -g billing --max 2 --idle 0 --each body"),
        "a\nb\n"
    );
    lab.ok("group seek billing --to start");
    let topic = describe(&lab, "topic", "Orders");
    let readers = topic["groups"].as_array().unwrap().iter();
    assert_eq!(
        Vec::from_iter(readers.map(|reader| json!([reader["group"], reader["lag"]]))),
        [json!(["billing", 2])]
    );
    assert_eq!(
        describe(&lab, "group", "billing")["progress"]["diffTotal"],
        2
    );

    lab.fails("filter describe cheap", exit::NOT_FOUND);
    lab.ok("filter create cheap filtersrv/examples/price.wat");
    lab.ok("filter attach cheap -g billing -t Orders");
    let filter = describe(&lab, "filter", "cheap");
    assert_eq!(filter["versions"][0]["version"], 1);
    assert_eq!(filter["attachments"][0]["group"], "billing");
    lab.ok("group delete billing --with-offsets");
    let left = lab.ok("group describe billing");
    assert!(left.contains("has a filter, but no settings yet"), "{left}");

    lab.ok("group create live");
    let _service = Service::start(&lab, "live", "Orders", Fault::FailsInOrder);
    WAIT.until("the member", || {
        describe(&lab, "group", "live")["members"][0]["clientId"].is_string()
    });
}

#[test]
fn brokers_are_changed_and_one_of_several_clusters_must_be_named() {
    let lab = Lab::start(&[], 1);
    let size = || {
        describe(&lab, "broker", "broker-a")["settings"][lab.broker(0)]["maxMessageSize"].clone()
    };
    lab.ok("broker alter broker-a --set maxMessageSize=100000");
    assert_eq!(size(), "100000");
    assert_eq!(
        lab.line("cluster alter --set maxMessageSize=200000 --set noSuchKey=1")
            .status,
        exit::INCOMPLETE
    );
    assert_eq!(size(), "200000");
    register_ghost_in(
        &lab,
        "East",
        "ghost",
        &format!("127.0.0.1:{}", minimq_testkit::ports::free(1)),
    );
    assert!(
        lab.fails("topic create T", exit::USAGE)
            .contains("DefaultCluster or East")
    );
    lab.ok("topic create T -c DefaultCluster");
}

#[test]
fn a_user_is_described_with_its_policies() {
    let lab = with_users(1, 1);
    let ok = |line: &str| lab.ok(&format!("{line} {ROOT}"));
    ok("user create app -p app-hidden");
    ok("createAcl -b broker-a -s User:app -r Topic:T -a Pub -d Allow");
    ok("user alter app -s disable");
    let user = describe(&lab, "user", &format!("app {ROOT}"));
    assert_eq!(user["brokers"][0]["userStatus"], "disable");
    assert_eq!(user["policies"][0]["resource"], "Topic:T");
    ok("user delete app");
    lab.fails(&format!("user describe app {ROOT}"), exit::NOT_FOUND);
}

#[test]
fn a_user_who_may_not_list_resets_no_settings() {
    const APP: &str = "--access-key app --secret-key app-hidden";
    let lab = with_users(1, 1);
    let as_root = |line: &str| lab.ok(&format!("{line} {ROOT}"));
    as_root("topic create T --queues 2");
    as_root("group create G --retries 3");
    as_root("user create app -p app-hidden");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "topics: {T: {}}\ngroups: {G: {}}").unwrap();
    let apply = format!("apply -f {}", file.path().display());
    for (actions, status) in [("Create", exit::REFUSED), ("Create,Get", 0)] {
        let grant = format!(
            "createAcl -b broker-a -s User:app -r Topic:T,Group:G -a {actions} -d Allow {ROOT}"
        );
        assert_eq!(lab.line(&grant).status, 0);
        for line in [
            "topic create T",
            "group create G",
            "group alter G --set consume.rate=9",
            "updateTopic -b broker-a -t T --patch -p 6",
            "topic describe T",
            &apply,
        ] {
            let run = lab.line(&format!("{line} {APP}"));
            assert_eq!(run.status, status, "{line}: {run:?}");
        }
    }
    let topic = describe(&lab, "topic", &format!("T {ROOT}"));
    assert_eq!(values(&topic, "writeQueueNums"), ["2"]);
    let group = describe(&lab, "group", &format!("G {ROOT}"));
    assert_eq!(values(&group, "retryMaxTimes"), ["3"]);
}
