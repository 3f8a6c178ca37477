//! The state machine that decides whether this broker is master or slave, both with configured roles and with
//! elections. It performs no I/O and reads no clock: it takes an `Event` and returns the `Action`s that the caller has
//! to execute.
//!
//! ```text
//!              elected                    lease over
//!  Following ───────────▶ Elected ───────────────────▶ Leading ◀──▶ Paused       (a slave catches up to take over)
//!    ▲  │                    │                          ▲  │  └────▶ Leaving      (slaves get the end of the log)
//!    │  └────────────────────┼── promoted by command ───┘  │           │
//!    └───────────────────────┴──── another one is master ──┴───────────┘
//! ```
//!
//! The usual sequences of events are:
//!
//! * Failover with elections: `Committed` names this slave as master. The slave stops replicating, notifies the old
//!   master (which gets `Replaced`), and leads at the first `Tick` after the lease has ended.
//! * Planned handover with elections: `StepDown` blocks the master's writes. At `Drained` it becomes a slave, and the
//!   name servers elect again.
//! * Handover with configured roles (`mqadmin electMaster`): the master gets `Pause`, and the slave catches up. Then
//!   the master gets `Yield`, and the slave gets `Promote`. If `Resume` or the end of the pause comes first, the master
//!   continues.
//!
//! With elections, two rules keep an old and a new master from acknowledging messages at the same time. Neither
//! involves the name servers:
//!
//! * The old master needs the acknowledgements of all in-sync brokers, and the new master was one of them.
//! * A slave does not become master before the lease that it has granted ends, and a master refuses messages when a
//!   slave's lease is about to expire.

use std::collections::BTreeSet;
use std::time::Duration;

use minimq_protocol::body::MASTER_ID;
use minimq_protocol::replication::epoch::generation;
use minimq_store::Beginning;

use super::master::MasterAddresses;
use super::role_files::AssignedRole;

/// A master that has stepped down asks not to be elected for this long, or until the next election.
const REELECTION_BACKOFF: Duration = Duration::from_secs(2);

/// The master and the in-sync set, as the name servers have committed them through Raft.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommittedSetState {
    pub(super) epoch: i64,
    /// Version of the in-sync set.
    pub(super) version: i64,
    /// The master's `brokerId` and addresses.
    pub(super) master: Option<(i64, MasterAddresses)>,
    pub(super) in_sync: BTreeSet<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Following,
    /// This broker was elected, and waits until the lease that it granted the old master expires. `is_clean` is true if
    /// the election loses no acknowledged message.
    Elected {
        is_clean: bool,
    },
    Leading,
    /// A master with a configured role refuses messages until this time.
    Paused {
        until: Duration,
    },
    /// An elected master refuses messages, and steps down when its slaves have the end of its log.
    Leaving,
}

#[derive(Clone, Debug)]
pub(crate) enum Event {
    Tick,
    /// A name server has sent the committed state. The caller must first persist the epoch that `unsaved_epoch`
    /// returns.
    Committed(CommittedSetState),
    /// The master of this epoch is to hand over, at a name server's request or because the broker is shutting down.
    StepDown {
        epoch: i64,
    },
    /// [`Action::Drain`] is done.
    Drained,
    /// Another broker says that it was elected in this epoch.
    Replaced {
        epoch: i64,
        id: i64,
        master: MasterAddresses,
    },
    /// A slave with a configured role wants to catch up and take over. `time` is the length of the pause.
    Pause {
        time: Duration,
        successor_address: String,
    },
    Resume,
    /// A command makes this master a slave. `after_pause` is true if the successor has caught up during a pause.
    Yield {
        role: AssignedRole,
        after_pause: bool,
    },
    /// A command makes this slave master. `is_clean` is true if it has its master's whole log.
    Promote {
        role: AssignedRole,
        is_clean: bool,
    },
}

