//! A store that copies the log of a master has the same bytes, the same messages and the same queue offsets.

use std::path::Path;
use std::sync::Arc;
use std::task::{Wake, Waker};

use minimq_protocol::message::sys_flag::message::TRANSACTION_PREPARED;
use minimq_protocol::message::{BODY_CRC_AT, PHYSICAL_OFFSET_AT};
use minimq_store::io::{Disk, SimulatedDisk};
use minimq_store::{
    Appended, PhysicalOffset, ReplicaError, Store, StoreClock, StoreConfig, StoreError, StoreRole,
    whole_len,
};

use crate::support::store::{
    LONG, append, bodies, copy_log, dispatched, log_bytes, open, simulated,
};
use crate::support::{message, small_config};

const TOPICS: [&str; 2] = ["A", "B"];

/// A master whose messages have other store times than the clock of a copy.
fn master() -> Store {
    let (clock, _) = StoreClock::manual(1_234_567);
    let store = Store::open_on(&small_config("/m"), simulated().1, clock, |_| {}).unwrap();
    for n in 0..40_usize {
        let body = vec![b'a' + (n % 26) as u8; n * 37 % 3_000];
        let mut message = message(TOPICS[n % 2], n as i32 % 3, &body, "KEYS\u{1}k");
        // Some messages are prepared ones, which have no queue offset.
        message.sys_flag = if n % 7 == 0 { TRANSACTION_PREPARED } else { 0 };
        append(&store, message);
    }
    store
}

fn copy_config() -> StoreConfig {
    StoreConfig {
        role: StoreRole::Slave,
        ..small_config("/c")
    }
}

fn copy() -> (Arc<dyn Disk>, Store) {
    let (_, disk) = simulated();
    let store = open(&copy_config(), &disk);
    (disk, store)
}

fn assert_same(copy: &Store, master: &Store) {
    dispatched(copy);
    dispatched(master);
    let from = copy.log().min_offset().get();
    assert!(
        log_bytes(copy, from) == log_bytes(master, from),
        "the logs differ"
    );
    for topic in TOPICS {
        for queue_id in 0..4 {
            let next = |store: &Store| store.log_store().next_queue_offset(topic, queue_id).get();
            // A copy that starts in the middle does not know queues whose messages are all before its start.
            let unknown = from > 0 && next(copy) == 0;
            assert!(unknown || next(copy) == next(master), "{topic}/{queue_id}");
            if from == 0 {
                assert_eq!(
                    bodies(copy, topic, queue_id),
                    bodies(master, topic, queue_id)
                );
            }
        }
    }
}

#[test]
fn a_copy_has_its_masters_log_and_can_continue_its_queue_offsets() {
    let master = master();
    let second_file = master.log().file_list()[1].1.get();
    for (from, most) in [(0, usize::MAX), (0, 5_000), (second_file, 40_000)] {
        let (disk, copy) = copy();
        let bytes = log_bytes(&master, from);
        let mut done = 0;
        while done < bytes.len() {
            let rest = &bytes[done..];
            let len = whole_len(&rest[..most.min(rest.len())]);
            assert!(len > 0);
            copy_log(&copy, PhysicalOffset(from + done as i64), &rest[..len]);
            done += len;
        }
        assert_same(&copy, &master);
        assert_eq!(copy.log().last_store_timestamp(), 1_234_567);

        copy.close().unwrap();
        drop(copy);
        let copy = open(&copy_config(), &disk);
        assert_same(&copy, &master);
        // The copy becomes a master.
        copy.log_store().gate().set_slave(None);
        let next = master.log_store().next_queue_offset("B", 1);
        let added = append(&copy, message("B", 1, b"new", ""));
        assert_eq!(added.queue_offset, next);
        dispatched(&copy);
        assert_eq!(bodies(&copy, "B", 1).last().unwrap(), "new");
    }
}

#[test]
fn a_log_that_ends_with_a_whole_file_is_as_long_after_a_restart() {
    let master = master();
    let bytes = log_bytes(&master, 0);
    let second_file = master.log().file_list()[1].1;
    let (first, rest) = bytes.split_at(second_file.get() as usize);
    for clean in [true, false] {
        let (disk, copy) = copy();
        copy_log(&copy, PhysicalOffset(0), first);
        assert_eq!(copy.log().max_offset(), second_file);
        if clean {
            copy.close().unwrap();
        }
        drop(copy);
        let copy = open(&copy_config(), &disk);
        assert_eq!(copy.log().max_offset(), second_file, "clean: {clean}");
        copy_log(&copy, second_file, rest);
        assert_same(&copy, &master);
    }
}

