//! Which files are deleted when, and when messages are refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use minimq_store::io::simulated::disk_without_threads;
use minimq_store::io::{Disk, Operation, RealDisk, SimulatedDisk};
use minimq_store::{
    Blocking, GetRequest, GetStatus, NoFilter, QueueOffset, Store, StoreClock, StoreConfig,
};
use minimq_testkit::errno::ENOSPC;

use crate::support::store::{LONG, append, wait_for_spare_after};
use crate::support::{message, small_config};

const HOUR: i64 = 3_600_000;
/// One more than the default of `fileReservedTime`.
const EXPIRED_AGE_HOURS: i64 = 73;
/// The default of `deleteWhen`.
const DELETE_HOUR: i8 = 4;

/// Creates a store with three full log files and a fourth one, and returns it with its clock.
fn store(config: &StoreConfig) -> (Store, Arc<AtomicI64>) {
    store_on(config, Arc::new(RealDisk))
}

fn store_on(config: &StoreConfig, disk: Arc<dyn Disk>) -> (Store, Arc<AtomicI64>) {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_millis() as i64;
    let (clock, time) = StoreClock::manual(now);
    let store = Store::open_on(config, disk, clock, |_| {}).unwrap();
    let mut outcomes = Vec::new();
    while store.log().file_list().len() < 4 {
        outcomes.clear();
        store.append_blocking(
            &[message("t", 0, &[b'x'; 1_000], "KEYS\u{1}k")],
            &mut outcomes,
        );
        outcomes[0].as_ref().unwrap();
    }
    let end = store.log().max_offset();
    assert!(store.dispatcher().wait_for(end, LONG) && store.indexer().unwrap().wait_for(end, LONG));
    (store, time)
}

fn config(root: &std::path::Path) -> StoreConfig {
    let mut config = small_config(root);
    config.delete_commit_log_files_interval_ms = 0;
    config.delete_consume_queue_files_interval_ms = 0;
    // The test must not depend on how full this machine's disk is.
    (
        config.disk_max_used_space_ratio,
        config.disk_space_clean_forcibly_ratio,
        config.disk_space_warning_level_ratio,
    ) = (95, 100, 100);
    config
}

/// Moves the clock to the given hour, at least `age_hours` from now, in the time zone of the machine.
fn move_to(time: &AtomicI64, age_hours: i64, hour: i8) {
    // One minute more, because files may have been written after the time was read.
    let mut now = time.load(Ordering::Acquire) + age_hours * HOUR + 60_000;
    let hour_of = |ms| {
        jiff::Timestamp::from_millisecond(ms)
            .unwrap()
            .to_zoned(jiff::tz::TimeZone::system())
            .hour()
    };
    while hour_of(now) != hour {
        now += HOUR;
    }
    time.store(now, Ordering::Release);
}

#[test]
fn expired_files_are_deleted_at_the_set_hour_with_their_queues_and_index() {
    // This machine's disk may be so full that files are deleted at any hour.
    let disk = Arc::new(SimulatedDisk::new());
    let config = config("/s".as_ref());
    let (store, time) = store_on(&config, Arc::clone(&disk) as Arc<dyn Disk>);
    let (max, files) = (store.reader().max_offset("t", 0), store.log().file_list());
    move_to(&time, 0, DELETE_HOUR);
    assert_eq!(
        store.cleaner().round().log_files,
        0,
        "the hour, but not old enough"
    );
    move_to(&time, EXPIRED_AGE_HOURS, DELETE_HOUR + 1);
    assert_eq!(
        store.cleaner().round().log_files,
        0,
        "old enough, but not the hour"
    );
    move_to(&time, EXPIRED_AGE_HOURS, DELETE_HOUR);
    let report = store.cleaner().round();
    assert_eq!(report.log_files, 3, "all but the last");
    assert!(
        report.queue_files > 0 && report.index_files > 0,
        "{report:?}"
    );
    assert_eq!(store.log().min_offset(), files[3].1);
    assert!(!disk.exists(&files[0].0) && disk.exists(&files[3].0));
    let min = store.reader().min_offset("t", 0);
    assert!(min.get() > 0 && store.reader().max_offset("t", 0) == max);
    let get = |offset| {
        let request = GetRequest {
            topic: "t",
            queue_id: 0,
            offset,
            max_count: 32,
            max_bytes: usize::MAX,
        };
        let mut records = Vec::new();
        store
            .reader()
            .get(&request, &mut NoFilter, Blocking::Allowed, &mut records)
            .unwrap()
    };
    assert_eq!(
        (
            get(QueueOffset(0)).status,
            get(QueueOffset(0)).next_begin_offset
        ),
        (GetStatus::OffsetTooSmall, min)
    );
    assert_eq!(get(min).status, GetStatus::Found);
    let found = store.query("t", "k", 64, 0, i64::MAX).unwrap();
    assert!(
        found
            .physical_offsets
            .iter()
            .all(|at| *at >= files[3].1.get())
            && !found.records.is_empty()
    );
    assert_eq!(store.cleaner().round(), Default::default());
    store.close().unwrap();
    let store = Store::open_on(&config, disk, StoreClock::System, |_| {}).unwrap();
    assert_eq!(
        (
            store.reader().min_offset("t", 0),
            store.reader().max_offset("t", 0)
        ),
        (min, max)
    );
}

