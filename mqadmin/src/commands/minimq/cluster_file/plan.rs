//! The changes that make a cluster match a file, and what speaks against them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use bytes::Bytes;
use minimq_protocol::body::{
    AclInfo, Attributes, FilterAttachment, FullGroup, FullTopic, UserInfo,
};
use minimq_protocol::internal::attributes::{Owner, RESERVE_TIME};

use super::source::Remark;
use super::state::SetState;
use crate::connection::context::Context;
use crate::connection::context::Place;
use crate::connection::topology::CatalogView;
use crate::operations::catalog::topics::Planned;
use crate::operations::risks::{Caller, Reaction, Risk};
use crate::options::times::whole_hours;
use crate::queries::settings::{Settings, differing_keys, value_text};

#[derive(Default)]
pub(super) struct Plan {
    /// In the order in which they are made.
    pub(super) changes: Vec<Change>,
    pub(super) mistakes: Vec<Remark>,
    pub(super) losses: Vec<Remark>,
    /// The ordered topics whose queues change. They are resized before any other change.
    pub(super) resizes: BTreeMap<String, Planned>,
    pub(super) catalog: Option<CatalogView>,
}

pub(super) struct Change {
    /// `None` for the name servers.
    pub(super) master: Option<Place>,
    /// Such as `topic Orders`.
    pub(super) subject: String,
    pub(super) is_new: bool,
    pub(super) details: Vec<String>,
    pub(super) request: Request,
}

/// Attributes are those that change, with their signs.
pub(super) enum Request {
    Topic(FullTopic),
    OrderConfig {
        topic: String,
        value: Option<String>,
    },
    Group(FullGroup),
    Deploy {
        name: String,
        version: i32,
        module: Bytes,
    },
    Attach(FilterAttachment),
    CreateUser(UserInfo),
    UpdateUser(UserInfo),
    Policies(AclInfo),
    Quotas {
        account: String,
        changes: Attributes,
    },
}

impl Change {
    pub(super) fn place(&self) -> &str {
        self.master
            .as_ref()
            .map_or("the name servers", |master| &master.broker)
    }
}

impl Plan {
    /// Adds the request, unless the settings are there already.
    pub(super) fn change(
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

    pub(super) fn append(&mut self, part: Self) {
        self.changes.extend(part.changes);
        self.mistakes.extend(part.mistakes);
        self.losses.extend(part.losses);
        self.resizes.extend(part.resizes);
    }

    pub(super) fn mistake(&mut self, path: &[&str], text: impl Display) {
        add_once(&mut self.mistakes, Remark::new(path, text));
    }

    pub(super) fn loss(&mut self, path: &[&str], text: impl Display) {
        add_once(&mut self.losses, Remark::new(path, text));
    }

    /// Notes an error as a mistake.
    pub(super) fn check<T>(&mut self, path: &[&str], result: Result<T, impl Display>) -> Option<T> {
        result.map_err(|error| self.mistake(path, error)).ok()
    }

    /// `path` leads to the cause. Returns what `apply` does about it.
    pub(super) fn risk(
        &mut self,
        cx: &Context,
        subject: &str,
        path: &[&str],
        risk: &Risk,
    ) -> Reaction {
        let reaction = risk.reaction(Caller::Apply);
        match (reaction, risk) {
            (Reaction::Refuse, Risk::IgnoredRetryPolicy) => self.mistake(path, risk),
            (Reaction::Refuse, _) => self.loss(path, risk),
            (Reaction::Warn, _) => cx.reach.warn(format!("{subject}: {risk}")),
            (Reaction::Resize, _) => cx.reach.warn(format!(
                "{subject} is ordered, so `apply` pauses its sends while it changes the queues"
            )),
        }
        reaction
    }

    /// The valid attributes, as a broker stores them.
    pub(super) fn checked_attributes(
        &mut self,
        path: &[&str],
        owner: Owner,
        given: &Attributes,
    ) -> Attributes {
        let valid = given.iter().filter_map(|(key, value)| {
            let hours = || {
                whole_hours(value)
                    .filter(|_| key == RESERVE_TIME.key)?
                    .try_into()
                    .ok()
            };
            let number = value.parse::<i64>().ok().or_else(hours);
            let value = number.map_or_else(|| value.clone(), |number| number.to_string());
            self.check(&[path, &[key]].concat(), owner.check(key, &value))?;
            Some((key.clone(), value))
        });
        valid.collect()
    }

    /// The sets that an entry names, or all.
    pub(super) fn chosen_sets<'s>(
        &mut self,
        path: &[&str],
        names: Option<&BTreeSet<String>>,
        sets: &'s [SetState],
    ) -> Vec<&'s SetState> {
        let chosen = Vec::from_iter(
            sets.iter()
                .filter(|set| names.is_none_or(|names| names.contains(&set.master.broker))),
        );
        if chosen.is_empty() || names.is_some_and(|names| names.len() > chosen.len()) {
            let known = Vec::from_iter(sets.iter().map(|set| &*set.master.broker));
            self.mistake(
                path,
                format!("must name one or more of {}", known.join(", ")),
            );
        }
        chosen
    }
}

/// Several sets give the same remark.
fn add_once(remarks: &mut Vec<Remark>, remark: Remark) {
    if !remarks.contains(&remark) {
        remarks.push(remark);
    }
}
