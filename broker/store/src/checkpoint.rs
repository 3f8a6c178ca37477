//! The checkpoint file (`StoreCheckpoint` of RocketMQ 4.9.8).
//!
//! | offset | bytes | content |
//! |---|---|---|
//! | 0 | 8 | physicMsgTimestamp: store time of the newest message of the log known to be on disk |
//! | 8 | 8 | logicsMsgTimestamp: the same for consume queues |
//! | 16 | 8 | indexMsgTimestamp: the same for index files |
//! | 24 | 8 | 0 |
//! | 32 | 8 | `mqstore1`: starts mini-MQ's extension, which RocketMQ neither reads nor writes |
//! | 40 | 8 | flushed offset: every byte of the log below it is on disk |
//! | 48 | 8 | dispatched offset: queue entries and index of every record below it are on disk |
//! | 56 | 24 | copy of the three times: if they differ from 0..24, RocketMQ has run since, and the extension is stale |
//! | 80 | 4 | CRC-32 of 32..80 |
//! | 84 | 8 | entered offset: every record below it has had a queue entry, even if that is now being rewritten |
//! | 92 | 4 | CRC-32 of 32..92; if it is wrong, the dispatched offset serves as the entered offset |
//! | 96 | 8 | log start: the broker has deleted no log file from here on, so a missing file means lost data |
//! | 104 | 4 | CRC-32 of 96..104; if it is wrong, the log start is unknown |
//! | 108 | 8 | confirmed offset: the high watermark of the broker set |
//! | 116 | 4 | CRC-32 of 108..116; if it is wrong, the confirmed offset is 0 |
//! | 120 | 3976 | zeros |
//!
//! All fields are in one sector, so the disk writes either all or nothing.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::Mutex;

use crate::error::StoreError;
use crate::io::{Disk, DiskFile};
use crate::small_file::read_all;

const LEN: usize = 4096;
const LOG_START_AT: usize = 96;
const CONFIRMED_AT: usize = 108;
const EXTENSION_MAGIC: &[u8; 8] = b"mqstore1";

/// The times and offsets in the checkpoint file, except for the log start and the confirmed offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointContent {
    /// Store time of the newest message that is flushed in the log, ms; 0 if nothing is known.
    pub physic_timestamp: i64,
    /// Store time of the newest message that is flushed in the consume queues, ms.
    pub logics_timestamp: i64,
    /// Store time of the newest message that is flushed in the index, ms.
    pub index_timestamp: i64,
    /// The log is on disk up to here. `None` if a 4.9.8 broker wrote the file last.
    pub flushed_offset: Option<i64>,
    /// Queue entries and index are on disk for all records below this offset.
    pub dispatched_offset: Option<i64>,
    /// Every record below this offset has had a queue entry at some time, and its queue was listed in the file
    /// `queues`. If such a record's queue is no longer listed, recovery concludes that the topic was deleted.
    pub entered_offset: Option<i64>,
}

impl CheckpointContent {
    pub(crate) fn parse(bytes: &[u8]) -> Self {
        let word = |at: usize| {
            bytes
                .get(at..)
                .and_then(|rest| rest.first_chunk())
                .map(|word| i64::from_be_bytes(*word))
        };
        let time = |at| word(at).unwrap_or(0);
        let checksum_matches = |end: usize| {
            let stated = bytes.get(end..).and_then(|rest| rest.first_chunk());
            let sum = bytes.get(32..end).map(crc32fast::hash);
            sum.is_some() && sum == stated.map(|sum| u32::from_be_bytes(*sum))
        };
        let has_extension = bytes.get(32..40) == Some(EXTENSION_MAGIC) && checksum_matches(80);
        let is_current = has_extension && bytes.get(0..24) == bytes.get(56..80);
        // -1 is stored for an unknown offset.
        let offset = |at| word(at).filter(|offset| is_current && *offset >= 0);
        let has_entered_offset = checksum_matches(92);
        Self {
            physic_timestamp: time(0),
            logics_timestamp: time(8),
            index_timestamp: time(16),
            flushed_offset: offset(40),
            dispatched_offset: offset(48),
            entered_offset: offset(if has_entered_offset { 84 } else { 48 }),
        }
    }

