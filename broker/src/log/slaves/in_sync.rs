//! Decides which slaves are in sync and how much of the log is confirmed. Uses no connection, disk or clock.
//!
//! A slave *counts* if confirmations wait for it. It starts to count when it has nearly caught up, and stops when it
//! has lagged for `haMaxTimeSlaveNotCatchup`. A counting slave that has all confirmed messages is *in sync*.
//!
//! The log is confirmed up to the offset that all counting slaves have reached, and this offset never decreases. If no
//! slave counts, the master is *alone*, and its whole log is confirmed. But a master that starts with unconfirmed
//! messages ([`InSync::resume`]) first waits up to `haMaxTimeSlaveNotCatchup` for a slave.
//!
//! With fewer than `minInSyncReplicas` brokers, the master included, nothing more is confirmed.
//!
//! If the name servers elect the master, they keep the authoritative in-sync set. The master asks for a change with
//! `propose`, and learns the result through `apply_committed`. A slave then counts for either of two reasons:
//!
//! - It is *eligible*: this master wants it in the set, normally because it keeps up. If the name servers find its disk
//!   slow, it is eligible only while there are too few other slaves.
//! - It is *electable*: it is in the committed set, or in a pending proposal. It may take over at any time, so a record
//!   is confirmed only once this slave has it.
//!
//! So a joining slave counts before it is proposed, and a lagging slave counts until the name servers have committed
//! its removal.

use std::collections::BTreeSet;
use std::time::Duration;

use minimq_store::Member;

/// A slave starts to count when its lag is at most `haMaxTimeSlaveNotCatchup` divided by this, plus the time of
/// `UNAVOIDABLE_SYNCS` fsyncs. The limit is low, because once a slave counts, confirmations stall until it has caught
/// up.
const JOIN_LAG_DIVISOR: u32 = 8;
/// Under load, a new message waits for this many fsyncs on a slave: the one that is running, and then its own.
const UNAVOIDABLE_SYNCS: u32 = 2;
/// The lower bound of the lag limit if masters are elected. It is long enough that a single fsync of 2 s does not
/// remove a responsive slave, and shorter than the producers' send timeout of 3 s.
const MIN_LAG_LIMIT_WITH_ELECTIONS: Duration = Duration::from_millis(2_500);

/// What `InSync` needs to know besides the slaves' acknowledgements.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SyncInputs {
    /// End of the master's log.
    pub(crate) end: i64,
    /// Monotonic time, from an arbitrary origin.
    pub(crate) time: Duration,
    /// `haMaxTimeSlaveNotCatchup`.
    pub(crate) max_lag: Duration,
    /// `minInSyncReplicas`, which counts the master too.
    pub(crate) min_in_sync: usize,
}

impl SyncInputs {
    fn is_within(&self, then: Duration, limit: Duration) -> bool {
        self.time.saturating_sub(then) <= limit
    }
}

#[derive(Debug, Default)]
pub(crate) struct InSync {
    slaves: Vec<SlaveProgress>,
    confirmed: i64,
    /// When this master started with unconfirmed messages; `None` once a slave counts or the wait has expired.
    awaiting_slaves_since: Option<Duration>,
    /// `None` unless the name servers elect the master.
    committed: Option<CommittedSet>,
    master_since: Duration,
    /// Whether the slaves of the committed set have had `max_lag` to connect to this new master.
    is_connect_grace_over: bool,
    /// The members whose disks are slow.
    slow_broker_ids: Vec<i64>,
    /// How long this master's own fsyncs take, if sends wait for them.
    sync_time: Duration,
    /// The last time at which so many slaves lagged that the rest could not satisfy `minInSyncReplicas`.
    last_common_stall: Option<Duration>,
}

/// The in-sync set that the name servers have committed.
#[derive(Debug, Default)]
struct CommittedSet {
    version: i64,
    /// The slaves in it, by `brokerId`.
    slaves: BTreeSet<i64>,
    /// The set that this master has proposed as the next version. It makes only one proposal for each version, since an
    /// earlier request may still arrive late.
    proposed: Option<BTreeSet<i64>>,
}

