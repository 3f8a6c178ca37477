//! Consume queues as a whole. Files of 4.9.8 are read as 4.9.8 read them, and the same messages give the same bytes.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use minimq_testkit::errno::EIO;
use proptest::prelude::*;
use serde_json::Value;

use super::entry::entries;
use super::*;
use crate::dispatch_record::DispatchRecord;
use crate::golden::{GoldenStore, rows};
use crate::io::{Operation, RealDisk, SimulatedDisk};
use crate::offset::{PhysicalOffset, QueueOffset};

fn loaded(config: &StoreConfig) -> ConsumeQueues {
    let queues = ConsumeQueues::new(config, Arc::new(RealDisk));
    queues.load(true, i64::MAX).expect("the queues load");
    queues
}

fn all_entries(queue: &ConsumeQueue) -> Vec<QueueEntry> {
    let mut read = Vec::new();
    let mut bytes = Vec::new();
    while (read.len() as i64) < queue.max_offset() {
        let from = read.len() as i64;
        queue
            .read(from, 1000, &mut bytes, Blocking::Allowed)
            .unwrap();
        assert!(!bytes.is_empty());
        read.extend(entries(&bytes));
    }
    read
}

fn number(value: &Value) -> i64 {
    value.as_i64().expect("a number")
}

/// The queue of a row. If Java was asked for a queue without messages, it is empty.
fn queue_of(queues: &ConsumeQueues, row: &Value) -> Arc<ConsumeQueue> {
    let topic = row["topic"].as_str().expect("a topic");
    queues.get_or_create(topic, number(&row["queueId"]) as i32)
}

fn check_queues(name: &str) {
    let golden = GoldenStore::unpack(name);
    let queues = loaded(&golden.config());
    queues.raise_min(0).unwrap();
    for row in rows(&golden.manifest["queues"]) {
        let queue = queue_of(&queues, row);
        assert_eq!(queue.min_offset(), number(&row["minOffset"]), "{row}");
        assert_eq!(queue.max_offset(), number(&row["maxOffset"]), "{row}");
        assert_eq!(
            queue.physical_end(),
            number(&row["maxPhysicOffset"]).max(0),
            "{row}"
        );
        let expected = row["entries_queueOffset_physicalOffset_size_tagsCode"]
            .as_array()
            .unwrap();
        let found = all_entries(&queue);
        assert_eq!(found.len(), expected.len());
        for (entry, expected) in found.iter().zip(expected) {
            assert_eq!(entry.physical_offset, number(&expected[1]));
            assert_eq!(i64::from(entry.size), number(&expected[2]));
            assert_eq!(entry.tags_code, number(&expected[3]));
            let unit = queue.ext_unit(entry.tags_code, Blocking::Allowed).unwrap();
            match (&expected[4], unit) {
                (Value::Null, None) => {}
                (expected, Some(unit)) => check_unit(expected, &unit),
                (expected, None) => panic!("no unit, but {expected}"),
            }
        }
    }
}

fn check_unit(expected: &Value, unit: &ExtUnit) {
    assert_eq!(unit.tags_code, number(&expected["tagsCode"]));
    assert_eq!(unit.store_timestamp, number(&expected["msgStoreTime"]));
    let header_len = 20;
    assert_eq!(
        header_len + unit.bit_map.len() as i64,
        number(&expected["size"])
    );
    let hex: String = unit.bit_map.iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(
        hex,
        expected["bitMap"]
            .as_str()
            .unwrap_or_default()
            .to_lowercase()
    );
}

#[test]
fn entries_of_recorded_stores_are_read_as_java_read_them() {
    check_queues("clean");
}

#[test]
fn extension_units_of_recorded_stores_are_read_as_java_read_them() {
    check_queues("cqext");
}

#[test]
fn search_by_time_gives_the_recorded_answers() {
    let mut asked = 0;
    for name in ["clean", "cqext", "killed"] {
        let golden = GoldenStore::unpack(name);
        let queues = loaded(&golden.config());
        let times = golden.store_times();
        for row in rows(&golden.manifest["offsetByTime"]) {
            let queue = queue_of(&queues, row);
            for pair in rows(&row["timestamp_offset"]) {
                let timestamp = number(&pair[0]);
                let mut time_of = |at, _| times.get(&at).copied();
                let found = queue
                    .offset_by_time(timestamp, 0, |number| queue.entry(number), &mut time_of)
                    .unwrap();
                assert_eq!(
                    found,
                    number(&pair[1]),
                    "{name} {} at {timestamp}",
                    row["topic"]
                );
                asked += 1;
            }
        }
    }
    assert!(asked > 1000, "{asked}");
}

