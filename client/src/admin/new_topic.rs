//! Creates a topic from its name alone, and never changes one that exists.

use std::time::Duration;

use minimq_protocol::body::{ClusterInfo, TopicConfig};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::GetTopicConfigRequest;
use minimq_protocol::internal::catalog::entries::SetState;
use minimq_protocol::{Command, name};
use tokio::time::{Instant, sleep};

use super::{Admin, masters};
use crate::core::unless_refused;
use crate::effects::Effects;
use crate::error::{Error, Result};

/// At each broker set, as with `mqadmin topic create`.
const QUEUES: i32 = 8;
const ROUTE_POLL: Duration = Duration::from_millis(20);

impl Admin {
    pub(crate) async fn create_topic_unless_exists(&self, topic: &str) -> Result<()> {
        name::check_topic(topic)?;
        if self.routed_sets(topic).await? > 0 {
            return Ok(());
        }
        let (info, catalogs) = self.cluster_info_with_catalogs().await?;
        let sets = sets_of_only_cluster(&info)?;
        let masters = masters(info.broker_addr_table.values());
        // Without a catalog, a set that is away may have the topic, and would never get it otherwise.
        if let Some(away) = sets
            .iter()
            .find(|set| masters.iter().all(|(name, _)| name != *set))
            && (catalogs.is_empty() || masters.is_empty())
        {
            return Err(Error::NoMaster {
                broker_name: away.clone(),
            });
        }
        let config = TopicConfig {
            read_queue_nums: QUEUES,
            write_queue_nums: QUEUES,
            ..TopicConfig::new(topic)
        };
        let expected_sets = if self.any_has_topic(&masters, topic).await? {
            1
        } else if catalogs.is_empty() {
            let mut effects = Effects::None;
            for (_, addr) in &masters {
                effects.check(self.create_topic(addr, &config).await)?;
            }
            masters.len()
        } else {
            self.create_in_catalog(&masters, &config).await?
        };
        let routed = self.wait_for_route(topic, expected_sets.max(1)).await;
        routed.map_err(|error| Effects::Possible.error(error))
    }

    /// A name server that has just started may not know a topic that the brokers have.
    async fn any_has_topic(&self, masters: &[(String, String)], topic: &str) -> Result<bool> {
        let request =
            Command::request_with(request::GET_TOPIC_CONFIG, &GetTopicConfigRequest { topic });
        for (_, addr) in masters {
            match self.call(addr, request.clone()).await {
                Ok(_) => return Ok(true),
                // Also from RocketMQ 4, which lacks this request, and for an account that may create topics but not read them.
                Err(error @ Error::Refused { .. }) if error.refusal_kind().is_none() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// Places the topic on all active sets. Returns how many of `masters` get it.
    async fn create_in_catalog(
        &self,
        masters: &[(String, String)],
        topic: &TopicConfig,
    ) -> Result<usize> {
        let (_, addr) = masters.first().ok_or_else(Error::no_broker)?;
        match self.topic_entry(addr, &topic.topic_name).await {
            // The sets that have it are away.
            Ok(Some(_)) => return Ok(0),
            Err(error) if !error.is_access_failure() => return Err(error),
            _ => {}
        }
        let mut sets = self.catalog_standing(addr).await?.sets;
        sets.retain(|_, set| set.state == SetState::Active);
        let running = Vec::from_iter(masters.iter().filter(|(name, _)| sets.contains_key(name)));
        let (_, addr) = running
            .first()
            .ok_or_else(|| Error::broker_not_found("of an active set"))?;
        let names = Vec::from_iter(sets.keys().map(String::as_str));
        self.place_topic(addr, topic, None, &names).await?;
        Ok(running.len())
    }

    async fn routed_sets(&self, topic: &str) -> Result<usize> {
        let route = unless_refused(response::TOPIC_NOT_EXIST, self.topic_route(topic).await)?;
        Ok(route.map_or(0, |route| route.each_broker().count()))
    }

    /// A send before all sets are in the route would choose another queue for its key than later ones.
    async fn wait_for_route(&self, topic: &str, sets: usize) -> Result<()> {
        let deadline = Instant::now() + self.timeout;
        while self.routed_sets(topic).await? < sets {
            if Instant::now() >= deadline {
                return Err(Error::Timeout {
                    what: format!("topic {topic} exists, but its brokers did not register it"),
                    after: self.timeout,
                });
            }
            sleep(ROUTE_POLL).await;
        }
        Ok(())
    }
}

fn sets_of_only_cluster(info: &ClusterInfo) -> Result<&Vec<String>> {
    let clusters = &info.cluster_addr_table;
    if clusters.len() > 1 {
        let names = Vec::from_iter(clusters.keys().map(String::as_str)).join(", ");
        let reason =
            format!("there are several ({names}): choose one with Admin::create_topic_in_cluster");
        return Err(Error::invalid("cluster", reason));
    }
    clusters.values().next().ok_or_else(Error::no_broker)
}