#[test]
fn an_administrator_may_have_expired_files_deleted_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let (store, time) = store(&config(folder.path()));
    move_to(&time, EXPIRED_AGE_HOURS, 12);
    store.cleaner().clean_now();
    assert_eq!(store.cleaner().round().log_files, 3);
}

#[test]
fn an_expired_queue_keeps_its_offsets_until_an_administrator_deletes_it() {
    let folder = tempfile::tempdir().unwrap();
    let config = config(folder.path());
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_millis() as i64;
    let store1 = Store::open(&config, |_| {}).unwrap();
    let mut outcomes = Vec::new();
    store1.append_blocking(
        &[message("rare", 0, b"1", ""), message("rare", 0, b"2", "")],
        &mut outcomes,
    );
    store1.close().unwrap();
    let (store, time) = store(&config);
    time.store(now, Ordering::Release);
    move_to(&time, EXPIRED_AGE_HOURS, DELETE_HOUR);
    assert_eq!(store.cleaner().round().log_files, 3);
    let range = || {
        (
            store.reader().min_offset("rare", 0).get(),
            store.reader().max_offset("rare", 0).get(),
        )
    };
    assert_eq!(range(), (2, 2));
    let expired = store.clean_expired_queues().unwrap();
    assert_eq!(expired.len(), 1);
    assert_eq!(range(), (2, 2));
    outcomes.clear();
    store.append_blocking(&[message("rare", 0, b"3", "")], &mut outcomes);
    assert_eq!(outcomes[0].as_ref().unwrap().queue_offset, QueueOffset(2));
}

/// A store with this many expired log files. The first has both messages of the topic `quiet`, and only the queue entry
/// of the first message is on disk.
fn store_with_unflushed_entries(config: &StoreConfig, disk: &SimulatedDisk, files: usize) -> Store {
    let (clock, time) = StoreClock::manual(jiff::Timestamp::now().as_millisecond());
    let store = Store::open_on(config, Arc::new(disk.clone()), clock, |_| {}).unwrap();
    for writes_checkpoint in [true, false] {
        append(&store, message("quiet", 0, b"rare", ""));
        store.do_background_work(writes_checkpoint).unwrap();
    }
    while store.log().file_list().len() < files {
        append(&store, message("t", 0, &[b'x'; 1_000], ""));
    }
    let writes_checkpoint = false;
    store.do_background_work(writes_checkpoint).unwrap();
    store.log_store().flush().unwrap();
    move_to(&time, EXPIRED_AGE_HOURS, DELETE_HOUR);
    store
}

#[test]
fn a_power_cut_after_retention_does_not_make_a_queue_give_out_its_offsets_again() {
    let (disk, config) = (disk_without_threads(), config("/s".as_ref()));
    let store = store_with_unflushed_entries(&config, &disk, 2);
    assert_eq!(store.cleaner().round().log_files, 1);
    // Otherwise the power cut would bring the file back.
    disk.sync_folder("/s/commitlog".as_ref()).unwrap();

    let disk = Arc::new(disk.cut(|| false));
    let store = Store::open_on(&config, disk, StoreClock::System, |_| {}).unwrap();
    assert_eq!(store.reader().max_offset("quiet", 0), QueueOffset(2));
}

