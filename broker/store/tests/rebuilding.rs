//! Queues and index are caches: whatever happens to their files, they are built again from the log.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use minimq_store::consume_queue::{ExtUnit, QueueEntry};
use minimq_store::io::simulated::{disk_after_kill, disk_without_threads};
use minimq_store::io::{Disk, Operation, SimulatedDisk};
use minimq_store::scrub::ScrubPass;
use minimq_store::{AppendResult, MessageFilter, Store, StoreConfig};
use minimq_testkit::errno::EIO;

use crate::support::store::{append, bodies, messages_of, open};
use crate::support::{message, small_config};

/// Messages of each queue. With 20 entries in a file, a start does not read the first three files.
const COUNT: usize = 110;

/// A store whose queues T/0, T/1 and U/0 have records of one size, all before the part of the log that a start reads.
struct Scene {
    config: StoreConfig,
    disk: SimulatedDisk,
    store: Store,
    /// The messages of T/0.
    sent: Vec<AppendResult>,
}

#[derive(Clone, Copy, Debug)]
enum When {
    Running,
    Stopped,
    Killed,
}

const ALWAYS: [When; 3] = [When::Running, When::Stopped, When::Killed];

fn open_on(config: &StoreConfig, disk: &SimulatedDisk) -> Store {
    open(config, &(Arc::new(disk.clone()) as Arc<dyn Disk>))
}

fn body(queue: &str, offset: usize) -> String {
    format!("{queue} {offset:03}")
}

fn queue_file(queue: &str, offset: usize) -> PathBuf {
    format!("/s/consumequeue/{queue}/{:020}", offset / 20 * 400).into()
}

fn edit(disk: &SimulatedDisk, path: &Path, change: impl FnOnce(&mut [u8])) {
    let mut bytes = disk.content(path).unwrap();
    change(&mut bytes);
    disk.open(path).unwrap().write_all_at(&bytes, 0).unwrap();
}

/// Changes an entry of T/0. Its bytes 0..8 are the log offset, 8..12 the size, and 12..20 the tags code.
fn edit_entry(disk: &SimulatedDisk, offset: usize, change: impl FnOnce(&mut [u8])) {
    edit(disk, &queue_file("T/0", offset), |file| {
        change(&mut file[offset % 20 * 20..][..20])
    });
}

fn zero_record(disk: &SimulatedDisk, record: &AppendResult) {
    let (at, end) = (
        record.physical_offset.get() as usize,
        record.end().get() as usize,
    );
    let base = at - at % (16 << 10);
    edit(
        disk,
        Path::new(&format!("/s/commitlog/{base:020}")),
        |file| file[at - base..end - base].fill(0),
    );
}

impl Scene {
    fn new() -> Self {
        let (config, disk) = (small_config("/s"), disk_without_threads());
        let store = open_on(&config, &disk);
        let mut sent = Vec::new();
        for offset in 0..COUNT {
            let properties = format!("TAGS\u{1}paid\u{2}KEYS\u{1}{offset:03}");
            let send = |topic, id| {
                let body = body(&format!("{topic}/{id}"), offset);
                append(&store, message(topic, id, body.as_bytes(), &properties))
            };
            sent.push(send("T", 0));
            send("T", 1);
            send("U", 0);
        }
        for _ in 0..5 {
            append(&store, message("Other", 0, &[b'x'; 10_000], ""));
        }
        Self {
            config,
            disk,
            store,
            sent,
        }
        .after(When::Stopped, |_| {})
    }

    /// Flushes everything and applies `harm`. Unless `when` is `Running`, the store is down meanwhile.
    fn after(mut self, when: When, harm: impl FnOnce(&SimulatedDisk)) -> Self {
        self.store.do_background_work(true).unwrap();
        match when {
            When::Running => {
                harm(&self.disk);
                return self;
            }
            When::Stopped => self.store.close().unwrap(),
            When::Killed => {}
        }
        self.disk = disk_after_kill(&self.disk);
        harm(&self.disk);
        self.store = open_on(&self.config, &self.disk);
        self
    }

    /// Finishes a pass, and returns how many faults it has found in queues and index.
    fn scrub(&self) -> u64 {
        let counters = self.store.log_store().counters();
        let faults =
            || counters.corrected_entries.load(Relaxed) + counters.index_rebuilds.load(Relaxed);
        self.store.do_background_work(true).unwrap();
        let (before, mut pass) = (faults(), ScrubPass::begin(&self.store));
        while !pass.is_finished() {
            pass.advance(&self.store, 5_000).unwrap();
        }
        faults() - before
    }

