//! Where a start ends the log, and where it goes on behind damage.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use minimq_protocol::message::{MessageView, RecordFields, body_at};
use minimq_store::io::simulated::{disk_after_kill, disk_without_threads};
use minimq_store::io::{Disk, Operation, SimulatedDisk};
use minimq_store::patch::log_losses;
use minimq_store::{AppendResult, FlushDiskType, Store, StoreClock, StoreConfig, StoreError};
use minimq_testkit::errno::{EIO, ENOSPC};

use crate::support::store::{append, bodies, log_bytes};
use crate::support::{message, small_config};

const LOG: &str = "/s/commitlog/00000000000000000000";
const BODY_AT: usize = body_at(0);
/// Values of `is_member`, which says whether a store is replicated.
const MEMBER: bool = true;
const STANDALONE: bool = false;

fn try_open(config: &StoreConfig, disk: &SimulatedDisk) -> Result<Store, StoreError> {
    Store::open_on(config, Arc::new(disk.clone()), StoreClock::System, |_| {})
}

fn open(disk: &SimulatedDisk) -> Store {
    try_open(&small_config("/s"), disk).unwrap()
}

fn change(disk: &SimulatedDisk, path: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = disk.content(Path::new(path)).unwrap();
    change(&mut bytes);
    disk.put(Path::new(path), bytes);
}

fn place(record: &AppendResult) -> std::ops::Range<usize> {
    record.physical_offset.get() as usize..record.end().get() as usize
}

fn send(store: &Store, body: &str) -> AppendResult {
    append(store, message("T", 0, body.as_bytes(), "TAGS\u{1}a"))
}

fn flush(store: &Store) {
    store.log_store().flush().unwrap();
    store.log_store().checkpoint().write().unwrap();
}

/// A running store with the flushed messages a and b, and then c and d. Its queues are not on disk.
fn written(is_member: bool) -> (SimulatedDisk, Store, [AppendResult; 4]) {
    let disk = disk_without_threads();
    let store = open(&disk);
    if is_member {
        store
            .log_store()
            .take_part(minimq_store::StoreRole::Master)
            .unwrap();
    }
    let [a, b] = ["a", "b"].map(|body| send(&store, body));
    flush(&store);
    let [c, d] = ["c", "d"].map(|body| send(&store, body));
    (disk, store, [a, b, c, d])
}

#[test]
fn after_a_power_cut_the_log_ends_at_the_first_unflushed_damage_in_every_role() {
    // The flush mode of the last run counts, not that of this start.
    for flush_disk_type in [FlushDiskType::AsyncFlush, FlushDiskType::SyncFlush] {
        for is_member in [false, true] {
            let (disk, _store, [_, _, c, d]) = written(is_member);
            let disk = disk.cut(|| true);
            change(&disk, LOG, |log| log[place(&c)][BODY_AT] = 0);
            let tail =
                disk.content(Path::new(LOG)).unwrap()[place(&c).start..place(&d).end].to_vec();
            let store = try_open(
                &StoreConfig {
                    flush_disk_type,
                    ..small_config("/s")
                },
                &disk,
            )
            .unwrap();

            assert_eq!(bodies(&store, "T", 0), ["a", "b"]);
            let damage = store.log_store().damage();
            assert_eq!((damage.ranges(), damage.undecided()), (vec![], vec![]));
            assert_eq!(log_losses(&store).end, None);
            let copy = format!("/s/cut/{:020}", place(&c).start);
            assert_eq!(disk.content(Path::new(&copy)), Some(tail));
            assert!(store.log_store().epochs().is_none_or(|own| !own.intact));
        }
    }
}

#[test]
fn a_start_after_a_power_cut_needs_no_room_for_a_copy() {
    let (disk, _store, [_, _, c, _]) = written(STANDALONE);
    let disk = disk.cut(|| true);
    change(&disk, LOG, |log| log[place(&c)][BODY_AT] = 0);
    for path in ["cut", "abort"] {
        disk.fail(Operation::Write, path, ENOSPC);
    }
    assert_eq!(bodies(&open(&disk), "T", 0), ["a", "b"]);
}

#[test]
fn a_write_that_a_kill_has_torn_raises_no_alarm_and_does_not_bar_an_election() {
    for is_member in [false, true] {
        let (disk, _store, [.., d]) = written(is_member);
        for written_len in 0..place(&d).len() {
            let disk = disk_after_kill(&disk);
            change(&disk, LOG, |log| log[place(&d)][written_len..].fill(0));
            let store = open(&disk);
            assert_eq!(bodies(&store, "T", 0), ["a", "b", "c"], "{written_len}");
            assert_eq!(log_losses(&store).end, None, "{written_len}");
            assert_eq!(store.log_store().damage().undecided(), []);
            assert!(store.log_store().epochs().is_none_or(|own| own.intact));
        }
    }
}

