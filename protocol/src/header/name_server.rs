//! The headers of requests to the name server and of their answers (`RequestCode` of RocketMQ 4.9.8). Requests that are
//! missing here have no header fields.

use super::header;

/// An ext field that negotiates incremental registrations (103). The broker sets the field. A name server that echoes
/// it treats a registration with a single topic as an update of just that topic. Other name servers would conclude that
/// the broker has no other topics.
pub const TAKES_PARTS: &str = "takesParts";

/// An ext field of mini-MQ in the registration (103) of an elected master: the epoch of its election. A name server
/// that knows a later epoch refuses the registration.
pub const MASTER_EPOCH: &str = "masterEpoch";

/// An ext field of mini-MQ in the answer to a master's registration (103): the address of the previous master with this
/// broker name, if a broker is still registered at that address.
pub const REPLACED_MASTER: &str = "replacedMaster";

/// The key under which a mini-MQ server reports why it cannot do its job; absent if the server is healthy. It appears
/// in a broker's runtime table, and as an ext field in the answers to `GET_NAMESRV_CONFIG` and `GET_FILTER_STATS`.
pub const TROUBLE: &str = "trouble";
/// A key prefix in a broker's runtime table, followed by `TOPIC@GROUP`. The value counts the open transactions that the
/// broker could not check, because no producer of the group could be asked.
pub const UNASKED_TRANSACTIONS: &str = "unaskedTransactions.";
/// As [`UNASKED_TRANSACTIONS`], for the transactions that many checks have left undecided.
pub const UNDECIDED_TRANSACTIONS: &str = "undecidedTransactions.";

/// The key of the mini-MQ version in a broker's runtime table.
pub const MINIMQ_VERSION: &str = "minimqVersion";

/// An ext field that asks to include broker sets that are down. `GET_BROKER_CLUSTER_INFO` then also lists sets whose
/// last broker has recently gone. In `GET_ROUTEINFO_BY_TOPIC`, the route also has the topic's queues at such sets.
pub const WITH_ABSENT_SETS: &str = "withAbsentSets";

header! {
    /// Request `PUT_KV_CONFIG` (100).
    pub struct PutKVConfigRequest<'a> {
        /// Namespace, e.g. `ORDER_TOPIC_CONFIG`.
        namespace: &'a str = b"namespace",
        key: &'a str = b"key",
        value: &'a str = b"value",
    }

    /// Request `GET_KV_CONFIG` (101).
    pub struct GetKVConfigRequest<'a> {
        namespace: &'a str = b"namespace",
        key: &'a str = b"key",
    }

    /// Answer to `GET_KV_CONFIG` (101).
    pub struct GetKVConfigResponse<'a> {
        value: Option<&'a str> = b"value",
    }

    /// Request `DELETE_KV_CONFIG` (102).
    pub struct DeleteKVConfigRequest<'a> {
        namespace: &'a str = b"namespace",
        key: &'a str = b"key",
    }

    /// Request `REGISTER_BROKER` (103).
    pub struct RegisterBrokerRequest<'a> {
        broker_name: &'a str = b"brokerName",
        /// Where clients reach the broker, `ip:port`.
        broker_addr: &'a str = b"brokerAddr",
        cluster_name: &'a str = b"clusterName",
        /// Where slaves fetch the log, `ip:port`.
        ha_server_addr: &'a str = b"haServerAddr",
        /// 0: master.
        broker_id: i64 = b"brokerId",
        /// Whether the body is compressed with zlib.
        compressed: bool = b"compressed" or false,
        /// CRC-32 of the body as sent, top bit cleared; 0: not given.
        body_crc32: i32 = b"bodyCrc32" or 0,
    }

    /// Answer to `REGISTER_BROKER` (103). The fields are set only for a slave whose master is known.
    pub struct RegisterBrokerResponse<'a> {
        /// Where the slave fetches the log.
        ha_server_addr: Option<&'a str> = b"haServerAddr",
        master_addr: Option<&'a str> = b"masterAddr",
    }

    /// Request `UNREGISTER_BROKER` (104).
    pub struct UnRegisterBrokerRequest<'a> {
        broker_name: &'a str = b"brokerName",
        broker_addr: &'a str = b"brokerAddr",
        cluster_name: &'a str = b"clusterName",
        /// 0: master.
        broker_id: i64 = b"brokerId",
    }

    /// Request `GET_ROUTEINFO_BY_TOPIC` (105).
    pub struct GetRouteInfoRequest<'a> {
        topic: &'a str = b"topic",
        /// Whether the client requires standard JSON instead of Fastjson's dialect (4.9.4 and later).
        accept_standard_json_only: Option<bool> = b"acceptStandardJsonOnly",
    }

    /// Request `WIPE_WRITE_PERM_OF_BROKER` (205).
    pub struct WipeWritePermOfBrokerRequest<'a> {
        broker_name: &'a str = b"brokerName",
    }

    /// Answer to `WIPE_WRITE_PERM_OF_BROKER` (205).
    pub struct WipeWritePermOfBrokerResponse {
        /// The number of topics that were changed.
        wipe_topic_count: i32 = b"wipeTopicCount",
    }

    /// Request `DELETE_TOPIC_IN_NAMESRV` (216).
    pub struct DeleteTopicFromNamesrvRequest<'a> {
        topic: &'a str = b"topic",
        /// Deletes the topic only in this cluster.
        cluster_name: Option<&'a str> = b"clusterName",
    }

    /// Request `GET_KVLIST_BY_NAMESPACE` (219).
    pub struct GetKVListByNamespaceRequest<'a> {
        namespace: &'a str = b"namespace",
    }

    /// Request `GET_TOPICS_BY_CLUSTER` (224).
    pub struct GetTopicsByClusterRequest<'a> {
        cluster: &'a str = b"cluster",
    }

    /// Request `QUERY_DATA_VERSION` (322).
    pub struct QueryDataVersionRequest<'a> {
        broker_name: &'a str = b"brokerName",
        broker_addr: &'a str = b"brokerAddr",
        cluster_name: &'a str = b"clusterName",
        /// 0: master.
        broker_id: i64 = b"brokerId",
    }

    /// Answer to `QUERY_DATA_VERSION` (322).
    pub struct QueryDataVersionResponse {
        /// Whether the name server's data about the broker is outdated, so that the broker should register again.
        changed: bool = b"changed",
    }

    /// Request `ADD_WRITE_PERM_OF_BROKER` (327).
    pub struct AddWritePermOfBrokerRequest<'a> {
        broker_name: &'a str = b"brokerName",
    }

    /// Answer to `ADD_WRITE_PERM_OF_BROKER` (327).
    pub struct AddWritePermOfBrokerResponse {
        /// The number of topics that were changed.
        add_topic_count: i32 = b"addTopicCount",
    }
}

/// In a broker's registration: a fixed address for the master of its broker set. Topic routes give clients this
/// address, whichever member is currently master.
pub const MASTER_ADDRESS_FIELD: &str = "masterAddress";
