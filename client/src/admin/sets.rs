//! Admin requests for clusters with a catalog.

use minimq_protocol::body::{ClusterInfo, TopicConfig};
use minimq_protocol::catalog::entries::TopicEntry;
use minimq_protocol::catalog::map::announces_catalog;
use minimq_protocol::catalog::sets::{MembershipReport, SETS_FIELD, SetSettings, TOMBSTONE_FIELD};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    DeleteTopicRequest, GetTopicConfigRequest, TROUBLE, WITH_ABSENT_SETS,
};
use minimq_protocol::{Command, json};

use super::Admin;
use super::topics::topic_request;
use crate::error::Result;
use crate::error::answers::{body_of, none_if_refused};

impl Admin {
    /// Returns the [`cluster_info`](Self::cluster_info), and the names of the clusters that have a catalog. The info
    /// also names the sets that have recently lost their last broker.
    pub async fn cluster_info_with_catalogs(&self) -> Result<(ClusterInfo, Vec<String>)> {
        let request =
            Command::request(request::GET_BROKER_CLUSTER_INFO).with_ext(WITH_ABSENT_SETS, "true");
        let (addr, answer) = self.call_name_server(request).await?;
        let info = body_of(&addr, &answer, ClusterInfo::from_json)?;
        let mut clusters = Vec::from_iter(info.cluster_addr_table.keys().cloned());
        clusters.retain(|cluster| announces_catalog(&answer, cluster));
        Ok((info, clusters))
    }

    /// Asks a broker whether its set has joined the catalog, and which sets the catalog lists (31110).
    pub async fn catalog_standing(&self, addr: &str) -> Result<MembershipReport> {
        let request = Command::request(request::GET_CATALOG_STANDING);
        self.fetch(addr, request, MembershipReport::from_json).await
    }

    /// A master's local settings in the form of catalog entries, and its copy of the catalog (31111).
    pub async fn settings_of_set(&self, addr: &str) -> Result<SetSettings> {
        let request = Command::request(request::GET_SET_SETTINGS);
        self.fetch_with_long_timeout(addr, request, SetSettings::from_json)
            .await
    }

    /// A topic's entry in a broker's copy of the catalog.
    pub async fn topic_entry(&self, addr: &str, topic: &str) -> Result<Option<TopicEntry>> {
        // With `SETS_FIELD` present, the broker returns the catalog entry instead of its local settings.
        let request =
            Command::request_with(request::GET_TOPIC_CONFIG, &GetTopicConfigRequest { topic })
                .with_ext(SETS_FIELD, "*");
        let found = self.fetch(addr, request, json::decode).await;
        none_if_refused(response::TOPIC_NOT_EXIST, found)
    }

    /// Creates or updates a topic on `sets`. Its attributes change as in [`create_topic`](Self::create_topic). `addr`
    /// can be any master.
    pub async fn place_topic(&self, addr: &str, topic: &TopicConfig, sets: &[&str]) -> Result<()> {
        let request = topic_request(topic)?.with_ext(SETS_FIELD, &sets.join(";"));
        self.call_long(addr, request).await.map(drop)
    }

    /// Deletes a topic at all sets, including those that are down. `addr` can be any master. Returns the master's
    /// description of any clean-up that it could not finish.
    pub async fn delete_topic_at_all_sets(
        &self,
        addr: &str,
        topic: &str,
    ) -> Result<Option<String>> {
        let request = Command::request_with(
            request::DELETE_TOPIC_IN_BROKER,
            &DeleteTopicRequest { topic },
        )
        // A tombstone in the catalog makes every set delete the topic.
        .with_ext(TOMBSTONE_FIELD, "true");
        let answer = self.call_long(addr, request).await?;
        Ok(answer.ext.get(TROUBLE).map(str::to_owned))
    }
}
