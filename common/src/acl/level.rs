//! The rights that the table of needs names, and what each means for both kinds of accounts.

use minimq_protocol::name;

use super::permission::Permission;
use super::right::{Actions, Plain, Right, Target};

/// A right without its resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// To send, and to end what was sent.
    Send,
    /// To get messages as a member of a group.
    Consume,
    /// To send or to consume.
    Use,
    /// To commit offsets.
    Commit,
    /// To look at messages.
    Read,
    /// To see figures and settings.
    See,
    /// To see an entry in the list of topics or groups.
    List,
    /// To see what belongs to other accounts.
    Inspect,
    /// To create or change a topic or group.
    Create,
    /// To move offsets, or to change users.
    Update,
    /// To delete a topic or group.
    Delete,
    /// What no policy can grant.
    Admin,
}

impl Level {
    /// A user of ACL 2.0 needs one of these.
    #[must_use]
    pub const fn actions(self) -> Actions {
        match self {
            Self::Send => Actions::PUB,
            Self::Consume => Actions::SUB,
            Self::Use => Actions::PUB.or(Actions::SUB),
            Self::Commit => Actions::SUB.or(Actions::UPDATE),
            Self::Read | Self::See => Actions::SUB.or(Actions::GET),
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
    pub const fn plain(self) -> Plain {
        match self {
            Self::Send => Plain::Permission(Permission::PUB),
            Self::Consume | Self::Commit | Self::Read => Plain::Permission(Permission::SUB),
            Self::Use | Self::See | Self::List => Plain::Permission(Permission::ANY),
            Self::Inspect | Self::Create | Self::Update | Self::Delete | Self::Admin => {
                Plain::Admin
            }
        }
    }

    /// This right on a topic. An internal topic needs an admin.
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

    /// This right on a consumer group, for which PUB means nothing.
    #[must_use]
    pub const fn on_group(self, group: &str) -> Right<'_> {
        let plain = match self.plain() {
            Plain::Permission(_) => Plain::Permission(Permission::SUB),
            Plain::Admin => Plain::Admin,
        };
        Right {
            target: Target::Group(group),
            actions: self.actions(),
            plain,
        }
    }

    /// This right on a topic, and on a group.
    #[must_use]
    pub fn on_both<'a>(self, group: &'a str, topic: &'a str) -> [Right<'a>; 2] {
        [self.on_topic(topic), self.on_group(group)]
    }

    /// This right on the cluster.
    #[must_use]
    pub const fn on_cluster(self) -> Right<'static> {
        Right {
            target: Target::Cluster,
            actions: self.actions(),
            plain: self.plain(),
        }
    }
}

/// Whether the broker keeps records of all accounts in a topic. The topic for self tests is empty, and filter servers pull from it.
#[must_use]
#[inline]
pub(super) fn is_internal_topic(topic: &str) -> bool {
    name::is_send_forbidden(topic) && topic != name::SELF_TEST_TOPIC
}

/// Whether a topic has the retries or dead letters of a group, which come from other topics.
#[must_use]
pub fn is_topic_of_group(topic: &str) -> bool {
    topic.starts_with(name::RETRY_PREFIX) || topic.starts_with(name::DLQ_PREFIX)
}