/// Adds every entry of a store to new queues, in log order, and compares the files.
fn rebuild_and_compare(name: &str) {
    let golden = GoldenStore::unpack(name);
    let config = golden.config();
    let recorded = loaded(&config);
    let mut records: Vec<(Arc<ConsumeQueue>, i64, QueueEntry)> = recorded
        .all()
        .into_iter()
        .flat_map(|queue| {
            let entries = all_entries(&queue);
            entries
                .into_iter()
                .zip(0..)
                .map(move |(entry, number)| (Arc::clone(&queue), number, entry))
                .collect::<Vec<_>>()
        })
        .collect();
    records.sort_by_key(|(_, _, entry)| entry.physical_offset);
    let folder = tempfile::tempdir().unwrap();
    let mut own = config.clone();
    own.store_path_root_dir = folder.path().to_path_buf();
    let queues = ConsumeQueues::new(&own, Arc::new(RealDisk));
    let times = golden.store_times();
    for (i, (queue, number, entry)) in records.iter().enumerate() {
        let unit = queue.ext_unit(entry.tags_code, Blocking::Allowed).unwrap();
        let mut record = record(
            queue.topic(),
            queue.queue_id(),
            *number,
            entry.physical_offset,
            entry.size,
        );
        record.tags_code = unit.as_ref().map_or(entry.tags_code, |u| u.tags_code);
        record.store_timestamp = times[&entry.physical_offset];
        let target = queues.get_or_create(queue.topic(), queue.queue_id());
        let bit_map = unit.map(|u| u.bit_map).unwrap_or_default();
        assert!(matches!(
            target.push(&record, &bit_map).unwrap(),
            Pushed::Added
        ));
        assert_eq!(
            target.push(&record, &bit_map).unwrap(),
            Pushed::Present,
            "adding the messages again changes nothing"
        );
        if i % 7 == 0 {
            target.write_out().unwrap();
        }
    }
    queues.all().iter().try_for_each(|q| q.write_out()).unwrap();
    queues.flush(0).unwrap();
    let mut compared = 0;
    for part in ["consumequeue", "consumequeue_ext"] {
        for file in files_below(&golden.root().join(part)) {
            let ours = folder
                .path()
                .join(file.strip_prefix(golden.root()).unwrap());
            assert!(
                std::fs::read(&file).unwrap() == std::fs::read(&ours).unwrap(),
                "{} differs",
                ours.display()
            );
            compared += 1;
        }
    }
    assert!(compared >= recorded.all().len());
}

fn files_below(folder: &std::path::Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(folder) else {
        return Vec::new();
    };
    let mut files = Vec::new();
    for path in entries.map(|e| e.unwrap().path()) {
        if path.is_dir() {
            files.extend(files_below(&path));
        } else {
            files.push(path);
        }
    }
    files
}

#[test]
fn the_same_messages_give_the_recorded_bytes() {
    rebuild_and_compare("clean");
    rebuild_and_compare("cqext");
}

fn record(topic: &str, queue_id: i32, number: i64, at: i64, size: i32) -> DispatchRecord<'_> {
    DispatchRecord {
        topic,
        queue_id,
        physical_offset: PhysicalOffset(at),
        size,
        tags_code: at % 7,
        store_timestamp: 1_000 + at,
        queue_offset: QueueOffset(number),
        keys: "",
        uniq_key: None,
        sys_flag: 0,
        prepared_transaction_offset: 0,
        properties: &[],
        damaged: false,
    }
}

fn small_config(root: &std::path::Path) -> StoreConfig {
    let mut config = StoreConfig::new(root);
    config.mapped_file_size_consume_queue = 200; // 10 entries
    // The test must not depend on how full this machine's disk is.
    config.disk_space_clean_forcibly_ratio = 100;
    config.disk_space_warning_level_ratio = 100;
    config
}

