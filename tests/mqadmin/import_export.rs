//! Sending and consuming messages with files and pipes.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{ChildStdout, Stdio};

use minimq::Role;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::filter_scene::Scene;
use super::support::{Lab, Run, WAIT, exit, finish, rows, runtime, tool};
use crate::metrics::{metrics, values};

/// Runs the tool with this text on standard input.
fn with_input(lab: &Lab, line: &str, input: &str) -> Run {
    let mut child = tool()
        .args(line.split_whitespace())
        .args(["-n", lab.name_server()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();
    let output = child.wait_with_output().unwrap();
    Run {
        status: output.status.code().unwrap_or(-1),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}

fn bodies(lines: &str) -> Vec<String> {
    let bodies = lines.lines().map(|line| {
        let json: Value = serde_json::from_str(line).unwrap();
        json["body"].as_str().unwrap().to_owned()
    });
    bodies.collect()
}

#[test]
fn messages_from_lines_files_and_json_can_be_exported_again() {
    let lab = Lab::shared();
    lab.topic("Piped", 1);
    let run = with_input(
        &lab,
        "topic produce Piped -b broker-a -c TagA --property price=7",
        "one\n\ntwo\nthrée\n",
    );
    assert_eq!((run.status, run.err.as_str()), (0, ""), "{run:?}");
    assert!(
        run.out.starts_with("3 messages sent to Piped in "),
        "{run:?}"
    );
    lab.stored("Piped", 3);
    let out = lab.ok("topic consume Piped --each json");
    assert_eq!(bodies(&out), ["one", "two", "thrée"]);
    let first: Value = serde_json::from_str(out.lines().next().unwrap()).unwrap();
    assert_eq!(
        (&first["tags"], &first["properties"]["price"]),
        (&json!("TagA"), &json!("7"))
    );
    assert_eq!(
        lab.ok("topic consume Piped --each body"),
        "one\ntwo\nthrée\n"
    );
    assert_eq!(lab.ok("topic consume Piped --each body -c 2"), "one\ntwo\n");
    assert_eq!(lab.ok("topic consume Piped -s NoSuchTag"), "");

    // `sendMessage` can read what `consumeMessage` has written.
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("piped.jsonl");
    let file = file.display();
    let report = lab.json(&format!("topic consume Piped --each json -f {file}"));
    assert_eq!(report["messages"], 3);
    lab.topic("PipedCopy", 1);
    let report = lab.json(&format!(
        "topic produce PipedCopy --each json -f {file} -b broker-b"
    ));
    assert_eq!((&report["sent"], &report["failed"]), (&json!(3), &json!(0)));
    lab.stored("PipedCopy", 3);
    let copy = lab.ok("topic consume PipedCopy --each json");
    assert_eq!(bodies(&copy), ["one", "two", "thrée"]);
    let first: Value = serde_json::from_str(copy.lines().next().unwrap()).unwrap();
    assert_eq!(
        (&first["tags"], &first["properties"]["price"]),
        (&json!("TagA"), &json!("7"))
    );

    lab.topic("Whole", 1);
    assert_eq!(
        lab.json(&format!("topic produce Whole --each file -f {file}"))["sent"],
        1
    );
    assert_eq!(lab.json("topic produce Whole -p single -k k1")["sent"], 1);
    assert_eq!(
        lab.json("topic produce Whole -p never --dry-run")["messages"],
        1
    );

    let run = with_input(
        &lab,
        "topic produce Whole --each json",
        "{\"body\":\"good\"}\nnonsense\n",
    );
    assert_eq!(run.status, exit::INCOMPLETE, "{run:?}");
    assert!(run.err.contains("line 2: no JSON"), "{run:?}");
    let run = with_input(&lab, "topic produce Whole --each json", "nonsense\n");
    assert_eq!(run.status, exit::USAGE, "{run:?}");
    assert_eq!(
        lab.line("topic produce Whole -f /no/such/file").status,
        exit::NOT_FOUND
    );
    lab.fails("topic produce Whole -p x -i 0", exit::USAGE);
    lab.fails("topic produce Whole -p x --each word", exit::USAGE);
    lab.fails("topic consume NoSuchTopic", exit::NOT_FOUND);
    lab.fails("topic consume Whole --each word", exit::USAGE);
}

#[test]
fn files_saved_by_windows_hold_the_same_messages() {
    let lab = Lab::shared();
    let folder = tempfile::tempdir().unwrap();
    let utf_16 = |text: &str| -> Vec<u8> {
        let units = text.encode_utf16();
        units.flat_map(u16::to_le_bytes).collect()
    };
    let lines = "\u{feff}one\r\ntwo \r\n \r\nthr\u{e9}e";
    let json =
        "\u{feff}{\"body\":\"one\"}\r\n{\"body\":\"two \"}\r\n\r\n{\"body\":\"thr\u{e9}e\"}\r\n";
    for (each, text) in [("line", lines), ("json", json)] {
        for (form, bytes) in [("Marked", text.into()), ("Utf16", utf_16(text))] {
            let topic = format!("Saved{form}{each}");
            lab.topic(&topic, 1);
            let file = folder.path().join("messages");
            std::fs::write(&file, bytes).unwrap();
            let file = file.display();
            lab.ok(&format!(
                "topic produce {topic} --each {each} -f {file} -b broker-a"
            ));
            lab.stored(&topic, 3);
            assert_eq!(
                lab.ok(&format!("topic consume {topic} --each body")),
                "one\ntwo \nthr\u{e9}e\n"
            );
        }
    }
}

#[test]
fn exported_messages_can_be_imported_without_loss() {
    let lab = Lab::shared();
    let folder = tempfile::tempdir().unwrap();
    let binary = folder.path().join("binary");
    std::fs::write(&binary, [0, 159, 146, 150, b'\n', 255]).unwrap();
    for topic in ["Exported", "Imported"] {
        lab.topic(topic, 1);
    }
    lab.ok(&format!(
        "topic produce Exported --each file -f {} -b broker-a -k k1 -c TagA --property a=1",
        binary.display()
    ));
    lab.stored("Exported", 1);
    for line in [
        "topic consume Exported --max 1",
        "queryMsgByOffset -t Exported -b broker-a -i 0 -o 0",
    ] {
        assert_eq!(lab.json(line)["bodyHex"], "009f92960aff", "{line}");
    }
    let exported = lab.ok("topic consume Exported --each json");
    // Messages that a consumer has sent back, with properties that the client has added.
    let exported = exported.replace(
        r#""properties":{"#,
        r#""properties":{"RETRY_TOPIC":"Exported","ORIGIN_MESSAGE_ID":"7","#,
    );
    let run = with_input(
        &lab,
        "topic produce Imported --each json -b broker-a",
        &exported,
    );
    assert_eq!(run.status, 0, "{run:?}");
    lab.stored("Imported", 1);
    let imported: Value =
        serde_json::from_str(&lab.ok("topic consume Imported --each json")).unwrap();
    let exported: Value = serde_json::from_str(&exported).unwrap();
    for field in ["body", "bodyHex", "tags", "keys", "flag"] {
        assert_eq!(imported[field], exported[field], "{field}");
    }
    assert_eq!(imported["properties"]["a"], "1");
}

#[test]
fn a_group_consumes_and_its_offsets_are_stored() {
    let lab = Lab::shared();
    lab.topic("Grouped", 1);
    with_input(
        &lab,
        "topic produce Grouped -b broker-a",
        "one\ntwo\nthree\n",
    );
    let out = lab.ok("topic consume Grouped -g GroupedCG --each body -c 2 --idle 60");
    assert_eq!(out, "one\ntwo\n");
    let out = lab.ok("topic consume Grouped -g GroupedCG --each body -c 1 --idle 60");
    assert_eq!(out, "three\n");
}

#[test]
fn a_group_that_is_moved_to_the_end_before_its_start_gets_only_later_messages() {
    let lab = Lab::start(&[], 2);
    lab.topic("T", 2);
    lab.ok("topic produce T a b c d");
    lab.stored("T", 4);
    lab.ok("group create Late");
    lab.ok("group seek Late --to end -t T --yes");
    lab.ok("topic produce T new");
    let consume = |group, max| {
        let out = lab.ok(&format!(
            "topic consume T -g {group} --each body --max {max} --idle 60"
        ));
        let mut bodies = Vec::from_iter(out.lines().map(str::to_owned));
        bodies.sort();
        bodies
    };
    assert_eq!(consume("Late", 1), ["new"]);
    assert_eq!(lab.json("consumerProgress -g Late")["diffTotal"], 0);
    assert_eq!(consume("Whole", 5), ["a", "b", "c", "d", "new"]);
}

/// After a forced promotion, too, the tool finds other messages at the offsets that it has read.
#[test]
fn a_group_goes_on_if_its_queue_is_replaced_while_it_writes_a_message() {
    let lab = Lab::start(&[], 1);
    lab.topic("T", 1);
    let longer_than_a_pipe = "x".repeat(2 << 20);
    with_input(&lab, "topic produce T", &format!("{longer_than_a_pipe}\n"));
    let line = "topic consume T -g G --each body --max 2 --idle 60 -n";
    let mut command = tool();
    command.args(line.split(' ')).arg(lab.name_server());
    let mut going = Going(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut out = BufReader::new(going.0.stdout.take().unwrap());
    assert!(!out.fill_buf().unwrap().is_empty());

    let restarted = runtime().block_on(lab.cluster.restart_role(Role::Broker(0)));
    restarted.unwrap();
    WAIT.until("the deletion", || {
        lab.line("topic delete T --yes").status == 0
    });
    lab.topic("T", 1);
    lab.ok("topic produce T new");

    let mut bodies = String::new();
    out.read_to_string(&mut bodies).unwrap();
    assert_eq!(bodies.strip_prefix(&longer_than_a_pipe), Some("\nnew\n"));
    assert!(going.0.wait().unwrap().success());
}

/// A command that runs until this is dropped.
struct Going(std::process::Child);

impl Drop for Going {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn tail_shows_new_messages_that_match() {
    let lab = Lab::shared();
    lab.topic("Tailed", 1);
    lab.send("Tailed", "old", "-b broker-a -i 0 -c TagA");
    let mut child = Going(
        tool()
            .args([
                "topic",
                "tail",
                "Tailed",
                "-s",
                "TagB",
                "-o",
                "json",
                "-n",
                lab.name_server(),
            ])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    let mut lines = BufReader::new(child.0.stdout.take().unwrap()).lines();
    // Waits until the broker holds its pulls.
    WAIT.until("the held pulls", || {
        let pulls = lab.json("heldPulls");
        let own = pulls
            .as_array()?
            .iter()
            .filter(|one| one["queue"]["topic"] == "Tailed")
            .count();
        // One at each broker.
        (own == 2).then_some(())
    });
    lab.send("Tailed", "unwanted", "-b broker-a -i 0 -c TagA");
    lab.send("Tailed", "wanted", "-b broker-b -i 0 -c TagB");
    let line: Value = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
    assert_eq!(
        (&line["body"], &line["tags"]),
        (&json!("wanted"), &json!("TagB"))
    );
    drop(child);

    // Prints the last messages of each queue, and ends.
    lab.stored("Tailed", 3);
    let mut all: Vec<String> = bodies(&lab.ok("topic tail Tailed --last 10 --max 3 -o json"));
    all.sort();
    assert_eq!(all, ["old", "unwanted", "wanted"]);
    lab.fails("topic tail NoSuchTopic", exit::NOT_FOUND);
}

#[test]
fn tail_filters_by_an_expression_or_a_module() {
    let lab = Lab::shared();
    lab.topic("Priced", 1);
    let run = with_input(
        &lab,
        "topic produce Priced --each json -b broker-a",
        "{\"body\":\"cheap\",\"properties\":{\"SequenceId\":\"3\"}}\n\
         {\"body\":\"dear\",\"properties\":{\"SequenceId\":\"30\"}}\n",
    );
    assert_eq!(run.status, 0, "{run:?}");
    lab.stored("Priced", 2);
    let run = finish(tool().args([
        "topic",
        "tail",
        "Priced",
        "--sql",
        "SequenceId > 10",
        "--last",
        "9",
        "--max",
        "1",
        "-o",
        "json",
        "-n",
        lab.name_server(),
    ]));
    assert_eq!(
        (run.status, bodies(&run.out)),
        (0, vec!["dear".to_owned()]),
        "{}",
        run.err
    );
    let run = finish(tool().args([
        "topic",
        "tail",
        "Priced",
        "--sql",
        "SequenceId >",
        "--last",
        "9",
        "-n",
        lab.name_server(),
    ]));
    assert_ne!(run.status, 0, "{run:?}");
    let folder = tempfile::tempdir().unwrap();
    let module = folder.path().join("odd.wat");
    std::fs::write(&module, super::filters::modulo(2, 1)).unwrap();
    let out = lab.ok(&format!(
        "topic tail Priced --wasm {} --last 9 --max 1 -o json",
        module.display()
    ));
    assert_eq!(bodies(&out), ["cheap"]);
    assert!(rows(&lab.ok("printMsg -t Priced")).len() > 2);
}

#[test]
fn an_import_keeps_queues_order_ids_and_born_times() {
    let lab = Lab::start(&[], 1);
    for (topic, queues) in [("From", 4), ("Same", 4), ("Fewer", 1)] {
        lab.topic(topic, queues);
    }
    for queue in [0, 3] {
        let steps: String = (0..100).map(|step| format!("{queue}-{step}\n")).collect();
        let run = with_input(
            &lab,
            &format!("topic produce From -b broker-a -i {queue}"),
            &steps,
        );
        assert_eq!(run.status, 0, "{run:?}");
    }
    lab.stored("From", 200);
    let exported = lab.ok("topic consume From --each json");
    // The messages of one original queue, in the order in which they are consumed.
    let of_queue = |lines: &str, queue: &str, fields: &[&str]| -> Vec<Vec<Value>> {
        let all = lines
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap());
        let own = all.filter(|one| one["body"].as_str().unwrap().starts_with(queue));
        own.map(|one| fields.iter().map(|field| one[field].clone()).collect())
            .collect()
    };
    let fields = ["body", "id", "born", "queueId"];
    for (topic, kept) in [("Same", &fields[..]), ("Fewer", &fields[..3])] {
        let run = with_input(
            &lab,
            &format!("topic produce {topic} --each json"),
            &exported,
        );
        assert_eq!((run.status, run.err.as_str()), (0, ""), "{run:?}");
        lab.stored(topic, 200);
        let copy = lab.ok(&format!("topic consume {topic} --each json"));
        for queue in ["0-", "3-"] {
            assert_eq!(
                of_queue(&copy, queue, kept),
                of_queue(&exported, queue, kept),
                "{topic}"
            );
        }
    }
}

#[test]
fn lines_of_an_open_pipe_are_sent_at_once_and_counted_after_a_signal() {
    let lab = Lab::shared();
    lab.topic("OpenPipe", 1);
    let mut child = tool()
        .args(["topic", "produce", "OpenPipe", "-n", lab.name_server()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut pipe = child.stdin.take().unwrap();
    for count in 1..=2 {
        pipe.write_all(b"line\n").unwrap();
        lab.stored("OpenPipe", count);
    }
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(exit::INCOMPLETE), "{output:?}");
    assert!(output.stdout.starts_with(b"2 messages sent"), "{output:?}");
}

#[test]
fn json_of_several_lines_is_cut_only_on_request() {
    let scene = Scene::start(crate::cluster_builder());
    let lab = &scene.lab;
    let sent = |options: &str, input: &str| {
        let run = with_input(lab, &format!("topic produce T -o json {options}"), input);
        assert_eq!(run.status, 0, "{run:?}");
        serde_json::from_str::<Value>(&run.out).unwrap()["sent"].clone()
    };
    let indented = "{\n  \"id\": 17\n}\n";
    for input in [
        indented,
        "\u{feff}\r\n[\r\n\t{\"id\": 17}\r\n]",
        "[{\n  \"id\": 17\n}]",
        "{\"id\": 17,\n \"total\": 250}",
    ] {
        let run = with_input(lab, "topic produce T --file -", input);
        assert!(
            run.status == exit::USAGE && run.err.contains("--each file"),
            "{run:?}"
        );
    }
    assert_eq!(sent("--each file", indented), 1);
    assert_eq!(sent("--each line", indented), 3);
    assert_eq!(sent("", "[INFO] up\n{\"cut\": 1\n{\"id\": 17}\n{"), 4);
    lab.stored("T", 8);
}

/// One broker that counts its requests, with the topic `T` of one queue.
fn counting_lab() -> Lab {
    let settings = [
        ("metricsExporterType", "PROM"),
        ("enableTopicMessageTypeCheck", "true"),
    ];
    let lab = Lab::start(&settings, 1);
    lab.topic("T", 1);
    lab
}

fn requests(lab: &Lab, codes: &[&str]) -> f64 {
    let text = runtime().block_on(metrics(&lab.cluster.metrics()[1]));
    let series = "rocketmq_rpc_latency_milliseconds_count";
    let counts = codes
        .iter()
        .flat_map(|code| values(&text, series, &[("request_code", code)]));
    counts.sum()
}

fn send_requests(lab: &Lab) -> f64 {
    requests(lab, &["send_message_v2", "send_batch_message"])
}

fn numbered_lines(count: usize) -> String {
    (0..count).map(|number| format!("{number}\n")).collect()
}

/// Runs `topic produce T` with these lines in a file.
fn produce_file(lab: &Lab, options: &str, lines: &str) -> Run {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, lines).unwrap();
    lab.line(&format!(
        "topic produce T --file {} {options}",
        file.path().display()
    ))
}

/// A line as `consume --each json` writes it.
fn exported(number: usize, body: &str) -> Value {
    json!({ "body": body, "id": format!("ID{number}"), "born": 1_000_000 + number * 7, "queueId": 0 })
}

fn json_lines(messages: &[Value]) -> String {
    messages
        .iter()
        .map(|message| format!("{message}\n"))
        .collect()
}

#[test]
fn lines_for_one_queue_go_in_batches_and_a_group_commits_many_at_once() {
    let (lab, lines) = (counting_lab(), numbered_lines(3000));
    assert_eq!(produce_file(&lab, "-b broker-a", &lines).status, 0);
    let sends = send_requests(&lab);
    assert!((1.0..600.0).contains(&sends), "{sends}");
    let consume = |max| {
        lab.ok(&format!(
            "topic consume T -g G --each body --max {max} --idle 60"
        ))
    };
    assert!(consume(2990) + &consume(10) == lines);
    let commits = requests(&lab, &["update_consumer_offset"]);
    assert!((1.0..600.0).contains(&commits), "{commits}");
}

#[test]
fn an_import_goes_in_batches_that_keep_born_times_and_compress_large_bodies() {
    let lab = counting_lab();
    let body = |number: usize| format!("{number:04}").repeat(if number < 900 { 1 } else { 2000 });
    let messages = Vec::from_iter((0..1000).map(|number| exported(number, &body(number))));
    assert_eq!(
        produce_file(&lab, "--each json", &json_lines(&messages)).status,
        0
    );
    let sends = send_requests(&lab);
    assert!((1.0..500.0).contains(&sends), "{sends}");
    lab.stored("T", 1000);
    let copies = lab.ok("topic consume T --each json");
    assert_eq!(copies.lines().count(), 1000);
    for (number, (line, original)) in copies.lines().zip(&messages).enumerate() {
        let copy: Value = serde_json::from_str(line).unwrap();
        for field in ["body", "id", "born"] {
            assert_eq!(copy[field], original[field]);
        }
        assert_eq!(copy["sysFlag"] != 0, number >= 900, "{number}");
        assert_eq!(copy["properties"].get("WAIT"), None);
    }
}

#[test]
fn a_refused_message_of_an_import_stops_only_those_behind_it() {
    let lab = counting_lab();
    lab.ok("topic alter T --set message.type=NORMAL --yes");
    let mut messages = Vec::from_iter((0..100).map(|number| exported(number, "x")));
    messages[70]["properties"] = json!({ "__SHARDINGKEY": "group" });
    let run = produce_file(&lab, "--each json -o json", &json_lines(&messages));
    let report: Value = serde_json::from_str(&run.out).unwrap();
    assert_eq!(
        (&report["sent"], &report["failed"]),
        (&json!(70), &json!(30)),
        "{run:?}"
    );
    lab.stored("T", 70);
}

#[test]
fn under_a_quota_of_rate_no_batch_makes_other_sends_wait() {
    let lab = counting_lab();
    lab.ok("quota set topic T send.rate=1000");
    assert_eq!(
        produce_file(&lab, "-b broker-a", &numbered_lines(50)).status,
        0
    );
    assert_eq!(requests(&lab, &["send_batch_message"]), 0.0);
}

/// Starts `topic consume T -g G` without an end.
fn endless_consumer(lab: &Lab) -> (Going, BufReader<ChildStdout>) {
    let mut command = tool();
    command.args("topic consume T -g G --each body --idle 0 -n".split(' '));
    let child = command
        .arg(lab.name_server())
        .stdout(Stdio::piped())
        .spawn();
    let mut going = Going(child.unwrap());
    let out = BufReader::new(going.0.stdout.take().unwrap());
    (going, out)
}

#[test]
fn after_a_signal_a_group_goes_on_behind_the_last_line() {
    let lab = counting_lab();
    // More than a pipe holds, so that the signal comes in the middle.
    let lines: String = (0..1000)
        .map(|number| format!("{number:01000}\n"))
        .collect();
    assert_eq!(produce_file(&lab, "-b broker-a", &lines).status, 0);
    let (mut going, mut out) = endless_consumer(&lab);
    assert!(!out.fill_buf().unwrap().is_empty());
    kill_process(Pid::from_child(&going.0), Signal::INT).unwrap();
    let mut written = String::new();
    out.read_to_string(&mut written).unwrap();
    assert!(going.0.wait().unwrap().success());
    lab.ok("topic produce T last");
    let left = 1001 - written.lines().count();
    let rest = lab.ok(&format!(
        "topic consume T -g G --each body --max {left} --idle 60"
    ));
    assert!(written + &rest == lines + "last\n");
}

#[test]
fn a_group_keeps_the_lines_that_it_has_written_to_a_closed_pipe() {
    let lab = counting_lab();
    let longer_than_a_pipe = "x".repeat(2 << 20);
    let lines = format!("one\n{longer_than_a_pipe}\n");
    assert_eq!(produce_file(&lab, "-b broker-a", &lines).status, 0);
    let (mut going, out) = endless_consumer(&lab);
    assert_eq!(out.lines().next().unwrap().unwrap(), "one");
    assert!(going.0.wait().unwrap().success());
    // The first line comes again too, unless a commit was due right behind it.
    lab.ok("topic produce T last");
    let next = lab.ok("topic consume T -g G --each body --max 2 --idle 60");
    assert!(next.lines().any(|line| line == longer_than_a_pipe));
}

#[test]
#[cfg(target_os = "linux")]
fn a_group_keeps_the_lines_that_its_reader_has_left_in_the_pipe() {
    let lab = counting_lab();
    assert_eq!(produce_file(&lab, "-b broker-a", "one\ntwo\n").status, 0);
    let mut command = tool();
    command.args("topic consume T -g G --each body --max 2 --idle 60 -n".split(' '));
    let child = command.arg(lab.name_server()).stdout(Stdio::piped());
    let mut going = Going(child.spawn().unwrap());
    let unread = going.0.stdout.take().unwrap();
    WAIT.until("both lines are in the pipe", || {
        rustix::io::ioctl_fionread(&unread).unwrap() == 8
    });
    drop(unread);
    assert!(going.0.wait().unwrap().success());
    lab.ok("topic produce T last");
    let next = lab.ok("topic consume T -g G --each body --max 1 --idle 60");
    assert_eq!(next, "one\n");
}

#[test]
fn a_group_without_messages_ends_with_its_reader() {
    let lab = counting_lab();
    lab.ok("topic produce T one");
    let (mut going, out) = endless_consumer(&lab);
    assert_eq!(out.lines().next().unwrap().unwrap(), "one");
    let status = WAIT.until("its end", || going.0.try_wait().unwrap());
    assert!(status.success());
}

#[test]
fn a_second_signal_ends_a_group_that_waits_for_its_reader() {
    let lab = counting_lab();
    assert_eq!(produce_file(&lab, "", &"x".repeat(2 << 20)).status, 0);
    let (mut going, mut out) = endless_consumer(&lab);
    assert!(!out.fill_buf().unwrap().is_empty());
    for signal in [Signal::INT, Signal::TERM] {
        kill_process(Pid::from_child(&going.0), signal).unwrap();
    }
    let status = WAIT.until("its end", || going.0.try_wait().unwrap());
    assert!(!status.success());
}

#[test]
#[cfg(target_os = "linux")]
fn a_full_disk_behind_standard_output_fails_each_form() {
    let lab = counting_lab();
    lab.ok("topic produce T one");
    lab.stored("T", 1);
    for form in ["text", "json", "body"] {
        let mut command = tool();
        command.args(["topic", "consume", "T", "--each", form, "-n"]);
        let full = std::fs::File::create("/dev/full").unwrap();
        let ended = command
            .arg(lab.name_server())
            .stdout(full)
            .output()
            .unwrap();
        let errors = String::from_utf8_lossy(&ended.stderr);
        assert!(
            !ended.status.success() && errors.contains("No space left"),
            "{form}: {errors}"
        );
    }
}
