//! Random histories with power cuts. After each cut, any subset of the unsynced sectors is kept. Then all messages that
//! were acknowledged as durable must be there, and none that was never sent. Queues and index must agree with the log,
//! deleted topics stay deleted, and the store continues.
//!
//! The power is cut between two events or during one: before any of its changes to the disk, while messages are being
//! sent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use minimq_protocol::hash::tags_code;
use minimq_protocol::message::MessageView;
use minimq_store::commit_log::scanner::{LogScanner, Step};
use minimq_store::io::{Disk, SimulatedDisk};
use minimq_store::{
    AppendResult, Appended, DispatchRecord, FilterBits, FlushDiskType, LogRead, MessageFilter,
    PhysicalOffset, Store, StoreClock, StoreConfig, StoreError,
};
use parking_lot::Mutex;
use proptest::prelude::*;

use crate::support::store::{LONG, messages_of};
use crate::support::{message, small_config};

const TOPICS: [&str; 3] = ["TopicA", "TopicB", "TopicC"];
const QUEUES: i32 = 2;

/// Topic, queue and body length of each.
type Messages = Vec<(usize, i32, usize)>;

#[derive(Clone, Debug)]
enum Event {
    Append(Messages),
    WaitFlushed,
    Dispatched,
    Do(Work),
    /// A clean stop and a start.
    Reopen,
    /// The process is killed, but the machine continues to run.
    Kill,
    Cut(Kept),
    Interrupted(Work, Interruption),
}

/// Something that changes the disk several times.
#[derive(Clone, Debug)]
enum Work {
    /// Writes queues and index to disk, and then the checkpoint.
    FlushQueues,
    DeleteTopic(usize),
    /// Deletes the oldest file of the log, and the files that only refer to it.
    Clean,
    /// Deletes the queues whose messages are all deleted.
    CleanExpired,
    Append(Messages),
    Close,
    /// A start after the process was killed.
    Start,
    /// Cuts one message and this many more off the end of the log, as a slave does if its log differs from its
    /// master's, and stops cleanly.
    CutLog(usize),
}

/// A power cut during a [`Work`].
#[derive(Clone, Debug)]
struct Interruption {
    /// Number of changes to the disk before the cut.
    changes: u64,
    /// Messages that are sent, and the number of changes before that.
    sent: (u64, Messages),
    kept: Kept,
}

/// Decides which sectors and names a cut keeps: a seed for random answers, and how many of four are yes.
#[derive(Clone, Copy, Debug)]
struct Kept(u64, u8);

impl Kept {
    const NOTHING: Self = Self(0, 0);
    const EVERYTHING: Self = Self(1, 4);
}

fn messages(most: usize) -> impl Strategy<Value = Messages> {
    let size = prop_oneof![4 => 0..200_usize, 2 => 200..3_000_usize, 1 => 3_000..12_000_usize];
    prop::collection::vec((0..TOPICS.len(), 0..QUEUES, size), 1..most)
}

fn kept() -> impl Strategy<Value = Kept> {
    (any::<u64>(), 0..=4_u8).prop_map(|(seed, kept)| Kept(seed, kept))
}

fn work() -> impl Strategy<Value = Work> {
    prop_oneof![
        2 => Just(Work::FlushQueues),
        3 => (0..TOPICS.len()).prop_map(Work::DeleteTopic),
        1 => Just(Work::Clean),
        1 => Just(Work::CleanExpired),
    ]
}

fn interruption() -> impl Strategy<Value = Interruption> {
    let changes = || prop_oneof![3 => 0..30_u64, 1 => 30..150_u64];
    (changes(), changes(), messages(6), kept()).prop_map(|(changes, at, messages, kept)| {
        let sent = (at.min(changes), messages);
        Interruption {
            changes,
            sent,
            kept,
        }
    })
}

fn event() -> impl Strategy<Value = Event> {
    let interrupted = prop_oneof![
        8 => work(),
        1 => messages(12).prop_map(Work::Append),
        1 => Just(Work::Close),
        2 => Just(Work::Start),
        2 => (1..30_usize).prop_map(Work::CutLog),
    ];
    prop_oneof![
        8 => messages(12).prop_map(Event::Append),
        3 => Just(Event::WaitFlushed),
        3 => Just(Event::Dispatched),
        2 => work().prop_map(Event::Do),
        1 => Just(Event::Reopen),
        1 => Just(Event::Kill),
        2 => kept().prop_map(Event::Cut),
        3 => (interrupted, interruption()).prop_map(|(work, when)| Event::Interrupted(work, when)),
    ]
}