impl CommittedSet {
    fn has(&self, id: i64) -> bool {
        self.slaves.contains(&id)
            || self
                .proposed
                .as_ref()
                .is_some_and(|slaves| slaves.contains(&id))
    }
}

#[derive(Debug)]
struct SlaveProgress {
    member: Member,
    end: i64,
    last_ack_time: Duration,
    last_caught_up: Option<Duration>,
    /// A sample of the master's log end, and its time. Under steady load a slave may never reach the current end, so
    /// its lag is measured against this sample. Once the slave reaches the sampled offset, `last_caught_up` advances to
    /// the sampled time, and a new sample is taken.
    catch_up_target: (i64, Duration),
    keeps_up: bool,
    is_eligible: bool,
    is_leaving: bool,
}

impl SlaveProgress {
    fn is_electable(&self, committed: Option<&CommittedSet>) -> bool {
        committed.is_some_and(|committed| committed.has(self.member.broker_id))
    }
}

impl InSync {
    pub(crate) fn record_ack(&mut self, member: Member, end: i64, inputs: &SyncInputs) {
        let index = self.slaves.iter().position(|slave| slave.member == member);
        let index = index.unwrap_or_else(|| {
            self.slaves.push(SlaveProgress {
                member,
                end,
                last_ack_time: inputs.time,
                last_caught_up: None,
                catch_up_target: (inputs.end, inputs.time),
                keeps_up: false,
                is_eligible: false,
                is_leaving: false,
            });
            self.slaves.len() - 1
        });
        if let Some(slave) = self.slaves.get_mut(index) {
            slave.end = end;
            slave.last_ack_time = inputs.time;
            let (sampled_end, sampled_time) = slave.catch_up_target;
            if end >= sampled_end {
                slave.last_caught_up = slave.last_caught_up.max(Some(sampled_time));
                slave.catch_up_target = (inputs.end, inputs.time);
            }
            if end >= inputs.end {
                slave.last_caught_up = Some(inputs.time);
            }
        }
        self.update(inputs);
    }

    /// Marks a slave that is about to stop, so that it is removed without waiting for it to lag.
    pub(crate) fn mark_leaving(&mut self, member: Member) {
        self.slaves
            .iter_mut()
            .filter(|slave| slave.member == member)
            .for_each(|slave| slave.is_leaving = true);
    }

    pub(crate) fn mark_reconnected(&mut self, member: Member) {
        for slave in self
            .slaves
            .iter_mut()
            .filter(|slave| slave.member == member && slave.is_leaving)
        {
            slave.is_leaving = false;
            slave.last_caught_up = None;
        }
    }

    pub(crate) fn counts(&self, member: Member) -> bool {
        self.counting_slaves().any(|slave| slave.member == member)
    }

    pub(crate) fn start_as_master(&mut self, inputs: &SyncInputs) {
        self.master_since = inputs.time;
        self.is_connect_grace_over = false;
    }

    /// Sets the confirmed offset of a new master, whose consumers have seen the log up to `high_watermark`.
    pub(crate) fn resume(&mut self, high_watermark: i64, inputs: &SyncInputs) {
        self.confirmed = high_watermark;
        // With elections, the committed set already names the slaves to wait for.
        self.awaiting_slaves_since =
            (high_watermark < inputs.end && self.committed.is_none()).then_some(inputs.time);
    }

    /// Applies the in-sync slaves (by `brokerId`) that the name servers have committed, unless `version` is outdated.
    pub(crate) fn apply_committed(&mut self, version: i64, slaves: BTreeSet<i64>) {
        if self
            .committed
            .as_ref()
            .is_none_or(|committed| committed.version < version)
        {
            self.committed = Some(CommittedSet {
                version,
                slaves,
                proposed: None,
            });
        }
    }

    pub(crate) fn set_slow(&mut self, slow: Vec<i64>) {
        self.slow_broker_ids = slow;
    }

