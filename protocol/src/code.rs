//! Request codes (`RequestCode` of RocketMQ 4.9.8) and result codes (`ResponseCode` of RocketMQ 4.9.8), one table each.

use crate::internal::request_traits::Trait::{self, *};

/// Declares a module of codes from rows of `NAME = number, "doc";`. A request row also lists the request's `Trait`s
/// in brackets.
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
    /// Request codes. Each description starts with the receiver: B broker, N name server, F filter server, C client, –
    /// unused. The rest says what the request does or returns. In these descriptions, "it" means the receiver, and a
    /// bare number is another request code.
    ///
    /// "Our own" marks a request that only mini-MQ has. To "receive" is to consume in receive (POP) mode, as opposed to
    /// pulling by offset.
    request {
        SEND_MESSAGE = 10, [Traffic], "B: one message or a batch, long header names.";
        PULL_MESSAGE = 11, [Traffic, LongPoll], "B, F: messages of a queue.";
        QUERY_MESSAGE = 12, [], "B: messages by key.";
        QUERY_BROKER_OFFSET = 13, [], "–";
        QUERY_CONSUMER_OFFSET = 14, [Forwarded], "B: offset of a group in a queue.";
        UPDATE_CONSUMER_OFFSET = 15, [Changes, Traffic, Forwarded], "B: stores such an offset.";
        UPDATE_AND_CREATE_TOPIC = 17, [Changes, Admin, Audited], "B: creates or changes a topic.";
        UPDATE_AND_CREATE_TOPIC_LIST = 18, [Changes, Admin, Audited], "B: 17 for several topics, for tools of 5.x.";
        GET_ALL_TOPIC_CONFIG = 21, [], "B: all topics, for slaves and tools.";
        GET_TOPIC_CONFIG_LIST = 22, [], "–";
        GET_TOPIC_NAME_LIST = 23, [], "–";
        UPDATE_BROKER_CONFIG = 25, [Changes, Admin, Audited], "B: changes settings at run time.";
        GET_BROKER_CONFIG = 26, [ServedEarlyToSet], "B: all settings.";
        TRIGGER_DELETE_FILES = 27, [], "–";
        GET_BROKER_RUNTIME_INFO = 28, [ServedEarly], "B: figures about the broker.";
        SEARCH_OFFSET_BY_TIMESTAMP = 29, [], "B: queue offset at a time.";
        GET_MAX_OFFSET = 30, [], "B: one behind the last offset of a queue.";
        GET_MIN_OFFSET = 31, [], "B: first offset of a queue.";
        GET_EARLIEST_MSG_STORETIME = 32, [], "B: time of the first message of a queue.";
        VIEW_MESSAGE_BY_ID = 33, [], "B: the message at a commit-log offset.";
        HEART_BEAT = 34, [Traffic, ForSdks], "B: what a client produces and consumes.";
        UNREGISTER_CLIENT = 35, [ForSdks], "B: takes a client out of its groups.";
        CONSUMER_SEND_MSG_BACK = 36, [Changes, Traffic, Forwarded], "B: consume it again later.";
        END_TRANSACTION = 37, [Traffic, ForSdks, Forwarded], "B: commit or roll back a half message.";
        GET_CONSUMER_LIST_BY_GROUP = 38, [], "B: clients of a group.";
        CHECK_TRANSACTION_STATE = 39, [], "C: what became of that transaction?";
        NOTIFY_CONSUMER_IDS_CHANGED = 40, [], "C: rebalance now.";
        LOCK_BATCH_MQ = 41, [Traffic, Forwarded], "B: locks queues for ordered consumption.";
        UNLOCK_BATCH_MQ = 42, [Forwarded], "B: gives such locks back.";
        GET_ALL_CONSUMER_OFFSET = 43, [], "B: all group offsets, for slaves.";
        GET_ALL_DELAY_OFFSET = 45, [], "B: delay offsets, for slaves.";
        CHECK_CLIENT_CONFIG = 46, [], "B: does that expression compile?";
        UPDATE_AND_CREATE_ACL_CONFIG = 50, [Changes, Admin, Audited], "B: adds or changes an account.";
        DELETE_ACL_CONFIG = 51, [Changes, Admin, Audited], "B: deletes an account.";
        GET_BROKER_CLUSTER_ACL_INFO = 52, [], "B: version of the access rules.";
        UPDATE_GLOBAL_WHITE_ADDRS_CONFIG = 53, [Changes, Admin, Audited], "B: sets the global white list.";
        GET_BROKER_CLUSTER_ACL_CONFIG = 54, [], "B: the access rules (4.6.0 to 4.9.7).";
        PUT_KV_CONFIG = 100, [Changes, ToNameServer], "N: sets a key.";
        GET_KV_CONFIG = 101, [ToNameServer], "N: reads a key.";
        DELETE_KV_CONFIG = 102, [Changes, ToNameServer], "N: deletes a key.";
        REGISTER_BROKER = 103, [ServersOnly], "N: a broker with its topics.";
        UNREGISTER_BROKER = 104, [ServersOnly], "N: that broker goes.";
        GET_ROUTEINFO_BY_TOPIC = 105, [ToNameServer], "N: brokers and queues of a topic.";
        GET_BROKER_CLUSTER_INFO = 106, [ToNameServer], "N: clusters and brokers.";
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP = 200, [Changes, Admin, Audited], "B: creates or changes a group.";
        GET_ALL_SUBSCRIPTIONGROUP_CONFIG = 201, [], "B: all groups, for slaves and tools.";
        GET_TOPIC_STATS_INFO = 202, [], "B: offsets of a topic's queues.";
        GET_CONSUMER_CONNECTION_LIST = 203, [], "B: connections of a consumer group.";
        GET_PRODUCER_CONNECTION_LIST = 204, [], "B: connections of a producer group.";
        WIPE_WRITE_PERM_OF_BROKER = 205, [Changes, ToNameServer], "N: no more writes to a broker.";
        GET_ALL_TOPIC_LIST_FROM_NAMESERVER = 206, [ToNameServer], "N: all topics.";
        DELETE_SUBSCRIPTIONGROUP = 207, [Changes, Admin, Audited], "B: deletes a group.";
        GET_CONSUME_STATS = 208, [], "B: progress of a group.";
        SUSPEND_CONSUMER = 209, [], "–";
        RESUME_CONSUMER = 210, [], "–";
        RESET_CONSUMER_OFFSET_IN_CONSUMER = 211, [], "–";
        RESET_CONSUMER_OFFSET_IN_BROKER = 212, [], "–";
        ADJUST_CONSUMER_THREAD_POOL = 213, [], "–";
        WHO_CONSUME_THE_MESSAGE = 214, [], "–";
        DELETE_TOPIC_IN_BROKER = 215, [Changes, Admin, Audited, Forwarded, RemovesMessages], "B: deletes a topic.";
        DELETE_TOPIC_IN_NAMESRV = 216, [Changes, ToNameServer], "N: deletes a topic.";
        GET_KVLIST_BY_NAMESPACE = 219, [ToNameServer], "N: all keys of a namespace.";
        RESET_CONSUMER_CLIENT_OFFSET = 220, [], "C: go on at these offsets.";
        GET_CONSUMER_STATUS_FROM_CLIENT = 221, [], "C: at which offsets are you?";
        INVOKE_BROKER_TO_RESET_OFFSET = 222, [Changes, Admin, Audited], "B: sends 220 to a group.";
        INVOKE_BROKER_TO_GET_CONSUMER_STATUS = 223, [], "B: sends 221 to a group.";
        GET_TOPICS_BY_CLUSTER = 224, [ToNameServer], "N: topics of a cluster.";
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST = 225, [Changes, Admin, Audited],
            "B: 200 for several groups, for tools of 5.x.";
        QUERY_TOPIC_CONSUME_BY_WHO = 300, [], "B: groups that consume a topic.";
        REGISTER_FILTER_SERVER = 301, [Admin, Audited, ServedEarly, ServersOnly], "B: \"I filter for you\".";
        REGISTER_MESSAGE_FILTER_CLASS = 302, [Changes, ToFilterServer], "F: uploads a filter.";
        QUERY_CONSUME_TIME_SPAN = 303, [], "B: times of a group's progress.";
        GET_SYSTEM_TOPIC_LIST_FROM_NS = 304, [ToNameServer], "N: names that are no user topics.";
        GET_SYSTEM_TOPIC_LIST_FROM_BROKER = 305, [], "B: the broker's own topics.";
        CLEAN_EXPIRED_CONSUMEQUEUE = 306, [Changes, Admin, Audited], "B: deletes old consume queues.";
        GET_CONSUMER_RUNNING_INFO = 307, [], "B relays to C: state of a consumer.";
        QUERY_CORRECTION_OFFSET = 308, [], "B: least offsets of groups.";
        CONSUME_MESSAGE_DIRECTLY = 309, [Changes], "B relays to C: consume this message.";
        SEND_MESSAGE_V2 = 310, [Traffic, ForSdks], "B: as 10, one-letter header names.";
        GET_UNIT_TOPIC_LIST = 311, [ToNameServer], "N: unit topics.";
        GET_HAS_UNIT_SUB_TOPIC_LIST = 312, [ToNameServer], "N: topics with a unit subscription.";
        GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST = 313, [ToNameServer], "N: of those, the ones that are no unit topics.";
        CLONE_GROUP_OFFSET = 314, [Changes, Admin, Audited], "B: copies a group's offsets.";
        VIEW_BROKER_STATS_DATA = 315, [], "B: one statistics item.";
        CLEAN_UNUSED_TOPIC = 316, [Changes, Admin, Audited, Forwarded], "B: deletes queues of unknown topics.";
        GET_BROKER_CONSUME_STATS = 317, [], "B: progress of all groups.";
        UPDATE_NAMESRV_CONFIG = 318, [Changes, ToNameServer], "N: changes settings at run time.";
        GET_NAMESRV_CONFIG = 319, [ToNameServer], "N: all settings.";
        SEND_BATCH_MESSAGE = 320, [Traffic, ForSdks], "B: a batch, one-letter header names.";
        QUERY_CONSUME_QUEUE = 321, [], "B: entries of a consume queue.";
        QUERY_DATA_VERSION = 322, [ServersOnly], "N: is my registration up to date?";
        RESUME_CHECK_HALF_MESSAGE = 323, [Changes, Admin, Audited], "B: check a given-up half message again.";
        SEND_REPLY_MESSAGE = 324, [Traffic], "B: reply of a request-reply call.";
        SEND_REPLY_MESSAGE_V2 = 325, [Traffic], "B: the same, one-letter header names.";
        PUSH_REPLY_MESSAGE_TO_CLIENT = 326, [], "C: the reply.";
        ADD_WRITE_PERM_OF_BROKER = 327, [Changes, ToNameServer], "N: undoes 205.";
        GET_ALL_PRODUCER_INFO = 328, [], "B: all producers.";
        DELETE_EXPIRED_COMMITLOG = 329, [Changes, Admin, Audited], "B: deletes old commit-log files.";
        GET_TOPIC_CONFIG = 351, [], "B: one topic's settings, for tools of 5.x.";
        GET_SUBSCRIPTIONGROUP_CONFIG = 352, [], "B: one group's settings, for tools of 5.x.";
        LITE_PULL_MESSAGE = 361, [Traffic, LongPoll], "B: as 11, from 5.x lite pull consumers.";
        RECALL_MESSAGE = 370, [Changes, Traffic, ForSdks, Forwarded, RemovesMessages],
            "B: a timed message must not be delivered, as in 5.x.";
        QUERY_ASSIGNMENT = 400, [Traffic], "B: the queues of a member, and whether it pulls or receives, as in 5.x.";
        SET_MESSAGE_REQUEST_MODE = 401, [Changes, Admin, Audited],
            "B: whether stock consumers of a group pull or receive, as in 5.x.";
        GET_BROKER_HA_STATUS = 907, [ServedEarly], "B: how far its slaves are, or its own copy; for tools of 5.x.";
        CONTROLLER_GET_METADATA_INFO = 1005, [ToNameServer], "N: which name server leads the others; for tools of 5.x.";
        CONTROLLER_GET_SYNC_STATE_DATA = 1006, [ToNameServer],
            "N: master and in-sync set of brokers; for tools of 5.x.";
        CLEAN_BROKER_DATA = 1011, [Changes, ToSelectedServer], "N: removes a broker from its set; for tools of 5.x.";
        AUTH_CREATE_USER = 3001, [Changes, Audited], "B: creates a user of ACL 2.0.";
        AUTH_UPDATE_USER = 3002, [Changes, Audited], "B: changes a user.";
        AUTH_DELETE_USER = 3003, [Changes, Audited], "B: deletes a user.";
        AUTH_GET_USER = 3004, [], "B: one user.";
        AUTH_LIST_USER = 3005, [], "B: the users.";
        AUTH_CREATE_ACL = 3006, [Changes, Audited], "B: adds entries to a user's policies.";
        AUTH_UPDATE_ACL = 3007, [Changes, Audited], "B: the same as 3006.";
        AUTH_DELETE_ACL = 3008, [Changes, Audited], "B: removes entries from a user's policies.";
        AUTH_GET_ACL = 3009, [], "B: a user's policies.";
        AUTH_LIST_ACL = 3010, [], "B: the policies of all users.";
        GET_DAMAGED_RECORDS = 31000, [], "B, our own: parts of the log that are never served.";
        GET_MIXED_SUBSCRIPTIONS = 31001, [], "B, our own: members that subscribe otherwise than their group.";
        GET_HELD_PULLS = 31002, [], "B, our own: pulls that wait, by queue.";
        GET_QUEUE_LOCKS = 31003, [], "B, our own: locks on queues.";
        GET_WAITING_MESSAGES = 31004, [], "B, our own: timed messages that wait for a topic.";
        GET_DEAD_LETTERS = 31005, [], "B, our own: the dead letters of a group that are not handled.";
        HANDLE_DEAD_LETTERS = 31006, [Changes, Audited], "B, our own: sends dead letters again, or discards them.";
        MOVE_QUEUE_OFFSET = 31007, [Changes, Admin, Audited], "B, our own: moves a group in one queue.";
        GET_RECEIVED_QUEUES = 31008, [], "B, our own: what waits and is in flight for a group that receives.";
        LOCATE_MESSAGES = 31009, [], "B, our own: the messages with a key in all topics, and their states in groups.";
        GET_FILTER_STATS = 31010, [ToFilterServer], "F, our own: figures of every filter.";
        LOAD_FILTER = 31011, [ServersOnly], "F, our own: its broker gives it a deployed filter.";
        JUDGE_MESSAGES = 31012, [ServersOnly], "F, our own: its broker asks which messages a deployed filter keeps.";
        REPORT_MEMBER = 31020, [ServersOnly], "N, our own: a broker of a set is there.";
        ELECT_MASTER = 31022, [Changes, Admin, Audited, ServedEarlyToSet, ToSelectedServer], "B N, our own: become \
            master, to a slave; elect a master, to the leading name server.";
        AGREE = 31023, [ServersOnly], "N, our own: name servers agree among themselves.";
        HAND_OVER = 31024, [Admin, Audited, ServedEarlyToSet, ServersOnly],
            "B, our own: a slave asks its master for its place.";
        DEPLOY_FILTER = 31030, [Changes, Admin, Audited], "B, our own: stores a version of a filter.";
        DELETE_FILTER = 31031, [Changes, Admin, Audited], "B, our own: deletes a version of a filter.";
        ATTACH_FILTER = 31032, [Changes, Admin, Audited], "B, our own: makes a group consume a topic through a filter.";
        DETACH_FILTER = 31033, [Changes, Admin, Audited], "B, our own: ends that.";
        GET_DEPLOYED_FILTERS = 31034, [], "B, our own: versions and attachments of filters.";
        GET_FILTER_MODULE = 31035, [ServedEarlyToSet], "B, our own: the module of a version of a filter.";
        DESCRIBE_FOR_SDK = 31040, [Traffic, ForSdks], "B, our own: a proxy asks about a topic or group for its client, \
            and has it created.";
        BEGIN_BACKUP = 31041, [Admin, Audited], "B, our own: the range of its log, and what a restore needs beside it.";
        READ_LOG = 31042, [Admin, ServedEarlyToSet], "B, our own: bytes of its log.";
        BACK_UP_USERS = 31043, [Admin, Audited], "B, our own: its file of users and policies, with the passwords.";
        FOLLOW_LOG = 31044, [Admin], "B, our own: the confirmed range of its log, for a standby.";
        CHECK_ACCESS = 31050, [], "B, our own: whether a user may do something, and by which rule.";
        FORWARD_USER_CHANGE = 31051, [Audited, ServersOnly], "B, our own: a slave passes a client's change of users or \
            policies to its master.";
        COPY_USERS = 31052, [Changes, Audited], "B, our own: creates or updates many users in one change.";
        COPY_ACLS = 31053, [Changes, Audited], "B, our own: adds entries to the policies of many users in one change.";
        REPORT_PROXY = 31060, [ServersOnly], "N, our own: a proxy is there.";
        GET_PROXIES = 31061, [ToNameServer], "N, our own: the proxies that have reported.";
        INTRODUCE_CLIENT = 31062, [ServersOnly], "B F N, our own: a gateway names the client of this connection.";
        SELECT_SERVER = 31063, [], "Gateway, our own: this connection is to lead to the server with that inner \
            address.";
        GET_TOPOLOGY = 31064, [ServersOnly], "N, our own: all brokers and filter servers, for gateways.";
        PURGE_TOPIC = 31070, [Changes, Admin, Audited, RemovesMessages],
            "B, our own: removes a topic's messages, or those before a time.";
        GET_ARCHIVE_STATUS = 31071, [], "B, our own: the state of its archive, and how far back topics reach.";
        VERIFY_ARCHIVE = 31072, [Admin, Audited], "B, our own: reads and checks some segments of its archive.";
        ADOPT_ARCHIVE = 31073, [Changes, Admin, Audited], "B, our own: becomes the owner of its archive.";
        FIND_ARCHIVE_ORPHANS = 31074, [Changes, Admin, Audited], "B, our own: lists or removes objects of its archive \
            that it does not use.";
        RECOVER_EXPIRED_MESSAGES = 31075, [Changes, Admin, Audited],
            "B, our own: brings back expired messages that its archive still has.";
        PREVIEW_EXPIRY = 31080, [], "B, our own: what a change of a topic or a setting would let expire.";
        UPDATE_ACCOUNT_QUOTA = 31085, [Changes, Admin, Audited], "B, our own: changes the quotas of an account.";
        GET_QUOTAS = 31086, [], "B, our own: all quotas, and how they are used.";
        READ_CATALOG = 31100, [ToNameServer, LongPoll], "N, our own: a catalog or its changes, as a long poll.";
        CHANGE_CATALOG = 31101, [ToSelectedServer], "N, our own: sets or removes entries of a catalog, if they still \
            have their revisions.";
        STAGE_CATALOG = 31102, [ToSelectedServer], "N, our own: a step in which a new catalog is made.";
        GET_CATALOG_STATUS = 31103, [ToNameServer], "N, our own: the size of a catalog, and what each broker set has \
            applied.";
        GET_CATALOG_STANDING = 31110, [ServedEarly], "B, our own: how it stands to its cluster's catalog.";
        GET_SET_SETTINGS = 31111, [Admin, Audited, ServedEarly],
            "B, our own: its settings as entries of a catalog, with the passwords.";
        JOIN_CATALOG = 31112, [Admin, Audited], "B, our own: its set follows the catalog from now on.";
        COUNT_REMAINS = 31125, [], "B, our own: what would be lost without its set, or without some of its queues.";
        GET_BROKER_FINGERPRINT = 31130, [], "B, our own: what tells it from other brokers with its name and address. \
            Needs no account.";
        GET_GROUP_LAGS = 31140, [], "B, our own: the lag of groups as a count and a time, with their rates.";
        GET_TOPIC_USAGE = 31141, [], "B, our own: the messages, estimated bytes and rates of topics.";
        GET_CLIENTS = 31142, [], "B, our own: the connected clients, with their accounts and groups.";
        POP_MESSAGE = 200050, [Traffic, ForSdks, LongPoll], "B: receives messages, which are then invisible for the \
            group, as in 5.x.";
        ACK_MESSAGE = 200051, [Traffic, ForSdks, Forwarded], "B: acknowledges a received message.";
        CHANGE_MESSAGE_INVISIBLETIME = 200053, [Traffic, ForSdks, Forwarded],
            "B: sets when a received message comes again.";
        BATCH_ACK_MESSAGE = 200151, [Traffic, ForSdks, Forwarded], "B: acknowledges several received messages.";
    }
}

