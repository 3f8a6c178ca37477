//! Deleted topics stay deleted even if a start builds queues again, and new topics with their names start at offset 0.

use std::path::Path;
use std::sync::{Arc, Mutex};

use minimq_store::io::{Disk, Operation, SimulatedDisk};
use minimq_store::{AppendResult, Appended, QueueOffset, Store, StoreConfig, StoreError};
use minimq_testkit::errno::EIO;

use crate::support::store::{
    WAIT, append, bodies, dispatched, open, simulated, wait_for_spare_after,
};
use crate::support::{ROCKETMQ_TIMESTAMP_BYTE, message, small_config};

/// A byte of a record that lies in its body, if that has 1,000 bytes.
const IN_BODY: usize = 200;

/// Removes all files of a topic's queues, as a power cut can.
fn remove_queues(disk: &SimulatedDisk, topic: &str) {
    let topic = Path::new("/s/consumequeue").join(topic);
    for path in disk.paths() {
        if path.starts_with(&topic) {
            disk.remove_file(&path).unwrap();
        }
    }
    for queue in disk.list(&topic).unwrap() {
        disk.remove_folder(&topic.join(queue.name)).unwrap();
    }
    disk.remove_folder(&topic).unwrap();
}

fn queue_list(disk: &SimulatedDisk) -> String {
    String::from_utf8(disk.content(Path::new("/s/queues")).unwrap()).unwrap()
}

#[test]
fn offsets_of_a_deleted_topic_start_at_zero_also_after_a_crash() {
    let (_, disk) = simulated();
    let config = small_config("/s");
    let store = open(&config, &disk);
    for _ in 0..5 {
        append(&store, message("t", 0, b"old", ""));
    }
    append(&store, message("kept", 0, b"kept", ""));
    dispatched(&store);
    assert_eq!(store.delete_topic("t").unwrap(), 1);
    assert_eq!(store.reader().max_offset("t", 0), QueueOffset(0));
    let new = append(&store, message("t", 0, b"new", ""));
    assert_eq!(new.queue_offset, QueueOffset(0));
    append(&store, message("t", 0, b"newer", ""));
    dispatched(&store);
    assert_eq!(bodies(&store, "t", 0), ["new", "newer"]);
    drop(store);
    // Nothing was flushed, so the queues are built from the log, which still has the old messages.
    let store = open(&config, &disk);
    assert_eq!(bodies(&store, "t", 0), ["new", "newer"]);
    assert_eq!(
        append(&store, message("t", 0, b"third", "")).queue_offset,
        QueueOffset(2)
    );
    let unused = store.clean_unused_topics(&["t".to_owned()].into()).unwrap();
    assert_eq!(unused.iter().map(|t| &**t).collect::<Vec<_>>(), ["kept"]);
}

#[test]
fn a_topic_deleted_before_its_messages_were_dispatched_keeps_later_ones() {
    let (_, disk) = simulated();
    let config = small_config("/s");
    let store = open(&config, &disk);
    append(&store, message("t", 0, b"old", ""));
    dispatched(&store);
    store.log().set_dispatch_cap(Some(store.log().max_offset()));
    append(&store, message("t", 0, b"on its way", ""));
    store.delete_topic("t").unwrap();
    let new = append(&store, message("t", 0, b"new", ""));
    assert_eq!(new.queue_offset, QueueOffset(0));
    store.log().set_dispatch_cap(None);
    dispatched(&store);
    assert_eq!(bodies(&store, "t", 0), ["new"]);
    // Deletes the topic again when all its messages are dispatched.
    store.delete_topic("t").unwrap();
    append(&store, message("t", 0, b"newest", ""));
    dispatched(&store);
    assert_eq!(bodies(&store, "t", 0), ["newest"]);
    store.close().unwrap();
    drop(store);
    assert_eq!(bodies(&open(&config, &disk), "t", 0), ["newest"]);
}

