//! Simulates random damage to the files of a store that has no replica. The store must serve no wrong message, must
//! report every loss, and may lose only the messages that the damage has touched.

use std::ops::Range;
use std::path::{Path, PathBuf};

use fastrand::Rng;
use minimq_protocol::message::MessageView;
use minimq_store::io::simulated::{disk_after_kill, disk_without_threads};
use minimq_store::io::{Disk, SimulatedDisk};
use minimq_store::patch::log_losses;
use minimq_store::repair::check::give_up;
use minimq_store::scrub::ScrubPass;
use minimq_store::{
    AppendMessage, Blocking, GetRequest, NoFilter, PhysicalOffset, QueueOffset, Store, StoreConfig,
};

use super::damage::{DamageKind, open_as_advised};
use super::host::LOG_FILE_SIZE;
use super::log_event;
use super::world::World;

const ROOT: &str = "/store";
const TOPIC: &str = "T";
const QUEUES: i32 = 3;
/// There are several rounds, so that damage may also hit the files in which the store has recorded earlier damage.
const ROUNDS: usize = 3;

#[derive(Debug, PartialEq, Eq)]
struct Message {
    queue_id: i32,
    queue_offset: i64,
    /// The record's byte range in the commit log.
    log_range: Range<i64>,
    checksum: u32,
}

/// Each round appends messages, stops or kills the store, damages a file, reopens the store, and checks what it serves.
pub(super) fn run(mut world: World) {
    let rng = &mut world.rng;
    log_event("a lone store");
    let mut disk = disk_without_threads();
    let mut store = open(&disk).unwrap();
    let mut stored = Vec::new();
    for _ in 0..ROUNDS {
        stored.extend((0..rng.usize(1..120)).map(|_| append(&store, rng)));
        // The store can detect vanished records only if a checkpoint covers them.
        let writes_checkpoint = true;
        store.do_background_work(writes_checkpoint).unwrap();
        if rng.bool() {
            log_event("it stops");
            store.close().unwrap();
        }
        disk = disk_after_kill(&disk);
        let damaged_range = damage_file(&disk, rng);
        let Some(opened) = open(&disk) else {
            return;
        };
        store = opened;
        scrub(&store);
        let served = Vec::from_iter((0..QUEUES).flat_map(|queue_id| consume(&store, queue_id)));
        for message in &served {
            assert!(stored.contains(message), "{message:?} is wrong");
        }
        for lost in stored.extract_if(.., |message| !served.contains(message)) {
            let is_touched = lost.log_range.start < damaged_range.end
                && damaged_range.start < lost.log_range.end;
            assert!(
                is_touched,
                "{lost:?} is lost, but the damage is at {damaged_range:?}"
            );
            assert!(
                reports_loss_of(&store, &lost),
                "{lost:?} is lost, but the store does not report it"
            );
        }
        // When the start or end of the log is lost, the store leaves a file in its folder `cut`, and reports the loss
        // for as long as that folder has files. Empty it as an operator would, so that an old report cannot pass for a
        // report of the next loss.
        let quarantine = Path::new(ROOT).join("cut");
        for path in disk
            .paths()
            .iter()
            .filter(|path| path.starts_with(&quarantine))
        {
            disk.remove_file(path).unwrap();
        }
    }
}

/// Opens the store. Returns `None` if that fails because no log file is left.
fn open(disk: &SimulatedDisk) -> Option<Store> {
    let mut config = StoreConfig::new(ROOT);
    config.mapped_file_size_commit_log = LOG_FILE_SIZE;
    config.mapped_file_size_consume_queue = 400;
    config.max_hash_slot_num = 16;
    config.max_index_num = 64;
    let is_log = |path: &PathBuf| log_offset_of(path).is_some();
    match open_as_advised(disk, &config) {
        Ok(store) => Some(store),
        Err(_) if !disk.paths().iter().any(is_log) => None,
        Err(error) => panic!("the store does not open: {error}"),
    }
}