#[derive(Clone, Copy, Debug)]
struct Setup {
    /// Whether appends write to the disk, as on file systems that need new blocks for each write.
    copies: bool,
    /// Length of a queue file. It is either a few entries, so that a cut can lose some files of a queue and keep later
    /// ones, or some sectors, so that it can lose a part of a file or of an entry.
    queue_file: u64,
    ext: bool,
    /// Whether a thread flushes the queues. Without it, a missing sync shows however slow the machine is.
    flushes_queues: bool,
}

impl Setup {
    const PLAIN: Self = Self {
        copies: false,
        queue_file: 400,
        ext: false,
        flushes_queues: false,
    };
}

fn setup() -> impl Strategy<Value = Setup> {
    let queue_file = prop_oneof![Just(60), Just(400), Just(2_000)];
    (queue_file, any::<[bool; 3]>()).prop_map(|(queue_file, [copies, ext, flushes_queues])| Setup {
        copies,
        queue_file,
        ext,
        flushes_queues,
    })
}

#[derive(Clone, Debug)]
struct Stored {
    topic: usize,
    queue_id: i32,
    result: AppendResult,
    body: Vec<u8>,
    /// Whether `SYNC_FLUSH` reported that it is on disk.
    acknowledged: bool,
    /// Whether it may belong to a deleted topic.
    doubt: Doubt,
}

/// What is known about a message if the power was cut while its topic was being deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Doubt {
    None,
    /// It was sent before the deletion. Either all such messages are deleted now, or none.
    Before,
    /// It was sent during the deletion, before or after it took effect.
    Meanwhile,
}

/// Bloom filters that are long enough for several extension files.
struct LongBits;

impl FilterBits for LongBits {
    fn bits_of(&self, _record: &DispatchRecord<'_>, out: &mut Vec<u8>) {
        out.resize(6_000, 1);
    }
}

struct World {
    config: StoreConfig,
    setup: Setup,
    disk: SimulatedDisk,
    store: Option<Arc<Store>>,
    /// All messages that should be in the log, by offset.
    stored: BTreeMap<i64, Stored>,
    /// Messages of deleted topics that are still in the log. No consumer may get them.
    dead: BTreeMap<i64, Stored>,
    /// Messages below the start of the log. A cut can bring their files back.
    cleaned: BTreeMap<i64, Stored>,
    /// Topics that have no message since they were deleted.
    fresh: BTreeSet<usize>,
    /// Where the log was to be cut when the power failed.
    cutting: Option<i64>,
    number: u64,
}

/// Appends messages and waits for room for at most `patience`. Leaves out messages that are refused or have no room.
fn append_some(store: &Store, number: u64, messages: &Messages, patience: Duration) -> Vec<Stored> {
    let bodies: Vec<Vec<u8>> = (number..)
        .zip(messages)
        .map(|(number, (_, _, len))| {
            number
                .to_be_bytes()
                .into_iter()
                .cycle()
                .take(*len)
                .collect()
        })
        .collect();
    let properties: Vec<_> = (number..)
        .take(messages.len())
        .map(|number| format!("TAGS\u{1}tag{number}\u{2}KEYS\u{1}key{number}"))
        .collect();
    let appended: Vec<_> = messages
        .iter()
        .zip(&bodies)
        .zip(&properties)
        .map(|(((topic, queue_id, _), body), text)| message(TOPICS[*topic], *queue_id, body, text))
        .collect();
    let mut outcomes = Vec::new();
    let until = Instant::now() + patience;
    while let Appended::Waiting(ticket) =
        store.append(appended.get(outcomes.len()..).unwrap(), &mut outcomes)
    {
        if !store.log_store().wait_room(ticket, until) {
            break;
        }
    }
    let of = |((topic, queue_id, _), (body, outcome)): (&(usize, i32, usize), (Vec<u8>, _))| {
        let result: Result<AppendResult, _> = outcome;
        result.ok().map(|result| Stored {
            topic: *topic,
            queue_id: *queue_id,
            result,
            body,
            acknowledged: false,
            doubt: Doubt::None,
        })
    };
    messages
        .iter()
        .zip(bodies.into_iter().zip(outcomes))
        .filter_map(of)
        .collect()
}