    /// Call this before rewriting the queue entries of the records from log offset `from` on, so that these entries no
    /// longer count as on disk.
    pub(crate) fn lower_dispatched_offset(
        &self,
        disk: &dyn Disk,
        root: &Path,
        from: i64,
    ) -> Result<(), StoreError> {
        if self.dispatched_offset.is_none_or(|offset| offset <= from) {
            return Ok(());
        }
        let content = Self {
            dispatched_offset: Some(from),
            ..*self
        };
        content.write(disk, root)
    }

    /// Lowers the dispatched and the entered offset to `from`. Call this before repairing a damaged range of the log
    /// that begins there. The repaired records have never had queue entries, so their queue may not exist. With a
    /// higher entered offset, recovery would conclude that their topic was deleted.
    pub(crate) fn mark_never_dispatched(
        &self,
        disk: &dyn Disk,
        root: &Path,
        from: i64,
    ) -> Result<(), StoreError> {
        let Some(dispatched) = self.dispatched_offset else {
            return Ok(());
        };
        let content = Self {
            dispatched_offset: Some(dispatched.min(from)),
            entered_offset: self.entered_offset.map(|entered| entered.min(from)),
            ..*self
        };
        content.write(disk, root)
    }

    /// Writes `self` into the existing file, and leaves the log start and the confirmed offset unchanged.
    fn write(&self, disk: &dyn Disk, root: &Path) -> Result<(), StoreError> {
        let path = root.join("checkpoint");
        disk.open(&path)
            .and_then(|file| {
                file.write_all_at(&self.encode()[..LOG_START_AT], 0)?;
                file.sync_data()
            })
            .map_err(|error| StoreError::io(&path, "write", error))
    }

    pub(crate) fn encode(&self) -> [u8; LEN] {
        let times = [
            self.physic_timestamp,
            self.logics_timestamp,
            self.index_timestamp,
        ];
        let offsets = [
            self.flushed_offset.unwrap_or(-1),
            self.dispatched_offset.unwrap_or(-1),
        ];
        let mut extension = EXTENSION_MAGIC.to_vec();
        extension.extend(
            offsets
                .iter()
                .chain(&times)
                .flat_map(|word| word.to_be_bytes()),
        );
        extension.extend(crc32fast::hash(&extension).to_be_bytes());
        extension.extend(self.entered_offset.unwrap_or(-1).to_be_bytes());
        let sum = crc32fast::hash(&extension);
        let mut bytes = [0; LEN];
        let content = times
            .iter()
            .flat_map(|word| word.to_be_bytes())
            .chain([0; 8])
            .chain(extension)
            .chain(sum.to_be_bytes());
        bytes
            .iter_mut()
            .zip(content)
            .for_each(|(to, from)| *to = from);
        bytes
    }
}

/// An offset followed by its own CRC-32: the form of the log start and of the confirmed offset.
fn encode_offset(offset: i64) -> Vec<u8> {
    let word = offset.to_be_bytes();
    [&word[..], &crc32fast::hash(&word).to_be_bytes()].concat()
}

fn parse_offset(bytes: &[u8], at: usize) -> Option<i64> {
    let field = bytes.get(at..)?;
    let offset = i64::from_be_bytes(*field.first_chunk()?);
    (offset >= 0 && field.starts_with(&encode_offset(offset))).then_some(offset)
}

/// The whole content of the file, including the fields that `CheckpointContent` lacks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckpointFile {
    pub(crate) content: CheckpointContent,
    /// `None` if the log was empty, or an earlier release has written the file.
    log_start: Option<i64>,
    /// 0 if an earlier release or RocketMQ has written the file.
    pub(crate) confirmed: i64,
}