#[test]
fn a_deleted_topic_stays_deleted_without_scans_of_the_whole_log() {
    let (_, disk) = simulated();
    let config = small_config("/s");
    let store = open(&config, &disk);
    while store.log().file_list().len() < 8 {
        append(&store, message("kept", 0, &[1; 2_000], ""));
    }
    for number in 0..20 {
        append(&store, message("again", 0, &[2; 500], ""));
        append(&store, message("gone", number % 2, &[3; 500], ""));
    }
    dispatched(&store);
    let kept = store.reader().max_offset("kept", 0);
    store.delete_topic("gone").unwrap();
    store.delete_topic("again").unwrap();
    append(&store, message("again", 0, b"new", ""));
    dispatched(&store);
    store.log_store().flush().unwrap();
    store.flush_queues().unwrap();
    let reader = |store: &Store| {
        let max = |topic: &str| store.reader().max_offset(topic, 0).get();
        (max("gone"), max("again"), max("kept"))
    };
    let expected = (0, 1, kept.get());
    assert_eq!(reader(&store), expected);
    drop(store);
    for round in 0..4 {
        let store = open(&config, &disk);
        assert_eq!(reader(&store), expected, "round {round}");
        assert_eq!(store.log_store().next_queue_offset("gone", 1).get(), 0);
        let report = store.log_store().report();
        assert!(report.scanned_from.get() > 0, "round {round}: {report:?}");
        // The stops are a crash, clean stops, and a crash again.
        if round != 2 {
            store.close().unwrap();
        }
    }
    let store = open(&config, &disk);
    assert_eq!(
        append(&store, message("gone", 0, b"new", "")).queue_offset,
        QueueOffset(0)
    );
    assert_eq!(
        append(&store, message("again", 0, b"newer", "")).queue_offset,
        QueueOffset(1)
    );
}

#[test]
fn a_deleted_topic_stays_deleted_after_a_crash_that_follows_a_rebuild_of_queues() {
    let (simulated, disk) = simulated();
    let config = small_config("/s");
    let store = open(&config, &disk);
    for _ in 0..5 {
        append(&store, message("kept", 0, b"kept", ""));
        append(&store, message("gone", 0, b"gone", ""));
    }
    store.delete_topic("gone").unwrap();
    drop(store);
    for _ in 0..3 {
        // The queue is built from the whole log, which still has the deleted messages.
        remove_queues(&simulated, "kept");
        let store = open(&config, &disk);
        let reader = store.reader();
        assert_eq!(reader.max_offset("gone", 0), QueueOffset(0));
        assert_eq!(reader.max_offset("kept", 0), QueueOffset(5));
        // The crash happens after the checkpoint was changed, but before the new entries are on disk.
        store.log_store().checkpoint().write().unwrap();
    }
}

#[test]
fn damaged_records_of_a_deleted_topic_use_no_queue_offset() {
    let (simulated, disk) = simulated();
    let config = small_config("/s");
    let store = open(&config, &disk);
    let broken = append(&store, message("gone", 0, &[7; 1_000], ""));
    append(&store, message("gone", 0, b"whole", ""));
    append(&store, message("kept", 0, b"kept", ""));
    store.log_store().flush().unwrap();
    drop(store);
    let path = Path::new("/s/commitlog/00000000000000000000");
    let mut bytes = simulated.content(path).unwrap();
    bytes[broken.physical_offset.get() as usize + IN_BODY] = 0;
    simulated.put(path, bytes);
    let store = open(&config, &disk);
    assert_eq!(store.log_store().report().damaged.len(), 1);
    store.delete_topic("gone").unwrap();
    drop(store);
    remove_queues(&simulated, "kept");
    // This start scans the whole log.
    let store = open(&config, &disk);
    assert_eq!(store.reader().max_offset("kept", 0), QueueOffset(1));
    assert_eq!(store.reader().max_offset("gone", 0), QueueOffset(0));
    let new = append(&store, message("gone", 0, b"new", ""));
    assert_eq!(new.queue_offset, QueueOffset(0));
}

#[test]
fn a_queue_that_cannot_be_deleted_blocks_neither_dispatch_nor_closing() {
    let (simulated, disk) = simulated();
    let config = small_config("/s");
    let store = open(&config, &disk);
    for _ in 0..100 {
        append(&store, message("t", 0, b"old", ""));
    }
    dispatched(&store);
    simulated.fail(Operation::Remove, "consumequeue/t", EIO);
    assert!(store.delete_topic("t").is_err());
    append(&store, message("u", 0, b"other", ""));
    dispatched(&store);
    append(&store, message("t", 0, b"new", ""));
    WAIT.until("the dispatcher fails", || {
        store.dispatcher().trouble().is_some()
    });
    simulated.heal();
    dispatched(&store);
    assert_eq!(bodies(&store, "t", 0), ["new"]);
    store.flush_queues().unwrap();
    simulated.fail(Operation::Remove, "consumequeue/t", EIO);
    assert!(store.delete_topic("t").is_err());
    store.close().unwrap();
}

