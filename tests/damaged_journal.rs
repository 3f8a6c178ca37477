//! A broker that is alone refuses to start with a damaged journal, and `mqbroker --repair-journal` keeps what can be
//! kept.

use std::ops::Range;
use std::path::Path;
use std::process::{Command as Process, Output};

use minimq_protocol::Command;
use minimq_protocol::body::ArchiveCheck;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::SendMessageRequest;
use minimq_protocol::message::{SEAL_LEN, Verdict, VerifyBody, body_at, check, crc};
use minimq_protocol::name::JOURNAL_TOPIC;
use minimq_testkit::Program;
use minimq_testkit::wait::until;

use crate::broker_process::{Wire, broker_command, start_broker};

/// Small files, because a start after a kill rewrites all slots of the index.
const FILES: [&str; 2] = ["mappedFileSizeCommitLog=65536", "maxHashSlotNum=1000"];

// Offsets in a journal record. `broker/store/README.md` has its layout.
const IN_MAGIC_CODE: usize = 5;
const CRC_AT: usize = 8;
const IN_BORN_TIME: usize = 47;
const BODY_AT: usize = body_at(0);
const IN_FIRST_CHANGE: usize = 120;

/// The exit status of `storeVerify` for a damaged store.
const DAMAGE_FOUND: i32 = 4;

fn call(broker: &Program, request: &Command) -> Command {
    let answer = Wire::connect(&broker.address).unwrap().call(request);
    assert_eq!(answer.code, response::SUCCESS, "{}", answer.remark());
    answer
}