    pub(crate) fn set_sync_time(&mut self, sync_time: Duration) {
        self.sync_time = sync_time;
    }

    /// The version of the committed set, and the slaves that this master wants in the next version. `None` without
    /// elections.
    pub(crate) fn propose(&mut self, min_in_sync: usize) -> Option<(i64, BTreeSet<i64>)> {
        // Add a new slave only if it has all confirmed messages, since any member may be elected.
        let may_be_member = |slave: &&SlaveProgress| {
            let is_listed_in =
                |committed: &CommittedSet| committed.slaves.contains(&slave.member.broker_id);
            slave.end >= self.confirmed || self.committed.as_ref().is_some_and(is_listed_in)
        };
        let desired = self.slaves.iter().filter(|slave| slave.is_eligible);
        let desired = desired.filter(may_be_member);
        let mut desired: BTreeSet<i64> = desired.map(|slave| slave.member.broker_id).collect();
        let committed = self.committed.as_mut()?;
        // A new master keeps the committed slaves in the set until they have had time to connect, unless they are
        // shutting down. It does so only if the set has a slave to spare (`min_in_sync` counts the master). Otherwise
        // sends would wait for an absent slave, although a slave outside the set may be ready to replace it.
        if !self.is_connect_grace_over && committed.slaves.len() >= min_in_sync {
            let is_leaving = |id: &&i64| {
                self.slaves
                    .iter()
                    .any(|slave| slave.is_leaving && slave.member.broker_id == **id)
            };
            desired.extend(committed.slaves.iter().filter(|id| !is_leaving(id)));
        }
        // Remove nobody if too few brokers would remain, counting the master. Nothing is acknowledged then, so the
        // absent slaves still have every acknowledged message, and can be elected if this master is lost.
        if desired.len() + 1 < min_in_sync {
            desired.extend(&committed.slaves);
        }
        debug_assert!(
            desired.difference(&committed.slaves).all(|id| {
                self.slaves
                    .iter()
                    .any(|slave| slave.member.broker_id == *id && slave.end >= self.confirmed)
            }),
            "a slave joins only with all confirmed messages"
        );
        if desired != committed.slaves {
            committed.proposed.get_or_insert(desired);
        }
        let desired = committed.proposed.as_ref().unwrap_or(&committed.slaves);
        Some((committed.version, desired.clone()))
    }

    pub(crate) fn proposes_change(&self) -> bool {
        let committed = self.committed.as_ref();
        committed.is_some_and(|committed| committed.proposed.is_some())
    }

    /// By `brokerId`.
    pub(crate) fn electable_slaves(&self) -> impl Iterator<Item = i64> {
        let committed = self.committed.iter();
        committed.flat_map(|committed| {
            committed
                .slaves
                .iter()
                .chain(committed.proposed.iter().flatten())
                .copied()
        })
    }

    /// Whether an electable slave has not acknowledged anything yet.
    fn has_missing_slave(&self) -> bool {
        let is_known = |id| self.slaves.iter().any(|slave| slave.member.broker_id == id);
        self.electable_slaves().any(|id| !is_known(id))
    }

    pub(crate) fn update(&mut self, inputs: &SyncInputs) {
        let confirmed_before = self.confirmed;
        // While the master is alone, consumers may read its whole log. Confirm all of it before a slave starts to
        // count, so that the confirmed offset is never below what they have read.
        if self.confirmed_limit(inputs.min_in_sync).is_none() {
            self.confirm(inputs.end);
        }
        self.is_connect_grace_over = !inputs.is_within(self.master_since, inputs.max_lag);
        self.choose_slaves(inputs);
        let is_awaited = |since| self.is_alone() && inputs.is_within(since, inputs.max_lag);
        self.awaiting_slaves_since = self
            .awaiting_slaves_since
            .filter(|since| is_awaited(*since));
        let has_enough = self.counting_slaves().count() + 1 >= inputs.min_in_sync;
        if has_enough && self.awaiting_slaves_since.is_none() && !self.has_missing_slave() {
            let min_acked = self.counting_slaves().map(|slave| slave.end).min();
            self.confirm(min_acked.unwrap_or(inputs.end));
        }
        self.assert_confirmed(confirmed_before, inputs);
    }

