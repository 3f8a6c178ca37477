//! Places and deletes topics through one master, also for the sets that are down.

use std::collections::BTreeMap;
use std::time::Duration;

use minimq_client::Error;
use minimq_protocol::body::{Attributes, FullTopic, TopicConfig};
use minimq_protocol::internal::catalog::entries::Placement;

use super::applied::{Applied, Subject, confirm};
use crate::cause::is_denied;
use crate::context::Context;
use crate::failure::Failure;
use crate::operations::order_config::WriteQueues;
use crate::queries::placements::{TopicBySet, has_placements, in_catalog, of_first_use};
use crate::target::Target;
use crate::topology::CatalogView;

const ROUTE_TIMEOUT: Duration = Duration::from_secs(5);
const ROUTE_POLL: Duration = Duration::from_millis(20);

/// What each set is to get, by its name.
pub(crate) type Planned = BTreeMap<String, TopicConfig>;

/// A topic before a change.
pub(crate) struct PlacedTopic {
    catalog: CatalogView,
    pub(crate) copies: TopicBySet,
    has_entry: bool,
    /// Why `copies` is unknown. An account may have the right to create a topic without the right to look.
    pub(crate) denial: Option<Error>,
    target: Target,
}

impl PlacedTopic {
    /// `None` unless a catalog decides where this topic is.
    pub(crate) async fn read(
        cx: &Context,
        target: &Target,
        name: &str,
    ) -> Result<Option<Self>, Failure> {
        let Some(catalog) = target.catalog(cx).await?.filter(|_| has_placements(name)) else {
            return Ok(None);
        };
        let (placed, denial) = match in_catalog(cx, &catalog, name).await {
            Err(error) if is_denied(&error) => (None, Some(error)),
            answer => (answer?, None),
        };
        Ok(Some(Self {
            has_entry: placed.is_some(),
            copies: match placed {
                Some(copies) => copies,
                None => of_first_use(cx, &catalog, name).await,
            },
            denial,
            target: target.clone(),
            catalog,
        }))
    }

    /// The sets of the target that have the topic or may get it, each with its copy.
    pub(crate) fn sets(&self) -> impl Iterator<Item = (&str, Option<&FullTopic>)> {
        self.target
            .sets_in(&self.catalog)
            .map(|set| (set, self.copies.get(set)))
            .filter(|(set, copy)| copy.is_some() || self.catalog.is_active(set))
    }

    pub(crate) fn master_of(&self, set: &str) -> Option<&String> {
        self.catalog.master_of(set)
    }

    pub(crate) fn masters_of<'s>(&self, sets: impl Iterator<Item = &'s String>) -> Vec<String> {
        sets.filter_map(|set| self.master_of(set).cloned())
            .collect()
    }

    pub(crate) async fn attributes_now(&self, cx: &Context, name: &str) -> Option<Attributes> {
        Some(
            cx.admin
                .topic_entry(&self.catalog.proposer, name)
                .await
                .ok()??
                .attributes,
        )
    }

    /// For the order configuration after the change. Producers obey that even where a set takes no messages.
    pub(crate) fn write_queues<'p>(&self, planned: &'p Planned) -> WriteQueues<'p> {
        let active = planned
            .iter()
            .filter(|(set, _)| self.catalog.is_active(set));
        active
            .map(|(set, topic)| (set.as_str(), topic.write_queue_nums))
            .collect()
    }

    /// Sends one request for each distinct placement. Those that stay are not named, so that a concurrent change of them holds.
    pub(crate) async fn place(
        &self,
        cx: &Context,
        planned: &Planned,
        attributes: Option<&str>,
    ) -> Result<Applied, Failure> {
        let Some(any) = planned.values().next() else {
            return Err(no_active_set());
        };
        let mut requests = BTreeMap::new();
        for (set, topic) in planned {
            let placement = Placement::of(topic);
            if !self.has_entry
                || self
                    .copies
                    .get(set)
                    .is_none_or(|copy| Placement::of(copy) != placement)
            {
                requests
                    .entry(placement)
                    .or_insert((topic, Vec::new()))
                    .1
                    .push(set.as_str());
            }
        }
        if requests.is_empty() {
            requests.insert(Placement::of(any), (any, Vec::new()));
        }
        for (topic, sets) in requests.values() {
            cx.admin
                .place_topic(&self.catalog.proposer, topic, attributes, sets)
                .await?;
        }
        Ok(confirm(cx, &self.catalog, Subject::Topic(&any.topic_name)).await)
    }
}

pub(crate) fn no_active_set() -> Failure {
    Failure::Refused(
        "none of these sets takes new topics: `mqadmin cluster status` shows their states"
            .to_owned(),
    )
}

pub(crate) async fn delete(
    cx: &Context,
    catalog: &CatalogView,
    topic: &str,
) -> Result<Applied, Failure> {
    cx.admin
        .delete_topic_at_all_sets(&catalog.proposer, topic)
        .await?;
    let mut applied = confirm(cx, catalog, Subject::Topic(topic)).await;
    if applied.missing.is_empty()
        && !cx.dry_run
        && tokio::time::timeout(ROUTE_TIMEOUT, route_ends(cx, catalog, topic))
            .await
            .is_err()
    {
        applied.missing.push(format!(
            "topic {topic} still has a route: a set lags, or a client has created it again"
        ));
    }
    Ok(applied)
}

/// The route goes when the masters have registered again.
async fn route_ends(cx: &Context, catalog: &CatalogView, topic: &str) {
    while cx.admin.topic_route(topic).await.is_ok_and(|route| {
        route
            .each_broker()
            .any(|(set, _)| catalog.sets.contains_key(set))
    }) {
        tokio::time::sleep(ROUTE_POLL).await;
    }
}