/// Adds the entries `numbers` to queue t/0. Each record has 100 bytes and starts at 100 times its number.
fn fill(queues: &ConsumeQueues, numbers: Range<i64>) {
    let queue = queues.get_or_create("t", 0);
    for n in numbers {
        assert!(matches!(
            queue.push(&record("t", 0, n, n * 100, 100), &[]).unwrap(),
            Pushed::Added
        ));
    }
    queue.write_out().unwrap();
}

#[test]
fn a_floor_hides_late_entries_too_and_deletes_no_file() {
    let folder = tempfile::tempdir().unwrap();
    let queues = loaded(&small_config(folder.path()));
    queues.set_low_watermark("t", 1_500).unwrap();
    fill(&queues, 0..20);
    let queue = queues.get_or_create("t", 0);
    assert_eq!(queue.min_offset(), 15);
    // The entries in between become filler.
    fill(&queues, 30..40);
    for (low_watermark, first) in [(1_900, 19), (2_500, 20), (3_001, 31), (4_000, 40)] {
        queues.set_low_watermark("t", low_watermark).unwrap();
        assert_eq!(queue.min_offset(), first);
    }
    assert_eq!(queue.clean(0).unwrap(), 0);
    // The first message of a later topic of this name.
    queue.push(&record("t", 0, 0, 5_000, 100), &[]).unwrap();
    assert_eq!(queue.min_offset()..queue.max_offset(), 0..1);
}

#[test]
fn entries_are_readable_before_they_are_written_and_across_files() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = small_config(folder.path());
    config.mapped_file_size_consume_queue = 20_000;
    let queues = loaded(&config);
    let queue = queues.get_or_create("t", 0);
    for n in 0..500 {
        queue.push(&record("t", 0, n, n * 100, 100), &[]).unwrap();
        let mut bytes = Vec::new();
        for from in [0, n / 2, n - n % 64, n] {
            queue
                .read(from, 1000, &mut bytes, Blocking::Allowed)
                .unwrap();
            let numbers: Vec<_> = entries(&bytes).map(|e| e.physical_offset / 100).collect();
            assert_eq!(numbers, (from..=n).collect::<Vec<_>>(), "{n}");
        }
    }
    queues.release_idle_memory();
    queue.write_out().unwrap();
    queues.release_idle_memory();
    queues.release_idle_memory();
    assert_eq!(
        all_entries(&queue).len(),
        500,
        "also if nothing is in memory"
    );
}

#[test]
fn a_queue_whose_first_offset_is_above_0_starts_with_filler() {
    let folder = tempfile::tempdir().unwrap();
    let queues = loaded(&small_config(folder.path()));
    fill(&queues, 23..25);
    let check = |queue: &ConsumeQueue| {
        assert_eq!((queue.min_offset(), queue.max_offset()), (23, 25));
        assert!(queue.entry(22).unwrap().unwrap().is_filler());
        assert_eq!(queue.entry(23).unwrap().unwrap().physical_offset, 2300);
    };
    check(&queues.get("t", 0).unwrap());
    // 4.9.8 would take the filler for the first message if the log starts at 0.
    let again = loaded(&small_config(folder.path()));
    again.raise_min(0).unwrap();
    check(&again.get("t", 0).unwrap());
}

#[test]
fn missing_entries_become_filler_so_that_offsets_do_not_change() {
    let folder = tempfile::tempdir().unwrap();
    let queues = loaded(&small_config(folder.path()));
    fill(&queues, 0..3);
    fill(&queues, 15..16);
    let queue = queues.get("t", 0).unwrap();
    assert_eq!(queue.max_offset(), 16);
    assert!(queue.entry(9).unwrap().unwrap().is_filler());
    assert_eq!(queue.entry(15).unwrap().unwrap().physical_offset, 1500);
    let absurd = record("t", 0, i64::MAX / 2, 1600, 100);
    assert_eq!(queue.push(&absurd, &[]).unwrap(), Pushed::Refused);
    let mut damaged = record("t", 0, 16, 1600, 100);
    damaged.damaged = true;
    queue.push(&damaged, &[]).unwrap();
    queue.write_out().unwrap();
    assert!(
        queue.entry(16).unwrap().unwrap().is_filler(),
        "a damaged record keeps its number"
    );
    fill(&queues, 17..18);
}

