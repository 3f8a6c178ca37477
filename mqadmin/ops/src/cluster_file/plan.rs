//! `Plan`: the changes that make a cluster match its file, the file's errors, and the changes that could lose messages.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use bytes::Bytes;
use minimq_protocol::body::{
    AclInfo, Attributes, FilterAttachment, SubscriptionGroupConfig, TopicConfig, UserInfo,
};
use minimq_protocol::settings::attributes::Owner;

use super::source::Diagnostic;
use super::state::SetState;
use crate::connection::context::{BrokerAddress, Context};
use crate::connection::topology::CatalogView;
use crate::operations::catalog::topics::PlannedConfigs;
use crate::operations::risks::{Caller, Reaction, Risk};
use crate::options::units::without_unit;
use crate::queries::settings::{Settings, differing_keys, value_text};

#[derive(Default)]
pub(super) struct Plan {
    /// In the order in which they are applied.
    pub(super) changes: Vec<Change>,
    pub(super) errors: Vec<Diagnostic>,
    pub(super) losses: Vec<Diagnostic>,
    /// The new configurations of the ordered topics whose queue count changes, by topic name. These topics are resized
    /// before any other change.
    pub(super) resizes: BTreeMap<String, PlannedConfigs>,
    pub(super) catalog: Option<CatalogView>,
}

pub(super) struct Change {
    /// The master of the set to change, or `None` for a change at the name servers.
    pub(super) master: Option<BrokerAddress>,
    /// Such as `topic Orders`.
    pub(super) subject: String,
    pub(super) is_new: bool,
    pub(super) details: Vec<String>,
    pub(super) request: Request,
}

/// The request that applies a change. It carries only the attributes that change, each as `+key`.
pub(super) enum Request {
    Topic(TopicConfig),
    OrderConfig {
        topic: String,
        value: Option<String>,
    },
    Group(SubscriptionGroupConfig),
    DeployFilter {
        name: String,
        version: i32,
        module: Bytes,
    },
    AttachFilter(FilterAttachment),
    CreateUser(UserInfo),
    UpdateUser(UserInfo),
    Policies(AclInfo),
    Quotas {
        account: String,
        changes: Attributes,
    },
}

impl Change {
    pub(super) fn target_name(&self) -> &str {
        self.master
            .as_ref()
            .map_or("the name servers", |master| &master.broker_name)
    }
}

impl Plan {
    /// Adds a change, unless `before` already equals `after`. `set` is `None` for a change at the name servers, and
    /// `before` is `None` if the subject does not exist yet.
    pub(super) fn add_change(
        &mut self,
        set: Option<&SetState>,
        subject: String,
        before: Option<Settings>,
        after: &Settings,
        request: Request,
    ) {
        if before.as_ref() == Some(after) {
            return;
        }
        let is_new = before.is_none();
        let before = before.unwrap_or_default();
        let describe = |key: &String| match is_new {
            true => format!("{key} {}", value_text(after.get(key))),
            false => format!(
                "{key} {} -> {}",
                value_text(before.get(key)),
                value_text(after.get(key))
            ),
        };
        let details = differing_keys(&before, after)
            .into_iter()
            .map(describe)
            .collect();
        self.changes.push(Change {
            master: set.map(|set| set.master.clone()),
            subject,
            is_new,
            details,
            request,
        });
    }

    pub(super) fn append(&mut self, other: Self) {
        self.changes.extend(other.changes);
        self.errors.extend(other.errors);
        self.losses.extend(other.losses);
        self.resizes.extend(other.resizes);
    }

    pub(super) fn add_error(&mut self, path: &[&str], text: impl Display) {
        add_once(&mut self.errors, Diagnostic::new(path, text));
    }

    pub(super) fn add_loss(&mut self, path: &[&str], text: impl Display) {
        add_once(&mut self.losses, Diagnostic::new(path, text));
    }

    pub(super) fn ok_or_add_error<T>(
        &mut self,
        path: &[&str],
        result: Result<T, impl Display>,
    ) -> Option<T> {
        result.map_err(|error| self.add_error(path, error)).ok()
    }

    /// Records a risk as an error, a possible loss of messages or a warning, and returns how `apply` reacts to it.
    pub(super) fn add_risk(
        &mut self,
        cx: &Context,
        subject: &str,
        path: &[&str],
        risk: &Risk,
    ) -> Reaction {
        let reaction = risk.reaction(Caller::Apply);
        match (reaction, risk) {
            // A retry policy that would have no effect is a mistake in the file, which `--allow-loss` must not
            // override.
            (Reaction::Refuse, Risk::IgnoredRetryPolicy) => self.add_error(path, risk),
            (Reaction::Refuse, _) => self.add_loss(path, risk),
            (Reaction::Warn, _) => cx.reach.warn(format!("{subject}: {risk}")),
            (Reaction::Resize, _) => cx.reach.warn(format!(
                "{subject} is ordered, so `apply` pauses its sends while it changes the queues"
            )),
        }
        reaction
    }

    /// Returns the valid attributes, normalized as a broker stores them, and records an error for each invalid one.
    pub(super) fn checked_attributes(
        &mut self,
        path: &[&str],
        owner: Owner,
        given: &Attributes,
    ) -> Attributes {
        let valid = given.iter().filter_map(|(key, value)| {
            let value = match value.parse::<i64>() {
                Ok(number) => number.to_string(),
                Err(_) => without_unit(key, value),
            };
            self.ok_or_add_error(&[path, &[key]].concat(), owner.check(key, &value))?;
            Some((key.clone(), value))
        });
        valid.collect()
    }

    /// The sets listed in `names`, or all sets if it is `None`. Records an error at `path` if a name is unknown or no
    /// set is chosen.
    pub(super) fn chosen_sets<'s>(
        &mut self,
        path: &[&str],
        names: Option<&BTreeSet<String>>,
        sets: &'s [SetState],
    ) -> Vec<&'s SetState> {
        let chosen = Vec::from_iter(
            sets.iter()
                .filter(|set| names.is_none_or(|names| names.contains(&set.master.broker_name))),
        );
        // Fewer matches than names means that a name is unknown.
        if chosen.is_empty() || names.is_some_and(|names| names.len() > chosen.len()) {
            let known = Vec::from_iter(sets.iter().map(|set| &*set.master.broker_name));
            self.add_error(
                path,
                format!("must name one or more of {}", known.join(", ")),
            );
        }
        chosen
    }
}

/// Skips duplicates, which arise when several sets have the same problem.
fn add_once(diagnostics: &mut Vec<Diagnostic>, diagnostic: Diagnostic) {
    if !diagnostics.contains(&diagnostic) {
        diagnostics.push(diagnostic);
    }
}
