//! The distinct filters with which each group reads each topic, and who uses them. Usually a group has one for a topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::HashMap;

use super::subscription::Subscription;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FilterUser {
    /// A consumer, by its connection id. It has one filter for a topic.
    Consumer(u64),
    /// The HTTP workers that share a proxy's connection. Each may have another filter.
    HttpWorkers(u64),
    /// A member from before the broker's start.
    BeforeStart,
}

/// Why a filter counts.
#[derive(Debug, Clone, Copy)]
pub(super) enum Reason {
    /// Its user is a member, whose heartbeats have this version of the subscription.
    Member { version: i64 },
    /// A receive has carried it, and no heartbeat.
    Received { until_ms: i64 },
    /// Its user has lost the connection, and may come back.
    Absent { until_ms: i64 },
}

#[derive(Debug, Clone)]
pub(super) struct Use {
    pub(super) client_id: Arc<str>,
    pub(super) reason: Reason,
}

#[derive(Debug)]
pub(super) struct Filter {
    pub(super) subscription: Arc<Subscription>,
    /// Never empty.
    pub(super) uses: BTreeMap<FilterUser, Use>,
}

impl Filter {
    /// The client ids of its users, except the absent ones.
    pub(super) fn present_users(&self) -> impl Iterator<Item = &Arc<str>> {
        let uses = self.uses.values();
        uses.filter(|used| !matches!(used.reason, Reason::Absent { .. }))
            .map(|used| &used.client_id)
    }
}

#[derive(Debug, Default)]
pub(super) struct FiltersInUse {
    /// Group → topic → filters, oldest first.
    groups: HashMap<String, BTreeMap<String, Vec<Filter>>>,
    /// Whether the result of `mixed` may have changed since it was saved.
    pub(super) is_unsaved: bool,
}

impl FiltersInUse {
    pub(super) fn of(&self, group: &str, topic: &str) -> &[Filter] {
        let filters = self.groups.get(group).and_then(|topics| topics.get(topic));
        filters.map_or(&[], Vec::as_slice)
    }

    /// A member's filter, and the version of its subscription.
    pub(super) fn of_member(
        &self,
        (group, topic): (&str, &str),
        connection: u64,
    ) -> Option<(&Arc<Subscription>, i64)> {
        self.of(group, topic).iter().find_map(|filter| {
            match filter.uses.get(&FilterUser::Consumer(connection))?.reason {
                Reason::Member { version } => Some((&filter.subscription, version)),
                Reason::Received { .. } | Reason::Absent { .. } => None,
            }
        })
    }

    /// Whether the group has several filters for some topic.
    pub(super) fn differ_in(&self, group: &str) -> bool {
        let topics = self.groups.get(group);
        topics.is_some_and(|topics| topics.values().any(|filters| filters.len() > 1))
    }

    /// Each group that has several filters for a topic, with that topic and the filters.
    pub(super) fn mixed(&self) -> impl Iterator<Item = (&str, &str, &[Filter])> {
        self.groups.iter().flat_map(|(group, topics)| {
            let mixed = topics.iter().filter(|(_, filters)| filters.len() > 1);
            mixed.map(move |(topic, filters)| (&**group, &**topic, &**filters))
        })
    }

    /// Records a use. A consumer gives up the filter that it had for the topic.
    pub(super) fn add(
        &mut self,
        group: &str,
        subscription: Arc<Subscription>,
        user: FilterUser,
        used: Use,
    ) {
        let topics = self.groups.entry(group.to_owned()).or_default();
        let filters = topics.entry(subscription.data.topic.clone()).or_default();
        let was_mixed = filters.len() > 1;
        if matches!(user, FilterUser::Consumer(_)) {
            for filter in filters.iter_mut() {
                filter.uses.remove(&user);
            }
        }
        let is_same = |filter: &&mut Filter| filter.subscription.selects_like(&subscription);
        if let Some(filter) = filters.iter_mut().find(is_same) {
            // The group's table has the newest copy too, so keeping that one saves memory.
            filter.subscription = subscription;
            filter.uses.insert(user, used);
        } else {
            let uses = BTreeMap::from([(user, used)]);
            filters.push(Filter { subscription, uses });
        }
        filters.retain(|filter| !filter.uses.is_empty());
        self.is_unsaved |= was_mixed || filters.len() > 1;
    }

    /// Ends a consumer's use of the topics that `is_ended` accepts.
    pub(super) fn remove(&mut self, group: &str, connection: u64, is_ended: impl Fn(&str) -> bool) {
        let Some(topics) = self.groups.get_mut(group) else {
            return;
        };
        self.is_unsaved |= prune(topics, |filter| {
            if is_ended(&filter.subscription.data.topic) {
                filter.uses.remove(&FilterUser::Consumer(connection));
            }
        });
        if topics.is_empty() {
            self.groups.remove(group);
        }
    }

    /// Handles a closed connection. Where the group's filters differ, the consumer's filter counts until `until_ms`.
    pub(super) fn disconnect(&mut self, group: &str, connection: u64, until_ms: i64) {
        let mut mixed = BTreeSet::new();
        for (topic, filters) in self.groups.get_mut(group).into_iter().flatten() {
            if filters.len() > 1 {
                mixed.insert(topic.clone());
                let user = FilterUser::Consumer(connection);
                for used in filters
                    .iter_mut()
                    .filter_map(|filter| filter.uses.get_mut(&user))
                {
                    used.reason = Reason::Absent { until_ms };
                }
            }
        }
        self.remove(group, connection, |topic| !mixed.contains(topic));
    }

    pub(super) fn expire(&mut self, now_ms: i64) {
        let still_counts = |used: &Use| match used.reason {
            Reason::Member { .. } => true,
            Reason::Received { until_ms } | Reason::Absent { until_ms } => now_ms < until_ms,
        };
        self.groups.retain(|_, topics| {
            self.is_unsaved |= prune(topics, |filter| {
                filter.uses.retain(|_, used| still_counts(used));
            });
            !topics.is_empty()
        });
    }
}

/// Calls `end_uses` with each filter, and removes what is unused then. Returns whether a topic with several filters has
/// lost one.
fn prune(topics: &mut BTreeMap<String, Vec<Filter>>, end_uses: impl Fn(&mut Filter)) -> bool {
    let mut has_mix_changed = false;
    topics.retain(|_, filters| {
        let count = filters.len();
        filters.retain_mut(|filter| {
            end_uses(filter);
            !filter.uses.is_empty()
        });
        has_mix_changed |= count > 1 && filters.len() < count;
        !filters.is_empty()
    });
    has_mix_changed
}
