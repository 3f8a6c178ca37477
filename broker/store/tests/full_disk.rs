//! Fills a small file system. Messages are refused with path and reason, no acknowledged one is lost, the process
//! gets no signal, and messages are accepted again when there is space.
//!
//! As root, this uses real file systems: tmpfs, and ext4 and btrfs in a file if their tools are installed. Otherwise it
//! uses the simulated disk.

use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::message::MessageView;
use minimq_store::io::simulated::{disk_after_kill, disk_without_threads};
use minimq_store::io::{Disk, Operation, RealDisk, SimulatedDisk};
use minimq_store::patch::Patch;
use minimq_store::repair::check::{read_or_zeros, repair};
use minimq_store::scrub::ScrubPass;
use minimq_store::{AppendError, AppendResult, LogRead, Refusal, Store, StoreClock, StoreConfig};
use minimq_testkit::Mount;
use minimq_testkit::errno::ENOSPC;

use crate::support::store::{WAIT, append, bodies, dispatched};
use crate::support::{message, small_config};

const MIB: u64 = 1 << 20;

fn ext4(image: &Path) -> Option<Mount> {
    Mount::image(image, 64 * MIB, &["mkfs.ext4", "-q", "-F"], "loop")
}

/// The test deletes four log files and needs a fifth, and the room that btrfs leaves for them varies by several files.
/// btrfs frees the blocks of a deleted file when it commits, by default only every 30 s.
fn btrfs(image: &Path) -> Option<Mount> {
    Mount::image(
        image,
        128 * MIB,
        &["mkfs.btrfs", "-q", "--mixed"],
        "loop,commit=1",
    )
}

fn config(root: &Path) -> StoreConfig {
    StoreConfig {
        mapped_file_size_commit_log: 8 * MIB,
        mapped_file_size_consume_queue: 600_000,
        max_message_size: 1 << 20,
        // Old files are not deleted in the background, so the disk really fills.
        clean_resource_interval_ms: 3_600_000,
        // With the default of 90 %, messages would be refused before the disk is full.
        disk_space_warning_level_ratio: 100,
        max_hash_slot_num: 1000,
        max_index_num: 50_000,
        ..small_config(root)
    }
}

fn append_until_refused(store: &Store, stored: &mut Vec<AppendResult>, body: &[u8]) -> AppendError {
    loop {
        let mut outcomes = Vec::new();
        store.append_blocking(&[message("T", 0, body, "KEYS\u{1}k")], &mut outcomes);
        match outcomes.remove(0) {
            Ok(result) => stored.push(result),
            Err(error) => return error,
        }
    }
}

fn assert_readable(store: &Store, stored: &[AppendResult], body: &[u8]) {
    let min = store.log().min_offset();
    for result in stored.iter().filter(|result| result.physical_offset >= min) {
        let read = store
            .log()
            .read(result.physical_offset, result.size as usize, true)
            .unwrap();
        let LogRead::Found(bytes) = read else {
            panic!("{result:?} is gone")
        };
        let record = MessageView::parse(bytes).unwrap();
        assert_eq!(
            (record.body(), record.queue_offset()),
            (body, result.queue_offset.get())
        );
    }
}

/// `Err`: the file system has failed a sync, after which the store refuses messages until a restart.
type Synced = Result<(), Arc<Refusal>>;

/// Waits until messages are accepted again, and appends until one is refused.
fn fill_again(store: &Store, stored: &mut Vec<AppendResult>, body: &[u8]) -> Synced {
    let (before, gate) = (stored.len(), store.log_store().gate());
    WAIT.until("messages are taken again", || {
        let _ = append_until_refused(store, stored, body);
        stored.len() > before || gate.failure().is_some()
    });
    gate.failure().map_or(Ok(()), Err)
}

/// Whether a store can be opened while its file system is full.
#[derive(Clone, Copy, PartialEq)]
enum OpensFull {
    Yes,
    /// No, because each write needs new blocks.
    No,
}

