//! The forms that people type first are accepted, and the output reads well.

use std::path::Path;
use std::process::Command;

use minimq_common::clock::Clock;

use super::support::{Lab, WAIT, finish};

#[test]
fn one_plain_message_with_properties_is_sent_and_shown() {
    let lab = Lab::shared();
    lab.topic("Plain", 1);
    let sent = lab.ok("send Plain x -b broker-a --property a=1 --property b=2,c=3");
    assert!(sent.starts_with("1 message sent"), "{sent}");
    lab.stored("Plain", 1);
    let query = "queryMsgByOffset -t Plain -b broker-a -i 0 -o 0";
    let found: serde_json::Value =
        serde_json::from_str(&lab.ok(&format!("{query} --json"))).unwrap();
    assert_eq!(
        ["a", "b", "c"].map(|name| &found["properties"][name]),
        ["1", "2", "3"]
    );
    lab.fails("topicList --json -o text", 1);
    for line in [
        query,
        "consume Plain",
        "queryCq -t Plain -q 0 -i 0 -b broker-a",
    ] {
        let text = lab.ok(line);
        assert!(!text.contains("null"), "{text}");
    }
}

#[test]
fn a_message_is_due_tomorrow_or_after_a_span() {
    const HOUR: i64 = 3_600_000;
    let lab = Lab::shared();
    lab.topic("DueAt", 1);
    let due = |key: &str, at: &str| {
        assert_eq!(
            lab.json(&format!("send DueAt x -k {key} --at {at}"))["sent"],
            1
        );
        WAIT.until("the timer", || {
            lab.json(&format!("timerList -t DueAt -k {key}"))[0]["due"].as_i64()
        })
    };
    let before = Clock::system().now_ms();
    let sent = due("span", "+2h") - 2 * HOUR;
    assert!((before..=Clock::system().now_ms()).contains(&sent));
    assert_eq!(due("day", "tomorrow 08:00") % (24 * HOUR), 8 * HOUR);
    lab.ok("send DueAt x --at tomorrow");
}

#[test]
fn our_version_stands_beside_that_of_the_protocol() {
    let lab = Lab::shared();
    let own = env!("CARGO_PKG_VERSION");
    for line in ["clusterList", "status"] {
        let text = lab.ok(line);
        assert!(text.contains(&format!("V4_9_8/minimq-{own}")), "{text}");
    }
    let listed = &lab.json("clusterList")[0];
    assert_eq!(
        [&listed["version"], &listed["minimqVersion"]],
        ["V4_9_8", own]
    );
}

#[test]
fn an_error_says_its_code_once_and_names_our_own_page() {
    let lab = Lab::shared();
    let said = lab.fails("updateNamesrvConfig -k kvConfigPath -v x", 3);
    assert_eq!(said.to_lowercase().matches("code").count(), 1, "{said}");
    let said = lab.fails("topicRoute -t NoSuchTopic", 5);
    let page = "docs/reference/errors.md";
    assert!(
        said.contains(page) && !said.contains("apache.org"),
        "{said}"
    );
    assert!(Path::new(env!("CARGO_MANIFEST_DIR")).join(page).exists());
}

#[test]
fn a_server_that_prints_its_settings_warns_about_its_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "logLevl=debug\n").unwrap();
    for program in [
        env!("CARGO_BIN_EXE_mqbroker"),
        env!("CARGO_BIN_EXE_mqnamesrv"),
        env!("CARGO_BIN_EXE_mqfiltersrv"),
        env!("CARGO_BIN_EXE_mqproxy"),
    ] {
        for option in ["-p", "-m"] {
            let run = finish(Command::new(program).args([option, "-c"]).arg(file.path()));
            assert!(
                run.status == 0
                    && run.err.contains("did you mean logLevel?")
                    && run.err.contains("sets no key"),
                "{program}: {run:?}"
            );
            let run = finish(Command::new(program).args([option, "-t"]));
            assert_eq!(run.status, 1, "{program}: {run:?}");
        }
    }
}