impl World {
    fn new(flush: FlushDiskType, setup: Setup) -> Self {
        let config = StoreConfig {
            flush_disk_type: flush,
            flush_interval_commit_log_ms: 5,
            flush_interval_consume_queue_ms: if setup.flushes_queues { 5 } else { 3_600_000 },
            mapped_file_size_consume_queue: setup.queue_file,
            enable_consume_queue_ext: setup.ext,
            mapped_file_size_consume_queue_ext: 32_772,
            delete_commit_log_files_interval_ms: 0,
            delete_consume_queue_files_interval_ms: 0,
            ..small_config("/s")
        };
        let mut world = Self {
            config,
            setup,
            disk: SimulatedDisk::new(),
            store: None,
            stored: BTreeMap::new(),
            dead: BTreeMap::new(),
            cleaned: BTreeMap::new(),
            fresh: BTreeSet::new(),
            cutting: None,
            number: 0,
        };
        if setup.copies {
            world.disk.map_copies();
        }
        world.open();
        world
    }

    fn store(&self) -> &Store {
        self.store.as_ref().unwrap()
    }

    fn try_open(&self) -> Result<Arc<Store>, StoreError> {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let store = Store::open_on(&self.config, disk, StoreClock::System, |_| {})?;
        store.set_filter_bits(Some(Arc::new(LongBits)));
        Ok(Arc::new(store))
    }

    fn open(&mut self) {
        self.store = Some(self.try_open().unwrap());
    }

    fn kill(&mut self) {
        // Waits for threads that are still sending, because the last owner of the store ends the store's threads.
        let store = self.store.take().unwrap();
        crate::support::store::WAIT
            .until("the store is released", || Arc::strong_count(&store) == 1);
    }

    fn keep(&mut self, sent: Vec<Stored>) {
        for stored in sent {
            self.fresh.remove(&stored.topic);
            self.stored
                .insert(stored.result.physical_offset.get(), stored);
        }
    }

    fn append(&mut self, messages: &Messages) {
        let sent = append_some(self.store(), self.number, messages, LONG);
        assert_eq!(sent.len(), messages.len());
        self.number += messages.len() as u64;
        self.keep(sent);
    }

    fn wait_flushed(&mut self) {
        let end = self.store().log().max_offset();
        let outcome = crate::support::wait_flushed(self.store().log_store(), end);
        assert_eq!(outcome, minimq_store::FlushOutcome::Flushed);
        self.stored
            .values_mut()
            .for_each(|stored| stored.acknowledged = true);
    }

    fn wait_dispatched(&self) {
        let limit = self.store().log().dispatch_limit();
        assert!(self.store().dispatcher().wait_for(limit, LONG));
    }

    /// After an error, only some steps of the work may be done.
    fn work(&mut self, work: &Work) -> Result<(), StoreError> {
        match work {
            Work::FlushQueues => self.store().flush_queues(),
            Work::DeleteTopic(topic) => self.store().delete_topic(TOPICS[*topic]).map(drop),
            Work::Clean => {
                // If a file is deleted before it is on disk, a power cut can bring back its name without the data. It
                // is then marked as damaged.
                self.store().log_store().flush()?;
                self.store().log().delete_oldest_file()?;
                self.store().cleaner().round();
                Ok(())
            }
            Work::CleanExpired => self.store().clean_expired_queues().map(drop),
            Work::Append(messages) => {
                let patience = Duration::from_millis(100);
                let sent = append_some(self.store(), self.number, messages, patience);
                self.number += messages.len() as u64;
                self.keep(sent);
                Ok(())
            }
            Work::Close => self.store().close(),
            Work::Start => {
                self.store = Some(self.try_open()?);
                Ok(())
            }
            Work::CutLog(messages) => {
                let Some((point, _)) = self.stored.iter().nth_back(*messages) else {
                    return Ok(());
                };
                let (point, min) = (*point, log_min(self.store()));
                self.cutting = Some(point);
                if point <= min {
                    // The whole log is cut, and the messages before it were deleted with their files.
                    let deleted = self.stored.range_mut(..min);
                    deleted.for_each(|(_, stored)| stored.acknowledged = false);
                }
                self.store().log_store().cut(PhysicalOffset(point))?;
                self.store().close()
            }
        }
    }