/// A power cut has lost the entries 3 and 4, and retention had already deleted their records.
#[test]
fn a_queue_does_not_begin_with_the_fillers_that_follow_its_expired_messages() {
    let folder = tempfile::tempdir().unwrap();
    let queues = loaded(&small_config(folder.path()));
    fill(&queues, 0..3);
    queues.raise_min(500).unwrap();
    fill(&queues, 5..6);
    let queue = queues.get("t", 0).unwrap();
    assert_eq!((queue.min_offset(), queue.max_offset()), (5, 6));
}

#[test]
fn truncation_removes_entries_beyond_the_end_of_the_log_and_their_bytes() {
    let folder = tempfile::tempdir().unwrap();
    let config = small_config(folder.path());
    fill(&loaded(&config), 0..35);
    for (end, left) in [(3500, 35), (3450, 34), (2000, 20), (1, 0)] {
        let queues = ConsumeQueues::new(&config, Arc::new(RealDisk));
        queues.load(false, i64::MAX).unwrap();
        queues.truncate(end).unwrap();
        let queue = queues.get("t", 0).unwrap();
        assert_eq!(queue.max_offset(), left, "log ends at {end}");
        assert_eq!(queue.physical_end(), left * 100);
        // What a later start would find if nothing were truncated.
        assert_eq!(loaded(&config).get("t", 0).unwrap().max_offset(), left);
    }
    let queues = loaded(&config);
    fill(&queues, 0..12);
    assert_eq!(queues.get("t", 0).unwrap().max_offset(), 12);
}

#[test]
fn after_a_rewind_records_can_be_added_again_and_old_entries_still_show_their_starts() {
    let folder = tempfile::tempdir().unwrap();
    let config = small_config(folder.path());
    fill(&loaded(&config), 0..35);
    let queues = ConsumeQueues::new(&config, Arc::new(RealDisk));
    queues.load(false, i64::MAX).unwrap();
    queues.rewind(1200).unwrap();
    let queue = queues.get("t", 0).unwrap();
    assert_eq!((queue.max_offset(), queue.physical_end()), (12, 1200));
    let places = queues
        .record_starts(&(PhysicalOffset(2950)..PhysicalOffset(3200)))
        .unwrap();
    assert_eq!(
        places
            .iter()
            .map(|p| (p.at.get(), p.size))
            .collect::<Vec<_>>(),
        [(3000, 100), (3100, 100)]
    );
    fill(&queues, 12..20);
    queues.truncate(2000).unwrap();
    assert_eq!(loaded(&config).get("t", 0).unwrap().max_offset(), 20);
}

fn recovered_on(disk: &SimulatedDisk) -> ConsumeQueues {
    let queues = ConsumeQueues::new(&small_config("/s".as_ref()), Arc::new(disk.clone()));
    queues.load(false, i64::MAX).unwrap();
    queues
}

/// Adds `count` topics with one entry each, which stays in memory.
fn add_topics(queues: &ConsumeQueues, count: usize) {
    for n in 0..count as i64 {
        let topic = format!("t{n}");
        let queue = queues.get_or_create(&topic, 0);
        queue
            .push(&record(&topic, 0, 0, n * 100, 100), &[])
            .unwrap();
    }
}

#[test]
fn recovery_neither_rewrites_intact_queues_nor_creates_files_for_new_ones() {
    let recover_without = |operations: &[Operation]| {
        let disk = SimulatedDisk::new();
        fill(&recovered_on(&disk), 0..15);
        for operation in operations {
            disk.fail(*operation, "", EIO);
        }
        let queues = recovered_on(&disk);
        add_topics(&queues, 1);
        queues.truncate(1500)
    };
    recover_without(&[Operation::Write, Operation::Allocate, Operation::Remove]).unwrap();
    // It does sync what the crashed run may have erased.
    let error = recover_without(&[Operation::Sync]).unwrap_err().to_string();
    assert!(error.contains("flush all files"), "{error}");
}

/// Three queues on a disk that keeps one file open. Record `n` has 100 bytes, and goes to queue `n % 3`.
fn three_queues_after_a_crash(records: i64) -> (SimulatedDisk, ConsumeQueues) {
    let disk = crate::io::simulated::disk_with_file_limit(&SimulatedDisk::new(), 4);
    let queues = recovered_on(&disk);
    dispatch_to_three(&queues, 0..records);
    queues.flush(0).unwrap();
    queues.write_queue_list().unwrap();
    let queues = recovered_on(&disk);
    (disk, queues)
}

