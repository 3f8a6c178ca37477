//! Whether this broker is master or slave: one state machine for configured and for elected roles. It uses no connection, disk
//! or clock. `transition` carries out its actions, and the simulation does the same for simulated brokers.
//!
//! ```text
//!              elected                    lease over
//!  Following ───────────▶ Elected ───────────────────▶ Leading ◀──▶ Paused       (a slave catches up to take over)
//!    ▲  │                    │                          ▲  │  └────▶ Leaving      (slaves get the end of the log)
//!    │  └────────────────────┼── promoted by command ───┘  │           │
//!    └───────────────────────┴──── another one is master ──┴───────────┘
//! ```
//!
//! In a set that elects its master, two rules keep an old master from acknowledging messages beside a new one. Neither involves
//! the name servers:
//!
//! * The old one needs the acknowledgements of all brokers in sync, and the new one was among these.
//! * Each acknowledgement grants the master a lease: the slave does not become master before it ends. A master refuses
//!   messages when one of its leases is about to expire.

use std::collections::BTreeSet;
use std::time::Duration;

use minimq_store::Beginning;

use super::master::Places;
use super::role_files::AssignedRole;

/// A master that has stepped down asks not to be elected for this long, unless another one is elected sooner.
const STANDS_BACK: Duration = Duration::from_secs(2);

/// What the name servers agree on for a set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Agreed {
    pub(super) epoch: i64,
    /// Version of the in-sync set.
    pub(super) version: i64,
    /// The master's `brokerId` and addresses.
    pub(super) master: Option<(i64, Places)>,
    pub(super) in_sync: BTreeSet<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Following,
    /// It was elected, and waits until the lease that it has granted is over. `is_clean`: it was in sync.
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

/// What happens to a broker.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// Time has passed.
    Tick,
    /// A name server has answered. Its epoch must be saved first: see [`Machine::unsaved_epoch`].
    Agreed(Agreed),
    /// The master of this epoch is to hand over, because a name server asks for it or because it stops.
    StepDown {
        epoch: i64,
    },
    /// [`Action::Drain`] is done.
    Drained,
    /// Another broker says that it was elected in this epoch.
    Replaced {
        epoch: i64,
        id: i64,
        master: Places,
    },
    /// A slave with a configured role wants to catch up and take over.
    Pause {
        time: Duration,
        for_master: String,
    },
    Resume,
    /// A command makes this master a slave. `after_pause`: the successor has caught up during a pause.
    Yield {
        role: AssignedRole,
        after_pause: bool,
    },
    /// A command makes this slave master. `is_clean`: it has all that its master had.
    Promote {
        role: AssignedRole,
        is_clean: bool,
    },
}

/// What a broker has to do, in this order. If an action fails, the broker starts again and finds its role as after a crash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Write what the journal has gathered, and refuse messages and changes. With the address of the successor, if it is known.
    Shut(Option<String>),
    Open,
    /// Wait briefly until the slaves have the end of the log; then [`Event::Drained`].
    Drain,
    /// Save a role that a command has assigned.
    Save(AssignedRole),
    /// Become a slave without a master. The slaves are released from their leases.
    Demote,
    /// Copy this master, and register with this `brokerId`.
    Follow {
        master: Places,
        id: i64,
    },
    StopFollowing,
    /// Tell the old master, which may be cut off from the name servers. If it has stopped, [`Machine::release`].
    TellPredecessor {
        epoch: i64,
    },
    /// The name servers agree on these slaves.
    CountOn {
        version: i64,
        slaves: BTreeSet<i64>,
    },
    BeginEpoch(Beginning),
    /// Apply the whole journal, and accept messages and changes.
    Lead {
        is_clean: bool,
    },
}

/// The role of one broker.
#[derive(Debug)]
pub(super) struct Machine {
    /// `brokerId` of the configuration.
    id: i64,
    /// Whether name servers elect the master.
    is_elected: bool,
    phase: Phase,
    /// The election from which it has its role: its epoch, or with configured roles its time. 0: none.
    term: i64,
    /// The newest epoch that it has heard of, also before this start.
    newest: i64,
    agreed: Agreed,
    /// It does not become master before this time.
    lease_ends: Option<Duration>,
    /// Until when it asks not to be elected.
    stands_back: Duration,
    /// Whether its log has all that it has acknowledged. A power cut makes this false.
    is_intact: bool,
}