    fn interrupt(&mut self, work: &Work, when: &Interruption) {
        match work {
            Work::Start => self.kill(),
            Work::FlushQueues | Work::Close | Work::CutLog(_) => self.wait_dispatched(),
            _ => {}
        }
        let next = |queue: &(usize, i32)| {
            let store = self.store.as_ref();
            store.map_or(0, |s| {
                s.log_store()
                    .next_queue_offset(TOPICS[queue.0], queue.1)
                    .get()
            })
        };
        let queues = (0..TOPICS.len()).flat_map(|topic| (0..QUEUES).map(move |id| (topic, id)));
        let next: BTreeMap<_, _> = queues.map(|queue| (queue, next(&queue))).collect();
        let sent = Arc::new(Mutex::new(Vec::new()));
        // If appends write to the disk, an append cannot be interrupted by another append on the same thread.
        let alone = self.setup.copies && matches!(work, Work::Append(_));
        if let Some(store) = self.store.as_ref().filter(|_| !alone) {
            let (store, sent, number) = (Arc::downgrade(store), Arc::clone(&sent), self.number);
            let (changes, messages) = when.sent.clone();
            self.number += messages.len() as u64;
            self.disk.before_change(changes, move || {
                if let Some(store) = store.upgrade() {
                    // Does not wait for room, because this may be the thread that makes room.
                    *sent.lock() = append_some(&store, number, &messages, Duration::ZERO);
                }
            });
        }
        self.disk.fail_power_before(when.changes);
        let result = self.work(work);
        let failed = self.disk.has_power_failed();
        assert!(failed || result.is_ok(), "{result:?}");
        if let Work::DeleteTopic(topic) = work {
            self.deleted(*topic, result.is_ok());
        }
        if self.store.is_some() {
            // Threads of the store continue until the cut.
            self.disk.fail_power_before(0);
            self.kill();
        }
        let mut restarted_queues = BTreeSet::new();
        let mut sent = std::mem::take(&mut *sent.lock());
        for stored in &mut sent {
            let queue = (stored.topic, stored.queue_id);
            if stored.result.queue_offset.get() < next[&queue] {
                restarted_queues.insert(queue);
            }
            if matches!(work, Work::DeleteTopic(topic) if *topic == stored.topic)
                && !restarted_queues.contains(&queue)
            {
                stored.doubt = Doubt::Meanwhile;
            }
        }
        self.keep(sent);
        self.cut(when.kept);
    }

    /// `surely` is false if the deletion may have failed.
    fn deleted(&mut self, topic: usize, surely: bool) {
        if !surely {
            let all = self
                .stored
                .values_mut()
                .filter(|stored| stored.topic == topic);
            all.for_each(|stored| stored.doubt = Doubt::Before);
            return;
        }
        let (dead, kept): (BTreeMap<_, _>, _) = std::mem::take(&mut self.stored)
            .into_iter()
            .partition(|(_, stored)| stored.topic == topic);
        self.dead.extend(dead);
        self.stored = kept;
        self.fresh.insert(topic);
    }

    /// Cuts the power, starts and checks the store, appends a message each to TopicA/0 and TopicB/1, and checks again.
    fn cut(&mut self, Kept(seed, kept): Kept) {
        let mut random = seed | 1;
        self.disk = self.disk.cut(|| {
            // xorshift64. Any fixed sequence is good enough.
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            (random >> 33) % 4 < u64::from(kept)
        });
        self.open();
        self.check();
        self.append(&vec![(0, 0, 10), (1, 1, 20)]);
        self.check();
    }

    fn happen(&mut self, event: &Event) {
        match event {
            Event::Append(messages) => self.append(messages),
            Event::WaitFlushed => self.wait_flushed(),
            Event::Dispatched => self.wait_dispatched(),
            Event::Do(work) => {
                self.work(work).unwrap();
                if let Work::DeleteTopic(topic) = work {
                    self.deleted(*topic, true);
                }
            }
            Event::Reopen => {
                self.store().close().unwrap();
                self.kill();
                self.open();
                self.check_all("a clean stop loses nothing");
            }
            Event::Kill => {
                self.kill();
                self.open();
                self.check_all("the end of a process loses nothing");
            }
            Event::Cut(kept) => {
                self.kill();
                self.cut(*kept);
            }
            Event::Interrupted(work, when) => self.interrupt(work, when),
        }
    }

