//! "Where is the message with key X?"

use std::time::Duration;

use minimq_client::{Client, Delivery, Message, Outcome, StartFrom, TransactionState};
use serde_json::{Value, json};

use super::retention::{leave_the_disk, with_archive};
use super::support::{Lab, WAIT, commit, exit, register_ghost, runtime};
use super::terminal::on_terminal;
use super::users::with_users;

const HOUR: Duration = Duration::from_secs(3600);

fn search(lab: &Lab, options: &str) -> Value {
    // The status is not checked, because the result counts as incomplete while the index is behind.
    let run = lab.line(&format!("topic search {options} --json"));
    serde_json::from_str(&run.out).expect(&run.err)
}

/// Waits for these locations, in the order of the alphabet. Each is written as `TOPIC STAGE GROUP=STATE…`.
#[track_caller]
fn wait_for_locations(lab: &Lab, options: &str, expected: &[&str]) {
    let summary = |location: &Value| {
        let mut text = format!("{} {}", location["topic"], location["stage"]);
        for state in location["groups"].as_array().unwrap() {
            text += &format!(" {}={}", state["group"], state["state"]);
        }
        text.replace('"', "")
    };
    let mut found = Vec::new();
    WAIT.attempt(|| {
        found = Vec::from_iter(
            search(lab, options)["locations"]
                .as_array()
                .unwrap()
                .iter()
                .map(summary),
        );
        found.sort();
        found == expected
    });
    assert_eq!(found, expected, "{options}");
}

#[test]
fn a_key_is_found_in_all_topics_and_while_its_message_waits() {
    let (lab, runtime) = (Lab::start(&[], 2), runtime());
    lab.topic("A", 1);
    lab.topic("B", 1);
    let id = lab.send("A", "first", "-k Aa -b broker-a");
    // This body would clear a terminal's screen.
    lab.send("B", "\x1b[2J", "-k Aa -b broker-b");
    // `BB` has the same Java `hashCode` as `Aa`, so the index does not tell them apart.
    lab.send("A", "other", "-k BB -b broker-a");
    lab.ok("group create ahead");
    lab.ok("group create behind");
    commit(&lab, "ahead", "A", 1);
    commit(&lab, "behind", "A", 0);
    let client = runtime
        .block_on(Client::connect(lab.name_server()))
        .unwrap();
    let producer = client
        .producer("P")
        .transaction_checker(|_| async { TransactionState::Unknown });
    let producer = runtime.block_on(producer.build()).unwrap();
    let message = |topic: &str| Message::new(topic, "call-back").key("Aa");
    for waiting in [
        message("A").delay_level(18),
        message("B").deliver_after(HOUR),
    ] {
        runtime.block_on(producer.send(waiting)).unwrap();
    }
    let transaction = runtime.block_on(producer.begin(message("B"))).unwrap();
    let first = "A queued ahead=skipped behind=waiting";
    wait_for_locations(
        &lab,
        "-k Aa",
        &[first, "A timer", "B queued", "B timer", "B transaction"],
    );
    wait_for_locations(&lab, &format!("--id {id}"), &[first]);
    wait_for_locations(&lab, "-k Aa --text first --begin -1h", &[first]);
    wait_for_locations(&lab, "-k Aa --end -1h", &[]);
    assert_eq!(search(&lab, "-k Aa --max 4")["stopped"], "max");
    assert_eq!(search(&lab, "-k Aa --max 5")["stopped"], json!(null));
    assert!(!lab.ok("topic search -k Aa").contains('\x1b'));

    let (_, shown) = on_terminal(lab.name_server(), "topic search A -k Aa", "", true);
    for text in [
        "call-back",
        "a timed message, due at",
        "behind (offline): not consumed yet",
    ] {
        assert!(shown.contains(text), "{shown}");
    }
    let piped = lab.line("topic search A -k Aa");
    assert!(
        piped.out.ends_with("\n2 found\n") && piped.out.contains("a timed message"),
        "{piped:?}"
    );

    runtime.block_on(transaction.commit()).unwrap();
    wait_for_locations(&lab, "B -k Aa", &["B queued", "B queued", "B timer"]);
    lab.ok("topic delete B");
    wait_for_locations(&lab, "-k Aa", &[first, "A timer"]);
    assert!(
        lab.fails("topic search --text first", exit::USAGE)
            .contains("name a topic")
    );

    register_ghost(
        &lab,
        "ghost",
        &format!("127.0.0.1:{}", minimq_testkit::ports::free(1)),
    );
    let partly = lab.line("topic search -k Aa");
    assert!(
        partly.status == exit::INCOMPLETE
            && partly.out.contains("2 found")
            && partly.err.contains("ghost"),
        "{partly:?}"
    );
}

