//! A start rebuilds the queues that are missing, or that disagree with the end of the log.

use super::*;

#[test]
fn missing_consume_queues_are_built_again_before_the_store_is_open() {
    for abort in [false, true] {
        for gone in [
            "consumequeue",
            "consumequeue/ST1",
            "consumequeue/ST1/1",
            "index",
        ] {
            let folder = tempfile::tempdir().unwrap();
            let (config, _) = cases_store(folder.path());
            std::fs::remove_dir_all(folder.path().join(gone)).unwrap();
            set_abort(folder.path(), abort);
            let store = open(&config);
            assert_eq!(
                bodies(&store, "ST1", 0),
                expected("a", 25),
                "without {gone}, abort {abort}"
            );
            assert_eq!(
                bodies(&store, "ST1", 1),
                expected("b", 25),
                "without {gone}, abort {abort}"
            );
            assert_eq!(
                bodies(&store, "ST2", 0),
                expected("the body of c", 5),
                "without {gone}, abort {abort}"
            );
            assert_eq!(
                store
                    .query("ST2", "k", 64, 0, i64::MAX)
                    .unwrap()
                    .records
                    .len(),
                5,
                "without {gone}"
            );
            assert_eq!(append(&store, "ST1", 1, b"b25").queue_offset.get(), 25);
            store.close().unwrap();
        }
    }
}

#[test]
fn a_queue_with_a_missing_file_is_built_again() {
    for abort in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let (mut config, _) = cases_store(folder.path());
        // Each queue file has five entries.
        std::fs::remove_dir_all(folder.path().join("consumequeue")).unwrap();
        config.mapped_file_size_consume_queue = 100;
        open(&config).close().unwrap();
        std::fs::remove_file(
            folder
                .path()
                .join(format!("consumequeue/ST1/0/{:020}", 200)),
        )
        .unwrap();
        set_abort(folder.path(), abort);
        for _ in 0..2 {
            let store = open(&config);
            assert_eq!(bodies(&store, "ST1", 0), expected("a", 25), "abort {abort}");
            assert_eq!(bodies(&store, "ST1", 1), expected("b", 25), "abort {abort}");
            store.close().unwrap();
        }
        assert_eq!(
            append(&open(&config), "ST1", 0, b"a25").queue_offset.get(),
            25
        );
    }
}

#[test]
fn a_queue_entry_beyond_the_end_of_the_log_loses_no_message() {
    for abort in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let (config, _) = cases_store(folder.path());
        let path = folder.path().join(format!("consumequeue/ST2/0/{:020}", 0));
        let mut bytes = std::fs::read(&path).unwrap();
        // A high byte of the log offset in the last of the five entries.
        bytes[4 * 20 + 1] = 0x40;
        std::fs::write(&path, bytes).unwrap();
        set_abort(folder.path(), abort);
        let store = open(&config);
        assert_eq!(
            bodies(&store, "ST2", 0),
            expected("the body of c", 5),
            "abort {abort}"
        );
        assert_eq!(append(&store, "ST2", 0, b"new").queue_offset.get(), 5);
        dispatched(&store);
        assert_eq!(bodies(&store, "ST2", 0).len(), 6);
    }
}

#[test]
fn rebuilt_queues_survive_a_power_cut_before_their_flush() {
    let disk = SimulatedDisk::new();
    let config = StoreConfig {
        // Only the log's checkpoint is written during the test.
        flush_interval_consume_queue_ms: 3_600_000,
        ..small_config("/s")
    };
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let store = open_on(&config, &shared);
    for number in 0..100 {
        append(&store, "old", 0, format!("a{number}").as_bytes());
    }
    for number in 0..60 {
        append(&store, "new", 0, &[number; 2_000]);
    }
    store.close().unwrap();
    drop(store);
    let queue_files = || {
        let of_old = |path: &PathBuf| path.starts_with("/s/consumequeue/old");
        disk.paths().into_iter().filter(of_old)
    };
    queue_files().for_each(|path| shared.remove_file(&path).unwrap());
    // The queue is built again. Then the flush of the log writes the checkpoint.
    let store = open_on(&config, &shared);
    assert_eq!(bodies(&store, "old", 0), expected("a", 100));
    store.queues().get("old", 0).unwrap().write_out().unwrap();
    append(&store, "new", 0, b"one more");
    store.log_store().flush().unwrap();
    store.log_store().checkpoint().write().unwrap();
    drop(store);
    // The cut keeps the first of the new files, and only the names of the others.
    let files = queue_files().skip(1);
    assert_eq!(files.map(|path| disk.put(&path, vec![0; 400])).count(), 4);
    let store = open_on(&config, &shared);
    assert_eq!(bodies(&store, "old", 0), expected("a", 100));
    assert_eq!(store.log_store().report().scanned_from, PhysicalOffset(0));
}

