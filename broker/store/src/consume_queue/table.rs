//! All consume queues of a store, by topic and queue id: their recovery and flushing, and the deletion of topics.
//!
//! Recovery calls these methods in order:
//!
//! 1. `load` opens the queues that have files.
//! 2. `read_catalogue` and `discard_queues_with_lost_start` compare them with the queue list. If `lacks_any` then
//!    reports a lost queue, the whole log is replayed.
//! 3. `rewind` moves the queues back to where the replay of the log begins.
//! 4. After the replay, a replicated store calls `undo_deletions`, in case the log has lost the record of a deletion.
//! 5. `truncate` removes the entries beyond the log's end.
//! 6. `finish_recovery` keeps the offsets of damaged messages from being reused.
//!
//! A topic is deleted in one of two ways. If the deletion has a journal record, `delete_below` is enough, because a
//! restart replays that record. Otherwise recovery can learn of the deletion only from the queue list. So the store
//! calls `begin_deletion`, persists the list (or calls `cancel_deletion` if that fails), restarts the topic's queue
//! offsets at 0, and calls `delete_topics`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dashmap::DashMap;
use parking_lot::{Mutex, RwLock};

use super::QueueSettings;
use super::correct::DurableExtent;
use super::deletions::{Deletions, QueueIdsByTopic};
use super::parallel;
use super::queue::ConsumeQueue;
use super::queue_list::{DeletedTopics, QueueList};
use super::segments::SegmentIo;
use crate::checkpoint::CheckpointContent;
use crate::config::StoreConfig;
use crate::error::StoreError;
use crate::io::Disk;
use crate::offset::{PhysicalOffset, QueueOffset};
use crate::record_location::RecordPlace;

/// Up to this many queues are synced one by one. With more, the whole file system is synced, which costs one file
/// system commit instead of one per file.
const MAX_INDIVIDUAL_SYNCS: usize = 16;

/// A flush of many queues starts the writeback of each, and waits for the disk after each batch of this many. Each
/// queue costs a random write, and the disk syncs the commit log only after all earlier writes. A long backlog of
/// writes would therefore delay sends.
pub(super) const WRITEBACK_BATCH_QUEUES: usize = 128;

/// A flush syncs the file system after each batch of this many queues. That sync writes all their inodes at once, so a
/// larger batch would delay syncs of the commit log. A smaller batch would mean more syncs, and each also waits for
/// other programs' dirty pages.
pub(super) const SYNC_BATCH_QUEUES: usize = 32 * WRITEBACK_BATCH_QUEUES;

type Queues = BTreeMap<i32, Arc<ConsumeQueue>>;

/// All queues, including those that are not on disk yet.
#[derive(Debug)]
pub struct ConsumeQueues {
    settings: QueueSettings,
    segment_io: Arc<SegmentIo>,
    topics: DashMap<Box<str>, Queues>,
    /// The low watermark of each topic that has one.
    low_watermarks: DashMap<Box<str>, i64>,
    queue_list: Mutex<QueueList>,
    deleted: Arc<RwLock<DeletedTopics>>,
    /// The eviction count of the cache of open files, as of the last sync of the file system.
    synced_evictions: AtomicU64,
}

impl ConsumeQueues {
    /// Does not access the disk.
    pub fn new(config: &StoreConfig, disk: Arc<dyn Disk>) -> Self {
        let segment_io = Arc::new(SegmentIo::new(disk));
        let queue_list = QueueList::new(&config.store_path_root_dir);
        Self {
            settings: QueueSettings::new(config),
            synced_evictions: segment_io.open_files.evictions().into(),
            segment_io,
            topics: DashMap::new(),
            low_watermarks: DashMap::new(),
            deleted: queue_list.deleted.clone(),
            queue_list: Mutex::new(queue_list),
        }
    }

