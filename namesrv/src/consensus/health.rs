//! Detects unhealthy brokers: members that still send heartbeats, but slow down or block their set.
//!
//! | member | consequence |
//! |---|---|
//! | a master whose disk hangs, or that no slave reaches | replaced by an election, as if it had crashed |
//! | a master whose disk is slow | asked to hand its role over to a slave |
//! | a slave whose disk is slow | reported to its master, which drops it from the in-sync set if enough others remain |
//!
//! Each of these problems also counts as a *write failure*: for `WRITE_FAILURE_PENALTY_MS`, `Heartbeat::can_write` is
//! false for that member, and elections avoid it.
//!
//! No failover helps if all members have the same problem. So a disk is slow only in comparison with the others, and a
//! master is replaced only if a slave is healthier. Replacing a healthy master by mistake loses no messages, because
//! the new master takes over only when the old one can no longer accept sends.

use std::collections::BTreeMap;

use minimq_protocol::header::ReportMemberRequest;
use minimq_protocol::replication::member_health::{
    HUNG_AFTER_MS, HealthSample, SyncTimes, UnhealthyMembers,
};

use super::decide::{Decision, WRITE_FAILURE_PENALTY_MS, elect_successor};
use super::heartbeats::{Broker, Brokers};
use super::state::BrokerSet;

/// A disk is slow only if its syncs take longer than this, and [`SLOW_FACTOR`] times as long as those of other members.
const SLOW_SYNC_US: i64 = 20_000;
const SLOW_FACTOR: i64 = 5;
/// A slow member counts as healthy again after `WRITE_FAILURE_PENALTY_MS` without slow syncs. Each relapse doubles that
/// time, at most this many times.
const MAX_DOUBLINGS: u32 = 4;
/// The count of relapses is reset once a member has been healthy for this long.
const RELAPSE_MS: i64 = 600_000;
/// A disk *stalls* if a write or sync waits for longer than this. The disk may be about to hang.
const STALL_MS: i64 = 1_000;
/// For this long after its own disk has stalled, a slave may not replace an unhealthy master. If the two share a
/// volume, the master's disk is about to recover too, and a failover would gain nothing.
const AFTER_STALL_MS: i64 = 2_000;
/// How long a master may be *isolated*: cut off from its slaves although they reach this name server.
const MAX_ISOLATION_MS: i64 = 3_000;

/// What a member's heartbeats show about its health. Times are on this name server's clock, ms.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MemberHealth {
    sample: HealthSample,
    last_stall_at_ms: Option<i64>,
    /// Since when the member has been an isolated master.
    isolated_since_ms: Option<i64>,
    /// Until when the member is reported as unreachable. This is set once it has been isolated for longer than
    /// `MAX_ISOLATION_MS`.
    unreachable_until_ms: i64,
    slowness: Option<Slowness>,
}

#[derive(Clone, Copy, Debug)]
struct Slowness {
    until_ms: i64,
    relapses: u32,
}

impl MemberHealth {
    pub(super) fn is_slow(&self, now: i64) -> bool {
        self.slowness.is_some_and(|slow| now < slow.until_ms)
    }

    pub(super) fn min_in_sync(&self) -> usize {
        usize::try_from(self.sample.min_in_sync).unwrap_or(0)
    }

    fn hangs(&self) -> bool {
        self.sample.stall_ms > HUNG_AFTER_MS
    }

    fn has_stalled_recently(&self, now: i64) -> bool {
        self.last_stall_at_ms
            .is_some_and(|then| now - then <= AFTER_STALL_MS)
    }

    fn is_isolated_too_long(&self, now: i64) -> bool {
        self.isolated_since_ms
            .is_some_and(|since| now - since > MAX_ISOLATION_MS)
    }

    fn is_unreachable(&self, now: i64) -> bool {
        now < self.unreachable_until_ms
    }

    /// What is wrong with the member, for the log.
    fn problem(&self, now: i64) -> Option<&'static str> {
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
        .find_map(|(applies, text)| applies.then_some(text))
    }

    /// The health after a heartbeat. `others` are the sync times of the other healthy members. `has_successor` means
    /// that the member is master, and a slave could take over.
    fn updated(
        self,
        sample: HealthSample,
        others: &[SyncTimes],
        has_successor: bool,
        now: i64,
    ) -> Self {
        let mut next = Self { sample, ..self };
        if sample.stall_ms > STALL_MS {
            next.last_stall_at_ms = Some(now);
        }
        // A master cannot tell whether its slaves are down or cannot reach it. So its isolation counts only while a
        // slave that could take over sends heartbeats here.
        next.isolated_since_ms =
            (sample.is_isolated && has_successor).then(|| self.isolated_since_ms.unwrap_or(now));
        if next.is_isolated_too_long(now) {
            next.unreachable_until_ms = now + WRITE_FAILURE_PENALTY_MS;
        }
        let faster_members = sample.sync_times.map_or(0, |times| {
            let is_much_faster = |other: &&SyncTimes| is_much_slower(times, **other);
            others.iter().filter(is_much_faster).count()
        });
        // A member becomes slow if two others are much faster, and stays slow while at least one is. If it took two to
        // stay slow, a slow member would count as healthy as soon as one of the fast members stopped.
        if faster_members >= 2 || faster_members == 1 && self.is_slow(now) {
            let relapses = match self.slowness {
                Some(last) if now < last.until_ms => last.relapses,
                Some(last) if now < last.until_ms + RELAPSE_MS => last.relapses + 1,
                _ => 0,
            };
            next.slowness = Some(Slowness {
                until_ms: now + (WRITE_FAILURE_PENALTY_MS << relapses.min(MAX_DOUBLINGS)),
                relapses,
            });
        }
        next
    }
}

