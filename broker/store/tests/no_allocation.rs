//! Appending allocates nothing, except for scratch memory that is kept. Reading allocates no more than a record can
//! need, even if an entry is damaged, and the scrub no more than the index's entries need.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use minimq_store::scrub::ScrubPass;
use minimq_store::{Author, Store, StoreConfig};

use crate::support::store::{WAIT, bodies, dispatched};
use crate::support::{message, open, real, small_config};

/// Counts the allocations of the current thread and records the largest one.
struct Counting;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
    static LONGEST: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: every call is passed to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let _ = ALLOCATIONS.try_with(|count| count.set(count.get() + 1));
        let _ = LONGEST.try_with(|longest| longest.set(longest.get().max(layout.size())));
        // SAFETY: the caller fulfils the conditions.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the caller fulfils the conditions.
        unsafe { System.dealloc(memory, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

#[test]
fn appending_allocates_nothing_after_its_scratch_memory_has_grown() {
    let folder = tempfile::tempdir().unwrap();
    let mut config = small_config(folder.path());
    config.mapped_file_size_commit_log = 16 << 20;
    let (log, _) = open(&config, &real());
    let body = vec![b'x'; 1000];
    let properties = "KEYS\u{1}k\u{2}TAGS\u{1}TagA";
    let messages: Vec<_> = (0..32)
        .map(|index| message(["A", "B"][index % 2], (index % 4) as i32, &body, properties))
        .collect();
    let mut outcomes = Vec::with_capacity(64);
    // Creates the queues and the scratch memory.
    for at_once in [1, 32] {
        log.append_blocking_as(Author::Producer, &messages[..at_once], &mut outcomes);
        outcomes.clear();
    }
    let before = ALLOCATIONS.get();
    for round in 0..200 {
        log.append_blocking_as(
            Author::Producer,
            &messages[..if round % 2 == 0 { 1 } else { 32 }],
            &mut outcomes,
        );
        assert!(outcomes.iter().all(Result::is_ok));
        outcomes.clear();
    }
    assert_eq!(ALLOCATIONS.get() - before, 0);
    log.close().unwrap();
}

#[test]
fn an_entry_with_a_wrong_length_is_corrected_without_a_large_allocation() {
    let folder = tempfile::tempdir().unwrap();
    let config = StoreConfig {
        hot_window_bytes: 1,
        ..small_config(folder.path())
    };
    let store = Store::open(&config, |_| {}).unwrap();
    let expected: Vec<_> = (0..300).map(|number| format!("{number:0300}")).collect();
    let mut outcomes = Vec::new();
    for body in &expected {
        store.append_blocking(&[message("t", 0, body.as_bytes(), "")], &mut outcomes);
    }
    dispatched(&store);
    store.flush_queues().unwrap();
    let path = folder.path().join(format!("consumequeue/t/0/{:020}", 0));
    let mut bytes = std::fs::read(&path).unwrap();
    let wrong = [(3, i32::MAX), (5, i32::MAX / 2), (7, 16 * 1024), (9, -7)];
    for (number, len) in wrong {
        // An entry has 20 bytes, and the record's length follows the 8 of its log offset.
        bytes[number * 20 + 8..][..4].copy_from_slice(&len.to_be_bytes());
    }
    std::fs::write(&path, bytes).unwrap();
    LONGEST.set(0);
    let read = bodies(&store, "t", 0);
    assert!(LONGEST.get() <= 1 << 20, "{} bytes at once", LONGEST.get());
    assert!(read == expected, "{read:?}");
    store.close().unwrap();
}

#[test]
fn the_scrub_of_a_small_index_needs_little_memory() {
    let folder = tempfile::tempdir().unwrap();
    let config = StoreConfig {
        max_hash_slot_num: StoreConfig::new(folder.path()).max_hash_slot_num,
        ..small_config(folder.path())
    };
    let store = Store::open(&config, |_| {}).unwrap();
    store.append_blocking(&[message("t", 0, b"body", "KEYS\u{1}k")], &mut Vec::new());
    dispatched(&store);
    WAIT.until("the key is in the index", || {
        store.query("t", "k", 1, 0, i64::MAX).unwrap().records.pop()
    });
    LONGEST.set(0);
    let mut pass = ScrubPass::begin(&store);
    while !pass.is_finished() {
        pass.advance(&store, 1 << 20).unwrap();
    }
    assert!(LONGEST.get() <= 2 << 20, "{} bytes at once", LONGEST.get());
    let rebuilds = &store.log_store().counters().index_rebuilds;
    assert_eq!(rebuilds.load(std::sync::atomic::Ordering::Relaxed), 0);
    store.close().unwrap();
}
