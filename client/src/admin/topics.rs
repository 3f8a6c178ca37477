//! Admin requests that create, delete and list topics, and read the offset ranges of their queues.

use std::collections::BTreeSet;

use minimq_protocol::Command;
use minimq_protocol::body::{
    Attributes, ClusterInfo, TopicConfig, TopicConfigWrapper, TopicList, TopicStatsTable,
    attribute_changes, attribute_changes_text,
};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    CreateTopicRequest, DeleteTopicFromNamesrvRequest, DeleteTopicRequest, GetTopicConfigRequest,
    GetTopicStatsInfoRequest, GetTopicsByClusterRequest, TROUBLE,
};
use minimq_protocol::name::{self, AUTO_CREATE_TOPIC};
use minimq_protocol::refusal::RefusalKind;

use super::attributes::{as_changes, keys_to_set};
use super::{Admin, masters, unsupported_setting};
use crate::error::answers::none_if_refused;
use crate::error::effects::SideEffects;
use crate::error::{Error, Result};

pub(super) fn topic_request(topic: &TopicConfig) -> Result<Command> {
    name::check_topic(&topic.topic_name)?;
    let changes = topic
        .attributes
        .as_ref()
        .map(as_changes)
        .unwrap_or_default();
    let changes = attribute_changes_text(&changes);
    attribute_changes(&changes).map_err(|why| Error::invalid("attributes", why))?;
    let header = CreateTopicRequest {
        topic: &topic.topic_name,
        default_topic: AUTO_CREATE_TOPIC,
        read_queue_nums: topic.read_queue_nums,
        write_queue_nums: topic.write_queue_nums,
        perm: topic.perm,
        topic_filter_type: topic.topic_filter_type.as_str(),
        topic_sys_flag: Some(topic.topic_sys_flag),
        order: topic.order,
        attributes: Some(&*changes).filter(|changes| !changes.is_empty()),
    };
    Ok(Command::request_with(
        request::UPDATE_AND_CREATE_TOPIC,
        &header,
    ))
}

impl Admin {
    /// Creates or changes a topic at one broker (17). Applications call
    /// [`Client::create_topic`](crate::Client::create_topic) instead.
    ///
    /// It sets the topic's `attributes`, and keeps those that are not named. The key `-name` removes one. Fails if the
    /// broker has not stored an attribute: brokers before RocketMQ 5 ignore them.
    pub async fn create_topic(&self, addr: &str, topic: &TopicConfig) -> Result<()> {
        self.call(addr, topic_request(topic)?).await?;
        let keys = keys_to_set(topic.attributes.as_ref());
        if keys.is_empty() || self.dry_run_log.is_some() {
            return Ok(());
        }
        let stored = self.stored_attributes(addr, &topic.topic_name).await;
        let stored = stored.map_err(|error| SideEffects::Possible.wrap_error(error))?;
        match keys.into_iter().find(|key| !stored.contains_key(*key)) {
            Some(key) => Err(unsupported_setting(addr, key)),
            None => Ok(()),
        }
    }

    /// Asks for one topic, not for the whole table. Every broker that stores attributes knows that request.
    async fn stored_attributes(&self, addr: &str, topic: &str) -> Result<Attributes> {
        let request =
            Command::request_with(request::GET_TOPIC_CONFIG, &GetTopicConfigRequest { topic });
        let stored = self.fetch(addr, request, TopicConfig::from_json).await;
        let stored = none_if_refused(response::REQUEST_CODE_NOT_SUPPORTED, stored)?;
        Ok(stored
            .and_then(|topic| topic.attributes)
            .unwrap_or_default())
    }

    /// Creates or changes a topic at every master of a cluster. Returns the addresses of the brokers.
    ///
    /// It overwrites the settings of an existing topic. If the defaults will do, call
    /// [`Client::create_topic`](crate::Client::create_topic).
    pub async fn create_topic_in_cluster(
        &self,
        cluster: &str,
        topic: &TopicConfig,
    ) -> Result<Vec<String>> {
        let mut changed_addrs = Vec::new();
        let mut effects = SideEffects::None;
        for (_, addr) in self.masters_to_change(cluster).await? {
            effects.track(self.create_topic(&addr, topic).await)?;
            changed_addrs.push(addr);
        }
        Ok(changed_addrs)
    }

