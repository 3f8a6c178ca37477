//! Translates the permissions of a plain account into equivalent policies, so that one evaluator serves both kinds of
//! accounts.

use std::collections::BTreeMap;

use super::TRACE_TOPIC;
use super::entry::{Decision, Entry, ResourceKind, ResourcePattern, is_valid_resource_name};
use super::permission::Permission;
use super::policy::{Policies, owning_group};
use super::right::Actions;

#[derive(Debug, Clone)]
pub(super) struct PlainPermissions {
    pub(super) default_topic: Permission,
    pub(super) default_group: Permission,
    pub(super) topics: BTreeMap<Box<str>, Permission>,
    pub(super) groups: BTreeMap<Box<str>, Permission>,
}

impl PlainPermissions {
    pub(super) fn has_named_permissions(&self) -> bool {
        !self.topics.is_empty() || !self.groups.is_empty()
    }

    pub(super) fn to_policies(&self) -> Policies {
        let mut custom = Vec::new();
        let mut defaults = Vec::new();
        for (kind, default, listed) in [
            (ResourceKind::Topic, self.default_topic, &self.topics),
            (ResourceKind::Group, self.default_group, &self.groups),
        ] {
            defaults.push(policy_entry(ResourcePattern::all(Some(kind)), default));
            for (name, &permission) in listed {
                custom.push(policy_entry(ResourcePattern::named(kind, name), permission));
                // In `plain_acl.yml`, a listed name gets only its listed permission. In ACL 2.0, an action that the
                // name's entry does not mention falls back to the default entry. For a retry or dead-letter topic, it
                // falls back to the rights on the group. If the fallback could grant more than is listed, add a Deny
                // for the name to the default policy.
                let is_retry_or_dlq = kind == ResourceKind::Topic && owning_group(name).is_some();
                let would_gain = |action| {
                    !permission.allows(action) && (is_retry_or_dlq || default.allows(action))
                };
                if permission != Permission::DENY
                    && (would_gain(Permission::PUB) || would_gain(Permission::SUB))
                {
                    defaults.push(policy_entry(
                        ResourcePattern::named(kind, name),
                        Permission::DENY,
                    ));
                }
            }
        }
        let mut policies = Policies::default();
        policies.custom.merge(custom);
        policies.default.merge(defaults);
        policies
    }

    /// The line of `plain_acl.yml` that applies to a topic or group, for display.
    pub(super) fn line_for(&self, kind: ResourceKind, name: &str) -> String {
        match (kind, self.topics.get(name), self.groups.get(name)) {
            (ResourceKind::Topic, Some(listed), _) => format!("topicPerms: {name}={listed}"),
            (ResourceKind::Topic, None, _) => format!("defaultTopicPerm: {}", self.default_topic),
            (_, _, Some(listed)) => format!("groupPerms: {name}={listed}"),
            (_, _, None) => format!("defaultGroupPerm: {}", self.default_group),
        }
    }

    /// The policies that this account gets when it is migrated to an ACL 2.0 user.
    pub(super) fn migrated_policies(&self) -> Policies {
        // Drop invalid names. In `plain_acl.yml`, a name such as `a*` matches nothing, but in a saved policy it would
        // become a prefix pattern.
        let mut valid = self.clone();
        valid
            .topics
            .retain(|name, _| is_valid_resource_name(ResourceKind::Topic, name));
        valid
            .groups
            .retain(|name, _| is_valid_resource_name(ResourceKind::Group, name));
        let mut policies = valid.to_policies();
        // Every plain account may send message traces, but an ACL 2.0 user needs an entry for that.
        if !self.default_topic.allows(Permission::PUB) && !self.topics.contains_key(TRACE_TOPIC) {
            let traces = policy_entry(
                ResourcePattern::named(ResourceKind::Topic, TRACE_TOPIC),
                Permission::PUB,
            );
            policies.default.merge(vec![traces]);
        }
        policies
    }
}

fn policy_entry(pattern: ResourcePattern, permission: Permission) -> Entry {
    if permission == Permission::DENY {
        Entry::new(Decision::Deny, Actions::ALL, pattern)
    } else {
        Entry::new(Decision::Allow, actions_of(permission), pattern)
    }
}

/// The actions that satisfy `permission`. For `ANY`, these are both Pub and Sub.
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
