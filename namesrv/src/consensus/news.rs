//! Derives commands from the brokers' reports: changes of members, in-sync sets and masters.

use std::collections::BTreeMap;

use minimq_protocol::header::{ElectMemberRequest, RemoveMemberRequest};
use minimq_protocol::internal::epoch::next_generation;

use super::decide::{Decision, Heartbeat, Times, decide, first};
use super::heard::{Broker, Brokers, RequestedMaster};
use super::state::{BrokerSet, Change, Command, Member, Sets};

/// A master that does not hand over in this time keeps its place.
const HAND_OVER_MS: i64 = 10_000;

impl Brokers {
    /// The changes that the leader must commit: new members, proposed in-sync sets, and successors of lost masters.
    /// `listening`: when this name server began to receive reports.
    pub fn news(&mut self, sets: &Sets, now: i64, listening: i64, unclean: bool) -> Vec<Command> {
        self.learn(sets, now);
        let unknown = BrokerSet::default();
        let mut commands = Vec::new();
        for (name, brokers) in &self.sets {
            let set = sets.get(name).unwrap_or(&unknown);
            let command = |change| Command {
                set: name.clone(),
                epoch: set.epoch,
                version: set.version,
                change,
            };
            let others_had_time = now - listening > self.silence_ms;
            let there = brokers.iter().filter(|(_, broker)| broker.is_there(now));
            let joining = there
                .clone()
                .filter_map(|(id, broker)| broker.joins(*id, set, others_had_time));
            let before = commands.len();
            commands.extend(joining.map(command));
            if commands.len() > before {
                // The next round decides on the new members.
                continue;
            }
            let wanted = there
                .clone()
                .find_map(|(id, broker)| broker.proposes(*id, set));
            if let Some(change) = wanted {
                commands.push(command(change));
                continue;
            }
            let heard = brokers
                .iter()
                .map(|(id, broker)| (*id, &broker.heard))
                .collect();
            let times = Times {
                now,
                listening,
                silence: self.silence_ms,
                elected: self.epochs.get(name).map_or(now, |known| known.1),
            };
            let wanted = self.wanted.get(name).filter(|wanted| now < wanted.until_ms);
            let wanted = wanted.and_then(|wanted| wanted.id);
            let early = self
                .replace_master_early(set, brokers, now)
                .or_else(|| self.elect_first_of_whole_set(set, brokers, now))
                .filter(|_| wanted.is_none());
            let decision = early.unwrap_or_else(|| decide(set, &heard, times, (wanted, unclean)));
            let trouble = match decision {
                Decision::Elect {
                    master,
                    in_sync,
                    may_lose,
                } => {
                    if may_lose {
                        tracing::error!(
                            "broker {name} with brokerId={master} becomes master though it may lack acknowledged messages"
                        );
                    }
                    let epoch = next_epoch(set, &heard, may_lose && unclean);
                    commands.push(command(Change::Elect {
                        epoch,
                        master,
                        in_sync,
                    }));
                    None
                }
                Decision::Wait => None,
                Decision::Nobody(why) => Some(why),
            };
            if self.troubles.get(name).copied() != trouble {
                match trouble {
                    Some(why) => {
                        tracing::error!("broker set {name} has no master: {why}");
                        self.troubles.insert(name.clone(), why);
                    }
                    None => _ = self.troubles.remove(name),
                }
            }
        }
        commands
    }

    /// The first election waits for members with longer logs, unless all have reported.
    fn elect_first_of_whole_set(
        &self,
        set: &BrokerSet,
        brokers: &BTreeMap<i64, Broker>,
        now: i64,
    ) -> Option<Decision> {
        let size = self.set_size.filter(|_| set.epoch == 0)?;
        let is_member = |id: &i64, broker: &Broker| {
            set.members.get(id) == Some(&broker.member) && !broker.heard.leaving
        };
        let there = brokers
            .iter()
            .filter(|(id, broker)| broker.is_there(now) && is_member(id, broker));
        let there: BTreeMap<i64, &Heartbeat> =
            there.map(|(id, broker)| (*id, &broker.heard)).collect();
        (there.len() >= size).then(|| first(&there))
    }
}

