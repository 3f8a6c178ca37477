//! Damages files, and checks that a replica recovers. It must restore the affected records, and must never let a
//! consumer skip one.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use fastrand::Rng;
use minimq_journal::is_journal_record;
use minimq_protocol::message::{Verdict, VerifyBody, check};
use minimq_protocol::name::JOURNAL_TOPIC;
use minimq_store::io::{Disk, SimulatedDisk};
use minimq_store::{
    Blocking, GetRequest, NoFilter, PhysicalOffset, QueueOffset, Store, StoreClock, StoreConfig,
    StoreError,
};

use crate::services::Broker;

/// The size of a zeroed block. It is small because the simulation's files are.
const BLOCK_SIZE: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DamageKind {
    FlipBit,
    ZeroBlock,
    Truncate,
    Delete,
}

impl DamageKind {
    pub(super) const ALL: [Self; 4] =
        [Self::FlipBit, Self::ZeroBlock, Self::Truncate, Self::Delete];

    /// Damages a file at a random position before its trailing zeros, and returns that position. Returns `None` if the
    /// file is missing or all zeros.
    pub(super) fn apply(self, disk: &SimulatedDisk, path: &Path, rng: &mut Rng) -> Option<usize> {
        let mut bytes = disk.content(path)?;
        let at = rng.usize(..=bytes.iter().rposition(|byte| *byte != 0)?);
        match self {
            Self::FlipBit => bytes[at] ^= 1 << rng.u8(..8),
            Self::ZeroBlock => bytes.chunks_mut(BLOCK_SIZE).nth(at / BLOCK_SIZE)?.fill(0),
            Self::Truncate => bytes.truncate(at),
            Self::Delete => return disk.remove_file(path).ok().map(|()| 0),
        }
        disk.put(path, bytes);
        Some(at)
    }

    /// The byte range that this damage affects when applied at `at`.
    pub(super) fn extent(self, at: usize, file_len: usize) -> Range<usize> {
        match self {
            Self::FlipBit => at..at + 1,
            Self::ZeroBlock => at / BLOCK_SIZE * BLOCK_SIZE..(at / BLOCK_SIZE + 1) * BLOCK_SIZE,
            Self::Truncate | Self::Delete => at..file_len,
        }
    }
}

/// The files in which a store lists the damaged ranges of its commit log.
pub(super) const DAMAGE_LIST_FILES: [&str; 2] = ["damaged", "unrepaired"];

/// Opens a store. If that fails on one of the `DAMAGE_LIST_FILES`, removes them and retries, as the error message
/// advises.
pub(super) fn open_as_advised(
    disk: &SimulatedDisk,
    config: &StoreConfig,
) -> Result<Store, StoreError> {
    let open = || Store::open_on(config, Arc::new(disk.clone()), StoreClock::System, |_| {});
    let lists = DAMAGE_LIST_FILES.map(|name| config.store_path_root_dir.join(name));
    match open() {
        Err(StoreError::Io { path, .. }) if lists.contains(&path) => {
            for list in lists.iter().filter(|list| disk.exists(list)) {
                disk.remove_file(list).unwrap();
            }
            open()
        }
        opened => opened,
    }
}

/// A commit log record that damage may have hit, with what is needed to verify it later.
#[derive(Clone, Debug)]
pub(super) struct RecordAtRisk {
    pub(super) log_offset: i64,
    len: usize,
    checksum: u32,
    topic: String,
    queue_id: i32,
    queue_offset: QueueOffset,
    /// The log offset of the second byte of the record's body.
    pub(super) body_byte_offset: u64,
    pub(super) is_of_journal: bool,
}

impl RecordAtRisk {
    /// The records with a body of at least two bytes in the log file that begins at `base`.
    pub(super) fn all_in(file: &[u8], base: u64) -> Vec<Self> {
        let mut records = Vec::new();
        let mut at = 0;
        while let Verdict::Whole(record) = check(&file[at..], VerifyBody::Crc) {
            if let Some(byte) = record.body().get(1) {
                records.push(Self {
                    log_offset: record.physical_offset(),
                    len: record.size(),
                    checksum: crc32fast::hash(record.raw()),
                    topic: record.topic().to_owned(),
                    queue_id: record.queue_id(),
                    queue_offset: QueueOffset(record.queue_offset()),
                    // `byte` points into `file`, so the difference of the addresses is its position in the file.
                    body_byte_offset: base
                        + (std::ptr::from_ref(byte).addr() - file.as_ptr().addr()) as u64,
                    is_of_journal: is_journal_record(&record),
                });
            }
            at += record.size();
        }
        records
    }

    /// Reads the record from the log and through its consume queue. Returns true if it is intact, expired or deleted,
    /// and false if a consumer would still have to wait. Panics if the broker skips it or returns other bytes.
    pub(super) fn is_recovered_at(&self, broker: &Broker, expired_below: i64) -> bool {
        let store = &broker.store;
        // Wait while the broker knows of unrepaired damage, holds back messages that are not durable yet, or has not
        // added this record to its consume queue.
        if broker.log.refuse_while_damaged().is_err()
            || store.hides_messages()
            || store.dispatcher().position().get() <= self.log_offset
        {
            return false;
        }
        if self.log_offset < expired_below {
            return true;
        }
        let Ok(from_log) = store
            .reader()
            .records(&[(PhysicalOffset(self.log_offset), self.len)])
        else {
            return false;
        };
        let checksum = |record: &bytes::Bytes| crc32fast::hash(record);
        assert_eq!(
            from_log[0].as_ref().map(checksum),
            Some(self.checksum),
            "the log lacks {self:?}"
        );

        // The record is intact in the log. Its queue must have it too, unless its topic was deleted or purged since.
        let mut deletions = store.queues().deleted_topics().into_iter();
        let is_deleted =
            deletions.any(|(topic, below)| *topic == *self.topic && self.log_offset < below);
        if is_deleted || self.log_offset < store.low_watermark(&self.topic) {
            return true;
        }
        let request = GetRequest {
            topic: &self.topic,
            queue_id: self.queue_id,
            offset: self.queue_offset,
            max_count: 1,
            max_bytes: usize::MAX,
        };
        let mut from_queue = Vec::new();
        if store
            .reader()
            .get(&request, &mut NoFilter, Blocking::Allowed, &mut from_queue)
            .is_err()
        {
            return false;
        }
        // Retry a mismatch while metadata changes are unapplied: a slave may fill the queues of a recreated topic
        // before it applies the deletion of the old one.
        if from_queue.first().map(checksum) != Some(self.checksum) && has_unapplied_changes(broker)
        {
            return false;
        }
        assert_eq!(
            from_queue.first().map(checksum),
            Some(self.checksum),
            "its queue lacks {self:?}"
        );
        true
    }
}

fn has_unapplied_changes(broker: &Broker) -> bool {
    let queue = broker.store.queues().get(JOURNAL_TOPIC, 0);
    let newest = queue.and_then(|queue| queue.entry(queue.max_offset() - 1).ok()?);
    broker.log.journal.last_record() < newest.map(|entry| entry.physical_offset)
}