/// Whether `disk` is much slower than `other`, either in all its recent syncs or in how long sends wait for it. The
/// figures of `disk` (`min_us`, `recurring_wait_us`) ignore a single stall, so a stall of both disks makes neither look
/// slow.
fn is_much_slower(disk: SyncTimes, other: SyncTimes) -> bool {
    let exceeds = |us, other_us: i64| us > SLOW_SYNC_US.max(other_us.saturating_mul(SLOW_FACTOR));
    let other_wait_us = other.wait_us.map(|us| us.max(other.median_us));
    exceeds(disk.min_us, other.median_us)
        || other_wait_us.is_some_and(|other_us| exceeds(disk.recurring_wait_us, other_us))
}

pub(super) fn live_members<'b>(
    set: &'b BrokerSet,
    brokers: &'b BTreeMap<i64, Broker>,
    now: i64,
) -> impl Iterator<Item = (i64, &'b Broker)> {
    let all = brokers.iter().map(|(id, broker)| (*id, broker));
    all.filter(move |(id, broker)| {
        set.members.get(id) == Some(&broker.member)
            && broker.is_alive(now)
            && !broker.heartbeat.leaving
    })
}

impl Brokers {
    /// Records the health sample of a heartbeat. Returns whether the member is a slow master that has to hand over.
    pub(crate) fn update_health(
        &mut self,
        report: &ReportMemberRequest<'_>,
        sample: HealthSample,
        set: &BrokerSet,
        now: i64,
    ) -> bool {
        let (name, id) = (report.broker_name, report.broker_id);
        let Some(brokers) = self.sets.get(name) else {
            return false;
        };
        let others: Vec<SyncTimes> = live_members(set, brokers, now)
            .filter(|(other, broker)| *other != id && broker.health.problem(now).is_none())
            .filter_map(|(_, broker)| broker.health.sample.sync_times)
            .collect();
        let is_master = (set.master, set.epoch) == (Some(id), report.epoch);
        // A successor must itself have had no recent problem (`can_write`). Otherwise, if no member could reach any
        // other, each new master would be found isolated in turn, and the role would rotate forever.
        let has_successor = is_master
            && self
                .successors(set, brokers, now)
                .any(|(_, slave)| slave.heartbeat.can_write());
        let Some(broker) = self.sets.get_mut(name).and_then(|set| set.get_mut(&id)) else {
            return false;
        };
        let before = broker.health;
        broker.health = before.updated(sample, &others, has_successor, now);
        let Some(problem) = broker.health.problem(now) else {
            return false;
        };
        if before.problem(now) != Some(problem) {
            let address = report.broker_addr;
            tracing::warn!("the member of {name} at {address} is sick: {problem}");
        }
        broker.heartbeat.last_write_failure_ms = Some(now);
        // `record_write_failure` returns whether the member is master and another broker can replace it.
        broker.health.is_slow(now) && self.record_write_failure(report, set, now)
    }

    pub(crate) fn unhealthy_members(&self, set: &str, now: i64) -> UnhealthyMembers {
        let ids = |is_affected: fn(&MemberHealth, i64) -> bool| {
            let members = self.sets.get(set).into_iter().flatten();
            let affected = members.filter(|(_, broker)| is_affected(&broker.health, now));
            affected.map(|(id, _)| *id).collect()
        };
        let mut unhealthy = UnhealthyMembers::default();
        unhealthy.slow = ids(MemberHealth::is_slow);
        unhealthy.unreachable = ids(MemberHealth::is_unreachable);
        unhealthy
    }

    /// The in-sync slaves that could replace an unhealthy master now.
    fn successors<'b>(
        &'b self,
        set: &'b BrokerSet,
        brokers: &'b BTreeMap<i64, Broker>,
        now: i64,
    ) -> impl Iterator<Item = (i64, &'b Broker)> {
        live_members(set, brokers, now).filter(move |(id, broker)| {
            let follows_master = set.master != Some(*id) && broker.heartbeat.epoch == set.epoch;
            follows_master
                && set.in_sync.contains(id)
                && broker.heartbeat.intact
                && !broker.health.has_stalled_recently(now)
                && !self.is_suspected(broker)
        })
    }

    pub(super) fn replace_unhealthy_master(
        &self,
        set: &BrokerSet,
        brokers: &BTreeMap<i64, Broker>,
        now: i64,
    ) -> Option<Decision> {
        let (id, master) =
            live_members(set, brokers, now).find(|(id, _)| set.master == Some(*id))?;
        let hangs = master.health.hangs();
        // The isolation counts only up to the master's last heartbeat, because it may have ended since.
        if !hangs && !master.health.is_isolated_too_long(master.heartbeat.at_ms) {
            return None;
        }
        let successors = self.successors(set, brokers, now);
        let successors = successors
            .map(|(id, slave)| (id, &slave.heartbeat))
            .collect();
        let stuck_master = None;
        let mut decision = elect_successor(set, &successors, stuck_master);
        let Decision::Elect { in_sync, .. } = &mut decision else {
            return None;
        };
        // If the new master would be the only in-sync member, keep the isolated old master in sync too. The old master
        // has all acknowledged messages, and may be able to connect to the new one even though connections in the other
        // direction have failed.
        if !hangs && in_sync.len() == 1 && master.heartbeat.intact {
            in_sync.insert(id);
        }
        Some(decision)
    }
}

#[cfg(test)]
mod tests;
