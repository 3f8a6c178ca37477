//! Translates the permissions of an account of `plain_acl.yml` into policies with the same meaning.

use std::collections::BTreeMap;

use super::TRACE_TOPIC;
use super::entry::{Decision, Entry, Kind, Pattern, can_exist};
use super::permission::Permission;
use super::policy::{Policies, owner_of};
use super::right::Actions;

/// The permissions of an account, as its file has them.
#[derive(Debug, Clone)]
pub(super) struct Permissions {
    pub(super) default_topic: Permission,
    pub(super) default_group: Permission,
    pub(super) topics: BTreeMap<Box<str>, Permission>,
    pub(super) groups: BTreeMap<Box<str>, Permission>,
}

impl Permissions {
    pub(super) fn has_lists(&self) -> bool {
        !self.topics.is_empty() || !self.groups.is_empty()
    }

    pub(super) fn policies(&self) -> Policies {
        let mut custom = Vec::new();
        let mut defaults = Vec::new();
        for (kind, default, listed) in [
            (Kind::Topic, self.default_topic, &self.topics),
            (Kind::Group, self.default_group, &self.groups),
        ] {
            defaults.push(entry(Pattern::all(Some(kind)), default));
            for (name, &permission) in listed {
                custom.push(entry(Pattern::named(kind, name), permission));
                // A listed name gets nothing from elsewhere. In a policy, the actions that its entry lacks would.
                let is_of_group = kind == Kind::Topic && owner_of(name).is_some();
                let would_gain =
                    |action| !permission.allows(action) && (is_of_group || default.allows(action));
                if permission != Permission::DENY
                    && (would_gain(Permission::PUB) || would_gain(Permission::SUB))
                {
                    defaults.push(entry(Pattern::named(kind, name), Permission::DENY));
                }
            }
        }
        let mut policies = Policies::default();
        policies.custom.merge(custom);
        policies.default.merge(defaults);
        policies
    }

    /// The line of the file that counts for a topic or group.
    pub(super) fn line_for(&self, kind: Kind, name: &str) -> String {
        match (kind, self.topics.get(name), self.groups.get(name)) {
            (Kind::Topic, Some(listed), _) => format!("topicPerms: {name}={listed}"),
            (Kind::Topic, None, _) => format!("defaultTopicPerm: {}", self.default_topic),
            (_, _, Some(listed)) => format!("groupPerms: {name}={listed}"),
            (_, _, None) => format!("defaultGroupPerm: {}", self.default_group),
        }
    }

    /// The policies of the user that this account becomes.
    pub(super) fn migrated(&self) -> Policies {
        // In this file `a*` matches nothing. Stored in a policy, it would be a prefix.
        let mut valid = self.clone();
        valid.topics.retain(|name, _| can_exist(Kind::Topic, name));
        valid.groups.retain(|name, _| can_exist(Kind::Group, name));
        let mut policies = valid.policies();
        // Every account may send traces, but a user needs an entry.
        if !self.default_topic.allows(Permission::PUB) && !self.topics.contains_key(TRACE_TOPIC) {
            let traces = entry(Pattern::named(Kind::Topic, TRACE_TOPIC), Permission::PUB);
            policies.default.merge(vec![traces]);
        }
        policies
    }
}

fn entry(pattern: Pattern, permission: Permission) -> Entry {
    if permission == Permission::DENY {
        Entry::new(Decision::Deny, Actions::ALL, pattern)
    } else {
        Entry::new(Decision::Allow, actions_of(permission), pattern)
    }
}

/// The actions that a permission names.
pub(super) fn actions_of(permission: Permission) -> Actions {
    let mut actions = Actions::NONE;
    if Permission::PUB.allows(permission) {
        actions = actions | Actions::PUB;
    }
    if Permission::SUB.allows(permission) {
        actions = actions | Actions::SUB;
    }
    actions
}
