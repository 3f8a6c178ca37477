//! Flushes of the log: when senders are answered, and what is reported when a sync fails or hangs.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_store::io::{Disk, Operation};
use minimq_store::{
    AppendError, Appended, Author, FlushDiskType, FlushOutcome, LogStore, PhysicalOffset,
    StoreConfig,
};
use minimq_testkit::errno::EIO;

use crate::support::store::{WAIT, simulated};
use crate::support::{append_one, message, open, real, small_config, wait_flushed};

fn sync_config() -> StoreConfig {
    StoreConfig {
        flush_disk_type: FlushDiskType::SyncFlush,
        ..small_config("/s")
    }
}

/// Returns the end of the new message. The first call makes the first file and its pages ready, so that later appends
/// do not need the disk.
fn append_and_wait_flushed(log: &LogStore) -> PhysicalOffset {
    let end = append_one(log, message("W", 0, b"", "")).unwrap().end();
    assert_eq!(wait_flushed(log, end), FlushOutcome::Flushed);
    end
}

#[test]
fn one_sync_answers_many_senders_whose_messages_are_durable() {
    let (raw, disk) = simulated();
    let (log, _) = open(&sync_config(), &disk);
    let begin = append_and_wait_flushed(&log);
    raw.hold_syncs(true);
    let (sender, answers) = std::sync::mpsc::channel();
    let wait = |end| {
        let sender = sender.clone();
        log.wait_flushed(
            end,
            Box::new(move |outcome| sender.send((end, outcome)).unwrap()),
        );
    };
    let ends: Vec<_> = (0..20)
        .map(|_| {
            let mut outcomes = Vec::new();
            assert!(matches!(
                log.append_as(
                    Author::Producer,
                    &[message("T", 0, b"m", "")],
                    &mut outcomes
                ),
                Appended::All
            ));
            let end = outcomes.remove(0).unwrap().end();
            wait(end);
            end
        })
        .collect();
    assert!(ends[0] > begin);
    WAIT.until("a sync is running", || raw.held_syncs() > 0);
    assert!(answers.try_recv().is_err());
    let before = log.counters().flushes.load(Ordering::Relaxed);
    raw.hold_syncs(false);
    let mut answered: Vec<_> = (0..20).map(|_| answers.recv().unwrap()).collect();
    answered.sort_by_key(|(end, _)| *end);
    assert_eq!(
        answered,
        ends.iter()
            .map(|end| (*end, FlushOutcome::Flushed))
            .collect::<Vec<_>>()
    );
    assert!(log.counters().flushes.load(Ordering::Relaxed) - before <= 2);
    assert!(log.log().flushed_offset() >= *ends.last().unwrap());
    // If the message is already on disk, the answer comes at once.
    assert_eq!(wait_flushed(&log, ends[3]), FlushOutcome::Flushed);
}

#[test]
fn after_a_failed_sync_all_senders_get_the_error_and_messages_are_refused() {
    let (raw, disk) = simulated();
    let (log, _) = open(&sync_config(), &disk);
    let kept = append_one(&log, message("T", 0, b"kept", "")).unwrap();
    assert_eq!(wait_flushed(&log, kept.end()), FlushOutcome::Flushed);
    // The next file is created at the same time and could be synced first.
    raw.fail(Operation::Sync, "commitlog/00000000000000000000", EIO);
    let lost = append_one(&log, message("T", 0, b"lost", "")).unwrap();
    let FlushOutcome::Failed(refusal) = wait_flushed(&log, lost.end()) else {
        panic!("acknowledged")
    };
    assert!(
        refusal
            .to_string()
            .contains("commitlog/00000000000000000000: sync failed"),
        "{refusal}"
    );
    assert!(refusal.until_restart);

    // Messages are still refused when the disk works again, because it is unknown what was lost.
    raw.heal();
    assert_eq!(
        append_one(&log, message("T", 0, b"more", "")),
        Err(AppendError::Refused(Arc::clone(&refusal)))
    );
    assert_eq!(
        wait_flushed(&log, lost.end()),
        FlushOutcome::Failed(refusal)
    );
    assert!(log.close().is_err());
    assert!(
        raw.exists(Path::new("/s/abort")),
        "the next start has to look closer"
    );
    drop(log);
    let (log, queues) = open(&sync_config(), &disk);
    assert!(!queues.records.is_empty());
    append_one(&log, message("T", 0, b"again", "")).unwrap();
}