#[test]
fn a_failed_message_is_followed_through_retries_and_dead_letters() {
    let (lab, runtime) = (Lab::start(&[], 1), runtime());
    lab.topic("T", 1);
    lab.send("T", "body", "-k k");
    let client = runtime
        .block_on(Client::connect(lab.name_server()))
        .unwrap();
    let consume = |group: &str, tags: &str, first: Outcome| {
        let consumer = client.push_consumer(group).subscribe("T", tags);
        let first = std::sync::Mutex::new(Some(first));
        let handler = move |_: Delivery| {
            std::future::ready(first.lock().unwrap().take().unwrap_or(Outcome::Done))
        };
        runtime
            .block_on(consumer.start_from(StartFrom::Beginning).run(handler))
            .unwrap()
    };
    let consumers = [
        consume("a", "*", Outcome::Done),
        consume("b", "Other", Outcome::Done),
        consume("c", "*", Outcome::RetryAtLevel(18)),
        consume("d", "*", Outcome::Reject),
        consume("e", "*", Outcome::Reject),
    ];
    let states = "T queued a=consumed b=filtered-out c=retrying";
    let dead = format!("{states} d=dead-letter e=dead-letter");
    wait_for_locations(
        &lab,
        "-k k",
        &["T dead-letter", "T dead-letter", &dead, "T retry"],
    );
    lab.ok("dlq discard d --all");
    lab.ok("dlq replay e --all");
    let handled = "d=discarded e=consumed-on-retry";
    wait_for_locations(&lab, "T -k k", &[&format!("{states} {handled}"), "T retry"]);
    for consumer in consumers {
        runtime.block_on(consumer.stop()).unwrap();
    }
    // The master remembers the filters of the stopped groups.
    wait_for_locations(&lab, "-k k", &[&format!("{states} {handled}"), "T retry"]);
}

#[test]
fn a_group_that_receives_has_a_state_for_each_message() {
    let (lab, runtime) = (Lab::start(&[], 1), runtime());
    lab.topic("T", 1);
    for key in ["held", "done", "next"] {
        lab.send("T", "body", &format!("-k {key}"));
    }
    let client = runtime
        .block_on(Client::connect(lab.name_server()))
        .unwrap();
    let receiver = client
        .receiver("G")
        .subscribe("T", "*")
        .start_from(StartFrom::Beginning);
    let receiver = runtime
        .block_on(receiver.invisible_for(HOUR).start())
        .unwrap();
    let [_held, done] = [(); 2].map(|()| {
        runtime
            .block_on(receiver.receive(1, WAIT.0))
            .unwrap()
            .remove(0)
    });
    runtime.block_on(done.ack()).unwrap();
    wait_for_locations(&lab, "-k held", &["T queued G=in-flight"]);
    wait_for_locations(&lab, "-k done", &["T queued G=consumed"]);
    wait_for_locations(&lab, "-k next", &["T queued G=waiting"]);
}

