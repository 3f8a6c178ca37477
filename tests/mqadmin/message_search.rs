//! `topic search`, the same selection in `consume` and `tail`, ways to read a body, and sorted lists.

use serde_json::Value;

use super::support::{Lab, WAIT, commit, exit, rows};
use super::terminal::on_terminal;

fn bodies(found: &Value) -> Vec<String> {
    let messages = found["messages"].as_array().unwrap().iter();
    let body = |message: &Value| message["body"].as_str().unwrap().to_owned();
    messages.map(body).collect()
}

/// Sends `n-0` and so on, spread over all queues. Every third has the tag `Third`, and each has its number as the
/// property `n`.
fn fill(lab: &Lab, topic: &str, count: i64) {
    lab.topic(topic, 2);
    let line = |n| {
        let tag = if n % 3 == 0 { "Third" } else { "Other" };
        format!("{{\"body\":\"n-{n}\",\"tags\":\"{tag}\",\"properties\":{{\"n\":\"{n}\"}}}}\n")
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, (0..count).map(line).collect::<String>()).unwrap();
    let path = file.path().display();
    lab.ok(&format!("topic produce {topic} --each json -f {path}"));
    lab.stored(topic, count);
}

/// The sorted bodies that a search and all its continuations find, and why each stopped.
fn all_pages(lab: &Lab, line: &str) -> (Vec<String>, Vec<Value>) {
    let (mut all, mut stops, mut resume) = (Vec::new(), Vec::new(), String::new());
    loop {
        let found = lab.json(&format!("{line} {resume}"));
        all.extend(bodies(&found));
        let Some(place) = found["resume"].as_str() else {
            all.sort();
            return (all, stops);
        };
        resume = format!("--resume {place}");
        stops.push(found["stopped"].clone());
    }
}

fn named(numbers: impl IntoIterator<Item = i64>) -> Vec<String> {
    let mut names = Vec::from_iter(numbers.into_iter().map(|n| format!("n-{n}")));
    names.sort();
    names
}

#[test]
fn a_search_an_export_and_a_tail_select_the_same_messages() {
    let lab = Lab::shared();
    fill(&lab, "FindSame", 30);
    for (selection, numbers) in [
        ("-s Third", Vec::from_iter((0..30).step_by(3))),
        ("--sql n>26", vec![27, 28, 29]),
        ("--text=-2 --sql n<22", vec![2, 20, 21]),
        ("-s Third --sql n>20 --text 2", vec![21, 24, 27]),
    ] {
        let expected = named(numbers);
        let (found, stops) = all_pages(&lab, &format!("topic search FindSame {selection}"));
        assert_eq!((&found, stops.len()), (&expected, 0), "{selection}");
        let count = expected.len();
        for command in [
            "topic consume FindSame".to_owned(),
            format!("topic tail FindSame --last 30 --max {count}"),
        ] {
            let out = lab.ok(&format!("{command} {selection}"));
            let mut shown = Vec::from_iter(out.lines().filter_map(|line| line.split(' ').next()));
            shown.sort_unstable();
            assert_eq!(shown, expected, "{command} {selection}");
        }
    }
    let as_group = "topic consume FindSame -g FindSameGroup --each body --max 1";
    let as_new_group =
        "topic consume FindSame -g FindNewGroup --each body --max 1 --sql n=3 --idle 0";
    assert_eq!(lab.ok(as_new_group), "n-3\n");
    lab.ok("group create FindSameGroup");
    for selection in ["-s Third", "--sql n>26", "-s Third --sql n>26 --skip-rest"] {
        let look = lab.line(&format!("{as_group} {selection}"));
        assert!(look.status != 0 && look.err.contains("with -g"), "{look:?}");
    }
    let on_purpose = format!("{as_group} --sql n=27 --skip-rest --idle 0");
    assert_eq!(lab.ok(&on_purpose), "n-27\n");
}

