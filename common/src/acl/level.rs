//! The access levels that a request can require on a topic, a group or the cluster.
//!
//! Each level maps to the actions that a user needs, and to the permission that a plain account needs.

use minimq_protocol::name;

use super::permission::Permission;
use super::right::{Actions, PlainRequirement, Right, Target};

/// A kind of access. Combined with a resource, it makes a `Right`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessLevel {
    /// To send messages, end their transactions, or recall them.
    Send,
    /// To get messages as a member of a group.
    Consume,
    /// To send or to consume.
    Use,
    /// To commit offsets.
    Commit,
    /// To look up messages without consuming them.
    Read,
    /// To see stats and settings.
    Describe,
    /// To see a name in the list of topics or groups.
    List,
    /// To see other accounts' clients, quotas and rights.
    Inspect,
    /// To create or change a topic or group.
    Create,
    /// To move offsets, or to change users.
    Update,
    /// To delete a topic or group.
    Delete,
    /// Reserved for administrators: no policy can grant this level.
    Admin,
}

impl AccessLevel {
    /// The actions that satisfy this level. A user of ACL 2.0 needs any one of them.
    #[must_use]
    pub const fn actions(self) -> Actions {
        match self {
            Self::Send => Actions::PUB,
            Self::Consume => Actions::SUB,
            Self::Use => Actions::PUB.or(Actions::SUB),
            Self::Commit => Actions::SUB.or(Actions::UPDATE),
            Self::Read | Self::Describe => Actions::SUB.or(Actions::GET),
            Self::List => Actions::SUB.or(Actions::GET).or(Actions::LIST),
            Self::Inspect => Actions::GET,
            Self::Create => Actions::CREATE,
            Self::Update => Actions::UPDATE,
            Self::Delete => Actions::DELETE,
            Self::Admin => Actions::NONE,
        }
    }

    /// What an account of `plain_acl.yml` needs on a topic.
    #[must_use]
    pub const fn plain(self) -> PlainRequirement {
        match self {
            Self::Send => PlainRequirement::Permission(Permission::PUB),
            Self::Consume | Self::Commit | Self::Read => {
                PlainRequirement::Permission(Permission::SUB)
            }
            Self::Use | Self::Describe | Self::List => {
                PlainRequirement::Permission(Permission::ANY)
            }
            Self::Inspect | Self::Create | Self::Update | Self::Delete | Self::Admin => {
                PlainRequirement::Admin
            }
        }
    }

    /// The right needed for this access to a topic. An internal topic always needs an admin.
    #[must_use]
    #[inline]
    pub fn on_topic(self, topic: &str) -> Right<'_> {
        let level = if is_internal_topic(topic) {
            Self::Admin
        } else {
            self
        };
        Right {
            target: Target::Topic(topic),
            ..level.on_cluster()
        }
    }

    /// The right needed for this access to a consumer group. PUB has no meaning for groups, so a plain account needs
    /// SUB for every non-admin level.
    #[must_use]
    pub const fn on_group(self, group: &str) -> Right<'_> {
        let plain = match self.plain() {
            PlainRequirement::Permission(_) => PlainRequirement::Permission(Permission::SUB),
            PlainRequirement::Admin => PlainRequirement::Admin,
        };
        Right {
            target: Target::Group(group),
            actions: self.actions(),
            plain,
        }
    }

    /// The rights needed for this access to both a topic and a group.
    #[must_use]
    pub fn on_both<'a>(self, group: &'a str, topic: &'a str) -> [Right<'a>; 2] {
        [self.on_topic(topic), self.on_group(group)]
    }

    /// The right needed for this access to the cluster.
    #[must_use]
    pub const fn on_cluster(self) -> Right<'static> {
        Right {
            target: Target::Cluster,
            actions: self.actions(),
            plain: self.plain(),
        }
    }
}

/// Whether `topic` is a system topic in which the broker keeps messages of all accounts. The self-test topic does not
/// count: it is empty, and filter servers must be able to pull from it.
#[must_use]
#[inline]
pub(super) fn is_internal_topic(topic: &str) -> bool {
    name::is_send_forbidden(topic) && topic != name::SELF_TEST_TOPIC
}

/// Whether `topic` is a group's retry or dead-letter topic, whose messages come from other topics.
#[must_use]
pub fn is_retry_or_dlq_topic(topic: &str) -> bool {
    topic.starts_with(name::RETRY_PREFIX) || topic.starts_with(name::DLQ_PREFIX)
}