/// Actions are executed in order. If an action fails, the broker restarts and determines its role as it would after a
/// crash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Write the buffered metadata changes to the journal, then refuse messages and changes. Holds the successor's
    /// address, if known.
    BlockWrites(Option<String>),
    UnblockWrites,
    /// Wait briefly until the slaves have the end of the log, then pass [`Event::Drained`].
    Drain,
    Save(AssignedRole),
    /// Become a slave that knows no master yet. This broker's former slaves are released from their leases.
    Demote,
    /// Replicate from `master`, and register with `id` as this broker's `brokerId`.
    Follow {
        master: MasterAddresses,
        id: i64,
    },
    StopFollowing,
    /// Notify the old master, which may be cut off from the name servers. If the old master confirms that it has
    /// stopped, call `release_lease`.
    NotifyPredecessor {
        epoch: i64,
    },
    SetInSyncSlaves {
        version: i64,
        slaves: BTreeSet<i64>,
    },
    BeginEpoch(Beginning),
    /// Apply the whole journal, and accept messages and changes.
    Lead {
        is_clean: bool,
    },
}

#[derive(Debug)]
pub(super) struct RoleMachine {
    /// `brokerId` of the configuration.
    id: i64,
    uses_elections: bool,
    phase: Phase,
    /// With elections, the epoch in which this broker got its role. With configured roles, the time of the promotion.
    /// 0 if there is none.
    term: i64,
    /// The newest epoch that this broker has seen, including before its last restart.
    newest_epoch: i64,
    committed: CommittedSetState,
    /// End of the lease granted to the master.
    lease_ends: Option<Duration>,
    declines_election_until: Duration,
    /// Whether the log has everything that this broker has acknowledged. False after a power cut, or with unrepaired
    /// damage.
    is_intact: bool,
    /// Whether this broker has declined an election since its start, because its log is not intact.
    has_declined_for_loss: bool,
}

impl RoleMachine {
    /// A broker with a configured role, or with one that a command assigned at the time `term`.
    pub(super) fn configured(id: i64, leads: bool, term: i64) -> Self {
        Self {
            id,
            uses_elections: false,
            phase: if leads {
                Phase::Leading
            } else {
                Phase::Following
            },
            term,
            newest_epoch: 0,
            committed: CommittedSetState::default(),
            lease_ends: None,
            declines_election_until: Duration::ZERO,
            is_intact: true,
            has_declined_for_loss: false,
        }
    }

    /// A member of a set that elects its master. It starts as a slave.
    pub(super) fn with_elections(
        id: i64,
        newest_epoch: i64,
        lease: Duration,
        now: Duration,
    ) -> Self {
        let (leads, term) = (false, 0);
        Self {
            uses_elections: true,
            newest_epoch,
            // Assume that a full lease was granted right before the last stop. A broker that has seen no epoch has
            // never acknowledged anything, and so has granted no lease.
            lease_ends: (newest_epoch > 0).then_some(now + lease),
            ..Self::configured(id, leads, term)
        }
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase
    }

    pub(super) fn term(&self) -> i64 {
        self.term
    }

    pub(super) fn in_sync(&self) -> &BTreeSet<i64> {
        &self.committed.in_sync
    }

    pub(super) fn uses_elections(&self) -> bool {
        self.uses_elections
    }

    pub(super) fn declines_election(&self, now: Duration) -> bool {
        now < self.declines_election_until
    }

    /// Must be called before each `Event::Committed`.
    pub(super) fn set_intact(&mut self, is_intact: bool) {
        self.is_intact = is_intact;
    }

    /// Called before an acknowledgement is sent. This may shorten a lease that was granted to an earlier master. That
    /// is safe, because the current master began only after the earlier ones had stopped.
    pub(super) fn grant_lease(&mut self, until: Duration) {
        if self.uses_elections {
            assert!(!self.is_master(), "a master acknowledges to nobody");
            self.lease_ends = Some(until);
        }
    }

    /// Ends the lease early, because the master has stopped accepting messages. No earlier master can rely on the
    /// lease, since all of them stopped before the last one began.
    pub(super) fn release_lease(&mut self) {
        self.lease_ends = None;
    }

    /// When the next [`Event::Tick`] changes something.
    pub(super) fn deadline(&self) -> Option<Duration> {
        match self.phase {
            Phase::Elected { .. } => Some(self.lease_ends.unwrap_or_default()),
            Phase::Paused { until } => Some(until),
            Phase::Following | Phase::Leading | Phase::Leaving => None,
        }
    }

    /// The epoch that must be persisted before `committed` is passed to `step`, so that the broker cannot begin that
    /// epoch again after a restart.
    pub(super) fn unsaved_epoch(&self, committed: &CommittedSetState) -> Option<i64> {
        (self.should_apply(committed) && committed.epoch > self.term).then_some(committed.epoch)
    }