    /// Loads all queues from disk. `clean` says whether the last shutdown was clean. The entries of records below the
    /// log offset `trusted` are known to be on disk. Returns the topics that have a folder without queues.
    ///
    /// # Errors
    /// [`StoreError::FileSize`] if the files were written with another file size, or an I/O error.
    pub fn load(&self, clean: bool, trusted: i64) -> Result<Vec<String>, StoreError> {
        let disk = &*self.segment_io.disk;
        let folders = |path: &Path| -> Result<Vec<String>, StoreError> {
            let entries = disk
                .list(path)
                .map_err(|e| StoreError::io(path, "list", e))?;
            Ok(entries
                .into_iter()
                .filter(|e| e.is_folder)
                .map(|e| e.name)
                .collect())
        };
        let mut topics = folders(&self.settings.folder)?;
        parallel::try_for_each(disk, &topics, |topic| {
            let path = self.settings.folder.join(topic);
            for name in folders(&path)? {
                let Ok(queue_id) = name.parse::<i32>() else {
                    tracing::warn!(folder = %path.display(), name, "not a queue number, left alone");
                    continue;
                };
                // `recover` returns an offset only if it has discarded the queue's files.
                if let Some(next_offset) = self
                    .get_or_create(topic, queue_id)
                    .recover(clean, trusted)?
                {
                    self.queue_list
                        .lock()
                        .add_lost(topic, queue_id, next_offset);
                }
            }
            Ok(())
        })?;
        topics.retain(|topic| !self.topics.contains_key(topic.as_str()));
        Ok(topics)
    }

    pub fn get(&self, topic: &str, queue_id: i32) -> Option<Arc<ConsumeQueue>> {
        self.topics.get(topic)?.get(&queue_id).map(Arc::clone)
    }

    /// A new queue exists only in memory.
    pub fn get_or_create(&self, topic: &str, queue_id: i32) -> Arc<ConsumeQueue> {
        if let Some(queue) = self.get(topic, queue_id) {
            return queue;
        }
        let mut queues = self.topics.entry(topic.into()).or_default();
        let queue = queues.entry(queue_id).or_insert_with(|| {
            let mut queue = ConsumeQueue::new(topic, queue_id, &self.settings, &self.segment_io);
            *queue.low_watermark.get_mut() = self.low_watermark(topic);
            Arc::new(queue)
        });
        Arc::clone(queue)
    }

    /// 0 if the topic has no low watermark.
    pub(crate) fn low_watermark(&self, topic: &str) -> i64 {
        self.low_watermarks
            .get(topic)
            .map_or(0, |low_watermark| *low_watermark)
    }

    /// Hides a topic's messages below a log offset, until the store is closed. A `low_watermark` of 0 removes the
    /// watermark, which a topic's deletion requires.
    pub(crate) fn set_low_watermark(
        &self,
        topic: &str,
        low_watermark: i64,
    ) -> Result<(), StoreError> {
        if low_watermark == 0 {
            self.low_watermarks.remove(topic);
            return Ok(());
        }
        let previous = self.low_watermarks.insert(topic.into(), low_watermark);
        let is_lower = previous.is_some_and(|previous| low_watermark < previous);
        self.of_topic(topic).iter().try_for_each(|queue| {
            if is_lower {
                queue.lower_low_watermark(low_watermark)
            } else {
                queue.raise_low_watermark(low_watermark)
            }
        })
    }

    /// Sorted by id.
    pub fn of_topic(&self, topic: &str) -> Vec<Arc<ConsumeQueue>> {
        self.topics
            .get(topic)
            .map(|queues| queues.values().map(Arc::clone).collect())
            .unwrap_or_default()
    }

    /// In no order.
    pub fn all(&self) -> Vec<Arc<ConsumeQueue>> {
        self.topics
            .iter()
            .flat_map(|queues| queues.values().map(Arc::clone).collect::<Vec<_>>())
            .collect()
    }

    fn try_for_each_queue(
        &self,
        work: impl Fn(&Arc<ConsumeQueue>) -> Result<(), StoreError> + Sync,
    ) -> Result<(), StoreError> {
        parallel::try_for_each(&*self.segment_io.disk, &self.all(), work)
    }

    pub fn topics(&self) -> Vec<Box<str>> {
        self.topics
            .iter()
            .map(|queues| queues.key().clone())
            .collect()
    }

    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// The highest end of a record with an entry in any queue; 0 if there are no entries.
    pub fn largest_physical_end(&self) -> i64 {
        self.all()
            .iter()
            .map(|q| q.physical_end())
            .max()
            .unwrap_or(0)
    }

