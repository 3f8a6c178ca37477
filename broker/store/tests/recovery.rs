//! What is kept after a stop, clean or not: damaged records at the end, a missing checkpoint, old bytes after
//! the end, unreadable parts.

mod queues;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::message::{MessageView, PHYSICAL_OFFSET_AT, SEAL_LEN};
use minimq_store::io::simulated::{disk_after_kill, disk_without_threads};
use minimq_store::io::{Disk, Operation, RealDisk, SimulatedDisk};
use minimq_store::patch::{Patch, apply_patches, log_losses};
use minimq_store::{
    AppendResult, Blocking, FlushDiskType, LogRead, PhysicalOffset, QueueOffset, Store, StoreClock,
    StoreConfig,
};
use minimq_testkit::errno::EIO;

use crate::support::store::{self, LONG, bodies, dispatched};
use crate::support::{message, small_config};

const PROPERTIES: &str = "KEYS\u{1}k\u{2}TAGS\u{1}TagA\u{2}UNIQ_KEY\u{1}0123456789ABCDEF";

fn open_on(config: &StoreConfig, disk: &Arc<dyn Disk>) -> Store {
    let store = Store::open_on(config, Arc::clone(disk), StoreClock::System, |_| {}).unwrap();
    let end = store.log().max_offset();
    assert!(store.dispatcher().wait_for(end, LONG));
    assert!(
        store
            .indexer()
            .is_none_or(|indexer| indexer.wait_for(end, LONG))
    );
    store
}

fn open(config: &StoreConfig) -> Store {
    open_on(config, &(Arc::new(RealDisk) as Arc<dyn Disk>))
}

fn append(store: &Store, topic: &str, queue_id: i32, body: &[u8]) -> AppendResult {
    let mut outcomes = Vec::new();
    store.append_blocking(&[message(topic, queue_id, body, PROPERTIES)], &mut outcomes);
    outcomes.remove(0).unwrap()
}

/// Creates a store with 25 messages in each of two queues of ST1 and 5 in ST2, and closes it. Returns where those of
/// ST2 are.
fn cases_store(root: &Path) -> (StoreConfig, Vec<AppendResult>) {
    let config = small_config(root);
    let store = open(&config);
    for number in 0..25 {
        append(&store, "ST1", 0, format!("a{number}").as_bytes());
        append(&store, "ST1", 1, format!("b{number}").as_bytes());
    }
    let last: Vec<_> = (0..5)
        .map(|number| {
            append(
                &store,
                "ST2",
                0,
                format!("the body of c{number}").as_bytes(),
            )
        })
        .collect();
    dispatched(&store);
    store.close().unwrap();
    (config, last)
}

fn expected(prefix: &str, count: usize) -> Vec<String> {
    (0..count)
        .map(|number| format!("{prefix}{number}"))
        .collect()
}

fn log_file(root: &Path, at: i64) -> PathBuf {
    root.join("commitlog")
        .join(format!("{:020}", at / 16_384 * 16_384))
}

/// Changes bytes of the log, from log offset `at` on.
fn damage(root: &Path, at: i64, change: impl FnOnce(&mut [u8])) {
    let path = log_file(root, at);
    let mut bytes = std::fs::read(&path).unwrap();
    change(&mut bytes[(at % 16_384) as usize..]);
    std::fs::write(&path, bytes).unwrap();
}

fn set_abort(root: &Path, abort: bool) {
    let path = root.join("abort");
    if abort {
        std::fs::write(path, b"").unwrap()
    } else {
        let _ = std::fs::remove_file(path);
    }
}

/// Leaves a store as a crash would that came before anything of `work` was known to be on disk.
fn crash_before_flush<T>(config: &StoreConfig, work: impl FnOnce(&Store) -> T) -> T {
    let root = &config.store_path_root_dir;
    let checkpoint = std::fs::read(root.join("checkpoint")).unwrap();
    let store = open(config);
    let result = work(&store);
    dispatched(&store);
    store.close().unwrap();
    std::fs::write(root.join("checkpoint"), checkpoint).unwrap();
    set_abort(root, true);
    result
}

