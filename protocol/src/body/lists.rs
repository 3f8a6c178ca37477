//! JSON bodies that consist of a table of strings or a list of names.

use super::body;
use std::collections::BTreeMap;

body! {
    /// A table of strings: the answer to `GET_BROKER_RUNTIME_INFO` (28), `GET_KVLIST_BY_NAMESPACE` (219) and
    /// `REGISTER_BROKER` (103). In the answer to a registration, it holds the configuration of ordered topics.
    #[derive(Eq)]
    pub struct KvTable: Fastjson, large {
        /// Key → value.
        table: BTreeMap<String, String> = "table";
    }
}

body! {
    /// The name server's file `kvConfig.json`.
    #[derive(Eq)]
    pub struct KvConfigTable: Fastjson, large {
        /// Namespace → key → value. `None` if the file lacks the field, in which case the name server rejects the file.
        config_table: Option<BTreeMap<String, BTreeMap<String, String>>> = "configTable";
    }
}

body! {
    /// The answer to the requests that list topics, such as `GET_ALL_TOPIC_LIST_FROM_NAMESERVER` (206) and
    /// `GET_TOPICS_BY_CLUSTER` (224).
    #[derive(Eq)]
    pub struct TopicList: Fastjson, large {
        /// Address of some broker; only in the answer to `GET_SYSTEM_TOPIC_LIST_FROM_NS` (304).
        broker_addr: Option<String> = "brokerAddr";
        /// The topics. The answer to `GET_SYSTEM_TOPIC_LIST_FROM_NS` (304) lists the names of all clusters and brokers
        /// instead.
        topic_list: Vec<String> = "topicList";
    }
}

body! {
    /// A list of consumer groups: the answer to `QUERY_TOPIC_CONSUME_BY_WHO` (300).
    #[derive(Eq)]
    pub struct GroupList: Fastjson, large {
        /// The groups.
        group_list: Vec<String> = "groupList";
    }
}

body! {
    /// The members of a consumer group: the answer to `GET_CONSUMER_LIST_BY_GROUP` (38).
    #[derive(Eq)]
    pub struct ConsumerIdList: Fastjson {
        /// The client id of each connection.
        consumer_id_list: Vec<String> = "consumerIdList";
    }
}
