//! Settings of the store, with their RocketMQ keys and defaults (`MessageStoreConfig` of RocketMQ 4.9.8).

use std::path::PathBuf;

use crate::error::StoreError;

const MIB: u64 = 1 << 20;

/// `flushDiskType`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FlushDiskType {
    /// A message is acknowledged when it is in the page cache.
    #[default]
    AsyncFlush,
    /// A message is acknowledged when it is on the disk.
    SyncFlush,
}

/// `brokerRole`, as far as the store needs it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StoreRole {
    /// Accepts messages from producers.
    #[default]
    Master,
    /// Copies the log of a master. Refuses messages.
    Slave,
}

/// Settings of a store. `StoreConfig::new(root)` has the defaults.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// `storePathRootDir`.
    pub store_path_root_dir: PathBuf,
    /// `storePathCommitLog`, split at its commas: the folders for log files. If empty, `commitlog` under the root.
    pub store_path_commit_log: Vec<PathBuf>,
    /// `readOnlyCommitLogStorePaths`, split at its commas: these folders are read but get no new files.
    pub read_only_commit_log_store_paths: Vec<PathBuf>,
    /// `mappedFileSizeCommitLog`, bytes.
    pub mapped_file_size_commit_log: u64,
    /// `mappedFileSizeConsumeQueue`, bytes; rounded up to a multiple of 20 by [`StoreConfig::consume_queue_file_size`].
    pub mapped_file_size_consume_queue: u64,
    /// `enableConsumeQueueExt`: whether each consume queue has extension files.
    pub enable_consume_queue_ext: bool,
    /// `mappedFileSizeConsumeQueueExt`, bytes.
    pub mapped_file_size_consume_queue_ext: u64,
    /// `maxMessageSize`: maximum length of a body, bytes. Can change at run time, see `Store::reconfigure`.
    pub max_message_size: usize,
    /// `flushDiskType`.
    pub flush_disk_type: FlushDiskType,
    /// `brokerRole`.
    pub role: StoreRole,
    /// `flushIntervalCommitLog`, ms.
    pub flush_interval_commit_log_ms: u64,
    /// `flushCommitLogTimed`: whether to flush only at regular intervals. Otherwise an append can start a flush
    /// earlier.
    pub flush_commit_log_timed: bool,
    /// `flushCommitLogLeastPages`: if fewer 4 KiB pages are unflushed, they wait for a later flush, but no longer than
    /// `flush_commit_log_thorough_interval_ms`.
    pub flush_commit_log_least_pages: u64,
    /// `flushCommitLogThoroughInterval`, ms: after this time the log is flushed, however few pages are dirty. The
    /// default equals `flushIntervalCommitLog` (RocketMQ: 10 s), so that a power cut loses only the messages of that
    /// last interval.
    pub flush_commit_log_thorough_interval_ms: u64,
    /// `flushIntervalConsumeQueue`, ms.
    pub flush_interval_consume_queue_ms: u64,
    /// `flushConsumeQueueLeastPages`: a queue with fewer dirty pages waits for a later flush.
    pub flush_consume_queue_least_pages: u64,
    /// `flushConsumeQueueThoroughInterval`, ms: after this time all queues are flushed, however few pages are dirty.
    pub flush_consume_queue_thorough_interval_ms: u64,
    /// `syncFlushTimeout`, ms: after this time, a waiting sender is told that the flush is still running.
    pub sync_flush_timeout_ms: u64,
    /// Time limit for creating the next log file, ms. After it, messages are refused (RocketMQ: always 5000).
    pub next_file_timeout_ms: u64,
    /// `checkCRCOnRecover`: whether crash recovery verifies the checksum of each message.
    pub check_crc_on_recover: bool,
    /// `cleanResourceInterval`, ms: the interval between searches for expired files.
    pub clean_resource_interval_ms: u64,
    /// `deleteCommitLogFilesInterval`, ms: the pause after deleting a log file.
    pub delete_commit_log_files_interval_ms: u64,
    /// `deleteConsumeQueueFilesInterval`, ms: the pause after deleting queue files.
    pub delete_consume_queue_files_interval_ms: u64,
    /// `deleteWhen`: the hours of the day, in local time, at which expired files are deleted.
    pub delete_when: Vec<u8>,
    /// `diskMaxUsedSpaceRatio`, percent: above it, expired files are deleted at any hour.
    pub disk_max_used_space_ratio: u8,
    /// `rocketmq.broker.diskSpaceCleanForciblyRatio`, percent: above it, files of any age are deleted.
    pub disk_space_clean_forcibly_ratio: u8,
    /// `rocketmq.broker.diskSpaceWarningLevelRatio`, percent: above it, messages are refused.
    pub disk_space_warning_level_ratio: u8,
    /// `fileReservedTime`: the retention time, hours.
    pub file_reserved_time_hours: u64,
    /// `cleanFileForciblyEnable`: whether unexpired files may be deleted when the disk is nearly full.
    pub clean_file_forcibly_enable: bool,
    /// `maxTransferBytesOnMessageInMemory`: the byte limit of one pull of recent messages.
    pub max_transfer_bytes_on_message_in_memory: usize,
    /// `maxTransferCountOnMessageInMemory`: the message limit of one pull of recent messages.
    pub max_transfer_count_on_message_in_memory: usize,
    /// `maxTransferBytesOnMessageInDisk`: the byte limit of one pull of old messages.
    pub max_transfer_bytes_on_message_in_disk: usize,
    /// `maxTransferCountOnMessageInDisk`: the message limit of one pull of old messages.
    pub max_transfer_count_on_message_in_disk: usize,
    /// `accessMessageInMemoryMaxRatio`: a distance from the log's end, in percent of the machine's memory. Messages
    /// within that distance count as recent.
    pub access_message_in_memory_max_ratio: u8,
    /// `messageIndexEnable`: whether to keep the index for queries by key.
    pub message_index_enable: bool,
    /// `messageIndexSafe`: whether crash recovery also rereads the log from the index's last flush, so that no key is
    /// missing.
    pub message_index_safe: bool,
    /// `maxHashSlotNum`: hash slots per index file.
    pub max_hash_slot_num: u32,
    /// `maxIndexNum`: entries per index file.
    pub max_index_num: u32,
    /// `maxMsgsNumBatch`: maximum number of results of a query by key.
    pub max_msgs_num_batch: usize,
    /// `defaultQueryMaxNum`: maximum number of results of a query by unique key.
    pub default_query_max_num: usize,
    /// `messageDelayLevel`: the delays of the levels 1, 2, …, separated by spaces.
    pub message_delay_level: String,
    /// `offsetCheckInSlave`: whether a slave corrects a consumer's out-of-range offset, as a master does.
    pub offset_check_in_slave: bool,
    /// `enableMultiDispatch`. No effect: RocketMQ's light message queues (LMQ) are not supported.
    pub enable_multi_dispatch: bool,
    /// `enableLmq`. No effect.
    pub enable_lmq: bool,
    /// `maxLmqConsumeQueueNum`. No effect.
    pub max_lmq_consume_queue_num: usize,
    /// Messages within this distance from the end of the log are read from the mapped memory. Older ones are read from
    /// the file, and the process releases their pages (the system may keep them in its page cache).
    pub hot_window_bytes: u64,
    /// How many bytes beyond the log's end the preallocator keeps ready for appends while the load is low.
    pub populate_idle_bytes: u64,
    /// Like `populate_idle_bytes`, under load.
    pub populate_load_bytes: u64,
}