    /// If `committed` replaces this master, returns an event that demotes it. Unlike `Event::Committed`, this event may
    /// be passed to `step` before the epoch is saved.
    pub(super) fn demotion_event(&self, committed: &CommittedSetState) -> Option<Event> {
        let epoch = self
            .unsaved_epoch(committed)
            .filter(|_| self.is_master() && !self.elects_this_broker(committed))?;
        let (id, master) = committed.master.clone()?;
        Some(Event::Replaced { epoch, id, master })
    }

    fn is_master(&self) -> bool {
        matches!(
            self.phase,
            Phase::Leading | Phase::Paused { .. } | Phase::Leaving
        )
    }

    fn elects_this_broker(&self, committed: &CommittedSetState) -> bool {
        committed
            .master
            .as_ref()
            .is_some_and(|(id, _)| *id == self.id)
    }

    /// Whether `committed` is newer than the applied state, and does not elect this broker in an epoch that it has
    /// already used.
    fn should_apply(&self, committed: &CommittedSetState) -> bool {
        // Name servers may answer with an older state.
        let is_newer =
            (committed.epoch, committed.version) > (self.committed.epoch, self.committed.version);
        // A broker that has restarted or stepped down since its election does not resume that epoch. Its reports then
        // carry no epoch, so the name servers hold a new election.
        let is_epoch_used = self.elects_this_broker(committed)
            && committed.epoch != self.term
            && committed.epoch <= self.newest_epoch;
        is_newer && !is_epoch_used
    }

