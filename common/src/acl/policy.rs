//! The evaluator: finds the entry that decides (`AclAuthorizationHandler` of RocketMQ 5.5). It allocates nothing.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;

use minimq_protocol::name::{group_of_dlq_topic, group_of_retry_topic};

use super::entry::{Entry, Kind, Pattern};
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

/// Asks for one of some actions on one resource.
#[derive(Debug, Clone, Copy)]
pub(super) struct Question<'a> {
    pub(super) kind: Kind,
    pub(super) name: &'a str,
    pub(super) actions: Actions,
}

/// The group that owns a retry or dead-letter topic.
pub(super) fn owner_of(topic: &str) -> Option<&str> {
    group_of_retry_topic(topic).or_else(|| group_of_dlq_topic(topic))
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Policy {
    /// Sorted by type and name.
    named: Vec<Entry>,
    /// The most exact one first.
    prefixed: Vec<Entry>,
}

impl Policy {
    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.named.iter().chain(&self.prefixed)
    }

    /// Adds entries. They replace the earlier ones for the same resources.
    pub(super) fn merge(&mut self, entries: Vec<Entry>) {
        let replaced: BTreeSet<&Pattern> = entries.iter().map(|entry| &entry.pattern).collect();
        self.remove(|pattern| replaced.contains(pattern));
        for entry in entries {
            if entry.pattern.is_prefix {
                self.prefixed.push(entry);
            } else {
                self.named.push(entry);
            }
        }
        for list in [&mut self.named, &mut self.prefixed] {
            list.sort_by(|a, b| (&a.pattern, a.decision).cmp(&(&b.pattern, b.decision)));
            list.dedup();
        }
        self.prefixed.sort_by_key(|entry| {
            (
                Reverse(entry.pattern.name.len()),
                entry.pattern.kind.is_none(),
            )
        });
    }

    pub(super) fn remove(&mut self, is_meant: impl Fn(&Pattern) -> bool) {
        self.named.retain(|entry| !is_meant(&entry.pattern));
        self.prefixed.retain(|entry| !is_meant(&entry.pattern));
    }

    /// The most exact entry that fits.
    fn find(&self, question: Question<'_>, addresses: &[IpAddr]) -> Option<&Entry> {
        let Question {
            kind,
            name,
            actions,
        } = question;
        let covers = |entry: &&Entry| entry.pattern.covers(kind, name);
        let first = self.named.partition_point(|entry| {
            (entry.pattern.kind, &*entry.pattern.name) < (Some(kind), name)
        });
        let named = self.named.iter().skip(first).take_while(covers);
        named
            .chain(self.prefixed.iter().filter(covers))
            .find(|entry| entry.actions.intersects(actions) && entry.counts_for(addresses))
    }
}

/// The policies of one account.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Policies {
    pub(super) custom: Policy,
    pub(super) default: Policy,
}

impl Policies {
    /// In the order in which they count.
    pub(super) fn both(&self) -> [(PolicyType, &Policy); 2] {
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

    /// The entry that decides, if one fits, and the question that it answers. For a group's topic without an entry of its
    /// own, that is a question about the group.
    pub(super) fn decide<'q>(
        &self,
        question: Question<'q>,
        addresses: &[IpAddr],
    ) -> (Question<'q>, Option<(PolicyType, &Entry)>) {
        let mut fitting = self
            .both()
            .into_iter()
            .filter_map(|(kind, policy)| Some((kind, policy.find(question, addresses)?)));
        let Some(group) = owner_of(question.name).filter(|_| question.kind == Kind::Topic) else {
            return (question, fitting.next());
        };
        if let Some(own) = fitting.find(|(_, entry)| !entry.pattern.name.is_empty()) {
            return (question, Some(own));
        }
        let of_group = Question {
            kind: Kind::Group,
            name: group,
            actions: sub_for_pub(question.actions),
        };
        self.decide(of_group, addresses)
    }
}

/// Sending to a group's topic is a part of consuming.
fn sub_for_pub(actions: Actions) -> Actions {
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
