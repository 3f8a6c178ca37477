//! The index as a whole: files of 4.9.8 give the same answers as there, and the same records give the same bytes.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use minimq_protocol::message::RecordRef;
use minimq_protocol::message::hash::index_key_hash;
use minimq_protocol::message::sys_flag::message::{TRANSACTION_PREPARED, TRANSACTION_ROLLBACK};
use serde_json::Value;

use super::*;
use crate::config::StoreConfig;
use crate::delay_level::DelayLevels;
use crate::dispatch_record::DispatchRecord;
use crate::golden::{GoldenStore, rows};
use crate::io::{RealDisk, SimulatedDisk};
use crate::offset::{PhysicalOffset, QueueOffset};

fn levels() -> DelayLevels {
    DelayLevels::parse("1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h").unwrap()
}

fn empty(config: &StoreConfig, root: &Path) -> Index {
    let mut config = config.clone();
    config.store_path_root_dir = root.to_path_buf();
    Index::new(&config, Arc::new(RealDisk))
}

fn put_all<'a>(index: &Index, records: impl IntoIterator<Item = &'a Vec<u8>>) {
    let levels = levels();
    for bytes in records {
        let record = RecordRef::parse_slice(bytes).unwrap();
        index.put(&DispatchRecord::of(&record, &levels)).unwrap();
    }
}

fn check_queries(index: &Index, manifest: &Value) {
    for row in rows(&manifest["queryByKey"]) {
        let number = |key: &str| row[key].as_i64().unwrap();
        let (topic, key) = (row["topic"].as_str().unwrap(), row["key"].as_str().unwrap());
        let max = number("maxNum") as usize;
        let mut found = index
            .query(topic, key, max, number("begin"), number("end"))
            .unwrap();
        found.physical_offsets.sort_unstable();
        let expected: Vec<i64> = distinct_offsets(&row["physicalOffsets"]);
        assert_eq!(found.physical_offsets, expected, "{topic}#{key}");
        if !expected.is_empty() {
            assert_eq!(
                found.last_update_timestamp,
                number("indexLastUpdateTimestamp")
            );
            assert_eq!(
                found.last_update_physical,
                number("indexLastUpdatePhyoffset")
            );
        }
    }
}

/// The records found, each once. 4.9.8 finds records twice that it added again after a crash.
fn distinct_offsets(list: &Value) -> Vec<i64> {
    let mut found: Vec<i64> = list
        .as_array()
        .unwrap()
        .iter()
        .map(|v| v.as_i64().unwrap())
        .collect();
    found.dedup();
    found
}

fn files(root: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = std::fs::read_dir(root.join("index"))
        .unwrap()
        .map(|e| e.unwrap().path())
        .collect();
    files.sort();
    files
}

fn assert_same_files(golden: &Path, ours: &Path) {
    let (theirs, ours) = (files(golden), files(ours));
    assert_eq!(theirs.len(), ours.len());
    for (theirs, ours) in theirs.iter().zip(&ours) {
        assert!(
            std::fs::read(theirs).unwrap() == std::fs::read(ours).unwrap(),
            "{} differs",
            theirs.display()
        );
    }
}

#[test]
fn recorded_files_give_the_recorded_answers() {
    for name in ["clean", "cqext"] {
        let golden = GoldenStore::unpack(name);
        let index = empty(&golden.config(), &golden.root());
        index.load(true, 0).unwrap();
        check_queries(&index, &golden.manifest);
    }
}

#[test]
fn the_same_records_give_the_recorded_bytes_and_answers() {
    for name in ["clean", "cqext"] {
        let golden = GoldenStore::unpack(name);
        let folder = tempfile::tempdir().unwrap();
        let index = empty(&golden.config(), folder.path());
        let records = golden.records();
        put_all(&index, &records);
        check_queries(&index, &golden.manifest);
        index.flush().unwrap();
        check_queries(&index, &golden.manifest);
        assert_same_files(&golden.root(), folder.path());
        // Adding them again changes nothing.
        put_all(&index, &records);
        index.flush().unwrap();
        assert_same_files(&golden.root(), folder.path());
    }
}

