//! Admin requests about clusters and brokers.

use std::collections::BTreeMap;

use minimq_protocol::Command;
use minimq_protocol::body::{BrokerReplicasInfo, ClusterInfo, HaRuntimeInfo, KvTable};
use minimq_protocol::code::request;
use minimq_protocol::gateway::GATEWAY_FIELD;
use minimq_protocol::header::{
    AddWritePermOfBrokerRequest, AddWritePermOfBrokerResponse, ElectMemberRequest,
    GetMetaDataResponse, RemoveMemberRequest, WipeWritePermOfBrokerRequest,
    WipeWritePermOfBrokerResponse,
};

use super::Admin;
use crate::error::Result;
use crate::error::answers::{body_of, header_of};
use crate::routes::name_servers::with_lookup_fields;

impl Admin {
    /// Clusters and brokers (106).
    pub async fn cluster_info(&self) -> Result<ClusterInfo> {
        self.fetch_from_name_server(
            Command::request(request::GET_BROKER_CLUSTER_INFO),
            ClusterInfo::from_json,
        )
        .await
    }

    /// The clusters and brokers that one name server knows.
    pub async fn cluster_info_at(&self, name_server: &str) -> Result<ClusterInfo> {
        let request = with_lookup_fields(Command::request(request::GET_BROKER_CLUSTER_INFO));
        let answer = self.call(name_server, request).await?;
        // The answer also says whether it came through a gateway, and lists the brokers' fingerprints. Remember these
        // only from the client's configured name servers.
        if self.core.name_servers.list().contains(&name_server.into()) {
            self.core.name_servers.record_answer(&answer);
        }
        body_of(name_server, &answer, ClusterInfo::from_json)
    }

    /// Addresses of all brokers, including slaves, of one cluster or of all.
    pub async fn broker_addresses(&self, cluster: Option<&str>) -> Result<Vec<String>> {
        let info = self.cluster_info().await?;
        let clusters = info
            .cluster_addr_table
            .iter()
            .filter(|(name, _)| cluster.is_none_or(|requested| requested == *name));
        let sets = clusters
            .flat_map(|(_, set_names)| set_names)
            .filter_map(|name| info.broker_addr_table.get(name));
        Ok(sets
            .flat_map(|set| set.broker_addrs.values().cloned())
            .collect())
    }

    /// Runtime information of a broker (28).
    pub async fn broker_runtime(&self, addr: &str) -> Result<BTreeMap<String, String>> {
        let request = Command::request(request::GET_BROKER_RUNTIME_INFO);
        let found = self.fetch(addr, request, KvTable::from_json).await?;
        Ok(found.table)
    }

    /// Replication progress (907): a master reports the progress of its slaves, and a slave reports its own. RocketMQ
    /// 4.x brokers do not support the request.
    pub async fn replication(&self, addr: &str) -> Result<HaRuntimeInfo> {
        let request = Command::request(request::GET_BROKER_HA_STATUS);
        self.fetch(addr, request, HaRuntimeInfo::from_json).await
    }

    /// The address of the leader among the name servers that elect masters, or `None` if they have no leader (1005).
    /// RocketMQ 4.x does not support the request, nor does a name server that takes no part in elections.
    pub async fn leading_name_server(&self, name_server: &str) -> Result<Option<String>> {
        let request = Command::request(request::CONTROLLER_GET_METADATA_INFO);
        let answer = self.call(name_server, request).await?;
        let metadata: GetMetaDataResponse<'_> = header_of(name_server, &answer)?;
        // If the leader itself has answered directly, return the dialled address, which is known to work. Behind a port
        // mapping, the advertised address may lead to another cluster.
        if metadata.is_leader && !answer.ext.contains(GATEWAY_FIELD) {
            return Ok(Some(name_server.to_owned()));
        }
        Ok(metadata.controller_leader_address.map(Into::into))
    }

    /// The masters and in-sync replicas of the sets named in `brokers`, or of all sets if it is empty (1006). Only the
    /// [leading name server](Self::leading_name_server) answers.
    pub async fn in_sync_sets(
        &self,
        leader: &str,
        brokers: &[String],
    ) -> Result<BrokerReplicasInfo> {
        let names = minimq_protocol::json::encode(&brokers.to_vec(), BrokerReplicasInfo::WIRE);
        let request = Command::request(request::CONTROLLER_GET_SYNC_STATE_DATA).with_body(names);
        self.fetch(leader, request, BrokerReplicasInfo::from_json)
            .await
    }

    /// Asks the [leading name server](Self::leading_name_server) to elect a new master for a broker set (31022): the
    /// broker with `broker_id`, or else the most up-to-date broker. A live master hands over first. With `force`, the
    /// elected broker may lack acknowledged messages, which are then lost.
    pub async fn elect_member(
        &self,
        leader: &str,
        broker_name: &str,
        broker_id: Option<i64>,
        force: bool,
    ) -> Result<()> {
        let header = ElectMemberRequest {
            broker_name,
            broker_id,
            force,
        };
        let request = Command::request_with(request::ELECT_MASTER, &header);
        self.call(leader, request).await.map(drop)
    }

    /// Asks the [leading name server](Self::leading_name_server) to remove a broker from its set (1011). Refused for
    /// the master, and for a broker that still sends heartbeats.
    pub async fn remove_member(
        &self,
        leader: &str,
        broker_name: &str,
        broker_id: i64,
    ) -> Result<()> {
        let header = RemoveMemberRequest {
            broker_name,
            broker_id,
        };
        let request = Command::request_with(request::CLEAN_BROKER_DATA, &header);
        self.call(leader, request).await.map(drop)
    }

    /// Makes one name server mark all topics of a broker as read-only in its routes (205). Returns the number of
    /// topics.
    pub async fn wipe_write_permission(&self, name_server: &str, broker_name: &str) -> Result<i32> {
        let request = Command::request_with(
            request::WIPE_WRITE_PERM_OF_BROKER,
            &WipeWritePermOfBrokerRequest { broker_name },
        );
        let answer = self.call(name_server, request).await?;
        Ok(header_of::<WipeWritePermOfBrokerResponse>(name_server, &answer)?.wipe_topic_count)
    }

    /// Undoes `wipe_write_permission` at one name server (327). Returns the number of topics.
    pub async fn add_write_permission(&self, name_server: &str, broker_name: &str) -> Result<i32> {
        let request = Command::request_with(
            request::ADD_WRITE_PERM_OF_BROKER,
            &AddWritePermOfBrokerRequest { broker_name },
        );
        let answer = self.call(name_server, request).await?;
        Ok(header_of::<AddWritePermOfBrokerResponse>(name_server, &answer)?.add_topic_count)
    }

    /// Deletes consume-queue files whose messages no longer exist (306).
    pub async fn clean_expired_queues(&self, addr: &str) -> Result<()> {
        self.call_long(addr, Command::request(request::CLEAN_EXPIRED_CONSUMEQUEUE))
            .await
            .map(drop)
    }

    /// Deletes commit-log files that have exceeded their retention time (329).
    pub async fn delete_expired_commit_log(&self, addr: &str) -> Result<()> {
        self.call_long(addr, Command::request(request::DELETE_EXPIRED_COMMITLOG))
            .await
            .map(drop)
    }

    /// Deletes queues of topics that do not exist (316).
    pub async fn clean_unused_topics(&self, addr: &str) -> Result<()> {
        self.call_long(addr, Command::request(request::CLEAN_UNUSED_TOPIC))
            .await
            .map(drop)
    }
}