impl CheckpointFile {
    /// If the file is missing, short or unreadable, its values are unknown, and recovery must check the log itself.
    pub(crate) fn read(disk: &dyn Disk, root: &Path) -> Result<Self, StoreError> {
        let path = root.join("checkpoint");
        if !disk.exists(&path) {
            return Ok(Self::parse(&[]));
        }
        let file = disk
            .open(&path)
            .map_err(|error| StoreError::io(&path, "open", error))?;
        Ok(Self::parse(&read_all(&file).unwrap_or_default()))
    }

    pub(crate) fn parse(bytes: &[u8]) -> Self {
        let content = CheckpointContent::parse(bytes);
        // Without a flushed offset the extension is missing or stale, so the confirmed offset is ignored too.
        let confirmed = content
            .flushed_offset
            .and(parse_offset(bytes, CONFIRMED_AT));
        Self {
            content,
            log_start: parse_offset(bytes, LOG_START_AT),
            confirmed: confirmed.unwrap_or(0),
        }
    }

    /// The range of the log that is missing although retention has not deleted it. `first_file` is the log offset of
    /// the oldest existing file.
    pub(crate) fn lost_prefix(&self, first_file: i64) -> Option<Range<i64>> {
        let lost = self.log_start?..first_file.min(self.content.flushed_offset?);
        (!lost.is_empty()).then_some(lost)
    }
}

/// The checkpoint of an open store. An unknown offset is -1, except `confirmed`, which is then 0.
#[derive(Debug)]
pub struct Checkpoint {
    file: Arc<dyn DiskFile>,
    path: std::path::PathBuf,
    physic_timestamp: AtomicI64,
    logics_timestamp: AtomicI64,
    index_timestamp: AtomicI64,
    flushed: AtomicI64,
    dispatched: AtomicI64,
    entered: AtomicI64,
    log_start: AtomicI64,
    confirmed: AtomicI64,
    counter: Arc<crate::counters::Counters>,
    /// The bytes that were last written. Locked during a write.
    written: Mutex<Option<[u8; LEN]>>,
}

impl Checkpoint {
    pub(crate) fn load(disk: &dyn Disk, root: &Path) -> Result<CheckpointContent, StoreError> {
        Ok(CheckpointFile::read(disk, root)?.content)
    }

    pub(crate) fn open(
        disk: &dyn Disk,
        root: &Path,
        content: CheckpointContent,
        counter: Arc<crate::counters::Counters>,
    ) -> Result<Self, StoreError> {
        let path = root.join("checkpoint");
        let file = disk
            .create(&path)
            .map_err(|error| StoreError::io(&path, "create", error))?;
        if file
            .len()
            .map_err(|error| StoreError::io(&path, "stat", error))?
            != LEN as u64
        {
            // Allocate the block now, so that the file can still be written when the disk is full.
            file.allocate(0, LEN as u64)
                .or_else(|_| file.set_len(LEN as u64))
                .map_err(|error| StoreError::io(&path, "extend", error))?;
        }
        Ok(Self {
            file,
            path,
            physic_timestamp: AtomicI64::new(content.physic_timestamp),
            logics_timestamp: AtomicI64::new(content.logics_timestamp),
            index_timestamp: AtomicI64::new(content.index_timestamp),
            flushed: AtomicI64::new(content.flushed_offset.unwrap_or(-1)),
            dispatched: AtomicI64::new(content.dispatched_offset.unwrap_or(-1)),
            entered: AtomicI64::new(content.entered_offset.unwrap_or(-1)),
            log_start: AtomicI64::new(-1),
            confirmed: AtomicI64::new(0),
            counter,
            written: Mutex::new(None),
        })
    }

    /// Called after recovery, when the log ends at `end` and is on disk. Queue entries of records from
    /// `dispatched_from` on may not be on disk.
    pub(crate) fn reset_after_recovery(&self, end: i64, dispatched_from: i64) {
        self.flushed.store(end, Ordering::Release);
        self.dispatched
            .fetch_min(end.min(dispatched_from), Ordering::AcqRel);
        self.entered.fetch_min(end, Ordering::AcqRel);
    }