#[test]
fn a_period_includes_its_beginning_and_not_its_end() {
    let lab = Lab::shared();
    fill(&lab, "FindPeriod", 200);
    let all = lab.json("topic search FindPeriod --max 200");
    let times = all["messages"].as_array().unwrap().iter();
    let times = Vec::from_iter(times.map(|message| message["stored"].as_i64().unwrap()));
    assert!(times.iter().rev().is_sorted(), "newest first: {times:?}");
    let newest = lab.json("topic search FindPeriod --max 7");
    assert_eq!(bodies(&newest), bodies(&all)[..7]);
    for (begin, end) in [
        (times[150], times[50] + 1),
        (1, times[100]),
        (times[0], times[0] + 1),
    ] {
        let inside = times
            .iter()
            .filter(|time| (begin..end).contains(time))
            .count();
        let period = format!("FindPeriod --begin {begin} --end {end}");
        let found = lab.json(&format!("topic search {period} --max 200"));
        assert_eq!(bodies(&found).len(), inside, "{period}");
        let exported = lab.ok(&format!("topic consume {period} --each json"));
        assert_eq!(exported.lines().count(), inside, "{period}");
    }
}

#[test]
fn a_search_that_stops_goes_on_without_losing_or_repeating_a_message() {
    let lab = Lab::shared();
    fill(&lab, "FindOn", 300);
    let thirds = named((0..300).step_by(3));
    let (found, stops) = all_pages(&lab, "topic search FindOn -s Third --max 30");
    assert_eq!((&found, stops), (&thirds, vec![Value::from("max"); 3]));
    let (found, stops) = all_pages(&lab, "topic search FindOn -s Third --limit 70");
    assert_eq!((&found, stops), (&thirds, vec![Value::from("limit"); 4]));
    let text = lab.ok("topic search FindOn --text absent --limit 3 --dry-run");
    let expected = "0 found, 3 searched, 297 not searched\n\
                    The search has stopped at --limit 3. To go on, repeat it with --resume broker-a:";
    assert!(text.starts_with(expected), "{text}");
    let text = lab.ok("topic search FindOn --text absent --limit 0");
    assert_eq!(text, "0 found, 300 searched, 0 not searched\n");
}

#[test]
fn queues_that_cannot_be_read_are_named_and_searched_later() {
    let lab = Lab::start(&[], 2);
    fill(&lab, "FindLater", 20);
    let allow = |may| {
        lab.ok(&format!(
            "updateSubGroup -b broker-b -g TOOLS_CONSUMER -s {may}"
        ))
    };
    allow(false);
    let run = lab.line("topic search FindLater -o json");
    assert!(
        run.status == exit::INCOMPLETE && run.err.contains(lab.broker(1)),
        "{run:?}"
    );
    let first: Value = serde_json::from_str(&run.out).unwrap();
    assert_eq!(first["stopped"], "error");
    allow(true);
    let resume = first["resume"].as_str().unwrap();
    let second = lab.json(&format!("topic search FindLater --resume {resume}"));
    let mut both = [bodies(&first), bodies(&second)].concat();
    both.sort();
    assert_eq!(both, named(0..20));
}

#[test]
fn a_bar_shows_the_progress_of_a_search() {
    let lab = Lab::shared();
    fill(&lab, "FindBar", 5);
    let (status, shown) = on_terminal(lab.name_server(), "topic search FindBar", "", false);
    assert!(
        status == 0 && shown.contains(" of 5 messages searched"),
        "{shown:?}"
    );
}

#[test]
fn a_wrong_selection_is_refused_with_its_remedy() {
    let lab = Lab::shared();
    fill(&lab, "FindWrong", 1);
    for (line, status, text) in [
        (
            "topic search FindWrong --begin soon",
            exit::USAGE,
            "is not a time",
        ),
        (
            "topic search FindWrong --begin -1h --end -2h",
            exit::USAGE,
            "must be before its end",
        ),
        ("topic search FindWrong -s ||", exit::USAGE, "names no tag"),
        (
            "topic search FindWrong --sql n>>1",
            exit::REFUSED,
            "subscription failed",
        ),
        (
            "topic search FindWrong --resume here",
            exit::USAGE,
            "not a place to resume",
        ),
        (
            "topic search FindWrong --resume gone:5",
            exit::NOT_FOUND,
            "broker gone has no queue",
        ),
        (
            "topic search FindWrong --max 0",
            exit::USAGE,
            "from 1 to 10000",
        ),
        ("topic search FindNoTopic", exit::NOT_FOUND, "FindNoTopic"),
        (
            "topic consume FindWrong -g G --text a",
            exit::USAGE,
            "would lose",
        ),
        (
            "topicList --sort age",
            exit::USAGE,
            "name, size, rate or lag",
        ),
        ("topicList --sort lag -c", exit::USAGE, "either"),
        (
            "consumerProgress -g G --sort lag",
            exit::USAGE,
            "leave out -g",
        ),
    ] {
        let error = lab.fails(line, status);
        assert!(error.contains(text), "{line}: {error}");
    }
}