#[test]
fn a_flipped_bit_in_any_byte_costs_one_record_and_raises_an_alarm() {
    let (disk, _store, records) = written(STANDALONE);
    for (number, record) in records.iter().enumerate() {
        let mut others = vec!["a", "b", "c", "d"];
        others.remove(number);
        for at in place(record) {
            let disk = disk_after_kill(&disk);
            change(&disk, LOG, |log| log[at] ^= 4);
            let store = open(&disk);
            let case = format!("byte {} of record {number}", at - place(record).start);
            assert_eq!(bodies(&store, "T", 0), others, "{case}");
            let has_hole = !store.log_store().damage().ranges().is_empty();
            assert!(has_hole || log_losses(&store).end.is_some(), "{case}");
        }
    }
}

#[test]
fn without_a_checkpoint_damage_before_a_sound_record_is_a_hole() {
    let (disk, _store, [_, _, c, _]) = written(STANDALONE);
    let disk = disk.cut(|| true);
    change(&disk, LOG, |log| log[place(&c)][BODY_AT] = 0);
    change(&disk, "/s/checkpoint", |bytes| bytes.fill(0));
    let store = open(&disk);
    assert_eq!(bodies(&store, "T", 0), ["a", "b", "d"]);
    assert_eq!(store.log_store().damage().ranges().len(), 1);
}

#[test]
fn a_log_that_is_shorter_than_it_was_raises_an_alarm_until_the_operator_ends_it() {
    let (disk, store, [_, b, ..]) = written(STANDALONE);
    store.close().unwrap();
    change(&disk, LOG, |log| log[place(&b).start..].fill(0));
    open(&disk).close().unwrap();
    let store = open(&disk);
    let note = format!("/s/cut/{:020}.stranded", place(&b).start);
    assert!(log_losses(&store).end.unwrap().contains(&note));
    disk.remove_file(Path::new(&note)).unwrap();
    assert_eq!(log_losses(&store).end, None);
}

/// A running store whose log has three files.
fn with_three_files() -> (SimulatedDisk, Store) {
    let (disk, store, _) = written(STANDALONE);
    while store.log().file_list().len() < 3 {
        send(&store, &"x".repeat(2_000));
    }
    store.do_background_work(true).unwrap();
    (disk, store)
}

#[test]
fn a_lost_oldest_file_raises_an_alarm_once() {
    let (disk, store) = with_three_files();
    store.close().unwrap();
    disk.remove_file(Path::new(LOG)).unwrap();
    let store = open(&disk);
    let note = format!("/s/cut/{:020}.lost-start", 0);
    assert!(log_losses(&store).start.unwrap().contains(&note));
    store.close().unwrap();
    disk.remove_file(Path::new(&note)).unwrap();
    assert_eq!(log_losses(&open(&disk)).start, None);
}

#[test]
fn a_crash_just_after_retention_raises_no_alarm() {
    let (disk, store) = with_three_files();
    store.log().delete_oldest_file().unwrap().unwrap();
    assert_eq!(log_losses(&open(&disk.cut(|| true))).start, None);
}

#[test]
fn retention_by_an_earlier_release_raises_no_alarm() {
    let (disk, store) = with_three_files();
    store.close().unwrap();
    disk.remove_file(Path::new(LOG)).unwrap();
    // An earlier release does not record the start of the log in the checkpoint.
    let log_start_at = 96;
    change(&disk, "/s/checkpoint", |bytes| {
        bytes[log_start_at..].fill(0)
    });
    assert_eq!(log_losses(&open(&disk)).start, None);
}

#[test]
fn an_end_that_cannot_be_read_is_not_cut() {
    let (disk, store, _) = written(STANDALONE);
    store.close().unwrap();
    disk.fail(Operation::Read, LOG, EIO);
    let refusal = try_open(&small_config("/s"), &disk).unwrap_err();
    assert!(refusal.to_string().contains("Check the disk"), "{refusal}");
    disk.heal();
    assert_eq!(bodies(&open(&disk), "T", 0), ["a", "b", "c", "d"]);
}

#[test]
fn records_that_a_body_imitates_are_not_believed() {
    for is_flushed in [false, true] {
        let (disk, store, [a, .., d]) = written(STANDALONE);
        let model = MessageView::parse(log_bytes(&store, 0)[place(&a)].to_vec().into()).unwrap();
        let mut body = b"__CRC32#\x010000000000\x02".to_vec();
        for queue_offset in 0..3 {
            let imitation = RecordFields {
                topic: "Imitated",
                queue_offset,
                physical_offset: d.end().get() + BODY_AT as i64 + body.len() as i64,
                ..model.fields()
            };
            let mut bytes = vec![0; imitation.encoded_len()];
            imitation.encode_into(&mut bytes).unwrap();
            body.extend(bytes);
        }
        let carrier = append(&store, message("T", 0, &body, ""));
        send(&store, "e");
        if is_flushed {
            flush(&store);
        }
        let disk = disk_after_kill(&disk);
        change(&disk, LOG, |log| log[place(&carrier)][..40].fill(0xFF));
        let store = open(&disk);
        assert_eq!(bodies(&store, "Imitated", 0), [""; 0]);
        assert_eq!(bodies(&store, "T", 0).len(), 4 + usize::from(is_flushed));
    }
}