    /// Records that the log is on disk up to `offset`. `store_timestamp` is that of its newest message.
    pub fn set_flushed(&self, offset: i64, store_timestamp: i64) {
        self.physic_timestamp
            .store(store_timestamp, Ordering::Release);
        self.flushed.fetch_max(offset, Ordering::AcqRel);
    }

    /// Records that queues and index are on disk up to the record that ends at `offset`, stored at `store_timestamp`.
    /// The caller must read both values before it flushes, and call this after the flush.
    pub fn set_dispatched(&self, offset: i64, store_timestamp: i64) {
        self.logics_timestamp
            .store(store_timestamp, Ordering::Release);
        self.dispatched.fetch_max(offset, Ordering::AcqRel);
        self.entered.fetch_max(offset, Ordering::AcqRel);
    }

    /// Records that full index files are on disk up to a record stored at `store_timestamp`.
    pub fn set_index_timestamp(&self, store_timestamp: i64) {
        self.index_timestamp
            .store(store_timestamp, Ordering::Release);
    }

    /// Records where the log begins: the broker may have deleted files before `offset`, but none after it.
    pub(crate) fn set_log_start(&self, offset: i64) {
        self.log_start.store(offset, Ordering::Release);
    }

    pub(crate) fn log_start(&self) -> i64 {
        self.log_start.load(Ordering::Acquire)
    }

    pub(crate) fn raise_confirmed(&self, offset: i64) {
        self.confirmed.fetch_max(offset, Ordering::AcqRel);
    }

    pub(crate) fn confirmed(&self) -> i64 {
        self.confirmed.load(Ordering::Acquire)
    }

    fn encode(&self) -> [u8; LEN] {
        let mut bytes = self.content().encode();
        for (at, offset) in [
            (LOG_START_AT, self.log_start()),
            (CONFIRMED_AT, self.confirmed()),
        ] {
            let field = encode_offset(offset);
            bytes[at..][..field.len()].copy_from_slice(&field);
        }
        bytes
    }

    /// The content that would be written now.
    #[must_use]
    pub fn content(&self) -> CheckpointContent {
        let offset =
            |number: &AtomicI64| Some(number.load(Ordering::Acquire)).filter(|offset| *offset >= 0);
        CheckpointContent {
            physic_timestamp: self.physic_timestamp.load(Ordering::Acquire),
            logics_timestamp: self.logics_timestamp.load(Ordering::Acquire),
            index_timestamp: self.index_timestamp.load(Ordering::Acquire),
            flushed_offset: offset(&self.flushed),
            dispatched_offset: offset(&self.dispatched),
            entered_offset: offset(&self.entered),
        }
    }

    /// Writes and syncs the file.
    ///
    /// # Errors
    /// Any I/O error. The file then understates what is on disk, which is safe.
    pub fn write(&self) -> Result<(), StoreError> {
        let mut written = self.written.lock();
        let bytes = self.encode();
        self.file
            .write_all_at(&bytes, 0)
            .map_err(|error| StoreError::io(&self.path, "write", error))?;
        self.file
            .sync_data()
            .map_err(|error| StoreError::io(&self.path, "sync", error))?;
        crate::counters::add(&self.counter.checkpoints, 1);
        *written = Some(bytes);
        Ok(())
    }

