//! All verbs speak one dialect: on a terminal, and in their options.

use std::collections::{BTreeMap, BTreeSet};

use super::failing_consumer::{Fault, Service, dead_letters, fill};
use super::support::{Lab, WAIT, bare, exit, runtime};
use super::terminal::on_terminal;
use super::users::with_users;

const ROOT: &str = "--access-key root --secret-key root-hidden";
const LONG: &str = "a-name-that-is-long-enough-to-push-any-table-over-the-edge-of-the-screen";

/// Words of RocketMQ's tool and of the protocol.
const JARGON: &[&str] = &[
    "Diff",
    "Behind",
    "Accumulation",
    "Standing",
    "QID",
    "TPS",
    "MSGID",
    "success.",
    "success,",
    "CODE:",
    "Exception",
];

/// Upper-case words that may be shown: parts of real names, and of values that users type into a broker's file.
const NAMES: &[&str] = &["RMQ_SYS_", "MQADMIN_", "SYNC_MASTER", "SYNC_FLUSH"];

/// Every `NOUN VERB` of the help.
fn all_verbs() -> BTreeSet<String> {
    let help = bare("--help").out;
    let (mut noun, mut verbs) = ("", BTreeSet::new());
    for line in help.lines().skip(2).take_while(|line| !line.contains(',')) {
        let mut words = line.split_whitespace();
        if !line.starts_with("   ") {
            noun = words.next().unwrap();
        }
        verbs.extend(words.map(|verb| format!("{noun} {verb}")));
    }
    assert!(verbs.len() > 70, "{verbs:?}");
    verbs
}

