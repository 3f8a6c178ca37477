//! Reads the existing copies of a topic's or group's settings from the masters. When an update creates the topic or
//! group at a further broker set (a master and its slaves), an existing copy serves as the template.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_protocol::body::Attributes;

use crate::connection::context::Context;
use crate::failure::Failure;
use crate::queries::by_name::{Entry, find};

/// A topic or group as the masters have it before a change.
pub(super) struct Copies<T> {
    /// By the address of each master that is to be changed.
    at_targets: BTreeMap<String, Result<Option<T>, Error>>,
    /// A copy from another set of the cluster. Read only if no target has one.
    pub(super) elsewhere: Option<T>,
    /// Whether every set that was needed has answered.
    is_complete: bool,
}

impl<T: Entry> Copies<T> {
    pub(super) async fn read(cx: &Context, targets: &[String], name: &str) -> Self {
        let answers = cx
            .map_concurrently(targets, |addr| find::<T>(cx, addr, name))
            .await;
        let mut copies = Self {
            is_complete: cx.reach.unreached_count() == 0 && answers.iter().all(Result::is_ok),
            at_targets: targets.iter().cloned().zip(answers).collect(),
            elsewhere: None,
        };
        if copies.template().is_none() && copies.is_absent_at_a_target() {
            let others = other_masters(cx, targets).await;
            copies.is_complete &= others.iter().all(Option::is_some);
            let others = Vec::from_iter(others.into_iter().flatten());
            let answers = cx
                .map_concurrently(&others, |addr| find::<T>(cx, addr, name))
                .await;
            copies.is_complete &= answers.iter().all(Result::is_ok);
            copies.elsewhere = answers.into_iter().flatten().flatten().next();
        }
        copies
    }

    /// The copy at one target: `Ok(None)` if it has none, or the error of reading it.
    pub(super) fn at(&self, addr: &str) -> Result<Option<&T>, Error> {
        match self.at_targets.get(addr) {
            Some(answer) => answer.as_ref().map(Option::as_ref).map_err(Error::clone),
            None => Ok(None),
        }
    }

    fn all(&self) -> impl Iterator<Item = &T> {
        self.at_targets
            .values()
            .flatten()
            .flatten()
            .chain(&self.elsewhere)
    }

    /// The copy from which a new one is made.
    pub(super) fn template(&self) -> Option<&T> {
        self.all().next()
    }

    pub(super) fn is_absent_at_a_target(&self) -> bool {
        self.at_targets
            .values()
            .any(|answer| matches!(answer, Ok(None)))
    }

    /// Fails if no copy was found but an unreached set may have one. A patch would then create the topic or group with
    /// defaults, and repeating the command later would not correct that.
    pub(super) fn refuse_blind_patch(&self, what: &str) -> Result<(), Failure> {
        if self.is_absent_at_a_target() && self.template().is_none() && !self.is_complete {
            return Err(Failure::NotFoundSoFar(format!(
                "nothing is changed, because no set that answers has the settings of {what}"
            )));
        }
        Ok(())
    }

    /// The attribute changes (`+key`, `-key`) for one master. A new copy also gets the template's attributes. A removal
    /// that only other sets need is omitted, so that a command that missed a set can be repeated.
    pub(super) fn attribute_changes(
        &self,
        addr: &str,
        requested: Option<&Attributes>,
        attributes_of: fn(&T) -> Option<&Attributes>,
    ) -> Option<Attributes> {
        let Ok(local) = self.at(addr) else {
            return requested.cloned();
        };
        let mut changes = requested.cloned().unwrap_or_default();
        let inherited = self
            .template()
            .filter(|_| local.is_none())
            .and_then(attributes_of);
        for (key, value) in inherited.into_iter().flatten() {
            if !changes.contains_key(&format!("-{key}")) {
                changes
                    .entry(format!("+{key}"))
                    .or_insert_with(|| value.clone());
            }
        }
        // Keep a removal if this master has the key, or if no copy has it, so that the broker sees a mistyped key.
        changes.retain(|signed, _| {
            let Some(key) = signed.strip_prefix('-') else {
                return true;
            };
            let has_key = |copy: &T| attributes_of(copy).is_some_and(|all| all.contains_key(key));
            local.is_some_and(has_key) || !self.all().any(has_key)
        });
        (requested.is_some() || !changes.is_empty()).then_some(changes)
    }
}

/// The master of each other set of the cluster, if it has one.
async fn other_masters(cx: &Context, targets: &[String]) -> Vec<Option<String>> {
    // Errors are ignored: a command that names a broker by its address must work without a name server.
    let info = cx
        .admin
        .cluster_info_with_absent_sets()
        .await
        .unwrap_or_default();
    let master = |set: &String| {
        info.broker_addr_table
            .get(set)?
            .broker_addrs
            .get(&0)
            .cloned()
    };
    let is_target = |set: &String| master(set).is_some_and(|addr| targets.contains(&addr));
    let cluster = info
        .cluster_addr_table
        .values()
        .find(|sets| sets.iter().any(is_target));
    cluster
        .into_iter()
        .flatten()
        .filter(|set| !is_target(set))
        .map(master)
        .collect()
}