/// Why an administrator's choice of master is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NotElected {
    #[error("no broker named {0} with enableControllerMode=true has reported to the name servers")]
    Unknown(String),
    #[error("the broker with brokerId={0} is master already")]
    IsMaster(i64),
    #[error(
        "the broker with brokerId={0} does not report to the name servers, or has brokerRole=SLAVE or a damaged journal, or lacks the users of its set"
    )]
    Away(i64),
    #[error(
        "the broker with brokerId={0} lacks acknowledged messages: use --force to elect it nevertheless, and lose those"
    )]
    Lacks(i64),
    #[error(
        "no other broker has all acknowledged messages. Name one with -b HOST:PORT and use --force to lose those that it lacks"
    )]
    Nobody,
}

/// Why a broker is not removed from its set.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NotRemoved {
    #[error("the name servers know no broker {0} with brokerId={1}")]
    Unknown(String, i64),
    #[error(
        "the broker with brokerId={0} at {1} is the master: elect another one first, with `mqadmin broker elect`"
    )]
    IsMaster(i64, String),
    #[error(
        "the broker with brokerId={0} at {1} still reports to the name servers: stop it, and wait 5 s"
    )]
    IsHeard(i64, String),
    #[error(
        "this name server has just started, and cannot tell yet which brokers run: try again in 5 s"
    )]
    Early,
}

impl Brokers {
    /// An administrator wants another master. It is elected when the present one has handed over, or is lost; with `force`, and in
    /// a set that had no master yet, there is a command to write at once.
    pub(super) fn elect(
        &mut self,
        sets: &Sets,
        request: &ElectMemberRequest<'_>,
        now: i64,
    ) -> Result<Option<Command>, NotElected> {
        let name = request.broker_name;
        let unknown = || NotElected::Unknown(name.to_owned());
        let set = sets.get(name).ok_or_else(unknown)?;
        let brokers = self.sets.get(name).ok_or_else(unknown)?;
        let can_lead = |id: i64| {
            let broker = brokers.get(&id);
            broker.is_some_and(|b| b.is_there(now) && b.heard.electable && !b.heard.leaving)
        };
        let is_new = set.epoch == 0;
        let has_all = |id: i64| {
            let is_intact = brokers.get(&id).is_some_and(|b| b.heard.intact);
            is_new || is_intact && set.in_sync.contains(&id)
        };
        let master = set.master.filter(|master| can_lead(*master));
        match request.broker_id {
            Some(id) if master == Some(id) => return Err(NotElected::IsMaster(id)),
            Some(id) if !can_lead(id) => return Err(NotElected::Away(id)),
            Some(id) if !has_all(id) && !request.force => return Err(NotElected::Lacks(id)),
            Some(_) => {}
            None => {
                let mut others = set.in_sync.iter().filter(|id| set.master != Some(**id));
                if !others.any(|id| can_lead(*id) && has_all(*id)) {
                    return Err(NotElected::Nobody);
                }
            }
        }
        if let Some(master) = request.broker_id.filter(|_| request.force || is_new) {
            let others = set
                .in_sync
                .iter()
                .filter(|id| can_lead(**id) && has_all(**id));
            let others = others.filter(|_| has_all(master)).copied();
            let heard = brokers.iter().map(|(id, broker)| (*id, &broker.heard));
            return Ok(Some(Command {
                set: name.to_owned(),
                epoch: set.epoch,
                version: set.version,
                change: Change::Elect {
                    epoch: next_epoch(set, &heard.collect(), request.force),
                    master,
                    in_sync: others.chain([master]).collect(),
                },
            }));
        }
        let wanted = RequestedMaster {
            id: request.broker_id,
            instead: (set.master.unwrap_or(-1), set.epoch),
            until_ms: now + HAND_OVER_MS,
        };
        self.wanted.insert(name.to_owned(), wanted);
        Ok(None)
    }