#[test]
fn an_empty_copy_can_become_a_master() {
    let (_, copy) = copy();
    copy.log_store().gate().set_slave(None);
    let added = append(&copy, message("A", 0, b"first", ""));
    assert_eq!(added.physical_offset, PhysicalOffset(0));
}

#[test]
fn bytes_that_do_not_belong_at_the_end_of_the_log_are_refused_and_change_nothing() {
    let master = master();
    let (_, copy) = copy();
    let bytes = log_bytes(&master, 0);
    let first = whole_len(&bytes[..3_000]);
    let second = first + i32::from_be_bytes(*bytes[first..].first_chunk().unwrap()) as usize;
    let (at, next) = (PhysicalOffset(first as i64), PhysicalOffset(second as i64));
    copy_log(&copy, PhysicalOffset(0), &bytes[..first]);

    let refused = |at: PhysicalOffset, bytes: &[u8]| {
        let before = copy.log().max_offset();
        let error = copy.log_store().append_records(at, bytes).unwrap_err();
        assert_eq!(copy.log().max_offset(), before, "{error}");
        error
    };
    let changed = |place: usize| {
        let mut bytes = bytes[first..].to_vec();
        bytes[place] ^= 1;
        refused(at, &bytes)
    };
    assert_eq!(
        refused(next, &bytes[second..]),
        ReplicaError::WrongPlace { at: next, end: at }
    );
    let cut_short = ReplicaError::CutShort { at };
    for len in [1, 7, 8, 90, second - first - 1] {
        assert_eq!(refused(at, &bytes[first..first + len]), cut_short);
    }
    assert_eq!(
        refused(at, &bytes[first..second + 1]),
        ReplicaError::CutShort { at: next }
    );
    // If a later record is invalid, the earlier ones are refused too.
    let later = changed(second - first + BODY_CRC_AT);
    assert!(
        matches!(&later, ReplicaError::Damaged { at, .. } if *at == next),
        "{later}"
    );
    let misplaced = changed(PHYSICAL_OFFSET_AT + 7);
    assert!(
        matches!(&misplaced, ReplicaError::NoRecord { at: place, .. } if *place == at),
        "{misplaced}"
    );
    let foreign = refused(at, &[7; 400]);
    assert!(
        matches!(foreign, ReplicaError::NoRecord { .. }),
        "{foreign}"
    );

    copy_log(&copy, at, &bytes[first..]);
    assert_same(&copy, &master);
}

#[test]
fn a_master_with_files_of_another_length_is_told_apart_from_a_damaged_one() {
    let master = master();
    let bytes = log_bytes(&master, 0);
    for file_size in [8 * 1024, 32 * 1024] {
        let config = StoreConfig {
            mapped_file_size_commit_log: file_size,
            ..copy_config()
        };
        let copy = open(&config, &simulated().1);
        let error = copy.log_store().append_records(PhysicalOffset(0), &bytes);
        assert_eq!(error.unwrap_err(), ReplicaError::FileSize { file_size });
    }
}

#[test]
fn who_copies_the_log_is_woken_by_every_kind_of_append() {
    struct Woken(std::sync::mpsc::Sender<()>);
    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.send(()).unwrap();
        }
    }
    let store = open(&small_config("/m"), &simulated().1);
    let (sender, woken) = std::sync::mpsc::channel();
    let waker = Waker::from(Arc::new(Woken(sender)));
    let register_and_poll = || {
        let end = store.log().max_offset();
        let extended = || store.log().max_offset() > end;
        store.log().extended().poll(&waker, extended)
    };
    assert!(!register_and_poll());
    append(&store, message("A", 0, b"m", ""));
    woken.recv_timeout(LONG).unwrap();

    assert!(!register_and_poll());
    let mut outcomes = Vec::new();
    let appended = store
        .log_store()
        .append_untold(&[message("A", 0, b"m", "")], &mut outcomes);
    assert!(matches!(appended, Appended::All));
    assert!(woken.try_recv().is_err());
    store.dispatch_appended();
    woken.recv_timeout(LONG).unwrap();
}

/// Returns the disk of a closed copy, its master, and the offset from which their logs differ, because both have
/// appended messages of their own.
fn diverged_copy() -> (SimulatedDisk, Store, PhysicalOffset) {
    let master = master();
    let (disk, shared) = simulated();
    let copy = open(&copy_config(), &shared);
    let bytes = log_bytes(&master, 0);
    copy_log(&copy, PhysicalOffset(0), &bytes);
    let point = master.log().max_offset();
    copy.log_store().gate().set_slave(None);
    for (store, body, count) in [(&copy, b"lost", 12), (&master, b"kept", 30)] {
        for n in 0..count {
            let filled = [&body[..], &[b'.'; 900]].concat();
            append(
                store,
                message(TOPICS[n % 2], n as i32 % 4, &filled, "KEYS\u{1}k"),
            );
        }
    }
    dispatched(&copy);
    copy.close().unwrap();
    (disk, master, point)
}