    /// An error says why another broker's request is refused, and leaves the state unchanged.
    pub(super) fn step(
        &mut self,
        event: Event,
        now: Duration,
    ) -> Result<Vec<Action>, &'static str> {
        let was_master = self.is_master();
        let newest_epoch = self.newest_epoch;
        let actions = if self.uses_elections {
            self.step_elected(event, now)?
        } else {
            self.step_configured(event, now)?
        };
        assert!(self.newest_epoch >= newest_epoch, "no epoch is forgotten");
        let has_action = |predicate: fn(&Action) -> bool| actions.iter().any(predicate);
        assert_eq!(
            has_action(|action| matches!(action, Action::Lead { .. })),
            !was_master && self.is_master()
        );
        assert!(has_action(|action| *action == Action::Demote) || !was_master || self.is_master());
        if self.uses_elections && self.is_master() {
            assert!(
                self.elects_this_broker(&self.committed) && self.term == self.committed.epoch,
                "only the elected broker leads"
            );
            assert!(
                self.lease_ends.is_none(),
                "no broker leads while its lease lasts"
            );
        }
        Ok(actions)
    }

    fn step_elected(&mut self, event: Event, now: Duration) -> Result<Vec<Action>, &'static str> {
        Ok(match (self.phase, event) {
            (_, Event::Committed(committed)) if self.should_apply(&committed) => {
                self.apply_committed(committed)
            }
            (Phase::Elected { is_clean }, Event::Tick) if self.deadline() <= Some(now) => {
                self.phase = Phase::Leading;
                self.lease_ends = None;
                vec![
                    Action::BeginEpoch(Beginning::Elected(self.term)),
                    Action::Lead { is_clean },
                ]
            }
            (Phase::Leading, Event::StepDown { epoch }) if epoch == self.term => {
                self.phase = Phase::Leaving;
                vec![Action::BlockWrites(None), Action::Drain]
            }
            (Phase::Leaving, Event::Drained) => {
                self.phase = Phase::Following;
                self.term = 0;
                self.declines_election_until = now + REELECTION_BACKOFF;
                vec![Action::Demote]
            }
            // Success would tell the new master that the old one has stopped, which a slave cannot promise. After this
            // refusal, the new master waits until the lease that it granted has expired.
            (_, Event::Replaced { .. }) if !self.is_master() => {
                return Err("this broker is a slave");
            }
            (_, Event::Replaced { epoch, .. }) if epoch <= self.term => {
                return Err("this broker was elected later");
            }
            (_, Event::Replaced { id, master, .. }) => {
                self.phase = Phase::Following;
                self.term = 0;
                vec![
                    Action::BlockWrites(Some(master.clients.clone())),
                    Action::Demote,
                    self.follow(id, master),
                ]
            }
            (
                _,
                Event::Pause { .. } | Event::Resume | Event::Yield { .. } | Event::Promote { .. },
            ) => {
                return Err(
                    "the name servers elect the master of this broker's set (enableControllerMode), and the other \
                     broker does not know it: set the same on both",
                );
            }
            _ => Vec::new(),
        })
    }

    /// Whether this broker must decline its election, because the name servers may not know that it has lost messages.
    ///
    /// A power cut can destroy messages that this broker has acknowledged. The name servers may then elect it on a
    /// report from before the power cut, although another broker still has those messages.
    ///
    /// If the name servers knew of the loss, they would elect this broker only as a last resort, as the sole member of
    /// the in-sync set. So the broker always declines if that set is larger. As the sole member it still declines once,
    /// because the election may have been decided before the loss and committed after it.
    fn is_elected_on_stale_heartbeat(&self, committed: &CommittedSetState) -> bool {
        // A sole member need not decline epoch 1, because nothing was acknowledged before that epoch. Nor need it
        // decline an epoch of a new generation, which begins when an operator accepts a loss.
        let known_epoch = self.committed.epoch;
        let is_forced = known_epoch > 0 && generation(committed.epoch) > generation(known_epoch);
        let may_predate_loss = !self.has_declined_for_loss && committed.epoch > 1 && !is_forced;
        !self.is_intact && (may_predate_loss || committed.in_sync.len() > 1)
    }

    fn apply_committed(&mut self, committed: CommittedSetState) -> Vec<Action> {
        let elects_this_broker = self.elects_this_broker(&committed);
        if elects_this_broker
            && self.phase == Phase::Following
            && self.is_elected_on_stale_heartbeat(&committed)
        {
            // Decline by reporting no epoch. The name servers then elect again, knowing of the loss.
            self.has_declined_for_loss = true;
            self.term = 0;
            self.newest_epoch = self.newest_epoch.max(committed.epoch);
            self.committed = committed;
            return Vec::new();
        }
        let mut actions = Vec::new();
        if committed.epoch > self.committed.epoch {
            self.declines_election_until = Duration::ZERO;
        }
        if elects_this_broker {
            let slaves = committed
                .in_sync
                .iter()
                .copied()
                .filter(|id| *id != self.id)
                .collect();
            actions.push(Action::SetInSyncSlaves {
                version: committed.version,
                slaves,
            });
            if self.phase == Phase::Following {
                // The election is clean in three cases:
                // * It is the set's first election.
                // * The new in-sync set has other members. After an unclean election, the master is its only member.
                // * This broker was in the previous in-sync set, and has lost nothing.
                let is_clean = committed.epoch == 1
                    || committed.in_sync.len() > 1
                    || self.is_intact && self.committed.in_sync.contains(&self.id);
                self.phase = Phase::Elected { is_clean };
                actions.extend([
                    Action::StopFollowing,
                    Action::NotifyPredecessor {
                        epoch: committed.epoch,
                    },
                ]);
            }
        } else {
            if self.is_master() {
                actions.push(Action::BlockWrites(
                    committed
                        .master
                        .as_ref()
                        .map(|(_, master)| master.clients.clone()),
                ));
            }
            if self.phase != Phase::Following {
                self.phase = Phase::Following;
                actions.push(Action::Demote);
            }
            actions.extend(
                committed
                    .master
                    .clone()
                    .map(|(id, master)| self.follow(id, master)),
            );
        }
        self.term = committed.epoch;
        self.newest_epoch = self.newest_epoch.max(committed.epoch);
        self.committed = committed;
        actions
    }

    fn follow(&self, master_id: i64, master: MasterAddresses) -> Action {
        Action::Follow {
            master,
            id: slave_id_in_routes(self.id, master_id),
        }
    }

    fn step_configured(
        &mut self,
        event: Event,
        now: Duration,
    ) -> Result<Vec<Action>, &'static str> {
        Ok(match (self.phase, event) {
            (Phase::Following, Event::Promote { role, is_clean }) => {
                self.phase = Phase::Leading;
                self.term = role.elected_at_ms;
                let begin_epoch = Action::BeginEpoch(Beginning::Promotion(role.elected_at_ms));
                vec![
                    Action::StopFollowing,
                    begin_epoch,
                    Action::Save(role),
                    Action::Lead { is_clean },
                ]
            }
            // A retried request: this broker has stepped down already, and its answer was lost.
            (Phase::Following, _) => Vec::new(),
            (
                _,
                Event::Pause {
                    time,
                    successor_address,
                },
            ) => {
                self.phase = Phase::Paused { until: now + time };
                vec![Action::BlockWrites(Some(successor_address))]
            }
            (Phase::Paused { until }, Event::Tick) if now < until => Vec::new(),
            (Phase::Paused { .. }, Event::Tick | Event::Resume) => {
                self.phase = Phase::Leading;
                vec![Action::UnblockWrites]
            }
            (
                Phase::Leading,
                Event::Yield {
                    after_pause: true, ..
                },
            ) => return Err("its pause is over, and it takes messages again"),
            (
                _,
                Event::Yield {
                    role,
                    after_pause: false,
                },
            ) if role.elected_at_ms <= self.term => return Err("it was elected later"),
            (_, Event::Yield { role, .. }) => {
                let master = role.master.clone().ok_or("the new master has no address")?;
                let id = role.id;
                self.phase = Phase::Following;
                self.term = role.elected_at_ms;
                let block_writes = Action::BlockWrites(Some(master.clients.clone()));
                vec![
                    block_writes,
                    Action::Save(role),
                    Action::Demote,
                    Action::Follow { master, id },
                ]
            }
            (_, Event::Replaced { .. }) => {
                return Err(
                    "this broker has a configured role, and the other one was elected: set the same \
                     enableControllerMode on both",
                );
            }
            _ => Vec::new(),
        })
    }
}

