//! Creates, changes and deletes topics in a cluster with a catalog. The proposer writes each change to the catalog, so
//! a set that is down gets the change when it returns.

use std::collections::BTreeMap;
use std::time::Duration;

use minimq_client::Error;
use minimq_protocol::body::{Attributes, TopicConfig};
use minimq_protocol::catalog::entries::Placement;

use super::applied::{ApplyOutcome, ChangedEntries, wait_until_applied};
use crate::connection::context::Context;
use crate::connection::target::Target;
use crate::connection::topology::CatalogView;
use crate::failure::Failure;
use crate::failure::cause::is_denied;
use crate::operations::order_config::WriteQueues;
use crate::queries::placements::{
    TopicBySet, has_placements, read_auto_created, read_from_catalog,
};

const ROUTE_TIMEOUT: Duration = Duration::from_secs(5);
const ROUTE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A topic's new configuration, by set name.
pub type PlannedConfigs = BTreeMap<String, TopicConfig>;

/// A topic's current state across the cluster, read in order to plan a change.
pub struct PlacedTopic {
    pub catalog: CatalogView,
    pub configs_by_set: TopicBySet,
    /// Whether the catalog has an entry for the topic. An auto-created topic has none.
    has_entry: bool,
    /// The access error that prevented reading the catalog's entry. An account may be allowed to create a topic but not
    /// to read it.
    pub denial: Option<Error>,
    target: Target,
}

impl PlacedTopic {
    /// `None` if the cluster has no catalog, or for a system, retry or dead-letter topic, which has no placements.
    pub async fn read(cx: &Context, target: &Target, name: &str) -> Result<Option<Self>, Failure> {
        let Some(catalog) = target.catalog(cx).await?.filter(|_| has_placements(name)) else {
            return Ok(None);
        };
        let (placed, denial) = match read_from_catalog(cx, &catalog, name).await {
            Err(error) if is_denied(&error) => (None, Some(error)),
            answer => (answer?, None),
        };
        Ok(Some(Self {
            has_entry: placed.is_some(),
            configs_by_set: match placed {
                Some(configs) => configs,
                None => read_auto_created(cx, &catalog, name).await,
            },
            denial,
            target: target.clone(),
            catalog,
        }))
    }

    /// The target's sets that have the topic, or are active and so may get it, each with the topic's current
    /// configuration there.
    pub fn sets(&self) -> impl Iterator<Item = (&str, Option<&TopicConfig>)> {
        self.target
            .sets_in(&self.catalog)
            .map(|set| (set, self.configs_by_set.get(set)))
            .filter(|(set, config)| config.is_some() || self.catalog.is_active(set))
    }

    pub fn master_of(&self, set: &str) -> Option<&String> {
        self.catalog.master_of(set)
    }