    fn assert_complete(&self, case: &str) {
        let all: Vec<_> = (0..COUNT).map(|offset| body("T/0", offset)).collect();
        assert!(bodies(&self.store, "T", 0) == all, "{case}");
        let log_store = self.store.log_store();
        assert_eq!(
            log_store.next_queue_offset("T", 0).get(),
            COUNT as i64,
            "{case}"
        );
        let damage = log_store.damage();
        assert!(
            damage.undecided().is_empty() && damage.ranges().is_empty() && !damage.has_reports(),
            "{case}"
        );
    }
}

#[test]
fn a_flipped_bit_in_place_or_size_hides_no_message() {
    let mut scene = Scene::new();
    for when in ALWAYS {
        for offset in [0, 19, 55, 83, COUNT - 1] {
            for (byte, bit) in [
                (0, 7),
                (0, 6),
                (5, 0),
                (6, 7),
                (6, 6),
                (7, 0),
                (8, 7),
                (8, 6),
                (11, 1),
            ] {
                scene = scene.after(when, |disk| {
                    edit_entry(disk, offset, |entry| entry[byte] ^= 1 << bit)
                });
                scene.assert_complete(&format!("{when:?}, entry {offset}, byte {byte}, bit {bit}"));
            }
        }
    }
}

#[test]
fn an_entry_that_names_another_message_does_not_deliver_it() {
    for (queue, offset) in [("U/0", 5), ("T/1", 5), ("T/0", 6)] {
        let scene = Scene::new().after(When::Running, |disk| {
            let other = disk.content(&queue_file(queue, offset)).unwrap();
            edit_entry(disk, 5, |entry| {
                entry.copy_from_slice(&other[offset * 20..][..20])
            });
        });
        scene.assert_complete(queue);
    }
}

#[test]
fn a_zeroed_short_or_deleted_queue_file_hides_no_message() {
    let harms: [fn(&SimulatedDisk, &Path); 3] = [
        |disk, path| edit(disk, path, |file| file.fill(0)),
        |disk, path| disk.open(path).unwrap().set_len(70).unwrap(),
        |disk, path| disk.remove_file(path).unwrap(),
    ];
    for when in ALWAYS {
        for offset in (0..COUNT).step_by(20) {
            for (kind, harm) in harms.iter().enumerate() {
                let case = format!("{when:?}, file of {offset}, harm {kind}");
                let scene = Scene::new().after(when, |disk| harm(disk, &queue_file("T/0", offset)));
                scene.assert_complete(&case);
                scene.after(When::Killed, |_| {}).assert_complete(&case);
            }
        }
    }
}

#[test]
fn zeros_that_begin_in_a_tags_code_hide_no_message_from_a_filter() {
    struct Tagged;
    impl MessageFilter for Tagged {
        fn matches_entry(&mut self, tags_code: Option<i64>, _: Option<&ExtUnit>) -> bool {
            tags_code != Some(0)
        }
    }
    for is_read_without_filter_first in [false, true] {
        let scene = Scene::new().after(When::Running, |disk| {
            // From the middle of entry 5's tags code on.
            edit(disk, &queue_file("T/0", 0), |file| {
                file[5 * 20 + 16..].fill(0)
            })
        });
        if is_read_without_filter_first {
            scene.assert_complete("without a filter");
        }
        assert_eq!(messages_of(&scene.store, "T", 0, &mut Tagged).len(), COUNT);
    }
}

#[test]
fn an_unreadable_queue_file_hides_no_message() {
    for when in ALWAYS {
        for offset in [0, 40, 100] {
            let path = queue_file("T/0", offset);
            let scene = Scene::new().after(when, |disk| {
                disk.fail(Operation::Read, path.to_str().unwrap(), EIO)
            });
            scene.assert_complete(&format!("{when:?}, file of {offset}"));
        }
    }
}

#[test]
fn a_rebuilt_queue_has_no_message_of_a_deleted_topic() {
    let scene = Scene::new();
    scene.store.delete_topic("T").unwrap();
    append(&scene.store, message("T", 0, b"new", ""));
    let scene = scene
        .after(When::Stopped, |_| {})
        .after(When::Running, |disk| {
            edit_entry(disk, 0, |entry| entry.fill(0))
        });
    assert_eq!(bodies(&scene.store, "T", 0), ["new"]);
}

#[test]
fn the_offset_of_a_last_message_in_a_hole_is_not_used_again() {
    for loses_file in [false, true] {
        let scene = Scene::new();
        let last = append(&scene.store, message("T", 0, b"lost", ""));
        append(&scene.store, message("Other", 0, b"after", ""));
        let mut scene = scene.after(When::Killed, |disk| {
            zero_record(disk, &last);
            if loses_file {
                disk.remove_file(&queue_file("T/0", COUNT)).unwrap();
            }
        });
        for when in ALWAYS {
            scene = scene.after(when, |_| {});
            assert_eq!(
                scene.store.log_store().next_queue_offset("T", 0),
                last.queue_offset.plus(1),
                "{when:?}"
            );
            assert_eq!(bodies(&scene.store, "T", 0).len(), scene.sent.len());
        }
    }
}