#[test]
fn retention_writes_no_checkpoint_for_the_only_log_file() {
    let (disk, config) = (disk_without_threads(), config("/s".as_ref()));
    let store = store_with_unflushed_entries(&config, &disk, 1);
    let checkpoint = || store.log_store().checkpoint().content();
    let before = checkpoint();
    assert_eq!(store.cleaner().round().log_files, 0);
    assert_eq!(checkpoint(), before);
}

#[test]
fn expired_files_are_deleted_although_the_queues_cannot_be_flushed() {
    let (disk, config) = (disk_without_threads(), config("/s".as_ref()));
    let store = store_with_unflushed_entries(&config, &disk, 2);
    disk.fail(Operation::Write, "consumequeue", ENOSPC);
    assert_eq!(store.cleaner().round().log_files, 1);
}

#[test]
fn a_queue_with_an_undispatched_message_is_not_expired() {
    let folder = tempfile::tempdir().unwrap();
    let config = config(folder.path());
    let (store, _) = store(&config);
    let mut outcomes = Vec::new();
    let files = store.log().file_list().len();
    while store.log().file_list().len() < files + 2 {
        store.append_blocking(&[message("u", 0, &[b'x'; 1_000], "")], &mut outcomes);
    }
    assert!(store.dispatcher().wait_for(store.log().max_offset(), LONG));
    while store.log().delete_oldest_file().unwrap().is_some() {}
    store.cleaner().round();
    outcomes.clear();
    let end = store.log().max_offset();
    let last = store.reader().max_offset("t", 0);
    // All messages with entries in the queue are deleted. One more message was acknowledged but is not dispatched yet.
    store.log().set_dispatch_cap(Some(end));
    store.append_blocking(
        &[message("rare", 0, b"r", ""), message("t", 0, b"t", "")],
        &mut outcomes,
    );
    let acknowledged = outcomes
        .iter()
        .map(|o| o.as_ref().unwrap().queue_offset)
        .collect::<Vec<_>>();
    assert_eq!(acknowledged, [QueueOffset(0), last]);
    assert_eq!(store.clean_expired_queues().unwrap(), []);
    store.log().set_dispatch_cap(None);
    assert!(store.dispatcher().wait_for(store.log().max_offset(), LONG));
    let mut records = Vec::new();
    for (topic, offset) in [("rare", QueueOffset(0)), ("t", last)] {
        let request = GetRequest {
            topic,
            queue_id: 0,
            offset,
            max_count: 1,
            max_bytes: usize::MAX,
        };
        let got = store
            .reader()
            .get(&request, &mut NoFilter, Blocking::Allowed, &mut records)
            .unwrap();
        assert_eq!(got.status, GetStatus::Found, "{topic}");
    }
}

#[test]
fn above_the_threshold_messages_are_refused_with_path_and_reason_until_there_is_room() {
    let disk = SimulatedDisk::new();
    let mut config = small_config("/s");
    config.clean_file_forcibly_enable = true;
    config.delete_commit_log_files_interval_ms = 0;
    // This simulated disk is only used by this test.
    config.disk_space_clean_forcibly_ratio = 85;
    config.disk_space_warning_level_ratio = 90;
    let store =
        Store::open_on(&config, Arc::new(disk.clone()), StoreClock::System, |_| {}).unwrap();
    let mut outcomes = Vec::new();
    while store.log().file_list().len() < 4 {
        outcomes.clear();
        store.append_blocking(&[message("t", 0, &[b'x'; 1_000], "")], &mut outcomes);
        outcomes[0].as_ref().unwrap();
    }
    // Otherwise the queue's files may find no room, and messages are refused for that reason.
    assert!(store.dispatcher().wait_for(store.log().max_offset(), LONG));
    // A spare file that came later would take the room that the cleaner makes.
    wait_for_spare_after(&store, 4);
    let used = used_bytes(&disk);
    // The disk is now 93 % full.
    disk.set_capacity(Some(used * 100 / 93));
    store.cleaner().check_disks();
    outcomes.clear();
    store.append_blocking(&[message("t", 0, b"refused", "")], &mut outcomes);
    let refusal = outcomes[0].as_ref().unwrap_err().to_string();
    assert!(
        refusal.contains("/s/commitlog") && refusal.contains("diskSpaceWarningLevelRatio"),
        "{refusal}"
    );
    // Above the threshold, files of any age are deleted.
    assert!(store.cleaner().round().log_files > 0);
    store.cleaner().check_disks();
    outcomes.clear();
    store.append_blocking(&[message("t", 0, b"taken", "")], &mut outcomes);
    outcomes[0].as_ref().unwrap();
}