#[test]
fn a_body_is_formatted_or_written_to_a_file() {
    let lab = Lab::shared();
    lab.topic("FindBody", 1);
    let folder = tempfile::tempdir().unwrap();
    let (sent, copy) = (folder.path().join("sent"), folder.path().join("copy"));
    let bytes = Vec::from_iter((0..=255u8).cycle().take(5000));
    std::fs::write(&sent, &bytes).unwrap();
    let id = lab.send("FindBody", r#"{"z":1.10,"a":2}"#, "-b broker-a -i 0");
    lab.ok(&format!(
        "topic produce FindBody -b broker-a --each file -f {}",
        sent.display()
    ));
    lab.stored("FindBody", 2);
    let at = |offset| format!("queryMsgByOffset -t FindBody -b broker-a -i 0 -o {offset}");
    let json = lab.ok(&format!("{} --pretty", at(0)));
    assert!(
        json.contains("Body:\n{\n  \"z\": 1.10,\n  \"a\": 2\n}\n"),
        "{json}"
    );
    let hex = lab.ok(&format!("{} --pretty", at(1)));
    assert!(hex.contains("\n001380  80 81 82 83 84 85 86 87 "), "{hex}");

    let write = format!("{} --bodyFile {}", at(1), copy.display());
    assert!(
        lab.ok(&format!("{write} --dry-run"))
            .starts_with("would write 5000 bytes")
    );
    assert!(!copy.exists());
    assert!(lab.ok(&write).contains("5000 bytes written"));
    assert_eq!(std::fs::read(&copy).unwrap(), bytes);
    let id = WAIT.until("the index", || {
        let run = lab.line(&format!("queryMsgByUniqueKey -t FindBody -i {id}"));
        (run.status == 0).then_some(&id)
    });
    let by_id = format!("queryMsgById -t FindBody --bodyFile {}", copy.display());
    assert!(
        lab.fails(&format!("{by_id} -i {id},{id}"), exit::USAGE)
            .contains("one message")
    );
    assert!(
        lab.fails(&format!("{by_id} -i {id} -s true"), exit::USAGE)
            .contains("leave them out")
    );
}

#[test]
fn lists_are_sorted_by_their_figures() {
    let lab = Lab::start(&[], 1);
    for (topic, group, count, offset) in [("A", "a", 1, 1), ("Big", "b", 3, 2), ("Late", "c", 2, 0)]
    {
        lab.topic(topic, 1);
        lab.ok(&format!("topic produce {topic} {}", "x ".repeat(count)));
        lab.stored(topic, count as i64);
        lab.ok(&format!("updateSubGroup -b broker-a -g {group}"));
        lab.topic(&format!("%RETRY%{group}"), 1);
        commit(&lab, group, topic, offset);
    }
    let first = |line: &str| {
        let text = lab.ok(line);
        Vec::from_iter(rows(&text).iter().take(2).map(|row| row[0].to_owned()))
    };
    assert_eq!(first("topicList --sort size"), ["Big", "Late"]);
    assert_eq!(first("topicList --sort lag"), ["Late", "Big"]);
    assert_eq!(first("topicList --sort name"), ["%RETRY%a", "%RETRY%b"]);
    assert_eq!(first("consumerProgress --sort lag"), ["c", "b"]);
    assert_eq!(first("statsAll --sort lag"), ["Late", "Big"]);
    let top = &lab.json("topicList --sort lag")[0];
    assert_eq!((&top["messages"], &top["lag"]), (&2.into(), &2.into()));
}