impl Machine {
    /// A broker with a configured role, or with one that a command assigned at the time `term`.
    pub(super) fn configured(id: i64, leads: bool, term: i64) -> Self {
        Self {
            id,
            is_elected: false,
            phase: if leads {
                Phase::Leading
            } else {
                Phase::Following
            },
            term,
            newest: 0,
            agreed: Agreed::default(),
            lease_ends: None,
            stands_back: Duration::ZERO,
            is_intact: true,
        }
    }

    /// A member of a set that elects its master. It starts as a slave.
    pub(super) fn elected(id: i64, newest: i64, lease: Duration, now: Duration) -> Self {
        Self {
            is_elected: true,
            newest,
            // An acknowledgement may have been sent right before the last stop, and for the longest lease.
            // A store that has heard of no epoch has never acknowledged anything.
            lease_ends: (newest > 0).then_some(now + lease),
            ..Self::configured(id, false, 0)
        }
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase
    }

    pub(super) fn term(&self) -> i64 {
        self.term
    }

    /// The members that the name servers count as in sync, as far as this one has heard.
    pub(super) fn in_sync(&self) -> &BTreeSet<i64> {
        &self.agreed.in_sync
    }

    pub(super) fn is_elected(&self) -> bool {
        self.is_elected
    }

    /// Whether it has stepped down, and another broker should be elected.
    pub(super) fn stands_back(&self, now: Duration) -> bool {
        now < self.stands_back
    }

    /// Called before [`Event::Agreed`].
    pub(super) fn set_intact(&mut self, is_intact: bool) {
        self.is_intact = is_intact;
    }

    /// Called before an acknowledgement is sent. A shorter lease replaces a longer one, because earlier masters stopped before this one began.
    pub(super) fn grant_lease(&mut self, until: Duration) {
        if self.is_elected {
            assert!(!self.is_master(), "a master acknowledges to nobody");
            self.lease_ends = Some(until);
        }
    }

