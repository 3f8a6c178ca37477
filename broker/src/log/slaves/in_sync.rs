//! Decides which slaves are in sync and how much of the log is confirmed. Uses no connection, disk or clock.
//!
//! A slave *counts* once it has nearly caught up, until it has lagged for `haMaxTimeSlaveNotCatchup`. The log is
//! *confirmed* up to the offset that all counting slaves have reached; this offset never decreases. Consumers read only
//! confirmed messages, and a send completes when its message is confirmed. A counting slave that has all confirmed
//! messages is *in sync*. If no slave counts, the master is *alone*, and its whole log is confirmed. After a start
//! ([`InSync::resume`]) the master first gives its slaves `haMaxTimeSlaveNotCatchup` to reconnect.
//!
//! With fewer than `minInSyncReplicas`, master included, nothing more is confirmed.
//!
//! If the set elects its master, one of the in-sync set on which the name servers agree may take over at any time. So all of
//! these count too, and a slave that is late counts until the name servers have removed it ([`InSync::agree`]).
//! A slave whose disk they find slow counts only while the others do not suffice ([`InSync::set_slow`]).

use std::collections::BTreeSet;
use std::time::Duration;

use minimq_store::Member;

/// A slave starts to count when its lag is within this fraction of the maximum lag. Confirmations stall until it has
/// caught up.
const NEAR: u32 = 8;
/// In an elected set, a slave that still answers may lag this long, so that one sync of 2 s changes nothing. Sends time out after 3 s.
const MAX_LAG_OF_ONE_SYNC: Duration = Duration::from_millis(2_500);

/// The inputs of a decision, apart from the slaves' acknowledgements.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Now {
    /// End of the master's log.
    pub(crate) end: i64,
    /// Monotonic time, from an arbitrary origin.
    pub(crate) time: Duration,
    /// `haMaxTimeSlaveNotCatchup`.
    pub(crate) patience: Duration,
    /// `minInSyncReplicas`.
    pub(crate) least: usize,
}

impl Now {
    fn is_within(&self, then: Duration, limit: Duration) -> bool {
        self.time.saturating_sub(then) <= limit
    }
}

/// The slaves of a master that may be in sync.
#[derive(Debug, Default)]
pub(crate) struct InSync {
    slaves: Vec<Known>,
    confirmed: i64,
    /// When this master started with unconfirmed messages; `None` once a slave counts or the wait has expired.
    resumed: Option<Duration>,
    agreed: Option<Agreed>,
    /// When this master began.
    begun: Duration,
    /// Whether slaves had the time to connect since then.
    had_time: bool,
    /// The members whose disks are slow, by `brokerId`.
    slow: Vec<i64>,
    /// When so many slaves last lagged far that the others did not suffice.
    common_stall: Option<Duration>,
}

/// The in-sync set on which the name servers agree.
#[derive(Debug, Default)]
struct Agreed {
    version: i64,
    /// The slaves in it, by `brokerId`.
    slaves: BTreeSet<i64>,
    /// The set that this master proposed instead. Each version gets only one proposal, since requests may arrive late.
    proposed: Option<BTreeSet<i64>>,
}

impl Agreed {
    fn has(&self, id: i64) -> bool {
        self.slaves.contains(&id)
            || self
                .proposed
                .as_ref()
                .is_some_and(|slaves| slaves.contains(&id))
    }
}

#[derive(Debug)]
struct Known {
    member: Member,
    /// The offset that the slave acknowledged last.
    end: i64,
    /// The time of that acknowledgement.
    heard: Duration,
    /// When the slave was last caught up.
    had_all: Option<Duration>,
    /// The master's log end at an earlier time. A slave that reaches it was caught up as of that time.
    mark: (i64, Duration),
    /// Whether the slave was caught up recently.
    keeps_up: bool,
    /// Whether it belongs in the in-sync set: it keeps up and is quick or needed, or it stalls together with the others.
    is_wanted: bool,
    /// It has said that it stops.
    leaves: bool,
}

impl Known {
    fn may_take_over(&self, agreed: Option<&Agreed>) -> bool {
        agreed.is_some_and(|agreed| agreed.has(self.member.broker_id))
    }
}

