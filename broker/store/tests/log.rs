//! The log of a store: how messages are stored, and which ones are refused.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use minimq_protocol::message::sys_flag::message::{
    TRANSACTION_COMMIT, TRANSACTION_PREPARED, TRANSACTION_ROLLBACK,
};
use minimq_protocol::message::{BLANK_LEN, MIN_RECORD_LEN, MessageView, SEAL_LEN};
use minimq_store::io::Disk;
use minimq_store::{
    AppendError, AppendOutcome, Author, LogRead, LogStore, PhysicalOffset, ReplicaAppended,
    StoreClock, StoreConfig, StoreError, StoreRole,
};

use crate::support::store::{LONG, WAIT, simulated};
use crate::support::{NotedQueues, append_one, message, open, open_with, real, small_config};

/// The bytes of a record of topic T besides its body, properties and seal.
const OVERHEAD: usize = MIN_RECORD_LEN + "T".len();

fn record(log: &LogStore, at: PhysicalOffset, size: i32) -> MessageView {
    match log.log().read(at, size as usize, true).unwrap() {
        LogRead::Found(bytes) => MessageView::parse(bytes).unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_step_of_the_clock_does_not_count_as_the_time_of_an_append() {
    const HOUR_MS: i64 = 3_600_000;
    let (clock, time) = StoreClock::manual(HOUR_MS);
    let (config, (_, disk)) = (small_config("/s"), simulated());
    let log = LogStore::open(&config, disk, clock, &mut NotedQueues::default(), |_| {}).unwrap();
    std::thread::scope(|scope| {
        let appends = scope.spawn(|| {
            for _ in 0..2_000 {
                append_one(&log, message("T", 0, b"", "")).unwrap();
            }
        });
        while !appends.is_finished() {
            time.fetch_add(HOUR_MS, Ordering::AcqRel);
            assert!(log.append_lock_held_ms() < HOUR_MS);
        }
    });
}

#[test]
fn a_record_on_disk_equals_the_recorded_one_with_a_seal() {
    let folder = tempfile::tempdir().unwrap();
    let config = StoreConfig {
        mapped_file_size_commit_log: 8192,
        ..small_config(folder.path())
    };
    let (clock, time) = StoreClock::manual(0x01A2_296F_545B);
    let log = LogStore::open(&config, real(), clock, &mut NotedQueues::default(), |_| {}).unwrap();
    let properties =
        "KEYS\u{1}k1 k2\u{2}UNIQ_KEY\u{1}0A0B0C0D00002A9F0000000000000001\u{2}TAGS\u{1}TagA";
    let first = append_one(&log, message("TopicTest", 3, b"hello", properties)).unwrap();
    time.store(0x01A2_296F_5481, Ordering::Release);
    let mut second = message(
        "TopicTest",
        3,
        b"",
        "UNIQ_KEY\u{1}0A0B0C0D00002A9F0000000000000001",
    );
    second.born_host = "[::1]:1234".parse().unwrap();
    second.store_host = "[fe80::1]:10911".parse().unwrap();
    let second = append_one(&log, second).unwrap();
    assert_eq!(
        (
            first.size,
            second.physical_offset.get(),
            second.queue_offset.get()
        ),
        (188, 188, 1)
    );
    log.close().unwrap();

    let hex = "000000bcdaa320a73610a686000000030000000700000000000000000000000000000000000000000000018bcfe56800\
               7f000001000004d2000001a2296f545b0a0b0c0d00002a9f0000000000000000000000000000000568656c6c6f09546f\
               7069635465737400534b455953016b31206b3202554e49515f4b45590130413042304330443030303032413946303030\
               3030303030303030303030303102544147530154616741025f5f435243333223013235323939353232333102000000ba\
               daa320a7000000000000000300000007000000000000000100000000000000bc000000300000018bcfe5680000000000\
               000000000000000000000001000004d2000001a2296f5481fe80000000000000000000000000000100002a9f00000000\
               00000000000000000000000009546f70696354657374003e554e49515f4b455901304130423043304430303030324139\
               4630303030303030303030303030303031025f5f435243333223013739323438323937363002";
    let bytes = std::fs::read(folder.path().join("commitlog/00000000000000000000")).unwrap();
    let written: String = bytes[..374]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    assert_eq!(written, hex);
    assert!(bytes[374..].iter().all(|byte| *byte == 0));
}

#[test]
fn records_are_adjacent_and_an_end_mark_follows_the_last_one_that_fits() {
    let folder = tempfile::tempdir().unwrap();
    let (log, _) = open(&small_config(folder.path()), &real());
    let body = vec![b'x'; 5000];
    let results: Vec<_> = (0..10)
        .map(|_| append_one(&log, message("T", 0, &body, "")).unwrap())
        .collect();
    // 5112 bytes each: three of them fit into a file of 16384 bytes.
    let size = OVERHEAD + 5000 + SEAL_LEN;
    for (index, result) in results.iter().enumerate() {
        let expected = (index / 3 * 16_384 + index % 3 * size) as i64;
        assert_eq!(
            (result.physical_offset.get(), result.queue_offset.get()),
            (expected, index as i64)
        );
        assert_eq!(
            record(&log, result.physical_offset, result.size).body(),
            body
        );
    }
    log.close().unwrap();
    let first = std::fs::read(folder.path().join("commitlog/00000000000000000000")).unwrap();
    let mark = [
        &(16_384 - 3 * size as i32).to_be_bytes()[..],
        &[0xCB, 0xD4, 0x31, 0x94],
    ]
    .concat();
    assert_eq!(first[3 * size..3 * size + 8], mark);
    let names: Vec<_> = real()
        .list(&folder.path().join("commitlog"))
        .unwrap()
        .into_iter()
        .map(|entry| entry.name)
        .collect();
    assert_eq!(
        names.len(),
        4,
        "the file made ahead is removed by a clean stop: {names:?}"
    );
    assert!(!folder.path().join("abort").exists());
}

#[test]
fn a_record_fits_if_exactly_the_end_mark_is_left() {
    let (_, disk) = simulated();
    let (log, _) = open(&small_config("/s"), &disk);
    let body_len = |record: usize| record - OVERHEAD - SEAL_LEN;
    let exact = vec![1; body_len((16_384 - BLANK_LEN) / 2)];
    let longer = vec![2; body_len((16_384 - BLANK_LEN) / 2 + 1)];
    for _ in 0..2 {
        append_one(&log, message("T", 0, &exact, "")).unwrap();
    }
    let third = append_one(&log, message("T", 0, &exact, "")).unwrap();
    assert_eq!(third.physical_offset.get(), 16_384);
    let fourth = append_one(&log, message("T", 0, &longer, "")).unwrap();
    assert_eq!(fourth.physical_offset.get(), 2 * 16_384);
    drop(log);
    let (log, queues) = open(&small_config("/s"), &disk);
    assert_eq!(queues.records.len(), 4);
    drop(log);
}

#[test]
fn invalid_messages_are_refused_with_the_reason_and_use_no_offset() {
    let (_, disk) = simulated();
    let (log, _) = open(&small_config("/s"), &disk);
    log.reconfigure(&StoreConfig {
        max_message_size: 100_000,
        ..small_config("/s")
    });
    let long = vec![0; 100_001];
    let larger_than_file = vec![0; 16_384 - OVERHEAD - BLANK_LEN + 1];
    let long_topic = "t".repeat(128);
    let properties = format!("a\u{1}{}", "x".repeat(32_766));
    let cases: Vec<(AppendOutcome, AppendError)> = vec![
        (
            append_one(&log, message("T", 0, &long, "")),
            AppendError::BodyTooLong {
                len: 100_001,
                max: 100_000,
            },
        ),
        (
            append_one(&log, message(&long_topic, 0, b"", "")),
            AppendError::TopicIllegal { len: 128 },
        ),
        (
            append_one(&log, message("", 0, b"", "")),
            AppendError::TopicIllegal { len: 0 },
        ),
        (
            append_one(&log, message("T", 0, b"", &properties)),
            AppendError::PropertiesTooLong { len: 32_768 },
        ),
        (
            append_one(&log, message("T", 0, &larger_than_file, "")),
            AppendError::LargerThanFile {
                len: 16_377,
                file_size: 16_384,
            },
        ),
    ];
    for (outcome, expected) in cases {
        assert_eq!(outcome, Err(expected));
    }
    let torn = append_one(&log, message("T", 0, b"", "a\u{1}b\0"));
    assert!(
        matches!(torn, Err(AppendError::PropertiesIllegal { .. })),
        "{torn:?}"
    );
    assert_eq!(log.log().max_offset(), PhysicalOffset(0));
    assert_eq!(
        append_one(&log, message("T", 0, b"ok", ""))
            .unwrap()
            .queue_offset
            .get(),
        0
    );
    assert_eq!(log.counters().refused_messages.load(Ordering::Relaxed), 6);
}

#[test]
fn a_batch_is_stored_whole_in_one_file_or_not_at_all() {
    let (_, disk) = simulated();
    let (log, _) = open(&small_config("/s"), &disk);
    let body = vec![1; 3000];
    let single = append_one(&log, message("T", 0, &[2; 6000], "")).unwrap();
    let mut batch: Vec<_> = (0..4).map(|_| message("T", 0, &body, "")).collect();
    batch[1..]
        .iter_mut()
        .for_each(|message| message.joins_previous = true);
    let mut outcomes = Vec::new();
    log.append_blocking_as(Author::Producer, &batch, &mut outcomes);
    let results: Vec<_> = outcomes.drain(..).map(Result::unwrap).collect();
    let places: Vec<_> = results
        .iter()
        .map(|result| (result.physical_offset.get(), result.queue_offset.get()))
        .collect();
    assert_eq!(places, [(16_384, 1), (19_496, 2), (22_608, 3), (25_720, 4)]);
    assert!(
        results
            .iter()
            .all(|result| result.store_timestamp == results[0].store_timestamp)
    );
    assert_eq!(single.queue_offset.get(), 0);

    // If one message is too long, the whole batch is refused. The message after the batch is accepted.
    let long = vec![0; 13_000];
    let bad = [
        message("T", 0, &body, ""),
        minimq_store::AppendMessage {
            joins_previous: true,
            ..message("T", 0, &long, "")
        },
        message("T", 0, &body, ""),
    ];
    log.append_blocking_as(Author::Producer, &bad, &mut outcomes);
    assert_eq!(outcomes[0], Err(AppendError::BatchRefused));
    assert_eq!(
        outcomes[1],
        Err(AppendError::BodyTooLong {
            len: 13_000,
            max: 12_288
        })
    );
    assert_eq!(outcomes[2].as_ref().unwrap().queue_offset.get(), 5);

    // All messages together are longer than a file.
    outcomes.clear();
    let mut batch: Vec<_> = (0..6).map(|_| message("T", 0, &body, "")).collect();
    batch[1..]
        .iter_mut()
        .for_each(|message| message.joins_previous = true);
    log.append_blocking_as(Author::Producer, &batch, &mut outcomes);
    assert!(outcomes.iter().all(|outcome| matches!(
        outcome,
        Err(AppendError::LargerThanFile { len: 18_552, .. })
    )));
}

#[test]
fn half_messages_and_rollbacks_use_no_queue_offset() {
    let (_, disk) = simulated();
    let (log, _) = open(&small_config("/s"), &disk);
    let offset = |sys_flag, prepared| {
        let mut message = message("T", 1, b"x", "");
        (message.sys_flag, message.prepared_transaction_offset) = (sys_flag, prepared);
        let result = append_one(&log, message).unwrap();
        let stored = record(&log, result.physical_offset, result.size);
        assert_eq!(
            (stored.sys_flag(), stored.prepared_transaction_offset()),
            (sys_flag, prepared)
        );
        assert_eq!(stored.queue_offset(), result.queue_offset.get());
        result.queue_offset.get()
    };
    assert_eq!(
        [
            offset(0, 0),
            offset(TRANSACTION_PREPARED, 0),
            offset(TRANSACTION_COMMIT, 77),
            offset(TRANSACTION_ROLLBACK, 77),
            offset(0, 0)
        ],
        [0, 0, 1, 0, 2]
    );
    assert_eq!(log.next_queue_offset("T", 1).get(), 3);
}

#[test]
fn queue_offsets_continue_after_a_clean_stop_and_after_a_crash() {
    let folder = tempfile::tempdir().unwrap();
    let config = small_config(folder.path());
    for round in 0..4 {
        let (log, _) = open(&config, &real());
        assert_eq!(log.report().clean, round % 2 == 0);
        for queue_id in 0..3 {
            let result = append_one(&log, message("T", queue_id, b"m", "")).unwrap();
            assert_eq!(result.queue_offset.get(), round);
        }
        if round % 2 == 1 {
            log.close().unwrap();
        }
    }
}

#[test]
fn a_store_can_only_be_opened_once_at_a_time() {
    let folder = tempfile::tempdir().unwrap();
    let config = small_config(folder.path());
    let (log, _) = open(&config, &real());
    let second = LogStore::open(
        &config,
        real(),
        StoreClock::System,
        &mut NotedQueues::default(),
        |_| {},
    );
    assert!(
        matches!(second, Err(StoreError::Locked { .. })),
        "{second:?}"
    );
    log.close().unwrap();
    drop(log);
    assert_eq!(std::fs::read(folder.path().join("lock")).unwrap(), b"lock");
    open(&config, &real()).0.close().unwrap();
}

#[test]
fn files_are_spread_over_several_folders_and_found_again() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = small_config(folder.path());
    config.store_path_commit_log = ["b", "a"].map(|name| folder.path().join(name)).to_vec();
    let (log, _) = open(&config, &real());
    let results: Vec<_> = (0..8)
        .map(|_| append_one(&log, message("T", 0, &[5; 9000], "")).unwrap())
        .collect();
    log.close().unwrap();
    let bases = |name: &str| -> Vec<i64> {
        let list = real().list(&folder.path().join(name)).unwrap();
        list.iter()
            .map(|entry| entry.name.parse::<i64>().unwrap() / 16_384)
            .collect()
    };
    assert_eq!(
        (bases("a"), bases("b")),
        (vec![0, 2, 4, 6], vec![1, 3, 5, 7])
    );
    let (log, queues) = open(&config, &real());
    assert_eq!(queues.records.len(), results.len());
    for result in results {
        assert_eq!(
            record(&log, result.physical_offset, result.size).body(),
            [5; 9000]
        );
    }
    log.close().unwrap();
}

#[test]
fn on_a_full_disk_messages_are_refused_with_path_and_reason_until_there_is_room() {
    let (raw, disk) = simulated();
    let config = small_config("/s");
    let (log, _) = open(&config, &disk);
    append_one(&log, message("T", 0, b"first", "")).unwrap();
    WAIT.until("the next file is made", || {
        log.counters().files_made.load(Ordering::Relaxed) == 2
    });
    raw.set_capacity(Some(0));
    let mut stored = 1;
    let refused = loop {
        match append_one(&log, message("T", 0, &[1; 3900], "")) {
            Ok(_) => stored += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(stored, 1 + 4 + 4, "two files were there");
    let AppendError::NoNextFile(refusal) = refused else {
        panic!("{refused:?}")
    };
    assert!(
        refusal
            .to_string()
            .starts_with("/s/commitlog/00000000000000032768: allocate failed"),
        "{refusal}"
    );
    assert!(
        !raw.exists(Path::new("/s/commitlog/00000000000000032768")),
        "a file half made keeps no space"
    );
    // A message that still fits into the last file is accepted.
    append_one(&log, message("T", 0, b"small", "")).unwrap();
    raw.set_capacity(None);
    WAIT.until("messages are taken again", || {
        append_one(&log, message("T", 0, &[1; 4000], "")).is_ok()
    });
    assert!(log.gate().check().is_ok());
    drop(log);
    let (_log, queues) = open(&config, &disk);
    assert_eq!(queues.records.len(), stored + 2);
}

#[test]
fn bytes_in_use_stay_valid_after_the_deletion_of_their_file() {
    let folder = tempfile::tempdir().unwrap();
    let (log, _) = open(&small_config(folder.path()), &real());
    let results: Vec<_> = (0..6)
        .map(|_| append_one(&log, message("T", 0, &[9; 9000], "")).unwrap())
        .collect();
    let held = record(&log, results[0].physical_offset, results[0].size);
    let (path, min) = log.log().delete_oldest_file().unwrap().unwrap();
    assert!(!path.exists());
    assert_eq!(
        (min, log.log().min_offset()),
        (PhysicalOffset(16_384), PhysicalOffset(16_384))
    );
    assert_eq!(held.body(), [9; 9000]);
    let gone = log
        .log()
        .read(results[0].physical_offset, results[0].size as usize, true)
        .unwrap();
    assert_eq!(gone, LogRead::Absent);
    while log.log().delete_oldest_file().unwrap().is_some() {}
    assert_eq!(
        log.log().file_list().len(),
        1,
        "the file that is written stays"
    );
    log.close().unwrap();
    drop(log);
    let (log, _) = open(&small_config(folder.path()), &real());
    assert_eq!(
        append_one(&log, message("T", 0, b"next", ""))
            .unwrap()
            .queue_offset
            .get(),
        6
    );
}

#[test]
fn old_bytes_are_read_from_the_file_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    let config = StoreConfig {
        hot_window_bytes: 20_000,
        ..small_config(folder.path())
    };
    let (log, _) = open(&config, &real());
    let body = |index: usize| vec![index as u8; 3000];
    let results: Vec<_> = (0..60)
        .map(|index| append_one(&log, message("T", 0, &body(index), "")).unwrap())
        .collect();
    WAIT.until("old bytes are cold", || {
        !log.log().is_hot(results[40].physical_offset)
    });
    assert!(log.log().is_hot(results[58].physical_offset));
    for (index, result) in results.iter().enumerate() {
        assert_eq!(
            record(&log, result.physical_offset, result.size).body(),
            body(index)
        );
    }
    let beyond = log.log().read(log.log().max_offset(), 1, true).unwrap();
    assert_eq!(beyond, LogRead::Absent);
    log.close().unwrap();
}

#[test]
fn a_slave_accepts_the_log_of_its_master_but_no_messages() {
    let (_, master_disk) = simulated();
    let (master, _) = open(&small_config("/s"), &master_disk);
    let results: Vec<_> = (0..8)
        .map(|_| append_one(&master, message("T", 0, &[3; 4000], "")).unwrap())
        .collect();
    let (_, disk) = simulated();
    let config = StoreConfig {
        role: StoreRole::Slave,
        ..small_config("/s")
    };
    let (slave, _) = open(&config, &disk);
    assert!(matches!(
        append_one(&slave, message("T", 0, b"m", "")),
        Err(AppendError::Refused(_))
    ));

    // Starts with the second file. The parts end anywhere in a record.
    let (mut at, end) = (PhysicalOffset(16_384), master.log().max_offset());
    while at < end {
        let left = (end.get() - at.get())
            .min(master.log().next_file_start(at).get() - at.get())
            .min(1500);
        let LogRead::Found(bytes) = master.log().read(at, left as usize, true).unwrap() else {
            panic!()
        };
        match slave.append_replica(at, &bytes).unwrap() {
            ReplicaAppended::All { end } => at = end,
            ReplicaAppended::Waiting(ticket) => {
                assert!(slave.wait_room(ticket, Instant::now() + LONG));
            }
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(
        (slave.log().min_offset(), slave.log().max_offset()),
        (PhysicalOffset(16_384), end)
    );
    let wrong = slave.append_replica(PhysicalOffset(5), b"x").unwrap();
    assert!(
        matches!(wrong, ReplicaAppended::WrongPlace { expected } if expected == end),
        "{wrong:?}"
    );
    for result in results
        .iter()
        .filter(|result| result.physical_offset.get() >= 16_384)
    {
        assert_eq!(
            record(&slave, result.physical_offset, result.size).body(),
            [3; 4000]
        );
    }
    slave.close().unwrap();
    drop(slave);
    let mut queues = NotedQueues::default();
    let slave = open_with(&config, &disk, &mut queues);
    assert_eq!(slave.log().max_offset(), end);
    assert_eq!(
        queues.records.len(),
        results
            .iter()
            .filter(|result| result.physical_offset.get() >= 16_384)
            .count()
    );
}

#[test]
fn many_threads_append_and_each_record_is_whole_and_counted_once() {
    let folder = tempfile::tempdir().unwrap();
    let config = StoreConfig {
        mapped_file_size_commit_log: 256 * 1024,
        ..small_config(folder.path())
    };
    let (log, _) = open(&config, &real());
    let log = Arc::new(log);
    let threads: Vec<_> = (0..4)
        .map(|thread| {
            let log = Arc::clone(&log);
            std::thread::spawn(move || {
                let mut outcomes = Vec::new();
                for round in 0..200_u32 {
                    let body = [&[thread as u8][..], &round.to_be_bytes()].concat();
                    let batch: Vec<_> = (0..5)
                        .map(|queue_id| message("T", queue_id, &body, ""))
                        .collect();
                    log.append_blocking_as(Author::Producer, &batch, &mut outcomes);
                }
                outcomes.into_iter().map(Result::unwrap).collect::<Vec<_>>()
            })
        })
        .collect();
    let mut results: Vec<_> = threads
        .into_iter()
        .flat_map(|thread| thread.join().unwrap())
        .collect();
    results.sort_by_key(|result| result.physical_offset);
    assert_eq!(results.len(), 4 * 200 * 5);
    log.close().unwrap();
    drop(log);
    let (_log, queues) = open(&config, &real());
    let noted: Vec<_> = queues
        .records
        .iter()
        .map(|noted| (noted.at, noted.queue_offset))
        .collect();
    let expected: Vec<_> = results
        .iter()
        .map(|result| (result.physical_offset.get(), result.queue_offset.get()))
        .collect();
    assert_eq!(noted, expected);
    for queue_id in 0..5 {
        let offsets: Vec<_> = queues
            .records
            .iter()
            .filter(|noted| noted.queue_id == queue_id)
            .map(|noted| noted.queue_offset)
            .collect();
        assert_eq!(offsets, (0..800).collect::<Vec<_>>());
    }
}
