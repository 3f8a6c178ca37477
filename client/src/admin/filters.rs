//! Admin requests for filter servers.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::join_all;

use super::Admin;
use crate::error::{Error, Result};
use crate::message::filter::FilterUpload;

impl Admin {
    /// Filter servers of all brokers, by the broker's address. They are listed in the routes of topics, so this reads
    /// routes until it has seen every broker.
    pub async fn filter_servers(&self) -> Result<BTreeMap<String, Vec<String>>> {
        let info = self.cluster_info().await?;
        let mut unseen_brokers: BTreeSet<&String> = info.broker_addr_table.keys().collect();
        let mut found = BTreeMap::new();
        // A broker normally has a topic named after itself, so try those topics before listing all.
        let mut topics = Vec::from_iter(info.broker_addr_table.keys().cloned()).into_iter();
        let mut has_listed_topics = false;
        while !unseen_brokers.is_empty() {
            let Some(topic) = topics.next() else {
                if has_listed_topics {
                    break;
                }
                topics = self.topics().await?.into_iter();
                has_listed_topics = true;
                continue;
            };
            let route = match self.topic_route(&topic).await {
                Err(Error::TopicNotFound { .. }) => continue,
                // Any other error would repeat for every topic.
                route => route?,
            };
            for broker in &route.data.broker_datas {
                unseen_brokers.remove(&broker.broker_name);
            }
            found.extend(route.data.filter_server_table);
        }
        Ok(found)
    }

    /// Uploads the WebAssembly `module`, under the name `class_name`, to all filter servers of a topic. Returns each
    /// server's address and result.
    ///
    /// A filter server regards the filter as in use only while this client stays connected. Consumers do not need this
    /// call, since they upload their filter themselves.
    pub async fn push_filter(
        &self,
        topic: &str,
        group: &str,
        class_name: &str,
        module: &Bytes,
    ) -> Result<Vec<(String, Result<()>)>> {
        let route = self.topic_route(topic).await?;
        let servers: BTreeSet<&String> =
            route.data.filter_server_table.values().flatten().collect();
        if servers.is_empty() {
            let brokers = route.each_broker().map(|(_, addr)| addr);
            return Err(Error::NoFilterServer {
                topic: topic.to_owned(),
                broker_addr: brokers.collect::<Vec<_>>().join(", "),
            });
        }
        let upload = FilterUpload {
            group: group.to_owned(),
            topic: topic.to_owned(),
            name: class_name.to_owned(),
            module: module.clone(),
        };
        let pushed = servers.into_iter().map(|addr| {
            let request = upload.request();
            async move { (addr.clone(), self.call_long(addr, request).await.map(drop)) }
        });
        Ok(join_all(pushed).await)
    }
}
