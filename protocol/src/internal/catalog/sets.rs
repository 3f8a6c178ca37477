//! What a broker tells about its part in a catalog, and how its set joins one. Codes 31110 to 31112.

use std::collections::BTreeMap;

use crate::body::{body, wire_enum};

use super::entries::SetEntry;
use super::map::{Entry, Opaque, Version};

/// In requests 17 and 18: the sets that get the queue counts and permission, separated by `;`. Default: the set that is asked.
/// In request 351, with any value: the answer is the topic's entry.
pub const SETS_FIELD: &str = "catalogSets";
/// In request 215: the topic is deleted at all sets, with a mark.
pub const MARK_FIELD: &str = "catalogMark";

wire_enum! {
    /// How a broker stands to the catalog of its cluster.
    #[derive(Default)]
    pub enum Standing {
        /// It knows of none, and keeps its own settings.
        #[default]
        NoCatalog = "noCatalog",
        /// It has not seen the catalog since it started or became master.
        CatchingUp = "catchingUp",
        /// It follows the catalog.
        Member = "member",
        /// The name servers have lost its catalog or a part of it, so it needs `cluster init`.
        Lost = "lost",
        /// Its settings do not come from this catalog, so it needs `cluster join`.
        Outside = "outside",
    }
}

body! {
    /// Answer to GET_CATALOG_STANDING (31110) and JOIN_CATALOG (31112).
    #[non_exhaustive]
    pub struct StandingReport: Standard, large {
        /// The version of its stored copy.
        applied: Option<Version> = "applied";
        /// Whether it checks access.
        checks_access: bool = "checksAccess";
        /// Whether it has seen the catalog since it started or became master.
        is_caught_up: bool = "isCaughtUp";
        /// Whether it is the master of its set.
        is_master: bool = "isMaster";
        /// Whether its release obeys the broker keys in a catalog. To 0.1.5, such an entry is pending.
        knows_broker_keys: bool = "knowsBrokerKeys";
        /// Whether it could not run a deployed filter now.
        lacks_filter_server: bool = "lacksFilterServer";
        /// The longest `reserve.time` that it can honour. `None`: it has an archive.
        longest_hours: Option<i64> = "longestHours";
        /// Why entries are not fully applied, by key. A pending mark has closed its topic. Only what the caller may see.
        pending: BTreeMap<String, String> = "pending";
        /// Whether it serves producers and consumers.
        serves: bool = "serves";
        /// The sets in its stored copy.
        sets: BTreeMap<String, SetEntry> = "sets";
        /// How it stands to the catalog.
        standing: Standing = "standing";
        /// Why it does not follow the catalog now, and what helps.
        trouble: Option<String> = "trouble";
    }
}

body! {
    /// Answer to GET_SET_SETTINGS (31111), which has passwords.
    #[non_exhaustive]
    pub struct SetSettings: Standard, large {
        /// Its stored copy, which has no users.
        copy: Vec<Entry> = "copy";
        /// The settings in force, as values by key. A topic has only this set's placement.
        own: BTreeMap<String, Opaque> = "own";
        /// Its standing.
        report: StandingReport = "report";
        /// The version of the catalog that its users come from.
        users_version: Option<Version> = "usersVersion";
    }
}

body! {
    /// Body of JOIN_CATALOG (31112). If the set's settings have changed other than by first use, it is refused as a conflict.
    #[non_exhaustive]
    pub struct Join: Standard, large {
        /// [`SetSettings::own`] as it was merged.
        own: BTreeMap<String, Opaque> = "own";
        /// The version that has the result of the merge. The set skips the marks up to it.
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
