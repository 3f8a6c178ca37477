//! The health problems that a server reports about itself, and the description of its deployment. A broker puts both in
//! its runtime table; other servers put both in header fields of an answer.
//!
//! A node's *peers* are the nodes of its set.

use std::collections::HashSet;

use crate::body::{body, wire_enum};
use crate::header::TROUBLE;

/// The field of an answer, or the key in a broker's runtime table, that has a [`ProblemList`].
pub const PROBLEMS: &str = "problems";
/// The runtime table key that is present if a master acknowledges sends even without a slave. Tools cannot infer that
/// from `brokerRole`, which is always `SYNC_MASTER` for an elected master.
pub const NEEDS_NO_SLAVE: &str = "needsNoSlave";
/// The runtime table key that marks a node without peers.
pub const IS_LONE_NODE: &str = "isLoneNode";
/// This runtime table key is present if a power cut or damage may have destroyed acknowledged messages in the log.
pub const LOG_IN_DOUBT: &str = "commitLogInDoubt";
/// The runtime table key with the typical duration of a broker's recent fsyncs, in microseconds.
pub const SYNC_MICROS: &str = "syncMicros";
/// The field of a name server's answer, or the key in a broker's runtime table, that has a [`Deployment`].
pub const DEPLOYMENT: &str = "deployment";

/// Why a node ends the connections of its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DismissalCause {
    /// The node cannot reach its set, so a balancer should lead clients to the other nodes.
    CutOff,
    /// Clients should look their address up again, which leads to the second site. A balancer must keep this site's
    /// nodes, because the standby and the administrator reach them through it.
    Fenced,
}

body! {
    /// Describes the node in which a server runs, and its peers. Tools use this to name the nodes that no longer
    /// answer.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Deployment: Standard {
        /// `brokerClusterName`.
        cluster: String = "cluster";
        /// The position of this node in `peers`, which is its `brokerId`.
        id: i64 = "id";
        /// The nodes of this node's broker set. Empty without `--peers`.
        peers: Vec<PeerAddresses> = "peers";
        /// `brokerName`.
        set: String = "set";
    }
}

body! {
    /// A node of `--peers`.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct PeerAddresses: Standard {
        /// The address of the node's broker, as derived from `--peers`. The broker may advertise another host.
        broker: String = "broker";
        /// The node as written in `--peers`.
        name: String = "name";
        /// The address of the node's name server. Only the nodes of the first broker set run one.
        name_server: Option<String> = "nameServer";
    }
}

impl Deployment {
    /// The value of the field [`DEPLOYMENT`].
    pub fn to_field(&self) -> String {
        String::from_utf8_lossy(&self.to_wire()).into_owned()
    }

    /// Parses the field. `None` for a server that runs outside `minimq`, or is of an earlier release.
    pub fn from_field(field: Option<&str>) -> Option<Self> {
        Self::from_json(field?.as_bytes()).ok()
    }
}

wire_enum! {
    /// What a problem means for a server's clients. The worst comes first.
    #[derive(Default, PartialOrd, Ord)]
    pub enum Impact {
        /// The server should get no requests.
        NotReady = "not-ready",
        /// Some functions are unavailable. The server counts as ready, because it provides the other functions, or is
        /// only waiting for other servers.
        #[default]
        Degraded = "degraded",
        /// The server is fully functional, but something puts messages or secrets at risk.
        Warning = "warning",
    }
}

wire_enum! {
    /// The part of a server that has a problem.
    #[derive(Default, PartialOrd, Ord)]
    pub enum ProblemKind {
        /// The server as a whole. Unknown kinds from later releases are also read as this.
        #[default]
        Server = "server",
        /// Accounts, users and permissions.
        Access = "access",
        Archive = "archive",
        Catalog = "catalog",
        Disk = "disk",
        Elections = "elections",
        Filters = "filters",
        Offsets = "offsets",
        Proxy = "proxy",
        /// The registration at a name server or a broker.
        Registration = "registration",
        Replication = "replication",
        Retention = "retention",
        Sends = "sends",
        Standby = "standby",
        /// The commit log, including the journal.
        Store = "store",
        /// Timed and delayed messages.
        Timers = "timers",
        Tls = "tls",
    }
}