#[test]
fn old_messages_of_a_deleted_topic_stay_deleted_if_the_first_new_one_is_lost() {
    let (simulated, disk) = simulated();
    let config = small_config("/s");
    let store = open(&config, &disk);
    for _ in 0..5 {
        append(&store, message("t", 0, b"old", ""));
    }
    assert_eq!(store.delete_topic("t").unwrap(), 1);
    let lost = append(&store, message("t", 0, b"lost", ""));
    // The entry of this message shows where the log continues.
    append(&store, message("kept", 0, b"kept", ""));
    append(&store, message("t", 0, b"new", ""));
    dispatched(&store);
    store.log_store().flush().unwrap();
    store.flush_queues().unwrap();
    drop(store);
    // The head of the record is lost too, and the queue has to be built again from the log.
    let log = Path::new("/s/commitlog/00000000000000000000");
    let mut bytes = simulated.content(log).unwrap();
    let (from, to) = (lost.physical_offset.get(), lost.end().get());
    bytes[from as usize..to as usize].fill(0);
    simulated.put(log, bytes);
    remove_queues(&simulated, "t");
    let store = open(&config, &disk);
    assert_eq!(bodies(&store, "t", 0), ["new"]);
    let reader = store.reader();
    let (min, max) = (reader.min_offset("t", 0), reader.max_offset("t", 0));
    assert_eq!((min, max), (QueueOffset(1), QueueOffset(2)));
    assert_eq!(bodies(&store, "kept", 0), ["kept"]);
}

#[test]
fn new_messages_count_at_offsets_of_lost_deleted_ones() {
    let (simulated, disk) = simulated();
    let config = small_config("/s");
    let store = open(&config, &disk);
    while store.log().file_list().len() < 3 {
        append(&store, message("t", 0, &[b'o'; 2_000], ""));
    }
    store.delete_topic("t").unwrap();
    let deleted_below = store.log().max_offset();
    append(&store, message("kept", 0, b"kept", ""));
    dispatched(&store);
    store.flush_queues().unwrap();
    drop(store);
    let last = Path::new("/s/commitlog/00000000000000032768");
    disk.remove_file(last).unwrap();
    let store = open(&config, &disk);
    let new = append(&store, message("t", 0, b"new", ""));
    assert!(new.physical_offset < deleted_below, "{new:?}");
    dispatched(&store);
    store.log_store().flush().unwrap();
    drop(store);
    remove_queues(&simulated, "t");
    let store = open(&config, &disk);
    assert_eq!(bodies(&store, "t", 0), ["new"]);
}

#[test]
fn the_next_start_completes_an_interrupted_deletion() {
    // Either the files of the second queue still exist, or they are deleted but the list of queues was not written
    // after that.
    for files_are_left in [true, false] {
        let (simulated, disk) = simulated();
        let config = small_config("/s");
        let store = open(&config, &disk);
        for number in 0..10 {
            append(&store, message("t", number % 2, b"old", ""));
            append(&store, message("kept", 0, b"kept", ""));
        }
        dispatched(&store);
        store.flush_queues().unwrap();
        simulated.fail(Operation::Remove, "consumequeue/t/1", EIO);
        assert!(store.delete_topic("t").is_err());
        store.flush_queues().unwrap();
        drop(store);
        simulated.heal();
        if !files_are_left {
            remove_queues(&simulated, "t");
        }
        for _ in 0..2 {
            let store = open(&config, &disk);
            assert_eq!(store.queues().topics(), ["kept".into()]);
            let left = simulated.paths();
            assert!(!left.iter().any(|p| p.starts_with("/s/consumequeue/t")));
            assert_eq!(store.log_store().next_queue_offset("t", 1), QueueOffset(0));
            assert_eq!(bodies(&store, "kept", 0).len(), 10);
            store.close().unwrap();
        }
    }
}