/// The status, and what stays on the screen after progress bars are gone.
fn typed(lab: &Lab, line: &str) -> (i32, String) {
    let (status, shown) = on_terminal(lab.name_server(), line, "y\n", true);
    let lines = shown
        .lines()
        // This escape sequence erases the line.
        .filter_map(|line| line.rsplit("\x1b[2K").next());
    (status, Vec::from_iter(lines).join("\n"))
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

fn assert_plain(line: &str, shown: &str) {
    // The properties of a message are its own text.
    for row in shown
        .lines()
        .filter(|row| !(row.starts_with("    ") && row.contains('=')))
    {
        let is_constant = |word: &str| {
            word.contains('_')
                && word == word.to_uppercase()
                && !NAMES.iter().any(|name| word.contains(name))
        };
        let is_table = row.trim().contains("  ") && !row.ends_with(']');
        assert!(
            !JARGON.iter().any(|word| row.contains(word)),
            "{line}: {row}"
        );
        assert!(!row.split(' ').any(is_constant), "{line}: {row}");
        assert!(
            !row.starts_with('#') && !row.contains(" #"),
            "{line}: {row}"
        );
        assert!(!is_table || row.chars().count() <= 100, "{line}: {row}");
        assert!(
            !(row.trim().starts_with("perm") && row.contains(char::is_numeric)),
            "{line}: {row}"
        );
    }
}

const WITH_MESSAGES: &str = "
    cluster wait --brokers 3; cluster list; cluster describe; cluster health; cluster status; cluster clients
    cluster alter --set fileReservedTime=7d; cluster join broker-a; cluster init
    broker list; broker list --totals; top --times 1; broker describe broker-a; broker replicas; broker elections
    broker alter broker-a --set maxMessageSize=9000; broker resume broker-a
    topic create LONG --retention 2d; topic alter LONG --set perm=read-only; topic describe LONG; \
    topic describe T; topic list; topic top
    topic resize T --queues 2 --dry-run; topic produce T later --delay 10m -k LONG; timer list T; timer recall T -k LONG
    topic consume T; topic tail T --last 1 --max 1; topic search T; topic search T -k bad1; \
    topic search T -i ID; topic trace -i ID
    group create LONG; group alter LONG --retries 3; group seek LONG -t T --to start; group mode LONG -t T --mode pull
    group skip LONG -t T -b broker-a --queue 0 --offset 0; group move LONG -t T -b broker-a --queue 0 --from 1 --to 0
    filter deploy price MODULE; filter attach price -g LONG -t T; filter list; filter versions; filter describe price
    filter test price -t T; filter new sample --dry-run; group describe LONG; \
    filter detach -g LONG -t T; filter delete price
    group pause LONG; group resume LONG; group list; group describe G; group delete LONG
    dlq list; dlq list G; dlq show G; dlq discard G -k bad1; dlq replay G --all
    transaction list T; quota set topic LONG send.rate=5; quota list; quota unset topic LONG send.rate
    archive describe; topic purge T; topic delete LONG; broker elect broker-a
    standby forget -b broker-a; cluster fence; cluster fence --undo";

const WITH_USERS: &str = "
    user create app -p app-hidden; user grant app Pub Topic:LONG; user list; user describe app; \
    user check app Pub Topic:T
    user alter app --status disable; user revoke app Pub Topic:LONG; user delete app";

/// These need a second set, an archive, a standby, a transaction or a home folder, so most show an error here.
const UNPREPARED: &str = "
    broker drain broker-a; broker retire broker-a; archive list none; archive verify; \
    archive export none -t T; archive recover -t T
    archive adopt -b broker-a; archive orphans -b broker-a; archive clean -b broker-a
    standby follow none --dry-run; standby describe none; standby drill none other; standby promote none
    standby resend none --from 0
    transaction commit T -k none; transaction rollback T -g none
    context list; context describe a; context add a; context use a; context unset; context delete a";

fn lines(script: &str) -> impl Iterator<Item = String> {
    script
        .trim()
        .split([';', '\n'])
        .map(|line| line.trim().replace("LONG", LONG))
}

#[test]
fn every_verb_shows_plain_words_and_narrow_tables_on_a_terminal() {
    let builder = crate::cluster_builder()
        .replicas(3)
        .catalog()
        .set("traceTopicEnable", "true");
    let lab = Lab {
        cluster: runtime().block_on(builder.start()).unwrap(),
    };
    lab.topic("T", 1);
    lab.ok("group create G");
    let _service = Service::start(&lab, "G", "T", Fault::Rejects);
    let id = lab.send("T", "traced", "-m true");
    fill(&lab, ("T", "broker-a", 0), "Paid", &["bad1", "bad2"]);
    dead_letters(&lab, "G", 2);
    let module = concat!(env!("CARGO_MANIFEST_DIR"), "/src/demo/price.wat");
    let guarded = with_users(1, 1);
    let mut unseen = all_verbs();
    for (lab, script, account) in [
        (&lab, WITH_MESSAGES, ""),
        (&guarded, WITH_USERS, ROOT),
        (&guarded, UNPREPARED, ROOT),
    ] {
        for line in lines(script) {
            let line = line.replace("ID", &id).replace("MODULE", module);
            let (status, shown) = typed(lab, &format!("{line} {account}"));
            assert_plain(&line, &shown);
            assert!(status == 0 || script == UNPREPARED, "{line}: {shown}");
            unseen.retain(|verb| !format!("{line} ").starts_with(&format!("{verb} ")));
        }
    }
    assert!(unseen.is_empty(), "{unseen:?}");
}

#[test]
fn an_option_has_one_name_and_a_letter_one_meaning_in_all_verbs() {
    let (mut letters, mut verbs_of) = (BTreeMap::new(), BTreeMap::<String, Vec<String>>::new());
    for verb in all_verbs().into_iter().filter(|verb| verb != "context add") {
        let help = bare(&format!("{verb} --help")).out;
        assert_has(&help, "mqadmin help options");
        assert!(
            !help.to_lowercase().contains(" seconds"),
            "times take units: {help}"
        );
        for line in help
            .lines()
            .filter(|line| line.starts_with("  -") || line.starts_with("      --"))
        {
            let (letter, rest) = line.trim().split_once("--").unwrap();
            let name = rest.split(' ').next().unwrap().to_owned();
            assert_eq!(name, name.to_lowercase(), "{verb}");
            if !letter.is_empty() {
                assert_eq!(
                    *letters.entry(letter.to_owned()).or_insert(name.clone()),
                    name,
                    "{verb}"
                );
            }
            verbs_of.entry(name).or_default().push(verb.clone());
        }
    }
    for second_name in ["tag", "qid", "partitions", "since", "until"] {
        assert_eq!(verbs_of.get(second_name), None, "{second_name}");
    }
    assert_eq!(verbs_of["count"], ["topic produce"]);
    assert_eq!(verbs_of.get("timeout"), None);
    assert_has(&bare("help options").out, "--timeout");
}

#[test]
fn tags_and_last_select_the_same_messages_in_every_verb_and_bodies_come_first() {
    let lab = Lab::shared();
    lab.topic("Lasting", 2);
    for (body, tag, set) in [
        ("one", "Paid", "a"),
        ("two", "Paid", "b"),
        ("three", "Paid", "a"),
        ("four", "Open", "b"),
    ] {
        lab.ok(&format!(
            "topic produce Lasting {body} --tags {tag} --broker broker-{set}"
        ));
    }
    lab.stored("Lasting", 4);
    for (verb, expected) in [
        ("consume", ["two", "three"]),
        ("tail --max 2", ["two", "three"]),
        ("search", ["three", "two"]),
    ] {
        let (_, shown) = typed(&lab, &format!("topic {verb} Lasting --tags Paid --last 2"));
        let bodies = shown
            .lines()
            .filter_map(|line| Some(line.split_once("  [")?.0));
        assert_eq!(Vec::from_iter(bodies), expected, "{shown}");
    }
    for released in [
        "-s Open -c 1",
        "--subExpression Open",
        "-subExpression Open",
    ] {
        let piped = lab.ok(&format!("topic consume Lasting {released}"));
        assert!(
            piped.starts_with("four  [") && piped.lines().count() == 1,
            "{piped}"
        );
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    typed(
        &lab,
        &format!("topic consume Lasting -f {}", file.path().display()),
    );
    assert!(
        std::fs::read_to_string(file)
            .unwrap()
            .starts_with("MSGID: ")
    );
    lab.fails("topic consume Lasting --last 1 -g G", exit::USAGE);
}

#[test]
fn times_and_sizes_take_units() {
    let lab = Lab::shared();
    lab.topic("Units", 1);
    let changed = lab.ok("topic alter Units --retention 2d --set dedup.window=2m --timeout 1m");
    assert_has(
        &changed,
        "dedup.window: (not set) -> 120s\n  reserve.time: (not set) -> 2d\n",
    );
    lab.ok("updateTopic -t Units -c DefaultCluster --patch -a +dedup.window=3m,+send.bytes=1MiB");
    let changed = lab.ok("topic alter Units --set log.bytes=1GB --unset dedup.window");
    assert_has(
        &changed,
        "dedup.window: 180s -> (not set)\n  log.bytes: (not set) -> 1073741824\n",
    );
    lab.ok(&format!("topic produce Units later --delay 10m -k {LONG}"));
    // The key does not fit its column, and follows in full.
    WAIT.until("the timer", || {
        typed(&lab, "timer list Units").1.contains(LONG)
    });
    assert_has(
        &typed(&lab, "topic produce Units x --delay 10").1,
        "is a delay level",
    );
    assert_has(
        &lab.fails("topic produce Units x --delay soon", exit::USAGE),
        "such as 10m",
    );
    assert_has(
        &lab.fails("cluster wait --brokers 99 --wait 100ms", exit::REFUSED),
        "after 0.1 s",
    );
}

#[test]
fn produce_names_a_new_topic_shows_progress_and_measures() {
    let lab = Lab::start(&[], 1);
    assert_has(
        &typed(&lab, "topic produce Ordres hello").1,
        "did not exist, and was created",
    );
    lab.topic("T", 2);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "a\nb\nc\n").unwrap();
    let line = format!("topic produce T -f {}", file.path().display());
    let (_, shown) = on_terminal(lab.name_server(), &line, "", true);
    assert!(
        shown.contains(" of 3 messages sent") && !shown.contains("created"),
        "{shown}"
    );
    assert_eq!(lab.json("topic produce Odrers hello")["created"], true);
    let measured = lab.json("topic produce T --count 300 --size 10");
    assert!(
        measured["speed"]["p99Ms"].as_f64() > Some(0.0),
        "{measured}"
    );
    lab.stored("T", 303);
    // Ten bytes and a newline.
    assert_eq!(lab.ok("topic consume T --last 1 --each body").len(), 11);
    for wrong in [
        "--size 5",
        "x --count 2 --size 5",
        "--count 2 -f x",
        "--count 0",
    ] {
        lab.fails(&format!("topic produce T {wrong}"), exit::USAGE);
    }
}

#[test]
fn a_question_comes_after_the_checks() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 1);
    for line in lines(
        "topic delete Typo; topic purge Typo; group delete Typo; group seek Typo --to end; \
         dlq replay Typo; dlq discard Typo --all
         filter delete typo; filter detach -g Typo -t T; broker elect typo; broker drain typo; \
         timer recall T -k typo; user delete typo",
    ) {
        let (_, shown) = typed(&lab, &line);
        assert!(!shown.contains("Go on?"), "{line}: {shown}");
    }
    lab.ok("topic produce T kept");
    for line in ["topic purge T", "topic delete T"] {
        let (status, shown) = on_terminal(lab.name_server(), line, "n\n", true);
        assert!(status == exit::USAGE && shown.contains("Go on?"), "{shown}");
    }
    assert_eq!(lab.ok("topic consume T --each body"), "kept\n");
}