    /// Deletes a topic at one broker (215). Returns the broker's description of any clean-up that it could not finish,
    /// such as recording the deletion in its archive.
    pub async fn delete_topic_at_broker(&self, addr: &str, topic: &str) -> Result<Option<String>> {
        let request = Command::request_with(
            request::DELETE_TOPIC_IN_BROKER,
            &DeleteTopicRequest { topic },
        );
        let answer = self.call(addr, request).await?;
        // A slave answers with success for compatibility with RocketMQ's tools, but deletes nothing.
        if RefusalKind::of(&answer) == Some(RefusalKind::NotMaster) {
            return Err(Error::Refused {
                addr: addr.to_owned(),
                code: response::SYSTEM_ERROR,
                remark: answer.remark().to_owned(),
                kind: minimq_protocol::refusal::RefusalKind::of(&answer),
            });
        }
        Ok(answer.ext.get(TROUBLE).map(str::to_owned))
    }

    /// Deletes a topic at one name server (216), for one cluster or for all.
    pub async fn delete_topic_at_name_server(
        &self,
        addr: &str,
        topic: &str,
        cluster: Option<&str>,
    ) -> Result<()> {
        let header = DeleteTopicFromNamesrvRequest {
            topic,
            cluster_name: cluster,
        };
        let request = Command::request_with(request::DELETE_TOPIC_IN_NAMESRV, &header);
        self.call(addr, request).await.map(drop)
    }

    /// Deletes a topic at all masters of a cluster and at all name servers.
    pub async fn delete_topic(&self, topic: &str, cluster: &str) -> Result<()> {
        // Check first, so that the topic is not deleted at the brokers only to be refused at the name servers.
        self.check_name_server_access().await?;
        let mut effects = SideEffects::None;
        for (_, addr) in self.masters_to_change(cluster).await? {
            if let Some(trouble) = effects.track(self.delete_topic_at_broker(&addr, topic).await)? {
                tracing::warn!(
                    broker = addr,
                    topic,
                    "the topic is deleted, but its clean-up is not finished: {trouble}"
                );
            }
        }
        for addr in self.name_servers() {
            let deletion = self.delete_topic_at_name_server(&addr, topic, Some(cluster));
            effects.track(deletion.await)?;
        }
        self.core.routes.forget(topic);
        Ok(())
    }

    /// All topics (206).
    pub async fn topics(&self) -> Result<Vec<String>> {
        self.topic_list(request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER)
            .await
    }

    /// The topics that belong to the system, according to the name server (304): the names of clusters and brokers. The
    /// result also has the address of one broker.
    pub async fn system_topics(&self) -> Result<TopicList> {
        self.fetch_from_name_server(
            Command::request(request::GET_SYSTEM_TOPIC_LIST_FROM_NS),
            TopicList::from_json,
        )
        .await
    }

    /// Topics flagged for RocketMQ's unit mode, in which a deployment is partitioned into units (311).
    pub async fn unit_topics(&self) -> Result<Vec<String>> {
        self.topic_list(request::GET_UNIT_TOPIC_LIST).await
    }

    /// Topics that a consumer in RocketMQ's unit mode subscribes to (312).
    pub async fn unit_subscribed_topics(&self) -> Result<Vec<String>> {
        self.topic_list(request::GET_HAS_UNIT_SUB_TOPIC_LIST).await
    }

    /// Topics that a consumer in unit mode subscribes to, but that are not flagged for unit mode (313).
    pub async fn unit_subscribed_plain_topics(&self) -> Result<Vec<String>> {
        self.topic_list(request::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST)
            .await
    }

    async fn topic_list(&self, code: i32) -> Result<Vec<String>> {
        Ok(self
            .fetch_from_name_server(Command::request(code), TopicList::from_json)
            .await?
            .topic_list)
    }