#[test]
fn a_record_without_properties_that_has_lost_the_end_of_its_topic_is_cut() {
    // The record ends with its topic, the length of its properties, and its seal.
    for lost in 3..="Topic".len() as i64 + 2 + SEAL_LEN as i64 {
        let folder = tempfile::tempdir().unwrap();
        let (config, _) = cases_store(folder.path());
        let torn = crash_before_flush(&config, |store| {
            let mut outcomes = Vec::new();
            store.append_blocking(&[message("Topic", 0, b"body", "")], &mut outcomes);
            outcomes.remove(0).unwrap()
        });
        damage(folder.path(), torn.end().get() - lost, |bytes| {
            bytes.fill(0)
        });
        assert_eq!(open(&config).log().max_offset(), torn.physical_offset);
    }
}

#[test]
fn with_sync_flush_the_log_ends_at_an_unwritten_sector_unless_a_queue_shows_that_it_was_flushed() {
    for was_flushed in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let (mut config, _) = cases_store(folder.path());
        config.flush_disk_type = FlushDiskType::SyncFlush;
        let [torn, last] = crash_before_flush(&config, |store| {
            [1, 2].map(|byte| append(store, "New", 0, &[byte; 2_000]))
        });
        let sector = (torn.physical_offset.get() / 512 + 2) * 512;
        damage(folder.path(), sector, |bytes| bytes[..512].fill(0));
        if !was_flushed {
            std::fs::remove_dir_all(folder.path().join("consumequeue/New")).unwrap();
        }
        let store = open(&config);
        let report = store.log_store().report();
        let expected = if was_flushed {
            (last.end(), 1)
        } else {
            (torn.physical_offset, 0)
        };
        assert_eq!((report.end, report.damaged.len()), expected);
    }
}

#[test]
fn with_sync_flush_records_behind_damage_that_looks_torn_are_put_aside_and_reported() {
    // In the body, in the size, and in the magic number.
    for damaged_byte in [100, 2, 5] {
        let folder = tempfile::tempdir().unwrap();
        let (mut config, _) = cases_store(folder.path());
        config.flush_disk_type = FlushDiskType::SyncFlush;
        let [damaged, last] = crash_before_flush(&config, |store| {
            store
                .log_store()
                .update_epochs(|own| own.intact = true)
                .unwrap();
            // The body of zeros looks like a sector that was never written.
            [0, 2].map(|byte| append(store, "New", 0, &[byte; 1_200]))
        });
        let at = damaged.physical_offset.get();
        damage(folder.path(), at, |bytes| bytes[damaged_byte] ^= 16);
        std::fs::remove_dir_all(folder.path().join("consumequeue/New")).unwrap();
        let log = std::fs::read(log_file(folder.path(), at)).unwrap();
        open(&config).close().unwrap();

        let store = open(&config);
        let copy = folder.path().join(format!("cut/{at:020}.stranded"));
        assert_eq!(
            std::fs::read(&copy).unwrap(),
            log[at as usize..last.end().get() as usize]
        );
        assert!(!store.log_store().epochs().unwrap().intact);
        assert!(
            log_losses(&store)
                .end
                .unwrap()
                .contains(copy.to_str().unwrap())
        );
        std::fs::remove_file(copy).unwrap();
        assert_eq!(log_losses(&store).end, None);
    }
}

#[test]
fn the_zeros_with_which_a_size_begins_are_no_unwritten_sector() {
    let folder = tempfile::tempdir().unwrap();
    let (mut config, _) = cases_store(folder.path());
    config.flush_disk_type = FlushDiskType::SyncFlush;
    let [damaged, last] = crash_before_flush(&config, |store| {
        // The filler makes the next record begin two bytes before the end of a sector of 512 bytes. That sector then
        // holds only the high bytes of its size, which are zeros.
        let first = append(store, "New", 0, b"x");
        let next_end = 2 * first.end().get() - first.physical_offset.get();
        let filler = vec![1; 1 + (510 - next_end).rem_euclid(512) as usize];
        append(store, "New", 0, &filler);
        [1, 2].map(|byte| append(store, "New", 0, &[byte; 200]))
    });
    let at = damaged.physical_offset.get();
    assert_eq!(at % 512, 510);
    damage(folder.path(), at, |bytes| bytes[100] ^= 16);
    std::fs::remove_dir_all(folder.path().join("consumequeue/New")).unwrap();
    assert_eq!(open(&config).log().max_offset(), last.end());
}