    /// The command that removes a broker from its set. If the broker reports again, it joins as a new one.
    pub(super) fn remove(
        &self,
        sets: &Sets,
        request: &RemoveMemberRequest<'_>,
        now: i64,
    ) -> Result<Command, NotRemoved> {
        let (name, id) = (request.broker_name, request.broker_id);
        let unknown = || NotRemoved::Unknown(name.to_owned(), id);
        let set = sets
            .get(name)
            .filter(|set| set.has(id))
            .ok_or_else(unknown)?;
        let addr = set.members.get(&id).ok_or_else(unknown)?.addr.clone();
        if set.master == Some(id) {
            return Err(NotRemoved::IsMaster(id, addr));
        }
        if self.is_there(name, id, now) {
            return Err(NotRemoved::IsHeard(id, addr));
        }
        if now <= self.silence_ms {
            return Err(NotRemoved::Early);
        }
        let member = Member::removed();
        Ok(Command {
            set: name.to_owned(),
            epoch: set.epoch,
            version: set.version,
            change: Change::Member { id, member },
        })
    }

    /// Notes when this name server learns of an epoch. Followers do so too, since any of them may become leader.
    pub fn learn(&mut self, sets: &Sets, now: i64) {
        for (name, set) in sets.iter() {
            let known = self
                .epochs
                .entry(name.to_owned())
                .or_insert((set.epoch, now));
            if known.0 != set.epoch {
                *known = (set.epoch, now);
            }
        }
    }
}

/// The number of the next epoch: greater than any that a broker of the set has heard of. Only in a new generation do the other
/// members give up confirmed messages that the master lacks.
fn next_epoch(set: &BrokerSet, heard: &BTreeMap<i64, &Heartbeat>, is_loss_chosen: bool) -> i64 {
    let newest = heard.values().map(|heard| heard.newest_epoch);
    let newest = newest.fold(set.epoch, i64::max);
    if is_loss_chosen {
        next_generation(newest)
    } else {
        newest.saturating_add(1)
    }
}

impl Broker {
    /// A new store replaces a member only after that member has had time to report.
    fn joins(&self, id: i64, set: &BrokerSet, others_had_time: bool) -> Option<Change> {
        let known = set.members.get(&id);
        if known == Some(&self.member)
            || known.is_some_and(|known| known.store != self.member.store) && !others_had_time
        {
            return None;
        }
        let member = self.member.clone();
        Some(Change::Member { id, member })
    }

    /// Handles the master's proposal of an in-sync set. The master proposes once for each version and then waits, so
    /// the version increases even if the proposal is rejected.
    fn proposes(&self, id: i64, set: &BrokerSet) -> Option<Change> {
        let (version, wanted) = self.proposal.as_ref()?;
        let member = set.members.get(&id);
        let is_current = member.is_some_and(|member| member.store == self.member.store)
            && set.master == Some(id)
            && (self.heard.epoch, *version) == (set.epoch, set.version);
        if !is_current || *wanted == set.in_sync {
            return None;
        }
        let mut in_sync = wanted.clone();
        in_sync.retain(|id| set.has(*id));
        in_sync.insert(id);
        Some(Change::InSync { in_sync })
    }
}

#[cfg(test)]
mod tests {
    use minimq_protocol::header::ReportMemberRequest;

    use std::collections::BTreeSet;

    use super::super::decide::SILENCE_MS;
    use super::*;

    /// Long after the start of the name server.
    const LATER: i64 = 60_000;

    /// The name servers and what they hear of the set `a`.
    #[derive(Default)]
    struct Scene {
        brokers: Brokers,
        sets: Sets,
        now: i64,
    }

