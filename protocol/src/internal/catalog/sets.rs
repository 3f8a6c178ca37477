//! The requests with which a broker reports its membership in the catalog (the cluster-wide settings on the name
//! servers), and with which its broker set (a master and its slaves) joins. Codes 31110 to 31112.

use std::collections::BTreeMap;

use crate::body::{body, wire_enum};

use super::entries::SetEntry;
use super::map::{Entry, Opaque, Version};

/// A header field. When creating or updating topics (17, 18): the sets that get the queue counts and permission,
/// separated by `;`; by default the set that is asked. When reading a topic's configuration (351): if present, the
/// answer is the topic's catalog entry.
pub const SETS_FIELD: &str = "catalogSets";
/// A header field of a topic deletion (215): the topic is deleted at all sets, with a tombstone.
pub const TOMBSTONE_FIELD: &str = "catalogMark";

wire_enum! {
    /// Whether a broker follows the catalog of its cluster.
    #[derive(Default)]
    pub enum CatalogMembership {
        /// The broker knows of no catalog, and keeps its local settings.
        #[default]
        NoCatalog = "noCatalog",
        /// The broker has not seen the catalog since it started or became master.
        CatchingUp = "catchingUp",
        /// The broker follows the catalog.
        Member = "member",
        /// The name servers have lost all or part of the catalog: run `mqadmin cluster init`.
        Lost = "lost",
        /// The broker's settings do not come from this catalog: run `mqadmin cluster join`.
        Outside = "outside",
    }
}

body! {
    /// Answer to GET_CATALOG_STANDING (31110) and JOIN_CATALOG (31112).
    #[non_exhaustive]
    pub struct MembershipReport: Standard, large {
        /// The version of the broker's local copy of the catalog.
        applied: Option<Version> = "applied";
        /// Whether the broker uses access control.
        checks_access: bool = "checksAccess";
        /// Whether it has seen the catalog since it started or became master.
        is_caught_up: bool = "isCaughtUp";
        /// Whether it is the master of its set.
        is_master: bool = "isMaster";
        /// Whether the broker's release applies configuration keys from the catalog. Release 0.1.5 reports them as
        /// pending.
        knows_broker_keys: bool = "knowsBrokerKeys";
        /// Whether it could not run a deployed filter now.
        lacks_filter_server: bool = "lacksFilterServer";
        /// The longest `reserve.time` that it can honour. `None`: it has an archive.
        longest_hours: Option<i64> = "longestHours";
        /// Why entries are not fully applied, by key, limited to what the caller may see. A topic with a pending
        /// tombstone is closed.
        pending: BTreeMap<String, String> = "pending";
        /// Whether it serves producers and consumers.
        serves: bool = "serves";
        /// The sets in its stored copy.
        sets: BTreeMap<String, SetEntry> = "sets";
        /// The broker's membership in the catalog.
        standing: CatalogMembership = "standing";
        /// Why the broker does not follow the catalog now, and how to fix that.
        trouble: Option<String> = "trouble";
    }
}

body! {
    /// Answer to GET_SET_SETTINGS (31111), which has passwords.
    #[non_exhaustive]
    pub struct SetSettings: Standard, large {
        /// The set's local copy of the catalog, which has no users.
        copy: Vec<Entry> = "copy";
        /// The settings in force, as values by key. A topic has only this set's placement.
        own: BTreeMap<String, Opaque> = "own";
        /// The set's membership report.
        report: MembershipReport = "report";
        /// The version of the catalog that its users come from.
        users_version: Option<Version> = "usersVersion";
    }
}

body! {
    /// Body of JOIN_CATALOG (31112). Refused as a conflict if the set's settings have changed since the merge, other
    /// than by auto-creation of topics and groups.
    #[non_exhaustive]
    pub struct Join: Standard, large {
        /// [`SetSettings::own`] as it was merged.
        own: BTreeMap<String, Opaque> = "own";
        /// The catalog version that includes the merge. The set skips the tombstones up to it.
        version: Version = "version";
    }
}

impl Join {
    /// Admits a set whose settings, `own`, are merged into this version.
    #[must_use]
    pub fn new(version: Version, own: BTreeMap<String, Opaque>) -> Self {
        Self { version, own }
    }
}