#[test]
fn a_last_record_with_a_torn_body_or_properties_is_cut_and_its_offsets_are_reused() {
    let body_at: usize = 88;
    // After the body come the topic with its length, and the length of the properties.
    let properties_at = body_at + "the body of c4".len() + 1 + "ST2".len() + 2;
    let in_body = body_at as i64 + 10;
    let in_properties = (properties_at + PROPERTIES.len()) as i64 - 17;
    for abort in [false, true] {
        for torn_at in [in_body, in_properties] {
            let folder = tempfile::tempdir().unwrap();
            let (config, last) = cases_store(folder.path());
            damage(
                folder.path(),
                last[4].physical_offset.get() + torn_at,
                |bytes| bytes.fill(0),
            );
            set_abort(folder.path(), abort);
            let store = open(&config);
            let report = store.log_store().report();
            let cut = report.cut.as_ref().unwrap();
            assert_eq!(
                (report.clean, cut.at, cut.records.len()),
                (!abort, last[4].physical_offset, 1)
            );
            assert_eq!(store.reader().max_offset("ST2", 0).get(), 4);
            assert_eq!(bodies(&store, "ST2", 0), expected("the body of c", 4));
            assert_eq!(bodies(&store, "ST1", 0), expected("a", 25));
            assert_eq!(bodies(&store, "ST1", 1), expected("b", 25));
            let next = append(&store, "ST2", 0, b"the body of c4");
            assert_eq!(
                (next.queue_offset.get(), next.physical_offset),
                (4, last[4].physical_offset)
            );
            store.close().unwrap();
            drop(store);
            assert_eq!(
                bodies(&open(&config), "ST2", 0),
                expected("the body of c", 5)
            );
        }
    }
}

#[test]
fn after_damage_that_no_start_has_scanned_the_index_continues_in_the_next_file() {
    // Either the length is beyond the end of the log, or the magic number is wrong.
    for (at, value) in [(0, 0x7F), (4, 0)] {
        let disk = SimulatedDisk::new();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let config = small_config("/s");
        let store = open_on(&config, &shared);
        let results: Vec<_> = (0..18)
            .map(|number| append(&store, "T", 0, format!("{number:05000}").as_bytes()))
            .collect();
        store.close().unwrap();
        drop(store);
        let path = Path::new("/s/commitlog/00000000000000000000");
        let mut bytes = disk.content(path).unwrap();
        bytes[results[1].physical_offset.get() as usize + at] = value;
        disk.put(path, bytes);
        let index = disk.paths().into_iter().find(|p| p.starts_with("/s/index"));
        shared.remove_file(&index.unwrap()).unwrap();
        let store = open_on(&config, &shared);
        assert!(store.log_store().report().damaged.is_empty());
        let found = store.query("T", "k", 64, 0, i64::MAX).unwrap();
        let behind = |at: PhysicalOffset| at >= results[1].physical_offset && at.get() < 16_384;
        let kept = results.iter().map(|result| result.physical_offset);
        let kept: Vec<_> = kept.filter(|at| !behind(*at)).map(|at| at.get()).collect();
        assert_eq!(found.physical_offsets, kept, "byte {at}");
    }
}

#[test]
fn a_missing_empty_or_future_checkpoint_loses_nothing() {
    let future = [(1_i64 << 60).to_be_bytes(); 3].concat();
    let contents: [Option<Vec<u8>>; 5] = [
        None,
        Some(vec![0; 4096]),
        Some([future, vec![0; 4072]].concat()),
        Some(Vec::new()),
        Some(vec![0xFF; 4096]),
    ];
    for abort in [false, true] {
        for content in &contents {
            let folder = tempfile::tempdir().unwrap();
            let (config, _) = cases_store(folder.path());
            let path = folder.path().join("checkpoint");
            match content {
                None => std::fs::remove_file(&path).unwrap(),
                Some(content) => std::fs::write(&path, content).unwrap(),
            }
            set_abort(folder.path(), abort);
            let store = open(&config);
            assert_eq!(store.log_store().report().cut, None);
            assert_eq!(bodies(&store, "ST1", 0), expected("a", 25));
            assert_eq!(bodies(&store, "ST1", 1), expected("b", 25));
            assert_eq!(bodies(&store, "ST2", 0), expected("the body of c", 5));
            assert_eq!(append(&store, "ST2", 0, b"x").queue_offset.get(), 5);
            store.close().unwrap();
        }
    }
}

