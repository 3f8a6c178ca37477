//! Admin requests about the producers and consumers that are connected to a broker.

use minimq_protocol::Command;
use minimq_protocol::body::{
    ConsumerConnection, ConsumerIdList, ConsumerRunningInfo, ProducerConnection, ProducerTableInfo,
};
use minimq_protocol::code::request;
use minimq_protocol::header::{
    GetConsumerConnectionListRequest, GetConsumerListByGroupRequest, GetConsumerRunningInfoRequest,
    GetProducerConnectionListRequest,
};
use minimq_protocol::name::retry_topic;

use super::Admin;
use crate::error::Result;

impl Admin {
    /// Members of a consumer group and their subscriptions (203). Asks `addr` if it is given, and otherwise a broker
    /// that has the group's retry topic.
    pub async fn consumer_connections(
        &self,
        group: &str,
        addr: Option<&str>,
    ) -> Result<ConsumerConnection> {
        let addr = self.broker_for_group(group, addr).await?;
        let header = GetConsumerConnectionListRequest {
            consumer_group: group,
        };
        let request = Command::request_with(request::GET_CONSUMER_CONNECTION_LIST, &header);
        self.fetch(&addr, request, ConsumerConnection::from_json)
            .await
    }

    /// Client ids of a consumer group (38).
    pub async fn consumer_ids(&self, group: &str, addr: Option<&str>) -> Result<Vec<String>> {
        let addr = self.broker_for_group(group, addr).await?;
        let header = GetConsumerListByGroupRequest {
            consumer_group: group,
        };
        let request = Command::request_with(request::GET_CONSUMER_LIST_BY_GROUP, &header);
        let found = self
            .fetch(&addr, request, ConsumerIdList::from_json)
            .await?;
        Ok(found.consumer_id_list)
    }

    /// Members of a producer group (204). Asks a broker that has `topic`.
    pub async fn producer_connections(
        &self,
        group: &str,
        topic: &str,
    ) -> Result<ProducerConnection> {
        let addr = self.first_broker_of(topic).await?;
        let header = GetProducerConnectionListRequest {
            producer_group: group,
        };
        let request = Command::request_with(request::GET_PRODUCER_CONNECTION_LIST, &header);
        self.fetch(&addr, request, ProducerConnection::from_json)
            .await
    }

    /// All producers of a broker (328).
    pub async fn producers(&self, addr: &str) -> Result<ProducerTableInfo> {
        let request = Command::request(request::GET_ALL_PRODUCER_INFO);
        self.fetch(addr, request, ProducerTableInfo::from_json)
            .await
    }

    /// The state of a running consumer (307). The broker forwards the request to the consumer.
    pub async fn running_info(
        &self,
        group: &str,
        client_id: &str,
        with_thread_stacks: bool,
    ) -> Result<ConsumerRunningInfo> {
        let addr = self.broker_for_group(group, None).await?;
        let header = GetConsumerRunningInfoRequest {
            consumer_group: group,
            client_id,
            jstack_enable: with_thread_stacks,
        };
        let request = Command::request_with(request::GET_CONSUMER_RUNNING_INFO, &header);
        self.fetch_with_long_timeout(&addr, request, ConsumerRunningInfo::from_json)
            .await
    }

    async fn broker_for_group(&self, group: &str, addr: Option<&str>) -> Result<String> {
        match addr {
            Some(addr) => Ok(addr.to_owned()),
            None => self.first_broker_of(&retry_topic(group)).await,
        }
    }
}