    /// Checks in debug builds that the confirmed offset may have moved from `before` to its present value.
    fn assert_confirmed(&self, before: i64, inputs: &SyncInputs) {
        debug_assert!(
            [before, self.confirmed, inputs.end].is_sorted(),
            "{before} was confirmed, and the log ends at {}: {self:?}",
            inputs.end
        );
        if self.confirmed == before {
            return;
        }
        let holders = || {
            let slaves = self
                .slaves
                .iter()
                .filter(|slave| slave.end >= self.confirmed);
            slaves.map(|slave| slave.member.broker_id)
        };
        debug_assert!(
            (self.electable_slaves()).all(|id| holders().any(|holder| holder == id)),
            "a slave that may be elected lacks a confirmed record: {self:?}"
        );
        debug_assert!(
            holders().count() + 1 >= inputs.min_in_sync,
            "a confirmed record has fewer than {} copies: {self:?}",
            inputs.min_in_sync
        );
    }

    fn choose_slaves(&mut self, inputs: &SyncInputs) {
        let lags_at_most = |slave: &SlaveProgress, limit| {
            slave
                .last_caught_up
                .is_some_and(|then| inputs.is_within(then, limit))
        };
        let is_responsive = |slave: &SlaveProgress| {
            !slave.is_leaving && inputs.is_within(slave.last_ack_time, inputs.max_lag)
        };
        let committed = self.committed.as_ref();
        let max_lag = match committed {
            Some(_) => inputs.max_lag.max(MIN_LAG_LIMIT_WITH_ELECTIONS),
            None => inputs.max_lag,
        };
        // Forget silent slaves, unless they may still be elected.
        self.slaves.retain(|slave| {
            inputs.is_within(slave.last_ack_time, inputs.max_lag) || slave.is_electable(committed)
        });
        let almost_max_lag = max_lag * 4 / 5;
        // Hysteresis: joining requires a much smaller lag than staying.
        let join_lag = inputs.max_lag / JOIN_LAG_DIVISOR + self.sync_time * UNAVOIDABLE_SYNCS;
        for slave in &mut self.slaves {
            let limit = if slave.keeps_up {
                max_lag
            } else {
                join_lag.min(almost_max_lag)
            };
            slave.keeps_up = is_responsive(slave) && lags_at_most(slave, limit);
        }

        // If all disks stall together, the slaves exceed the lag limit and recover at slightly different times, and
        // none should be removed for that. So record a common stall as soon as too many slaves come near the limit, and
        // keep responsive members in the set until `max_lag` after the stall.
        let is_far_from_limit = |slave: &&SlaveProgress| lags_at_most(slave, almost_max_lag);
        if self.slaves.iter().filter(is_far_from_limit).count() + 1 < inputs.min_in_sync {
            self.last_common_stall = Some(inputs.time);
        }
        let had_recent_stall = self
            .last_common_stall
            .is_some_and(|then| inputs.is_within(then, inputs.max_lag));

        let is_fast = |slave: &SlaveProgress| {
            slave.keeps_up && !self.slow_broker_ids.contains(&slave.member.broker_id)
        };
        let fast_count = self.slaves.iter().filter(|slave| is_fast(slave)).count();
        // A slow second copy is better than none, even if `minInSyncReplicas` does not ask for it.
        let needs_slow = fast_count + 1 < inputs.min_in_sync.max(2);
        for slave in &mut self.slaves {
            slave.is_eligible = is_fast(slave)
                || needs_slow && slave.keeps_up
                || had_recent_stall && is_responsive(slave) && slave.is_electable(committed);
        }
    }

    pub(crate) fn confirm(&mut self, end: i64) {
        self.confirmed = self.confirmed.max(end);
    }