#[test]
fn batches_of_any_length_give_the_recorded_bytes_even_if_each_is_repeated() {
    let golden = GoldenStore::unpack("clean");
    let (records, levels) = (golden.records(), levels());
    for len in [2, 7, records.len()] {
        let folder = tempfile::tempdir().unwrap();
        let index = empty(&golden.config(), folder.path());
        for batch in records.chunks(len) {
            let mut keys = Vec::new();
            for bytes in batch {
                let record = RecordRef::parse_slice(bytes).unwrap();
                Key::collect(&DispatchRecord::of(&record, &levels), &mut keys);
            }
            index.put_keys(&keys).unwrap();
            index.put_keys(&keys).unwrap();
        }
        index.flush().unwrap();
        assert!(files(folder.path()).len() > 1, "a batch spans files");
        assert_same_files(&golden.root(), folder.path());
    }
}

/// Writes an index with `count` keys and returns the sizes that are found for each of its files.
fn sizes_found(sizes: (u32, u32), count: u32, keys_a_record: u32) -> Vec<Option<(u32, u32)>> {
    let folder = tempfile::tempdir().unwrap();
    let mut config = StoreConfig::new(folder.path());
    (config.max_hash_slot_num, config.max_index_num) = sizes;
    let index = empty(&config, folder.path());
    let key = |number: u32| Key {
        position: key::KeyPosition {
            log_offset: i64::from(number / keys_a_record) * 500,
            index_in_record: number % keys_a_record,
        },
        hash: index_key_hash("T", &format!("key{number}")),
        timestamp: 1_000,
    };
    let keys: Vec<_> = (0..count).map(key).collect();
    index.put_keys(&keys).unwrap();
    index.flush().unwrap();
    let found = |path| find_index_sizes(index_len(sizes), || std::fs::read(path).ok());
    files(folder.path()).into_iter().map(found).collect()
}

#[test]
fn a_slow_flush_does_not_undo_that_of_the_full_file() {
    let (disk, mut config) = (SimulatedDisk::new(), StoreConfig::new(Path::new("/s")));
    (config.max_hash_slot_num, config.max_index_num) = (4, 4);
    let open = || Index::new(&config, Arc::new(disk.clone()));
    let key = |log_offset| Key {
        position: key::KeyPosition {
            log_offset,
            index_in_record: 0,
        },
        hash: index_key_hash("T", "key"),
        timestamp: 1_000,
    };
    let index = Arc::new(open());
    index.put_keys(&[key(1)]).unwrap();
    index.write_out().unwrap();
    let filler = index.clone();
    // While the first flush is under way, three more keys fill the file and begin the next one.
    disk.before_change(0, move || filler.put_keys(&[2, 3, 4].map(key)).unwrap());
    for _ in 0..2 {
        index.flush().unwrap();
    }
    let index = open();
    index.load(true, i64::MAX).unwrap();
    let found = index.query("T", "key", 9, 0, i64::MAX).unwrap();
    assert_eq!(found.physical_offsets, [4, 3, 2, 1]);
}

#[test]
fn the_sizes_of_a_file_are_found_however_many_keys_a_record_has() {
    for sizes in [(1, 50), (10, 40), (16, 64), (21, 30), (100, 400)] {
        for keys_a_record in [1, 2, 5, 13, 50] {
            // Two full files and a part of a third.
            let found = sizes_found(sizes, sizes.1 * 5 / 2, keys_a_record);
            assert_eq!(found, [Some(sizes); 3], "{keys_a_record} keys a record");
        }
    }
}

#[test]
fn the_sizes_of_a_file_are_found_if_it_has_only_the_record_at_offset_0() {
    for sizes in [(1, 50), (2, 50), (10, 40)] {
        for keys in 1..=8 {
            assert_eq!(sizes_found(sizes, keys, keys), [Some(sizes)], "{keys} keys");
        }
    }
}

