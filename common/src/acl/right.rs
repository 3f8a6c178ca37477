//! Rights on a topic, a group or the cluster.

use std::ops::BitOr;

use super::permission::Permission;

/// What a right applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Target<'a> {
    /// A topic. Access to a retry or dead-letter topic is normally checked as access to its consumer group.
    Topic(&'a str),
    Group(&'a str),
    /// The cluster of the server that receives the request.
    Cluster,
}

/// A set of actions of ACL 2.0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Actions(u8);

impl Actions {
    /// The empty set. No policy can grant a right with no actions, so only Super users have it.
    pub const NONE: Self = Self(0);
    /// To send.
    pub const PUB: Self = Self(1);
    /// To consume.
    pub const SUB: Self = Self(2);
    /// To create a topic or group.
    pub const CREATE: Self = Self(4);
    /// To change settings or offsets.
    pub const UPDATE: Self = Self(8);
    /// To delete a topic or group.
    pub const DELETE: Self = Self(16);
    /// To read settings, stats or single messages.
    pub const GET: Self = Self(32);
    /// To see a name in a list.
    pub const LIST: Self = Self(64);
    pub const ALL: Self = Self(127);

    /// The single actions, with their names in ACL 2.0.
    pub const NAMED: [(Self, &'static str); 7] = [
        (Self::PUB, "Pub"),
        (Self::SUB, "Sub"),
        (Self::CREATE, "Create"),
        (Self::UPDATE, "Update"),
        (Self::DELETE, "Delete"),
        (Self::GET, "Get"),
        (Self::LIST, "List"),
    ];

    #[must_use]
    pub const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    #[must_use]
    pub const fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMED
            .into_iter()
            .filter_map(move |(action, name)| self.intersects(action).then_some(name))
    }
}

impl BitOr for Actions {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        self.or(other)
    }
}

/// What a plain account must have to hold a right.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PlainRequirement {
    /// This permission on the topic or group.
    Permission(Permission),
    /// `admin: true`.
    Admin,
}

/// One right that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Right<'a> {
    pub target: Target<'a>,
    /// A user needs any one of these actions.
    pub actions: Actions,
    /// What a plain account needs.
    pub plain: PlainRequirement,
}

impl Right<'_> {
    /// The right that only admin accounts and Super users have.
    pub const ADMIN: Self = Self {
        target: Target::Cluster,
        actions: Actions::NONE,
        plain: PlainRequirement::Admin,
    };
}
