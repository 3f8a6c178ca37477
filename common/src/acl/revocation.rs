//! Recognizes and replays changes of users that only revoke rights. A revocation takes effect in memory even if
//! `users.json` cannot be written. If the outdated file is then reloaded, the revocation is replayed on top of it, so
//! that the rights do not come back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::entry::{Decision, Entry, ResourcePattern};
use super::policy::Policy;
use super::users::{User, Users};

impl Users {
    /// Whether `self` grants nothing beyond `before`: it has no new user, and no user has gained a right. Passwords are
    /// not compared, because setting a new password counts as revoking the old one.
    pub(super) fn grant_no_more_than(&self, before: &Self) -> bool {
        self.by_name.iter().all(|(name, user)| {
            let old = before.by_name.get(name);
            old.is_some_and(|old| user.grants_no_more_than(old))
        })
    }

    /// Whether each of these users has the same password in `other`.
    pub(super) fn have_passwords_of(&self, other: &Self) -> bool {
        self.by_name.iter().all(|(name, user)| {
            let known = other.by_name.get(name);
            known.is_some_and(|known| known.password == user.password)
        })
    }

    /// Replays the deletions and changes between `before` and `after` onto `self`, and keeps everything else in `self`.
    pub(super) fn replay_change(&mut self, before: &Self, after: &Self) {
        for (name, old) in &before.by_name {
            match (after.by_name.get(name), self.by_name.get_mut(name)) {
                (None, _) => _ = self.by_name.remove(name),
                (Some(new), Some(user)) if new != old => user.replay_change(old, new),
                _ => {}
            }
        }
    }
}

impl User {
    /// Whether the user was neither promoted nor enabled, gained no Allow entry and lost no Deny entry.
    fn grants_no_more_than(&self, old: &Self) -> bool {
        let mut policies = self
            .policies
            .by_precedence()
            .into_iter()
            .zip(old.policies.by_precedence());
        (old.is_super || !self.is_super)
            && (old.is_enabled || !self.is_enabled)
            && policies.all(|((_, new_policy), (_, old_policy))| {
                new_policy == old_policy
                    || old_policy.covers(new_policy, Decision::Allow)
                        && new_policy.covers(old_policy, Decision::Deny)
            })
    }

    /// Copies into `self` whatever differs between `old` and `new`.
    fn replay_change(&mut self, old: &Self, new: &Self) {
        if new.password != old.password {
            self.password = new.password.clone();
        }
        if new.is_super != old.is_super {
            self.is_super = new.is_super;
        }
        if new.is_enabled != old.is_enabled {
            self.is_enabled = new.is_enabled;
        }
        let policies = Arc::make_mut(&mut self.policies);
        for ((kind, old_policy), (_, new_policy)) in old
            .policies
            .by_precedence()
            .into_iter()
            .zip(new.policies.by_precedence())
        {
            policies.get_mut(kind).replay_change(old_policy, new_policy);
        }
    }
}

impl Policy {
    fn by_pattern(&self) -> BTreeMap<&ResourcePattern, Vec<&Entry>> {
        let mut entries = BTreeMap::<_, Vec<_>>::new();
        for entry in self.entries() {
            entries.entry(&entry.pattern).or_default().push(entry);
        }
        entries
    }

    /// Whether each entry of `other` with this decision is covered by an entry of `self` that has the same pattern.
    fn covers(&self, other: &Self, decision: Decision) -> bool {
        let own_entries = self.by_pattern();
        other
            .entries()
            .filter(|entry| entry.decision == decision)
            .all(|entry| {
                let mut candidates = own_entries.get(&entry.pattern).into_iter().flatten();
                candidates.any(|candidate| candidate.covers(entry))
            })
    }

    /// For each resource pattern whose entries differ between `old` and `new`, replaces the entries in `self` with
    /// those of `new`.
    fn replay_change(&mut self, old: &Self, new: &Self) {
        let (before, after) = (old.by_pattern(), new.by_pattern());
        let mut changed: BTreeSet<&ResourcePattern> =
            before.keys().chain(after.keys()).copied().collect();
        changed.retain(|pattern| before.get(pattern) != after.get(pattern));
        self.remove(|pattern| changed.contains(pattern));
        let entries = new
            .entries()
            .filter(|entry| changed.contains(&entry.pattern));
        self.merge(entries.cloned().collect());
    }
}

impl Entry {
    /// Whether this entry has the same decision as `other`, and at least its actions and networks.
    fn covers(&self, other: &Self) -> bool {
        // An empty list stands for all addresses.
        let covers_addresses = self.networks.is_empty()
            || !other.networks.is_empty()
                && other
                    .networks
                    .iter()
                    .all(|network| self.networks.contains(network));
        self.decision == other.decision
            && self.actions.or(other.actions) == self.actions
            && covers_addresses
    }
}