fn append(store: &Store, rng: &mut Rng) -> Message {
    let body = Vec::from_iter((0..rng.usize(1..900)).map(|_| rng.u8(1..)));
    let properties = format!("KEYS\u{1}k{}\u{2}TAGS\u{1}t{}", rng.u8(..), rng.u8(..));
    let host = ([127, 0, 0, 1], 1).into();
    let message = AppendMessage {
        topic: TOPIC,
        queue_id: rng.i32(0..QUEUES),
        flag: 0,
        sys_flag: 0,
        born_timestamp: 1,
        born_host: host,
        store_host: host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body: &body,
        properties: properties.as_bytes(),
        appended_properties: &[],
        joins_previous: false,
    };
    let mut outcomes = Vec::new();
    store.append_blocking(&[message], &mut outcomes);
    let appended = outcomes.remove(0).unwrap();
    let location = (appended.physical_offset, appended.size as usize);
    let record = store.reader().records(&[location]).unwrap().remove(0);
    message_of(&MessageView::parse(record.unwrap()).unwrap())
}

fn message_of(record: &MessageView) -> Message {
    Message {
        queue_id: record.queue_id(),
        queue_offset: record.queue_offset(),
        log_range: record.physical_offset()..record.physical_offset() + record.raw().len() as i64,
        checksum: crc32fast::hash(record.raw()),
    }
}

/// The offset at which a commit log file begins, which is its name. `None` for other files.
fn log_offset_of(path: &Path) -> Option<i64> {
    let name = path.strip_prefix(Path::new(ROOT).join("commitlog")).ok()?;
    name.to_str()?.parse().ok()
}

/// Damages a random file: half of the time in the commit log, otherwise in any top-level entry of the store. Returns
/// the affected range of the log, which is empty for other files.
fn damage_file(disk: &SimulatedDisk, rng: &mut Rng) -> Range<i64> {
    let entries = disk.list(Path::new(ROOT)).unwrap();
    let random_entry = &rng.choice(&entries).unwrap().name;
    let target = Path::new(ROOT).join(if rng.bool() {
        "commitlog"
    } else {
        random_entry
    });
    let mut paths = disk.paths();
    paths.retain(|path| path.starts_with(&target));
    let Some(path) = rng.choice(paths) else {
        return 0..0;
    };
    let damage = rng.choice(DamageKind::ALL).unwrap();
    let at = damage.apply(disk, &path, rng);
    log_event(format_args!(
        "{} suffers {damage:?} at {at:?}",
        path.display()
    ));
    let Some((base, at)) = log_offset_of(&path).zip(at) else {
        return 0..0;
    };
    let changed = damage.extent(at, LOG_FILE_SIZE as usize);
    base + changed.start as i64..base + changed.end as i64
}

/// Scans the log for damage, as a broker does soon after startup, and declares the damaged ranges lost, since no
/// replica can repair them.
fn scrub(store: &Store) {
    let writes_checkpoint = false;
    store.do_background_work(writes_checkpoint).unwrap();
    let mut pass = ScrubPass::begin(store);
    while !pass.is_finished() {
        pass.advance(store, LOG_FILE_SIZE).unwrap();
    }
    for damaged_range in store.log_store().damage().undecided() {
        give_up(store, &damaged_range).unwrap();
    }
}

fn consume(store: &Store, queue_id: i32) -> Vec<Message> {
    let (reader, mut records) = (store.reader(), Vec::new());
    let mut offset = QueueOffset(0);
    while offset < reader.max_offset(TOPIC, queue_id) {
        let request = GetRequest {
            topic: TOPIC,
            queue_id,
            offset,
            max_count: 32,
            max_bytes: usize::MAX,
        };
        let result = reader.get(&request, &mut NoFilter, Blocking::Allowed, &mut records);
        let next = result.unwrap().next_begin_offset;
        assert!(next > offset, "queue {queue_id} is stuck at {offset}");
        offset = next;
    }
    let parse = |record| message_of(&MessageView::parse(record).unwrap());
    let served = Vec::from_iter(records.into_iter().map(parse));
    let is_from_queue = |message: &Message| message.queue_id == queue_id;
    assert!(
        served.iter().all(is_from_queue)
            && served.is_sorted_by(|a, b| a.queue_offset < b.queue_offset),
        "queue {queue_id} serves {served:?}"
    );
    served
}

/// Whether the store reports the loss of this message: as a lost end of the log, a lost start, or a damaged range.
fn reports_loss_of(store: &Store, lost: &Message) -> bool {
    let at = PhysicalOffset(lost.log_range.start);
    let (first, end) = (store.log().min_offset(), store.log().max_offset());
    // A log without files has a negative minimum offset.
    let has_files = first.get() >= 0;
    if at >= end {
        log_losses(store).end.is_some()
    } else if !has_files || at < first {
        log_losses(store).start.is_some()
    } else {
        store.log_store().damage().contains(at)
    }
}
