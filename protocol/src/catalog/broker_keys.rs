//! Extensions to RocketMQ's requests `UPDATE_BROKER_CONFIG` and `GET_BROKER_CONFIG`: setting configuration keys for a
//! whole cluster, and reporting where each value comes from.

use std::collections::BTreeMap;

use crate::body::body;

/// A header field of `UPDATE_BROKER_CONFIG`. If present, the request must have exactly one configuration key, which is
/// stored in the catalog. A key with an empty value is removed from the catalog.
pub const CLUSTER_FIELD: &str = "catalogKeys";
/// A header field of `UPDATE_BROKER_CONFIG`. If present, the keys are no longer altered at this broker, and their values
/// in the body are ignored.
pub const UNSET_FIELD: &str = "unsetKeys";
/// A header field of `GET_BROKER_CONFIG`. If present, the answer's body is [`KeyOrigins`], and its header carries this
/// field too.
pub const ORIGINS_FIELD: &str = "keyOrigins";

/// The configuration keys that the catalog may hold. They are copied from the broker's declarations, so that `mqadmin`
/// need not depend on the broker. A test in the broker checks the copy.
pub const CLUSTER_KEYS: &[&str] = &[
    "accessMessageInMemoryMaxRatio",
    "archiveDelayMillis",
    "archiveGraceMillis",
    "archiveSegmentBytes",
    "archiveWhenDiskFull",
    "autoCreateSubscriptionGroup",
    "autoCreateTopicEnable",
    "autoDeleteUnusedStats",
    "brokerHeartbeatInterval",
    "cleanFileForciblyEnable",
    "cleanResourceInterval",
    "coldDataFlowControlEnable",
    "compressedRegister",
    "deadLetterReserveTime",
    "defaultMessageRequestMode",
    "defaultQueryMaxNum",
    "defaultTopicQueueNums",
    "deleteCommitLogFilesInterval",
    "deleteConsumeQueueFilesInterval",
    "deleteWhen",
    "diskMaxUsedSpaceRatio",
    "diskSpaceCleanForciblyRatio",
    "diskSpaceWarningLevelRatio",
    "enableDetailStat",
    "enablePropertyFilter",
    "enableScheduleMessageStats",
    "enableTopicMessageTypeCheck",
    "fileReservedTime",
    "filterDataCleanTimeSpan",
    "filterSupportRetry",
    "flushCommitLogLeastPages",
    "flushCommitLogThoroughInterval",
    "flushCommitLogTimed",
    "flushConsumeQueueLeastPages",
    "flushConsumeQueueThoroughInterval",
    "flushConsumerOffsetInterval",
    "flushDelayOffsetInterval",
    "flushIntervalCommitLog",
    "flushIntervalConsumeQueue",
    "forceRegister",
    "haHousekeepingInterval",
    "haMaxTimeSlaveNotCatchup",
    "haSendHeartbeatInterval",
    "haSlaveFallbehindMax",
    "haSlowSyncMillis",
    "haTransferBatchSize",
    "logLevel",
    "longPollingEnable",
    "maxDedupBytes",
    "maxGroups",
    "maxHeldPulls",
    "maxInFlight",
    "maxInFlightPerGroup",
    "maxMessageSize",
    "maxMsgsNumBatch",
    "maxOffsets",
    "maxPendingRequestBytes",
    "maxQueueLocks",
    "maxSubscriptionBytes",
    "maxTopics",
    "maxTransferBytesOnMessageInDisk",
    "maxTransferBytesOnMessageInMemory",
    "maxTransferCountOnMessageInDisk",
    "maxTransferCountOnMessageInMemory",
    "notifyConsumerIdsChangedEnable",
    "offsetCheckInSlave",
    "osPageCacheBusyTimeOutMills",
    "priorityOrderAsc",
    "recallMessageEnable",
    "registerBrokerTimeoutMills",
    "registerNameServerPeriod",
    "rejectTransactionMessage",
    "scrubBytesPerSecond",
    "shortPollingTimeMills",
    "slaveReadEnable",
    "slaveTimeout",
    "startAcceptSendRequestTimeStamp",
    "storeReplyMessageEnable",
    "syncFlushTimeout",
    "timerMaxDelaySec",
    "timerWheelEnable",
    "traceOn",
    "transactionCheckInterval",
    "transactionCheckMax",
    "transactionTimeOut",
    "transactionWaitForProducerMillis",
];

body! {
    /// The sources of a broker's configuration values. Covers the keys that differ from their defaults or were set by
    /// an update request.
    #[non_exhaustive]
    pub struct KeyOrigins: Standard {
        /// For each key that `mqadmin broker alter` has set, the value that it has once it is unset.
        altered: BTreeMap<String, String> = "altered";
        /// Maps each key to a human-readable description of its value's source.
        origins: BTreeMap<String, String> = "origins";
        /// For each key whose value comes from the catalog, the value that the broker would use otherwise.
        own_values: BTreeMap<String, String> = "ownValues";
    }
}
