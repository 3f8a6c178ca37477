//! Finds the policy entry that decides an access, without allocating. The custom policy takes precedence over the
//! default policy, and within a policy the most specific entry wins (`AclAuthorizationHandler` of RocketMQ 5.5).

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;

use minimq_protocol::name::{group_of_dlq_topic, group_of_retry_topic};

use super::entry::{Entry, ResourceKind, ResourcePattern};
use super::right::Actions;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PolicyType {
    Custom,
    Default,
}

pub(super) const POLICY_TYPES: [(PolicyType, &str); 2] = [
    (PolicyType::Custom, "Custom"),
    (PolicyType::Default, "Default"),
];

/// Asks whether any one of `actions` is allowed on a resource.
#[derive(Debug, Clone, Copy)]
pub(super) struct AccessQuery<'a> {
    pub(super) kind: ResourceKind,
    pub(super) name: &'a str,
    pub(super) actions: Actions,
}

pub(super) fn owning_group(topic: &str) -> Option<&str> {
    group_of_retry_topic(topic).or_else(|| group_of_dlq_topic(topic))
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Policy {
    /// Sorted by resource type and name.
    exact: Vec<Entry>,
    /// Longest prefix first.
    prefixed: Vec<Entry>,
}

impl Policy {
    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.exact.iter().chain(&self.prefixed)
    }

    /// Adds entries, which replace any existing entries for the same resources.
    pub(super) fn merge(&mut self, entries: Vec<Entry>) {
        let replaced: BTreeSet<&ResourcePattern> =
            entries.iter().map(|entry| &entry.pattern).collect();
        self.remove(|pattern| replaced.contains(pattern));
        for entry in entries {
            if entry.pattern.is_prefix {
                self.prefixed.push(entry);
            } else {
                self.exact.push(entry);
            }
        }
        // `find` takes the first match. For the same pattern, Deny sorts before Allow and therefore wins.
        for list in [&mut self.exact, &mut self.prefixed] {
            list.sort_by(|a, b| (&a.pattern, a.decision).cmp(&(&b.pattern, b.decision)));
            list.dedup();
        }
        // The catch-all `*` has no resource type, and comes after patterns such as `Topic:*`. The sort is stable, so
        // Deny stays before Allow.
        self.prefixed.sort_by_key(|entry| {
            (
                Reverse(entry.pattern.name.len()),
                entry.pattern.kind.is_none(),
            )
        });
    }

    pub(super) fn remove(&mut self, should_remove: impl Fn(&ResourcePattern) -> bool) {
        self.exact.retain(|entry| !should_remove(&entry.pattern));
        self.prefixed.retain(|entry| !should_remove(&entry.pattern));
    }

    /// The most specific entry that matches the query and the client's addresses.
    fn find(&self, query: AccessQuery<'_>, addresses: &[IpAddr]) -> Option<&Entry> {
        let AccessQuery {
            kind,
            name,
            actions,
        } = query;
        let covers = |entry: &&Entry| entry.pattern.covers(kind, name);
        let first = self.exact.partition_point(|entry| {
            (entry.pattern.kind, &*entry.pattern.name) < (Some(kind), name)
        });
        let exact = self.exact.iter().skip(first).take_while(covers);
        exact
            .chain(self.prefixed.iter().filter(covers))
            .find(|entry| entry.actions.intersects(actions) && entry.applies_to(addresses))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Policies {
    pub(super) custom: Policy,
    pub(super) default: Policy,
}

impl Policies {
    pub(super) fn by_precedence(&self) -> [(PolicyType, &Policy); 2] {
        [
            (PolicyType::Custom, &self.custom),
            (PolicyType::Default, &self.default),
        ]
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.custom.entries().chain(self.default.entries())
    }

    pub(super) fn get_mut(&mut self, policy: PolicyType) -> &mut Policy {
        match policy {
            PolicyType::Custom => &mut self.custom,
            PolicyType::Default => &mut self.default,
        }
    }

    /// Returns the query that was evaluated, and the deciding entry with its policy. The entry is `None` if none
    /// matches.
    ///
    /// The evaluated query is normally `query`. But a retry or dead-letter topic is replaced by its consumer group,
    /// unless a matching entry names the topic in full or by prefix.
    pub(super) fn decide<'q>(
        &self,
        query: AccessQuery<'q>,
        addresses: &[IpAddr],
    ) -> (AccessQuery<'q>, Option<(PolicyType, &Entry)>) {
        let mut matching = self
            .by_precedence()
            .into_iter()
            .filter_map(|(policy_type, policy)| {
                Some((policy_type, policy.find(query, addresses)?))
            });
        let Some(group) = owning_group(query.name).filter(|_| query.kind == ResourceKind::Topic)
        else {
            return (query, matching.next());
        };
        // The catch-all patterns `*` and `Topic:*` have an empty name, and do not count as naming the topic.
        if let Some(explicit_entry) = matching.find(|(_, entry)| !entry.pattern.name.is_empty()) {
            return (query, Some(explicit_entry));
        }
        let group_query = AccessQuery {
            kind: ResourceKind::Group,
            name: group,
            actions: replace_pub_with_sub(query.actions),
        };
        self.decide(group_query, addresses)
    }
}

/// Sending to a group's retry or dead-letter topic is part of consuming, so it needs SUB on the group.
fn replace_pub_with_sub(actions: Actions) -> Actions {
    Actions::NAMED
        .into_iter()
        .filter(|(action, _)| actions.intersects(*action))
        .map(|(action, _)| {
            if action == Actions::PUB {
                Actions::SUB
            } else {
                action
            }
        })
        .fold(Actions::NONE, Actions::or)
}