/// Routes list the master as broker 0, so a slave that is configured as 0 registers with the master's configured id.
pub(super) fn slave_id_in_routes(slave_id: i64, master_id: i64) -> i64 {
    if slave_id == MASTER_ID {
        master_id
    } else {
        slave_id
    }
}

#[cfg(test)]
mod tests {
    use minimq_protocol::replication::epoch::next_generation;

    use super::*;
    use crate::base::LEASE;
    use crate::config::BrokerRole;

    const NOW: Duration = Duration::from_secs(100);

    fn master_addresses() -> MasterAddresses {
        MasterAddresses {
            log: "m:2".into(),
            clients: "m:1".into(),
        }
    }

    fn committed(epoch: i64, version: i64, master_id: i64) -> Event {
        Event::Committed(CommittedSetState {
            epoch,
            version,
            master: Some((master_id, master_addresses())),
            in_sync: [0, 1].into(),
        })
    }

    fn assigned(elected_at_ms: i64) -> AssignedRole {
        AssignedRole {
            elected_at_ms,
            role: BrokerRole::Slave,
            id: 1,
            master: Some(master_addresses()),
            replaced: None,
        }
    }

    /// Elects broker 0 as the sole member of the in-sync set.
    fn elected_alone(epoch: i64) -> Event {
        Event::Committed(CommittedSetState {
            epoch,
            version: epoch,
            master: Some((0, master_addresses())),
            in_sync: [0].into(),
        })
    }

    /// Broker 0, which has started without its last messages, and follows broker 1 in epoch 2.
    fn follower_after_loss() -> RoleMachine {
        let mut machine = RoleMachine::with_elections(0, 2, LEASE, NOW);
        machine.set_intact(false);
        machine.step(committed(2, 2, 1), NOW).unwrap();
        machine
    }

    #[test]
    fn a_broker_declines_an_election_that_may_have_been_under_way_during_its_restart() {
        let mut machine = follower_after_loss();
        machine.step(elected_alone(3), NOW).unwrap();
        assert_eq!((machine.phase(), machine.term()), (Phase::Following, 0));
        machine.step(elected_alone(4), NOW).unwrap();
        assert_eq!(machine.phase(), Phase::Elected { is_clean: false });
    }

    #[test]
    fn a_broker_that_has_lost_messages_accepts_a_forced_election() {
        let mut machine = follower_after_loss();
        machine
            .step(elected_alone(next_generation(2)), NOW)
            .unwrap();
        assert_eq!(machine.phase(), Phase::Elected { is_clean: false });
    }