#[test]
fn an_older_check_of_the_disks_does_not_undo_a_newer_one() {
    let disk = SimulatedDisk::new();
    let mut config = small_config("/s");
    config.disk_space_warning_level_ratio = 90;
    let store =
        Store::open_on(&config, Arc::new(disk.clone()), StoreClock::System, |_| {}).unwrap();
    let is_done = AtomicBool::new(false);
    let wrong_round = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                store.cleaner().check_disks();
            }
        });
        let wrong_round = (0..200_000).find(|round| {
            let is_full = round % 2 == 0;
            disk.set_reserved(if is_full { 1 << 40 } else { 0 });
            store.cleaner().check_disks();
            store.log_store().gate().is_disk_full() != is_full
        });
        is_done.store(true, Ordering::Relaxed);
        wrong_round
    });
    assert_eq!(wrong_round, None);
}

fn used_bytes(disk: &SimulatedDisk) -> u64 {
    disk.paths()
        .iter()
        .map(|path| disk.content(path).map_or(0, |c| c.len() as u64))
        .sum()
}

#[test]
fn queues_start_where_the_log_starts_even_if_a_power_cut_has_emptied_it() {
    let disk = SimulatedDisk::new();
    let config = config(std::path::Path::new("/s"));
    let (store, _) = store_on(&config, Arc::new(disk.clone()));
    store.flush_queues().unwrap();
    store.log().delete_oldest_file().unwrap().unwrap();
    drop(store);
    for path in disk.paths() {
        if path.starts_with("/s/commitlog") {
            disk.put(&path, vec![0; 16 * 1024]);
        }
    }
    let store = Store::open_on(&config, Arc::new(disk), StoreClock::System, |_| {}).unwrap();
    assert_eq!(store.log().max_offset().get(), 16 * 1024);
    let reader = store.reader();
    let (min, max) = (reader.min_offset("t", 0), reader.max_offset("t", 0));
    assert!(min == max && max > QueueOffset(0), "{min} {max}");
}

#[test]
fn a_filling_disk_warns_first_and_then_loses_only_the_files_above_the_limit() {
    let disk = SimulatedDisk::new();
    let mut config = config("/s".as_ref());
    config.clean_file_forcibly_enable = true;
    config.disk_max_used_space_ratio = 75;
    config.disk_space_clean_forcibly_ratio = 85;
    let (store, time) = store_on(&config, Arc::new(disk.clone()));
    // No file is old enough to expire.
    time.store(0, Ordering::Release);
    store.flush_queues().unwrap();
    wait_for_spare_after(&store, 4);
    let used = used_bytes(&disk);

    disk.set_capacity(Some(used * 100 / 80));
    assert_eq!(store.cleaner().round().log_files, 0);
    assert!(store.disk_warning().unwrap().contains("even unread ones"));
    disk.set_capacity(Some(used * 100 / 86));
    assert_eq!(store.cleaner().round().log_files, 1);
    assert_eq!(store.cleaner().round().log_files, 0);
}

#[test]
fn a_disk_that_is_smaller_than_a_log_file_names_the_key() {
    let disk = SimulatedDisk::new();
    disk.set_capacity(Some(1 << 20));
    let mut config = config("/s".as_ref());
    config.mapped_file_size_commit_log = 2 << 20;
    let store = Store::open_on(&config, Arc::new(disk), StoreClock::System, |_| {}).unwrap();
    let mut outcomes = Vec::new();
    store.append_blocking(&[message("t", 0, b"refused", "")], &mut outcomes);
    let refusal = outcomes[0].as_ref().unwrap_err().to_string();
    assert!(refusal.contains("mappedFileSizeCommitLog"), "{refusal}");
}