    /// Topics of a cluster (224).
    pub async fn topics_of_cluster(&self, cluster: &str) -> Result<Vec<String>> {
        let request = Command::request_with(
            request::GET_TOPICS_BY_CLUSTER,
            &GetTopicsByClusterRequest { cluster },
        );
        Ok(self
            .fetch_from_name_server(request, TopicList::from_json)
            .await?
            .topic_list)
    }

    /// A broker's internal topics (305).
    pub async fn system_topics_of_broker(&self, addr: &str) -> Result<Vec<String>> {
        let request = Command::request(request::GET_SYSTEM_TOPIC_LIST_FROM_BROKER);
        let found = self.fetch(addr, request, TopicList::from_json).await?;
        Ok(found.topic_list)
    }

    /// All topics of a broker with their settings (21).
    pub async fn topic_configs(&self, addr: &str) -> Result<TopicConfigWrapper> {
        let request = Command::request(request::GET_ALL_TOPIC_CONFIG);
        self.fetch_with_long_timeout(addr, request, TopicConfigWrapper::from_json)
            .await
    }

    /// One topic's settings at a broker.
    pub async fn topic_config(&self, addr: &str, topic: &str) -> Result<Option<TopicConfig>> {
        Ok(self
            .topic_configs(addr)
            .await?
            .topic_config_table
            .remove(topic))
    }

    /// Minimum and maximum offsets of a topic's queues at one broker (202).
    pub async fn topic_stats_at(&self, addr: &str, topic: &str) -> Result<TopicStatsTable> {
        let request = Command::request_with(
            request::GET_TOPIC_STATS_INFO,
            &GetTopicStatsInfoRequest { topic },
        );
        self.fetch(addr, request, TopicStatsTable::from_json).await
    }

    /// Minimum and maximum offsets of all queues of a topic.
    pub async fn topic_stats(&self, topic: &str) -> Result<TopicStatsTable> {
        let mut all = TopicStatsTable::default();
        for (_, addr) in self.brokers_of(topic).await? {
            all.offset_table
                .extend(self.topic_stats_at(&addr, topic).await?.offset_table);
        }
        if all.offset_table.is_empty() {
            return Err(Error::no_queue(topic, "consume from"));
        }
        Ok(all)
    }

    /// The clusters that have a topic.
    pub async fn clusters_of_topic(&self, topic: &str) -> Result<BTreeSet<String>> {
        let info = self.cluster_info().await?;
        let route = self.topic_route(topic).await?;
        let has_topic = |names: &Vec<String>| {
            let mut brokers = route.data.broker_datas.iter();
            brokers.any(|broker| names.contains(&broker.broker_name))
        };
        Ok(info
            .cluster_addr_table
            .into_iter()
            .filter(|(_, names)| has_topic(names))
            .map(|(cluster, _)| cluster)
            .collect())
    }

    /// Masters of a cluster: (broker name, address).
    pub async fn masters_of_cluster(&self, cluster: &str) -> Result<Vec<(String, String)>> {
        masters_in(&self.cluster_info().await?, cluster)
    }

    /// The masters that a change must go to. Fails if the cluster has none, because the change would then have no
    /// effect.
    pub(super) async fn masters_to_change(&self, cluster: &str) -> Result<Vec<(String, String)>> {
        let info = self.cluster_info().await?;
        if info.cluster_addr_table.is_empty() {
            return Err(Error::no_broker());
        }
        let masters = masters_in(&info, cluster)?;
        if masters.is_empty() {
            let broker_name = info.cluster_addr_table[cluster].join(", ");
            return Err(Error::NoMaster { broker_name });
        }
        Ok(masters)
    }
}

fn masters_in(info: &ClusterInfo, cluster: &str) -> Result<Vec<(String, String)>> {
    let names = info.cluster_addr_table.get(cluster).ok_or_else(|| {
        let known: Vec<_> = info.cluster_addr_table.keys().map(String::as_str).collect();
        Error::invalid(
            "cluster",
            format!("no cluster {cluster}; known: {}", known.join(", ")),
        )
    })?;
    Ok(masters(
        names
            .iter()
            .filter_map(|name| info.broker_addr_table.get(name)),
    ))
}