body! {
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Problem: Standard {
        impact: Impact = "impact";
        kind: ProblemKind = "kind";
        /// The cause, and the remedy if there is one.
        reason: String = "reason";
    }
}

impl Problem {
    pub fn new(impact: Impact, kind: ProblemKind, reason: impl Into<String>) -> Self {
        Self {
            impact,
            kind,
            reason: reason.into(),
        }
    }
}

body! {
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ProblemList: Standard {
        /// The problems, worst first. Problems with the same impact keep the order in which they were added.
        problems: Vec<Problem> = "problems";
    }
}

impl ProblemList {
    /// Adds a problem if `reason` is `Some`.
    pub fn add(&mut self, impact: Impact, kind: ProblemKind, reason: Option<impl Into<String>>) {
        self.extend(reason.map(|reason| Problem::new(impact, kind, reason)));
    }

    /// The problems that are worse than warnings.
    pub fn failures(&self) -> impl Iterator<Item = &Problem> {
        self.problems
            .iter()
            .filter(|problem| problem.impact != Impact::Warning)
    }

    /// Whether the server should get requests.
    pub fn is_ready(&self) -> bool {
        self.problems
            .iter()
            .all(|problem| problem.impact != Impact::NotReady)
    }

    /// Puts the full list into the field `PROBLEMS`. The reason of the worst failure also goes into [`TROUBLE`], the
    /// only field that older tools read.
    pub fn to_fields(&self) -> Vec<(&'static str, String)> {
        let mut fields = Vec::new();
        if let Some(worst) = self.failures().next() {
            fields.push((TROUBLE, worst.reason.clone()));
        }
        if !self.problems.is_empty() {
            fields.push((
                PROBLEMS,
                String::from_utf8_lossy(&self.to_wire()).into_owned(),
            ));
        }
        fields
    }

    /// The inverse of `to_fields`. `field` looks up a value by key. Falls back to `TROUBLE` for older servers.
    pub fn from_fields<'f>(field: impl Fn(&str) -> Option<&'f str>) -> Self {
        let listed = field(PROBLEMS).and_then(|json| Self::from_json(json.as_bytes()).ok());
        listed.unwrap_or_else(|| Self::from_reason(field(TROUBLE)))
    }

    /// Builds the list for a server that reports only a single reason, without impact and kind.
    pub fn from_reason(reason: Option<impl Into<String>>) -> Self {
        let mut list = Self::default();
        list.add(Impact::Degraded, ProblemKind::Server, reason);
        list
    }
}

impl Extend<Problem> for ProblemList {
    /// Keeps the list sorted by impact. If several checks report the same reason, it is listed once.
    fn extend<I: IntoIterator<Item = Problem>>(&mut self, problems: I) {
        self.problems.extend(problems);
        self.problems.sort_by_key(|problem| problem.impact);
        let mut reasons = HashSet::new();
        self.problems
            .retain(|problem| reasons.insert(problem.reason.clone()));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn tools_get_each_problem_once_and_earlier_tools_get_the_worst() {
        let mut list = ProblemList::default();
        list.add(Impact::Warning, ProblemKind::Disk, Some("filling"));
        assert!(list.to_fields().iter().all(|(name, _)| *name != TROUBLE));
        list.add(Impact::Degraded, ProblemKind::Store, Some("damaged"));
        assert!(list.is_ready());
        list.add(Impact::NotReady, ProblemKind::Store, Some("damaged"));
        assert!(!list.is_ready());
        assert_eq!(list.problems.len(), 2);

        let fields = BTreeMap::from_iter(list.to_fields());
        assert_eq!(fields[TROUBLE], "damaged");
        assert_eq!(
            ProblemList::from_fields(|name| fields.get(name).map(String::as_str)),
            list
        );
    }

    #[test]
    fn problems_of_earlier_and_later_releases_count_as_failures() {
        let from_later_release = r#"{"problems":[{"impact":"new","kind":"new","reason":"why"}]}"#;
        for (field, value) in [(TROUBLE, "why"), (PROBLEMS, from_later_release)] {
            let list = ProblemList::from_fields(|name| (name == field).then_some(value));
            assert_eq!(list.failures().next().unwrap().reason, "why");
        }
    }
}
