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
        while preallocator.prepare_step(STEP_ALIGNMENT).unwrap() {}
        assert!(
            preallocator
                .check_ready(log.max_offset().get() + STEP_ALIGNMENT)
                .is_ok()
        );
    };
    flush_often(2 * LARGE_FLUSH);
    assert_eq!(file.zeroed_to(), 0);
    flush_often(1024);
    assert_eq!(file.zeroed_to(), file.end());
}