    fn check_all(&mut self, why: &str) {
        let min = log_min(self.store());
        let all = self.stored.range(min..).count();
        self.check();
        assert_eq!(self.stored.len(), all, "{why}");
    }

    /// Compares log, queues and index with the messages that were stored. Forgets messages that the log has lost.
    fn check(&mut self) {
        let store = self.store.as_ref().unwrap();
        if self.config.flush_disk_type == FlushDiskType::SyncFlush {
            let end = store.log().max_offset();
            assert_eq!(
                crate::support::wait_flushed(store.log_store(), end),
                minimq_store::FlushOutcome::Flushed
            );
        }
        assert!(store.dispatcher().wait_for(store.log().max_offset(), LONG));
        let end = store.log().max_offset().get();
        let min = log_min(store);
        let report = store.log_store().report();
        if self.config.flush_disk_type == FlushDiskType::AsyncFlush {
            assert_eq!(report.damaged, [], "a power cut leaves no hole");
        }
        let lost_end = store.log_store().damage().lost_end();
        assert_eq!(lost_end, None, "a cut takes only what was not synced");
        if let Some(point) = self.cutting.take().filter(|point| end <= *point) {
            drop(self.stored.split_off(&point));
            drop(self.dead.split_off(&point));
        }
        for all in [&mut self.stored, &mut self.cleaned] {
            all.values_mut().for_each(|stored| {
                stored.acknowledged &= stored.result.physical_offset.get() >= min
            });
        }
        // The start of the log may have moved either way, so `stored` and `cleaned` are divided at `min` again.
        let mut below = std::mem::take(&mut self.stored);
        let mut stored_all = below.split_off(&min);
        below.append(&mut self.cleaned);
        stored_all.append(&mut below.split_off(&min));
        (self.stored, self.cleaned) = (stored_all, below);

        // Every record in the log must be one that was stored there, with the same bytes.
        let (mut found, mut found_dead) = (BTreeMap::new(), BTreeMap::new());
        let mut scanner = LogScanner::over(Arc::clone(store.log()), min);
        loop {
            let at = scanner.position();
            if let Some(range) = store
                .log_store()
                .damage()
                .ranges()
                .iter()
                .find(|range| range.from.get() <= at && at < range.to.get())
            {
                scanner.seek(range.to.get());
                continue;
            }
            match scanner.step(end).unwrap() {
                Step::Record(record) => {
                    let dead = self.dead.get(&at);
                    let stored = (self.stored.get(&at).or(dead))
                        .unwrap_or_else(|| panic!("invented: {record:?}, {report:?}"));
                    assert_eq!(record.body(), stored.body);
                    assert_eq!(record.topic(), TOPICS[stored.topic]);
                    assert_eq!(record.queue_offset(), stored.result.queue_offset.get());
                    let found = if dead.is_some() {
                        &mut found_dead
                    } else {
                        &mut found
                    };
                    found.insert(at, stored.clone());
                }
                Step::EndOfFile => {}
                Step::CaughtUp if at >= end => break,
                other => panic!("{other:?} at {at}, {report:?}"),
            }
        }
        Self::resolve(store, &mut found, &mut found_dead);
        for (at, stored) in &self.stored {
            if !found.contains_key(at) && !found_dead.contains_key(at) {
                let marked = store.log_store().damage().contains(PhysicalOffset(*at));
                assert!(
                    !stored.acknowledged,
                    "acknowledged and lost: {stored:?}, {report:?}"
                );
                assert!(
                    marked || *at >= end,
                    "lost in the middle and not told: {stored:?}, {report:?}"
                );
            }
        }

        // The queues must contain exactly the records of the log, with their offsets.
        for (topic, name) in TOPICS.iter().enumerate() {
            for queue_id in 0..QUEUES {
                let expected: Vec<_> = found
                    .values()
                    .filter(|stored| stored.topic == topic && stored.queue_id == queue_id)
                    .map(|stored| {
                        (
                            stored.result.queue_offset.get(),
                            stored.result.physical_offset.get(),
                        )
                    })
                    .collect();
                assert_eq!(
                    queue_of(store, name, queue_id),
                    expected,
                    "{name}/{queue_id}, {report:?}"
                );
                let next = store.log_store().next_queue_offset(name, queue_id).get();
                assert!(expected.last().is_none_or(|(number, _)| *number < next));
                assert_eq!(
                    store.reader().max_offset(name, queue_id).get(),
                    next,
                    "{name}/{queue_id}"
                );
                assert!(
                    next == 0 || !self.fresh.contains(&topic),
                    "{name}/{queue_id} {next}"
                );
            }
        }

        // The index must have every record under its key. It may have to be built again from the start of the log.
        let indexed = store.indexer().unwrap();
        assert!(indexed.wait_for(store.dispatcher().position(), LONG));
        for stored in found.values() {
            let LogRead::Found(bytes) = store
                .log()
                .read(
                    stored.result.physical_offset,
                    stored.result.size as usize,
                    true,
                )
                .unwrap()
            else {
                panic!("unreadable")
            };
            let view = minimq_protocol::message::MessageView::parse(bytes).unwrap();
            let result = store
                .query(TOPICS[stored.topic], view.keys().unwrap(), 64, 0, i64::MAX)
                .unwrap();
            let places: Vec<_> = result
                .records
                .iter()
                .map(|record| {
                    minimq_protocol::message::RecordRef::parse_slice(record)
                        .unwrap()
                        .physical_offset()
                })
                .collect();
            assert!(
                places.contains(&stored.result.physical_offset.get()),
                "{:?} {places:?}",
                view.keys()
            );
        }
        self.dead.retain(|at, _| *at < min);
        self.dead.append(&mut found_dead);
        self.stored = found;
    }