    fn report(id: i64, epoch: i64) -> ReportMemberRequest<'static> {
        ReportMemberRequest {
            broker_name: "a",
            broker_id: id,
            store_id: ["s0", "s1", "s2"][usize::try_from(id).unwrap()],
            broker_addr: "127.0.0.1:10911",
            ha_server_addr: "127.0.0.1:10912",
            epoch,
            newest_epoch: epoch,
            intact: true,
            electable: true,
            ..ReportMemberRequest::default()
        }
    }

    /// The master, broker 0, wants this in-sync set instead of the one with that version.
    fn master(in_sync: &'static str, epoch: i64, version: i64) -> ReportMemberRequest<'static> {
        ReportMemberRequest {
            in_sync: Some(in_sync.into()),
            version: Some(version),
            ..report(0, epoch)
        }
    }

    impl Scene {
        /// Two brokers, of which 0 is the master.
        fn with_master() -> Self {
            let mut scene = Self {
                now: LATER,
                ..Self::default()
            };
            let set = scene.hear(&[report(0, 0), report(1, 0)]);
            assert_eq!((set.epoch, set.master), (1, Some(0)));
            scene
        }

        /// Receives reports and applies commands until the state is stable.
        fn hear(&mut self, reports: &[ReportMemberRequest<'_>]) -> BrokerSet {
            for report in reports {
                self.brokers.hear(report, None, self.now).unwrap();
            }
            for _ in 0..5 {
                for command in self.brokers.news(&self.sets, self.now, 0, false) {
                    self.sets.apply(command).unwrap();
                }
            }
            assert_eq!(self.brokers.news(&self.sets, self.now, 0, false), []);
            self.sets.get("a").cloned().unwrap_or_default()
        }
    }

    #[test]
    fn the_master_changes_the_in_sync_set_once_for_each_version() {
        let mut scene = Scene::with_master();
        let entered = scene.hear(&[master("0,1", 1, 1)]);
        assert_eq!((entered.in_sync.len(), entered.version), (2, 2));
        // The same report comes late. Another one is outdated.
        assert_eq!(scene.hear(&[master("0,1", 1, 1)]), entered);
        assert_eq!(scene.hear(&[master("0", 1, 1)]), entered);
        let left = scene.hear(&[master("0", 1, 2)]);
        assert_eq!((left.in_sync.len(), left.version), (1, 3));
        // Broker 2 is no member yet. The master gets an answer, as a new version.
        let unknown = scene.hear(&[master("0,2", 1, 3)]);
        assert_eq!((unknown.in_sync.len(), unknown.version), (1, 4));
    }

    #[test]
    fn a_lost_master_is_replaced_in_an_epoch_that_no_broker_has_heard_of() {
        let mut scene = Scene::with_master();
        scene.hear(&[master("0,1", 1, 1), report(1, 1)]);
        scene.now += SILENCE_MS + 1;
        let other = ReportMemberRequest {
            newest_epoch: 17,
            ..report(1, 1)
        };
        let set = scene.hear(&[other]);
        assert_eq!((set.epoch, set.master), (18, Some(1)));
        assert_eq!(set.in_sync, BTreeSet::from([1]));
        // The old one is back, and changes nothing.
        assert_eq!(scene.hear(&[master("0,1", 1, 2), report(1, 18)]), set);
    }

    #[test]
    fn a_master_that_stops_is_replaced_at_once() {
        let mut scene = Scene::with_master();
        scene.hear(&[master("0,1", 1, 1), report(1, 1)]);
        let leaving = ReportMemberRequest {
            leaving: true,
            ..report(0, 1)
        };
        let set = scene.hear(&[leaving]);
        assert_eq!((set.epoch, set.master), (2, Some(1)));
        assert_eq!(set.in_sync, BTreeSet::from([1]));
    }

    #[test]
    fn an_administrator_replaces_a_master_that_hands_over_and_one_that_is_lost() {
        let ask = |scene: &mut Scene, broker_id, force| {
            let request = ElectMemberRequest {
                broker_name: "a",
                broker_id,
                force,
            };
            scene.brokers.elect(&scene.sets, &request, scene.now)
        };
        let mut scene = Scene::with_master();
        assert_eq!(ask(&mut scene, None, false), Err(NotElected::Nobody));
        assert_eq!(
            ask(&mut scene, Some(0), false),
            Err(NotElected::IsMaster(0))
        );
        assert_eq!(ask(&mut scene, Some(1), false), Err(NotElected::Lacks(1)));
        assert_eq!(ask(&mut scene, Some(2), true), Err(NotElected::Away(2)));
        let all = [master("0,1,2", 1, 1), report(1, 1), report(2, 1)];
        scene.hear(&all);
        scene.hear(&[master("0,1,2", 1, 2), report(1, 1), report(2, 1)]);
        assert_eq!(ask(&mut scene, Some(2), false), Ok(None));
        assert!(scene.brokers.steps_down(&report(0, 1), scene.now));
        assert!(!scene.brokers.steps_down(&report(1, 1), scene.now));
        let leaving = ReportMemberRequest {
            leaving: true,
            ..report(0, 1)
        };
        let set = scene.hear(&[leaving]);
        assert_eq!(
            (set.epoch, set.master),
            (2, Some(2)),
            "and not 1, which has as much"
        );
        // It is silent now, and 1 takes its place without a loss.
        scene.hear(&[report(0, 2), report(1, 2)]);
        assert_eq!(ask(&mut scene, None, false), Ok(None));
        // So is 1. The old one lacks messages.
        scene.now += SILENCE_MS + 1;
        scene.hear(&[report(0, 2)]);
        assert_eq!(ask(&mut scene, Some(0), false), Err(NotElected::Lacks(0)));
        let command = ask(&mut scene, Some(0), true).unwrap().unwrap();
        scene.sets.apply(command).unwrap();
        let set = scene.sets.get("a").unwrap();
        assert_eq!((set.epoch, set.master), (next_generation(2), Some(0)));
    }

    #[test]
    fn a_master_that_cannot_write_hands_over_only_to_a_broker_that_can() {
        let mut scene = Scene::with_master();
        let cannot_write = |scene: &mut Scene, id, epoch| {
            let set = scene.hear(&[report(id, epoch)]);
            scene
                .brokers
                .cannot_write(&report(id, epoch), &set, scene.now)
        };
        assert!(!cannot_write(&mut scene, 0, 1), "nobody else is in sync");
        let longer = ReportMemberRequest {
            log_end: 9,
            ..report(1, 1)
        };
        scene.hear(&[master("0,1,2", 1, 1), report(2, 1)]);
        assert!(!cannot_write(&mut scene, 1, 1), "it is a slave");
        assert!(cannot_write(&mut scene, 0, 1));
        let leaving = ReportMemberRequest {
            leaving: true,
            ..report(0, 1)
        };
        assert_eq!(scene.hear(&[longer, leaving]).master, Some(2));
        // The old master has started again, and has not yet looked at its disk.
        let all = ReportMemberRequest {
            in_sync: Some("0,1,2".into()),
            version: Some(3),
            ..report(2, 2)
        };
        assert_eq!(scene.hear(&[report(0, 2), all]).in_sync.len(), 3);
        assert!(!cannot_write(&mut scene, 2, 2));
        scene.now += super::super::decide::DISTRUST_MS + 1;
        scene.hear(&[report(0, 2), report(2, 2)]);
        assert!(cannot_write(&mut scene, 2, 2));
    }

    #[test]
    fn a_silent_slave_is_removed_and_may_join_again() {
        let mut scene = Scene::with_master();
        scene.hear(&[master("0,1", 1, 1)]);
        let remove = |scene: &Scene, broker_id| {
            let request = RemoveMemberRequest {
                broker_name: "a",
                broker_id,
            };
            scene.brokers.remove(&scene.sets, &request, scene.now)
        };
        assert!(matches!(remove(&scene, 0), Err(NotRemoved::IsMaster(0, _))));
        assert!(matches!(remove(&scene, 1), Err(NotRemoved::IsHeard(1, _))));
        scene.now += SILENCE_MS + 1;
        let command = remove(&scene, 1).unwrap();
        // Earlier releases know this kind of change.
        assert!(matches!(command.change, Change::Member { .. }));
        scene.sets.apply(command).unwrap();
        let set = scene.hear(&[report(0, 1)]);
        assert_eq!((set.has(1), set.in_sync.len()), (false, 1));
        assert!(matches!(remove(&scene, 1), Err(NotRemoved::Unknown(..))));
        let set = scene.hear(&[report(1, 0)]);
        assert_eq!((set.has(1), set.in_sync.len()), (true, 1));
    }

    #[test]
    fn a_new_store_takes_the_place_of_one_that_had_time_to_report() {
        let mut scene = Scene::with_master();
        scene.now += SILENCE_MS + 1;
        let new = ReportMemberRequest {
            store_id: "new",
            ..report(0, 0)
        };
        let mut fresh = Brokers::default();
        fresh.hear(&new, None, scene.now).unwrap();
        let listening = scene.now - SILENCE_MS;
        assert_eq!(fresh.news(&scene.sets, scene.now, listening, false), []);
        let set = scene.hear(&[new]);
        assert_eq!((set.master, set.members[&0].store.as_str()), (None, "new"));
    }
}
