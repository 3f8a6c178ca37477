//! Stores have more files than their process may open.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use minimq_store::io::simulated::{disk_with_file_limit, disk_without_threads};
use minimq_store::io::{Disk, Operation, SimulatedDisk};
use minimq_store::repair::check::{find_damage, read_or_zeros};
use minimq_store::verify::{ReaderOptions, StoreReader};
use minimq_store::{Store, StoreConfig};
use minimq_testkit::alone;
use minimq_testkit::errno::EIO;
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::support::store::{append, bodies, dispatched, open};
use crate::support::{append_one, message, real, small_config};

fn limit_files(limit: u64) {
    let limit = Rlimit {
        current: Some(limit),
        maximum: Some(limit),
    };
    setrlimit(Resource::Nofile, limit).unwrap();
}

/// Takes all descriptors that are free.
fn take_descriptors() -> Vec<File> {
    std::iter::from_fn(|| File::open("/dev/null").ok()).collect()
}

/// The log is flushed only on request.
fn config(root: &Path) -> StoreConfig {
    let mut config = small_config(root);
    config.mapped_file_size_commit_log = 4096;
    config.flush_commit_log_timed = true;
    config.flush_interval_commit_log_ms = 3_600_000;
    config
}

/// Two such messages fill a log file.
fn body(queue_id: i32) -> String {
    format!("{queue_id:1500}")
}

/// Appends one message to each of so many queues.
fn fill(store: &Store, queues: i32) {
    for queue_id in 0..queues {
        append(store, message("T", queue_id, body(queue_id).as_bytes(), ""));
    }
}

fn assert_filled(store: &Store, queues: i32) {
    dispatched(store);
    for queue_id in 0..queues {
        assert_eq!(bodies(store, "T", queue_id), [body(queue_id)]);
    }
}

fn three_stores_serve_stop_and_start(limit: u64, queues: i32) {
    limit_files(limit);
    let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let free = take_descriptors().len();
    for is_new in [true, false] {
        let stores = folders
            .each_ref()
            .map(|folder| open(&config(folder.path()), &real()));
        for store in &stores {
            if is_new {
                fill(store, queues);
            }
            assert_filled(store, queues);
            store.flush_queues().unwrap();
            assert_eq!(store.log().file_list().len(), queues as usize / 2);
        }
        stores.iter().for_each(|store| store.close().unwrap());
    }
    assert_eq!(take_descriptors().len(), free);
    let reader = StoreReader::open(folders[0].path(), &ReaderOptions::default()).unwrap();
    assert_eq!(
        reader.verify(&mut |_| {}).unwrap().log.records,
        queues as u64
    );
}

#[test]
fn the_stores_of_a_process_share_its_limit() {
    if !alone::passed_in_child() {
        three_stores_serve_stop_and_start(80, 170);
    }
}

#[test]
fn mapped_copies_keep_no_full_file_open() {
    if !alone::passed_in_child_with(&[("PORTABLE_CALLS", "1")]) {
        three_stores_serve_stop_and_start(96, 80);
    }
}

mod soak {
    use super::*;

    #[test]
    #[ignore = "a soak; .ci/run runs it"]
    fn ten_thousand_queues_and_five_thousand_log_files_need_1024_descriptors() {
        if !alone::passed_in_child() {
            three_stores_serve_stop_and_start(1024, 10_000);
        }
    }
}

#[test]
fn a_file_that_cannot_be_opened_does_not_count_as_damaged() {
    if alone::passed_in_child() {
        return;
    }
    limit_files(32);
    let folder = tempfile::tempdir().unwrap();
    let store = open(&config(folder.path()), &real());
    fill(&store, 40);
    // No thread of a closed store frees a descriptor.
    store.close().unwrap();
    let log = 0..store.log().max_offset().get();
    let taken = take_descriptors();
    find_damage(&store, log.clone()).unwrap_err();
    assert!(
        log.clone()
            .step_by(4096)
            .any(|at| read_or_zeros(store.log(), at..at + 1).is_err())
    );
    drop(taken);
    find_damage(&store, log).unwrap();
    assert_eq!(store.log_store().damage().ranges(), []);
}

fn with_few_files() -> (SimulatedDisk, Store) {
    let disk = disk_with_file_limit(&disk_without_threads(), 8);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    (disk, open(&config(Path::new("/s")), &shared))
}

#[test]
fn a_failed_sync_before_a_log_file_is_closed_stops_the_store() {
    let (disk, store) = with_few_files();
    fill(&store, 1);
    disk.fail(Operation::Sync, "commitlog/00000000000000000000", EIO);
    let send = |n| append_one(store.log_store(), message("T", 0, body(n).as_bytes(), ""));
    assert!((0..20).any(|n| send(n).is_err()));
    disk.heal();
    let error = store.log_store().flush().unwrap_err().to_string();
    assert!(error.contains("sync failed"), "{error}");
    assert_eq!(store.log().flushed_offset().get(), 0);
}

#[test]
fn closed_files_survive_a_power_cut_after_a_flush() {
    let (disk, store) = with_few_files();
    fill(&store, 30);
    store.log_store().flush().unwrap();
    let left: Arc<dyn Disk> = Arc::new(disk_with_file_limit(&disk.cut(|| false), 8));
    assert_filled(&open(&config(Path::new("/s")), &left), 30);
}

#[test]
fn a_checkpoint_asks_the_file_system_for_errors_after_queue_files_were_closed() {
    let (disk, store) = with_few_files();
    // No queue has this file open, so only a sync of the whole folder meets its error.
    disk.put(Path::new("/s/consumequeue/forgotten"), Vec::new());
    disk.fail(Operation::Sync, "forgotten", EIO);
    fill(&store, 2);
    store.do_background_work(true).unwrap();
    fill(&store, 3);
    store.do_background_work(true).unwrap_err();
}