/// `root` is on a file system of 64 MiB or more. `ballast(true)` takes 10 MiB of it, and `ballast(false)` frees them.
fn fill_and_free(
    disk: &Arc<dyn Disk>,
    root: &Path,
    opens: OpensFull,
    mut ballast: impl FnMut(bool),
) -> Synced {
    let body = vec![0x5A; 5000];
    let mut stored = Vec::new();
    ballast(true);
    let store =
        Store::open_on(&config(root), Arc::clone(disk), StoreClock::System, |_| {}).unwrap();
    let refusal = match append_until_refused(&store, &mut stored, &body) {
        AppendError::NoNextFile(refusal) | AppendError::Refused(refusal) => refusal,
        other => panic!("{other:?}"),
    };
    assert!(refusal.path.starts_with(root), "{refusal}");
    assert!(stored.len() > 3000, "only {} messages", stored.len());
    if store.log_store().flush().is_err() {
        return Err(store.log_store().gate().failure().unwrap());
    }
    assert!(!refusal.until_restart, "{refusal}");
    assert_readable(&store, &stored, &body);

    // If others free space, messages are accepted again.
    ballast(false);
    fill_again(&store, &mut stored, &body)?;
    assert_readable(&store, &stored, &body);

    // Deleting the oldest log file also frees space.
    let (deleted, _) = store.log().delete_oldest_file().unwrap().unwrap();
    assert!(!disk.exists(&deleted));
    fill_again(&store, &mut stored, &body)?;
    // If each write needs new blocks, the last queue entries may have no room. The next start must add them.
    let lacks_room = || {
        let trouble = store.dispatcher().trouble();
        opens == OpensFull::No && trouble.is_some_and(|why| why.reason.contains("No space"))
    };
    WAIT.until("the messages are in their queue", || {
        store.dispatcher().position() >= store.log().max_offset() || lacks_room()
    });
    assert_readable(&store, &stored, &body);
    drop(store);

    // After a crash, the full store can be opened and has all messages.
    if opens == OpensFull::No {
        // The start needs room for up to one log file, and for the file system's own metadata.
        let folder = root.join("commitlog");
        for file in &disk.list(&folder).unwrap()[..2] {
            disk.remove_file(&folder.join(&file.name)).unwrap();
        }
        // btrfs frees the blocks when it commits.
        disk.sync_all(root).unwrap();
    }
    let store =
        Store::open_on(&config(root), Arc::clone(disk), StoreClock::System, |_| {}).unwrap();
    assert_readable(&store, &stored, &body);
    assert_eq!(store.reader().max_offset("T", 0).get(), stored.len() as i64);
    assert!(store.log().delete_oldest_file().unwrap().is_some());
    WAIT.until("a message is taken", || {
        let mut outcomes = Vec::new();
        store.append_blocking(&[message("T", 0, &body, "")], &mut outcomes);
        outcomes.remove(0).is_ok()
    });
    store.close().unwrap();
    Ok(())
}

fn fill_mount(mount: &Mount, opens: OpensFull) -> Synced {
    let ballast = mount.path().join("ballast");
    fill_and_free(
        &(Arc::new(RealDisk) as Arc<dyn Disk>),
        &mount.path().join("store"),
        opens,
        |take| {
            if take {
                std::fs::write(&ballast, vec![1; 10 * MIB as usize]).unwrap();
            } else {
                std::fs::remove_file(&ballast).unwrap();
            }
        },
    )
}

#[test]
fn a_store_on_a_full_file_system_refuses_messages_and_loses_none() {
    if let Some(mount) = Mount::tmpfs() {
        return fill_mount(&mount, OpensFull::Yes).unwrap();
    }
    minimq_testkit::skip("no right to mount a tmpfs, so only the simulated disk is filled");
    let disk = SimulatedDisk::new();
    let handle = disk.clone();
    fill_and_free(
        &(Arc::new(disk) as Arc<dyn Disk>),
        Path::new("/s"),
        OpensFull::Yes,
        move |take| handle.set_capacity(Some(if take { 54 } else { 64 } * MIB)),
    )
    .unwrap();
}

