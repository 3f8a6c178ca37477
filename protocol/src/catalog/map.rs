//! The name servers' protocol for the catalog (codes 31100 to 31103). At this level a catalog is a versioned map of
//! opaque values, with compare-and-set.
//!
//! The body and the answer of each request:
//!
//! - `Staging` → `Version` creates a catalog. A catalog may be larger than one request, so it is uploaded as a draft in
//!   several steps, and then published.
//! - `Proposal` → `Version` changes entries, provided that nobody has changed them since the sender read them.
//! - `Read` → `Update` fetches the catalog or its latest changes. Each master repeats it as a long poll, and reports in
//!   each poll how far its set has applied the catalog (`Progress`).
//! - `StatusQuery` → `Status` returns those reports, and can wait until given sets have caught up.
//!
//! Every request has a [`CatalogHeader`]. It is answered with a body, or with a [`Refusal`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::Command;
use crate::body::{body, wire_enum};
use crate::code::response;
use crate::header::header;
use crate::json::{BodyError, FromValue, ToJson, Value, Writer};

/// Maximum size of the catalogs of all clusters together, as counted by [`entry_bytes`].
pub const MAX_CATALOG_BYTES: usize = 4 << 20;
/// The part of `MAX_CATALOG_BYTES` that only deletions and [urgent](Proposal::is_urgent) changes may use.
pub const RESERVED_BYTES: usize = 256 << 10;
/// Maximum size of the entries in one [`Proposal`] or [`Staging`].
pub const MAX_COMMAND_BYTES: usize = 64 << 10;
/// Maximum duration of a long poll.
pub const MAX_WAIT_MS: i64 = 30_000;
/// The revision of a key that has no entry.
pub const ABSENT: i64 = 0;
/// An ext field in the answers to broker registrations and cluster info requests: the clusters that have a catalog,
/// separated by `,`. Absent if there is none.
pub const CATALOGS_FIELD: &str = "catalogs";
/// An ext field in the cluster info answer: the draining and retired sets, which take no new messages. Each is written
/// as `CLUSTER:SET`, separated by `,`.
pub const INACTIVE_SETS_FIELD: &str = "inactiveSets";

/// The bytes of JSON that an entry takes besides its key and value: its revision and punctuation.
const ENTRY_OVERHEAD: usize = 32;
const REASON_FIELD: &str = "catalogRefusal";

/// Whether an answer names this cluster in [`CATALOGS_FIELD`].
pub fn announces_catalog(answer: &Command, cluster: &str) -> bool {
    let clusters = answer.ext.get(CATALOGS_FIELD);
    clusters.is_some_and(|clusters| clusters.split(',').any(|name| name == cluster))
}

/// Whether an answer names this set in [`INACTIVE_SETS_FIELD`].
pub fn announces_inactive_set(answer: &Command, cluster: &str, set: &str) -> bool {
    let sets = answer.ext.get(INACTIVE_SETS_FIELD).unwrap_or_default();
    sets.split(',')
        .any(|name| name.rsplit_once(':') == Some((cluster, set)))
}

/// The size of an entry in the name servers' snapshot, which is JSON.
pub fn entry_bytes(key: &str, value: &str) -> usize {
    let escaped_len = |byte| match byte {
        b'"' | b'\\' => 2,
        // A control character takes at most the six bytes of `\u00XX`.
        ..b' ' => 6,
        _ => 1,
    };
    ENTRY_OVERHEAD
        + key
            .bytes()
            .chain(value.bytes())
            .map(escaped_len)
            .sum::<usize>()
}

/// The value of an entry. It may hold a password, so `Debug` shows only its length.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Opaque(pub String);

impl fmt::Debug for Opaque {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "<{} bytes>", self.0.len())
    }
}

impl FromValue for Opaque {
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        Ok(String::from_value(value)?.map(Self))
    }
}

impl ToJson for Opaque {
    fn write(&self, writer: &mut Writer) {
        writer.text(&self.0);
    }
}

header! {
    /// The header of all catalog requests.
    #[non_exhaustive]
    pub struct CatalogHeader<'a> {
        cluster: &'a str = b"clusterName",
        /// Set if the brokers use access control. A name server without access control then refuses the request with
        /// [`Reason::Unprotected`].
        needs_access_control: bool = b"needsAccessControl" or false,
    }
}

body! {
    /// One state of one catalog.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Version: Standard {
        /// Identifies the catalog. `mqadmin cluster init` chooses a new random id each time.
        id: String = "id";
        /// Counts the changes. It is at least 1.
        revision: i64 = "revision";
    }
}