    /// The master has stopped accepting messages, so the lease ends early. Earlier masters stopped before it began.
    pub(super) fn release(&mut self) {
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

    /// The epoch that must be on disk before this state is an event, so that no restart lets the broker begin it again.
    pub(super) fn unsaved_epoch(&self, agreed: &Agreed) -> Option<i64> {
        (self.is_news(agreed) && agreed.epoch > self.term).then_some(agreed.epoch)
    }

    /// The event that demotes this master, if the name servers have elected another broker since.
    pub(super) fn replacement(&self, agreed: &Agreed) -> Option<Event> {
        let epoch = self
            .unsaved_epoch(agreed)
            .filter(|_| self.is_master() && !self.is_own(agreed))?;
        let (id, master) = agreed.master.clone()?;
        Some(Event::Replaced { epoch, id, master })
    }

    fn is_master(&self) -> bool {
        matches!(
            self.phase,
            Phase::Leading | Phase::Paused { .. } | Phase::Leaving
        )
    }

    fn is_own(&self, agreed: &Agreed) -> bool {
        agreed.master.as_ref().is_some_and(|(id, _)| *id == self.id)
    }

    fn is_news(&self, agreed: &Agreed) -> bool {
        // The state only goes forward, but name servers may answer with an older one.
        let is_newer = (agreed.epoch, agreed.version) > (self.agreed.epoch, self.agreed.version);
        // A broker that has restarted or stepped down since its election does not take that epoch up again. It reports none, which
        // causes a new election.
        let is_spent =
            self.is_own(agreed) && agreed.epoch != self.term && agreed.epoch <= self.newest;
        is_newer && !is_spent
    }

    /// Returns what has to be done. An error says why a request of another broker is refused; nothing has changed then.
    pub(super) fn step(
        &mut self,
        event: Event,
        now: Duration,
    ) -> Result<Vec<Action>, &'static str> {
        let was_master = self.is_master();
        let newest = self.newest;
        let actions = if self.is_elected {
            self.step_elected(event, now)?
        } else {
            self.step_configured(event, now)?
        };
        assert!(self.newest >= newest, "no epoch is forgotten");
        let has = |wanted: fn(&Action) -> bool| actions.iter().any(wanted);
        assert_eq!(
            has(|action| matches!(action, Action::Lead { .. })),
            !was_master && self.is_master()
        );
        assert!(has(|action| *action == Action::Demote) || !was_master || self.is_master());
        if self.is_elected && self.is_master() {
            assert!(
                self.is_own(&self.agreed) && self.term == self.agreed.epoch,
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
            (_, Event::Agreed(agreed)) if self.is_news(&agreed) => self.adopt(agreed),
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
                vec![Action::Shut(None), Action::Drain]
            }
            (Phase::Leaving, Event::Drained) => {
                self.phase = Phase::Following;
                self.term = 0;
                self.stands_back = now + STANDS_BACK;
                vec![Action::Demote]
            }
            // Perhaps the master before this one still accepts messages.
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
                    Action::Shut(Some(master.clients.clone())),
                    Action::Demote,
                    self.follow(id, master),
                ]
            }
            (
                _,
                Event::Pause { .. } | Event::Resume | Event::Yield { .. } | Event::Promote { .. },
            ) => {
                return Err(
                    "the name servers elect the master of this broker's set (enableControllerMode), and the other broker does not know \
                     it: set the same on both",
                );
            }
            _ => Vec::new(),
        })
    }

    /// Whether the name servers may have gone by a report from before a power cut. When they know of one, they elect this broker
    /// only as the last choice, and with nobody else in sync.
    fn is_elected_by_old_report(&self, agreed: &Agreed) -> bool {
        let is_first_since_start = self.agreed.epoch == 0 && agreed.epoch > 1;
        !self.is_intact && (is_first_since_start || agreed.in_sync.len() > 1)
    }

    fn adopt(&mut self, agreed: Agreed) -> Vec<Action> {
        let is_own = self.is_own(&agreed);
        if is_own && self.phase == Phase::Following && self.is_elected_by_old_report(&agreed) {
            // It reports no epoch, so the name servers elect again, and now they know of its loss.
            self.term = 0;
            self.newest = self.newest.max(agreed.epoch);
            self.agreed = agreed;
            return Vec::new();
        }
        let mut actions = Vec::new();
        if agreed.epoch > self.agreed.epoch {
            self.stands_back = Duration::ZERO;
        }
        if is_own {
            let slaves = agreed
                .in_sync
                .iter()
                .copied()
                .filter(|id| *id != self.id)
                .collect();
            actions.push(Action::CountOn {
                version: agreed.version,
                slaves,
            });
            if self.phase == Phase::Following {
                // A broker that is elected without having been in sync begins alone.
                let is_clean = agreed.epoch == 1
                    || agreed.in_sync.len() > 1
                    || self.is_intact && self.agreed.in_sync.contains(&self.id);
                self.phase = Phase::Elected { is_clean };
                actions.extend([
                    Action::StopFollowing,
                    Action::TellPredecessor {
                        epoch: agreed.epoch,
                    },
                ]);
            }
        } else {
            if self.is_master() {
                actions.push(Action::Shut(
                    agreed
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
                agreed
                    .master
                    .clone()
                    .map(|(id, master)| self.follow(id, master)),
            );
        }
        self.term = agreed.epoch;
        self.newest = self.newest.max(agreed.epoch);
        self.agreed = agreed;
        actions
    }

    fn follow(&self, master_id: i64, master: Places) -> Action {
        // Routes know the master as 0, so broker 0 takes the number that became free.
        Action::Follow {
            master,
            id: if self.id == 0 { master_id } else { self.id },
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
                self.term = role.elected;
                let epoch = Action::BeginEpoch(Beginning::Promotion(role.elected));
                vec![
                    Action::StopFollowing,
                    epoch,
                    Action::Save(role),
                    Action::Lead { is_clean },
                ]
            }
            // It has stepped down already, and its answer was lost.
            (Phase::Following, _) => Vec::new(),
            (_, Event::Pause { time, for_master }) => {
                self.phase = Phase::Paused { until: now + time };
                vec![Action::Shut(Some(for_master))]
            }
            (Phase::Paused { until }, Event::Tick) if now < until => Vec::new(),
            (Phase::Paused { .. }, Event::Tick | Event::Resume) => {
                self.phase = Phase::Leading;
                vec![Action::Open]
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
            ) if role.elected <= self.term => return Err("it was elected later"),
            (_, Event::Yield { role, .. }) => {
                let master = role.master.clone().ok_or("the new master has no address")?;
                let id = role.id;
                self.phase = Phase::Following;
                self.term = role.elected;
                let shut = Action::Shut(Some(master.clients.clone()));
                vec![
                    shut,
                    Action::Save(role),
                    Action::Demote,
                    Action::Follow { master, id },
                ]
            }
            (_, Event::Replaced { .. }) => {
                return Err(
                    "this broker has a configured role, and the other one was elected: set the same enableControllerMode on both",
                );
            }
            _ => Vec::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::base::LEASE;
    use crate::config::BrokerRole;

    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn places() -> Places {
        Places {
            log: "m:2".into(),
            clients: "m:1".into(),
        }
    }

    fn agreed(epoch: i64, version: i64, master: i64) -> Event {
        Event::Agreed(Agreed {
            epoch,
            version,
            master: Some((master, places())),
            in_sync: [0, 1].into(),
        })
    }

    fn assigned(elected: i64) -> AssignedRole {
        AssignedRole {
            elected,
            role: BrokerRole::Slave,
            id: 1,
            master: Some(places()),
            replaced: None,
        }
    }

    #[test]
    fn a_broker_declines_an_election_that_may_be_from_before_its_power_cut() {
        let alone = |epoch| {
            Event::Agreed(Agreed {
                epoch,
                version: epoch,
                master: Some((0, places())),
                in_sync: [0].into(),
            })
        };
        let mut machine = Machine::elected(0, 1, LEASE, NOW);
        machine.set_intact(false);
        for declined in [alone(2), alone(2), agreed(3, 3, 0)] {
            assert_eq!(machine.step(declined, NOW), Ok(vec![]));
            assert_eq!((machine.phase(), machine.term()), (Phase::Following, 0));
        }
        machine.step(alone(4), NOW).unwrap();
        assert_eq!(machine.phase(), Phase::Elected { is_clean: false });
    }

    #[test]
    fn an_elected_broker_waits_for_the_lease_that_it_was_given() {
        let mut machine = Machine::elected(0, 1, LEASE / 3, NOW);
        machine.step(agreed(2, 2, 0), NOW).unwrap();
        assert_eq!(machine.deadline(), Some(NOW + LEASE / 3));
    }

    #[test]
    fn a_new_store_has_granted_no_lease_and_leads_at_once() {
        let mut machine = Machine::elected(0, 0, LEASE, NOW);
        machine.step(agreed(1, 1, 0), NOW).unwrap();
        machine.step(Event::Tick, NOW).unwrap();
        assert_eq!(machine.phase(), Phase::Leading);
    }

    #[test]
    fn an_elected_broker_leads_when_its_lease_is_over_and_only_once_in_an_epoch() {
        let mut machine = Machine::elected(0, 1, LEASE, NOW);
        machine.step(agreed(2, 2, 0), NOW).unwrap();
        assert_eq!(machine.step(Event::Tick, NOW + LEASE / 2), Ok(vec![]));
        machine.step(Event::Tick, NOW + LEASE).unwrap();
        assert_eq!(machine.phase(), Phase::Leading);
        let replaced = |epoch| Event::Replaced {
            epoch,
            id: 1,
            master: places(),
        };
        assert!(machine.step(replaced(2), NOW).is_err());
        let actions = machine.step(replaced(3), NOW).unwrap();
        assert_eq!(
            actions[1..],
            [
                Action::Demote,
                Action::Follow {
                    master: places(),
                    id: 1
                }
            ]
        );
        assert_eq!(
            machine.step(agreed(2, 3, 0), NOW),
            Ok(vec![]),
            "a late answer"
        );
        assert_eq!((machine.phase(), machine.term()), (Phase::Following, 0));
    }

    #[test]
    fn a_master_keeps_its_epoch_until_its_slaves_have_its_log() {
        let mut machine = Machine::elected(0, 0, LEASE, Duration::ZERO);
        machine.step(agreed(1, 1, 0), NOW).unwrap();
        machine.step(Event::Tick, NOW).unwrap();
        assert_eq!(
            machine.step(Event::StepDown { epoch: 1 }, NOW),
            Ok(vec![Action::Shut(None), Action::Drain])
        );
        assert_eq!((machine.term(), machine.stands_back(NOW)), (1, false));
        assert_eq!(machine.step(Event::Drained, NOW), Ok(vec![Action::Demote]));
        assert_eq!((machine.term(), machine.stands_back(NOW)), (0, true));
    }

    #[test]
    fn a_configured_master_yields_during_a_pause_or_to_a_later_election() {
        let mut machine = Machine::configured(0, true, 7);
        let yields = |elected, after_pause| Event::Yield {
            role: assigned(elected),
            after_pause,
        };
        assert!(machine.step(yields(7, false), NOW).is_err());
        let pause = Event::Pause {
            time: LEASE,
            for_master: "m:1".into(),
        };
        machine.step(pause.clone(), NOW).unwrap();
        assert_eq!(
            machine.step(Event::Tick, NOW + LEASE),
            Ok(vec![Action::Open])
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
