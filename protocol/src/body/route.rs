//! The JSON bodies in which a name server returns a topic's route and the brokers of each cluster (`TopicRouteData` of
//! RocketMQ 4.9.8).

use super::body;
use std::collections::BTreeMap;

body! {
    /// The queues of a topic at one broker set.
    #[derive(Eq, Hash)]
    pub struct QueueData: Standard {
        /// The set's name.
        broker_name: String = "brokerName";
        /// Permission bits: 4 read, 2 write, 1 template for new topics.
        perm: i32 = "perm";
        /// The number of queues that consumers read.
        read_queue_nums: i32 = "readQueueNums";
        /// Flags of unit mode (`TopicSysFlag`): 1 unit topic, 2 has a unit subscription. RocketMQ up to 4.8.0 and the
        /// Go client spell the name `topicSynFlag`.
        topic_sys_flag: i32 = "topicSysFlag" | "topicSynFlag";
        /// The number of queues that producers write to.
        write_queue_nums: i32 = "writeQueueNums";
    }
}

body! {
    /// The brokers of one set.
    #[derive(Eq, Hash)]
    pub struct BrokerData: Standard {
        /// Broker id (0 = master) → `ip:port`.
        broker_addrs: BTreeMap<i64, String> = "brokerAddrs";
        /// The set's name.
        broker_name: String = "brokerName";
        /// The name of the set's cluster. RocketMQ 3.x omits it.
        cluster: Option<String> = "cluster";
    }
}

body! {
    /// Answer to GET_ROUTEINFO_BY_TOPIC (105).
    ///
    /// `to_wire` writes standard JSON, which all clients can read. By default, the name server still uses fastjson's
    /// dialect for clients before 4.9.4, as RocketMQ does, unless the request sets `acceptStandardJsonOnly`.
    #[derive(Eq)]
    pub struct TopicRouteData: Standard {
        /// The brokers that hold the topic.
        broker_datas: Vec<BrokerData> = "brokerDatas";
        /// Broker address → addresses of its filter servers. Serialized even if empty.
        filter_server_table: BTreeMap<String, Vec<String>> = "filterServerTable";
        /// For an ordered topic, the fixed number of queues at each broker: `brokerName:queueNum;…`.
        order_topic_conf: Option<String> = "orderTopicConf";
        /// The queues of the topic, with one entry for each broker name.
        queue_datas: Vec<QueueData> = "queueDatas";
    }
}

body! {
    /// Answer to GET_BROKER_CLUSTER_INFO (106).
    #[derive(Eq)]
    pub struct ClusterInfo: Standard {
        /// Broker name → the brokers of that set.
        broker_addr_table: BTreeMap<String, BrokerData> = "brokerAddrTable";
        /// Cluster → broker names.
        cluster_addr_table: BTreeMap<String, Vec<String>> = "clusterAddrTable";
    }
}

/// The broker id of a master in routes. All other ids belong to slaves.
pub const MASTER_ID: i64 = 0;