    #[test]
    fn a_broker_declines_an_election_that_may_be_from_before_its_power_cut() {
        let mut machine = RoleMachine::with_elections(0, 1, LEASE, NOW);
        machine.set_intact(false);
        for declined in [elected_alone(2), elected_alone(2), committed(3, 3, 0)] {
            assert_eq!(machine.step(declined, NOW), Ok(vec![]));
            assert_eq!((machine.phase(), machine.term()), (Phase::Following, 0));
        }
        machine.step(elected_alone(4), NOW).unwrap();
        assert_eq!(machine.phase(), Phase::Elected { is_clean: false });
    }

    #[test]
    fn an_elected_broker_waits_for_the_lease_that_it_was_given() {
        let mut machine = RoleMachine::with_elections(0, 1, LEASE / 3, NOW);
        machine.step(committed(2, 2, 0), NOW).unwrap();
        assert_eq!(machine.deadline(), Some(NOW + LEASE / 3));
    }

    #[test]
    fn a_new_store_has_granted_no_lease_and_leads_at_once() {
        let mut machine = RoleMachine::with_elections(0, 0, LEASE, NOW);
        machine.step(committed(1, 1, 0), NOW).unwrap();
        machine.step(Event::Tick, NOW).unwrap();
        assert_eq!(machine.phase(), Phase::Leading);
    }

    #[test]
    fn an_elected_broker_leads_when_its_lease_is_over_and_only_once_in_an_epoch() {
        let mut machine = RoleMachine::with_elections(0, 1, LEASE, NOW);
        machine.step(committed(2, 2, 0), NOW).unwrap();
        assert_eq!(machine.step(Event::Tick, NOW + LEASE / 2), Ok(vec![]));
        machine.step(Event::Tick, NOW + LEASE).unwrap();
        assert_eq!(machine.phase(), Phase::Leading);
        let replaced = |epoch| Event::Replaced {
            epoch,
            id: 1,
            master: master_addresses(),
        };
        assert!(machine.step(replaced(2), NOW).is_err());
        let actions = machine.step(replaced(3), NOW).unwrap();
        assert_eq!(
            actions[1..],
            [
                Action::Demote,
                Action::Follow {
                    master: master_addresses(),
                    id: 1
                }
            ]
        );
        assert_eq!(
            machine.step(committed(2, 3, 0), NOW),
            Ok(vec![]),
            "a name server's late answer does not restore the old epoch"
        );
        assert_eq!((machine.phase(), machine.term()), (Phase::Following, 0));
    }

    #[test]
    fn a_master_keeps_its_epoch_until_its_slaves_have_its_log() {
        let mut machine = RoleMachine::with_elections(0, 0, LEASE, Duration::ZERO);
        machine.step(committed(1, 1, 0), NOW).unwrap();
        machine.step(Event::Tick, NOW).unwrap();
        assert_eq!(
            machine.step(Event::StepDown { epoch: 1 }, NOW),
            Ok(vec![Action::BlockWrites(None), Action::Drain])
        );
        assert_eq!((machine.term(), machine.declines_election(NOW)), (1, false));
        assert_eq!(machine.step(Event::Drained, NOW), Ok(vec![Action::Demote]));
        assert_eq!((machine.term(), machine.declines_election(NOW)), (0, true));
    }

    #[test]
    fn a_configured_master_yields_during_a_pause_or_to_a_later_election() {
        let (id, leads, promoted_at_ms) = (0, true, 7);
        let mut machine = RoleMachine::configured(id, leads, promoted_at_ms);
        let yields = |elected_at_ms, after_pause| Event::Yield {
            role: assigned(elected_at_ms),
            after_pause,
        };
        assert!(machine.step(yields(7, false), NOW).is_err());
        let pause = Event::Pause {
            time: LEASE,
            successor_address: "m:1".into(),
        };
        machine.step(pause.clone(), NOW).unwrap();
        assert_eq!(
            machine.step(Event::Tick, NOW + LEASE),
            Ok(vec![Action::UnblockWrites])
        );
        assert!(
            machine.step(yields(8, true), NOW + LEASE).is_err(),
            "it has taken messages since"
        );
        machine.step(pause, NOW).unwrap();
        assert!(
            machine
                .step(yields(8, true), NOW)
                .unwrap()
                .contains(&Action::Demote)
        );
        assert_eq!(
            machine.step(yields(8, true), NOW),
            Ok(vec![]),
            "a repeated request"
        );
    }
}