#[test]
fn errors_are_plain_sentences_on_a_terminal() {
    let (open, guarded) = (Lab::start(&[], 1), with_users(1, 1));
    open.topic("T", 1);
    for (lab, line, sentence) in [
        (
            &open,
            "bench",
            "Unknown command \"bench\". Did you mean topic produce --count?",
        ),
        (&open, "topic consume Nope", "There is no topic Nope."),
        (&open, "topic create a!b", "Use letters, digits, - and _."),
        (
            &open,
            "topic delete a@b --yes",
            "Use letters, digits, - and _.",
        ),
        (&open, "group create a!b", "Use letters, digits, - and _."),
        (&open, "topic create T -c Nope", "There is no cluster Nope."),
        (&open, "user add alice -p alice-hidden", "Users are off."),
        (&open, "quota set user alice send.rate=1", "Users are off."),
        (
            &open,
            "filter attach -g G -t T --where $.a>1",
            "If the filter fails, the group waits.",
        ),
        (&guarded, "user list", "needs a user and a password."),
        (
            &guarded,
            "user list --access-key root --secret-key mistyped",
            "Wrong password for root.",
        ),
    ] {
        let (_, shown) = typed(lab, line);
        assert_has(&shown, sentence);
    }
    assert_has(
        &open.fails("topic consume Nope", exit::NOT_FOUND),
        "There is no topic Nope.",
    );
}

#[test]
fn consume_gets_replayed_dead_letters_and_leaves_those_of_other_topics() {
    let lab = Lab::start(&[], 1);
    lab.ok("group create G");
    for topic in ["A", "B"] {
        lab.topic(topic, 1);
        lab.ok(&format!("topic produce {topic} of-{topic}"));
        lab.stored(topic, 1);
        lab.ok(&format!("group seek G -t {topic} --to start"));
        lab.ok(&format!(
            "group skip G -t {topic} -b broker-a -i 0 --offset 0 --dead-letter"
        ));
    }
    dead_letters(&lab, "G", 2);
    lab.ok("dlq replay G --all");
    lab.stored("%RETRY%G", 2);
    WAIT.until("the warning", || {
        let run = lab.line("topic consume B -g G --idle 0.5");
        assert_eq!(run.out, "");
        run.err.contains("behind a message of topic A")
    });
    for topic in ["A", "B"] {
        let got = lab.ok(&format!(
            "topic consume {topic} -g G --max 1 --idle 30 --each body"
        ));
        assert_eq!(got, format!("of-{topic}\n"));
    }
    assert_eq!(lab.json("consumerProgress -g G")["diffTotal"], 0);
}