    /// If it is unknown whether a topic was deleted, finds out from its queues.
    fn resolve(
        store: &Store,
        found: &mut BTreeMap<i64, Stored>,
        found_dead: &mut BTreeMap<i64, Stored>,
    ) {
        let topics: BTreeSet<_> = found
            .values()
            .filter(|stored| stored.doubt != Doubt::None)
            .map(|stored| stored.topic)
            .collect();
        for topic in topics {
            let in_queues: BTreeSet<_> = (0..QUEUES)
                .flat_map(|queue_id| queue_of(store, TOPICS[topic], queue_id))
                .map(|(_, at)| at)
                .collect();
            let (alive, dead): (Vec<_>, Vec<_>) = found
                .iter()
                .filter(|(_, stored)| stored.topic == topic && stored.doubt == Doubt::Before)
                .map(|(at, _)| *at)
                .partition(|at| in_queues.contains(at));
            assert!(
                alive.is_empty() || dead.is_empty(),
                "{} is deleted in part: {alive:?} and not {dead:?}",
                TOPICS[topic]
            );
            let dead = found.extract_if(.., |at, stored| {
                stored.topic == topic && stored.doubt != Doubt::None && !in_queues.contains(at)
            });
            found_dead.extend(dead);
        }
        found
            .values_mut()
            .chain(found_dead.values_mut())
            .for_each(|stored| stored.doubt = Doubt::None);
    }
}

/// Records the tags codes of entries. If a unit cannot be read, there is none.
#[derive(Default)]
struct TagsCodes(Vec<i64>);

impl MessageFilter for TagsCodes {
    fn matches_entry(
        &mut self,
        tags_code: Option<i64>,
        _unit: Option<&minimq_store::consume_queue::ExtUnit>,
    ) -> bool {
        self.0.extend(tags_code);
        true
    }
}

/// The start of the log; without any file, its end.
fn log_min(store: &Store) -> i64 {
    match store.log().min_offset().get() {
        min @ 0.. => min,
        _ => store.log().max_offset().get(),
    }
}

/// Queue offset and log offset of every message that a consumer of the queue gets.
fn queue_of(store: &Store, topic: &str, queue_id: i32) -> Vec<(i64, i64)> {
    let mut codes = TagsCodes::default();
    let messages = messages_of(store, topic, queue_id, &mut codes);
    let expected: Vec<_> = messages.iter().map(|m| tags_code(m.tags())).collect();
    assert_eq!(codes.0, expected, "{topic}/{queue_id}");
    let place = |message: &MessageView| (message.queue_offset(), message.physical_offset());
    messages.iter().map(place).collect()
}

