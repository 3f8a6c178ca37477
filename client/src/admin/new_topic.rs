//! Implements `Client::create_topic`, which never changes an existing topic. If the cluster has a catalog, one request
//! creates the topic everywhere; otherwise each master is asked.

use std::time::Duration;

use minimq_protocol::body::{ClusterInfo, TopicConfig};
use minimq_protocol::catalog::entries::SetState;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::GetTopicConfigRequest;
use minimq_protocol::{Command, name};
use tokio::time::{Instant, sleep};

use super::{Admin, masters};
use crate::error::effects::SideEffects;
use crate::error::{Error, Result};

/// The same default as in `mqadmin topic create`.
const QUEUES_PER_SET: i32 = 8;
const ROUTE_POLL_INTERVAL: Duration = Duration::from_millis(20);
const BUSY_PAUSE: Duration = Duration::from_millis(200);
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);

/// A broker takes only a few changes at a time, and services that start together all create their topics.
async fn repeat_while_busy<F: Future<Output = Result<()>>>(request: impl Fn() -> F) -> Result<()> {
    let deadline = Instant::now() + BUSY_TIMEOUT;
    loop {
        match request().await {
            Err(error)
                if error.code() == Some(response::SYSTEM_BUSY) && Instant::now() < deadline =>
            {
                sleep(BUSY_PAUSE).await
            }
            result => return result,
        }
    }
}

impl Admin {
    pub(crate) async fn create_topic_unless_exists(&self, topic: &str) -> Result<()> {
        name::check_topic(topic)?;
        if self.count_sets_in_route(topic).await? > 0 {
            return Ok(());
        }
        let (info, clusters_with_catalog) = self.cluster_info_with_catalogs().await?;
        let sets = sets_of_only_cluster(&info)?;
        let masters = masters(info.broker_addr_table.values());
        // Fail if a set has no master: that set either has the topic already, or would be left without it.
        // With a catalog, however, another master can make the change for all sets.
        if let Some(unavailable) = sets
            .iter()
            .find(|set| masters.iter().all(|(name, _)| name != *set))
            && (clusters_with_catalog.is_empty() || masters.is_empty())
        {
            return Err(Error::NoMaster {
                broker_name: unavailable.clone(),
            });
        }
        let config = TopicConfig {
            read_queue_nums: QUEUES_PER_SET,
            write_queue_nums: QUEUES_PER_SET,
            ..TopicConfig::new(topic)
        };
        // If a master already has the topic, it is unknown which other sets have it, so expect only one set in the
        // route.
        let expected_sets = if self.any_has_topic(&masters, topic).await? {
            1
        } else if clusters_with_catalog.is_empty() {
            let mut effects = SideEffects::None;
            for (_, addr) in &masters {
                effects.track(repeat_while_busy(|| self.create_topic(addr, &config)).await)?;
            }
            masters.len()
        } else {
            self.create_in_catalog(&masters, &config).await?
        };
        let routed = self.wait_for_route(topic, expected_sets.max(1)).await;
        routed.map_err(|error| SideEffects::Possible.wrap_error(error))
    }

    /// Asks the masters whether the topic exists, because a name server that has just started may not know it yet.
    async fn any_has_topic(&self, masters: &[(String, String)], topic: &str) -> Result<bool> {
        let request =
            Command::request_with(request::GET_TOPIC_CONFIG, &GetTopicConfigRequest { topic });
        for (_, addr) in masters {
            match self.call(addr, request.clone()).await {
                Ok(_) => return Ok(true),
                // Three refusals have no `refusal_kind`, and count as "not found": the topic does not exist, the broker
                // is RocketMQ 4 and lacks this request, or the account may not read the topic.
                Err(error @ Error::Refused { .. }) if error.refusal_kind().is_none() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// Creates the topic on all sets that are neither draining nor retired. Returns how many of `masters` get it.
    async fn create_in_catalog(
        &self,
        masters: &[(String, String)],
        topic: &TopicConfig,
    ) -> Result<usize> {
        let (_, addr) = masters.first().ok_or_else(Error::no_broker)?;
        match self.topic_entry(addr, &topic.topic_name).await {
            // The topic exists, but only on sets that are down.
            Ok(Some(_)) => return Ok(0),
            // Ignore an access error: the account may be allowed to create topics but not to read them.
            Err(error) if !error.is_access_failure() => return Err(error),
            _ => {}
        }
        let mut sets = self.catalog_standing(addr).await?.sets;
        sets.retain(|_, set| set.state == SetState::Active);
        let active_masters =
            Vec::from_iter(masters.iter().filter(|(name, _)| sets.contains_key(name)));
        let (_, addr) = active_masters
            .first()
            .ok_or_else(|| Error::broker_not_found("of an active set"))?;
        let names = Vec::from_iter(sets.keys().map(String::as_str));
        repeat_while_busy(|| self.place_topic(addr, topic, &names)).await?;
        Ok(active_masters.len())
    }

    async fn count_sets_in_route(&self, topic: &str) -> Result<usize> {
        match self.topic_route(topic).await {
            Err(error) if error.is_route_missing() => Ok(0),
            route => Ok(route?.each_broker().count()),
        }
    }

    /// With an incomplete route, a keyed send would choose a different queue than later sends with the same key.
    async fn wait_for_route(&self, topic: &str, sets: usize) -> Result<()> {
        let deadline = Instant::now() + self.timeout;
        while self.count_sets_in_route(topic).await? < sets {
            if Instant::now() >= deadline {
                return Err(Error::Timeout {
                    what: format!("topic {topic} exists, but its brokers did not register it"),
                    after: self.timeout,
                });
            }
            sleep(ROUTE_POLL_INTERVAL).await;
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
