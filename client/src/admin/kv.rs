//! Admin requests for the name servers' key-value store, which also holds the order configurations.

use std::collections::BTreeMap;

use minimq_protocol::Command;
use minimq_protocol::body::KvTable;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    DeleteKVConfigRequest, GetKVConfigRequest, GetKVConfigResponse, GetKVListByNamespaceRequest,
    PutKVConfigRequest,
};

use super::Admin;
use crate::error::Result;
use crate::error::answers::{header_of, none_if_refused};

const ORDER_NAMESPACE: &str = "ORDER_TOPIC_CONFIG";

impl Admin {
    /// Sets a key at every name server (100).
    pub async fn put_kv(&self, namespace: &str, key: &str, value: &str) -> Result<()> {
        let header = PutKVConfigRequest {
            namespace,
            key,
            value,
        };
        self.call_all_name_servers(Command::request_with(request::PUT_KV_CONFIG, &header))
            .await
    }

    /// Reads a key (101).
    pub async fn get_kv(&self, namespace: &str, key: &str) -> Result<Option<String>> {
        let request = Command::request_with(
            request::GET_KV_CONFIG,
            &GetKVConfigRequest { namespace, key },
        );
        let answer = self.call_name_server(request).await;
        let Some((addr, answer)) = none_if_refused(response::QUERY_NOT_FOUND, answer)? else {
            return Ok(None);
        };
        let found: GetKVConfigResponse = header_of(&addr, &answer)?;
        Ok(found.value.map(str::to_owned))
    }

    /// Deletes a key at every name server (102).
    pub async fn delete_kv(&self, namespace: &str, key: &str) -> Result<()> {
        let request = Command::request_with(
            request::DELETE_KV_CONFIG,
            &DeleteKVConfigRequest { namespace, key },
        );
        self.call_all_name_servers(request).await
    }

    /// All keys of a namespace (219). Empty if the namespace does not exist.
    pub async fn list_kv(&self, namespace: &str) -> Result<BTreeMap<String, String>> {
        let request = Command::request_with(
            request::GET_KVLIST_BY_NAMESPACE,
            &GetKVListByNamespaceRequest { namespace },
        );
        let found = self
            .fetch_from_name_server(request, KvTable::from_json)
            .await;
        let found = none_if_refused(response::QUERY_NOT_FOUND, found)?;
        Ok(found.map(|found| found.table).unwrap_or_default())
    }

    /// A topic's order configuration, as `broker:queues;…`.
    pub async fn order_config(&self, topic: &str) -> Result<Option<String>> {
        self.get_kv(ORDER_NAMESPACE, topic).await
    }

    /// Sets a topic's order configuration. With `replace_all`, `value` replaces the whole configuration; otherwise only
    /// the brokers named in `value` are changed.
    pub async fn set_order_config(
        &self,
        topic: &str,
        value: &str,
        replace_all: bool,
    ) -> Result<()> {
        if replace_all {
            return self.put_kv(ORDER_NAMESPACE, topic, value).await;
        }
        let old = self.order_config(topic).await?.unwrap_or_default();
        self.put_kv(ORDER_NAMESPACE, topic, &merge_order(&old, value))
            .await
    }

    /// Removes a topic's order configuration.
    pub async fn delete_order_config(&self, topic: &str) -> Result<()> {
        self.delete_kv(ORDER_NAMESPACE, topic).await
    }
}

/// For a broker that is in both configurations, the entry in `new` wins.
fn merge_order(old: &str, new: &str) -> String {
    let items = old.split(';').chain(new.split(';'));
    let brokers: BTreeMap<&str, &str> = items
        .filter_map(|item| Some((item.split_once(':')?.0, item)))
        .collect();
    brokers.into_values().collect::<Vec<_>>().join(";")
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_merged_order_configuration_names_each_broker_once() {
        assert_eq!(super::merge_order("a:1;b:2", "b:4;c:8"), "a:1;b:4;c:8");
        assert_eq!(super::merge_order("", "a:1"), "a:1");
    }
}