fn config() -> ProptestConfig {
    ProptestConfig {
        cases: 48,
        max_shrink_iters: 200,
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn sync_flush_keeps_every_acknowledged_message(
        setup in setup(),
        events in prop::collection::vec(event(), 1..40),
    ) {
        let mut world = World::new(FlushDiskType::SyncFlush, setup);
        events.iter().for_each(|event| world.happen(event));
    }

    #[test]
    fn async_flush_keeps_the_start_of_the_log_and_reports_what_is_lost(
        setup in setup(),
        events in prop::collection::vec(event(), 1..40),
    ) {
        let mut world = World::new(FlushDiskType::AsyncFlush, setup);
        events.iter().for_each(|event| world.happen(event));
    }
}

#[test]
fn a_log_can_be_cut_at_a_message_whose_file_was_deleted() {
    let mut world = World::new(FlushDiskType::SyncFlush, Setup::PLAIN);
    let big: Messages = (0..6).map(|_| (0, 0, 9_000)).collect();
    let events = [
        Event::Append(big),
        Event::WaitFlushed,
        Event::Dispatched,
        Event::Do(Work::Clean),
        Event::Interrupted(
            Work::CutLog(5),
            Interruption {
                // More changes than the work makes, so the power fails after it.
                changes: 1_000,
                sent: (1_000, vec![]),
                kept: Kept::EVERYTHING,
            },
        ),
    ];
    events.iter().for_each(|event| world.happen(event));
}

/// A closed store with ten messages in one queue. Its next start truncates the last eight.
fn world_that_is_about_to_truncate(setup: Setup) -> World {
    let mut world = World::new(FlushDiskType::SyncFlush, setup);
    world.append(&vec![(0, 0, 500); 10]);
    world.wait_flushed();
    world.wait_dispatched();
    world.work(&Work::CutLog(7)).unwrap();
    world.kill();
    world
}

/// Entries that came back would show a log that has lost its end, and readers would skip new messages in that range.
#[test]
fn the_entries_of_a_truncated_log_do_not_come_back_after_a_power_cut() {
    // The entries are erased in the middle of a file, or go with whole files.
    for queue_file in [400, 60] {
        let mut world = world_that_is_about_to_truncate(Setup {
            queue_file,
            ..Setup::PLAIN
        });
        world.open();
        world.check();
        world.happen(&Event::Cut(Kept::NOTHING));
        assert_eq!(queue_of(world.store(), TOPICS[0], 0).len(), 3);
    }
}

/// Kills a start that truncates before each of its changes to the disk in turn. `check` gets the store after the next
/// start.
fn after_each_killed_truncation(setup: Setup, check: impl Fn(&mut World)) {
    for changes in 0.. {
        let mut world = world_that_is_about_to_truncate(setup);
        world.disk.fail_power_before(changes);
        let has_started = world.try_open().is_ok();
        // The disk keeps what is not synced, as it does after a kill.
        world.disk.heal();
        world.open();
        world.check();
        check(&mut world);
        if has_started {
            return;
        }
    }
}

#[test]
fn entries_that_a_killed_start_has_erased_do_not_come_back_either() {
    after_each_killed_truncation(Setup::PLAIN, |world| {
        world.happen(&Event::Cut(Kept::NOTHING))
    });
}

#[test]
fn a_file_that_a_killed_start_has_left_short_does_not_set_the_size_of_files() {
    for ext in [false, true] {
        let setup = Setup {
            ext,
            ..Setup::PLAIN
        };
        after_each_killed_truncation(setup, |world| {
            world.store().flush_queues().unwrap();
            let file = "/s/consumequeue/TopicA/0/00000000000000000000";
            let content = world.disk.content(file.as_ref()).unwrap();
            assert_eq!(content.len() as u64, setup.queue_file);
        });
    }
}

/// Below the checkpoint's entered offset, a record whose queue has no files counts as deleted.
#[test]
fn messages_in_the_place_of_lost_ones_are_not_taken_for_those_of_a_deleted_topic() {
    let mut world = World::new(FlushDiskType::AsyncFlush, Setup::PLAIN);
    world.config.flush_interval_commit_log_ms = 3_600_000;
    world.happen(&Event::Reopen);
    // The checkpoint covers the entry of a message that the cut then takes.
    world.append(&vec![(2, 0, 1_000)]);
    world.wait_dispatched();
    world.work(&Work::FlushQueues).unwrap();
    world.happen(&Event::Cut(Kept::NOTHING));
    world.happen(&Event::Kill);
    world.store().log_store().checkpoint().write().unwrap();
    world.happen(&Event::Kill);
    assert_eq!(queue_of(world.store(), TOPICS[0], 0).len(), 1);
}
