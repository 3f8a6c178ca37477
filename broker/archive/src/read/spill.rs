//! A temporary local file that caches compressed blocks. A consumer needs its current block for many pulls, so without
//! the file, an evicted block would be downloaded again for each pull.
//!
//! The file is a ring of fixed-size slots. A block's checksum reveals whether its slot was overwritten during a read.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::cache::Key;
use crate::segment::{BLOCK_LENGTH, Block, BlockInfo};

/// Room for a compressed block, which is slightly longer than `BLOCK_LENGTH` if its bytes are random. A block that does
/// not fit needs no caching: it holds a single record, which one pull consumes.
const SLOT_LENGTH: usize = BLOCK_LENGTH + 4096;
const MAX_SLOTS: usize = 4096;
/// Slots for each consumer, so that fast consumers do not immediately overwrite the blocks of slow ones.
const SLOTS_PER_CONSUMER: usize = 4;
/// The file is closed once it has not been needed for this long.
const IDLE_PERIOD: Duration = Duration::from_secs(60);

/// Where a reader may keep blocks on a local disk.
pub struct SpillSpace {
    /// The folder for the file. The file is unlinked right after its creation, so a crash does not leave it behind.
    pub folder: PathBuf,
    /// Returns the current limit on the file's size.
    pub max_bytes: Box<dyn Fn() -> u64 + Send + Sync>,
}

pub(super) struct Spill {
    space: SpillSpace,
    /// `None` while spilling is inactive, because the memory cache is sufficient.
    ring: Mutex<Option<Ring>>,
}

#[derive(Default)]
struct Ring {
    file: Option<Arc<File>>,
    target_slots: usize,
    slots: HashMap<Key, usize>,
    /// The reverse of `slots`.
    keys: HashMap<usize, Key>,
    next_slot: usize,
    /// Whether the ring was activated or read since the last idle check.
    was_needed: bool,
}

impl Spill {
    pub(super) fn new(space: SpillSpace) -> Arc<Self> {
        Arc::new(Self {
            space,
            ring: Mutex::default(),
        })
    }

    pub(super) fn activate(self: &Arc<Self>, consumers: usize, runtime: &Handle) {
        let mut ring = self.ring.lock();
        let ring = ring.get_or_insert_with(|| {
            runtime.spawn(Self::close_when_idle(Arc::downgrade(self)));
            Ring::default()
        });
        ring.target_slots = consumers
            .saturating_mul(SLOTS_PER_CONSUMER)
            .clamp(ring.target_slots, MAX_SLOTS);
        ring.was_needed = true;
    }

    async fn close_when_idle(spill: Weak<Self>) {
        loop {
            tokio::time::sleep(IDLE_PERIOD).await;
            let Some(spill) = spill.upgrade() else {
                return;
            };
            // Clear `was_needed` for the next period, and take the ring out if it was not needed in this one.
            let idle_ring = spill
                .ring
                .lock()
                .take_if(|ring| !std::mem::take(&mut ring.was_needed));
            if idle_ring.is_some() {
                // Closing the unlinked file frees its disk space, which can block.
                tokio::task::spawn_blocking(|| drop(idle_ring));
                return;
            }
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.ring.lock().is_some()
    }

    pub(super) fn has(&self, key: Key) -> bool {
        self.with_ring(|ring| ring.slots.get(&key).copied())
            .is_some()
    }

    /// Stores a block, with blocking I/O. A failure is ignored, because it only costs another download, and the
    /// broker's health check reports thrashing.
    pub(super) fn put(&self, key: Key, compressed: &[u8]) {
        if compressed.len() <= SLOT_LENGTH && self.try_put(key, compressed).is_none() {
            self.with_ring(|ring| ring.slots.remove(&key));
        }
    }

    /// Returns `None` if spilling is inactive, the size limit allows no slot, or the write fails.
    fn try_put(&self, key: Key, compressed: &[u8]) -> Option<()> {
        let max_slots = (self.space.max_bytes)() as usize / SLOT_LENGTH;
        let slot = self.with_ring(|ring| {
            let slot_count = ring.target_slots.min(max_slots);
            let slot = ring.next_slot.checked_rem(slot_count)?;
            ring.next_slot = slot + 1;
            if let Some(overwritten) = ring.keys.insert(slot, key) {
                ring.slots.remove(&overwritten);
            }
            ring.slots.insert(key, slot);
            Some(slot)
        })?;
        self.get_or_create_file()?
            .write_all_at(compressed, slot_offset(slot))
            .ok()
    }

    /// Reads a block, with blocking I/O. Returns `None` if the block is absent, unreadable or overwritten.
    pub(super) fn get(&self, key: Key, info: &BlockInfo) -> Option<Block> {
        let slot = self.with_ring(|ring| {
            ring.was_needed = true;
            ring.slots.get(&key).copied()
        })?;
        let mut compressed = vec![0; info.compressed_length as usize];
        self.get_or_create_file()?
            .read_exact_at(&mut compressed, slot_offset(slot))
            .ok()?;
        Block::decompress(info, &compressed).ok()
    }

    fn get_or_create_file(&self) -> Option<Arc<File>> {
        self.with_ring(|ring| ring.file.clone()).or_else(|| {
            let created = self.create_file().ok()?;
            self.with_ring(|ring| Some(ring.file.get_or_insert(created.into()).clone()))
        })
    }

    fn create_file(&self) -> io::Result<File> {
        let path = self
            .space
            .folder
            .join(format!("archive.{:x}.tmp", fastrand::u64(..)));
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        std::fs::remove_file(path)?;
        Ok(file)
    }

    fn with_ring<T>(&self, work: impl FnOnce(&mut Ring) -> Option<T>) -> Option<T> {
        work(self.ring.lock().as_mut()?)
    }
}

fn slot_offset(slot: usize) -> u64 {
    (slot * SLOT_LENGTH) as u64
}
