//! Judges members that still report, but hold up their set. They are then treated like members that have stopped.
//!
//! | member | consequence |
//! |---|---|
//! | a master whose disk hangs, or that no slave reaches | it is replaced without a handover, as a silent one is |
//! | a master whose disk is slow | it hands over |
//! | a slave whose disk is slow | its master learns that, and removes it from the in-sync set if others suffice |
//!
//! A member is sick only beside others that are not, because no change helps if all have the same problem. A wrong judgement loses
//! nothing, for the reasons in `suspicion`.

use std::collections::BTreeMap;

use minimq_protocol::header::ReportMemberRequest;
use minimq_protocol::internal::sickness::{HUNG_AFTER_MS, SyncTimes, Verdict, Vitals};

use super::decide::{DISTRUST_MS, Decision, next};
use super::heard::{Broker, Brokers};
use super::state::BrokerSet;

/// A disk is slow if each recent sync took longer than this, and longer than [`SLOW_FACTOR`] times the usual sync of other members.
const SLOW_SYNC_US: i64 = 20_000;
const SLOW_FACTOR: i64 = 5;
/// A slow member is taken back after [`DISTRUST_MS`] without slow syncs. Each relapse doubles that time, up to this often.
const MAX_DOUBLINGS: u32 = 4;
/// A member that was healthy for this long has no relapse, but starts over.
const RELAPSE_MS: i64 = 600_000;
/// A disk that has stalled for this long may be about to hang.
const STALL_MS: i64 = 1_000;
/// After such a stall, a member does not replace a sick master for this long. Disks on one volume recover at about the same time.
const AFTER_STALL_MS: i64 = 2_000;
/// How long a master may be without slaves while they report to this name server.
const MAX_ISOLATION_MS: i64 = 3_000;

/// What the reports of one member have shown about its health. Times are those of this name server, ms.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Condition {
    vitals: Vitals,
    /// When it last reported a stall of [`STALL_MS`].
    stalled_ms: Option<i64>,
    /// Since when it is a master that its slaves do not reach.
    isolated_since_ms: Option<i64>,
    unreachable_until_ms: i64,
    /// The last time that it was slow.
    slowness: Option<Slowness>,
}

#[derive(Clone, Copy, Debug)]
struct Slowness {
    until_ms: i64,
    relapses: u32,
}

impl Condition {
    pub(super) fn is_slow(&self, now: i64) -> bool {
        self.slowness.is_some_and(|slow| now < slow.until_ms)
    }

    fn hangs(&self) -> bool {
        self.vitals.stall_ms > HUNG_AFTER_MS
    }

    fn has_stalled(&self, now: i64) -> bool {
        self.stalled_ms
            .is_some_and(|then| now - then <= AFTER_STALL_MS)
    }

    fn is_isolated(&self, now: i64) -> bool {
        self.isolated_since_ms
            .is_some_and(|since| now - since > MAX_ISOLATION_MS)
    }

    fn is_unreachable(&self, now: i64) -> bool {
        now < self.unreachable_until_ms
    }

    /// What is wrong with the member, for the log.
    fn sickness(&self, now: i64) -> Option<&'static str> {
        [
            (self.hangs(), "its disk hangs"),
            (
                self.is_unreachable(now),
                "its slaves cannot reach it, although they reach this name server",
            ),
            (
                self.is_slow(now),
                "its disk is much slower than those of the other members",
            ),
        ]
        .into_iter()
        .find_map(|(has_it, text)| has_it.then_some(text))
    }

    /// The condition after a report. `others`: the sync times of the healthy members. `has_successor`: the member is master, and a
    /// slave could take over.
    fn after(self, vitals: Vitals, others: &[SyncTimes], has_successor: bool, now: i64) -> Self {
        let mut next = Self { vitals, ..self };
        if vitals.stall_ms > STALL_MS {
            next.stalled_ms = Some(now);
        }
        next.isolated_since_ms =
            (vitals.is_isolated && has_successor).then(|| self.isolated_since_ms.unwrap_or(now));
        if next.is_isolated(now) {
            next.unreachable_until_ms = now + DISTRUST_MS;
        }
        let quicker = vitals.sync_times.map_or(0, |own| {
            let is_quicker = |other: &&SyncTimes| {
                own.min_us > SLOW_SYNC_US.max(other.median_us.saturating_mul(SLOW_FACTOR))
            };
            others.iter().filter(is_quicker).count()
        });
        // A slow member does not become healthy because one of the quick ones stops.
        if quicker >= 2 || quicker == 1 && self.is_slow(now) {
            let relapses = match self.slowness {
                Some(last) if now < last.until_ms => last.relapses,
                Some(last) if now < last.until_ms + RELAPSE_MS => last.relapses + 1,
                _ => 0,
            };
            next.slowness = Some(Slowness {
                until_ms: now + (DISTRUST_MS << relapses.min(MAX_DOUBLINGS)),
                relapses,
            });
        }
        next
    }
}

