//! Small bodies: tables of strings and lists of names.

use super::body;
use std::collections::BTreeMap;

body! {
    /// A table of strings: answers 28 (runtime information), 103 (order topics) and 219 (a KV namespace).
    #[derive(Eq)]
    #[doc(hidden)]
    pub struct KvTable: Fastjson, large {
        /// Key → value.
        table: BTreeMap<String, String> = "table";
    }
}

body! {
    /// The name server's file `kvConfig.json`.
    #[derive(Eq)]
    #[doc(hidden)]
    pub struct KvConfigTable: Fastjson, large {
        /// Namespace → key → value. Required: a file without it is refused.
        config_table: Option<BTreeMap<String, BTreeMap<String, String>>> = "configTable";
    }
}

body! {
    /// A list of topics: answers 206, 224, 304, 305, 311, 312, 313.
    #[derive(Eq)]
    pub struct TopicList: Fastjson, large {
        /// Address of some broker; only in the answer to `GET_SYSTEM_TOPIC_LIST_FROM_NS` (304).
        broker_addr: Option<String> = "brokerAddr";
        /// The topics; in the answer to `GET_SYSTEM_TOPIC_LIST_FROM_NS` (304) the names of all clusters and brokers.
        topic_list: Vec<String> = "topicList";
    }
}

body! {
    /// A list of consumer groups: the answer to `QUERY_TOPIC_CONSUME_BY_WHO` (300).
    #[derive(Eq)]
    #[doc(hidden)]
    pub struct GroupList: Fastjson, large {
        /// The groups.
        group_list: Vec<String> = "groupList";
    }
}

body! {
    /// The members of a consumer group: the answer to `GET_CONSUMER_LIST_BY_GROUP` (38).
    #[derive(Eq)]
    #[doc(hidden)]
    pub struct ConsumerIdList: Fastjson {
        /// Client ids, one a connection.
        consumer_id_list: Vec<String> = "consumerIdList";
    }
}
