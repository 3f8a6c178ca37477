//! Helpers for tests with a whole store: opening it on a simulated disk, writing, and reading as a consumer does.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use minimq_protocol::message::MessageView;
use minimq_store::io::{Disk, SimulatedDisk};
use minimq_store::{
    AppendMessage, AppendResult, Appended, Blocking, GetRequest, MessageFilter, NoFilter,
    PhysicalOffset, QueueOffset, Store, StoreClock, StoreConfig,
};
use minimq_testkit::wait::Within;

/// A time limit that no working test reaches.
pub const LONG: Duration = Duration::from_secs(60);

/// Waits until the spare file behind so many log files is complete. It has its name before it has its size.
pub fn wait_for_spare_after(store: &Store, files: u64) {
    let made = &store.log_store().counters().files_made;
    WAIT.until("the spare file is ready", || {
        made.load(Ordering::Relaxed) == files + 1
    });
}

pub fn open(config: &StoreConfig, disk: &Arc<dyn Disk>) -> Store {
    Store::open_on(config, Arc::clone(disk), StoreClock::System, |_| {}).unwrap()
}

pub fn simulated() -> (SimulatedDisk, Arc<dyn Disk>) {
    let disk = SimulatedDisk::new();
    (disk.clone(), Arc::new(disk))
}

pub fn append(store: &Store, message: AppendMessage<'_>) -> AppendResult {
    let mut outcomes = Vec::new();
    store.append_blocking(&[message], &mut outcomes);
    outcomes.remove(0).unwrap()
}

/// Waits until all that was appended can be read.
pub fn dispatched(store: &Store) {
    assert!(store.dispatcher().wait_for(store.log().max_offset(), LONG));
}

pub const WAIT: Within = Within(LONG);

/// All messages that a consumer of a queue gets.
pub fn messages(store: &Store, topic: &str, queue_id: i32) -> Vec<MessageView> {
    messages_of(store, topic, queue_id, &mut NoFilter)
}

pub fn messages_of(
    store: &Store,
    topic: &str,
    queue_id: i32,
    filter: &mut dyn MessageFilter,
) -> Vec<MessageView> {
    let mut messages = Vec::new();
    let reader = store.reader();
    let mut offset = reader.min_offset(topic, queue_id);
    while offset < reader.max_offset(topic, queue_id) {
        let request = GetRequest {
            topic,
            queue_id,
            offset,
            max_count: 32,
            max_bytes: usize::MAX,
        };
        let mut records = Vec::new();
        let result = reader
            .get(&request, filter, Blocking::Allowed, &mut records)
            .unwrap();
        messages.extend(records.into_iter().map(|r| MessageView::parse(r).unwrap()));
        assert!(result.next_begin_offset > offset, "{result:?}");
        offset = QueueOffset(result.next_begin_offset.get());
    }
    messages
}

pub fn bodies(store: &Store, topic: &str, queue_id: i32) -> Vec<String> {
    let body = |message: &MessageView| String::from_utf8(message.body().to_vec()).unwrap();
    messages(store, topic, queue_id).iter().map(body).collect()
}

pub fn log_bytes(store: &Store, from: i64) -> Vec<u8> {
    let mut bytes = vec![0; (store.log().max_offset().get() - from) as usize];
    let mut done = 0;
    while done < bytes.len() {
        let at = PhysicalOffset(from + done as i64);
        done += match store.log().hot_span(at) {
            Some(span) => {
                bytes[done..done + span.len()].copy_from_slice(&span);
                span.len()
            }
            None => store
                .log()
                .read_cold(at, &mut bytes[done..], true)
                .unwrap()
                .unwrap(),
        };
    }
    bytes
}

/// Appends a part of a master's log to `copy` at `at`, and waits for room if necessary.
pub fn copy_log(copy: &Store, mut at: PhysicalOffset, mut bytes: &[u8]) {
    loop {
        let appended = copy.log_store().append_records(at, bytes).unwrap();
        let Appended::Waiting(ticket) = appended else {
            return;
        };
        assert!(copy.log_store().wait_room(ticket, Instant::now() + LONG));
        let end = copy.log().max_offset();
        if end > at {
            bytes = &bytes[(end.get() - at.get()) as usize..];
            at = end;
        }
    }
}
