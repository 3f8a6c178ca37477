//! Users' text steers no terminal, and begins no line of its own.

use super::support::{Lab, WAIT};

const TEXT: &str = "a\x1b[31m\u{9b}\nFORGED";

fn assert_escaped(output: &str) {
    assert!(output.contains("FORGED"), "{output:?}");
    assert!(
        !output.contains(['\x1b', '\u{9b}']) && !output.contains("\nFORGED"),
        "{output:?}"
    );
}

#[test]
fn control_characters_are_escaped_in_lines_tables_json_and_errors() {
    let lab = Lab::shared();
    lab.topic("Escaped", 1);
    let send = [
        "topic",
        "produce",
        "Escaped",
        "b\nFORGED",
        "-k",
        TEXT,
        "-c",
        TEXT,
        "-b",
        "broker-a",
    ];
    for more in [&[][..], &["--after", "90m"]] {
        let sent = lab.run(&[&send, more].concat());
        assert_eq!(sent.status, 0, "{sent:?}");
    }
    lab.stored("Escaped", 1);
    WAIT.until("the timer", || {
        lab.ok("timer list Escaped").contains("FORGED")
    });
    let query = "queryMsgByOffset -t Escaped -b broker-a -i 0 -o 0";
    for line in [
        "topic search Escaped",
        "timer list Escaped",
        "topic tail Escaped --last 1 --max 1",
        "printMsg -t Escaped",
        query,
    ] {
        assert_escaped(&lab.ok(line));
        assert_escaped(&lab.ok(&format!("{line} --output json")));
    }
    assert_eq!(lab.json(query)["tags"], TEXT);
    assert_escaped(&lab.run(&["topicStatus", "-t", TEXT]).err);
}