#[test]
fn the_scrub_corrects_entries_that_no_reader_doubts() {
    let mut scene = Scene::new();
    let sound = scene.disk.content(&queue_file("T/0", 0));
    scene = scene.after(When::Running, |disk| {
        edit_entry(disk, 3, |entry| entry[19] ^= 1);
        edit_entry(disk, 7, |entry| {
            entry.copy_from_slice(&QueueEntry::FILLER.encode())
        });
    });
    assert_eq!([scene.scrub(), scene.scrub()], [2, 0]);
    assert_eq!(scene.disk.content(&queue_file("T/0", 0)), sound);
}

#[test]
fn the_scrub_finds_no_fault_in_deleted_topics_and_expired_files() {
    let scene = Scene::new();
    scene.store.delete_topic("T").unwrap();
    append(&scene.store, message("T", 0, b"new", ""));
    scene.store.log().delete_oldest_file().unwrap().unwrap();
    assert_eq!(scene.scrub(), 0);
    assert_eq!(bodies(&scene.store, "T", 0), ["new"]);
}

#[test]
fn an_entry_that_seems_expired_hides_no_message_after_a_scrub() {
    let mut scene = Scene::new();
    scene.store.log().delete_oldest_file().unwrap().unwrap();
    let log_min = scene.store.log().min_offset();
    let first = scene
        .sent
        .partition_point(|sent| sent.physical_offset < log_min);
    let just_expired = scene.sent[first - 1].end().get();
    for (offset, at) in [(first, just_expired), (first + 1, 0), (COUNT / 2, 0)] {
        scene = scene.after(When::Stopped, |disk| {
            edit_entry(disk, offset, |entry| {
                entry[..8].copy_from_slice(&at.to_be_bytes())
            })
        });
        scene.scrub();
        assert_eq!(
            bodies(&scene.store, "T", 0).len(),
            COUNT - first,
            "{offset}"
        );
    }
}

#[test]
fn the_scrub_reaches_damage_although_the_store_restarts_after_each_step() {
    let mut scene = Scene::new();
    let victim = scene.sent[90];
    zero_record(&scene.disk, &victim);
    for _ in 0..20 {
        ScrubPass::begin(&scene.store)
            .advance(&scene.store, 5_000)
            .unwrap();
        if let [part] = &scene.store.log_store().damage().undecided()[..] {
            return assert_eq!(
                part.log_range(),
                victim.physical_offset.get()..victim.end().get()
            );
        }
        scene = scene.after(When::Killed, |_| {});
    }
    panic!("the damage was not found");
}

#[test]
fn the_scrub_rebuilds_a_damaged_index() {
    let mut scene = Scene::new();
    // The header's times (3, 11) and count (39), a slot (43), and each field of an entry (183 to 199). `None` deletes
    // the file.
    for byte in [3, 11, 39, 43, 183, 191, 195, 199]
        .map(Some)
        .into_iter()
        .chain([None])
    {
        scene = scene.after(When::Stopped, |disk| {
            let mut files = disk
                .paths()
                .into_iter()
                .filter(|path| path.starts_with("/s/index"));
            let path = files.nth(2).unwrap();
            match byte {
                Some(byte) => edit(disk, &path, |file| file[byte] ^= 8),
                None => disk.remove_file(&path).unwrap(),
            }
        });
        // The start notices a wrong count, and may notice a wrong slot.
        assert!(
            scene.scrub() == 1 || matches!(byte, Some(39 | 43)),
            "byte {byte:?}"
        );
        for offset in 0..COUNT {
            let found = scene
                .store
                .query("T", &format!("{offset:03}"), 9, 0, i64::MAX);
            assert_eq!(
                found.unwrap().records.len(),
                2,
                "byte {byte:?}, key {offset}"
            );
        }
        assert_eq!(scene.scrub(), 0, "byte {byte:?}");
    }
}

#[test]
fn a_list_of_queues_counts_with_a_wrong_sum_and_without_one() {
    for (last_line, faults) in [("sum\t00000000\n", 1), ("", 0)] {
        let scene = Scene::new();
        scene.store.delete_topic("U").unwrap();
        let scene = scene.after(When::Stopped, |disk| {
            let path = Path::new("/s/queues");
            let text = String::from_utf8(disk.content(path).unwrap()).unwrap();
            disk.put(
                path,
                [text.rsplit_once("sum").unwrap().0, last_line]
                    .concat()
                    .into(),
            );
        });
        assert_eq!(scene.store.queues().deleted_topics().len(), 1);
        assert_eq!(
            scene
                .store
                .log_store()
                .counters()
                .rebuilt_queues
                .load(Relaxed),
            faults
        );
    }
}