    fn counting_slaves(&self) -> impl Iterator<Item = &SlaveProgress> {
        self.slaves
            .iter()
            .filter(|slave| slave.is_eligible || slave.is_electable(self.committed.as_ref()))
    }

    /// The slaves in sync. With elections, only those in the committed set, since no other slave can take over.
    pub(crate) fn members(&self) -> impl Iterator<Item = Member> {
        let committed = self.committed.as_ref();
        let is_committed = move |slave: &&SlaveProgress| {
            committed.is_none_or(|committed| committed.slaves.contains(&slave.member.broker_id))
        };
        let in_sync = self.counting_slaves().filter(is_committed);
        let in_sync = in_sync.filter(|slave| slave.end >= self.confirmed);
        in_sync.map(|slave| slave.member)
    }

    /// How many brokers are in sync, including the master.
    pub(crate) fn broker_count(&self) -> usize {
        self.members().count() + 1
    }

    /// The offset up to which consumers may read; `None`: no limit.
    pub(crate) fn confirmed_limit(&self, min_in_sync: usize) -> Option<i64> {
        (!self.is_alone() || min_in_sync > 1 || self.awaiting_slaves_since.is_some())
            .then_some(self.confirmed)
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.counting_slaves().next().is_none() && !self.has_missing_slave()
    }

    /// The log offset up to which sends count as replicated: the confirmed offset if at least `min_in_sync` brokers,
    /// including a slave, are in sync. Otherwise 0.
    pub(crate) fn replicated_offset(&self, min_in_sync: usize) -> i64 {
        if self.broker_count() >= min_in_sync.max(2) {
            self.confirmed
        } else {
            0
        }
    }
}