#[test]
fn a_failed_sync_of_the_next_file_also_shuts_the_store() {
    let (raw, disk) = simulated();
    let config = StoreConfig {
        mapped_file_size_commit_log: 5 << 20,
        max_message_size: 1 << 20,
        populate_idle_bytes: 4096,
        populate_load_bytes: 4096,
        ..sync_config()
    };
    let (log, _) = open(&config, &disk);
    append_and_wait_flushed(&log);
    WAIT.until("the next file is made", || {
        log.counters().files_made.load(Ordering::Relaxed) == 2
    });
    // The system reports a failed write only once, to the first sync. Here this is the sync of the thread that prepares
    // files.
    raw.fail(Operation::Sync, "00000000000005242880", EIO);
    // That thread syncs only while flushes are small.
    let body = vec![7; 16 << 10];
    // 280 such messages nearly fill the first file.
    for _ in 0..280 {
        if let Ok(stored) = append_one(&log, message("T", 0, &body, "")) {
            wait_flushed(&log, stored.end());
        }
    }
    WAIT.until("the store is shut", || log.gate().failure().is_some());
    let Err(AppendError::Refused(refusal)) = append_one(&log, message("T", 0, b"more", "")) else {
        panic!("taken after a failed sync")
    };
    assert!(refusal.until_restart, "{refusal}");
    assert!(
        refusal.to_string().contains("00000000000005242880"),
        "{refusal}"
    );
    assert!(log.close().is_err());
}

#[test]
fn pages_are_prepared_while_the_creation_of_the_next_file_hangs() {
    let (raw, disk) = simulated();
    let config = StoreConfig {
        mapped_file_size_commit_log: 4 << 20,
        max_message_size: 1 << 20,
        populate_idle_bytes: 64 << 10,
        populate_load_bytes: 64 << 10,
        ..small_config("/s")
    };
    let (log, _) = open(&config, &disk);
    append_one(&log, message("T", 0, b"", "")).unwrap();
    WAIT.until("the second file is made", || {
        log.counters().files_made.load(Ordering::Relaxed) == 2
    });
    raw.hold_syncs(true);
    let body = vec![7; 200 << 10];
    // Fills the first file and most of the second one while the third one is being created.
    let mut end = 0;
    while end < 7 << 20 {
        end = append_one(&log, message("T", 0, &body, ""))
            .unwrap()
            .end()
            .get();
    }
    assert_eq!(log.counters().files_made.load(Ordering::Relaxed), 2);
    raw.hold_syncs(false);
    WAIT.until("the third file is made", || {
        log.counters().files_made.load(Ordering::Relaxed) == 3
    });
}

#[test]
fn a_sender_is_told_at_its_time_limit_that_the_sync_is_still_running() {
    let (raw, disk) = simulated();
    let config = StoreConfig {
        sync_flush_timeout_ms: 20,
        ..sync_config()
    };
    let (log, _) = open(&config, &disk);
    // Not `append_and_wait_flushed`, whose flush would have to end within the short time limit.
    append_one(&log, message("W", 0, b"", "")).unwrap();
    log.flush().unwrap();
    raw.hold_syncs(true);
    let result = append_one(&log, message("T", 0, b"m", "")).unwrap();
    assert_eq!(wait_flushed(&log, result.end()), FlushOutcome::TimedOut);
    raw.hold_syncs(false);
    WAIT.until("the sync ends", || {
        log.log().flushed_offset() >= result.end()
    });
}

