//! Finds the clustering groups in which messages may wait, because the members subscribe differently.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use minimq_protocol::body::MixedMember;
use minimq_protocol::header::Mismatch;

use super::filters_in_use::Filter;
use super::registry::{ClientRegistry, Member, Tables};

/// Maximum number of topics that are reported for a member.
const MAX_DIFFERING_TOPICS: usize = 16;

/// Client id → the topics in which its subscription differs.
type Differences<'t> = BTreeMap<&'t str, BTreeSet<&'t str>>;

/// The users of all filters but the newest. Absent users are left out, since nobody needs to do anything about them.
fn users_of_older_filters(filters: &[Filter]) -> impl Iterator<Item = &Arc<str>> {
    let newest_first = filters.iter().rev();
    newest_first
        .filter(|filter| filter.present_users().next().is_some())
        .skip(1)
        .flat_map(Filter::present_users)
}

impl Member {
    /// Whether this member pulls a topic to which `other` does not subscribe. Rebalancing assigns `other` some of its
    /// queues all the same. A member in receive mode reads all queues, so other members' topics do not matter to it.
    pub(super) fn loses_queues_to(&self, other: &Self) -> bool {
        self.pulls && self.topics.iter().any(|topic| !other.subscribes_to(topic))
    }
}

impl Tables {
    fn differences(&self) -> BTreeMap<&str, Differences<'_>> {
        let mut groups = BTreeMap::<&str, Differences<'_>>::new();
        for (group, topic, filters) in self.filters.mixed() {
            for client_id in users_of_older_filters(filters) {
                let members = groups.entry(group).or_default();
                members.entry(&**client_id).or_default().insert(topic);
            }
        }
        for (name, group) in self
            .consumers
            .iter()
            .filter(|(_, group)| group.members.len() > 1)
        {
            let pullers = group.members.values().filter(|member| member.pulls);
            let pulled = BTreeSet::from_iter(pullers.flat_map(|member| &*member.topics));
            for member in group.members.values() {
                let lacking = pulled.iter().filter(|topic| !member.subscribes_to(topic));
                for &topic in lacking.take(MAX_DIFFERING_TOPICS) {
                    let members = groups.entry(name.as_str()).or_default();
                    let topics = members.entry(&*member.client_id).or_default();
                    topics.insert(topic.as_str());
                }
            }
        }
        groups.retain(|group, _| !self.broadcasts(group));
        groups
    }
}

impl ClientRegistry {
    /// Whether the members of a group use different filters for a topic, or only some of them subscribe to it.
    pub(crate) fn mismatch(&self, group: &str, topic: &str) -> Option<Mismatch> {
        let tables = self.tables.read();
        if users_of_older_filters(tables.filters.of(group, topic))
            .next()
            .is_some()
        {
            return Some(Mismatch::Filters);
        }
        let members = &tables.consumers.get(group)?.members;
        let subscribers = members
            .values()
            .filter(|member| member.subscribes_to(topic));
        (1..members.len())
            .contains(&subscribers.count())
            .then_some(Mismatch::Topics)
    }

    /// Group → its members whose subscriptions differ.
    pub(crate) fn mixed(&self) -> BTreeMap<String, Vec<MixedMember>> {
        let tables = self.tables.read();
        let groups = tables.differences().into_iter().map(|(group, members)| {
            let seen_ms = tables.mismatch_seen_ms.get(group);
            let members = members.into_iter().map(|(client_id, topics)| {
                let topics = topics.into_iter().take(MAX_DIFFERING_TOPICS);
                MixedMember {
                    client_id: client_id.to_owned(),
                    lasted_ms: Some(seen_ms.map_or(0, |seen| seen.end - seen.start)),
                    topics: topics.map(str::to_owned).collect(),
                }
            });
            (group.to_owned(), members.collect())
        });
        groups.collect()
    }

    /// Forgets the filters that nobody uses any more, and notes which mismatches last. Called regularly.
    pub(crate) fn review_subscriptions(&self, now_ms: i64) {
        let mut tables = self.tables.write();
        tables.filters.expire(now_ms);
        let seen = tables.differences().into_keys().map(|group| {
            let before = tables.mismatch_seen_ms.get(group);
            (
                group.to_owned(),
                before.map_or(now_ms, |seen| seen.start)..now_ms,
            )
        });
        tables.mismatch_seen_ms = seen.collect();
    }
}