    /// Moves each queue's end back, so that the records from `log_offset` on can be added again. Does not change the
    /// disk.
    pub(crate) fn rewind(&self, log_offset: i64) -> Result<(), StoreError> {
        self.try_for_each_queue(|q| q.rewind(log_offset))
    }

    /// Removes the entries of records that end after `log_end`, and erases stale bytes after the remaining entries.
    pub(crate) fn truncate(&self, log_end: i64) -> Result<(), StoreError> {
        let needs_sync = AtomicBool::new(false);
        self.try_for_each_queue(|q| {
            needs_sync.fetch_or(q.truncate(log_end)?, Ordering::Relaxed);
            Ok(())
        })?;
        let mut queue_list = self.queue_list.lock();
        // Sync so that a power cut cannot bring erased entries back, because recovery takes an entry as proof that the
        // log once reached its record. Also sync if the log is truncated on request (`set_truncation_offset`), because
        // an interrupted earlier attempt may have erased entries without a sync.
        if needs_sync.into_inner() || queue_list.is_truncating() {
            self.sync_file_system()?;
            self.all().iter().for_each(|q| q.set_flushed_if_unchanged());
        }
        // A lost queue that the replay has left empty continues at its previous end offset.
        for lost in queue_list.take_lost() {
            self.get_or_create(&lost.topic, lost.queue_id)
                .begin_at(lost.next_offset);
        }
        // A topic may be recorded as deleted below an offset beyond the log's new end. New messages would land below
        // that offset, and a later recovery would discard them. So lower such offsets, and persist that before the next
        // append.
        if queue_list.clamp_deletions(log_end) {
            queue_list.write(&*self.segment_io.disk, &self.all())?;
        }
        Ok(())
    }

    /// Reads the queue list to find queues whose files are missing, and completes the deletions that the last stop has
    /// interrupted. `clean` says whether that stop was clean. Returns whether the queue list exists.
    pub fn read_catalogue(&self, clean: bool) -> Result<bool, StoreError> {
        let mut queue_list = self.queue_list.lock();
        let has_entries = |topic: &str, id| self.get(topic, id).is_some_and(|q| q.max_offset() > 0);
        let list_exists = queue_list.read(&*self.segment_io.disk, has_entries)?;
        queue_list.complete_interrupted_deletions();
        for lost in queue_list.lost().iter().filter(|lost| !lost.has_expired) {
            tracing::warn!(
                ?lost,
                "files of a consume queue are gone: made again from the log"
            );
        }
        self.discard_damaged_queues(&mut queue_list, |queue, listed| {
            Ok(!queue.confirm_end(listed.end)?)
        })?;
        for queue in self.all() {
            if queue_list.should_remove(&queue, clean) {
                self.delete(&queue, i64::MAX)?;
                self.remove_topic_if_empty(queue.topic());
            }
        }
        Ok(list_exists)
    }

    /// Marks the queues whose first files are missing for a rebuild.
    pub(crate) fn discard_queues_with_lost_start(&self, log_min: i64) -> Result<(), StoreError> {
        self.discard_damaged_queues(&mut self.queue_list.lock(), |queue, listed| {
            queue.has_lost_first_entries(listed.first, log_min)
        })
    }

    /// Deletes the files of the listed queues that are damaged, so that recovery builds them again.
    fn discard_damaged_queues(
        &self,
        queue_list: &mut QueueList,
        is_damaged: impl Fn(&ConsumeQueue, DurableExtent) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        for listed in queue_list.listed.clone() {
            if let Some(queue) = self.get(&listed.topic, listed.queue_id)
                && is_damaged(&queue, listed.extent)?
            {
                tracing::warn!(
                    ?listed,
                    "a consume queue lacks entries that it had: made again from the log"
                );
                let next = queue.discard_files()?.max(listed.extent.end.next);
                queue_list.add_lost(&listed.topic, listed.queue_id, next);
                queue_list.damaged_count += 1;
            }
        }
        Ok(())
    }

