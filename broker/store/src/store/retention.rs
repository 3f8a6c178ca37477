//! What retention needs of a store: the space on its disk, the low watermarks of topics, and the archive.

use std::sync::Arc;

use super::Store;
use crate::error::StoreError;
use crate::offset::PhysicalOffset;
use crate::read::archived::Archive;

impl Store {
    /// How many more bytes of commit log fit on this disk, as last measured.
    #[must_use]
    pub fn free_log_bytes(&self) -> i64 {
        self.log_store().free_log_bytes()
    }

    /// Why the log has no space for a producer's message; `None` if it has. A log file is large, so the next one may not
    /// fit even while the disk is below its usage limit.
    #[must_use]
    pub fn no_space_reason(&self) -> Option<String> {
        Some(self.log_store().appender().no_space_refusal()?.to_string())
    }

    /// Reserves `bytes` of additional disk space that producers may not use. The broker needs it for its journal, and to
    /// copy messages that still await delivery out of the oldest log file, so that this file can be deleted.
    pub fn set_reserved_bytes(&self, bytes: usize) {
        self.log_store().appender().set_reserved_bytes(bytes);
    }

    /// Sets whether appends by [`crate::Author::Timer`] may use the reserved space. The broker allows that while it copies
    /// delayed messages out of the oldest log file, so that the file can be deleted.
    pub fn set_timer_may_use_reserve(&self, allowed: bool) {
        self.log_store()
            .appender()
            .set_timer_may_use_reserve(allowed);
    }

    /// How many more bytes the log can take before the disk is so full that messages are refused or deleted early.
    #[must_use]
    pub fn room_below_disk_limit(&self) -> Option<u64> {
        self.cleaner().room_below_watermark()
    }

    /// A warning for the operator if a disk was near one of its usage limits at the last check.
    #[must_use]
    pub fn disk_warning(&self) -> Option<String> {
        self.cleaner().warning()
    }

    /// A topic's low watermark; 0 if it has none.
    #[must_use]
    pub fn low_watermark(&self, topic: &str) -> i64 {
        self.queues().low_watermark(topic)
    }

    /// Hides a topic's messages below a log offset, until the store is closed. Pass 0 to remove a deleted topic's low
    /// watermark.
    ///
    /// # Errors
    /// When a queue cannot be read.
    pub fn set_low_watermark(&self, topic: &str, log_offset: i64) -> Result<(), StoreError> {
        self.queues().set_low_watermark(topic, log_offset)
    }

    /// The store time of the record at a log offset, if one can be read there. Reads only its header.
    #[must_use]
    pub fn store_time_at(&self, at: i64) -> Option<i64> {
        self.reader().time_at(at).ok()?
    }

    /// Makes reads fall back to this archive for messages that are no longer local. Later calls have no effect.
    pub fn attach_archive(&self, archive: Arc<dyn Archive>) {
        self.reader().archive.get_or_init(|| archive);
    }

    /// Whether a topic was deleted after log offset `at`. A restore from the archive also deletes the topic's local
    /// messages. [`Store::is_deleted`] counts that as a deletion, but this function does not.
    #[must_use]
    pub fn is_topic_deleted(&self, topic: &str, at: PhysicalOffset) -> bool {
        let archive = self.reader().archive.get();
        self.is_deleted(topic, at)
            && !archive.is_some_and(|archive| archive.replaces(topic, at.get()))
    }

    /// The log offset at which a topic was last deleted. The store forgets it once retention has deleted the log up to
    /// there. Never waits for the disk.
    #[must_use]
    pub fn topic_deleted_at(&self, topic: &str) -> Option<i64> {
        let deleted_at = self.queues().deleted_below(topic)?;
        (deleted_at > 0 && self.is_topic_deleted(topic, PhysicalOffset(deleted_at - 1)))
            .then_some(deleted_at)
    }
}