fn fill_image(make: fn(&Path) -> Option<Mount>, opens: OpensFull) -> Synced {
    let folder = tempfile::tempdir().unwrap();
    match make(&folder.path().join("image")) {
        Some(mount) => fill_mount(&mount, opens),
        None => {
            minimq_testkit::skip("not root, or no mkfs for this file system");
            Ok(())
        }
    }
}

#[test]
fn a_store_on_a_full_ext4_refuses_messages_and_loses_none() {
    fill_image(ext4, OpensFull::Yes).unwrap();
}

/// The simulated disk cannot show this, because only a real mapping is synced by range.
#[test]
fn a_flush_brings_all_messages_to_the_device() {
    let folder = tempfile::tempdir().unwrap();
    let image = folder.path().join("image");
    let Some(mount) = ext4(&image) else {
        return minimq_testkit::skip("not root, or no mkfs.ext4");
    };
    let store = Store::open(&config(&mount.path().join("store")), |_| {}).unwrap();
    // Some of them begin in the middle of a page, and one begins a new file.
    for number in 0..10 {
        let end = format!("the end of message {number}");
        let body = [&vec![0x5A; 1_000_000], end.as_bytes()].concat();
        store.append_blocking(&[message("T", 0, &body, "")], &mut Vec::new());
        store.log_store().flush().unwrap();
        let device = std::fs::read(&image).unwrap();
        assert!(
            memchr::memmem::find(&device, end.as_bytes()).is_some(),
            "{end}"
        );
    }
    store.close().unwrap();
}

#[test]
fn the_scrub_finds_damage_that_the_page_cache_hides_and_the_cache_repairs_it() {
    const BODY: &str = "amount=1000";
    if minimq_common::system::is_portable() {
        return minimq_testkit::skip("the portable calls cannot read past the page cache");
    }
    let folder = tempfile::tempdir().unwrap();
    let image = folder.path().join("image");
    let Some(mount) = ext4(&image) else {
        return minimq_testkit::skip("not root, or no mkfs.ext4");
    };
    let store = Store::open(&config(&mount.path().join("store")), |_| {}).unwrap();
    let record = append(&store, message("T", 0, BODY.as_bytes(), ""));
    // So that no later write touches the page of that record.
    append(&store, message("U", 0, &[1; 500_000], ""));
    store.log_store().flush().unwrap();
    dispatched(&store);
    let on_device = || memchr::memmem::find(&std::fs::read(&image).unwrap(), BODY.as_bytes());
    let device = std::fs::File::options().write(true).open(&image).unwrap();
    device
        .write_all_at(b"?", on_device().unwrap() as u64)
        .unwrap();

    let mut pass = ScrubPass::begin(&store);
    while !pass.is_finished() {
        pass.advance(&store, MIB).unwrap();
    }
    let damage = store.log_store().damage();
    let [part] = &damage.undecided()[..] else {
        panic!("{damage:?}")
    };
    let at = record.physical_offset.get();
    assert_eq!(part.log_range(), at..record.end().get());
    assert_eq!(bodies(&store, "T", 0), [BODY]);

    let bytes = read_or_zeros(store.log(), part.log_range()).unwrap();
    repair(&store, part, &Patch { at, bytes }).unwrap();
    assert!(damage.undecided().is_empty() && on_device().is_some());
    store.close().unwrap();
}

/// btrfs needs new blocks for each write. Writing to a mapped page would end the process here.
#[test]
fn a_store_on_a_full_btrfs_refuses_messages_and_loses_none() {
    // Now and then a full btrfs accepts a write and fails its sync. The store must stop then, so the rest of the test
    // needs a new file system.
    for _ in 0..5 {
        let Err(failure) = fill_image(btrfs, OpensFull::No) else {
            return;
        };
        assert!(
            failure.until_restart && failure.reason.contains("sync failed: No space"),
            "{failure}"
        );
    }
    panic!("a sync failed each time");
}