    /// The last step of recovery. `damage_end` is the end of the log's last damaged range. A queue whose last record
    /// ends before it may have lost later messages to the damage. Such a queue is padded with fillers, so that the
    /// offsets of those messages are not reused. Returns how many damaged queues recovery has found.
    pub(crate) fn finish_recovery(&self, damage_end: i64, log_end: i64) -> Result<u64, StoreError> {
        let mut queue_list = self.queue_list.lock();
        let is_before_damage = |queue: &ConsumeQueue| queue.physical_end() < damage_end;
        // First pad each queue up to the end that its own files had.
        for queue in self.all().iter().filter(|queue| is_before_damage(queue)) {
            queue.restore_end(0)?;
        }
        // Then pad up to the end in the queue list, unless the log was truncated before that end.
        let mut is_outdated = false;
        for listed in std::mem::take(&mut queue_list.listed) {
            let (Some(queue), end) = (self.get(&listed.topic, listed.queue_id), listed.extent.end)
            else {
                continue;
            };
            if is_before_damage(&queue) && end.physical <= log_end {
                queue.restore_end(end.next)?;
            }
            is_outdated |= queue.max_offset() < end.next || queue.physical_end() < end.physical;
        }
        if is_outdated && queue_list.topics_to_rebuild().is_empty() {
            // Rewrite the list, because it records more entries than the truncated queues have. A failure is harmless:
            // another crash would only cause a needless rebuild of these queues.
            let _ = queue_list.write(&*self.segment_io.disk, &self.all());
        }
        Ok(queue_list.damaged_count)
    }

    /// Called before [`ConsumeQueues::read_catalogue`] if recovery will truncate the log at `at`. Deletions whose
    /// journal records end after that offset are then undone as the queue list is read.
    pub(crate) fn set_truncation_offset(&self, at: i64) {
        self.queue_list.lock().set_truncation_offset(at);
    }

    /// Called in recovery. Undoes the deletions whose journal records end after log offset `end`, and removes the
    /// queues of their topics for a rebuild. Returns whether there were any.
    pub(crate) fn undo_deletions(&self, end: i64) -> Result<bool, StoreError> {
        let topics = self.queue_list.lock().undo_deletions(end);
        for topic in &topics {
            for queue in self.of_topic(topic) {
                self.delete(&queue, i64::MAX)?;
            }
            self.remove_topic_if_empty(topic);
        }
        Ok(!topics.is_empty())
    }

    /// The deleted topics whose messages may still be in the log, each with the log offset of its deletion.
    pub fn deleted_topics(&self) -> Vec<(Box<str>, i64)> {
        self.deleted.read().clone().into_iter().collect()
    }

    /// The log offset below which a topic's messages are deleted, if it is among the [deleted](Self::deleted_topics).
    pub(crate) fn deleted_below(&self, topic: &str) -> Option<i64> {
        self.deleted.read().get(topic).copied()
    }

    pub(crate) fn is_deleted(&self, topic: &str, below: i64) -> bool {
        self.deleted_below(topic) >= Some(below)
    }

    /// As [`ConsumeQueues::delete_topics`], for a deletion whose journal record ends at `below` and is on disk. That
    /// record is replayed at startup, so the deletion proceeds even if the disk is too full for the queue list.
    pub(crate) fn delete_below(&self, topic: &str, below: i64) -> Result<(), StoreError> {
        self.queue_list.lock().set_deleted_by_record(topic, below);
        let queues = self.of_topic(topic);
        if queues.is_empty() {
            return Ok(());
        }
        // Try to record the deletion before removing files. Otherwise recovery after a crash would consider the queues
        // lost, and scan the whole log for them.
        let _ = self.write_queue_list();
        queues.iter().try_for_each(|q| self.delete(q, below))?;
        self.remove_topic_if_empty(topic);
        if let Err(error) = self.write_queue_list() {
            tracing::warn!(topic, %error, "the list of queues gets the deletion at a later flush");
        }
        self.sync_folders()
    }

    /// The known deletions, for recovery. `checkpoint` must have been written by mini-MQ.
    pub(crate) fn deletions(&self, checkpoint: &CheckpointContent) -> Deletions {
        let mut on_disk = QueueIdsByTopic::new();
        for queue in self.all() {
            let queues = on_disk.entry(queue.topic().into()).or_default();
            queues.insert(queue.queue_id());
        }
        Deletions::from_queue_list(checkpoint, &self.queue_list.lock(), on_disk)
    }