impl Version {
    #[must_use]
    pub fn new(id: String, revision: i64) -> Self {
        Self { id, revision }
    }
}

body! {
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Entry: Standard {
        key: String = "k";
        /// The revision at which this entry was last set.
        revision: i64 = "r";
        value: Opaque = "v";
    }
}

impl Entry {
    #[must_use]
    pub fn new(key: String, revision: i64, value: Opaque) -> Self {
        Self {
            key,
            revision,
            value,
        }
    }

    /// The entry's size, as counted towards the size limits.
    pub fn bytes(&self) -> usize {
        entry_bytes(&self.key, &self.value.0)
    }
}

body! {
    /// How far a broker set has followed the catalog.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Progress: Standard {
        /// The version that the set has applied, apart from `pending`.
        applied: Version = "applied";
        /// Always set, because a name server of 0.1.7 otherwise puts no order into the catalog.
        knows_order: bool = "knowsOrder";
        /// What the set could not apply, as lines for operators. The leader keeps only the first few.
        pending: Vec<String> = "pending";
        set: String = "set";
    }
}

impl Progress {
    #[must_use]
    pub fn new(set: String, applied: Version, pending: Vec<String>) -> Self {
        Self {
            set,
            applied,
            knows_order: true,
            pending,
        }
    }
}

body! {
    /// Body of READ_CATALOG (31100). The answer has every change that was acknowledged before the request.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Read: Standard {
        /// If set, only these keys are returned.
        keys: Option<BTreeSet<String>> = "keys";
        /// The version that the reader already has.
        known: Option<Version> = "known";
        /// The progress of the reader's broker set, if the reader is a master.
        progress: Option<Progress> = "progress";
        /// Long-poll timeout. The leader holds the request this long while the cluster has no catalog, or no revision
        /// newer than `known`.
        wait_ms: i64 = "waitMillis";
    }
}

body! {
    /// Answer to READ_CATALOG.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Update: Standard, large {
        /// The leader's `aclEnable`.
        checks_access: bool = "checksAccess";
        /// The entries that were set after [`Read::known`], in the order of their keys.
        entries: Vec<Entry> = "entries";
        /// If true, `entries` is the whole catalog rather than a delta. The leader may send the whole catalog whenever
        /// `version` differs from the reader's.
        is_whole: bool = "isWhole";
        /// The keys that were removed after [`Read::known`].
        removed: Vec<String> = "removed";
        /// The current version, or `None` if the cluster has no catalog. It may be older than the reader's if the name
        /// servers have lost changes.
        version: Option<Version> = "version";
    }
}

body! {
    /// Body of CHANGE_CATALOG (31101), which is applied as a whole or not at all. The answer is the new [`Version`].
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Proposal: Standard {
        /// The revisions that these keys must still have, or [`ABSENT`]. Every key in `remove` and `set` needs one.
        expect: BTreeMap<String, i64> = "expect";
        /// The id of the catalog.
        id: String = "id";
        /// The revision that the whole catalog must still have, for a change that would be wrong if someone had added
        /// an entry meanwhile.
        if_revision: Option<i64> = "ifRevision";
        /// Whether the change may use [`RESERVED_BYTES`] although it removes no entry, for instance to revoke a right.
        is_urgent: bool = "isUrgent";
        remove: Vec<String> = "remove";
        set: BTreeMap<String, Opaque> = "set";
    }
}

impl Proposal {
    /// An empty proposal for the catalog with this id.
    pub fn new(id: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            ..Self::default()
        }
    }

    /// Adds a change that sets `key` to `value`, or removes it if that is `None`. The proposal fails unless the key
    /// still has `expected_revision`.
    pub fn edit(&mut self, key: impl Into<String>, expected_revision: i64, value: Option<String>) {
        let key = key.into();
        self.expect.insert(key.clone(), expected_revision);
        match value {
            Some(value) => drop(self.set.insert(key, Opaque(value))),
            None => self.remove.push(key),
        }
    }

    /// The proposal's size, which must not exceed [`MAX_COMMAND_BYTES`].
    pub fn bytes(&self) -> usize {
        let value = |key| self.set.get(key).map_or("", |value| &value.0);
        self.expect
            .keys()
            .map(|key| entry_bytes(key, value(key)))
            .sum()
    }
}

wire_enum! {
    /// One of the steps that create a catalog.
    pub enum Step {
        /// Starts a draft, replacing any other.
        Begin = "begin",
        /// Adds entries to the draft.
        Add = "add",
        /// Makes the draft the cluster's catalog. Readers never see an unpublished draft.
        Publish = "publish",
    }
}

