//! Runs the steps of the threads one by one, without threads.

use super::*;
use crate::append::message::AppendMessage;
use crate::append::queue_offsets::QueueOffsets;
use crate::append::{Appended, Appender, Notify};
use crate::clock::StoreClock;
use crate::config::FlushDiskType;
use crate::io::{Disk, SimulatedDisk};

const FILE: i64 = 16 * 1024;

#[test]
fn steps_end_at_whole_pieces() {
    assert_eq!(
        [0, 1, PIECE - 1, PIECE, PIECE + 1, i64::MAX].map(whole_pieces),
        [0, PIECE, PIECE, PIECE, 2 * PIECE, i64::MAX / PIECE * PIECE]
    );
}

fn log_of(
    config: &StoreConfig,
    disk: Arc<dyn Disk>,
    files: Vec<Arc<LogFile>>,
    end: i64,
) -> CommitLog {
    let root = &config.store_path_root_dir;
    let checkpoint =
        crate::checkpoint::Checkpoint::open(&*disk, root, Default::default(), Arc::default());
    CommitLog::new(
        config,
        disk,
        files,
        end,
        0,
        Arc::default(),
        Arc::new(checkpoint.unwrap()),
    )
}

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

#[test]
fn the_end_mark_is_kept_if_a_file_is_full_right_after_a_start() {
    let end = FILE - 1000;
    let (log, preallocator, appender) = started_at(end);
    let message = AppendMessage {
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
    };
    preallocator.make_spare(FILE).unwrap();
    let mut outcomes = Vec::new();
    // As the threads do: prepares pages until the message is stored.
    while let Appended::Waiting(_) = appender.append(
        crate::Author::Producer,
        &[message],
        &mut outcomes,
        Notify::Now,
    ) {
        assert!(
            preallocator.work_once(FILE).unwrap(),
            "nothing is left to be done"
        );
    }
    while preallocator.work_once(FILE).unwrap() {}
    assert_eq!(outcomes[0].as_ref().unwrap().physical_offset.get(), FILE);
    let mut mark = [0; 8];
    log.read_cold(crate::PhysicalOffset(end), &mut mark, true)
        .unwrap();
    assert_eq!(mark, [0, 0, 3, 0xE8, 0xCB, 0xD4, 0x31, 0x94]);
}

#[test]
fn zeros_are_synced_ahead_only_while_flushes_are_small() {
    let mut config = StoreConfig::new("/s");
    config.flush_disk_type = FlushDiskType::SyncFlush;
    config.mapped_file_size_commit_log = 4 << 20;
    config.populate_idle_bytes = 4096;
    let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
    disk.create_folder(Path::new("/s/commitlog")).unwrap();
    let log = Arc::new(log_of(&config, disk, Vec::new(), 0));
    let preallocator = Preallocator::new(Arc::clone(&log), Arc::default(), &config, Some(0));
    preallocator.make_spare(0).unwrap();
    let (file, _) = preallocator.file_for(0).unwrap();
    let flush_often = |bytes: i64| {
        for _ in 0..50 {
            let end = log.max_offset().get() + bytes;
            log.publish(end, 0);
            log.set_flushed(end);
        }
        while preallocator.work_once(PIECE).unwrap() {}
        assert!(preallocator.ready(log.max_offset().get() + PIECE).is_ok());
    };
    flush_often(2 * LARGE_FLUSH);
    assert_eq!(file.zeroed_to(), 0);
    flush_often(1024);
    assert_eq!(file.zeroed_to(), file.end());
}