#[test]
fn a_search_shows_only_the_topics_and_groups_of_its_user() {
    let lab = with_users(1, 1);
    let root = "--access-key root --secret-key root-hidden";
    let ok = |line: &str| lab.ok(&format!("{line} {root}"));
    ok("group create mine");
    ok("group create theirs");
    for topic in ["Open", "Secret"] {
        ok(&format!("topic create {topic} --queues 1"));
        ok(&format!("topic produce {topic} now -k k"));
        ok(&format!("topic produce {topic} later -k k --after 1h"));
        for group in ["mine", "theirs"] {
            ok(&format!("group seek {group} -t {topic} --to start"));
            ok(&format!(
                "group skip {group} -t {topic} -b broker-a -i 0 --offset 0 --dead-letter"
            ));
        }
    }
    assert!(ok("topic search -k k").ends_with("\n8 found\n"));
    ok("user create app -p app-hidden");
    ok("user grant app Pub Topic:Secret");
    let app = "-k k --access-key app --secret-key app-hidden";
    wait_for_locations(&lab, app, &[]);
    ok("user grant app Sub Topic:Open Group:mine");
    wait_for_locations(
        &lab,
        app,
        &[
            "Open dead-letter",
            "Open queued mine=dead-letter",
            "Open timer",
        ],
    );
    lab.fails(&format!("topic search Secret {app}"), exit::REFUSED);
    lab.fails("topic search -k k", exit::REFUSED);
}

#[test]
fn a_key_is_found_in_the_archive() {
    let data = tempfile::tempdir().unwrap();
    let lab = with_archive(data.path());
    wait_for_locations(&lab, "-k first", &["T queued"]);
    leave_the_disk(&lab);
    wait_for_locations(&lab, "T -k first", &["T queued"]);
    wait_for_locations(&lab, "-k first", &["T queued"]);
}

#[test]
fn a_filter_that_blocks_the_queue_is_named() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 1);
    lab.ok("group create G");
    lab.ok("filter attach -g G -t T --where $.total>1");
    lab.send("T", "no-json", "-k bad");
    lab.send("T", r#"{"total":2}"#, "-k behind");
    lab.stored("T", 2);
    commit(&lab, "G", "T", 0);
    let state = |key: &str| search(&lab, &format!("-k {key}"))["locations"][0]["groups"][0].clone();
    for key in ["bad", "behind"] {
        WAIT.until("the filter", || {
            state(key)["blockingFilter"] == "where $.total>1"
        });
        assert_eq!(state(key)["state"], "waiting");
    }
    let text = lab.ok("topic search -k behind");
    assert!(text.contains("filter (where $.total>1) fails"), "{text}");

    commit(&lab, "G", "T", 1);
    for key in ["bad", "behind"] {
        assert_eq!(state(key)["blockingFilter"], json!(null));
    }
}

#[test]
fn a_message_that_a_group_has_jumped_over_is_skipped_until_the_group_goes_back() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 1);
    lab.ok("topic produce T first -k first");
    lab.stored("T", 1);
    let states = |key: &str, pulling: &str, receiving: &str| {
        wait_for_locations(
            &lab,
            &format!("T -k {key}"),
            &[&format!("T queued pulling={pulling} receiving={receiving}")],
        );
    };
    let seek = |to: &str| {
        for group in ["pulling", "receiving"] {
            lab.ok(&format!("group seek {group} -t T --to {to}"));
        }
    };
    lab.ok("group create pulling");
    lab.ok("group create receiving");
    lab.ok("setConsumeMode -c DefaultCluster -t T -g receiving -m POP");
    seek("end");
    states("first", "skipped", "skipped");
    seek("start");
    states("first", "waiting", "waiting");
    lab.ok("topic consume T -g pulling --max 1 --idle 60");
    lab.ok("topic produce T second -k second");
    lab.stored("T", 2);
    seek("end");
    states("first", "consumed", "skipped");
    states("second", "skipped", "skipped");

    lab.ok("group delete receiving");
    wait_for_locations(&lab, "T -k second", &["T queued pulling=skipped"]);
}

#[test]
fn what_a_stopped_group_without_a_filter_has_passed_is_consumed() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 1);
    lab.ok("topic produce T x -k key");
    lab.ok("topic consume T -g G --max 1 --idle 60");
    WAIT.until("the group has stopped", || {
        lab.ok("group describe G --json")
            .contains("\"members\": []")
    });
    wait_for_locations(&lab, "T --key key", &["T queued G=consumed"]);
}
