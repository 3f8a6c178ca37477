//! The broker's configuration keys for its message store (`MessageStoreConfig` of RocketMQ 4.9.8).

use std::path::PathBuf;

use super::values::{BrokerRole, FlushDiskType};

minimq_common::config! {
    /// The store's keys.
    pub struct StoreKeys {
        /// Folder of the store. The subfolder `config` contains topics, groups and offsets. Give each broker its own
        /// folder, on a disk with room for the log.
        store_path_root_dir: PathBuf = super::values::default_store_path(), "storePathRootDir", important;
        /// Folders of the log, separated by `,`. New files go to them in turn. Use one folder for each disk.
        store_path_commit_log: String = String::new(), "storePathCommitLog",
            important, derived(|c| c.store_path_root_dir.join("commitlog").display().to_string());
        /// Folder of DLedger's log.
        store_path_dledger_commit_log: Option<String> = None, "storePathDLedgerCommitLog",
            important, ignored("there is no DLedger mode");
        /// Folder of the consume queues. RocketMQ's own broker.conf files set it, though it has no effect there either.
        store_path_consume_queue: PathBuf = PathBuf::new(), "storePathConsumeQueue",
            ignored("always consumequeue below storePathRootDir"),
            derived(|c| c.store_path_root_dir.join("consumequeue"));
        /// Folder of the index of keys.
        store_path_index: PathBuf = PathBuf::new(), "storePathIndex",
            ignored("always index below storePathRootDir"), derived(|c| c.store_path_root_dir.join("index"));
        /// File with the progress of the flushes.
        store_checkpoint: PathBuf = PathBuf::new(), "storeCheckpoint",
            ignored("always checkpoint below storePathRootDir"), derived(|c| c.store_path_root_dir.join("checkpoint"));
        /// File that exists while a broker runs.
        abort_file: PathBuf = PathBuf::new(), "abortFile",
            ignored("always abort below storePathRootDir"), derived(|c| c.store_path_root_dir.join("abort"));
        /// Folders of the log that get no new files, separated by `,`. Use it for disks that will be removed.
        read_only_commit_log_store_paths: Option<String> = None, "readOnlyCommitLogStorePaths";
        /// Size of a log file, bytes. A file must be larger than the largest message. Retention deletes only whole
        /// files, so on a small disk lower the size before the first start.
        mapped_file_size_commit_log: i64 = 1_073_741_824, "mappedFileSizeCommitLog";
        /// Size of a consume queue file, bytes. Each message takes 20 bytes.
        mapped_file_size_consume_queue: i64 = 6_000_000, "mappedFileSizeConsumeQueue";
        /// Writes an extension for each queue. Needed for `enableCalcFilterBitMap`.
        enable_consume_queue_ext: bool = false, "enableConsumeQueueExt";
        /// Size of an extension file, bytes.
        mapped_file_size_consume_queue_ext: i64 = 50_331_648, "mappedFileSizeConsumeQueueExt";
        /// Bits for filters in a queue's extension.
        bit_map_length_consume_queue_ext: i64 = 64, "bitMapLengthConsumeQueueExt",
            ignored("follows from the filter keys, as in RocketMQ");
        /// Acknowledged messages are on disk after this time, ms (`ASYNC_FLUSH`). Lower it to lose fewer messages in a
        /// power cut.
        flush_interval_commit_log: i64 = 500, "flushIntervalCommitLog", mutable, important, range(0..=i64::MAX);
        /// Pause between copies from the off-heap pool to the log, ms.
        commit_interval_commit_log: i64 = 200, "commitIntervalCommitLog",
            important, ignored("appends write the mapped file directly; there is no off-heap pool");
        /// Kind of lock around appends.
        use_reentrant_lock_when_put_message: bool = true, "useReentrantLockWhenPutMessage",
            ignored("the append lock is of one kind");
        /// Flushes at regular intervals (`flushIntervalCommitLog`). If this is off, a send can start a flush earlier.
        flush_commit_log_timed: bool = true, "flushCommitLogTimed", mutable, important;
        /// Interval between flushes of the consume queues, ms. After a crash, unflushed entries are rebuilt from the
        /// log.
        flush_interval_consume_queue: i64 = 1000, "flushIntervalConsumeQueue", mutable, range(0..=i64::MAX);
        /// Interval between searches for expired files, ms.
        clean_resource_interval: i64 = 10_000, "cleanResourceInterval", mutable, range(0..=i64::MAX);
        /// Pause after deleting a log file, ms. Distributes the load on the disk.
        delete_commit_log_files_interval: i64 = 100, "deleteCommitLogFilesInterval", mutable, range(0..=i64::MAX);
        /// Pause after deleting queue files, ms.
        delete_consume_queue_files_interval: i64 = 100, "deleteConsumeQueueFilesInterval", mutable, range(0..=i64::MAX);
        /// How long a deleted file may be read, ms.
        destroy_maped_file_interval_forcibly: i64 = 120_000, "destroyMapedFileIntervalForcibly",
            ignored("a deleted file's pages live until the last reader is done");
        /// Tries again to delete a file that is still read, ms.
        redelete_hanged_file_interval: i64 = 120_000, "redeleteHangedFileInterval",
            ignored("a deleted file's pages live until the last reader is done");
        /// Hours of the day at which expired files are deleted, for example `04` or `04;16`, in the machine's time
        /// zone. Choose hours with little traffic.
        delete_when: super::values::Hours = super::values::Hours::default(), "deleteWhen", mutable, important;
        /// If more than this percentage of a disk is used, expired files are deleted at any hour. Lower it if the disk
        /// fills up between the hours of `deleteWhen`.
        disk_max_used_space_ratio: i32 = 75, "diskMaxUsedSpaceRatio", mutable, range(10..=95);
        /// How long messages are kept, hours. Raise it if consumers may be down for longer; lower it to save disk
        /// space.
        file_reserved_time: i64 = 72, "fileReservedTime", mutable, important, range(0..=1_000_000);
        /// Entries of the index that may wait.
        put_msg_index_hight_water: i64 = 600_000, "putMsgIndexHightWater",
            ignored("without effect in RocketMQ 4.9.8 too");
        /// Maximum size of a message's body, bytes. Producers have their own limit. Raise both to send larger messages.
        max_message_size: i64 = 4_194_304, "maxMessageSize", mutable, range(1..=16_000_000);
        /// Verifies the checksum of each message that crash recovery reads.
        check_crc_on_recover: bool = true, "checkCRCOnRecover";
        /// Gives up a damaged message even if a member of the broker set that may have a sound copy does not answer.
        /// Otherwise the broker waits for that member.
        skip_damaged_records: bool = false, "skipDamagedRecords", mutable;
        /// If fewer 4 KiB pages than this are unflushed, they wait for a later flush, at most for
        /// `flushCommitLogThoroughInterval`.
        flush_commit_log_least_pages: i64 = 4, "flushCommitLogLeastPages", mutable, range(0..=i64::MAX);
        /// Fewer pages than this stay in the off-heap pool.
        commit_commit_log_least_pages: i64 = 4, "commitCommitLogLeastPages",
            ignored("appends write the mapped file directly; there is no off-heap pool");
        /// Pages between two flushes while a new file is written with zeros.
        flush_least_pages_when_warm_maped_file: i64 = 4096, "flushLeastPagesWhenWarmMapedFile",
            ignored("files are always populated ahead of the append position");
        /// If fewer pages of a queue than this are unflushed, they wait for a later flush, at most for
        /// `flushConsumeQueueThoroughInterval`.
        flush_consume_queue_least_pages: i64 = 2, "flushConsumeQueueLeastPages", mutable, range(0..=i64::MAX);
        /// Interval after which the log is flushed regardless of `flushCommitLogLeastPages`, ms. Default:
        /// `flushIntervalCommitLog`.
        flush_commit_log_thorough_interval: i64 = 500, "flushCommitLogThoroughInterval",
            mutable, derived(|c| c.flush_interval_commit_log), range(0..=i64::MAX);
        /// Interval for emptying the off-heap pool, ms.
        commit_commit_log_thorough_interval: i64 = 200, "commitCommitLogThoroughInterval",
            ignored("appends write the mapped file directly; there is no off-heap pool");
        /// Interval after which all queues are flushed regardless of `flushConsumeQueueLeastPages`, ms.
        flush_consume_queue_thorough_interval: i64 = 60_000, "flushConsumeQueueThoroughInterval",
            mutable, range(0..=i64::MAX);
        /// Maximum number of bytes in the answer to a pull of new messages. Raise it if large messages keep batches
        /// small.
        max_transfer_bytes_on_message_in_memory: i64 = 262_144, "maxTransferBytesOnMessageInMemory",
            mutable, important, range(0..=i64::MAX);
        /// Maximum number of new messages in the answer to a pull. A consumer may ask for fewer.
        max_transfer_count_on_message_in_memory: i64 = 1024, "maxTransferCountOnMessageInMemory",
            mutable, important, range(0..=i64::MAX);
        /// Maximum number of bytes in the answer to a pull of old messages, which are read from disk. Raise it for
        /// consumers that must catch up.
        max_transfer_bytes_on_message_in_disk: i64 = 262_144, "maxTransferBytesOnMessageInDisk",
            mutable, important, range(0..=i64::MAX);
        /// Maximum number of old messages in the answer to a pull. A consumer may ask for fewer.
        max_transfer_count_on_message_in_disk: i64 = 1024, "maxTransferCountOnMessageInDisk",
            mutable, important, range(0..=i64::MAX);
        /// Size of the log's tail that is assumed to be cached, as a percentage of the machine's memory. Pulls treat
        /// messages in that tail as new, and earlier ones as old. Lower it if other programs use much of the memory.
        access_message_in_memory_max_ratio: i32 = 40, "accessMessageInMemoryMaxRatio",
            mutable, important, range(0..=95);
        /// Keeps an index to find messages by key and id. Switch it off to save CPU time and disk space if nobody
        /// searches by key or unique id.
        message_index_enable: bool = true, "messageIndexEnable", important;
        /// Number of hash slots in an index file, 4 bytes each.
        max_hash_slot_num: i64 = 5_000_000, "maxHashSlotNum";
        /// Number of entries in an index file, 20 bytes each.
        max_index_num: i64 = 20_000_000, "maxIndexNum";
        /// Maximum number of results of a query by key.
        max_msgs_num_batch: i64 = 64, "maxMsgsNumBatch", mutable, range(0..=i64::MAX);
        /// Makes crash recovery also read the log from the last flush of the index. Recovery takes longer, but no key
        /// is missing.
        message_index_safe: bool = false, "messageIndexSafe", important;
        /// Port that slaves copy the log from.
        ha_listen_port: u16 = 10912, "haListenPort", ignored("always `listenPort` + 1, as in RocketMQ 4.9.8");
        /// Interval between heartbeats of master and slave while there is no data to send, ms.
        ha_send_heartbeat_interval: i64 = 5000, "haSendHeartbeatInterval", mutable, range(0..=i64::MAX);
        /// Closes the connection between master and slave after this time without data, ms.
        ha_housekeeping_interval: i64 = 20_000, "haHousekeepingInterval", mutable, range(0..=i64::MAX);
        /// Maximum size of a block of the log that is sent to a slave, bytes.
        ha_transfer_batch_size: i64 = 32_768, "haTransferBatchSize", mutable, range(0..=i64::MAX);
        /// The address from which a slave copies the log: the master's host and its `listenPort` + 1. If it is not set,
        /// the slave asks the name servers.
        ha_master_address: Option<String> = None, "haMasterAddress", important;
        /// A `SYNC_MASTER` does not wait for its slaves if all of them are more than this many bytes behind.
        ha_slave_fallbehind_max: i64 = 268_435_456, "haSlaveFallbehindMax", mutable, range(0..=i64::MAX);
        /// `ASYNC_MASTER` answers a send without waiting for slaves. `SYNC_MASTER` waits until all in-sync slaves have
        /// the message, or until one slave has it if all run RocketMQ. `SLAVE` replicates a master and refuses sends.
        /// Use `SYNC_MASTER` if acknowledged messages must survive the loss of the master. With `enableControllerMode`,
        /// it is the default.
        broker_role: BrokerRole = BrokerRole::AsyncMaster, "brokerRole", important, derived(|c| c.default_role());
        /// Lets the name servers elect the master among the brokers with this `brokerName`. `brokerRole` then decides
        /// how this broker answers sends once it is elected. A broker with the role `SLAVE` is never elected. The name
        /// servers need `enableControllerInNamesrv`.
        enable_controller_mode: bool = false, "enableControllerMode", important;
        /// An elected `SYNC_MASTER` with `minInSyncReplicas` above 1 is replaced within about 2 s instead of 6 s. Turn
        /// it off on machines that often stall for a second.
        quick_failover: bool = true, "quickFailover";
        /// `HOST:PORT` of a balancer or a floating address that always leads to the elected master. RocketMQ's clients
        /// get it in their routes, and so need no new route after a failover.
        master_address: Option<String> = None, "masterAddress";
        /// Interval between heartbeats to the name servers with `enableControllerMode`, ms. The name servers consider a
        /// broker failed after 5 s without a heartbeat. With `quickFailover` the default is 250, and a master is
        /// replaced after six intervals.
        broker_heartbeat_interval: u64 = 1000, "brokerHeartbeatInterval", mutable, range(50..=2000);
        /// `SYNC_FLUSH` answers a send when the message is on disk. `ASYNC_FLUSH` answers when it is in memory, so a
        /// power cut loses the newest messages.
        flush_disk_type: FlushDiskType = FlushDiskType::SyncFlush, "flushDiskType", important;
        /// How long a send waits for the disk with `SYNC_FLUSH`, ms. Then it fails, or gets the status
        /// `FLUSH_DISK_TIMEOUT` if you have set `flushDiskType`. Raise it if a slow disk causes such answers.
        sync_flush_timeout: i64 = 5000, "syncFlushTimeout", mutable, range(0..=i64::MAX);
        /// Minimum number of brokers in sync, including the master. With fewer, a master refuses messages. Only slaves
        /// of mini-MQ count. With `enableControllerMode`, the default is a majority of the set and at least 2, except
        /// for an `ASYNC_MASTER`.
        min_in_sync_replicas: usize = 1, "minInSyncReplicas", mutable, range(1..=64);
        /// How long a slave may lag before it leaves the in-sync set, ms. A lagging slave can delay the sends to a
        /// `SYNC_MASTER` for this long. Raise the limit if short network stalls remove slaves from the in-sync set.
        /// With `enableControllerMode` and without `brokerRole`, the default is 2000. With `quickFailover` it is 1500.
        /// In an elected set, a slave that still answers gets at least 2500.
        ha_max_time_slave_not_catchup: u64 = 3000, "haMaxTimeSlaveNotCatchup", mutable, range(100..=600_000);
        /// In an elected set, this broker's disk never counts as slow while its syncs take at most this long, ms. Raise
        /// it to accept a slower kind of disk than the other members have. Sends then wait for that disk.
        ha_slow_sync_millis: i64 = 20, "haSlowSyncMillis", mutable, range(20..=2000);
        /// How long a send waits for a slave with `SYNC_MASTER`, ms. Then the answer says that the message was not
        /// copied in time. Raise it if a slow network causes such answers.
        slave_timeout: i64 = 3000, "slaveTimeout", mutable, range(0..=i64::MAX);
        /// Delays of the levels 1, 2, …, separated by spaces, with the units `s`, `m`, `h` or `d`. Append levels if you
        /// need other delays, on the master and its slaves alike.
        message_delay_level: String = "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h".into(),
            "messageDelayLevel";
        /// Interval for exporting the progress of delayed messages to `config/delayOffset.json`, ms.
        flush_delay_offset_interval: i64 = 10_000, "flushDelayOffsetInterval", mutable, range(0..=i64::MAX);
        /// If the disk is nearly full, deletes the oldest messages before they expire, read or not. Switch it on if
        /// losing old messages is better than refusing new ones.
        clean_file_forcibly_enable: bool = false, "cleanFileForciblyEnable", mutable, important;
        /// Writes new files with zeros before they are used.
        warm_maped_file_enable: bool = false, "warmMapedFileEnable",
            ignored("files are always populated ahead of the append position");
        /// Lets a slave correct a consumer's out-of-range offset, as a master does.
        offset_check_in_slave: bool = false, "offsetCheckInSlave", mutable;
        /// Logs stacks if an append takes long.
        debug_lock_enable: bool = false, "debugLockEnable", ignored("the append lock is of one kind");
        /// Dispatches only the replicated part of the log.
        duplication_enable: bool = false, "duplicationEnable", ignored("everything is dispatched");
        /// Records how far groups are behind.
        disk_fall_recorded: bool = true, "diskFallRecorded", ignored("always recorded");
        /// The broker refuses sends while an append has been running for longer than this, ms.
        os_page_cache_busy_time_out_mills: i64 = 1000, "osPageCacheBusyTimeOutMills", mutable, range(0..=i64::MAX);
        /// Maximum number of results of a query by unique key.
        default_query_max_num: i64 = 32, "defaultQueryMaxNum", mutable, range(0..=i64::MAX);
        /// Appends to an off-heap pool first.
        transient_store_pool_enable: bool = false, "transientStorePoolEnable",
            important, ignored("appends write the mapped file directly; there is no off-heap pool");
        /// Files of the off-heap pool.
        transient_store_pool_size: i64 = 5, "transientStorePoolSize",
            ignored("appends write the mapped file directly; there is no off-heap pool");
        /// Refuses sends while the off-heap pool is empty.
        fast_fail_if_no_buffer_in_store_pool: bool = false, "fastFailIfNoBufferInStorePool",
            ignored("appends write the mapped file directly; there is no off-heap pool");
        /// Replicates the log with DLedger.
        enable_dleger_commit_log: bool = false, "enableDLegerCommitLog", ignored("there is no DLedger mode");
        /// Name of the DLedger group.
        dleger_group: Option<String> = None, "dLegerGroup", ignored("there is no DLedger mode");
        /// Members of the DLedger group.
        dleger_peers: Option<String> = None, "dLegerPeers", ignored("there is no DLedger mode");
        /// Own id in the DLedger group.
        dleger_self_id: Option<String> = None, "dLegerSelfId", ignored("there is no DLedger mode");
        /// Member that is to lead the DLedger group.
        preferred_leader_id: Option<String> = None, "preferredLeaderId", ignored("there is no DLedger mode");
        /// Copies batches in DLedger. Tools see it as `isEnableBatchPush`.
        enable_batch_push: bool = false, "enableBatchPush", ignored("there is no DLedger mode");
        /// The name under which RocketMQ lists `enableBatchPush`.
        is_enable_batch_push: bool = false, "isEnableBatchPush", ignored("there is no DLedger mode");
        /// Counts delayed messages as sent when they are delivered.
        enable_schedule_message_stats: bool = true, "enableScheduleMessageStats", mutable;
        /// Light queues.
        enable_lmq: bool = false, "enableLmq", ignored("there are no light queues");
        /// Writes a message to several light queues.
        enable_multi_dispatch: bool = false, "enableMultiDispatch", ignored("there are no light queues");
        /// Maximum number of light queues.
        max_lmq_consume_queue_num: i64 = 20_000, "maxLmqConsumeQueueNum", ignored("there are no light queues");
        /// Delivers delayed messages without waiting for each.
        enable_schedule_async_deliver: bool = false, "enableScheduleAsyncDeliver",
            ignored("one thread delivers delayed messages one by one, and retries after a failure");
        /// Maximum number of pending deliveries of delayed messages.
        schedule_async_deliver_max_pending_limit: i64 = 2000, "scheduleAsyncDeliverMaxPendingLimit",
            ignored("one thread delivers delayed messages one by one, and retries after a failure");
        /// Number of failures after which the delivery of delayed messages pauses.
        schedule_async_deliver_max_resend_num2_blocked: i64 = 3, "scheduleAsyncDeliverMaxResendNum2Blocked",
            ignored("one thread delivers delayed messages one by one, and retries after a failure");
    }
}

impl StoreKeys {
    /// Defaults are recomputed whenever any key changes. That must not undo a role that the broker has taken in a
    /// failover, so any role other than `ASYNC_MASTER` is kept.
    fn default_role(&self) -> BrokerRole {
        match self.broker_role {
            BrokerRole::AsyncMaster if self.enable_controller_mode => BrokerRole::SyncMaster,
            role => role,
        }
    }
}