body! {
    /// Body of STAGE_CATALOG (31102). Each step is safe to retry. The answer is the new catalog's `Version`.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Staging: Standard {
        /// The entries of a [`Step::Add`]. They keep their revisions, except that [`ABSENT`] is replaced by the
        /// revision of `version`.
        entries: Vec<Entry> = "entries";
        /// A precondition: the cluster's current catalog must have this version. With `None`, the cluster must have no
        /// catalog.
        replaces: Option<Version> = "replaces";
        step: Option<Step> = "step";
        /// The id and first revision of the new catalog.
        version: Version = "version";
    }
}

body! {
    /// Body of GET_CATALOG_STATUS (31103).
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct StatusQuery: Standard {
        /// The leader holds the request until these sets have applied the revision that was current at its arrival.
        sets: Vec<String> = "sets";
        /// Maximum time to wait for `sets`.
        wait_ms: i64 = "waitMillis";
    }
}

body! {
    /// What the leader knows about a set that follows the catalog.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Follower: Standard {
        progress: Progress = "progress";
        /// The time since the set last reported its `progress`.
        silent_ms: i64 = "silentMillis";
    }
}

impl Follower {
    #[must_use]
    pub fn new(progress: Progress, silent_ms: i64) -> Self {
        Self {
            progress,
            silent_ms,
        }
    }
}

body! {
    /// Answer to GET_CATALOG_STATUS.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Status: Standard {
        /// The size of the catalogs of all clusters.
        bytes: i64 = "bytes";
        /// The number of entries in this cluster's catalog.
        entries: i64 = "entries";
        /// The sets that have reported to this leader, by name.
        followers: BTreeMap<String, Follower> = "followers";
        /// The sets in [`StatusQuery::sets`] that had not caught up when the wait ended.
        lagging: Vec<String> = "lagging";
        /// `None`: the cluster has no catalog.
        version: Option<Version> = "version";
    }
}

wire_enum! {
    /// Why a catalog request has failed. Nothing was changed, unless the reason is [`Reason::Uncertain`].
    pub enum Reason {
        /// No name server keeps catalogs: they lack `enableControllerInNamesrv`, or run an earlier release.
        Unsupported = "unsupported",
        /// No leader was reached.
        NoLeader = "noLeader",
        /// Too many requests wait at the leader.
        Busy = "busy",
        /// The account is no admin at the name servers.
        Denied = "denied",
        /// The brokers use access control, but a name server does not.
        Unprotected = "unprotected",
        /// A member of the Raft group does not answer, or runs an earlier release.
        MemberNotReady = "memberNotReady",
        /// The name servers have no catalog with this id, or their copy is older than a broker set's.
        Lost = "lost",
        /// Another change came first.
        Conflict = "conflict",
        /// The catalogs would be too large.
        Full = "full",
        /// The request is malformed or too large.
        Invalid = "invalid",
        /// The change was not confirmed, but may still take effect.
        Uncertain = "uncertain",
    }
}

/// A failed request about a catalog.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{remark}")]
pub struct Refusal {
    pub reason: Reason,
    /// Cause and remedy, for operators. It never contains an entry's value, which could be a password.
    pub remark: String,
}

impl Refusal {
    pub fn new(reason: Reason, remark: impl Into<String>) -> Self {
        Self {
            reason,
            remark: remark.into(),
        }
    }

    pub fn uncertain(cause: impl fmt::Display) -> Self {
        let remark = format!(
            "the name servers did not confirm the change, but it may still take effect; check, or repeat it: {cause}"
        );
        Self::new(Reason::Uncertain, remark)
    }

    pub fn to_answer(&self, request: &Command) -> Command {
        let code = match self.reason {
            Reason::NoLeader => response::CONTROLLER_NOT_LEADER,
            Reason::Busy => response::SYSTEM_BUSY,
            _ => response::SYSTEM_ERROR,
        };
        let mut answer = Command::response_to(request, code).with_remark(self.remark.clone());
        answer.ext.set(REASON_FIELD, self.reason.as_str());
        answer
    }

    /// Returns `None` for a successful answer.
    pub fn of_answer(answer: &Command) -> Option<Self> {
        let reason = match answer.code {
            response::SUCCESS => return None,
            response::REQUEST_CODE_NOT_SUPPORTED => Reason::Unsupported,
            response::SYSTEM_BUSY => Reason::Busy,
            _ => answer
                .ext
                .get(REASON_FIELD)
                .and_then(Reason::from_name)
                .unwrap_or(Reason::Invalid),
        };
        Some(Self::new(reason, answer.remark()))
    }
}
