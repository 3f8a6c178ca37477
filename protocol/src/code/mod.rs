//! Request codes (`RequestCode` of RocketMQ 4.9.8) and result codes (`ResponseCode` of RocketMQ 4.9.8), one table each.

pub mod traits;

use crate::code::traits::Trait;
use crate::code::traits::Trait::*;

/// Declares a module of codes from rows of `NAME = number, "doc";`. A request's row also lists its `Trait`s in
/// brackets. These say how servers and tools treat the request (see `traits`).
macro_rules! codes {
    ($(#[$attribute:meta])* request { $($name:ident = $code:literal, [$($trait:ident),*], $doc:literal;)* }) => {
        codes! { $(#[$attribute])* request { $($name = $code, $doc;)* } }

        pub(crate) const fn traits_of(code: i32) -> &'static [Trait] {
            match code {
                $( $code => &[$($trait),*], )*
                _ => &[],
            }
        }
    };
    ($(#[$attribute:meta])* $module:ident { $($name:ident = $code:literal, $doc:literal;)* }) => {
        $(#[$attribute])*
        pub mod $module {
            $( #[doc = $doc] pub const $name: i32 = $code; )*

            /// All codes with their names, sorted by number.
            pub const ALL: &[(i32, &str)] = &[$( ($code, stringify!($name)), )*];

            /// The name of a code.
            pub fn name(code: i32) -> Option<&'static str> {
                let at = ALL.binary_search_by_key(&code, |(code, _)| *code).ok()?;
                ALL.get(at).map(|(_, name)| *name)
            }
        }
    };
}

codes! {
    /// Request codes. Each description starts with the receiver: B (broker), N (name server), F (filter server) or C
    /// (client). The rest says what the receiver does or returns. A bare number is another request's code.
    ///
    /// "Our own" marks a request that only mini-MQ has. "5.x" marks one that RocketMQ 5.x has added. The name servers
    /// keep one catalog for each cluster.
    request {
        SEND_MESSAGE = 10, [Traffic], "B: stores a message or a batch. The header has long field names.";
        PULL_MESSAGE = 11, [Traffic, LongPoll], "B, F: returns messages of a queue.";
        QUERY_MESSAGE = 12, [], "B: finds messages by key.";
        QUERY_BROKER_OFFSET = 13, [], "Unused.";
        QUERY_CONSUMER_OFFSET = 14, [Forwarded], "B: returns a group's offset in a queue.";
        UPDATE_CONSUMER_OFFSET = 15, [Changes, Traffic, Forwarded], "B: stores a group's offset in a queue.";
        UPDATE_AND_CREATE_TOPIC = 17, [Changes, Admin, Audited], "B: creates or changes a topic.";
        UPDATE_AND_CREATE_TOPIC_LIST = 18, [Changes, Admin, Audited], "B, 5.x: creates or changes several topics.";
        GET_ALL_TOPIC_CONFIG = 21, [], "B: lists all topics, for slaves and tools.";
        GET_TOPIC_CONFIG_LIST = 22, [], "Unused.";
        GET_TOPIC_NAME_LIST = 23, [], "Unused.";
        UPDATE_BROKER_CONFIG = 25, [Changes, Admin, Audited], "B: changes settings at run time.";
        GET_BROKER_CONFIG = 26, [ServedEarlyToSet], "B: returns all settings.";
        TRIGGER_DELETE_FILES = 27, [], "Unused.";
        GET_BROKER_RUNTIME_INFO = 28, [ServedEarly], "B: returns its runtime table.";
        SEARCH_OFFSET_BY_TIMESTAMP = 29, [], "B: returns a queue's offset at a given time.";
        GET_MAX_OFFSET = 30, [], "B: returns the offset that a queue's next message will get.";
        GET_MIN_OFFSET = 31, [], "B: returns the first offset of a queue.";
        GET_EARLIEST_MSG_STORETIME = 32, [], "B: returns the store time of a queue's first message.";
        VIEW_MESSAGE_BY_ID = 33, [], "B: returns the message at a log offset.";
        HEART_BEAT = 34, [Traffic, ForSdks], "B: records what a client produces and consumes.";
        UNREGISTER_CLIENT = 35, [ForSdks], "B: removes a client from its groups.";
        CONSUMER_SEND_MSG_BACK = 36, [Changes, Traffic, Forwarded], "B: schedules the retry of a failed message.";
        END_TRANSACTION = 37, [Traffic, ForSdks, Forwarded], "B: commits or rolls back a half message.";
        GET_CONSUMER_LIST_BY_GROUP = 38, [], "B: lists the members of a group.";
        CHECK_TRANSACTION_STATE = 39, [], "C: reports the outcome of a transaction.";
        NOTIFY_CONSUMER_IDS_CHANGED = 40, [], "C: rebalances, because its group's members have changed.";
        LOCK_BATCH_MQ = 41, [Traffic, Forwarded], "B: locks queues for ordered consumption.";
        UNLOCK_BATCH_MQ = 42, [Forwarded], "B: unlocks queues.";
        GET_ALL_CONSUMER_OFFSET = 43, [], "B: returns the offsets of all groups, for slaves.";
        GET_ALL_DELAY_OFFSET = 45, [], "B: returns the progress of each delay level, for slaves.";
        CHECK_CLIENT_CONFIG = 46, [], "B: checks that a filter expression compiles.";
        UPDATE_AND_CREATE_ACL_CONFIG = 50, [Changes, Admin, Audited], "B: adds or changes an account.";
        DELETE_ACL_CONFIG = 51, [Changes, Admin, Audited], "B: deletes an account.";
        GET_BROKER_CLUSTER_ACL_INFO = 52, [], "B: returns the version of the access rules.";
        UPDATE_GLOBAL_WHITE_ADDRS_CONFIG = 53, [Changes, Admin, Audited], "B: sets the global white list.";
        GET_BROKER_CLUSTER_ACL_CONFIG = 54, [], "B: returns the access rules (4.6.0 to 4.9.7).";
        PUT_KV_CONFIG = 100, [Changes, ToNameServer], "N: sets a key.";
        GET_KV_CONFIG = 101, [ToNameServer], "N: reads a key.";
        DELETE_KV_CONFIG = 102, [Changes, ToNameServer], "N: deletes a key.";
        REGISTER_BROKER = 103, [ServersOnly], "N: registers a broker with its topics.";
        UNREGISTER_BROKER = 104, [ServersOnly], "N: removes a broker's registration.";
        GET_ROUTEINFO_BY_TOPIC = 105, [ToNameServer], "N: returns a topic's route.";
        GET_BROKER_CLUSTER_INFO = 106, [ToNameServer], "N: lists the clusters and their brokers.";
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP = 200, [Changes, Admin, Audited], "B: creates or changes a group.";
        GET_ALL_SUBSCRIPTIONGROUP_CONFIG = 201, [], "B: lists all groups, for slaves and tools.";
        GET_TOPIC_STATS_INFO = 202, [], "B: returns the offsets of a topic's queues.";
        GET_CONSUMER_CONNECTION_LIST = 203, [], "B: lists the connections of a consumer group.";
        GET_PRODUCER_CONNECTION_LIST = 204, [], "B: lists the connections of a producer group.";
        WIPE_WRITE_PERM_OF_BROKER = 205, [Changes, ToNameServer], "N: marks a broker's queues as not writable.";
        GET_ALL_TOPIC_LIST_FROM_NAMESERVER = 206, [ToNameServer], "N: lists all topics.";
        DELETE_SUBSCRIPTIONGROUP = 207, [Changes, Admin, Audited], "B: deletes a group.";
        GET_CONSUME_STATS = 208, [], "B: returns a group's progress.";
        SUSPEND_CONSUMER = 209, [], "Unused.";
        RESUME_CONSUMER = 210, [], "Unused.";
        RESET_CONSUMER_OFFSET_IN_CONSUMER = 211, [], "Unused.";
        RESET_CONSUMER_OFFSET_IN_BROKER = 212, [], "Unused.";
        ADJUST_CONSUMER_THREAD_POOL = 213, [], "Unused.";
        WHO_CONSUME_THE_MESSAGE = 214, [], "Unused.";
        DELETE_TOPIC_IN_BROKER = 215, [Changes, Admin, Audited, Forwarded, RemovesMessages], "B: deletes a topic.";
        DELETE_TOPIC_IN_NAMESRV = 216, [Changes, ToNameServer], "N: deletes a topic.";
        GET_KVLIST_BY_NAMESPACE = 219, [ToNameServer], "N: lists all keys of a namespace.";
        RESET_CONSUMER_CLIENT_OFFSET = 220, [], "C: continues at the given offsets.";
        GET_CONSUMER_STATUS_FROM_CLIENT = 221, [], "C: returns its current offsets.";
        INVOKE_BROKER_TO_RESET_OFFSET = 222, [Changes, Admin, Audited],
            "B: resets a group's offsets, and sends 220 to its members.";
        INVOKE_BROKER_TO_GET_CONSUMER_STATUS = 223, [], "B: collects the offsets of a group's members with 221.";
        GET_TOPICS_BY_CLUSTER = 224, [ToNameServer], "N: lists the topics of a cluster.";
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST = 225, [Changes, Admin, Audited],
            "B, 5.x: creates or changes several groups.";
        QUERY_TOPIC_CONSUME_BY_WHO = 300, [], "B: lists the groups that consume a topic.";
        REGISTER_FILTER_SERVER = 301, [Admin, Audited, ServedEarly, ServersOnly], "B: registers a filter server.";
        REGISTER_MESSAGE_FILTER_CLASS = 302, [Changes, ToFilterServer], "F: loads the filter that a consumer uploads.";
        QUERY_CONSUME_TIME_SPAN = 303, [], "B: returns a group's progress as store times.";
        GET_SYSTEM_TOPIC_LIST_FROM_NS = 304, [ToNameServer],
            "N: lists the names of clusters and brokers, which count as system topics.";
        GET_SYSTEM_TOPIC_LIST_FROM_BROKER = 305, [], "B: lists its system topics.";
        CLEAN_EXPIRED_CONSUMEQUEUE = 306, [Changes, Admin, Audited], "B: deletes old consume queues.";
        GET_CONSUMER_RUNNING_INFO = 307, [], "B: asks a consumer for its state.";
        QUERY_CORRECTION_OFFSET = 308, [], "B: returns the lowest offset of any group in each queue of a topic.";
        CONSUME_MESSAGE_DIRECTLY = 309, [Changes], "B: makes one consumer consume a given message.";
        SEND_MESSAGE_V2 = 310, [Traffic, ForSdks], "B: as 10, with one-letter field names.";
        GET_UNIT_TOPIC_LIST = 311, [ToNameServer], "N: lists the unit topics.";
        GET_HAS_UNIT_SUB_TOPIC_LIST = 312, [ToNameServer], "N: lists the topics with a unit subscription.";
        GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST = 313, [ToNameServer], "N: as 312, but without unit topics.";
        CLONE_GROUP_OFFSET = 314, [Changes, Admin, Audited], "B: copies a group's offsets.";
        VIEW_BROKER_STATS_DATA = 315, [], "B: returns one statistics item.";
        CLEAN_UNUSED_TOPIC = 316, [Changes, Admin, Audited, Forwarded], "B: deletes queues of unknown topics.";
        GET_BROKER_CONSUME_STATS = 317, [], "B: returns the progress of all groups.";
        UPDATE_NAMESRV_CONFIG = 318, [Changes, ToNameServer], "N: changes settings at run time.";
        GET_NAMESRV_CONFIG = 319, [ToNameServer], "N: returns all settings.";
        SEND_BATCH_MESSAGE = 320, [Traffic, ForSdks], "B: stores a batch. The header has one-letter field names.";
        QUERY_CONSUME_QUEUE = 321, [], "B: returns entries of a consume queue.";
        QUERY_DATA_VERSION = 322, [ServersOnly], "N: tells a broker whether its registration is up to date.";
        RESUME_CHECK_HALF_MESSAGE = 323, [Changes, Admin, Audited],
            "B: resumes checking a half message on which it had given up.";
        SEND_REPLY_MESSAGE = 324, [Traffic], "B: passes on the reply of a request-reply call.";
        SEND_REPLY_MESSAGE_V2 = 325, [Traffic], "B: as 324, with one-letter field names.";
        PUSH_REPLY_MESSAGE_TO_CLIENT = 326, [], "C: takes the reply to its request-reply call.";
        ADD_WRITE_PERM_OF_BROKER = 327, [Changes, ToNameServer], "N: marks a broker's queues as writable.";
        GET_ALL_PRODUCER_INFO = 328, [], "B: lists all producers.";
        DELETE_EXPIRED_COMMITLOG = 329, [Changes, Admin, Audited], "B: deletes old commit-log files.";
        GET_TOPIC_CONFIG = 351, [], "B, 5.x: returns one topic's settings.";
        GET_SUBSCRIPTIONGROUP_CONFIG = 352, [], "B, 5.x: returns one group's settings.";
        LITE_PULL_MESSAGE = 361, [Traffic, LongPoll], "B, 5.x: as 11, for lite pull consumers.";
        RECALL_MESSAGE = 370, [Changes, Traffic, ForSdks, Forwarded, RemovesMessages],
            "B, 5.x: cancels a timed message.";
        QUERY_ASSIGNMENT = 400, [Traffic],
            "B, 5.x: returns a member's queues, and whether to use pull or receive mode.";
        SET_MESSAGE_REQUEST_MODE = 401, [Changes, Admin, Audited],
            "B, 5.x: sets whether a group's stock consumers use pull or receive mode.";
        GET_BROKER_HA_STATUS = 907, [ServedEarly], "B, 5.x: returns its replication state as master or slave.";
        CONTROLLER_GET_METADATA_INFO = 1005, [ToNameServer], "N, 5.x: says which name server is the leader.";
        CONTROLLER_GET_SYNC_STATE_DATA = 1006, [ToNameServer],
            "N, 5.x: returns the master and the in-sync brokers of each set.";
        CLEAN_BROKER_DATA = 1011, [Changes, ToSelectedServer], "N, 5.x: removes a broker from its set.";
        AUTH_CREATE_USER = 3001, [Changes, Audited], "B: creates a user of ACL 2.0.";
        AUTH_UPDATE_USER = 3002, [Changes, Audited], "B: changes a user.";
        AUTH_DELETE_USER = 3003, [Changes, Audited], "B: deletes a user.";
        AUTH_GET_USER = 3004, [], "B: returns one user.";
        AUTH_LIST_USER = 3005, [], "B: lists the users.";
        AUTH_CREATE_ACL = 3006, [Changes, Audited], "B: adds entries to a user's policies.";
        AUTH_UPDATE_ACL = 3007, [Changes, Audited], "B: the same as 3006.";
        AUTH_DELETE_ACL = 3008, [Changes, Audited], "B: removes entries from a user's policies.";
        AUTH_GET_ACL = 3009, [], "B: returns a user's policies.";
        AUTH_LIST_ACL = 3010, [], "B: lists the policies of all users.";
        GET_DAMAGED_RECORDS = 31000, [], "B, our own: lists the damaged parts of the log.";
        GET_MIXED_SUBSCRIPTIONS = 31001, [], "B, our own: lists members whose subscription differs from their group's.";
        GET_HELD_PULLS = 31002, [], "B, our own: counts the waiting pulls of each queue.";
        GET_QUEUE_LOCKS = 31003, [], "B, our own: lists the locks on queues.";
        GET_WAITING_MESSAGES = 31004, [], "B, our own: lists a topic's timed messages that are not yet delivered.";
        GET_DEAD_LETTERS = 31005, [],
            "B, our own: lists a group's dead letters that are neither replayed nor discarded.";
        HANDLE_DEAD_LETTERS = 31006, [Changes, Audited], "B, our own: replays or discards dead letters.";
        MOVE_QUEUE_OFFSET = 31007, [Changes, Admin, Audited], "B, our own: moves a group's offset in one queue.";
        GET_RECEIVED_QUEUES = 31008, [],
            "B, our own: counts the waiting and in-flight messages of a group in receive mode.";
        LOCATE_MESSAGES = 31009, [], "B, our own: finds messages by key in all topics, with their state in each group.";
        GET_FILTER_STATS = 31010, [ToFilterServer], "F, our own: returns the statistics of every filter.";
        LOAD_FILTER = 31011, [ServersOnly], "F, our own: loads a deployed filter from its broker.";
        JUDGE_MESSAGES = 31012, [ServersOnly], "F, our own: tells its broker which messages a deployed filter keeps.";
        REPORT_MEMBER = 31020, [ServersOnly], "N, our own: records the heartbeat of a broker in an elected set.";
        ELECT_MASTER = 31022, [Changes, Admin, Audited, ServedEarlyToSet, ToSelectedServer],
            "B, N, our own: a slave becomes master, or the leading name server elects a master.";
        AGREE = 31023, [ServersOnly], "N, our own: handles a Raft message from another name server.";
        HAND_OVER = 31024, [Admin, Audited, ServedEarlyToSet, ServersOnly],
            "B, our own: hands the role of master over to a slave.";
        DEPLOY_FILTER = 31030, [Changes, Admin, Audited], "B, our own: stores a version of a filter.";
        DELETE_FILTER = 31031, [Changes, Admin, Audited], "B, our own: deletes a version of a filter.";
        ATTACH_FILTER = 31032, [Changes, Admin, Audited], "B, our own: makes a group consume a topic through a filter.";
        DETACH_FILTER = 31033, [Changes, Admin, Audited], "B, our own: removes a group's attachment from a topic.";
        GET_DEPLOYED_FILTERS = 31034, [], "B, our own: lists the versions and attachments of filters.";
        GET_FILTER_MODULE = 31035, [ServedEarlyToSet], "B, our own: returns the module of a filter version.";
        DESCRIBE_FOR_SDK = 31040, [Traffic, ForSdks],
            "B, our own: describes a topic or group to a proxy, and may create it.";
        BEGIN_BACKUP = 31041, [Admin, Audited],
            "B, our own: returns the range of its log, and the other data that a restore needs.";
        READ_LOG = 31042, [Admin, ServedEarlyToSet], "B, our own: returns bytes of its log.";
        BACK_UP_USERS = 31043, [Admin, Audited], "B, our own: returns its users and policies, with the passwords.";
        FOLLOW_LOG = 31044, [Admin], "B, our own: returns the confirmed range of its log, for a standby.";
        CHECK_ACCESS = 31050, [], "B, our own: says whether a user may do something, and by which rule.";
        FORWARD_USER_CHANGE = 31051, [Audited, ServersOnly],
            "B, our own: applies a change of users or policies that a slave has forwarded.";
        COPY_USERS = 31052, [Changes, Audited], "B, our own: creates or updates many users in one change.";
        COPY_ACLS = 31053, [Changes, Audited], "B, our own: adds entries to the policies of many users in one change.";
        REPORT_PROXY = 31060, [ServersOnly], "N, our own: records a proxy's status.";
        GET_PROXIES = 31061, [ToNameServer], "N, our own: lists the proxies that have reported.";
        INTRODUCE_CLIENT = 31062, [ServersOnly],
            "B, F, N, our own: learns from a gateway which client uses this connection.";
        SELECT_SERVER = 31063, [],
            "Gateway, our own: relays this connection to the server with the given inner address.";
        GET_TOPOLOGY = 31064, [ServersOnly], "N, our own: lists all brokers and filter servers, for gateways.";
        PURGE_TOPIC = 31070, [Changes, Admin, Audited, RemovesMessages],
            "B, our own: removes a topic's messages, or those before a time.";
        GET_ARCHIVE_STATUS = 31071, [],
            "B, our own: returns the state of its archive, and the times of each topic's oldest messages.";
        VERIFY_ARCHIVE = 31072, [Admin, Audited], "B, our own: reads and checks some segments of its archive.";
        ADOPT_ARCHIVE = 31073, [Changes, Admin, Audited], "B, our own: becomes the owner of its archive.";
        FIND_ARCHIVE_ORPHANS = 31074, [Changes, Admin, Audited],
            "B, our own: lists or removes unused objects in its archive.";
        RECOVER_EXPIRED_MESSAGES = 31075, [Changes, Admin, Audited],
            "B, our own: brings back expired messages that its archive still has.";
        PREVIEW_EXPIRY = 31080, [], "B, our own: counts the messages that a shorter retention time would remove.";
        UPDATE_ACCOUNT_QUOTA = 31085, [Changes, Admin, Audited], "B, our own: changes the quotas of an account.";
        GET_QUOTAS = 31086, [], "B, our own: lists all quotas with their usage.";
        READ_CATALOG = 31100, [ToNameServer, LongPoll], "N, our own: returns a catalog, or waits for its changes.";
        CHANGE_CATALOG = 31101, [ToSelectedServer],
            "N, our own: sets or removes entries of a catalog, by compare-and-set.";
        STAGE_CATALOG = 31102, [ToSelectedServer], "N, our own: performs one step of creating a catalog.";
        GET_CATALOG_STATUS = 31103, [ToNameServer],
            "N, our own: returns the size of a catalog, and how far each broker set has applied it.";
        GET_CATALOG_STANDING = 31110, [ServedEarly],
            "B, our own: says whether it follows the catalog, and how far it has applied it.";
        GET_SET_SETTINGS = 31111, [Admin, Audited, ServedEarly],
            "B, our own: returns its settings as catalog entries, with the passwords.";
        JOIN_CATALOG = 31112, [Admin, Audited], "B, our own: makes its set follow the catalog.";
        COUNT_REMAINS = 31125, [],
            "B, our own: counts what would be lost if its set, or some of its queues, were removed.";
        GET_BROKER_FINGERPRINT = 31130, [],
            "B, our own: returns a value that distinguishes it from other brokers with the same name and address. \
            Needs no account.";
        GET_GROUP_LAGS = 31140, [], "B, our own: returns the lag of groups in messages and in time, with their rates.";
        GET_TOPIC_USAGE = 31141, [], "B, our own: returns the message counts, estimated bytes and rates of topics.";
        GET_CLIENTS = 31142, [], "B, our own: lists the connected clients, with their accounts and groups.";
        GET_GROUP_BACKLOG = 31143, [ForSdks], "B, our own: counts what a group has not finished in a topic, by state.";
        SQS_DESCRIBE_QUEUE = 31150, [Traffic, ForSdks], "B, our own: returns the settings and counts of a queue of SQS.";
        SQS_LIST_QUEUES = 31151, [Traffic, ForSdks], "B, our own: lists the queues of SQS that have a prefix.";
        SQS_CREATE_QUEUE = 31152, [Changes, Audited, Traffic], "B, our own: takes a request CreateQueue of SQS.";
        SQS_ALTER_QUEUE = 31153, [Changes, Admin, Audited], "B, our own: takes a request SetQueueAttributes of SQS.";
        SQS_PURGE_QUEUE = 31154, [Changes, Admin, Audited], "B, our own: takes a request PurgeQueue of SQS.";
        SQS_DELETE_QUEUE = 31155, [Changes, Admin, Audited], "B, our own: takes a request DeleteQueue of SQS.";
        POP_MESSAGE = 200050, [Traffic, ForSdks, LongPoll],
            "B, 5.x: delivers messages in receive mode, and hides them from the rest of the group.";
        ACK_MESSAGE = 200051, [Traffic, ForSdks, Forwarded], "B: acknowledges a received message.";
        CHANGE_MESSAGE_INVISIBLETIME = 200053, [Traffic, ForSdks, Forwarded],
            "B: sets when a received message is delivered again.";
        BATCH_ACK_MESSAGE = 200151, [Traffic, ForSdks, Forwarded], "B: acknowledges several received messages.";
    }
}

codes! {
    /// Result codes. "Never sent" marks a code that RocketMQ defines but no server returns.
    response {
        SUCCESS = 0, "Done.";
        SYSTEM_ERROR = 1, "Failed; the remark says why.";
        SYSTEM_BUSY = 2, "The server is overloaded.";
        REQUEST_CODE_NOT_SUPPORTED = 3, "Unknown request code.";
        TRANSACTION_FAILED = 4, "Never sent.";
        FLUSH_DISK_TIMEOUT = 10, "Stored; the disk did not confirm in time. Counts as sent.";
        SLAVE_NOT_AVAILABLE = 11,
            "Stored; no slave in reach. Counts as sent. Also a slave's answer to `END_TRANSACTION`.";
        FLUSH_SLAVE_TIMEOUT = 12, "Stored; no slave confirmed in time. Counts as sent.";
        MESSAGE_ILLEGAL = 13, "Body or properties too large or malformed.";
        SERVICE_NOT_AVAILABLE = 14, "The store takes no writes.";
        VERSION_NOT_SUPPORTED = 15, "Never sent.";
        NO_PERMISSION = 16, "Broker, topic, group or key does not allow it.";
        TOPIC_NOT_EXIST = 17, "No route, or no such topic.";
        TOPIC_EXIST_ALREADY = 18, "Never sent.";
        PULL_NOT_FOUND = 19, "Nothing new.";
        PULL_RETRY_IMMEDIATELY = 20, "Pull again at the offset given.";
        PULL_OFFSET_MOVED = 21, "The offset is outside the queue; continue at the offset given.";
        QUERY_NOT_FOUND = 22, "No such key, offset or message.";
        SUBSCRIPTION_PARSE_FAILED = 23, "Bad expression.";
        SUBSCRIPTION_NOT_EXIST = 24, "The broker knows no such subscription; send a heartbeat.";
        SUBSCRIPTION_NOT_LATEST = 25, "The broker's subscription is older; send a heartbeat.";
        SUBSCRIPTION_GROUP_NOT_EXIST = 26, "Unknown group.";
        FILTER_DATA_NOT_EXIST = 27, "The broker has no compiled SQL filter for the subscription.";
        FILTER_DATA_NOT_LATEST = 28, "The broker's compiled SQL filter is older than the subscription.";
        INVALID_PARAMETER = 29, "A field of a request of 5.x is out of its range.";
        TRANSACTION_SHOULD_COMMIT = 200, "Never sent.";
        TRANSACTION_SHOULD_ROLLBACK = 201, "Never sent.";
        TRANSACTION_STATE_UNKNOW = 202, "Never sent.";
        TRANSACTION_STATE_GROUP_WRONG = 203, "Never sent.";
        NO_BUYER_ID = 204, "Never sent. A producer that got it would retry.";
        NOT_IN_CURRENT_UNIT = 205, "Never sent. A producer that got it would retry.";
        CONSUMER_NOT_ONLINE = 206, "No member of the group is connected.";
        CONSUME_MSG_TIMEOUT = 207, "The client did not answer a relayed request in 10 s.";
        NO_MESSAGE = 208, "No such message is in flight.";
        UPDATE_AND_CREATE_ACL_CONFIG_FAILED = 209,
            "An account could not be changed. In an answer to `POP_MESSAGE`: a limit is reached.";
        DELETE_ACL_CONFIG_FAILED = 210,
            "An account could not be deleted. In an answer to `POP_MESSAGE`: no message came in time.";
        UPDATE_GLOBAL_WHITE_ADDRS_CONFIG_FAILED = 211, "The global white list could not be changed.";
        FLOW_CONTROL = 215, "Consumers must back off (4.9.5+). In an answer to a send: a quota is used up.";
        ILLEGAL_OPERATION = 604, "A recall is not possible, as in 5.x.";
        CONTROLLER_NOT_LEADER = 2007, "Another name server leads; the remark says which.";
    }
}