#[test]
fn with_sync_flush_dispatch_stops_at_the_flushed_offset() {
    let (raw, disk) = simulated();
    let (log, _) = open(&sync_config(), &disk);
    let begin = append_and_wait_flushed(&log);
    raw.hold_syncs(true);
    let mut outcomes = Vec::new();
    assert!(matches!(
        log.append_as(
            Author::Producer,
            &[message("T", 0, b"m", "")],
            &mut outcomes
        ),
        Appended::All
    ));
    assert_eq!(log.log().dispatch_limit(), begin);
    raw.hold_syncs(false);
    let end = outcomes.remove(0).unwrap().end();
    WAIT.until("it is flushed though nobody waits", || {
        log.log().dispatch_limit() == end
    });

    log.log().set_dispatch_cap(Some(PhysicalOffset(10)));
    assert_eq!(log.log().dispatch_limit(), PhysicalOffset(10));
    log.log().set_dispatch_cap(None);
    assert_eq!(log.log().dispatch_limit(), end);
}

#[test]
fn the_dispatcher_is_woken_only_when_its_limit_rises() {
    #[derive(Default)]
    struct Woken(std::sync::atomic::AtomicBool);
    impl std::task::Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (log, _) = open(&sync_config(), &simulated().1);
    let begin = append_and_wait_flushed(&log);
    // Waits until the flush thread has also sent its notification.
    log.flush().unwrap();
    let wakes = |act: &dyn Fn()| {
        let woken = Arc::new(Woken::default());
        log.log().grown().poll(&woken.clone().into(), || false);
        act();
        log.flush().unwrap();
        woken.0.load(Ordering::Relaxed)
    };
    let append = || _ = append_one(&log, message("T", 0, b"m", "")).unwrap();
    assert!(!wakes(&|| log.log().set_dispatch_cap(Some(begin))));
    assert!(!wakes(&append), "the cap holds the message back");
    assert!(wakes(&|| log.log().set_dispatch_cap(None)));
    assert!(wakes(&append));
}

#[test]
fn the_checkpoint_and_the_log_do_not_wait_for_each_others_syncs() {
    let (raw, disk) = simulated();
    let config = sync_config();
    let (log, _) = open(&config, &disk);
    append_and_wait_flushed(&log);
    log.checkpoint().set_index_timestamp(77);
    raw.hold_syncs(true);
    append_one(&log, message("T", 0, b"m", "")).unwrap();
    let path = config.store_path_root_dir.join("checkpoint");
    let is_written = WAIT.attempt(|| raw.content(&path).unwrap()[16..24] == 77_i64.to_be_bytes());
    raw.hold_syncs(false);
    assert!(is_written.is_some());
}

/// Linux charges a page to the thread that makes it dirty.
#[test]
fn the_flush_of_a_small_message_writes_few_pages() {
    const MESSAGES: u64 = 50;
    let written_bytes = || -> Option<u64> {
        let counts = std::fs::read_to_string("/proc/thread-self/io").ok()?;
        let mut lines = counts.lines();
        lines.find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok())
    };
    let folder = tempfile::tempdir().unwrap();
    let mut config = small_config(folder.path());
    config.flush_disk_type = FlushDiskType::SyncFlush;
    config.mapped_file_size_commit_log = 1 << 20;
    let (log, _) = open(&config, &real());
    append_and_wait_flushed(&log);
    let Some(before) = written_bytes() else {
        return minimq_testkit::skip("this system does not count a thread's writes");
    };
    for _ in 0..MESSAGES {
        append_and_wait_flushed(&log);
    }
    let per_message = (written_bytes().unwrap() - before) / MESSAGES;
    assert!(
        per_message <= 4 * rustix::param::page_size() as u64,
        "{per_message}"
    );
}

#[test]
fn background_flush_and_checkpoint_advance_by_themselves() {
    let (raw, disk) = simulated();
    let config = StoreConfig {
        flush_interval_commit_log_ms: 1,
        flush_commit_log_thorough_interval_ms: 1,
        ..small_config("/s")
    };
    let (log, _) = open(&config, &disk);
    let result = append_one(&log, message("T", 0, b"m", "")).unwrap();
    WAIT.until("flushed", || log.log().flushed_offset() == result.end());
    WAIT.until("checkpoint", || {
        raw.content(Path::new("/s/checkpoint"))
            .is_some_and(|bytes| bytes[..8] == result.store_timestamp.to_be_bytes())
    });
}