#[test]
fn a_damaged_record_in_the_middle_is_never_served_also_after_clean_restarts() {
    let folder = tempfile::tempdir().unwrap();
    let (config, last) = cases_store(folder.path());
    let victim = last[2];
    let in_body = victim.physical_offset.get() + 90;
    damage(folder.path(), in_body, |bytes| bytes[0] ^= 4);
    set_abort(folder.path(), true);
    let without: Vec<_> = expected("the body of c", 5)
        .into_iter()
        .filter(|body| body != "the body of c2")
        .collect();
    for _ in 0..3 {
        let store = open(&config);
        assert_eq!(bodies(&store, "ST2", 0), without);
        assert_eq!(
            store.reader().max_offset("ST2", 0).get(),
            5,
            "later messages keep their numbers"
        );
        assert!(store.log_store().damage().contains(victim.physical_offset));
        let by_place = store
            .reader()
            .record(victim.physical_offset, Blocking::Allowed);
        assert!(matches!(by_place, Ok(None) | Err(_)), "{by_place:?}");
        let by_key = store.query("ST2", "k", 64, 0, i64::MAX).unwrap().records;
        assert!(
            by_key
                .iter()
                .all(|record| MessageView::parse(record.clone()).unwrap().queue_offset() != 2)
        );
        store.close().unwrap();
    }
}

#[test]
fn old_records_after_an_end_that_was_moved_back_are_ignored() {
    let folder = tempfile::tempdir().unwrap();
    let config = small_config(folder.path());
    let store = open(&config);
    let first = append(&store, "T", 0, b"first");
    let old: Vec<_> = ["lost1", "lost2", "lost3"]
        .map(|body| append(&store, "T", 0, body.as_bytes()))
        .to_vec();
    store.close().unwrap();
    drop(store);
    // Does what 4.9.8 does after a crash: the end moves back to the end of the first record, later bytes stay, and a
    // new record of the same length replaces the second one.
    let path = log_file(folder.path(), 0);
    let stale = std::fs::read(&path).unwrap();
    damage(folder.path(), first.end().get(), |bytes| bytes.fill(0));
    for name in ["consumequeue", "index"] {
        std::fs::remove_dir_all(folder.path().join(name)).unwrap();
    }
    for name in ["queues", "checkpoint"] {
        let _ = std::fs::remove_file(folder.path().join(name));
    }
    std::thread::sleep(Duration::from_millis(2));
    let store = open(&config);
    let new = append(&store, "T", 0, b"newer");
    assert_eq!(new.physical_offset, old[0].physical_offset);
    append(
        &store,
        "T",
        1,
        b"other queue, longer than the old one, so that it ends inside an old record",
    );
    let end = append(&store, "T", 0, b"!").end();
    drop(store);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[end.get() as usize..].copy_from_slice(&stale[end.get() as usize..]);
    // An old record must start where the last new one ends, so one is moved there.
    let moved = end.get();
    let mut record =
        stale[old[1].physical_offset.get() as usize..old[1].end().get() as usize].to_vec();
    record[PHYSICAL_OFFSET_AT..PHYSICAL_OFFSET_AT + 8].copy_from_slice(&moved.to_be_bytes());
    bytes[moved as usize..moved as usize + record.len()].copy_from_slice(&record);
    std::fs::write(&path, bytes).unwrap();
    let store = open(&config);
    assert_eq!(bodies(&store, "T", 0), ["first", "newer", "!"]);
    let cut = store.log_store().report().cut.clone().unwrap();
    assert_eq!(cut.at, end, "{cut:?}");
    store.close().unwrap();
    // No old record is left for later starts.
    assert!(
        std::fs::read(&path).unwrap()[end.get() as usize..]
            .iter()
            .all(|byte| *byte == 0)
    );
}

