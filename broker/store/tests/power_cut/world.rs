//! A store on a simulated disk, and a model of the messages that it must have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use minimq_store::io::{Disk, SimulatedDisk};
use minimq_store::{
    AppendResult, Appended, DispatchRecord, FilterBits, FlushDiskType, PhysicalOffset, Store,
    StoreClock, StoreConfig, StoreError,
};
use parking_lot::Mutex;

use super::check::log_min;
use super::history::{Event, Interruption, Kept, Messages, QUEUES, Setup, TOPICS, Work};
use crate::support::store::LONG;
use crate::support::{message, small_config};

#[derive(Clone, Debug)]
pub(super) struct Stored {
    pub(super) topic: usize,
    pub(super) queue_id: i32,
    pub(super) result: AppendResult,
    pub(super) body: Vec<u8>,
    /// Whether `SYNC_FLUSH` reported that it is on disk.
    pub(super) acknowledged: bool,
    /// Whether it may belong to a deleted topic.
    pub(super) doubt: Doubt,
}

/// What is known about a message if the power was cut while its topic was being deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Doubt {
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

pub(super) struct World {
    pub(super) config: StoreConfig,
    setup: Setup,
    pub(super) disk: SimulatedDisk,
    pub(super) store: Option<Arc<Store>>,
    /// All messages that should be in the log, by offset.
    pub(super) stored: BTreeMap<i64, Stored>,
    /// Messages of deleted topics that are still in the log. No consumer may get them.
    pub(super) dead: BTreeMap<i64, Stored>,
    /// Messages below the start of the log. A cut can bring their files back.
    pub(super) cleaned: BTreeMap<i64, Stored>,
    /// Topics that have no message since they were deleted.
    pub(super) fresh: BTreeSet<usize>,
    /// Where the log was to be cut when the power failed.
    pub(super) cutting: Option<i64>,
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
    pub(super) fn new(flush: FlushDiskType, setup: Setup) -> Self {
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

    pub(super) fn store(&self) -> &Store {
        self.store.as_ref().unwrap()
    }

    pub(super) fn try_open(&self) -> Result<Arc<Store>, StoreError> {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let store = Store::open_on(&self.config, disk, StoreClock::System, |_| {})?;
        store.set_filter_bits(Some(Arc::new(LongBits)));
        Ok(Arc::new(store))
    }

    pub(super) fn open(&mut self) {
        self.store = Some(self.try_open().unwrap());
    }

    pub(super) fn kill(&mut self) {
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

    pub(super) fn append(&mut self, messages: &Messages) {
        let sent = append_some(self.store(), self.number, messages, LONG);
        assert_eq!(sent.len(), messages.len());
        self.number += messages.len() as u64;
        self.keep(sent);
    }

    pub(super) fn wait_flushed(&mut self) {
        let end = self.store().log().max_offset();
        let outcome = crate::support::wait_flushed(self.store().log_store(), end);
        assert_eq!(outcome, minimq_store::FlushOutcome::Flushed);
        self.stored
            .values_mut()
            .for_each(|stored| stored.acknowledged = true);
    }

    pub(super) fn wait_dispatched(&self) {
        let limit = self.store().log().dispatch_limit();
        assert!(self.store().dispatcher().wait_for(limit, LONG));
    }

    /// After an error, only some steps of the work may be done.
    pub(super) fn work(&mut self, work: &Work) -> Result<(), StoreError> {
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
    pub(super) fn cut(&mut self, Kept(seed, kept): Kept) {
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

    pub(super) fn happen(&mut self, event: &Event) {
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
}
