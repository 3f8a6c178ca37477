//! Reads the copies of a topic or consumer group before an update, so that its settings can spread to the sets that
//! have no copy yet. In this file, the *targets* are the masters to be updated.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_protocol::body::{Attributes, MASTER_ID};

use crate::connection::context::Context;
use crate::failure::Failure;
use crate::queries::by_name::{NamedConfig, find};

pub(super) struct Copies<T> {
    /// The copy at each target, by the master's address.
    at_targets: BTreeMap<String, Result<Option<T>, Error>>,
    /// A copy from another set of the cluster. Read only if no target has one.
    pub(super) copy_outside_target: Option<T>,
    /// Whether all sets that had to be asked have answered.
    is_complete: bool,
}

impl<T: NamedConfig> Copies<T> {
    pub(super) async fn read(cx: &Context, targets: &[String], name: &str) -> Self {
        let answers = cx
            .map_concurrently(targets, |addr| find::<T>(cx, addr, name))
            .await;
        let mut copies = Self {
            is_complete: cx.reach.unreached_count() == 0 && answers.iter().all(Result::is_ok),
            at_targets: targets.iter().cloned().zip(answers).collect(),
            copy_outside_target: None,
        };
        if copies.any_copy().is_none() && copies.is_absent_at_a_target() {
            let others = other_masters(cx, targets).await;
            copies.is_complete &= others.iter().all(Option::is_some);
            let others = Vec::from_iter(others.into_iter().flatten());
            let answers = cx
                .map_concurrently(&others, |addr| find::<T>(cx, addr, name))
                .await;
            copies.is_complete &= answers.iter().all(Result::is_ok);
            copies.copy_outside_target = answers.into_iter().flatten().flatten().next();
        }
        copies
    }

    /// `Ok(None)` if the target has no copy.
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
            .chain(&self.copy_outside_target)
    }

    /// The first existing copy, preferring the targets.
    pub(super) fn any_copy(&self) -> Option<&T> {
        self.all().next()
    }

    pub(super) fn is_absent_at_a_target(&self) -> bool {
        self.at_targets
            .values()
            .any(|answer| matches!(answer, Ok(None)))
    }

    /// Fails if no copy was found, but an unreachable set may have one. A patch would then create the topic or group
    /// with defaults instead of that set's settings, and repeating the command later would not restore them.
    pub(super) fn refuse_blind_patch(&self, what: &str) -> Result<(), Failure> {
        if self.is_absent_at_a_target() && self.any_copy().is_none() && !self.is_complete {
            return Err(Failure::NotFoundSoFar(format!(
                "nothing is changed, because no set that answers has the settings of {what}"
            )));
        }
        Ok(())
    }

    /// The attribute changes to send to the master at `addr`: the `requested` ones, plus the attributes of `any_copy`
    /// if that master has no copy yet.
    pub(super) fn attribute_changes(
        &self,
        addr: &str,
        requested: Option<&Attributes>,
        attributes_of: fn(&T) -> Option<&Attributes>,
    ) -> Option<Attributes> {
        let Ok(target_copy) = self.at(addr) else {
            return requested.cloned();
        };
        let mut changes = requested.cloned().unwrap_or_default();
        let inherited = self
            .any_copy()
            .filter(|_| target_copy.is_none())
            .and_then(attributes_of);
        for (key, value) in inherited.into_iter().flatten() {
            if !changes.contains_key(&format!("-{key}")) {
                changes
                    .entry(format!("+{key}"))
                    .or_insert_with(|| value.clone());
            }
        }
        // A master rejects the removal of a key that it lacks. If another set still has the key, the user is probably
        // repeating a command that missed that set, so do not send the removal to this master. If no set has the key,
        // the key may be mistyped, so let the master reject the removal.
        changes.retain(|prefixed_key, _| {
            let Some(key) = prefixed_key.strip_prefix('-') else {
                return true;
            };
            let has_key = |copy: &T| attributes_of(copy).is_some_and(|all| all.contains_key(key));
            target_copy.is_some_and(has_key) || !self.all().any(has_key)
        });
        (requested.is_some() || !changes.is_empty()).then_some(changes)
    }
}

/// For each other set of the targets' cluster, its master's address, or `None` if it has no master.
async fn other_masters(cx: &Context, targets: &[String]) -> Vec<Option<String>> {
    // Errors are ignored: a command that names a broker by its address must work without a name server.
    let (info, _) = cx
        .admin
        .cluster_info_with_catalogs()
        .await
        .unwrap_or_default();
    let master = |set: &String| {
        info.broker_addr_table
            .get(set)?
            .broker_addrs
            .get(&MASTER_ID)
            .cloned()
    };
    let is_target = |set: &String| master(set).is_some_and(|addr| targets.contains(&addr));
    let sets_of_cluster = info
        .cluster_addr_table
        .values()
        .find(|sets| sets.iter().any(is_target));
    sets_of_cluster
        .into_iter()
        .flatten()
        .filter(|set| !is_target(set))
        .map(master)
        .collect()
}
