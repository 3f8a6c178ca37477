//! Timed messages: `send --after` and `--at`, `timer list` and `timer recall`.

use minimq_common::clock::Clock;
use serde_json::{Value, json};

use super::support::{Lab, WAIT, exit};

fn keys(list: &Value) -> Vec<&str> {
    let rows = list.as_array().unwrap().iter();
    rows.map(|row| row["keys"][0].as_str().unwrap()).collect()
}

#[test]
fn messages_wait_at_two_brokers_and_are_recalled_by_key_or_handle() {
    let lab = Lab::shared();
    lab.topic("Timed", 1);
    let sent = lab.json("topic produce Timed x -k third --after 300d -b broker-a");
    lab.ok("topic produce Timed x -k first --after 90m -b broker-b");
    let tomorrow = minimq_common::clock::Clock::system().now_ms() + 86_400_000;
    for broker in ["broker-a", "broker-b"] {
        lab.ok(&format!(
            "topic produce Timed x -k second --at {tomorrow} -b {broker}"
        ));
    }
    let listed = |options: &str| lab.json(&format!("timer list Timed {options}"));
    WAIT.until("all four", || {
        keys(&listed("")) == ["first", "second", "second", "third"]
    });
    assert_eq!(listed("-k second")[1]["due"], tomorrow);
    lab.ok(&format!(
        "queryMsgById -i {}",
        listed("")[0]["offsetId"].as_str().unwrap()
    ));
    assert!(
        lab.ok("timer list Timed --max 3")
            .contains("More messages wait")
    );

    lab.ok("timer recall Timed -k second --dry-run");
    assert_eq!(keys(&listed("-k second")).len(), 2);
    assert_eq!(
        lab.json("timer recall Timed -k second")["recalled"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    let handle = sent["recallHandles"][0].as_str().unwrap();
    assert_eq!(
        lab.json(&format!("timer recall --handle {handle}")),
        json!({ "recalled": sent["ids"] })
    );
    assert_eq!(keys(&listed("")), ["first"]);
    for (line, status, named) in [
        (
            "timer recall Timed -k second",
            exit::NOT_FOUND,
            "no message",
        ),
        ("timer recall Timed", exit::USAGE, "--handle"),
        (
            "timer recall --handle nonsense",
            exit::USAGE,
            "no recall handle",
        ),
        ("timer list NoSuchTimed", exit::NOT_FOUND, "NoSuchTimed"),
        ("topic produce Timed x --after 90", exit::USAGE, "90s"),
        ("topic produce Timed x --after=-5s", exit::USAGE, "90s"),
        (
            "topic produce Timed x --at yesterday",
            exit::USAGE,
            "in the past",
        ),
        (
            "topic produce Timed x --after 5s --delay 1",
            exit::USAGE,
            "only one",
        ),
        (
            "topic produce Timed x --after 400d",
            exit::REFUSED,
            "timerMaxDelaySec",
        ),
    ] {
        let error = lab.fails(line, status);
        assert!(error.contains(named), "{line}: {error}");
    }
}

#[test]
fn a_copy_of_a_message_that_has_waited_does_not_wait_again() {
    let lab = Lab::shared();
    lab.topic("Waited", 1);
    lab.ok("topic produce Waited x --after 1ms -b broker-a");
    lab.stored("Waited", 1);
    let exported = lab.ok("topic consume Waited --each json");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, &exported).unwrap();
    // A wrong selection and a dry run leave the file as it is.
    assert_ne!(
        lab.line(&format!(
            "topic consume Waited --sql price> -f {}",
            file.path().display()
        ))
        .status,
        0
    );
    lab.ok(&format!(
        "topic consume Waited --dry-run -f {}",
        file.path().display()
    ));
    lab.ok(&format!(
        "topic produce Waited --each json -f {}",
        file.path().display()
    ));
    let offset_id = &serde_json::from_str::<Value>(&exported).unwrap()["offsetId"];
    lab.ok(&format!(
        "queryMsgById -i {} -s true",
        offset_id.as_str().unwrap()
    ));
    lab.stored("Waited", 3);
    assert_eq!(
        lab.ok("topic consume Waited --each json")
            .matches("TIMER_DELAY_MS")
            .count(),
        1
    );
}

#[test]
fn a_message_is_due_tomorrow_or_after_a_span() {
    const HOUR: i64 = 3_600_000;
    let lab = Lab::shared();
    lab.topic("DueAt", 1);
    let due = |key: &str, at: &str| {
        assert_eq!(
            lab.json(&format!("topic produce DueAt x -k {key} --at {at}"))["sent"],
            1
        );
        WAIT.until("the timer", || {
            lab.json(&format!("timer list DueAt -k {key}"))[0]["due"].as_i64()
        })
    };
    let before = Clock::system().now_ms();
    let sent = due("span", "+2h") - 2 * HOUR;
    assert!((before..=Clock::system().now_ms()).contains(&sent));
    assert_eq!(due("day", "tomorrow 08:00") % (24 * HOUR), 8 * HOUR);
    lab.ok("topic produce DueAt x --at tomorrow");
}