#[test]
fn a_damaged_first_message_of_a_new_topic_keeps_its_offset() {
    let (simulated, disk) = simulated();
    let config = small_config("/s");
    let store = open(&config, &disk);
    append(&store, message("t", 0, b"old", ""));
    store.delete_topic("t").unwrap();
    let broken = append(&store, message("t", 0, &[7; 1_000], ""));
    append(&store, message("kept", 0, b"kept", ""));
    store.log_store().flush().unwrap();
    drop(store);
    let path = Path::new("/s/commitlog/00000000000000000000");
    let mut bytes = simulated.content(path).unwrap();
    bytes[broken.physical_offset.get() as usize + IN_BODY] = 0;
    simulated.put(path, bytes);
    for _ in 0..3 {
        let store = open(&config, &disk);
        assert_eq!(store.log_store().damage().ranges().len(), 1);
        assert_eq!(store.log_store().next_queue_offset("t", 0), QueueOffset(1));
        store.close().unwrap();
    }
}

#[test]
fn a_topic_deleted_by_another_broker_stays_deleted_when_queues_are_rebuilt() {
    let (simulated, disk) = simulated();
    let config = small_config("/s");
    let store = open(&config, &disk);
    append(&store, message("gone", 0, b"gone", ""));
    // Each start scans the last three files, so the deleted message must be in an earlier one.
    while store.log().file_list().len() < 5 {
        append(&store, message("kept", 0, &[b'k'; 2_000], ""));
    }
    dispatched(&store);
    let kept = store.reader().max_offset("kept", 0);
    store.close().unwrap();
    drop(store);
    remove_queues(&simulated, "gone");
    let path = Path::new("/s/checkpoint");
    let mut checkpoint = simulated.content(path).unwrap();
    checkpoint[ROCKETMQ_TIMESTAMP_BYTE] ^= 1;
    simulated.put(path, checkpoint);
    let store = open(&config, &disk);
    store.flush_queues().unwrap();
    store.close().unwrap();
    drop(store);
    remove_queues(&simulated, "kept");
    let store = open(&config, &disk);
    assert_eq!(store.reader().max_offset("kept", 0), kept);
    assert_eq!(store.reader().max_offset("gone", 0), QueueOffset(0));
}

#[test]
fn a_deletion_is_remembered_while_the_log_has_messages_from_before_it() {
    let (simulated, disk) = simulated();
    let config = StoreConfig {
        delete_commit_log_files_interval_ms: 0,
        ..small_config("/s")
    };
    let store = open(&config, &disk);
    append(&store, message("t", 0, b"old", ""));
    append(&store, message("u", 0, b"old", ""));
    store.delete_topic("t").unwrap();
    let deletion_line = format!("t\tdeleted\t{}\n", store.log().max_offset());
    assert!(queue_list(&simulated).contains(&deletion_line));
    while store.log().file_list().len() < 3 {
        append(&store, message("kept", 0, &[1; 2_000], ""));
    }
    store.delete_topic("u").unwrap();
    store.delete_topic("never").unwrap();
    dispatched(&store);
    store.close().unwrap();
    drop(store);
    // A start keeps this information, also when it writes the file.
    let store = open(&config, &disk);
    store.flush_queues().unwrap();
    assert!(queue_list(&simulated).contains(&deletion_line));
    assert!(
        !queue_list(&simulated).contains("never"),
        "it had no message"
    );
    store.log().delete_oldest_file().unwrap().unwrap();
    store.cleaner().round();
    store.flush_queues().unwrap();
    let left = queue_list(&simulated);
    assert!(
        !left.contains(&deletion_line) && left.contains("u\tdeleted\t"),
        "{left}"
    );
    // It is also removed after a start.
    while store.log().file_list().len() < 5 {
        append(&store, message("kept", 0, &[1; 2_000], ""));
    }
    while store.log().delete_oldest_file().unwrap().is_some() {}
    drop(store);
    let store = open(&config, &disk);
    store.flush_queues().unwrap();
    let left = queue_list(&simulated);
    assert!(
        left.contains("kept\t0\t") && !left.contains("deleted"),
        "{left}"
    );
}

/// Nothing is cleaned or flushed in the background.
fn quiet_config() -> StoreConfig {
    StoreConfig {
        flush_interval_commit_log_ms: 3_600_000,
        flush_interval_consume_queue_ms: 3_600_000,
        delete_commit_log_files_interval_ms: 0,
        mapped_file_size_consume_queue: 60,
        ..small_config("/s")
    }
}