/// Opens a store after a power cut that kept some of the unsynced data.
fn after_cut(disk: &SimulatedDisk, seed: u64) -> (SimulatedDisk, Store) {
    let mut random = seed;
    let disk = disk.cut(|| {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(99);
        random >> 62 != 0
    });
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let store = open(&copy_config(), &shared);
    (disk, store)
}

/// Cuts the power before each change to the disk during `note`, a stop and a start. Then lets `finish` complete the
/// work.
fn at_every_power_cut(
    disk: &SimulatedDisk,
    note: impl Fn(&Store) -> Result<(), StoreError>,
    finish: impl Fn(SimulatedDisk, Store),
) {
    for changes in 0.. {
        let (disk, copy) = after_cut(disk, changes);
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        disk.fail_power_before(changes);
        let noted = note(&copy).and_then(|()| copy.close());
        drop(copy);
        if noted.is_ok() {
            drop(Store::open_on(
                &copy_config(),
                shared,
                StoreClock::System,
                |_| {},
            ));
        }
        let failed = disk.has_power_failed();
        let (disk, copy) = after_cut(&disk, changes);
        finish(disk, copy);
        if !failed {
            assert!(changes > 20, "{changes}");
            return;
        }
    }
}

#[test]
fn a_log_that_differs_from_its_masters_is_cut_and_follows_it_after_any_power_cut() {
    let (disk, master, point) = diverged_copy();
    let lost = log_bytes(&after_cut(&disk, 0).1, point.get());
    let cut = |copy: &Store| copy.log_store().cut(point).map(drop);
    at_every_power_cut(&disk, cut, |disk, mut copy| {
        if copy.log().max_offset() > point {
            assert_eq!(log_bytes(&copy, point.get()), lost, "cut in part");
            cut(&copy).unwrap();
            copy.close().unwrap();
            drop(copy);
            let shared: Arc<dyn Disk> = Arc::new(disk.clone());
            copy = open(&copy_config(), &shared);
        }
        let end = copy.log().max_offset();
        assert_eq!(end, point);
        let path = format!("/c/cut/{point:020}");
        assert_eq!(disk.content(Path::new(&path)), Some(lost.clone()));
        let more = log_bytes(&master, end.get());
        copy_log(&copy, end, &more);
        assert_same(&copy, &master);
        copy.close().unwrap();
        drop(copy);
        let shared: Arc<dyn Disk> = Arc::new(disk);
        assert_same(&open(&copy_config(), &shared), &master);
    });
}

#[test]
fn a_copy_whose_messages_its_master_has_deleted_starts_empty_after_any_power_cut() {
    let (disk, master, _) = diverged_copy();
    let begin_anew = |copy: &Store| copy.log_store().begin_anew();
    let from = master.log().file_list()[3].1;
    let bytes = log_bytes(&master, from.get());
    at_every_power_cut(&disk, begin_anew, |disk, mut copy| {
        // A log without files has a negative start.
        if copy.log().min_offset().get() >= 0 {
            begin_anew(&copy).unwrap();
            copy.close().unwrap();
            drop(copy);
            let shared: Arc<dyn Disk> = Arc::new(disk);
            copy = open(&copy_config(), &shared);
        }
        assert_eq!(copy.queues().all().len(), 0);
        let epochs = copy.log_store().epochs().unwrap();
        assert!(!epochs.intact, "it lacks all that was acknowledged");
        copy_log(&copy, from, &bytes);
        assert_same(&copy, &master);
    });
}

#[test]
fn without_room_for_a_copy_the_log_is_not_cut() {
    let (disk, _, point) = diverged_copy();
    let (disk, copy) = after_cut(&disk, 0);
    let end = copy.log().max_offset();
    // The disk must be too small even if the store deletes files meanwhile.
    disk.set_capacity(Some(1_000));
    let error = copy.log_store().cut(point).unwrap_err().to_string();
    assert!(
        error.contains("/c/cut/") && error.contains("space"),
        "{error}"
    );
    copy.close().unwrap();
    drop(copy);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let copy = open(&copy_config(), &shared);
    assert_eq!(copy.log().max_offset(), end);
    assert_eq!(
        copy.log_store().cut(end).unwrap(),
        None,
        "nothing is behind"
    );
    disk.set_capacity(None);
    copy.log_store().cut(point).unwrap().unwrap();
}