impl InSync {
    /// Records that a slave has acknowledged the log up to `end`.
    pub(crate) fn hears(&mut self, member: Member, end: i64, now: &Now) {
        let place = self.slaves.iter().position(|slave| slave.member == member);
        let place = place.unwrap_or_else(|| {
            self.slaves.push(Known {
                member,
                end,
                heard: now.time,
                had_all: None,
                mark: (now.end, now.time),
                keeps_up: false,
                is_wanted: false,
                leaves: false,
            });
            self.slaves.len() - 1
        });
        if let Some(slave) = self.slaves.get_mut(place) {
            slave.end = end;
            slave.heard = now.time;
            if end >= slave.mark.0 {
                slave.had_all = slave.had_all.max(Some(slave.mark.1));
                slave.mark = (now.end, now.time);
            }
            if end >= now.end {
                slave.had_all = Some(now.time);
            }
        }
        self.pass(now);
    }

    /// A slave is about to stop: it need not lag before it is removed.
    pub(crate) fn leaves(&mut self, member: Member) {
        self.slaves
            .iter_mut()
            .filter(|slave| slave.member == member)
            .for_each(|slave| slave.leaves = true);
    }

    /// A slave has connected.
    pub(crate) fn returns(&mut self, member: Member) {
        for slave in self
            .slaves
            .iter_mut()
            .filter(|slave| slave.member == member && slave.leaves)
        {
            slave.leaves = false;
            slave.had_all = None;
        }
    }

    /// Whether confirmations wait for a slave.
    pub(crate) fn counts(&self, member: Member) -> bool {
        self.counting().any(|slave| slave.member == member)
    }

    /// This broker becomes master.
    pub(crate) fn begin(&mut self, now: &Now) {
        self.begun = now.time;
        self.had_time = false;
    }

    /// A master begins whose consumers have seen the log up to `shown`.
    pub(crate) fn resume(&mut self, shown: i64, now: &Now) {
        self.confirmed = shown;
        // In an elected set, the name servers know which slaves were in sync.
        self.resumed = (shown < now.end && self.agreed.is_none()).then_some(now.time);
    }

    /// The name servers agree on these slaves, by `brokerId`.
    pub(crate) fn agree(&mut self, version: i64, slaves: BTreeSet<i64>) {
        if self
            .agreed
            .as_ref()
            .is_none_or(|agreed| agreed.version < version)
        {
            self.agreed = Some(Agreed {
                version,
                slaves,
                proposed: None,
            });
        }
    }

    /// The name servers find the disks of these members slow, by `brokerId`.
    pub(crate) fn set_slow(&mut self, slow: Vec<i64>) {
        self.slow = slow;
    }

    /// The slaves that this master wants in the in-sync set, and the version that they are to replace.
    pub(crate) fn propose(&mut self, least: usize) -> Option<(i64, BTreeSet<i64>)> {
        // A slave that lacks confirmed messages must not be elected.
        let has_all = |slave: &&Known| {
            let is_in = |agreed: &Agreed| agreed.slaves.contains(&slave.member.broker_id);
            slave.end >= self.confirmed || self.agreed.as_ref().is_some_and(is_in)
        };
        let wanted = self.slaves.iter().filter(|slave| slave.is_wanted);
        let wanted = wanted.filter(has_all);
        let mut wanted: BTreeSet<i64> = wanted.map(|slave| slave.member.broker_id).collect();
        let agreed = self.agreed.as_mut()?;
        if !self.had_time {
            let leaves = |id: &&i64| {
                self.slaves
                    .iter()
                    .any(|slave| slave.leaves && slave.member.broker_id == **id)
            };
            wanted.extend(agreed.slaves.iter().filter(|id| !leaves(id)));
        }
        // With too few in sync nothing is acknowledged, so the absent slaves keep all that was. Removing them would gain nothing,
        // and leave nobody to elect if this master is lost.
        if wanted.len() + 1 < least {
            wanted.extend(&agreed.slaves);
        }
        if wanted != agreed.slaves {
            agreed.proposed.get_or_insert(wanted);
        }
        let wanted = agreed.proposed.as_ref().unwrap_or(&agreed.slaves);
        Some((agreed.version, wanted.clone()))
    }

    /// Whether the name servers still have to agree on what this master proposes.
    pub(crate) fn proposes_change(&self) -> bool {
        let agreed = self.agreed.as_ref();
        agreed.is_some_and(|agreed| agreed.proposed.is_some())
    }