#[test]
fn a_list_of_damage_with_a_wrong_sum_hides_nothing_and_one_without_a_sum_is_read() {
    let (disk, store, [_, b, ..]) = written(STANDALONE);
    store.close().unwrap();
    change(&disk, LOG, |log| log[place(&b)].fill(0));
    open(&disk).close().unwrap();
    change(&disk, "/s/damaged", |text| text[0] ^= 1);
    let refusal = try_open(&small_config("/s"), &disk).unwrap_err();
    assert!(refusal.to_string().contains("checksum"), "{refusal}");
    change(&disk, "/s/damaged", |text| {
        text[0] ^= 1;
        text.truncate(text.len() - "sum\t01234567\n".len());
    });
    assert_eq!(bodies(&open(&disk), "T", 0), ["a", "c", "d"]);
}

#[test]
fn a_start_reads_only_the_end_of_what_the_checkpoint_vouches_for() {
    const MIB: usize = 1 << 20;
    let folder = tempfile::tempdir().unwrap();
    let config = StoreConfig {
        mapped_file_size_commit_log: 128 * MIB as u64,
        max_message_size: MIB,
        ..small_config(folder.path())
    };
    let open = || Store::open(&config, |_| {}).unwrap();
    let scanned_from = |store: &Store| store.log_store().report().scanned_from;
    let store = open();
    let records = Vec::from_iter((0..70).map(|_| send(&store, &"x".repeat(MIB))));
    store.close().unwrap();
    drop(store);

    let store = open();
    // Record 7 is the first one within the last 64 MiB, which a start always scans.
    assert_eq!(scanned_from(&store), records[7].physical_offset);
    send(&store, "not in the checkpoint");
    drop(store);
    let store = open();
    assert!(!store.log_store().report().clean);
    assert!(scanned_from(&store) > records[0].physical_offset);
    assert_eq!(store.reader().max_offset("T", 0).get(), 71);
    store.close().unwrap();
    drop(store);

    // The scan cannot begin at a damaged record, and damage that it has listed is looked at again.
    let log = std::fs::File::options()
        .write(true)
        .open(folder.path().join("commitlog/00000000000000000000"));
    log.unwrap()
        .write_all_at(b"y", place(&records[7]).start as u64 + 1000)
        .unwrap();
    for _ in 0..2 {
        let store = open();
        assert_eq!(scanned_from(&store).get(), 0);
        assert_eq!(store.log_store().report().damaged.len(), 1);
        store.close().unwrap();
    }
}

#[test]
fn a_member_that_has_lost_the_record_of_a_deletion_serves_the_topic_again() {
    for (is_member, expected) in [(true, &["a", "b", "c", "d"][..]), (false, &[])] {
        let (disk, store, _) = written(is_member);
        let deletion = append(&store, message("Journal", 0, b"deletes T", ""));
        store.do_background_work(true).unwrap();
        store.delete_topic_below("T", deletion.end()).unwrap();
        store.close().unwrap();
        change(&disk, LOG, |log| log[place(&deletion)].fill(0));
        for start in ["first", "second"] {
            let store = open(&disk);
            assert_eq!(bodies(&store, "T", 0), expected, "{start} start");
            store.close().unwrap();
        }
    }
}

#[test]
fn a_member_gives_no_part_up_because_its_list_of_unrepaired_parts_is_lost() {
    let (disk, store, [_, b, ..]) = written(MEMBER);
    store.close().unwrap();
    change(&disk, LOG, |log| log[place(&b)].fill(0));
    open(&disk).close().unwrap();
    disk.remove_file(Path::new("/s/unrepaired")).unwrap();
    let refusal = try_open(&small_config("/s"), &disk).unwrap_err();
    let refusal = refusal.to_string();
    assert!(
        refusal.contains("Remove both") && !refusal.contains("move it away"),
        "{refusal}"
    );
    disk.remove_file(Path::new("/s/damaged")).unwrap();
    let waiting = open(&disk).log_store().damage().first_unrepaired();
    assert_eq!(waiting, Some(b.physical_offset.get()..b.end().get()));
}

#[test]
fn parts_that_are_given_up_need_no_list_of_unrepaired_parts() {
    let (disk, store, [_, b, ..]) = written(STANDALONE);
    store.close().unwrap();
    change(&disk, LOG, |log| log[place(&b)].fill(0));
    open(&disk).close().unwrap();
    // Earlier releases write that file only for a part that waits.
    disk.remove_file(Path::new("/s/unrepaired")).unwrap();
    assert_eq!(bodies(&open(&disk), "T", 0), ["a", "c", "d"]);
}
