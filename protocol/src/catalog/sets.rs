//! Request and answer bodies for membership in the catalog.
//!
//! A broker set joins in three steps: `mqadmin` reads the set's settings (`SetSettings`), merges them into the catalog,
//! and sends `Join` to the set.

use std::collections::BTreeMap;

use super::entries::SetEntry;
use super::map::{Entry, Opaque, Version};
use crate::body::{body, wire_enum};

/// A header field of requests about topics.
/// - When creating or updating topics (codes 17, 18), it lists the sets to which the queue counts and permission apply,
///   separated by `;`. The default is the set that receives the request.
/// - When reading a topic's configuration (code 351), its presence asks for the topic's catalog entry instead.
pub const SETS_FIELD: &str = "catalogSets";
/// A header field of a topic deletion (code 215). It asks for a tombstone in the catalog, which deletes the topic at
/// all sets.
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
        /// Whether the broker has seen the catalog since it started or became master.
        is_caught_up: bool = "isCaughtUp";
        is_master: bool = "isMaster";
        /// Always set, because `mqadmin` of 0.1.7 otherwise puts no broker key into the catalog.
        knows_broker_keys: bool = "knowsBrokerKeys";
        /// Whether the broker currently has no filter server on which to run deployed filters.
        lacks_filter_server: bool = "lacksFilterServer";
        /// The longest topic retention (`reserve.time`), in hours, that the broker can honour. `None` (no limit) if it
        /// archives old messages.
        longest_hours: Option<i64> = "longestHours";
        /// The catalog entries that the broker has not fully applied: key → reason. Entries that the caller may not see
        /// are omitted. A topic whose tombstone is listed here can be neither read nor written.
        pending: BTreeMap<String, String> = "pending";
        /// Whether the broker serves producers and consumers.
        serves: bool = "serves";
        /// The broker sets listed in the broker's local copy of the catalog, by name.
        sets: BTreeMap<String, SetEntry> = "sets";
        /// How far the set's standby is behind, if it has one.
        standby_lag_ms: Option<i64> = "standbyLag";
        standing: CatalogMembership = "standing";
        /// Why the broker does not follow the catalog now, and how to fix that.
        trouble: Option<String> = "trouble";
    }
}

body! {
    /// Answer to GET_SET_SETTINGS (31111): all settings of one broker set. It contains the users' passwords.
    #[non_exhaustive]
    pub struct SetSettings: Standard, large {
        /// The set's local copy of the catalog, which has no users.
        copy: Vec<Entry> = "copy";
        /// The settings in force at this set, by catalog key. A topic's value has the queue counts and permission of
        /// this set only.
        own: BTreeMap<String, Opaque> = "own";
        report: MembershipReport = "report";
        /// The version of the catalog from which the set has taken its users.
        users_version: Option<Version> = "usersVersion";
    }
}

body! {
    /// Body of JOIN_CATALOG (31112). Refused as a conflict if the set's settings have changed since the merge. Topics
    /// and groups that were created automatically do not count as a change.
    #[non_exhaustive]
    pub struct Join: Standard, large {
        /// The set's settings ([`SetSettings::own`]) that were merged into the catalog.
        own: BTreeMap<String, Opaque> = "own";
        /// The catalog version that includes the merge. The set ignores topic deletions recorded up to this version.
        version: Version = "version";
    }
}

impl Join {
    #[must_use]
    pub fn new(version: Version, own: BTreeMap<String, Opaque>) -> Self {
        Self { version, own }
    }
}