/// The part of a lease on which an elected master may rely: nine tenths, since clocks differ in speed.
pub(crate) fn usable_lease(lease: Duration) -> Duration {
    lease * 9 / 10
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn member(broker_id: i64) -> Member {
        Member {
            broker_id,
            store_id: 7,
        }
    }
    const A: Member = member(1);
    const B: Member = member(2);

    /// The inputs at time `ms`, when the master's log ends at `end`. A slave may lag by 800 ms, and starts to count at
    /// a lag of 100 ms.
    fn at(ms: u64, end: i64) -> SyncInputs {
        SyncInputs {
            end,
            time: Duration::from_millis(ms),
            max_lag: Duration::from_millis(800),
            min_in_sync: 1,
        }
    }

    fn members(set: &InSync) -> Vec<i64> {
        set.members().map(|member| member.broker_id).collect()
    }

    #[test]
    fn a_message_is_confirmed_when_all_in_sync_slaves_have_it() {
        let mut set = InSync::default();
        set.update(&at(0, 50));
        assert_eq!(
            (set.confirmed_limit(1), set.replicated_offset(1)),
            (None, 0),
            "alone"
        );
        set.record_ack(A, 50, &at(10, 50));
        set.record_ack(B, 50, &at(20, 70));
        assert_eq!((set.confirmed_limit(1), members(&set)), (Some(50), vec![1]));
        set.record_ack(B, 70, &at(30, 70));
        assert_eq!((set.replicated_offset(1), members(&set)), (50, vec![1, 2]));
        set.record_ack(A, 65, &at(40, 70));
        assert_eq!(set.replicated_offset(1), 65, "the slower slave decides");
        set.record_ack(A, 60, &at(50, 70));
        assert_eq!(set.replicated_offset(1), 65, "the offset never decreases");
        assert_eq!(members(&set), [2], "A has lost the end of its log");
    }

    #[test]
    fn a_lagging_slave_does_not_count() {
        let mut set = InSync::default();
        set.record_ack(A, 10, &at(0, 1000));
        assert_eq!(set.confirmed_limit(1), None);
        // The slave lags by 200 ms at its next acknowledgement, and by 100 ms at the one after.
        set.record_ack(A, 1000, &at(200, 2000));
        assert_eq!(set.confirmed_limit(1), None);
        set.record_ack(A, 2000, &at(300, 3000));
        assert_eq!(
            (set.confirmed_limit(1), set.replicated_offset(1)),
            (Some(3000), 0)
        );
        set.record_ack(A, 3000, &at(310, 3010));
        assert_eq!(set.replicated_offset(1), 3000);
        // If the slave is silent, sends wait until it exceeds the maximum lag.
        set.update(&at(1100, 4000));
        assert_eq!(set.confirmed_limit(1), Some(3000));
        set.update(&at(1111, 4000));
        assert_eq!(
            (set.confirmed_limit(1), set.replicated_offset(1)),
            (None, 0)
        );
    }

    #[test]
    fn a_slave_joins_under_load_if_slow_syncs_at_the_master_explain_its_lag() {
        for (sync_ms, joins) in [(1, false), (250, true)] {
            let mut set = InSync::default();
            set.set_sync_time(Duration::from_millis(sync_ms));
            for ms in (500..3_000).step_by(250) {
                set.record_ack(A, ms - 500, &at(ms as u64, ms));
            }
            assert_eq!(set.counts(A), joins, "{sync_ms} ms");
        }
    }

    #[test]
    fn after_a_start_slaves_have_time_to_come_back() {
        let mut set = InSync::default();
        set.resume(40, &at(0, 50));
        set.update(&at(800, 50));
        assert_eq!((set.confirmed_limit(1), set.is_alone()), (Some(40), true));
        let mut late = InSync::default();
        late.resume(40, &at(0, 50));
        late.update(&at(801, 50));
        assert_eq!(late.confirmed_limit(1), None, "no slave came in time");
        set.record_ack(A, 45, &at(800, 50));
        assert_eq!(set.confirmed_limit(1), Some(40), "A has not caught up yet");
        set.record_ack(A, 50, &at(800, 50));
        assert_eq!(set.confirmed_limit(1), Some(50));
    }

    #[test]
    fn a_slave_that_may_be_elected_counts_until_the_name_servers_have_removed_it() {
        let ids = |all: &[i64]| all.iter().copied().collect::<BTreeSet<_>>();
        let mut set = InSync::default();
        set.start_as_master(&at(0, 50));
        set.apply_committed(4, ids(&[1]));
        set.resume(50, &at(0, 50));
        set.record_ack(member(3), 0, &at(5, 50));
        set.update(&at(10, 60));
        assert_eq!(
            (set.confirmed_limit(1), set.replicated_offset(1)),
            (Some(50), 0),
            "slave 1 has not connected yet"
        );
        assert_eq!(
            set.propose(1),
            Some((4, ids(&[1]))),
            "slave 1 still has time to connect"
        );
        set.record_ack(A, 60, &at(20, 60));
        set.record_ack(B, 60, &at(30, 60));
        assert_eq!((set.confirmed_limit(1), members(&set)), (Some(60), vec![1]));
        // Slave 3 keeps up, but lacks confirmed messages.
        set.record_ack(member(3), 50, &at(32, 60));
        assert_eq!(set.propose(1), Some((4, ids(&[1, 2]))));
        // Slaves 1 and 2 are late. They still count, and the same proposal is repeated.
        set.update(&at(2_000, 70));
        assert_eq!(
            (set.confirmed_limit(1), set.replicated_offset(1)),
            (Some(60), 60)
        );
        assert_eq!(set.propose(1), Some((4, ids(&[1, 2]))));
        set.apply_committed(5, ids(&[1, 2]));
        assert_eq!(set.propose(1), Some((5, ids(&[]))));
        set.update(&at(2_010, 70));
        assert_eq!(set.confirmed_limit(1), Some(60));
        set.apply_committed(6, ids(&[]));
        set.update(&at(2_020, 70));
        assert_eq!((set.confirmed_limit(1), set.is_alone()), (None, true));
        set.apply_committed(5, ids(&[1]));
        assert_eq!(
            set.propose(1),
            Some((6, ids(&[]))),
            "an outdated version is ignored"
        );
    }

    #[test]
    fn the_in_sync_set_does_not_shrink_below_what_sends_need() {
        let mut set = InSync::default();
        set.apply_committed(1, [1, 2].into());
        set.record_ack(A, 50, &at(0, 50));
        set.record_ack(B, 50, &at(0, 50));
        set.update(&at(2_000, 60));
        assert_eq!(
            set.propose(2),
            Some((1, [1, 2].into())),
            "both can still be elected"
        );
        set.record_ack(B, 60, &at(2_010, 60));
        assert_eq!(set.propose(2), Some((1, [2].into())));
    }

    #[test]
    fn a_new_master_does_not_wait_for_its_only_slave_if_another_is_ready() {
        let mut set = InSync::default();
        set.apply_committed(1, [1].into());
        set.update(&at(10, 50));
        assert_eq!(set.propose(2), Some((1, [1].into())));
        set.record_ack(B, 50, &at(20, 50));
        assert_eq!(set.propose(2), Some((1, [2].into())));
    }

    #[test]
    fn a_slow_slave_is_removed_and_is_back_as_soon_as_it_is_needed() {
        let mut set = InSync::default();
        set.apply_committed(1, [1, 2].into());
        set.set_slow(vec![1]);
        set.record_ack(A, 50, &at(1_000, 50));
        set.record_ack(B, 60, &at(1_010, 60));
        assert_eq!(set.propose(2), Some((1, [2].into())));
        assert_eq!(
            set.replicated_offset(2),
            50,
            "the slow slave may still be elected"
        );
        set.apply_committed(2, [2].into());
        set.update(&at(1_020, 60));
        assert_eq!(set.replicated_offset(2), 60);
        set.mark_leaving(B);
        set.record_ack(A, 60, &at(1_030, 60));
        assert_eq!(set.propose(2), Some((2, [1].into())));
    }

    #[test]
    fn a_slave_that_answers_during_one_long_sync_stays_in_sync() {
        let mut set = InSync::default();
        set.apply_committed(1, [1, 2].into());
        set.record_ack(A, 50, &at(0, 50));
        set.record_ack(B, 50, &at(0, 50));
        for ms in (200..=2_600).step_by(200) {
            assert_eq!(set.propose(2), Some((1, [1, 2].into())), "before {ms} ms");
            set.record_ack(A, 50, &at(ms, 60));
            set.record_ack(B, 60, &at(ms, 60));
        }
        assert_eq!(set.propose(2), Some((1, [2].into())));
    }

    #[test]
    fn a_slave_that_stops_is_removed_at_once() {
        let mut set = InSync::default();
        set.record_ack(A, 50, &at(0, 50));
        set.record_ack(B, 50, &at(0, 50));
        set.mark_leaving(A);
        set.record_ack(A, 50, &at(1, 50));
        set.record_ack(B, 60, &at(2, 60));
        assert_eq!((set.counts(A), set.replicated_offset(1)), (false, 60));
        set.mark_reconnected(A);
        set.record_ack(A, 60, &at(3, 60));
        assert_eq!(members(&set), [1, 2]);
    }

    #[test]
    fn nothing_is_confirmed_while_too_few_are_in_sync() {
        let needing_two_at = |ms, end| SyncInputs {
            min_in_sync: 2,
            ..at(ms, end)
        };
        let mut set = InSync::default();
        set.confirm(100);
        set.update(&needing_two_at(0, 100));
        assert_eq!(set.confirmed_limit(2), Some(100));
        set.update(&needing_two_at(10, 200));
        assert_eq!(
            (set.confirmed_limit(2), set.replicated_offset(2)),
            (Some(100), 0)
        );
        set.record_ack(A, 200, &needing_two_at(20, 200));
        assert_eq!(
            (set.confirmed_limit(2), set.replicated_offset(2)),
            (Some(200), 200)
        );
        assert_eq!(set.replicated_offset(3), 0);
        set.update(&needing_two_at(900, 300));
        assert_eq!(
            (set.confirmed_limit(2), set.replicated_offset(2)),
            (Some(200), 0)
        );
    }
}