#[test]
fn a_partly_lost_entry_does_not_hide_completely_lost_ones() {
    let disk = SimulatedDisk::new();
    let config = StoreConfig {
        mapped_file_size_consume_queue: 2_080,
        flush_interval_consume_queue_ms: 3_600_000,
        ..small_config("/s")
    };
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let store = open_on(&config, &shared);
    let body = |number: i32| format!("{number:0130}");
    for number in 0..416 {
        append(&store, "T", 0, body(number).as_bytes());
        if number == 70 {
            dispatched(&store);
            store.log_store().flush().unwrap();
            store.flush_queues().unwrap();
        }
    }
    store.log_store().flush().unwrap();
    dispatched(&store);
    store.queues().get("T", 0).unwrap().write_out().unwrap();
    drop(store);
    // Loses a sector of the first of four files: entries 77 to 101, and of entry 102 the offset but not the length.
    let path = Path::new("/s/consumequeue/T/0/00000000000000000000");
    let mut entries = disk.content(path).unwrap();
    entries[1_536..2_048].fill(0);
    assert!(entries[102 * 20 + 8..][..4].iter().any(|byte| *byte != 0));
    disk.put(path, entries);
    let store = open_on(&config, &shared);
    // Entries are written again for all records from the second file of the log on.
    assert_eq!(store.log_store().report().scanned_from.get(), 16_384);
    assert_eq!(
        bodies(&store, "T", 0),
        (0..416).map(body).collect::<Vec<_>>()
    );
}

#[test]
fn an_entry_that_a_start_has_removed_does_not_come_back_after_a_clean_stop() {
    let disk = SimulatedDisk::new();
    let config = StoreConfig {
        flush_interval_commit_log_ms: 3_600_000,
        flush_interval_consume_queue_ms: 3_600_000,
        ..small_config("/s")
    };
    let opened =
        |disk: &SimulatedDisk| open_on(&config, &(Arc::new(disk.clone()) as Arc<dyn Disk>));
    let store = opened(&disk);
    // The file with the entry beyond the log is kept in one queue. The other queue loses a whole file.
    append(&store, "t", 0, b"lost");
    for _ in 0..30 {
        append(&store, "u", 0, b"lost");
    }
    let end = store.log().max_offset();
    assert!(store.dispatcher().wait_for(end, LONG));
    store.flush_queues().unwrap();
    drop(store);
    // The cut loses the log, which was not flushed.
    let disk = disk.cut(|| false);
    let store = opened(&disk);
    assert_eq!(store.log().max_offset(), PhysicalOffset(0));
    append(&store, "other", 0, b"new");
    store.close().unwrap();
    drop(store);
    let store = opened(&disk.cut(|| false));
    assert_eq!(bodies(&store, "other", 0), ["new"]);
    for topic in ["t", "u"] {
        assert_eq!(
            store.reader().max_offset(topic, 0),
            QueueOffset(0),
            "{topic}"
        );
    }
}

#[test]
fn files_for_entries_of_lost_first_messages_are_removed() {
    let disk = SimulatedDisk::new();
    let config = StoreConfig {
        mapped_file_size_consume_queue: 60,
        ..small_config("/s")
    };
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let store = open_on(&config, &shared);
    let old: Vec<_> = (0..4)
        .map(|number| append(&store, "t", 0, &[b'0' + number]))
        .collect();
    let end = store.log().max_offset();
    assert!(store.dispatcher().wait_for(end, LONG));
    store.flush_queues().unwrap();
    store.log_store().flush().unwrap();
    drop(store);
    let log = Path::new("/s/commitlog/00000000000000000000");
    let mut bytes = disk.content(log).unwrap();
    bytes[..old[3].physical_offset.get() as usize].fill(0);
    disk.put(log, bytes);
    for _ in 0..2 {
        let store = open_on(&config, &shared);
        let reader = store.reader();
        assert_eq!(reader.min_offset("t", 0), QueueOffset(3));
        assert_eq!(bodies(&store, "t", 0), ["3"]);
        store.close().unwrap();
    }
}