fn dispatch_to_three(queues: &ConsumeQueues, records: Range<i64>) {
    for n in records {
        let id = (n % 3) as i32;
        let pushed = queues
            .get_or_create("t", id)
            .push(&record("t", id, n / 3, n * 100, 100), &[]);
        assert_eq!(pushed.unwrap(), Pushed::Added);
    }
}

#[test]
fn recovery_opens_no_queue_again_after_loading_it() {
    // Queues with fewer entries than stay in memory and with more, each with and without a replay.
    for (records, replayed_from) in [(9, 9), (9, 0), (9, 4), (27, 20), (600, 600), (600, 580)] {
        let (disk, queues) = three_queues_after_a_crash(records);
        let open_files = crate::io::Disk::file_caches(&disk).queues;
        let evictions = open_files.evictions();
        assert!(queues.read_catalogue(false).unwrap());
        let replayed = PhysicalOffset(replayed_from * 100)..PhysicalOffset(records * 100);
        let starts = queues.record_starts(&replayed).unwrap();
        assert_eq!(starts.len() as i64, records - replayed_from);
        queues.rewind(replayed.start.get()).unwrap();
        dispatch_to_three(&queues, replayed_from..records);
        queues.truncate(replayed.end.get()).unwrap();
        // The first entry of a longer queue lies in a file that loading does not read.
        if records < 90 {
            queues.raise_min(0).unwrap();
        }
        assert_eq!(
            open_files.evictions(),
            evictions,
            "{records} records, replayed from {replayed_from}"
        );
        assert_eq!(
            all_entries(&queues.get("t", 2).unwrap()).len() as i64,
            records / 3
        );
    }
}

#[test]
fn after_a_crash_only_the_queues_with_replayed_records_need_a_flush() {
    let (_, queues) = three_queues_after_a_crash(9);
    queues.rewind(800).unwrap();
    dispatch_to_three(&queues, 8..9);
    queues.truncate(900).unwrap();
    let needs_flush = Vec::from_iter(
        queues
            .of_topic("t")
            .iter()
            .map(|queue| queue.has_unflushed(0)),
    );
    assert_eq!(needs_flush, [false, false, true]);
}

#[test]
fn stale_bytes_are_erased_before_and_after_a_hole_in_the_file() {
    for stale_at in [1_000, 3_000_000] {
        let folder = tempfile::tempdir().unwrap();
        let config = StoreConfig::new(folder.path());
        let queues = loaded(&config);
        fill(&queues, 0..3);
        let queue = queues.get("t", 0).unwrap();
        queue.files.write(stale_at, &[7]).unwrap();
        let queues = ConsumeQueues::new(&config, Arc::new(RealDisk));
        queues.load(false, i64::MAX).unwrap();
        queues.truncate(300).unwrap();
        let mut byte = [7];
        queue
            .files
            .read(stale_at, &mut byte, Blocking::Allowed)
            .unwrap();
        assert_eq!(byte, [0], "{stale_at}");
    }
}

#[test]
fn many_queues_are_flushed_in_batches_and_all_are_recovered() {
    let disk = SimulatedDisk::new();
    let queues = recovered_on(&disk);
    add_topics(&queues, 512);
    // The flush ends at its first sync, which shows how many queues it has written before.
    disk.fail(Operation::Sync, "consumequeue", EIO);
    queues.flush(0).unwrap_err();
    assert_eq!(disk.paths().len(), table::WRITEBACK_BATCH_QUEUES);
    disk.heal();
    queues.flush(0).unwrap();
    let queues = recovered_on(&disk.cut(|| false));
    queues.truncate(500 * 100).unwrap();
    assert_eq!(
        queues.all().iter().map(|q| q.max_offset()).sum::<i64>(),
        500
    );
}