/// The members of `set` that report.
pub(super) fn living<'b>(
    set: &'b BrokerSet,
    brokers: &'b BTreeMap<i64, Broker>,
    now: i64,
) -> impl Iterator<Item = (i64, &'b Broker)> {
    let all = brokers.iter().map(|(id, broker)| (*id, broker));
    all.filter(move |(id, broker)| {
        set.members.get(id) == Some(&broker.member) && broker.is_there(now) && !broker.heard.leaving
    })
}

impl Brokers {
    /// Takes the vitals of the report just heard. Returns whether its sender is a slow master that has to hand over.
    pub fn examine(
        &mut self,
        report: &ReportMemberRequest<'_>,
        vitals: Vitals,
        set: &BrokerSet,
        now: i64,
    ) -> bool {
        let (name, id) = (report.broker_name, report.broker_id);
        let Some(brokers) = self.sets.get(name) else {
            return false;
        };
        let others: Vec<SyncTimes> = living(set, brokers, now)
            .filter(|(other, broker)| *other != id && broker.condition.sickness(now).is_none())
            .filter_map(|(_, broker)| broker.condition.vitals.sync_times)
            .collect();
        let is_master = (set.master, set.epoch) == (Some(id), report.epoch);
        // Masters must not take turns while no member reaches any other.
        let has_successor = is_master
            && self
                .successors(set, brokers, now)
                .any(|(_, slave)| slave.heard.can_write());
        let Some(broker) = self.sets.get_mut(name).and_then(|set| set.get_mut(&id)) else {
            return false;
        };
        let before = broker.condition;
        broker.condition = before.after(vitals, &others, has_successor, now);
        let Some(sickness) = broker.condition.sickness(now) else {
            return false;
        };
        if before.sickness(now) != Some(sickness) {
            let address = report.broker_addr;
            tracing::warn!("the member of {name} at {address} is sick: {sickness}");
        }
        broker.heard.could_not_write_ms = Some(now);
        broker.condition.is_slow(now) && self.cannot_write(report, set, now)
    }

    /// The sick members of a set.
    pub fn verdict(&self, set: &str, now: i64) -> Verdict {
        let ids = |is_sick: fn(&Condition, i64) -> bool| {
            let members = self.sets.get(set).into_iter().flatten();
            let sick = members.filter(|(_, broker)| is_sick(&broker.condition, now));
            sick.map(|(id, _)| *id).collect()
        };
        let mut verdict = Verdict::default();
        verdict.slow = ids(Condition::is_slow);
        verdict.unreachable = ids(Condition::is_unreachable);
        verdict
    }

    /// The in-sync slaves that could replace a sick master now.
    fn successors<'b>(
        &'b self,
        set: &'b BrokerSet,
        brokers: &'b BTreeMap<i64, Broker>,
        now: i64,
    ) -> impl Iterator<Item = (i64, &'b Broker)> {
        living(set, brokers, now).filter(move |(id, broker)| {
            let follows = set.master != Some(*id) && broker.heard.epoch == set.epoch;
            follows
                && set.in_sync.contains(id)
                && broker.heard.intact
                && !broker.condition.has_stalled(now)
                && !self.is_suspected(broker)
        })
    }

    /// An election without the present master, if its disk hangs or its slaves do not reach it.
    pub(super) fn replace_sick_master(
        &self,
        set: &BrokerSet,
        brokers: &BTreeMap<i64, Broker>,
        now: i64,
    ) -> Option<Decision> {
        let (id, master) = living(set, brokers, now).find(|(id, _)| set.master == Some(*id))?;
        let hangs = master.condition.hangs();
        if !hangs && !master.condition.is_isolated(master.heard.at_ms) {
            return None;
        }
        let successors = self.successors(set, brokers, now);
        let successors = successors.map(|(id, slave)| (id, &slave.heard)).collect();
        let mut decision = next(set, &successors, None);
        let Decision::Elect { in_sync, .. } = &mut decision else {
            return None;
        };
        // An isolated master has all confirmed messages, and may well reach its successor, which would otherwise be the only one
        // that can be elected.
        if !hangs && in_sync.len() == 1 && master.heard.intact {
            in_sync.insert(id);
        }
        Some(decision)
    }
}

#[cfg(test)]
mod tests;
