//! The broker's configuration keys from `BrokerConfig` of RocketMQ 4.9.8, with RocketMQ's names and defaults. Three
//! defaults differ: `enablePropertyFilter` (SQL filters) and `coldDataFlowControlEnable` (from RocketMQ 5) are on, and
//! `transactionCheckMax` is unlimited.

use super::values::CheckLimit;

minimq_common::config! {
    /// The broker's own keys.
    pub struct BrokerKeys {
        /// Installation folder in which the broker looks for `conf/plain_acl.yml`. Default: `ROCKETMQ_HOME`.
        rocketmq_home: Option<String> = None, "rocketmqHome";
        /// Name servers as `host:port`, separated by `;`. The broker registers with all of them.
        namesrv_addr: Option<String> = None, "namesrvAddr", important;
        /// Address that the broker advertises to clients. Default: `bindAddress`, or this machine's address if the
        /// broker listens on all.
        broker_ip1: Option<String> = None, "brokerIP1", mutable, important;
        /// Address that the broker advertises to slaves. Set it to replicate over a separate network. Default:
        /// `brokerIP1`.
        broker_ip2: Option<String> = None, "brokerIP2";
        /// Name of this broker, unique among the masters of its cluster. Clients show it in routes and queues.
        broker_name: String = super::values::default_broker_name(), "brokerName", important;
        /// Cluster that the broker belongs to. The option `-c` of `mqadmin` selects brokers by this name.
        broker_cluster_name: String = "DefaultCluster".into(), "brokerClusterName", important;
        /// 0 for a master, above 0 for a slave.
        broker_id: i64 = 0, "brokerId", important, range(0..=i64::MAX);
        /// What clients may do with this broker: 6 is read and write, 4 is read only, and 2 is write only. 4 does not
        /// stop all sends: `mqadmin broker drain` empties a set.
        broker_permission: i32 = 6, "brokerPermission", mutable, range(0..=15);
        /// Maximum number of queues of a topic that is created by a send. Also the number of queues of the topic
        /// `TBW102`. Raise it if producers ask for more queues.
        default_topic_queue_nums: i64 = 8, "defaultTopicQueueNums", mutable, range(1..=1024);
        /// A send to a topic that does not exist creates the topic. Switch it off if misspelt topics are a problem.
        auto_create_topic_enable: bool = true, "autoCreateTopicEnable", mutable, important;
        /// The topic named after the cluster may be read and written.
        cluster_topic_enable: bool = true, "clusterTopicEnable";
        /// The topic named after the broker may be read and written.
        broker_topic_enable: bool = true, "brokerTopicEnable";
        /// Creates a consumer group when its first consumer starts. Switch it off if only administrators should create
        /// groups.
        auto_create_subscription_group: bool = true, "autoCreateSubscriptionGroup", mutable, important;
        /// Java classes wrapped around RocketMQ's store.
        message_store_plug_in: String = String::new(), "messageStorePlugIn", ignored("the store has no plug-ins");
        /// Topic that clients write message traces to.
        msg_trace_topic_name: String = "RMQ_SYS_TRACE_TOPIC".into(), "msgTraceTopicName", important;
        /// Creates the topic of `msgTraceTopicName` at start. Switch it on if clients write message traces.
        trace_topic_enable: bool = false, "traceTopicEnable", important;
        /// Threads for sends.
        send_message_thread_pool_nums: i64 = 0, "sendMessageThreadPoolNums",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Threads that answer sends.
        put_message_future_thread_pool_nums: i64 = 0, "putMessageFutureThreadPoolNums",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Threads for pulls.
        pull_message_thread_pool_nums: i64 = 0, "pullMessageThreadPoolNums",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Threads for replies of request-reply calls.
        process_reply_message_thread_pool_nums: i64 = 0, "processReplyMessageThreadPoolNums",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Threads for queries by key.
        query_message_thread_pool_nums: i64 = 0, "queryMessageThreadPoolNums",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Threads for administration.
        admin_broker_thread_pool_nums: i64 = 16, "adminBrokerThreadPoolNums",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Threads for clients that disconnect.
        client_manage_thread_pool_nums: i64 = 32, "clientManageThreadPoolNums",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Threads for offsets.
        consumer_manage_thread_pool_nums: i64 = 32, "consumerManageThreadPoolNums",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Threads for heartbeats.
        heartbeat_thread_pool_nums: i64 = 0, "heartbeatThreadPoolNums",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Threads for ends of transactions.
        end_transaction_thread_pool_nums: i64 = 0, "endTransactionThreadPoolNums",
            ignored("requests run on their connection's task; there are no thread pools");
        /// Interval for exporting topics, groups and offsets to their files in `config/`, ms. The broker recovers these
        /// tables from its log, so a longer interval loses no offsets in a crash.
        flush_consumer_offset_interval: i64 = 5000, "flushConsumerOffsetInterval", mutable, range(0..=i64::MAX);
        /// Pause between writes of old offsets, ms.
        flush_consumer_offset_history_interval: i64 = 60_000, "flushConsumerOffsetHistoryInterval",
            ignored("without effect in RocketMQ 4.9.8 too");
        /// Refuses transactional messages.
        reject_transaction_message: bool = false, "rejectTransactionMessage", mutable, important;
        /// Asks a web server for the name servers.
        fetch_namesrv_addr_by_address_server: bool = false, "fetchNamesrvAddrByAddressServer",
            important, ignored("name servers are named by namesrvAddr, -n or NAMESRV_ADDR");
        /// Sends that may wait for a thread.
        send_thread_pool_queue_capacity: i64 = 10_000, "sendThreadPoolQueueCapacity",
            ignored("there is no queue between a connection and its handler");
        /// Answers to sends that may wait for a thread.
        put_thread_pool_queue_capacity: i64 = 10_000, "putThreadPoolQueueCapacity",
            ignored("there is no queue between a connection and its handler");
        /// Pulls that may wait for a thread.
        pull_thread_pool_queue_capacity: i64 = 100_000, "pullThreadPoolQueueCapacity",
            ignored("there is no queue between a connection and its handler");
        /// Replies that may wait for a thread.
        reply_thread_pool_queue_capacity: i64 = 10_000, "replyThreadPoolQueueCapacity",
            ignored("there is no queue between a connection and its handler");
        /// Queries that may wait for a thread.
        query_thread_pool_queue_capacity: i64 = 20_000, "queryThreadPoolQueueCapacity",
            ignored("there is no queue between a connection and its handler");
        /// Requests of disconnecting clients that may wait for a thread.
        client_manager_thread_pool_queue_capacity: i64 = 1_000_000, "clientManagerThreadPoolQueueCapacity",
            ignored("there is no queue between a connection and its handler");
        /// Requests about offsets that may wait for a thread.
        consumer_manager_thread_pool_queue_capacity: i64 = 1_000_000, "consumerManagerThreadPoolQueueCapacity",
            ignored("there is no queue between a connection and its handler");
        /// Heartbeats that may wait for a thread.
        heartbeat_thread_pool_queue_capacity: i64 = 50_000, "heartbeatThreadPoolQueueCapacity",
            ignored("there is no queue between a connection and its handler");
        /// Ends of transactions that may wait for a thread.
        end_transaction_pool_queue_capacity: i64 = 100_000, "endTransactionPoolQueueCapacity",
            ignored("there is no queue between a connection and its handler");
        /// Filter servers that the broker starts itself.
        filter_server_nums: i64 = 0, "filterServerNums",
            ignored("this broker starts no process; start mqfiltersrv beside it");
        /// A pull that finds no messages waits for as long as the client asks. If this is off, the pull waits for
        /// `shortPollingTimeMills`.
        long_polling_enable: bool = true, "longPollingEnable", mutable;
        /// How long a pull without messages waits if `longPollingEnable` is off, ms.
        short_polling_time_mills: i64 = 1000, "shortPollingTimeMills", mutable, range(0..=i64::MAX);
        /// Notifies the members of a group at once when a member joins or leaves. If this is off, the members notice
        /// the change within 20 s.
        notify_consumer_ids_changed_enable: bool = true, "notifyConsumerIdsChangedEnable", mutable;
        /// A switch of older RocketMQ releases.
        high_speed_mode: bool = false, "highSpeedMode", ignored("without effect in RocketMQ 4.9.8 too");
        /// Statistics for billing.
        commercial_enable: bool = true, "commercialEnable", ignored("without effect in RocketMQ 4.9.8 too");
        /// Factor of delayed messages in statistics for billing.
        commercial_timer_count: i64 = 1, "commercialTimerCount", ignored("without effect in RocketMQ 4.9.8 too");
        /// Factor of transactional messages in statistics for billing.
        commercial_trans_count: i64 = 1, "commercialTransCount", ignored("without effect in RocketMQ 4.9.8 too");
        /// Factor of large messages in statistics for billing.
        commercial_big_count: i64 = 1, "commercialBigCount", ignored("without effect in RocketMQ 4.9.8 too");
        /// Factor of messages in statistics for billing.
        commercial_base_count: i64 = 1, "commercialBaseCount", ignored("without effect in RocketMQ 4.9.8 too");
        /// Copies pulled messages through the heap instead of sending them from files.
        transfer_msg_by_heap: bool = true, "transferMsgByHeap",
            ignored("pulled messages are always sent from memory, never with sendfile");
        /// Longest delay of a message.
        max_delay_time: i64 = 40, "maxDelayTime", ignored("without effect in RocketMQ 4.9.8 too");
        /// Name of the region that clients write into message traces.
        region_id: String = "DefaultRegion".into(), "regionId";
        /// How long a registration waits for a name server, ms.
        register_broker_timeout_mills: i64 = 6000, "registerBrokerTimeoutMills", mutable, range(0..=i64::MAX);
        /// Refers consumers that are far behind to a slave. Switch it on if reads of old messages slow down the
        /// master's disk.
        slave_read_enable: bool = false, "slaveReadEnable", mutable;
        /// Stops groups that are further behind than `consumerFallbehindThreshold`.
        disable_consume_if_consumer_read_slowly: bool = false, "disableConsumeIfConsumerReadSlowly",
            ignored("a slow consumer costs the others nothing here");
        /// Maximum lag of a group, bytes.
        consumer_fallbehind_threshold: i64 = 17_179_869_184, "consumerFallbehindThreshold",
            ignored("a slow consumer costs the others nothing here");
        /// Refuses requests that wait too long for a thread.
        broker_fast_failure_enable: bool = true, "brokerFastFailureEnable",
            ignored("there is no queue between a connection and its handler");
        /// How long a send may wait for a thread, ms.
        wait_time_mills_in_send_queue: i64 = 200, "waitTimeMillsInSendQueue",
            ignored("there is no queue between a connection and its handler");
        /// How long a pull may wait for a thread, ms.
        wait_time_mills_in_pull_queue: i64 = 5000, "waitTimeMillsInPullQueue",
            ignored("there is no queue between a connection and its handler");
        /// How long a heartbeat may wait for a thread, ms.
        wait_time_mills_in_heartbeat_queue: i64 = 31_000, "waitTimeMillsInHeartbeatQueue",
            ignored("there is no queue between a connection and its handler");
        /// How long the end of a transaction may wait for a thread, ms.
        wait_time_mills_in_transaction_queue: i64 = 3000, "waitTimeMillsInTransactionQueue",
            ignored("there is no queue between a connection and its handler");
        /// Refuses sends before this time, ms since 1970.
        start_accept_send_request_time_stamp: i64 = 0, "startAcceptSendRequestTimeStamp", mutable, range(0..=i64::MAX);
        /// Tells clients that they may write message traces.
        trace_on: bool = true, "traceOn", mutable;
        /// Stores with each queue entry which groups' SQL filters match, so that pulls can skip the other messages.
        /// Needs `enableConsumeQueueExt`.
        enable_calc_filter_bit_map: bool = false, "enableCalcFilterBitMap";
        /// Expected number of groups with SQL filters for a topic. Determines the size of the data for
        /// `enableCalcFilterBitMap`.
        expect_consumer_num_use_filter: i64 = 32, "expectConsumerNumUseFilter", range(1..=1_000_000);
        /// Maximum percentage of messages that `enableCalcFilterBitMap` wrongly fails to skip. Lower values need more
        /// disk space.
        max_error_rate_of_bloom_filter: i32 = 20, "maxErrorRateOfBloomFilter", range(1..=99);
        /// Deletes the filter of a group that had no consumer for this time, ms.
        filter_data_clean_time_span: i64 = 86_400_000, "filterDataCleanTimeSpan", mutable, range(0..=i64::MAX);
        /// Also applies SQL filters to messages that are consumed again.
        filter_support_retry: bool = false, "filterSupportRetry", mutable;
        /// Allows SQL filters.
        enable_property_filter: bool = true, "enablePropertyFilter", mutable;
        /// Compresses all registrations with name servers. A registration of more than 8 MiB is compressed even if this
        /// is off.
        compressed_register: bool = false, "compressedRegister", mutable;
        /// Registers at every `registerNameServerPeriod`. If this is off, the broker only registers if a name server
        /// lacks changes.
        force_register: bool = true, "forceRegister", mutable;
        /// Interval between registrations, ms; 10,000 to 60,000.
        register_name_server_period: i64 = 30_000, "registerNameServerPeriod", mutable, range(0..=i64::MAX);
        /// Age at which the broker starts to ask the producer for the outcome of an open transaction, ms. Raise it if
        /// local transactions usually take longer.
        transaction_time_out: i64 = 6000, "transactionTimeOut", mutable, important, range(0..=i64::MAX);
        /// Number of checks after which the broker gives an undecided transaction up, and does not deliver its message.
        /// The default means never: a transaction stays open until it is committed or rolled back.
        transaction_check_max: CheckLimit = CheckLimit::Unlimited, "transactionCheckMax", mutable, important;
        /// Interval between checks for transactions that were not ended, ms. Lower it to resolve the transactions of a
        /// crashed producer sooner.
        transaction_check_interval: i64 = 60_000, "transactionCheckInterval", mutable, important, range(0..=i64::MAX);
        /// Checks the signature and the rights of every request, see `aclFile`. Switch it on if untrusted clients can
        /// reach the broker.
        acl_enable: bool = false, "aclEnable", important;
        /// Also stores replies of request-reply calls.
        store_reply_message_enable: bool = true, "storeReplyMessageEnable", mutable;
        /// Keeps statistics for each queue.
        enable_detail_stat: bool = true, "enableDetailStat", mutable;
        /// Drops the statistics of deleted topics and groups.
        auto_delete_unused_stats: bool = false, "autoDeleteUnusedStats", mutable;
        /// Throttles pulls of old messages (see `accessMessageInMemoryMaxRatio`) while producers are sending. Switch it
        /// off if catching up matters more than the latency of sends.
        cold_data_flow_control_enable: bool = true, "coldDataFlowControlEnable", mutable;
        /// Writes a log folder for each broker.
        isolate_log_enable: bool = false, "isolateLogEnable", ignored("give each broker its own logDir");
        /// Keys that no request may change, separated by `;`.
        config_black_list: String = "configBlackList;brokerConfigPath".into(), "configBlackList";
    }
}