    /// Whether any queue has to be rebuilt from the whole log.
    pub fn lacks_any(&self) -> bool {
        self.queue_list.lock().needs_rebuild()
    }

    /// Writes the list of queues if it has changed.
    pub(crate) fn write_queue_list(&self) -> Result<(), StoreError> {
        self.queue_list
            .lock()
            .write(&*self.segment_io.disk, &self.all())
    }

    pub fn next_offsets(&self, visit: &mut dyn FnMut(&str, i32, QueueOffset)) {
        for queue in self.all() {
            visit(
                queue.topic(),
                queue.queue_id(),
                QueueOffset(queue.max_offset()),
            );
        }
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.settings.folder
    }

    /// The records that start in `range` according to the queues' entries, sorted.
    pub(crate) fn record_starts(
        &self,
        range: &Range<PhysicalOffset>,
    ) -> Result<Vec<RecordPlace>, StoreError> {
        let mut locations = Vec::new();
        for queue in self.all() {
            queue.record_starts(range, &mut locations)?;
        }
        locations.sort_unstable();
        locations.dedup();
        Ok(locations)
    }

    /// Raises each queue's minimum offset to its first message that is still in the log.
    pub(crate) fn raise_min(&self, log_min: i64) -> Result<(), StoreError> {
        self.prune_deletions(log_min);
        self.try_for_each_queue(|q| q.raise_min(log_min))
    }

    /// Forgets the deletions whose messages have all expired from the log.
    pub(crate) fn prune_deletions(&self, log_min: i64) {
        self.queue_list.lock().prune_deletions(log_min);
    }

    /// Syncs the queues with at least `min_pages` unflushed pages. With 0, syncs every queue with an unflushed entry.
    pub(crate) fn flush(&self, min_pages: u64) -> Result<(), StoreError> {
        // A page has 4096 bytes, and an entry 20.
        let min_entries = (min_pages * 4096 / 20) as i64;
        let mut unflushed = self.all();
        unflushed.retain(|q| q.has_unflushed(min_entries));
        if unflushed.len() <= MAX_INDIVIDUAL_SYNCS {
            unflushed.iter().try_for_each(|q| q.flush())?;
            // If the cache of open files has closed a file before it was synced, the kernel may forget that a write to
            // it failed. Only a sync of the whole file system still reports the failure. A complete flush
            // (`min_pages == 0`) needs that sync, because a checkpoint relies on the flush.
            let has_closed_files = self.segment_io.open_files.evictions()
                != self.synced_evictions.load(Ordering::Relaxed);
            if min_pages == 0 && has_closed_files {
                self.sync_file_system()?;
            }
            return Ok(());
        }
        unflushed
            .chunks(SYNC_BATCH_QUEUES)
            .try_for_each(|queues| self.flush_together(queues))
    }

    /// Flushes queues with one sync of the file system.
    fn flush_together(&self, queues: &[Arc<ConsumeQueue>]) -> Result<(), StoreError> {
        let mut ends = Vec::with_capacity(queues.len());
        for queue in queues {
            ends.push(queue.write_for_flush()?);
            if ends.len().is_multiple_of(WRITEBACK_BATCH_QUEUES) {
                // Wait for the disk.
                queue.flush()?;
            } else {
                queue.start_writeback()?;
            }
        }
        self.sync_file_system()?;
        queues
            .iter()
            .zip(ends)
            .for_each(|(queue, end)| queue.set_flushed(end));
        Ok(())
    }

    /// Syncs the files of all queues and of their extensions.
    fn sync_file_system(&self) -> Result<(), StoreError> {
        let (disk, evictions) = (
            &self.segment_io.disk,
            self.segment_io.open_files.evictions(),
        );
        for folder in self.folders().filter(|folder| disk.exists(folder)) {
            disk.sync_all(folder)
                .map_err(|e| StoreError::io(folder, "flush all files of", e))?;
        }
        self.synced_evictions.store(evictions, Ordering::Relaxed);
        Ok(())
    }