#[test]
fn a_flush_of_many_queues_syncs_their_extensions_too() {
    let mut config = small_config("/s".as_ref());
    config.enable_consume_queue_ext = true;
    config.mapped_file_size_consume_queue_ext = 1 << 16;
    let open = |disk: &SimulatedDisk| {
        let queues = ConsumeQueues::new(&config, Arc::new(disk.clone()));
        queues.load(false, i64::MAX).unwrap();
        queues
    };
    let disk = SimulatedDisk::new();
    let queues = open(&disk);
    add_topics(&queues, 100);
    queues.flush(0).unwrap();

    let recovered = open(&disk.cut(|| false)).all();
    assert_eq!(recovered.len(), 100);
    for queue in recovered {
        let address = all_entries(&queue)[0].tags_code;
        let unit = queue.ext_unit(address, Blocking::Allowed).unwrap();
        assert!(unit.is_some(), "{} has lost its extension", queue.topic());
    }
}

#[test]
#[ignore = "takes long without optimisation; .ci/run full runs it"]
fn a_batch_of_queues_is_on_disk_before_the_next_one_is_written() {
    let disk = SimulatedDisk::new();
    let queues = recovered_on(&disk);
    add_topics(&queues, table::SYNC_BATCH_QUEUES + 1);
    let last_queue = queues.all().pop().unwrap();
    disk.fail(Operation::Write, &format!("/{}/", last_queue.topic()), EIO);
    queues.flush(0).unwrap_err();
    let recovered = recovered_on(&disk.cut(|| false)).all();
    let durable_entries: i64 = recovered.iter().map(|queue| queue.max_offset()).sum();
    assert_eq!(durable_entries, table::SYNC_BATCH_QUEUES as i64);
}

#[test]
fn a_queue_ends_at_a_gap_left_by_a_power_cut() {
    let folder = tempfile::tempdir().unwrap();
    let config = small_config(folder.path());
    fill(&loaded(&config), 0..29);
    let path = folder.path().join("consumequeue/t/0/00000000000000000200");
    let mut bytes = std::fs::read(&path).unwrap();
    // Erases the entries 13 and 14.
    bytes[60..100].fill(0);
    std::fs::write(&path, bytes).unwrap();
    let queues = ConsumeQueues::new(&config, Arc::new(RealDisk));
    queues.load(false, i64::MAX).unwrap();
    let queue = queues.get("t", 0).unwrap();
    assert_eq!(queue.max_offset(), 13);
    queues.truncate(2900).unwrap();
    fill(&queues, 13..15);
    assert_eq!(
        loaded(&config).get("t", 0).unwrap().max_offset(),
        15,
        "old bytes are not added to the new entries"
    );
}

#[test]
fn cleaning_deletes_files_below_the_first_message_in_the_log_and_offsets_continue() {
    let folder = tempfile::tempdir().unwrap();
    let config = small_config(folder.path());
    let queues = loaded(&config);
    fill(&queues, 0..35);
    let queue = queues.get("t", 0).unwrap();
    assert_eq!(queue.clean(1550).unwrap(), 1);
    assert_eq!(queue.min_offset(), 16);
    let first_file = folder.path().join("consumequeue/t/0/00000000000000000000");
    assert!(!first_file.exists());
    assert_eq!(queue.clean(10_000).unwrap(), 2, "never the last file");
    assert_eq!((queue.min_offset(), queue.max_offset()), (35, 35));
    let again = loaded(&config);
    again.raise_min(10_000).unwrap();
    let queue = again.get("t", 0).unwrap();
    assert_eq!((queue.min_offset(), queue.max_offset()), (35, 35));
    fill(&again, 35..36);
    assert_eq!(queue.min_offset(), 35);
}

#[test]
fn a_deleted_topic_is_removed_from_disk_and_its_old_handle_writes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let queues = loaded(&small_config(folder.path()));
    fill(&queues, 0..3);
    let old = queues.get("t", 0).unwrap();
    assert_eq!(queues.delete_topics(&[("t", i64::MAX)]).unwrap(), 1);
    assert_eq!(
        old.push(&record("t", 0, 3, 300, 100), &[]).unwrap(),
        Pushed::Deleted
    );
    assert!(!folder.path().join("consumequeue/t").exists());
    assert!(queues.get("t", 0).is_none());
}