/// The disk is too full for messages whose pages were already prepared, as can happen on btrfs.
#[test]
fn messages_refused_for_lack_of_space_leave_no_gap() {
    let disk = SimulatedDisk::new();
    disk.map_copies();
    let config = small_config("/s");
    let open = |disk: &SimulatedDisk| {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        Store::open_on(&config, disk, StoreClock::System, |_| {}).unwrap()
    };
    let store = open(&disk);
    let send = |bodies: &[&[u8]]| {
        let messages: Vec<_> = bodies
            .iter()
            .map(|body| message("T", 0, body, ""))
            .collect();
        let mut outcomes = Vec::new();
        store.append_blocking(&messages, &mut outcomes);
        outcomes
    };
    let place = |outcome: &Result<AppendResult, AppendError>| {
        let result = outcome.as_ref().unwrap();
        (result.queue_offset.get(), result.physical_offset.get())
    };
    let large: &[u8] = &[1; 9_000];
    assert_eq!(place(&send(&[large])[0]).0, 0);
    let end = store.log().max_offset();

    disk.fail(Operation::Write, "commitlog", ENOSPC);
    for refused in [&[b"a".as_slice(), b"b"][..], &[large]] {
        for outcome in send(refused) {
            let error = outcome.unwrap_err();
            assert!(matches!(error, AppendError::NoNextFile(_)), "{error}");
            assert!(error.to_string().contains("write failed"), "{error}");
        }
    }
    assert_eq!(store.log().max_offset(), end);
    disk.heal();

    let stored = send(&[b"c", b"d"]);
    assert_eq!(place(&stored[0]), (1, end.get()));
    assert_eq!(place(&stored[1]).0, 2);
    WAIT.until("a message is taken that needs the next file", || {
        send(&[large])[0].is_ok()
    });
    let end = store.log().max_offset();
    assert!(store.dispatcher().wait_for(end, Duration::from_secs(60)));
    drop(store);
    let store = open(&disk);
    assert_eq!(store.log().max_offset(), end);
    assert_eq!(store.reader().max_offset("T", 0).get(), 4);
}

#[test]
fn a_store_opens_and_deletes_old_files_without_room_for_the_entries_of_its_queues() {
    let (disk, config) = (disk_without_threads(), small_config("/s"));
    let open = |disk: &SimulatedDisk| {
        Store::open_on(&config, Arc::new(disk.clone()), StoreClock::System, |_| {}).unwrap()
    };
    let store = open(&disk);
    let sent = Vec::from_iter((0..500).map(|number| number.to_string()));
    for (number, body) in sent.iter().enumerate() {
        append(&store, message("T", 0, body.as_bytes(), ""));
        if number == 30 {
            store.do_background_work(true).unwrap();
        }
    }
    append(&store, message("New", 0, b"first", ""));

    let disk = disk_after_kill(&disk);
    disk.fail(Operation::Write, "consumequeue", ENOSPC);
    let store = open(&disk);
    assert_eq!(bodies(&store, "T", 0), sent);
    assert_eq!(bodies(&store, "New", 0), ["first"]);
    store.log().delete_oldest_file().unwrap().unwrap();
    assert!(store.cleaner().round().queue_files > 0);
    let kept = &sent[store.reader().min_offset("T", 0).get() as usize..];
    assert!(kept.len() < sent.len() - 30);

    let killed = disk_after_kill(&disk);
    disk.heal();
    store.close().unwrap();
    for disk in [killed, disk_after_kill(&disk)] {
        let store = open(&disk);
        assert_eq!(bodies(&store, "T", 0), kept);
        assert_eq!(bodies(&store, "New", 0), ["first"]);
    }
}

#[test]
fn a_member_saves_new_epochs_on_a_disk_that_another_program_keeps_full() {
    let Some(mount) = Mount::tmpfs() else {
        return minimq_testkit::skip("no right to mount a tmpfs");
    };
    if minimq_common::system::is_portable() {
        return minimq_testkit::skip("the portable calls reserve no room for a file");
    }
    let store = Store::open(&config(&mount.path().join("store")), |_| {}).unwrap();
    let mut other_program = std::fs::File::create(mount.path().join("backup")).unwrap();
    for epoch in 1..4 {
        let log_store = store.log_store();
        log_store
            .update_epochs(|content| content.newest_seen = epoch)
            .unwrap();
        while other_program.write_all(&[0; 4096]).is_ok() {}
    }
}