#[test]
fn after_a_crash_only_files_that_the_checkpoint_does_not_cover_are_scanned() {
    let folder = tempfile::tempdir().unwrap();
    let config = StoreConfig {
        flush_interval_consume_queue_ms: 1,
        ..small_config(folder.path())
    };
    let store = open(&config);
    for _ in 0..40 {
        append(&store, "T", 0, &[b'x'; 5000]);
    }
    store.log_store().flush().unwrap();
    dispatched(&store);
    store.flush_queues().unwrap();
    drop(store);
    let store = open(&config);
    let report = store.log_store().report();
    assert!(!report.clean);
    let files = report.end.get() / 16_384;
    assert_eq!(
        report.scanned_from.get(),
        (files - 2) * 16_384,
        "three files of {}",
        files + 1
    );
    assert_eq!(store.reader().max_offset("T", 0).get(), 40);
}

#[test]
fn a_missing_or_unreadable_file_loses_only_its_own_messages() {
    for missing in [true, false] {
        let disk = SimulatedDisk::new();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let config = small_config("/s");
        let store = open_on(&config, &shared);
        // An unreadable file is only noticed when it is read, as the last three files are.
        let number = if missing { 18 } else { 12 };
        let results: Vec<_> = (0..number)
            .map(|number| append(&store, "T", 0, format!("{number:05000}").as_bytes()))
            .collect();
        store.close().unwrap();
        drop(store);
        let path = Path::new("/s/commitlog/00000000000000032768");
        if missing {
            shared.remove_file(path).unwrap();
        } else {
            disk.fail(Operation::Read, "00000000000000032768", EIO);
        }
        disk.put(Path::new("/s/abort"), Vec::new());
        // The index is built again too, and skips the missing part.
        for path in disk
            .paths()
            .iter()
            .filter(|path| path.starts_with("/s/index"))
        {
            shared.remove_file(path).unwrap();
        }
        let store = open_on(&config, &shared);
        let in_file = |result: &&AppendResult| result.physical_offset.get() / 16_384 == 2;
        let left: Vec<_> = results.iter().filter(|result| !in_file(result)).collect();
        assert_eq!(
            bodies(&store, "T", 0).len(),
            left.len(),
            "missing {missing}"
        );
        assert_eq!(
            store.reader().max_offset("T", 0).get(),
            results.len() as i64
        );
        let [range] = store.log_store().report().damaged.as_slice() else {
            panic!("{:?}", store.log_store().report())
        };
        assert_eq!(
            (range.from, range.to),
            (PhysicalOffset(32_768), PhysicalOffset(49_152))
        );
        if missing {
            let found = store.query("T", "k", 64, 0, i64::MAX).unwrap();
            assert_eq!(found.records.len(), left.len());
        }
        for result in left {
            let read = store
                .log()
                .read(result.physical_offset, result.size as usize, true)
                .unwrap();
            assert!(matches!(read, LogRead::Found(_)));
        }
        assert_eq!(
            append(&store, "T", 0, b"next").queue_offset.get(),
            results.len() as i64
        );
        store.close().unwrap();
    }
}

#[test]
fn a_part_marked_as_damaged_stays_so_if_a_later_scan_finds_whole_records_in_it() {
    let folder = tempfile::tempdir().unwrap();
    let config = small_config(folder.path());
    let body = |text: &str| format!("{text:>05000}").into_bytes();
    let store = open(&config);
    // Three records in each file.
    let old: Vec<_> = (0..6)
        .map(|number| append(&store, "T", 0, &body(&format!("old{number}"))))
        .collect();
    for _ in 0..3 {
        append(&store, "Other", 0, &body("other"));
    }
    dispatched(&store);
    store.log_store().flush().unwrap();
    store.flush_queues().unwrap();
    drop(store);
    // Damages a head in the first file and a body at the start of the second one. No queue shows where records start.
    let damage = |name: &str, at: usize, len: usize| {
        let path = folder.path().join("commitlog").join(name);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[at..at + len].fill(0);
        std::fs::write(&path, bytes).unwrap();
    };
    damage(
        "00000000000000000000",
        old[1].physical_offset.get() as usize,
        64,
    );
    damage("00000000000000016384", 200, 1);
    // Without the end marks, the whole records between the damage might be parts of a body.
    for name in ["00000000000000000000", "00000000000000016384"] {
        damage(name, old[2].end().get() as usize, 8);
    }
    std::fs::remove_dir_all(folder.path().join("consumequeue")).unwrap();
    let store = open(&config);
    let [range] = store.log_store().report().damaged.as_slice() else {
        panic!("{:?}", store.log_store().report())
    };
    assert_eq!(
        (range.from, range.to.get()),
        (old[1].physical_offset, 32_768)
    );
    // The offsets of the lost records are not used again.
    store.flush_queues().unwrap();
    let new = append(&store, "T", 0, b"new");
    assert_eq!(new.queue_offset, QueueOffset(6));
    while store.log().max_offset().get() < 50_000 {
        append(&store, "Other", 0, &body("other"));
    }
    store.log_store().flush().unwrap();
    drop(store);
    // The next scan starts in the middle of the damaged part, at a record with a damaged body that is followed by whole
    // ones.
    let store = open(&config);
    assert_eq!(store.log_store().report().scanned_from.get(), 16_384);
    assert_eq!(bodies(&store, "T", 0).last().unwrap(), "new");
    assert_eq!(bodies(&store, "T", 0).len(), 2);
    assert_eq!(store.reader().max_offset("T", 0), QueueOffset(7));
}