#[test]
fn an_index_continues_after_any_record_without_duplicates_or_gaps() {
    let golden = GoldenStore::unpack("clean");
    let records = golden.records();
    let folder = tempfile::tempdir().unwrap();
    // Each step is a start that adds the last records again, and a stop.
    for (i, end) in (0..records.len())
        .step_by(9)
        .chain([records.len()])
        .enumerate()
    {
        let index = empty(&golden.config(), folder.path());
        let clean = i % 2 == 0;
        index.load(clean, i64::MAX).unwrap();
        put_all(&index, &records[end.saturating_sub(15)..end]);
        index.flush().unwrap();
    }
    assert_same_files(&golden.root(), folder.path());
}

#[test]
fn unflushed_files_are_dropped_after_a_crash_and_made_again_from_the_log() {
    let golden = GoldenStore::unpack("killed");
    let checkpoint = std::fs::read(golden.root().join("checkpoint")).unwrap();
    let index_timestamp = i64::from_be_bytes(checkpoint[16..24].try_into().unwrap());
    let index = empty(&golden.config(), &golden.root());
    index.load(false, index_timestamp).unwrap();
    let left = files(&golden.root()).len();
    assert!(left < 5, "the newest file was not flushed by 4.9.8");
    assert!(index.needed_from() > 0);
    put_all(&index, &golden.records());
    check_queries(&index, &golden.manifest);
}

#[test]
fn a_damaged_file_is_made_again_after_a_crash() {
    let golden = GoldenStore::unpack("clean");
    let last = files(&golden.root()).pop().unwrap();
    let mut bytes = std::fs::read(&last).unwrap();
    // The entries, of 20 bytes each, follow a header of 40 bytes and 100 slots of 4.
    let entry_at = |number: usize| 440 + 20 * number;
    bytes[entry_at(50)..entry_at(60)].fill(0);
    std::fs::write(&last, bytes).unwrap();
    let index = empty(&golden.config(), &golden.root());
    index.load(false, i64::MAX).unwrap();
    assert!(!last.exists());
    put_all(&index, &golden.records());
    check_queries(&index, &golden.manifest);
}

#[test]
fn cleaning_and_truncation_follow_the_log() {
    let golden = GoldenStore::unpack("clean");
    let index = empty(&golden.config(), &golden.root());
    index.load(true, 0).unwrap();
    assert_eq!(
        index.clean(0x13bef).unwrap(),
        0,
        "the first file ends there"
    );
    assert_eq!(index.clean(0x13bf0).unwrap(), 1);
    assert_eq!(index.clean(i64::MAX).unwrap(), 1, "never the last");
    index.truncate(0x31bce).unwrap();
    assert_eq!(files(&golden.root()).len(), 0);
    assert_eq!(index.needed_from(), 0);
}

#[test]
fn keys_are_separated_by_spaces() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = StoreConfig::new(folder.path());
    (config.max_hash_slot_num, config.max_index_num) = (50, 100);
    let index = empty(&config, folder.path());
    let mut record = DispatchRecord {
        topic: "t",
        queue_id: 0,
        physical_offset: PhysicalOffset(70),
        size: 100,
        tags_code: 0,
        store_timestamp: 5_000_000,
        queue_offset: QueueOffset(0),
        keys: " lead o1 o2  o3 中文",
        uniq_key: Some("u"),
        sys_flag: 0,
        prepared_transaction_offset: 0,
        properties: &[],
        damaged: false,
    };
    index.put(&record).unwrap();
    let query = |key: &str| {
        index
            .query("t", key, 32, 0, i64::MAX)
            .unwrap()
            .physical_offsets
    };
    for key in ["u", "lead", "o1", "o2", "o3", "中文"] {
        assert_eq!(query(key), [70], "{key}");
    }
    for key in ["", "o1 o2", "x"] {
        assert_eq!(query(key), [0; 0], "{key}");
    }
    record.physical_offset = PhysicalOffset(170);
    record.sys_flag = TRANSACTION_ROLLBACK;
    index.put(&record).unwrap();
    assert_eq!(query("u"), [70], "a rolled-back record is not indexed");
    // "AaAa" and "BBBB" have the same Java hash. As in 4.9.8, the index compares only hashes, and the client the keys.
    (record.sys_flag, record.keys) = (TRANSACTION_PREPARED, "AaAa");
    index.put(&record).unwrap();
    assert_eq!(query("BBBB"), [170]);
}