/// Cuts the power during `work`, after `changes` changes of the disk. After `sent` changes, messages are sent: two to
/// `t`, of which the first is lost, and between them one to `kept`, whose queue was flushed. Returns the disk after the
/// cut and the queue offset of the second message; `None` if `work` ended before.
fn cut_while(
    store: Store,
    simulated: &SimulatedDisk,
    (sent, changes): (u64, u64),
    work: impl Fn(&Store) -> Result<(), StoreError>,
) -> Option<(SimulatedDisk, QueueOffset)> {
    // The thread that makes the spare file would otherwise cause the send, at the same time as `work` meets the cut.
    wait_for_spare_after(&store, store.log().max_offset().get() as u64 / 16_384 + 1);
    let store = Arc::new(store);
    let results = Arc::new(Mutex::new(Vec::<AppendResult>::new()));
    let (to, kept) = (Arc::downgrade(&store), Arc::clone(&results));
    simulated.before_change(sent, move || {
        let store = to.upgrade().unwrap();
        let new = [
            message("t", 0, &[0; 2_000], ""),
            message("kept", 0, b"kept", ""),
            message("t", 0, b"second", ""),
        ];
        let mut outcomes = Vec::new();
        assert!(matches!(store.append(&new, &mut outcomes), Appended::All));
        kept.lock()
            .unwrap()
            .extend(outcomes.into_iter().map(Result::unwrap));
    });
    simulated.fail_power_before(changes);
    let result = work(&store);
    let failed = simulated.has_power_failed();
    assert!(failed || result.is_ok(), "{result:?}");
    simulated.fail_power_before(0);
    WAIT.until("the store is released", || Arc::strong_count(&store) == 1);
    drop(store);
    if !failed {
        return None;
    }
    let left = simulated.cut(|| true);
    let results = results.lock().unwrap();
    let [first, between, second] = results.as_slice() else {
        panic!("not sent");
    };
    let file = first.physical_offset.get() / 16_384 * 16_384;
    let path = format!("/s/commitlog/{file:020}");
    let mut log = left.content(Path::new(&path)).unwrap();
    let from = (first.physical_offset.get() - file) as usize;
    // The record must become a hole. Recovery would end the log here if it found zeros, or if `abort` showed a power
    // cut.
    log[from..from + first.size as usize].fill(0xFF);
    left.put(Path::new("/s/abort"), Vec::new());
    left.put(Path::new(&path), log);
    // Writes the entry of `between`, which shows where the log continues. A queue file has three entries of 20 bytes.
    let address = between.queue_offset.get() * 20;
    let path = format!("/s/consumequeue/kept/0/{:020}", address / 60 * 60);
    let mut queue = left.content(Path::new(&path)).unwrap_or(vec![0; 60]);
    let entry = &mut queue[(address % 60) as usize..][..20];
    entry[..8].copy_from_slice(&between.physical_offset.get().to_be_bytes());
    entry[8..12].copy_from_slice(&between.size.to_be_bytes());
    left.put(Path::new(&path), queue);
    Some((left, second.queue_offset))
}

/// Tries every possible power cut during `work` on a store that was filled by `prepare`. Messages are sent at every
/// second moment before the cut.
fn every_cut(
    prepare: impl Fn(&Store),
    work: impl Fn(&Store) -> Result<(), StoreError>,
    check: impl Fn(&Store, QueueOffset, (u64, u64)),
) {
    let config = quiet_config();
    for sent in 0.. {
        for changes in (sent..).step_by(2) {
            let (simulated, disk) = simulated();
            let store = open(&config, &disk);
            prepare(&store);
            let Some((left, number)) = cut_while(store, &simulated, (sent, changes), &work) else {
                if changes == sent {
                    return;
                }
                break;
            };
            let disk: Arc<dyn Disk> = Arc::new(left);
            check(&open(&config, &disk), number, (sent, changes));
        }
    }
}

#[test]
fn after_a_power_cut_a_topic_is_deleted_completely_or_not_at_all_and_new_messages_are_kept() {
    let prepare = |store: &Store| {
        for number in 0..10 {
            append(store, message("t", number % 2, b"old", ""));
            append(store, message("kept", 0, b"kept", ""));
        }
        dispatched(store);
        store.flush_queues().unwrap();
    };
    let work = |store: &Store| store.delete_topic("t").map(drop);
    every_cut(prepare, work, |store, number, when| {
        let (mut first, second) = (bodies(store, "t", 0), bodies(store, "t", 1));
        // If it has an old queue offset, it was sent before the deletion took effect, so it may be deleted too.
        if !first.is_empty() || number == QueueOffset(1) {
            assert_eq!(first.pop().as_deref(), Some("second"), "{when:?}");
        } else {
            assert_eq!(number, QueueOffset(6), "{when:?}");
        }
        assert!(
            matches!((first.len(), second.len()), (0, 0) | (5, 5)),
            "{when:?}: {first:?} {second:?}"
        );
        assert_eq!(bodies(store, "kept", 0).len(), 11, "{when:?}");
    });
}