    /// As [`Checkpoint::write`], unless nothing has changed since the last write.
    pub fn write_if_changed(&self) -> Result<(), StoreError> {
        let is_unchanged = *self.written.lock() == Some(self.encode());
        if is_unchanged { Ok(()) } else { self.write() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::SimulatedDisk;

    fn written() -> (SimulatedDisk, Vec<u8>) {
        let disk = SimulatedDisk::new();
        let root = Path::new("/s");
        disk.create_folder(root).unwrap();
        let checkpoint =
            Checkpoint::open(&disk, root, CheckpointContent::default(), Arc::default()).unwrap();
        checkpoint.set_flushed(700, 11);
        checkpoint.set_dispatched(600, 10);
        checkpoint.set_index_timestamp(9);
        checkpoint.write().unwrap();
        let bytes = disk.content(&root.join("checkpoint")).unwrap();
        (disk, bytes)
    }

    #[test]
    fn a_checkpoint_has_the_layout_of_rocketmq_and_can_be_read_again() {
        let (disk, bytes) = written();
        assert_eq!(bytes.len(), 4096);
        assert_eq!(bytes[..24], [11_i64, 10, 9].map(i64::to_be_bytes).concat());
        let content = Checkpoint::load(&disk, Path::new("/s")).unwrap();
        let expected = CheckpointContent {
            physic_timestamp: 11,
            logics_timestamp: 10,
            index_timestamp: 9,
            flushed_offset: Some(700),
            dispatched_offset: Some(600),
            entered_offset: Some(600),
        };
        assert_eq!(content, expected);
    }

    #[test]
    fn the_entered_offset_stays_when_entries_are_made_again() {
        let (disk, mut bytes) = written();
        let root = Path::new("/s");
        let content = Checkpoint::load(&disk, root).unwrap();
        let checkpoint = Checkpoint::open(&disk, root, content, Arc::default()).unwrap();
        checkpoint.reset_after_recovery(700, 100);
        checkpoint.write().unwrap();
        let content = Checkpoint::load(&disk, root).unwrap();
        assert_eq!(
            (content.dispatched_offset, content.entered_offset),
            (Some(100), Some(600))
        );
        checkpoint.reset_after_recovery(500, 100);
        assert_eq!(checkpoint.content().entered_offset, Some(500));
        // An earlier release writes no entered offset, so the dispatched offset serves instead.
        bytes[84..96].fill(0);
        disk.put(&root.join("checkpoint"), bytes);
        let content = Checkpoint::load(&disk, root).unwrap();
        assert_eq!(content.entered_offset, Some(600));
    }

    #[test]
    fn the_confirmed_offset_counts_only_if_this_release_wrote_the_file_last() {
        let (disk, _) = written();
        let root = Path::new("/s");
        let content = Checkpoint::load(&disk, root).unwrap();
        let checkpoint = Checkpoint::open(&disk, root, content, Arc::default()).unwrap();
        checkpoint.raise_confirmed(650);
        checkpoint.raise_confirmed(640);
        let bytes = checkpoint.encode();
        assert_eq!(CheckpointFile::parse(&bytes).confirmed, 650);
        let (mut of_earlier_release, mut of_rocketmq, mut damaged) = (bytes, bytes, bytes);
        of_earlier_release[CONFIRMED_AT..].fill(0);
        // RocketMQ changes `physicMsgTimestamp`, but not its copy in the extension.
        of_rocketmq[7] = 12;
        damaged[CONFIRMED_AT + 5] ^= 1;
        for bytes in [of_earlier_release, of_rocketmq, damaged] {
            assert_eq!(CheckpointFile::parse(&bytes).confirmed, 0);
        }
    }

    #[test]
    fn our_offsets_are_ignored_after_another_broker_wrote_its_times() {
        let (disk, mut bytes) = written();
        // The lowest byte of `physicMsgTimestamp`.
        bytes[7] = 12;
        disk.put(Path::new("/s/checkpoint"), bytes);
        let content = Checkpoint::load(&disk, Path::new("/s")).unwrap();
        assert_eq!(
            (
                content.physic_timestamp,
                content.flushed_offset,
                content.dispatched_offset
            ),
            (12, None, None)
        );
    }

    #[test]
    fn a_missing_short_or_foreign_file_contains_no_offsets() {
        let disk = SimulatedDisk::new();
        assert_eq!(
            Checkpoint::load(&disk, Path::new("/s")).unwrap(),
            CheckpointContent::default()
        );
        disk.put(Path::new("/s/checkpoint"), vec![0; 5]);
        assert_eq!(
            Checkpoint::load(&disk, Path::new("/s")).unwrap(),
            CheckpointContent::default()
        );
    }
}