    /// The slaves that may become master, by `brokerId`.
    pub(crate) fn may_take_over(&self) -> impl Iterator<Item = i64> {
        let agreed = self.agreed.iter();
        agreed.flat_map(|agreed| {
            agreed
                .slaves
                .iter()
                .chain(agreed.proposed.iter().flatten())
                .copied()
        })
    }

    /// Whether the name servers count on a slave that has not connected yet.
    fn lacks_one(&self) -> bool {
        let is_known = |id| self.slaves.iter().any(|slave| slave.member.broker_id == id);
        self.may_take_over().any(|id| !is_known(id))
    }

    /// Updates the set and the confirmed offset for the current time.
    pub(crate) fn pass(&mut self, now: &Now) {
        if self.limit(now.least).is_none() {
            self.confirm(now.end);
        }
        self.had_time = !now.is_within(self.begun, now.patience);
        self.choose_slaves(now);
        let is_awaited = |since| self.is_alone() && now.is_within(since, now.patience);
        self.resumed = self.resumed.filter(|since| is_awaited(*since));
        let has_enough = self.counting().count() + 1 >= now.least;
        if has_enough && self.resumed.is_none() && !self.lacks_one() {
            let least = self.counting().map(|slave| slave.end).min();
            self.confirm(least.unwrap_or(now.end));
        }
    }

    /// Decides which slaves keep up, and which belong in the in-sync set.
    fn choose_slaves(&mut self, now: &Now) {
        let lags_at_most =
            |slave: &Known, limit| slave.had_all.is_some_and(|then| now.is_within(then, limit));
        let answers = |slave: &Known| !slave.leaves && now.is_within(slave.heard, now.patience);
        let agreed = self.agreed.as_ref();
        let max_lag = match agreed {
            Some(_) => now.patience.max(MAX_LAG_OF_ONE_SYNC),
            None => now.patience,
        };
        self.slaves.retain(|slave| {
            now.is_within(slave.heard, now.patience) || slave.may_take_over(agreed)
        });
        for slave in &mut self.slaves {
            let limit = if slave.keeps_up {
                max_lag
            } else {
                now.patience / NEAR
            };
            slave.keeps_up = answers(slave) && lags_at_most(slave, limit);
        }

        // If all disks stall, slaves reach the limit and recover a moment apart. Neither moment must cost one of them its place.
        let are_far_from_limit = |slave: &&Known| lags_at_most(slave, max_lag * 4 / 5);
        if self.slaves.iter().filter(are_far_from_limit).count() + 1 < now.least {
            self.common_stall = Some(now.time);
        }
        let all_stall = self
            .common_stall
            .is_some_and(|then| now.is_within(then, now.patience));

        let is_quick =
            |slave: &Known| slave.keeps_up && !self.slow.contains(&slave.member.broker_id);
        let quick = self.slaves.iter().filter(|slave| is_quick(slave)).count();
        // A slow second copy is better than none, also where `minInSyncReplicas` does not ask for it.
        let needs_slow = quick + 1 < now.least.max(2);
        for slave in &mut self.slaves {
            slave.is_wanted = is_quick(slave)
                || needs_slow && slave.keeps_up
                || all_stall && answers(slave) && slave.may_take_over(agreed);
        }
    }

    /// Consumers may have seen the log up to `end`.
    pub(crate) fn confirm(&mut self, end: i64) {
        self.confirmed = self.confirmed.max(end);
    }

    fn counting(&self) -> impl Iterator<Item = &Known> {
        self.slaves
            .iter()
            .filter(|slave| slave.is_wanted || slave.may_take_over(self.agreed.as_ref()))
    }

    /// The slaves in sync. In an elected set the name servers must have agreed, since a slave cannot take over before
    /// that.
    pub(crate) fn members(&self) -> impl Iterator<Item = Member> {
        let agreed = self.agreed.as_ref();
        let is_agreed = move |slave: &&Known| {
            agreed.is_none_or(|agreed| agreed.slaves.contains(&slave.member.broker_id))
        };
        let in_sync = self.counting().filter(is_agreed);
        let in_sync = in_sync.filter(|slave| slave.end >= self.confirmed);
        in_sync.map(|slave| slave.member)
    }

    /// How many brokers are in sync, the master among them.
    pub(crate) fn brokers(&self) -> usize {
        self.members().count() + 1
    }