#[test]
fn a_power_cut_during_the_deletion_of_expired_queues_loses_no_new_message() {
    let prepare = |store: &Store| {
        for _ in 0..10 {
            append(store, message("t", 0, b"old", ""));
        }
        while store.log().file_list().len() < 3 {
            append(store, message("kept", 0, &[b'k'; 3_000], ""));
        }
        dispatched(store);
        store.log_store().flush().unwrap();
        store.flush_queues().unwrap();
        store.log().delete_oldest_file().unwrap().unwrap();
        store.cleaner().round();
    };
    let work = |store: &Store| {
        let deleted = store.clean_expired_queues()?;
        // The queue keeps its files if the dispatcher has put a new message into it by then.
        let has_new_message = store.log_store().next_queue_offset("t", 0) > QueueOffset(10);
        if !(has_new_message && deleted.is_empty()) {
            assert_eq!(deleted, [("t".into(), 0)]);
        }
        Ok(())
    };
    every_cut(prepare, work, |store, _, when| {
        assert_eq!(bodies(store, "t", 0), ["second"], "{when:?}");
    });
}

#[test]
fn after_a_power_cut_damaged_messages_of_a_deleted_topic_use_no_offset() {
    let config = quiet_config();
    // Some cut must leave the topic, and some must leave it deleted.
    let mut was_deleted = [false; 2];
    for changes in 0.. {
        let (simulated, disk) = simulated();
        let store = open(&config, &disk);
        let broken = append(&store, message("t", 0, &[7; 1_000], ""));
        append(&store, message("kept", 0, b"kept", ""));
        store.log_store().flush().unwrap();
        drop(store);
        let path = Path::new("/s/commitlog/00000000000000000000");
        let mut bytes = simulated.content(path).unwrap();
        bytes[broken.physical_offset.get() as usize + IN_BODY] = 0;
        simulated.put(path, bytes);
        let store = open(&config, &disk);
        assert_eq!(store.log_store().next_queue_offset("t", 0), QueueOffset(1));
        store.flush_queues().unwrap();
        simulated.fail_power_before(changes);
        let result = store.delete_topic("t");
        let failed = simulated.has_power_failed();
        drop(store);
        let left = simulated.cut(|| true);
        let disk: Arc<dyn Disk> = Arc::new(left.clone());
        let deleted = queue_list(&left).contains("t\tdelet");
        was_deleted[usize::from(deleted)] = true;
        let next = open(&config, &disk).log_store().next_queue_offset("t", 0);
        let expected = if deleted { 0 } else { 1 };
        assert_eq!(next, QueueOffset(expected), "before change {changes}");
        if !failed {
            result.unwrap();
            assert_eq!(was_deleted, [true, true]);
            return;
        }
    }
}

#[test]
fn a_topic_deleted_by_another_broker_that_stopped_cleanly_does_not_come_back() {
    let (simulated, disk) = simulated();
    let config = small_config("/s");
    let store = open(&config, &disk);
    for _ in 0..5 {
        append(&store, message("gone", 0, b"gone", ""));
    }
    append(&store, message("kept", 0, b"kept", ""));
    dispatched(&store);
    store.close().unwrap();
    drop(store);
    // 4.9.8 removes the folders of queues but not that of the topic.
    let topic = Path::new("/s/consumequeue/gone");
    for path in simulated.paths().iter().filter(|p| p.starts_with(topic)) {
        disk.remove_file(path).unwrap();
    }
    disk.remove_folder(&topic.join("0")).unwrap();
    let path = Path::new("/s/checkpoint");
    let mut checkpoint = simulated.content(path).unwrap();
    checkpoint[ROCKETMQ_TIMESTAMP_BYTE] ^= 1;
    simulated.put(path, checkpoint);
    for round in 0..2 {
        let store = open(&config, &disk);
        assert_eq!(store.reader().max_offset("gone", 0), QueueOffset(round));
        assert_eq!(bodies(&store, "kept", 0), ["kept"]);
        let new = append(&store, message("gone", 0, b"new", ""));
        assert_eq!(new.queue_offset, QueueOffset(round));
        store.close().unwrap();
    }
}
