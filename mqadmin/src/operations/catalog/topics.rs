//! Places and deletes topics through one master, also for the sets that are down.

use std::collections::BTreeMap;
use std::time::Duration;

use minimq_client::Error;
use minimq_protocol::body::{Attributes, FullTopic, TopicConfig};
use minimq_protocol::internal::catalog::entries::Placement;

use super::applied::{Applied, Subject, confirm};
use crate::connection::context::Context;
use crate::connection::target::Target;
use crate::connection::topology::CatalogView;
use crate::failure::Failure;
use crate::failure::cause::is_denied;
use crate::operations::order_config::WriteQueues;
use crate::queries::placements::{TopicBySet, has_placements, in_catalog, of_first_use};

const ROUTE_TIMEOUT: Duration = Duration::from_secs(5);
const ROUTE_POLL: Duration = Duration::from_millis(20);

/// What each set is to get, by its name.
pub(crate) type Planned = BTreeMap<String, TopicConfig>;

/// A topic before a change.
pub(crate) struct PlacedTopic {
    pub(crate) catalog: CatalogView,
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

    /// The sets of each request. Those whose placement stays are left out, so that a concurrent change of it holds.
    fn requests<'p>(&self, planned: &'p Planned) -> Vec<Vec<&'p str>> {
        let mut requests = BTreeMap::<_, Vec<_>>::new();
        for (set, topic) in planned {
            let (old, new) = (
                self.copies.get(set).map(|copy| Placement::of(copy)),
                Placement::of(topic),
            );
            // Only a set itself can refuse to lose queues that have unread messages.
            let asked_alone = old.is_some_and(|old| old.read > new.read).then_some(set);
            if !self.has_entry || old != Some(new) {
                requests
                    .entry((new, asked_alone))
                    .or_default()
                    .push(set.as_str());
            }
        }
        if requests.is_empty() {
            return vec![Vec::new()];
        }
        requests.into_values().collect()
    }

    /// Takes the sets whose request is refused out of `planned`.
    pub(crate) async fn place(
        &self,
        cx: &Context,
        planned: &mut Planned,
        attributes: Option<&str>,
    ) -> Result<Applied, Failure> {
        let wanted = planned.clone();
        let any = wanted.values().next().ok_or_else(no_active_set)?;
        let mut last_asked = None;
        let mut failures = Vec::new();
        for sets in self.requests(&wanted) {
            let topic = sets.first().and_then(|set| wanted.get(*set)).unwrap_or(any);
            let addr = match sets.is_empty() {
                true => self
                    .catalog
                    .proposer_among(wanted.keys().map(String::as_str)),
                false => self.catalog.proposer_among(sets.iter().copied()),
            };
            match cx.admin.place_topic(addr, topic, attributes, &sets).await {
                Ok(()) => last_asked = Some(addr),
                Err(error) => {
                    planned.retain(|set, _| !sets.contains(&set.as_str()));
                    failures.push(Failure::from(error));
                }
            }
        }
        let Some(addr) = last_asked else {
            return Err(failures.remove(0));
        };
        let mut applied = confirm(
            cx,
            &self.catalog.asking(addr),
            Subject::Topic(&any.topic_name),
        )
        .await;
        applied
            .missing
            .extend(failures.iter().map(Failure::describe));
        Ok(applied)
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
    let trouble = cx
        .admin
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
    applied
        .missing
        .extend(trouble.map(|trouble| format!("{}: {trouble}", catalog.proposer)));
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