impl StoreConfig {
    /// RocketMQ's defaults, except for `flushCommitLogThoroughInterval`. All files are under `root`.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self {
            store_path_root_dir: root.into(),
            store_path_commit_log: Vec::new(),
            read_only_commit_log_store_paths: Vec::new(),
            mapped_file_size_commit_log: 1 << 30,
            mapped_file_size_consume_queue: 6_000_000,
            enable_consume_queue_ext: false,
            mapped_file_size_consume_queue_ext: 48 * MIB,
            max_message_size: 4 << 20,
            flush_disk_type: FlushDiskType::AsyncFlush,
            role: StoreRole::Master,
            flush_interval_commit_log_ms: 500,
            flush_commit_log_timed: true,
            flush_commit_log_least_pages: 4,
            flush_commit_log_thorough_interval_ms: 500,
            flush_interval_consume_queue_ms: 1_000,
            flush_consume_queue_least_pages: 2,
            flush_consume_queue_thorough_interval_ms: 60_000,
            sync_flush_timeout_ms: 5_000,
            next_file_timeout_ms: 5_000,
            check_crc_on_recover: true,
            clean_resource_interval_ms: 10_000,
            delete_commit_log_files_interval_ms: 100,
            delete_consume_queue_files_interval_ms: 100,
            delete_when: vec![4],
            disk_max_used_space_ratio: 75,
            disk_space_clean_forcibly_ratio: 85,
            disk_space_warning_level_ratio: 90,
            file_reserved_time_hours: 72,
            clean_file_forcibly_enable: false,
            max_transfer_bytes_on_message_in_memory: 262_144,
            max_transfer_count_on_message_in_memory: 1024,
            max_transfer_bytes_on_message_in_disk: 262_144,
            max_transfer_count_on_message_in_disk: 1024,
            access_message_in_memory_max_ratio: 40,
            message_index_enable: true,
            message_index_safe: false,
            max_hash_slot_num: 5_000_000,
            max_index_num: 20_000_000,
            max_msgs_num_batch: 64,
            default_query_max_num: 32,
            message_delay_level: "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h"
                .into(),
            offset_check_in_slave: false,
            enable_multi_dispatch: false,
            enable_lmq: false,
            max_lmq_consume_queue_num: 20_000,
            hot_window_bytes: 64 * MIB,
            populate_idle_bytes: 4 * MIB,
            populate_load_bytes: 64 * MIB,
        }
    }

    /// The folders for new commit-log files: `storePathCommitLog`, or `commitlog` under the root.
    #[must_use]
    pub fn commit_log_paths(&self) -> Vec<PathBuf> {
        if self.store_path_commit_log.is_empty() {
            vec![self.store_path_root_dir.join("commitlog")]
        } else {
            self.store_path_commit_log.clone()
        }
    }

    /// `mappedFileSizeConsumeQueue` rounded up to whole entries of 20 bytes.
    #[must_use]
    pub fn consume_queue_file_size(&self) -> u64 {
        self.mapped_file_size_consume_queue.div_ceil(20) * 20
    }

    /// Refuses invalid settings.
    ///
    /// # Errors
    /// [`StoreError::Config`] with key, value and reason.
    pub fn check(&self) -> Result<(), StoreError> {
        let refuse = |key, value: String, reason: &str| {
            Err(StoreError::Config {
                key,
                value,
                reason: reason.into(),
            })
        };
        let size = self.mapped_file_size_commit_log;
        if !(512..=i32::MAX as u64).contains(&size) {
            return refuse(
                "mappedFileSizeCommitLog",
                size.to_string(),
                "must be between 512 and 2147483647 bytes",
            );
        }
        let size = self.consume_queue_file_size();
        if !(20..=i32::MAX as u64).contains(&size) {
            return refuse(
                "mappedFileSizeConsumeQueue",
                size.to_string(),
                "must be between 20 and 2147483647 bytes",
            );
        }
        let size = self.mapped_file_size_consume_queue_ext;
        if self.enable_consume_queue_ext && !(32_772..=i32::MAX as u64).contains(&size) {
            let reason = "must hold the longest unit, 32768 bytes, and an end mark of 4";
            return refuse("mappedFileSizeConsumeQueueExt", size.to_string(), reason);
        }
        if self.message_index_enable && (self.max_hash_slot_num == 0 || self.max_index_num < 2) {
            let value = format!("{} / {}", self.max_hash_slot_num, self.max_index_num);
            return refuse(
                "maxHashSlotNum / maxIndexNum",
                value,
                "an index file needs a slot and two entries",
            );
        }
        if self.max_message_size == 0 || self.max_message_size > (1 << 30) {
            return refuse(
                "maxMessageSize",
                self.max_message_size.to_string(),
                "must be between 1 byte and 1 GiB",
            );
        }
        Ok(())
    }
}