    /// Frees the memory of queues that were not used since the last call.
    pub(crate) fn release_idle_memory(&self) {
        self.all().iter().for_each(|q| q.release_idle_memory());
    }

    /// Deletes a queue, unless it has records that end after log offset `below`. `i64::MAX` deletes it in any case.
    pub(super) fn delete(&self, queue: &Arc<ConsumeQueue>, below: i64) -> Result<(), StoreError> {
        // The queue remains in the table while its files are deleted, so that no new queue uses the same files.
        if queue.delete(below)? {
            self.remove_queue(queue);
        }
        Ok(())
    }

    /// Removes a deleted queue from the table, unless another queue has replaced it.
    pub(crate) fn remove_queue(&self, queue: &Arc<ConsumeQueue>) {
        if let Some(mut queues) = self.topics.get_mut(queue.topic())
            && queues
                .get(&queue.queue_id())
                .is_some_and(|current| Arc::ptr_eq(current, queue))
        {
            queues.remove(&queue.queue_id());
        }
    }

    /// Records that the deletion of these topics starts at log offset `from`, up to which the log must be on disk. Once
    /// the queue list is written, recovery cannot confuse old and new messages, even after a power cut. Returns whether
    /// any of the topics has a queue.
    pub(crate) fn begin_deletion(&self, topics: &[&str], from: i64) -> bool {
        let mut queue_list = self.queue_list.lock();
        let mut has_queues = false;
        for topic in topics.iter().filter(|t| self.topics.contains_key(**t)) {
            queue_list.begin_deletion(topic, from);
            has_queues = true;
        }
        has_queues
    }

    pub(crate) fn cancel_deletion(&self, topics: &[&str]) {
        let mut queue_list = self.queue_list.lock();
        topics.iter().for_each(|t| queue_list.cancel_deletion(t));
    }

    /// Deletes each topic below its given log offset, up to which the log must be on disk. Queues with later records
    /// are kept. Afterwards no older record can enter a queue again, even after a power cut. Returns the number of
    /// deleted queues.
    pub(crate) fn delete_topics(&self, topics: &[(&str, i64)]) -> Result<usize, StoreError> {
        let mut deleted = Vec::new();
        {
            let mut queue_list = self.queue_list.lock();
            for (topic, below) in topics {
                let queues = self.of_topic(topic);
                if !queues.is_empty() || queue_list.is_deleting(topic) {
                    // Queue offsets restart at 0 from `below` on, even if the files cannot be deleted.
                    queue_list.set_deleted(topic, *below);
                    deleted.push((*topic, *below, queues));
                }
            }
            if deleted.is_empty() {
                return Ok(0);
            }
            // Write the list before deleting any file, so that a topic is deleted completely or not at all.
            queue_list.write(&*self.segment_io.disk, &self.all())?;
        }
        for (topic, below, queues) in &deleted {
            queues.iter().try_for_each(|q| self.delete(q, *below))?;
            self.remove_topic_if_empty(topic);
        }
        self.write_queue_list()?;
        self.sync_folders()?;
        Ok(deleted.iter().map(|(.., queues)| queues.len()).sum())
    }

    fn sync_folders(&self) -> Result<(), StoreError> {
        let disk = &self.segment_io.disk;
        for folder in self.folders().filter(|folder| disk.exists(folder)) {
            disk.sync_folder(folder)
                .map_err(|e| StoreError::io(folder, "flush", e))?;
        }
        Ok(())
    }

    fn folders(&self) -> impl Iterator<Item = &Path> {
        let extensions_folder = self.settings.ext.as_ref().map(|e| e.folder.as_path());
        std::iter::once(self.settings.folder.as_path()).chain(extensions_folder)
    }

    /// Removes a topic without queues from the table, and its folder from disk.
    fn remove_topic_if_empty(&self, topic: &str) {
        let removed = self.topics.remove_if(topic, |_, queues| queues.is_empty());
        if removed.is_none() {
            return;
        }
        for folder in self.folders().map(|f| f.join(topic)) {
            // The folder may contain files that do not belong to the store.
            if let Err(error) = self.segment_io.disk.remove_folder(&folder) {
                tracing::warn!(folder = %folder.display(), %error, "folder of a deleted topic stays");
            }
        }
    }
}