    /// The offset up to which consumers may read; `None`: no limit.
    pub(crate) fn limit(&self, least: usize) -> Option<i64> {
        (!self.is_alone() || least > 1 || self.resumed.is_some()).then_some(self.confirmed)
    }

    /// Whether no slave counts.
    pub(crate) fn is_alone(&self) -> bool {
        self.counting().next().is_none() && !self.lacks_one()
    }

    /// The offset up to which sends are complete, because enough in-sync slaves have their messages.
    pub(crate) fn copied(&self, least: usize) -> i64 {
        if self.brokers() >= least.max(2) {
            self.confirmed
        } else {
            0
        }
    }
}

/// A master relies on a lease for nine tenths of its time, since clocks differ in speed.
pub(crate) fn relied_on(lease: Duration) -> Duration {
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

    /// After so many ms, with the master's log that long. Slaves may lag 800 ms, and begin to count at 100 ms.
    fn at(ms: u64, end: i64) -> Now {
        Now {
            end,
            time: Duration::from_millis(ms),
            patience: Duration::from_millis(800),
            least: 1,
        }
    }

    fn members(set: &InSync) -> Vec<i64> {
        set.members().map(|member| member.broker_id).collect()
    }

    #[test]
    fn a_message_is_confirmed_when_all_in_sync_slaves_have_it() {
        let mut set = InSync::default();
        set.pass(&at(0, 50));
        assert_eq!((set.limit(1), set.copied(1)), (None, 0), "alone");
        set.hears(A, 50, &at(10, 50));
        set.hears(B, 50, &at(20, 70));
        assert_eq!((set.limit(1), members(&set)), (Some(50), vec![1]));
        set.hears(B, 70, &at(30, 70));
        assert_eq!((set.copied(1), members(&set)), (50, vec![1, 2]));
        set.hears(A, 65, &at(40, 70));
        assert_eq!(set.copied(1), 65, "the slower one decides");
        set.hears(A, 60, &at(50, 70));
        assert_eq!(set.copied(1), 65, "it never goes back");
        assert_eq!(members(&set), [2], "it lost its end");
    }

    #[test]
    fn a_lagging_slave_does_not_count() {
        let mut set = InSync::default();
        set.hears(A, 10, &at(0, 1000));
        assert_eq!(set.limit(1), None);
        // It has what was there 200 ms ago, and then 100 ms ago.
        set.hears(A, 1000, &at(200, 2000));
        assert_eq!(set.limit(1), None);
        set.hears(A, 2000, &at(300, 3000));
        assert_eq!((set.limit(1), set.copied(1)), (Some(3000), 0));
        set.hears(A, 3000, &at(310, 3010));
        assert_eq!(set.copied(1), 3000);
        // If the slave is silent, sends wait until it exceeds the maximum lag.
        set.pass(&at(1100, 4000));
        assert_eq!(set.limit(1), Some(3000));
        set.pass(&at(1111, 4000));
        assert_eq!((set.limit(1), set.copied(1)), (None, 0));
    }

    #[test]
    fn after_a_start_slaves_have_time_to_come_back() {
        let mut set = InSync::default();
        set.resume(40, &at(0, 50));
        set.pass(&at(800, 50));
        assert_eq!((set.limit(1), set.is_alone()), (Some(40), true));
        let mut late = InSync::default();
        late.resume(40, &at(0, 50));
        late.pass(&at(801, 50));
        assert_eq!(late.limit(1), None, "none came");
        set.hears(A, 45, &at(800, 50));
        assert_eq!(set.limit(1), Some(40), "it lacks some");
        set.hears(A, 50, &at(800, 50));
        assert_eq!(set.limit(1), Some(50));
    }

    #[test]
    fn a_slave_that_may_be_elected_counts_until_the_name_servers_have_removed_it() {
        let ids = |all: &[i64]| all.iter().copied().collect::<BTreeSet<_>>();
        let mut set = InSync::default();
        set.begin(&at(0, 50));
        set.agree(4, ids(&[1]));
        set.resume(50, &at(0, 50));
        set.pass(&at(10, 60));
        assert_eq!(
            (set.limit(1), set.copied(1)),
            (Some(50), 0),
            "1 has not come yet"
        );
        assert_eq!(set.propose(1), Some((4, ids(&[1]))), "it has time to come");
        set.hears(A, 60, &at(20, 60));
        set.hears(B, 60, &at(30, 60));
        assert_eq!((set.limit(1), members(&set)), (Some(60), vec![1]));
        // One keeps up, and lacks confirmed messages.
        set.hears(member(3), 0, &at(31, 50));
        set.hears(member(3), 50, &at(32, 60));
        assert_eq!(set.propose(1), Some((4, ids(&[1, 2]))));
        // Both are late. They count, and the same proposal is repeated.
        set.pass(&at(2_000, 70));
        assert_eq!((set.limit(1), set.copied(1)), (Some(60), 60));
        assert_eq!(set.propose(1), Some((4, ids(&[1, 2]))));
        set.agree(5, ids(&[1, 2]));
        assert_eq!(set.propose(1), Some((5, ids(&[]))));
        set.pass(&at(2_010, 70));
        assert_eq!(set.limit(1), Some(60));
        set.agree(6, ids(&[]));
        set.pass(&at(2_020, 70));
        assert_eq!((set.limit(1), set.is_alone()), (None, true));
        set.agree(5, ids(&[1]));
        assert_eq!(set.propose(1), Some((6, ids(&[]))), "an old answer");
    }

    #[test]
    fn the_in_sync_set_does_not_shrink_below_what_sends_need() {
        let mut set = InSync::default();
        set.agree(1, [1, 2].into());
        set.hears(A, 50, &at(0, 50));
        set.hears(B, 50, &at(0, 50));
        set.pass(&at(2_000, 60));
        assert_eq!(
            set.propose(2),
            Some((1, [1, 2].into())),
            "both can still be elected"
        );
        set.hears(B, 60, &at(2_010, 60));
        assert_eq!(set.propose(2), Some((1, [2].into())));
    }

    #[test]
    fn a_slow_slave_is_removed_and_is_back_as_soon_as_it_is_needed() {
        let mut set = InSync::default();
        set.agree(1, [1, 2].into());
        set.set_slow(vec![1]);
        set.hears(A, 50, &at(1_000, 50));
        set.hears(B, 60, &at(1_010, 60));
        assert_eq!(set.propose(2), Some((1, [2].into())));
        assert_eq!(set.copied(2), 50, "it may still be elected");
        set.agree(2, [2].into());
        set.pass(&at(1_020, 60));
        assert_eq!(set.copied(2), 60);
        set.leaves(B);
        set.hears(A, 60, &at(1_030, 60));
        assert_eq!(set.propose(2), Some((2, [1].into())));
    }

    #[test]
    fn a_slave_that_answers_during_one_long_sync_stays_in_sync() {
        let mut set = InSync::default();
        set.agree(1, [1, 2].into());
        set.hears(A, 50, &at(0, 50));
        set.hears(B, 50, &at(0, 50));
        for ms in (200..=2_600).step_by(200) {
            assert_eq!(set.propose(2), Some((1, [1, 2].into())), "before {ms} ms");
            set.hears(A, 50, &at(ms, 60));
            set.hears(B, 60, &at(ms, 60));
        }
        assert_eq!(set.propose(2), Some((1, [2].into())));
    }

    #[test]
    fn a_slave_that_stops_is_removed_at_once() {
        let mut set = InSync::default();
        set.hears(A, 50, &at(0, 50));
        set.hears(B, 50, &at(0, 50));
        set.leaves(A);
        set.hears(A, 50, &at(1, 50));
        set.hears(B, 60, &at(2, 60));
        assert_eq!((set.counts(A), set.copied(1)), (false, 60));
        set.returns(A);
        set.hears(A, 60, &at(3, 60));
        assert_eq!(members(&set), [1, 2]);
    }

    #[test]
    fn nothing_is_confirmed_while_too_few_are_in_sync() {
        let two = |ms, end| Now {
            least: 2,
            ..at(ms, end)
        };
        let mut set = InSync::default();
        set.confirm(100);
        set.pass(&two(0, 100));
        assert_eq!(set.limit(2), Some(100));
        set.pass(&two(10, 200));
        assert_eq!((set.limit(2), set.copied(2)), (Some(100), 0));
        set.hears(A, 200, &two(20, 200));
        assert_eq!((set.limit(2), set.copied(2)), (Some(200), 200));
        assert_eq!(set.copied(3), 0);
        set.pass(&two(900, 300));
        assert_eq!((set.limit(2), set.copied(2)), (Some(200), 0));
    }
}