    pub fn masters_of<'s>(&self, sets: impl Iterator<Item = &'s String>) -> Vec<String> {
        sets.filter_map(|set| self.master_of(set).cloned())
            .collect()
    }

    /// `None` if the request fails, or if the catalog has no entry for the topic.
    pub async fn fetch_attributes(&self, cx: &Context, name: &str) -> Option<Attributes> {
        Some(
            cx.admin
                .topic_entry(&self.catalog.proposer, name)
                .await
                .ok()??
                .attributes,
        )
    }

    /// The write queues for the topic's new order configuration. Inactive sets are omitted, because producers would
    /// send to a listed set even though it takes no messages.
    pub fn write_queues<'p>(&self, planned: &'p PlannedConfigs) -> WriteQueues<'p> {
        let active = planned
            .iter()
            .filter(|(set, _)| self.catalog.is_active(set));
        active
            .map(|(set, topic)| (set.as_str(), topic.write_queue_nums))
            .collect()
    }

    /// Groups the sets by their new placement, so that each group needs one request. Sets whose placement stays the
    /// same are omitted, so that the requests cannot overwrite a concurrent change there.
    fn group_into_requests<'p>(&self, planned: &'p PlannedConfigs) -> Vec<Vec<&'p str>> {
        let mut requests = BTreeMap::<_, Vec<_>>::new();
        for (set, topic) in planned {
            let (old, new) = (
                self.configs_by_set.get(set).map(Placement::of),
                Placement::of(topic),
            );
            // A set that loses read queues gets its own request: only that set can check them for unread messages.
            let separate_request_key = old.is_some_and(|old| old.read > new.read).then_some(set);
            if !self.has_entry || old != Some(new) {
                requests
                    .entry((new, separate_request_key))
                    .or_default()
                    .push(set.as_str());
            }
        }
        // If no placement changes, one request without sets still carries the attribute changes.
        if requests.is_empty() {
            return vec![Vec::new()];
        }
        requests.into_values().collect()
    }

    /// Sends the planned placements and waits until they are applied. Removes from `planned` the sets whose request
    /// fails.
    pub async fn apply_placements(
        &self,
        cx: &Context,
        planned: &mut PlannedConfigs,
        changes: Option<&Attributes>,
    ) -> Result<ApplyOutcome, Failure> {
        let requested = planned.clone();
        let any_config = requested.values().next().ok_or_else(no_active_set)?;
        let mut last_accepting_master = None;
        let mut failures = Vec::new();
        for sets in self.group_into_requests(&requested) {
            let topic = sets
                .first()
                .and_then(|set| requested.get(*set))
                .unwrap_or(any_config);
            let addr = match sets.is_empty() {
                true => self
                    .catalog
                    .proposer_among(requested.keys().map(String::as_str)),
                false => self.catalog.proposer_among(sets.iter().copied()),
            };
            let topic = TopicConfig {
                attributes: changes.cloned(),
                ..topic.clone()
            };
            match cx.admin.place_topic(addr, &topic, &sets).await {
                Ok(()) => last_accepting_master = Some(addr),
                Err(error) => {
                    planned.retain(|set, _| !sets.contains(&set.as_str()));
                    failures.push(Failure::from(error));
                }
            }
        }
        let Some(addr) = last_accepting_master else {
            return Err(failures.remove(0));
        };
        let mut applied = wait_until_applied(
            cx,
            &self.catalog.with_proposer(addr),
            ChangedEntries::Topic(&any_config.topic_name),
        )
        .await;
        applied
            .failures
            .extend(failures.iter().map(Failure::describe));
        Ok(applied)
    }
}

pub fn no_active_set() -> Failure {
    Failure::Refused(
        "none of these sets takes new topics: `mqadmin cluster status` shows their states"
            .to_owned(),
    )
}

pub async fn delete(
    cx: &Context,
    catalog: &CatalogView,
    topic: &str,
) -> Result<ApplyOutcome, Failure> {
    let unfinished_cleanup = cx
        .admin
        .delete_topic_at_all_sets(&catalog.proposer, topic)
        .await?;
    let mut applied = wait_until_applied(cx, catalog, ChangedEntries::Topic(topic)).await;
    if applied.failures.is_empty()
        && !cx.dry_run
        && tokio::time::timeout(ROUTE_TIMEOUT, wait_for_route_removal(cx, catalog, topic))
            .await
            .is_err()
    {
        applied.failures.push(format!(
            "topic {topic} still has a route: a set lags, or a client has created it again"
        ));
    }
    applied
        .failures
        .extend(unfinished_cleanup.map(|problem| format!("{}: {problem}", catalog.proposer)));
    Ok(applied)
}

/// A set disappears from the topic's route when the set's master next registers with the name servers.
async fn wait_for_route_removal(cx: &Context, catalog: &CatalogView, topic: &str) {
    while cx.admin.topic_route(topic).await.is_ok_and(|route| {
        route
            .each_broker()
            .any(|(set, _)| catalog.sets.contains_key(set))
    }) {
        tokio::time::sleep(ROUTE_POLL_INTERVAL).await;
    }
}