#[test]
fn results_about_old_entries_are_invalid_after_the_queue_starts_again() {
    let folder = tempfile::tempdir().unwrap();
    let queues = loaded(&small_config(folder.path()));
    fill(&queues, 0..30);
    let queue = queues.get("t", 0).unwrap();
    // The topic's first new message arrives during a flush.
    let written = queue.write_for_flush().unwrap();
    queue.push(&record("t", 0, 0, 9_000, 100), &[]).unwrap();
    queue.set_flushed(written);
    assert!(queue.has_unflushed(1));
    queue.flush().unwrap();
    assert!(!queue.has_unflushed(1));
    assert_eq!(
        loaded(&small_config(folder.path()))
            .get("t", 0)
            .unwrap()
            .max_offset(),
        1
    );
}

#[test]
fn a_queue_that_starts_again_during_reads_cleaning_and_flushes_has_all_entries_on_disk() {
    let folder = tempfile::tempdir().unwrap();
    let config = small_config(folder.path());
    let queues = loaded(&config);
    fill(&queues, 0..30);
    let queue = queues.get("t", 0).unwrap();
    let (stop, log_min) = (AtomicBool::new(false), AtomicI64::new(0));
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Release);
        }
    }
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        let (stop, log_min, queue) = (&stop, &log_min, &*queue);
        let others: [Box<dyn Fn() + Send + '_>; 3] = [
            Box::new(|| drop(queue.entry(3))),
            Box::new(|| drop(queue.clean(log_min.load(Ordering::Acquire)))),
            Box::new(|| drop(queue.flush())),
        ];
        for other in others {
            scope.spawn(move || {
                while !stop.load(Ordering::Acquire) {
                    other();
                }
            });
        }
        for round in 1..=100 {
            let from = round * 100_000;
            for n in 0..30 {
                let pushed = queue.push(&record("t", 0, n, from + n * 100, 100), &[]);
                assert_eq!(pushed.unwrap(), Pushed::Added);
            }
            queue.flush().unwrap();
            let expected: Vec<_> = (0..30).map(|n| from + n * 100).collect();
            let places = |queue: &ConsumeQueue| -> Vec<i64> {
                all_entries(queue)
                    .iter()
                    .map(|e| e.physical_offset)
                    .collect()
            };
            assert_eq!(places(queue), expected, "round {round}");
            let again = loaded(&config).get("t", 0).unwrap();
            assert_eq!(places(&again), expected, "round {round}");
            log_min.store(from, Ordering::Release);
        }
    });
}

#[test]
fn only_the_deleted_queue_is_removed_from_the_table() {
    let folder = tempfile::tempdir().unwrap();
    let queues = loaded(&small_config(folder.path()));
    fill(&queues, 0..3);
    let old = queues.get("t", 0).unwrap();
    queues.delete(&old, i64::MAX).unwrap();
    fill(&queues, 0..2);
    let new = queues.get("t", 0).unwrap();
    queues.remove_queue(&old);
    assert!(Arc::ptr_eq(&new, &queues.get("t", 0).unwrap()));
    // The queue has a record that was appended after the deletion.
    queues.delete(&new, 150).unwrap();
    assert_eq!(queues.get("t", 0).unwrap().max_offset(), 2);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// After any sequence of batches, restarts and truncations, a queue contains exactly the messages that were added
    /// and not cut, at their offsets.
    #[test]
    fn a_queue_holds_what_was_entered(steps in prop::collection::vec((0..4u8, 1..40i64), 1..20)) {
        let folder = tempfile::tempdir().unwrap();
        let config = small_config(folder.path());
        let mut queues = loaded(&config);
        let mut model = 0i64;
        for (step, amount) in steps {
            match step {
                0 | 1 => {
                    fill(&queues, model..model + amount);
                    model += amount;
                }
                2 => queues = loaded(&config),
                _ => {
                    let end = (model - amount).max(0);
                    queues.truncate(end * 100).unwrap();
                    model = end;
                }
            }
            let queue = queues.get_or_create("t", 0);
            prop_assert_eq!(queue.max_offset(), model);
            for (n, entry) in all_entries(&queue).iter().enumerate() {
                prop_assert_eq!(entry.physical_offset, n as i64 * 100);
            }
            let mut one_by_one = Vec::new();
            for n in (model - 70).max(0)..model {
                queue.read(n, 3, &mut one_by_one, Blocking::Allowed).unwrap();
                prop_assert_eq!(entries(&one_by_one).next().unwrap().physical_offset, n * 100);
            }
        }
    }
}