codes! {
    /// Result codes. "Never sent" marks a code that RocketMQ defines but no server returns. A bare number in a
    /// description is a request code.
    response {
        SUCCESS = 0, "Done.";
        SYSTEM_ERROR = 1, "Failed; the remark says why.";
        SYSTEM_BUSY = 2, "Flow control.";
        REQUEST_CODE_NOT_SUPPORTED = 3, "Unknown request code.";
        TRANSACTION_FAILED = 4, "Never sent.";
        FLUSH_DISK_TIMEOUT = 10, "Stored; the disk did not confirm in time. Counts as sent.";
        SLAVE_NOT_AVAILABLE = 11, "Stored; no slave in reach. Counts as sent. Also 37 sent to a slave.";
        FLUSH_SLAVE_TIMEOUT = 12, "Stored; no slave confirmed in time. Counts as sent.";
        MESSAGE_ILLEGAL = 13, "Body or properties too large or malformed.";
        SERVICE_NOT_AVAILABLE = 14, "The store takes no writes.";
        VERSION_NOT_SUPPORTED = 15, "Never sent.";
        NO_PERMISSION = 16, "Broker, topic, group or key does not allow it.";
        TOPIC_NOT_EXIST = 17, "No route, or no such topic.";
        TOPIC_EXIST_ALREADY = 18, "Never sent.";
        PULL_NOT_FOUND = 19, "Nothing new.";
        PULL_RETRY_IMMEDIATELY = 20, "Pull again at the offset given.";
        PULL_OFFSET_MOVED = 21, "Illegal offset; go on at the one given.";
        QUERY_NOT_FOUND = 22, "No such key, offset or message.";
        SUBSCRIPTION_PARSE_FAILED = 23, "Bad expression.";
        SUBSCRIPTION_NOT_EXIST = 24, "The broker knows no such subscription; send a heartbeat.";
        SUBSCRIPTION_NOT_LATEST = 25, "The broker's subscription is older; send a heartbeat.";
        SUBSCRIPTION_GROUP_NOT_EXIST = 26, "Unknown group.";
        FILTER_DATA_NOT_EXIST = 27, "No compiled filter.";
        FILTER_DATA_NOT_LATEST = 28, "The compiled filter is older.";
        INVALID_PARAMETER = 29, "A field of a request of 5.x is out of its range.";
        TRANSACTION_SHOULD_COMMIT = 200, "Never sent.";
        TRANSACTION_SHOULD_ROLLBACK = 201, "Never sent.";
        TRANSACTION_STATE_UNKNOW = 202, "Never sent.";
        TRANSACTION_STATE_GROUP_WRONG = 203, "Never sent.";
        NO_BUYER_ID = 204, "Never sent; producers retry on it.";
        NOT_IN_CURRENT_UNIT = 205, "Never sent; producers retry on it.";
        CONSUMER_NOT_ONLINE = 206, "No member of the group is connected.";
        CONSUME_MSG_TIMEOUT = 207, "The client did not answer a relayed request in 10 s.";
        NO_MESSAGE = 208, "No such message is in flight.";
        UPDATE_AND_CREATE_ACL_CONFIG_FAILED = 209, "Answer to 50. To 200050: a limit is reached.";
        DELETE_ACL_CONFIG_FAILED = 210, "Answer to 51. To 200050: no message came in time.";
        UPDATE_GLOBAL_WHITE_ADDRS_CONFIG_FAILED = 211, "Answer to 53.";
        FLOW_CONTROL = 215, "Consumers back off (4.9.5+). To a send: a quota is used up.";
        ILLEGAL_OPERATION = 604, "A recall is not possible, as in 5.x.";
        CONTROLLER_NOT_LEADER = 2007, "Another name server leads; the remark says which.";
    }
}
