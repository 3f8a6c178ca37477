//! One entry of a policy, and its form in requests (`PolicyEntry` of RocketMQ 5.5).

use std::fmt;
use std::net::IpAddr;

use minimq_protocol::body::PolicyEntryInfo;
use minimq_protocol::name;

use super::network::Network;
use super::right::Actions;

const MOST_NETWORKS: usize = 256;

/// The type of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Topic,
    Group,
    Cluster,
    /// No request needs a right on one, as in RocketMQ.
    Namespace,
}

/// The resources that an entry covers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pattern {
    /// `None` covers every type.
    pub(super) kind: Option<Kind>,
    pub(super) name: Box<str>,
    pub(super) is_prefix: bool,
}

/// Deny sorts first, because it wins among equals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Decision {
    Deny,
    Allow,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) pattern: Pattern,
    pub(super) actions: Actions,
    pub(super) networks: Vec<Network>,
    pub(super) decision: Decision,
}

/// The value that `text` names, in any case.
pub(super) fn one_of<T: Copy>(what: &str, text: &str, known: &[(T, &str)]) -> Result<T, String> {
    let found = known
        .iter()
        .find(|(_, name)| name.eq_ignore_ascii_case(text.trim()));
    found.map(|(value, _)| *value).ok_or_else(|| {
        let names: Vec<&str> = known.iter().map(|(_, name)| *name).collect();
        format!(
            "`{text:.64}` is no {what}: expected one of {}",
            names.join(", ")
        )
    })
}

/// The reverse of [`one_of`].
pub(super) fn name_of<T: PartialEq>(value: &T, known: &[(T, &'static str)]) -> &'static str {
    let found = known.iter().find(|(other, _)| other == value);
    found.map_or("", |(_, name)| name)
}

const KINDS: [(Kind, &str); 4] = [
    (Kind::Topic, "Topic"),
    (Kind::Group, "Group"),
    (Kind::Cluster, "Cluster"),
    (Kind::Namespace, "Namespace"),
];
const DECISIONS: [(Decision, &str); 2] = [(Decision::Allow, "Allow"), (Decision::Deny, "Deny")];
const ALL: &str = "All";

impl Pattern {
    pub(super) fn named(kind: Kind, name: &str) -> Self {
        Self {
            kind: Some(kind),
            name: name.into(),
            is_prefix: false,
        }
    }

    pub(super) fn all(kind: Option<Kind>) -> Self {
        Self {
            kind,
            name: "".into(),
            is_prefix: true,
        }
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text == "*" {
            return Ok(Self::all(None));
        }
        let wrong = || {
            format!(
                "`{text:.300}` is no resource: write it as Topic:Orders, Group:billing-*, Cluster:* or *"
            )
        };
        let (kind, rest) = text.split_once(':').ok_or_else(wrong)?;
        let kind = one_of("type of resource", kind, &KINDS)?;
        let prefix = rest.strip_suffix('*');
        let name = prefix.unwrap_or(rest);
        if rest != "*" && !can_exist(kind, name) {
            return Err(wrong());
        }
        Ok(Self {
            kind: Some(kind),
            name: name.into(),
            is_prefix: prefix.is_some(),
        })
    }

    pub(super) fn covers(&self, kind: Kind, name: &str) -> bool {
        if self.kind.is_some_and(|own| own != kind) {
            return false;
        }
        if self.is_prefix {
            name.starts_with(&*self.name)
        } else {
            name == &*self.name
        }
    }
}

/// Whether a resource can have this name. An entry for any other name would never count.
pub(super) fn can_exist(kind: Kind, name: &str) -> bool {
    match kind {
        Kind::Topic | Kind::Group | Kind::Namespace => name::check_group(name).is_ok(),
        Kind::Cluster => {
            (1..=name::MAX_GROUP_LEN).contains(&name.len())
                && !name.contains(|c: char| c == '*' || c.is_control())
        }
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(kind) = &self.kind {
            write!(out, "{}:{}", name_of(kind, &KINDS), self.name)?;
        }
        out.write_str(if self.is_prefix { "*" } else { "" })
    }
}

impl Entry {
    /// An entry for every address.
    pub(super) fn new(decision: Decision, actions: Actions, pattern: Pattern) -> Self {
        Self {
            pattern,
            actions,
            networks: Vec::new(),
            decision,
        }
    }

    pub(super) fn parse(info: &PolicyEntryInfo) -> Result<Self, String> {
        let pattern = Pattern::parse(&info.resource)?;
        let decision = one_of("decision", &info.decision, &DECISIONS)?;
        let known = [&Actions::NAMED[..], &[(Actions::ALL, ALL)]].concat();
        let mut actions = Actions::NONE;
        for action in &info.actions {
            actions = actions | one_of("action", action, &known)?;
        }
        if actions == Actions::NONE {
            return Err(format!(
                "the entry for {pattern} needs an action, such as Pub, Sub or All"
            ));
        }
        if pattern.kind == Some(Kind::Namespace) && decision == Decision::Deny {
            return Err(format!(
                "Deny on {pattern} would stop no request: deny Topic:NAMESPACE%* and Group:NAMESPACE%*"
            ));
        }
        if info.source_ips.len() > MOST_NETWORKS {
            return Err(format!(
                "an entry has at most {MOST_NETWORKS} addresses: use CIDR blocks"
            ));
        }
        let networks = info.source_ips.iter().map(|text| Network::parse(text));
        Ok(Self {
            pattern,
            actions,
            networks: networks.collect::<Result<_, _>>()?,
            decision,
        })
    }

    pub(super) fn info(&self) -> PolicyEntryInfo {
        let mut info = PolicyEntryInfo::default();
        info.resource = self.pattern.to_string();
        info.actions = if self.actions == Actions::ALL {
            vec![ALL.to_owned()]
        } else {
            self.actions.names().map(str::to_owned).collect()
        };
        info.source_ips = self.networks.iter().map(Network::to_string).collect();
        info.decision = name_of(&self.decision, &DECISIONS).to_owned();
        info
    }

    /// Whether it counts for a client that has one of these addresses. The doubt goes against the client.
    pub(super) fn counts_for(&self, addresses: &[IpAddr]) -> bool {
        if self.networks.is_empty() {
            return true;
        }
        let is_covered = |address: &IpAddr| {
            self.networks
                .iter()
                .any(|network| network.contains(*address))
        };
        match self.decision {
            Decision::Allow => !addresses.is_empty() && addresses.iter().all(is_covered),
            Decision::Deny => addresses.iter().any(is_covered),
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let info = self.info();
        write!(
            out,
            "{} {} on {}",
            info.decision,
            info.actions.join(","),
            info.resource
        )?;
        if !info.source_ips.is_empty() {
            write!(out, " from {}", info.source_ips.join(","))?;
        }
        Ok(())
    }
}
