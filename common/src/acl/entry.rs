//! One entry of a policy, and its wire form (`PolicyEntry` of RocketMQ 5.5).

use std::fmt;
use std::net::IpAddr;

use minimq_protocol::body::PolicyEntryInfo;
use minimq_protocol::name;

use super::network::Network;
use super::right::Actions;

const MAX_NETWORKS: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ResourceKind {
    Topic,
    Group,
    Cluster,
    /// As in RocketMQ, entries may name a namespace, but no request needs a right on one.
    Namespace,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ResourcePattern {
    /// `None` covers every kind of resource.
    pub(super) kind: Option<ResourceKind>,
    pub(super) name: Box<str>,
    pub(super) is_prefix: bool,
}

/// Deny sorts first, because it wins over an Allow for the same pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Decision {
    Deny,
    Allow,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) pattern: ResourcePattern,
    pub(super) actions: Actions,
    /// The client addresses to which the entry applies. Empty means all.
    pub(super) networks: Vec<Network>,
    pub(super) decision: Decision,
}

/// `what` names the field in the error message.
pub(super) fn parse_keyword<T: Copy>(
    what: &str,
    text: &str,
    known: &[(T, &str)],
) -> Result<T, String> {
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

pub(super) fn keyword_of<T: PartialEq>(value: &T, known: &[(T, &'static str)]) -> &'static str {
    let found = known.iter().find(|(other, _)| other == value);
    found.map_or("", |(_, name)| name)
}

const KINDS: [(ResourceKind, &str); 4] = [
    (ResourceKind::Topic, "Topic"),
    (ResourceKind::Group, "Group"),
    (ResourceKind::Cluster, "Cluster"),
    (ResourceKind::Namespace, "Namespace"),
];
const DECISIONS: [(Decision, &str); 2] = [(Decision::Allow, "Allow"), (Decision::Deny, "Deny")];
const ALL_ACTIONS_KEYWORD: &str = "All";

impl ResourcePattern {
    pub(super) fn named(kind: ResourceKind, name: &str) -> Self {
        Self {
            kind: Some(kind),
            name: name.into(),
            is_prefix: false,
        }
    }

    pub(super) fn all(kind: Option<ResourceKind>) -> Self {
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
        let invalid = || {
            format!(
                "`{text:.300}` is no resource: write it as Topic:Orders, Group:billing-*, Cluster:* or *"
            )
        };
        let (kind, name_pattern) = text.split_once(':').ok_or_else(invalid)?;
        let kind = parse_keyword("type of resource", kind, &KINDS)?;
        let prefix = name_pattern.strip_suffix('*');
        let name = prefix.unwrap_or(name_pattern);
        if name_pattern != "*" && !is_valid_resource_name(kind, name) {
            return Err(invalid());
        }
        Ok(Self {
            kind: Some(kind),
            name: name.into(),
            is_prefix: prefix.is_some(),
        })
    }

    pub(super) fn covers(&self, kind: ResourceKind, name: &str) -> bool {
        if self.kind.is_some_and(|pattern_kind| pattern_kind != kind) {
            return false;
        }
        if self.is_prefix {
            name.starts_with(&*self.name)
        } else {
            name == &*self.name
        }
    }
}

/// Whether a resource can have this name. An entry with an invalid name would never match.
pub(super) fn is_valid_resource_name(kind: ResourceKind, name: &str) -> bool {
    match kind {
        // `check_group` serves for topics too: it allows the same characters, and longer names.
        ResourceKind::Topic | ResourceKind::Group | ResourceKind::Namespace => {
            name::check_group(name).is_ok()
        }
        ResourceKind::Cluster => {
            (1..=name::MAX_GROUP_LEN).contains(&name.len())
                && !name.contains(|c: char| c == '*' || c.is_control())
        }
    }
}

impl fmt::Display for ResourcePattern {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(kind) = &self.kind {
            write!(out, "{}:{}", keyword_of(kind, &KINDS), self.name)?;
        }
        out.write_str(if self.is_prefix { "*" } else { "" })
    }
}

impl Entry {
    pub(super) fn new(decision: Decision, actions: Actions, pattern: ResourcePattern) -> Self {
        Self {
            pattern,
            actions,
            networks: Vec::new(),
            decision,
        }
    }

    pub(super) fn parse(info: &PolicyEntryInfo) -> Result<Self, String> {
        let pattern = ResourcePattern::parse(&info.resource)?;
        let decision = parse_keyword("decision", &info.decision, &DECISIONS)?;
        let known = [&Actions::NAMED[..], &[(Actions::ALL, ALL_ACTIONS_KEYWORD)]].concat();
        let mut actions = Actions::NONE;
        for action in &info.actions {
            actions = actions | parse_keyword("action", action, &known)?;
        }
        if actions == Actions::NONE {
            return Err(format!(
                "the entry for {pattern} needs an action, such as Pub, Sub or All"
            ));
        }
        if pattern.kind == Some(ResourceKind::Namespace) && decision == Decision::Deny {
            return Err(format!(
                "Deny on {pattern} would stop no request: deny Topic:NAMESPACE%* and Group:NAMESPACE%*"
            ));
        }
        if info.source_ips.len() > MAX_NETWORKS {
            return Err(format!(
                "an entry has at most {MAX_NETWORKS} addresses: use CIDR blocks"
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

    pub(super) fn to_info(&self) -> PolicyEntryInfo {
        let mut info = PolicyEntryInfo::default();
        info.resource = self.pattern.to_string();
        info.actions = if self.actions == Actions::ALL {
            vec![ALL_ACTIONS_KEYWORD.to_owned()]
        } else {
            self.actions.names().map(str::to_owned).collect()
        };
        info.source_ips = self.networks.iter().map(Network::to_string).collect();
        info.decision = keyword_of(&self.decision, &DECISIONS).to_owned();
        info
    }

    /// Behind an untrusted proxy, `addresses` has several candidates for the client's real address. To fail closed, an
    /// Allow must cover all of them, while a Deny needs to cover only one.
    pub(super) fn applies_to(&self, addresses: &[IpAddr]) -> bool {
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
        let info = self.to_info();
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
