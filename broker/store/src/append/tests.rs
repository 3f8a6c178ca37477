//! Tests the appender together with the preallocator, whose steps run on the test's thread.

use std::path::Path;

use super::*;
use crate::commit_log::folders;
use crate::commit_log::preallocator::tests::log_of;
use crate::config::StoreConfig;
use crate::io::{Disk, SimulatedDisk};

const FILE: i64 = 16 * 1024;

/// A log that ends at `end` in its only file after a start. No pages are ready.
fn started_at(end: i64) -> (Arc<CommitLog>, Arc<Preallocator>, Appender) {
    let mut config = StoreConfig::new("/s");
    config.mapped_file_size_commit_log = FILE as u64;
    let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
    let folder = Path::new("/s/commitlog");
    disk.create_folder(folder).unwrap();
    let path = folder.join(folders::file_name(0));
    let file = Arc::new(folders::create(&disk, &path, 0, FILE).unwrap());
    let writer = file.map(end as usize).unwrap().writer().unwrap();
    let files = vec![Arc::clone(&file)];
    let log = log_of(&config, disk, files, end);
    let (log, gate) = (Arc::new(log), Arc::<Gate>::default());
    let preallocator = Preallocator::new(Arc::clone(&log), Arc::clone(&gate), &config, Some(FILE));
    let preallocator = Arc::new(preallocator);
    let appender = Appender::new(
        Arc::clone(&log),
        Arc::clone(&preallocator),
        gate,
        StoreClock::System,
        FILE as usize,
        Some((file, writer)),
        QueueOffsets::default(),
    );
    (log, preallocator, appender)
}

fn message() -> AppendMessage<'static> {
    AppendMessage {
        topic: "T",
        queue_id: 0,
        flag: 0,
        sys_flag: 0,
        born_timestamp: 0,
        born_host: "127.0.0.1:1".parse().unwrap(),
        store_host: "127.0.0.1:2".parse().unwrap(),
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body: &[7; 2000],
        properties: b"",
        appended_properties: b"",
        joins_previous: false,
    }
}

#[test]
fn a_fence_admits_only_the_journal() {
    let (_log, preallocator, appender) = started_at(0);
    while preallocator.prepare_step(0).unwrap() {}
    let is_up = Arc::new(AtomicBool::new(true));
    let refusal = crate::error::Refusal {
        path: "/s".into(),
        reason: "fenced".into(),
        until_restart: false,
    };
    appender.gate.install_fence(is_up.clone(), refusal);
    let is_refused = |author| {
        let mut outcomes = Vec::new();
        let _ = appender.append(author, &[message()], &mut outcomes, Notify::Now);
        matches!(outcomes[..], [Err(AppendError::Refused(_))])
    };
    assert!(is_refused(Author::Producer) && is_refused(Author::Timer));
    assert!(!is_refused(Author::Journal { deletes: None }));
    is_up.store(false, Ordering::Release);
    assert!(!is_refused(Author::Producer));
}

#[test]
fn the_end_mark_is_kept_if_a_file_is_full_right_after_a_start() {
    let end = FILE - 1000;
    let (log, preallocator, appender) = started_at(end);
    let message = message();
    preallocator.make_spare(FILE).unwrap();
    let mut outcomes = Vec::new();
    // As the threads do: prepares pages until the message is stored.
    while let Appended::Waiting(_) =
        appender.append(Author::Producer, &[message], &mut outcomes, Notify::Now)
    {
        assert!(
            preallocator.prepare_step(FILE).unwrap(),
            "nothing is left to be done"
        );
    }
    while preallocator.prepare_step(FILE).unwrap() {}
    assert_eq!(outcomes[0].as_ref().unwrap().physical_offset.get(), FILE);
    let mut mark = [0; 8];
    log.read_cold(PhysicalOffset(end), &mut mark, true).unwrap();
    // The 1000 bytes that are left, and the end mark's magic number.
    assert_eq!(mark, [0, 0, 3, 0xE8, 0xCB, 0xD4, 0x31, 0x94]);
}
