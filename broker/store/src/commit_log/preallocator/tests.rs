//! Runs the steps of the threads one by one, without threads.

use super::*;
use crate::config::FlushDiskType;
use crate::io::{Disk, SimulatedDisk};

#[test]
fn steps_end_at_whole_pieces() {
    assert_eq!(
        [
            0,
            1,
            STEP_ALIGNMENT - 1,
            STEP_ALIGNMENT,
            STEP_ALIGNMENT + 1,
            i64::MAX
        ]
        .map(align_up),
        [
            0,
            STEP_ALIGNMENT,
            STEP_ALIGNMENT,
            STEP_ALIGNMENT,
            2 * STEP_ALIGNMENT,
            i64::MAX / STEP_ALIGNMENT * STEP_ALIGNMENT
        ]
    );
}

pub(crate) fn log_of(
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

/// A preallocator for `SYNC_FLUSH`, and its only file.
fn with_sync_flush() -> (Preallocator, Arc<LogFile>) {
    let mut config = StoreConfig::new("/s");
    config.flush_disk_type = FlushDiskType::SyncFlush;
    config.mapped_file_size_commit_log = 8 << 20;
    config.populate_idle_bytes = 4096;
    let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
    disk.create_folder(Path::new("/s/commitlog")).unwrap();
    let log = Arc::new(log_of(&config, disk, Vec::new(), 0));
    let preallocator = Preallocator::new(log, Arc::default(), &config, Some(0));
    preallocator.make_spare(0).unwrap();
    let (file, _) = preallocator.file_for(0).unwrap();
    (preallocator, file)
}

fn flush_often(log: &CommitLog, bytes: i64) {
    for _ in 0..50 {
        let end = log.max_offset().get() + bytes;
        log.publish(end, 0);
        log.set_flushed(end);
    }
}

#[test]
fn zeros_are_synced_ahead_only_while_flushes_are_small() {
    let (preallocator, file) = with_sync_flush();
    let log = &preallocator.log;
    for (bytes, zeroed_to) in [(2 * LARGE_FLUSH, 0), (1024, file.end())] {
        flush_often(log, bytes);
        while preallocator.prepare_step(STEP_ALIGNMENT).unwrap() {}
        let ready = preallocator.check_ready(log.max_offset().get() + STEP_ALIGNMENT);
        assert!(ready.is_ok());
        assert_eq!(file.zeroed_to(), zeroed_to);
    }
}

#[test]
fn the_end_of_a_burst_takes_back_only_the_pages_that_no_append_may_use() {
    let (preallocator, file) = with_sync_flush();
    let log = &preallocator.log;
    let ahead = 2 * STEP;
    flush_often(log, 3 * LARGE_FLUSH);
    while preallocator.prepare_step(ahead).unwrap() {}
    flush_often(log, 1024);

    // An append has got its pages, and has not published its record yet.
    let append_end = log.max_offset().get() + 3 * STEP_ALIGNMENT;
    assert!(preallocator.check_ready(append_end).is_ok());
    let disk_file = file.open().unwrap();
    disk_file.write_all_at(b"x", append_end as u64 - 1).unwrap();

    assert!(preallocator.prepare_step(ahead).unwrap());
    assert!(preallocator.check_ready(append_end).is_ok());
    assert!(preallocator.check_ready(append_end + STEP).is_err());
    while preallocator.prepare_step(ahead).unwrap() {}
    assert!(preallocator.check_ready(append_end + STEP).is_ok());
    let mut last_byte = [0];
    file.read(append_end - 1, &mut last_byte).unwrap();
    assert_eq!(&last_byte, b"x");
}