#[test]
fn a_part_marked_as_damaged_stays_so_without_a_later_checkpoint() {
    let folder = tempfile::tempdir().unwrap();
    let config = StoreConfig {
        flush_interval_commit_log_ms: 3_600_000,
        flush_interval_consume_queue_ms: 3_600_000,
        ..small_config(folder.path())
    };
    let body = |text: &str| format!("{text:>05000}").into_bytes();
    let store = open(&config);
    // Three records in each file.
    let old: Vec<_> = (0..6)
        .map(|number| append(&store, "T", 0, &body(&format!("old{number}"))))
        .collect();
    for _ in 0..3 {
        append(&store, "Other", 0, &body("other"));
    }
    drop(store);
    // Only the first message of the first file is left, and the first body of the second file is damaged.
    let log = folder.path().join("commitlog");
    let (first, second) = (
        log.join(format!("{:020}", 0)),
        log.join(format!("{:020}", 16_384)),
    );
    let mut bytes = std::fs::read(&first).unwrap();
    bytes[old[0].size as usize..].fill(0);
    std::fs::write(&first, bytes).unwrap();
    let mut bytes = std::fs::read(&second).unwrap();
    bytes[200] = 0;
    // Without the end mark, the whole records of this file might be parts of a body.
    bytes[old[2].end().get() as usize..].fill(0);
    std::fs::write(&second, bytes).unwrap();
    let checkpoint = folder.path().join("checkpoint");
    std::fs::write(&checkpoint, [0; 4096]).unwrap();
    let _ = std::fs::remove_dir_all(folder.path().join("consumequeue"));
    let store = open(&config);
    let known = std::fs::read(&checkpoint).unwrap();
    let [range] = store.log_store().report().damaged.as_slice() else {
        panic!("{:?}", store.log_store().report())
    };
    assert_eq!((range.from, range.to.get()), (old[0].end(), 32_768));
    // The offsets of the lost records are given to new messages.
    assert_eq!(append(&store, "T", 0, b"new").queue_offset, QueueOffset(1));
    drop(store);
    // A power cut loses the later checkpoint, and the first file is deleted.
    std::fs::write(&checkpoint, known).unwrap();
    std::fs::remove_file(first).unwrap();
    let store = open(&config);
    assert_eq!(bodies(&store, "T", 0), ["new"]);
    assert_eq!(store.reader().max_offset("T", 0), QueueOffset(2));
}

#[test]
fn a_record_that_the_disk_has_lost_is_not_served_although_no_start_scanned_it() {
    let folder = tempfile::tempdir().unwrap();
    let config = small_config(folder.path());
    let store = open(&config);
    let results: Vec<_> = (0..18)
        .map(|number| append(&store, "T", 0, format!("{number:05000}").as_bytes()))
        .collect();
    store.close().unwrap();
    drop(store);
    let path = folder.path().join("commitlog/00000000000000000000");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[results[1].physical_offset.get() as usize + 200] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let store = open(&config);
    assert!(store.log_store().report().damaged.is_empty());
    let by_place = |number: usize| {
        let at = results[number].physical_offset;
        store.reader().record(at, Blocking::Allowed).unwrap()
    };
    assert!(by_place(1).is_none());
    assert!(by_place(0).is_some() && by_place(2).is_some());
    assert_eq!(bodies(&store, "T", 0).len(), results.len() - 1);
    let by_key = store.query("T", "k", 64, 0, i64::MAX).unwrap();
    assert_eq!(by_key.records.len(), results.len() - 1);
}