fn set_group(name: &str) -> Command {
    Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP)
        .with_body(format!(r#"{{"groupName":"{name}"}}"#))
}

/// A stopped broker's store. Only its journal has the filter; the exported files have the groups too.
fn store() -> tempfile::TempDir {
    let store = tempfile::tempdir().unwrap();
    let mut broker = start_broker(store.path(), &FILES);
    call(&broker, &set_group("First"));
    broker.stop();
    let mut broker = start_broker(store.path(), &FILES);
    call(&broker, &set_group("Middle"));
    let deploy = Command::request(request::DEPLOY_FILTER)
        .with_ext("name", "priced")
        .with_ext("version", "1");
    call(&broker, &deploy.with_body("module"));
    call(&broker, &set_group("Last"));
    broker.stop();
    store
}

/// Lets `change` alter the first journal record that has this text, given the place of its body. Returns the record's
/// offset.
fn change_record(store: &Path, text: &str, change: impl FnOnce(&mut [u8], Range<usize>)) -> usize {
    change_record_from(store, 0, text, change)
}

/// As [`change_record`], from a log offset on.
fn change_record_from(
    store: &Path,
    mut at: usize,
    text: &str,
    change: impl FnOnce(&mut [u8], Range<usize>),
) -> usize {
    let path = store.join("commitlog").join(format!("{:020}", 0));
    let mut log = std::fs::read(&path).unwrap();
    let (size, body_len) = loop {
        let Verdict::Whole(record) = check(&log[at..], VerifyBody::Crc) else {
            panic!("no record has {text}");
        };
        if record.topic() == JOURNAL_TOPIC && String::from_utf8_lossy(record.body()).contains(text)
        {
            break (record.size(), record.body().len());
        }
        at += record.size();
    };
    change(&mut log[at..at + size], BODY_AT..BODY_AT + body_len);
    std::fs::write(path, log).unwrap();
    at
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Starts a broker that must refuse to run. Returns what it says.
fn refusal(store: &Path) -> String {
    let mut broker = Program::spawn(broker_command(store, &FILES));
    assert_eq!(broker.wait().code(), Some(1));
    broker.output() + &broker.log()
}

fn repair(store: &Path) -> Output {
    broker_command(store, &FILES)
        .arg("--repair-journal")
        .output()
        .unwrap()
}

fn verify(store: &Path) -> Output {
    Process::new(env!("CARGO_BIN_EXE_mqadmin"))
        .env_clear()
        .arg("storeVerify")
        .arg(store)
        .output()
        .unwrap()
}

#[test]
fn each_start_names_a_damaged_record_until_a_repair_has_listed_the_loss() {
    assert_named_until_repaired(&[("Middle", IN_FIRST_CHANGE)]);
}

#[test]
#[ignore = "starts a broker fifty times; .ci/run runs it"]
fn each_start_names_a_damaged_record_wherever_it_is_and_whichever_part_is_damaged() {
    // The first start cuts off the record with "Last". "TBW102" is in a part of the snapshot.
    assert_named_until_repaired(&[
        ("Middle", IN_MAGIC_CODE),
        // Only the seal covers its born time.
        ("Middle", IN_BORN_TIME),
        ("Last", IN_FIRST_CHANGE),
        ("Last", IN_MAGIC_CODE),
        ("TBW102", IN_FIRST_CHANGE),
    ]);
}

/// Each case has a text in the record to damage, and the place of the damage in that record.
fn assert_named_until_repaired(cases: &[(&str, usize)]) {
    for &(text, place) in cases {
        let store = store();
        let store = store.path();
        let at = change_record(store, text, |record, _| record[place] ^= 1);
        let named = format!("the journal record at offset {at} is damaged");
        assert_eq!(verify(store).status.code(), Some(DAMAGE_FOUND));
        for _ in 0..2 {
            let refusal = refusal(store);
            assert!(
                refusal.contains(&named) && refusal.contains("mqbroker --repair-journal"),
                "{text} {place}: {refusal}"
            );
        }
        let repaired = repair(store);
        let list = said(&repaired);
        assert!(repaired.status.success() && list.contains(&named), "{list}");
        assert!(list.contains(&format!("{text} is restored from")), "{list}");
        for _ in 0..2 {
            let mut broker = start_broker(store, &FILES);
            let body_of = |code| {
                String::from_utf8_lossy(&call(&broker, &Command::request(code)).body).into_owned()
            };
            let groups = body_of(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG);
            assert!(
                ["First", "Middle", "Last"]
                    .iter()
                    .all(|group| groups.contains(group)),
                "{groups}"
            );
            assert!(body_of(request::GET_DEPLOYED_FILTERS).contains("priced"));
            broker.stop();
        }
        assert!(!store.join("config/journal-gaps").exists());
        assert!(said(&repair(store)).contains("nothing is lost"));
        let verified = said(&verify(store));
        assert!(
            verified.contains("is sound") || verified.contains("a broker can start"),
            "{verified}"
        );
    }
}

#[test]
#[ignore = "a long scenario; .ci/run runs it"]
fn the_last_record_before_a_kill_is_not_skipped_wherever_it_is_damaged() {
    for has_message_behind in [true, false] {
        let store = store();
        let mut broker = start_broker(store.path(), &FILES);
        let mut wire = Wire::connect(&broker.address).unwrap();
        let mut send = |number| {
            wire.send(number, 0, "message".to_owned()).unwrap();
            assert_eq!(wire.next().unwrap().code, response::SUCCESS);
        };
        // The first send makes the topic, which is a change of its own.
        send(0);
        call(&broker, &set_group("Newest"));
        if has_message_behind {
            send(1);
        }
        broker.kill();
        // The body, the last letter of the topic and, if a message shows where the record ends, the length of the body.
        let mut places: Vec<fn(usize) -> usize> =
            vec![|_| IN_FIRST_CHANGE, |len| len - SEAL_LEN - 3];
        if has_message_behind {
            places.push(|_| BODY_AT - 1);
        }
        for (number, place) in places.into_iter().enumerate() {
            let copy = tempfile::tempdir().unwrap();
            let copy = copy.path().join("store");
            let copied = Process::new("cp")
                .arg("-R")
                .arg(store.path())
                .arg(&copy)
                .status();
            assert!(copied.unwrap().success());
            let at = change_record(&copy, "Newest", |record, _| {
                record[place(record.len())] ^= 1
            });
            let named = format!("the journal record at offset {at} is damaged");
            let case = format!("{has_message_behind} {number}");
            assert_eq!(verify(&copy).status.code(), Some(DAMAGE_FOUND), "{case}");
            assert!(refusal(&copy).contains(&named), "{case}");
            assert!(said(&verify(&copy)).contains(&named), "{case}");
        }
    }
}

#[test]
fn a_repair_lists_a_change_whose_damage_makes_it_look_like_a_part_of_a_snapshot() {
    let store = store();
    let store = store.path();
    // The second byte of the body is the record's kind.
    change_record(store, "Middle", |record, body| record[body.start + 1] ^= 1);
    let list = said(&repair(store));
    assert!(list.contains("the settings of group \"Middle\""), "{list}");
}

#[test]
fn a_repair_without_the_size_of_the_log_files_names_it_and_changes_nothing() {
    let store = store();
    let store = store.path();
    change_record(store, "Middle", |record, _| record[IN_FIRST_CHANGE] ^= 1);
    assert!(refusal(store).contains(&format!("--set {}`", FILES[0])));
    let longer = ["mappedFileSizeCommitLog=131072"];
    let repaired = broker_command(store, &longer)
        .arg("--repair-journal")
        .output()
        .unwrap();
    assert!(
        !repaired.status.success() && said(&repaired).contains(FILES[0]),
        "{}",
        said(&repaired)
    );
    let file = store.join("commitlog").join(format!("{:020}", 0));
    assert_eq!(std::fs::metadata(file).unwrap().len(), 65536);
}

#[test]
fn a_kind_of_change_of_a_later_release_is_skipped_by_no_start_and_no_repair() {
    let store = store();
    let store = store.path();
    assert!(verify(store).status.success());
    let at = change_record(store, "Middle", |record, body| {
        // The first change begins with its kind, after the 18 bytes of the head.
        let unknown_kind = 200;
        record[body.start + 18] = unknown_kind;
        // Both checksums must fit, or else the record would count as damaged.
        let sum = crc::body_crc(&record[body]).to_be_bytes();
        record[CRC_AT..CRC_AT + 4].copy_from_slice(&sum);
        let (covered, seal) = record.split_last_chunk_mut::<SEAL_LEN>().unwrap();
        // After its name, a seal has ten decimal digits, the lowest first.
        let digits = &mut seal[9..19];
        digits.copy_from_slice(format!("{:010}", crc::body_crc(covered)).as_bytes());
        digits.reverse();
    });
    let named = format!(
        "the journal record at offset {at} has a kind of change that only a later release knows"
    );
    for output in [verify(store), repair(store)] {
        assert!(
            !output.status.success() && said(&output).contains(&named),
            "{}",
            said(&output)
        );
    }
    assert!(refusal(store).contains(&named));
}

#[test]
fn a_log_whose_snapshot_was_deleted_by_hand_is_refused() {
    let store = store();
    let store = store.path();
    let mut broker = start_broker(store, &FILES);
    let mut wire = Wire::connect(&broker.address).unwrap();
    for number in 0..8 {
        wire.send(number, 0, "x".repeat(9000)).unwrap();
        assert_eq!(wire.next().unwrap().code, response::SUCCESS);
    }
    broker.stop();
    std::fs::remove_file(store.join("commitlog").join(format!("{:020}", 0))).unwrap();
    assert!(
        refusal(store)
            .contains("snapshot is missing, since the log files before offset 65536 are gone")
    );
    assert!(said(&repair(store)).contains("Middle is restored"));
    start_broker(store, &FILES).stop();
}

#[test]
fn a_segment_whose_record_is_lost_is_listed_or_uploaded_again() {
    for has_object in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let store = &folder.path().join("store");
        let location = format!("archiveLocation={}", folder.path().display());
        let keys = [
            FILES[0],
            &location,
            "brokerName=a",
            "archiveDelayMillis=0",
            "flushCommitLogLeastPages=0",
            "deadLetterReserveTime=100",
        ];
        let until_archived = |broker: &Program, messages| {
            until("a sound archive", || {
                let answer = call(broker, &Command::request(request::VERIFY_ARCHIVE));
                let check = ArchiveCheck::from_json(&answer.body).unwrap();
                check.messages == messages && check.faults.is_empty()
            });
        };
        let mut broker = start_broker(store, &keys);
        let topic = "%DLQ%G";
        let header = SendMessageRequest {
            producer_group: "P",
            topic,
            default_topic: "TBW102",
            default_topic_queue_nums: 1,
            ..SendMessageRequest::default()
        };
        for messages in 1..=3 {
            call(
                &broker,
                &Command::request_with(request::SEND_MESSAGE, &header).with_body("x"),
            );
            until_archived(&broker, messages);
        }
        broker.stop();
        let objects = folder.path().join("DefaultCluster/a").join(topic);
        let mut names = Vec::from_iter(
            objects
                .read_dir()
                .unwrap()
                .map(|entry| entry.unwrap().file_name()),
        );
        names.sort();
        let middle = names[1].to_str().unwrap();
        // The name of an object begins with a log offset.
        let from = middle.split('-').next().unwrap().parse().unwrap();
        change_record_from(store, from, topic, |record, body| record[body.end - 1] ^= 1);
        if !has_object {
            std::fs::remove_file(objects.join(middle)).unwrap();
        }
        assert!(repair(store).status.success());
        until_archived(&start_broker(store, &keys), 3);
        assert_eq!(objects.read_dir().unwrap().count(), 3);
    }
}