#[test]
fn progress_is_reported_up_to_100_percent() {
    let folder = tempfile::tempdir().unwrap();
    let config = StoreConfig {
        mapped_file_size_commit_log: 32 << 20,
        max_message_size: 4 << 20,
        ..small_config(folder.path())
    };
    let store = open(&config);
    let body = vec![b'x'; 3 << 20];
    for _ in 0..15 {
        append(&store, "T", 0, &body);
    }
    drop(store);
    let mut told = Vec::new();
    let store = Store::open(&config, |progress| told.push(progress)).unwrap();
    let last = told.last().unwrap();
    assert_eq!(
        (last.scanned, last.records, last.percent()),
        (store.log().max_offset().get() as u64, 15, 100)
    );
    assert!(
        told.len() >= 3
            && told
                .windows(2)
                .all(|pair| pair[0].scanned <= pair[1].scanned)
    );
    assert!(told[0].percent() < 100 && last.rate() > 0);
}

#[test]
fn a_store_opens_with_any_configured_file_sizes_and_its_files_keep_theirs() {
    let folder = tempfile::tempdir().unwrap();
    let made_with = small_config(folder.path());
    let store = open(&made_with);
    let body = vec![b'x'; 1000];
    for _ in 0..50 {
        append(&store, "T", 0, &body);
    }
    store.close().unwrap();
    for (log, queue, slots, entries) in [
        (1 << 20, 6_000_000, 1000, 4000),
        (8 * 1024, 20, 3, 5),
        (48 * 1024, 1000, 10, 41),
    ] {
        let store = open(&StoreConfig {
            mapped_file_size_commit_log: log,
            mapped_file_size_consume_queue: queue,
            max_hash_slot_num: slots,
            max_index_num: entries,
            ..made_with.clone()
        });
        append(&store, "T", 0, &body);
        store.close().unwrap();
    }
    let store = open(&made_with);
    assert_eq!(bodies(&store, "T", 0).len(), 53);
    let found = store.query("T", "k", 100, 0, i64::MAX);
    assert_eq!(found.unwrap().records.len(), 53);
    // An open store may be making its next file, which has no length yet.
    store.close().unwrap();
    for (part, len) in [("commitlog", 16 * 1024), ("consumequeue/T/0", 400)] {
        for file in std::fs::read_dir(folder.path().join(part)).unwrap() {
            assert_eq!(file.unwrap().metadata().unwrap().len(), len, "{part}");
        }
    }
}

#[test]
fn a_mended_hole_gives_back_a_queue_that_began_in_it() {
    let config = small_config("/store");
    let disk = disk_without_threads();
    let open = |disk: &SimulatedDisk| open_on(&config, &(Arc::new(disk.clone()) as Arc<dyn Disk>));
    let store = open(&disk);
    store::append(&store, message("Old", 0, b"before", PROPERTIES));
    let lost = store::append(&store, message("New", 0, b"in the hole", PROPERTIES));
    // A whole record at the start of the next file shows that the log goes on behind the hole.
    while store.log().max_offset().get() <= store.log().file_size() {
        store::append(&store, message("Old", 0, &[b'x'; 500], PROPERTIES));
    }
    let first_file = Path::new("/store/commitlog/00000000000000000000");
    let disk = disk_after_kill(&disk);
    let whole = disk.content(first_file).unwrap();
    let hole = lost.physical_offset.get() as usize;
    let mut damaged = whole.clone();
    damaged[hole..].fill(0);
    disk.put(first_file, damaged);
    for path in disk
        .paths()
        .iter()
        .filter(|path| path.starts_with("/store/consumequeue"))
    {
        disk.remove_file(path).unwrap();
    }

    let store = open(&disk);
    assert!(bodies(&store, "New", 0).is_empty());
    store.do_background_work(true).unwrap();
    let disk = disk_after_kill(&disk);
    let patch = Patch {
        at: hole as i64,
        bytes: whole[hole..].to_vec().into(),
    };
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    apply_patches(&config, &shared, &[patch]).unwrap();
    assert_eq!(bodies(&open(&disk), "New", 0), ["in the hole"]);
}
