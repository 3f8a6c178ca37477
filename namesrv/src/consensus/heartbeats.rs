//! The latest heartbeat of each broker. This state is not replicated: every broker reports to every name server, so any
//! of them can become the leader at any time.
//!
//! The handler of a heartbeat calls these methods in order:
//!
//! 1. `hear` records the heartbeat. If a live broker with another store has the same `brokerId`, the handling ends
//!    here. `record_duplicate` then decides whether the sender gets an error or only has to wait.
//! 2. `should_step_down` and `record_write_failure` find reasons for a master to hand its role over.
//! 3. `may_take_role` decides whether the answer tells the broker its role.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::header::ReportMemberRequest;

use super::decide::{HEARTBEAT_TIMEOUT_MS, Heartbeat, NoMasterReason};
use super::health::MemberHealth;
use super::state::{BrokerSet, MAX_MEMBERS, Member, is_valid_text};
use super::suspicion::{FailoverWatch, MAX_HEARTBEAT_GAP_MS};

/// The brokers' heartbeats, by set name and `brokerId`.
#[derive(Debug)]
pub struct Brokers {
    pub(super) heartbeat_timeout_ms: i64,
    /// How many members a new set is expected to have, if that is known.
    pub(super) set_size: Option<usize>,
    /// When the latest heartbeat of any broker arrived.
    pub(super) last_report_ms: i64,
    /// Since when this name server has been receiving heartbeats without a long gap.
    pub(super) awake_since_ms: i64,
    pub(super) sets: BTreeMap<String, BTreeMap<i64, Broker>>,
    /// By set name: the set's epoch, and when this name server learned of it (ms), which approximates the time of the
    /// election.
    pub(super) epochs: BTreeMap<String, (i64, i64)>,
    pub(super) requested_masters: BTreeMap<String, RequestedMaster>,
    /// The last logged reason why each set has no master.
    pub(super) no_master_reasons: BTreeMap<String, NoMasterReason>,
}

/// A broker that is to become master as soon as the present one has handed over.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestedMaster {
    /// Its `brokerId`. `None` stands for the broker with the most complete log.
    pub(super) id: Option<i64>,
    /// The `brokerId` of the present master, and its epoch.
    pub(super) replaces: (i64, i64),
    pub(super) until_ms: i64,
}

#[derive(Debug)]
pub(super) struct Broker {
    pub(super) heartbeat: Heartbeat,
    /// Set only for a broker with `quickFailover`. `hear` clears it, and the handler sets it again with
    /// `Brokers::watch`.
    pub(super) failover_watch: Option<FailoverWatch>,
    pub(super) health: MemberHealth,
    alive_until_ms: i64,
    pub(super) member: Member,
    /// A master's proposal for the in-sync set: `(version of the set to replace, broker ids)`.
    pub(super) proposal: Option<(i64, BTreeSet<i64>)>,
    /// Set once this name server has refused a heartbeat that has this broker's id and address, but another store.
    duplicate: Option<DuplicateStore>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DuplicateStore {
    /// The original store has been silent since the new one appeared, as after a disk replacement.
    Successor,
    /// Both stores keep reporting.
    Concurrent,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// Another live broker of the set has this `brokerId`.
    #[error(
        "the broker at {addr} is {set} with brokerId={id} too; give each broker of a set its own brokerId. If that is \
         this broker's address, both advertise it: check brokerIP1"
    )]
    Twice {
        set: String,
        id: i64,
        /// The other broker's address.
        addr: String,
    },
    /// Too many brokers.
    #[error("this name server hears {MAX_MEMBERS} brokers, no more are allowed")]
    Full,
    /// The name or address in this header field is invalid.
    #[error("{0}: {error}", error = super::state::Void::Text)]
    Text(&'static str),
    /// The in-sync set is not a list of numbers.
    #[error("header field inSync is \"{0}\", not brokerIds separated by ,")]
    InSync(String),
}

impl Broker {
    pub(super) fn is_alive(&self, now: i64) -> bool {
        now <= self.alive_until_ms
    }
}

impl Default for Brokers {
    fn default() -> Self {
        Self::with_heartbeat_timeout(HEARTBEAT_TIMEOUT_MS)
    }
}

impl Brokers {
    pub(crate) fn with_heartbeat_timeout(heartbeat_timeout_ms: i64) -> Self {
        Self {
            heartbeat_timeout_ms,
            set_size: None,
            last_report_ms: 0,
            awake_since_ms: 0,
            sets: BTreeMap::new(),
            epochs: BTreeMap::new(),
            requested_masters: BTreeMap::new(),
            no_master_reasons: BTreeMap::new(),
        }
    }

    /// Sets the expected number of members. A new set gets its first master as soon as that many have reported.
    pub(crate) fn with_set_size(self, set_size: Option<usize>) -> Self {
        Self { set_size, ..self }
    }

    /// Records a broker's heartbeat. `committed_store` is the store id that the Raft state has for this `brokerId`. If
    /// two stores claim the id, the committed one wins.
    ///
    /// # Errors
    /// [`Refused`].
    pub fn hear(
        &mut self,
        report: &ReportMemberRequest<'_>,
        committed_store: Option<&str>,
        now: i64,
    ) -> Result<(), Refused> {
        let (set, id) = (report.broker_name, report.broker_id);
        for (name, text) in [
            ("brokerName", set),
            ("storeId", report.store_id),
            ("brokerAddr", report.broker_addr),
            ("haServerAddr", report.ha_server_addr),
        ] {
            if !is_valid_text(text) {
                return Err(Refused::Text(name));
            }
        }
        let in_sync = report.in_sync.as_deref().map(|list| {
            let ids = list.split(',').map(|id| id.trim().parse());
            let ids: Option<BTreeSet<i64>> = ids.collect::<Result<_, _>>().ok();
            ids.filter(|ids| ids.len() <= MAX_MEMBERS)
                .ok_or_else(|| Refused::InSync(list.chars().take(64).collect()))
        });
        let in_sync = in_sync.transpose()?;
        let previous = self.sets.get(set).and_then(|brokers| brokers.get(&id));
        let same_store = previous.filter(|broker| broker.member.store == report.store_id);
        if let Some(other) = previous
            && same_store.is_none()
            && other.is_alive(now)
            && committed_store != Some(report.store_id)
        {
            return Err(Refused::Twice {
                set: set.to_owned(),
                id,
                addr: other.member.addr.clone(),
            });
        }
        // If a second store has claimed this id since the previous heartbeat, this heartbeat shows that both stores are
        // running.
        let duplicate = same_store
            .and_then(|broker| broker.duplicate)
            .and(Some(DuplicateStore::Concurrent));
        let health = same_store.map(|broker| broker.health).unwrap_or_default();
        // Keep the highest epoch seen: a store restored from a disk snapshot has forgotten its latest epochs.
        let known_epoch = same_store.map_or(0, |broker| broker.heartbeat.newest_epoch);
        if previous.is_none() && self.len() >= MAX_MEMBERS {
            self.forget_silent(now);
            if self.len() >= MAX_MEMBERS {
                return Err(Refused::Full);
            }
        }
        // A long gap in all heartbeats means that this name server was stalled or cut off. `is_suspected` must not
        // count that time as a broker's silence.
        let previous_report_ms = std::mem::replace(&mut self.last_report_ms, now);
        if now - previous_report_ms > MAX_HEARTBEAT_GAP_MS {
            self.awake_since_ms = now;
        }
        let broker = Broker {
            failover_watch: None,
            health,
            alive_until_ms: now.saturating_add(self.heartbeat_timeout_ms),
            heartbeat: Heartbeat {
                at_ms: now,
                store: report.store_id.to_owned(),
                epoch: report.epoch,
                newest_epoch: report.newest_epoch.max(report.epoch).max(known_epoch),
                log_epoch: report.log_epoch,
                log_end: report.log_end,
                intact: report.intact,
                electable: report.electable,
                leaving: report.leaving,
                last_write_failure_ms: self.sets.get(set).and_then(|brokers| {
                    let same_store = brokers
                        .get(&id)
                        .filter(|known| known.heartbeat.store == report.store_id);
                    same_store?.heartbeat.last_write_failure_ms
                }),
            },
            member: Member {
                store: report.store_id.to_owned(),
                addr: report.broker_addr.to_owned(),
                ha_addr: report.ha_server_addr.to_owned(),
            },
            proposal: report.version.zip(in_sync),
            duplicate,
        };
        self.sets
            .entry(set.to_owned())
            .or_default()
            .insert(id, broker);
        Ok(())
    }

    /// Whether the sender of `report` may take the role, master or slave, that `set` assigns to it. Call this after
    /// recording the report.
    pub(crate) fn may_take_role(&self, report: &ReportMemberRequest<'_>, set: &BrokerSet) -> bool {
        let id = report.broker_id;
        let is_other_store = set
            .members
            .get(&id)
            .is_some_and(|member| member.store != report.store_id);
        // A master's store may have been rolled back, for example to a disk snapshot from before its election. The
        // broker must then wait for the next election, or it would be master of that epoch again, with an old log.
        //
        // A rolled-back master and a newly elected one both report a `newest_epoch` below the set's epoch, but only the
        // rolled-back one has reported the set's epoch before. `has_lost_role` can tell them apart, because the
        // recorded heartbeat keeps the highest epoch ever reported.
        let sender = self
            .sets
            .get(report.broker_name)
            .and_then(|brokers| brokers.get(&id));
        let has_forgotten_election = set.master == Some(id)
            && report.newest_epoch < set.epoch
            && sender.is_some_and(|sender| sender.heartbeat.has_lost_role(set));
        !is_other_store && !has_forgotten_election
    }

    /// Notes a heartbeat that was [`Refused::Twice`]. Returns whether its sender seems to replace the recorded broker:
    /// both have the same address, and the recorded broker has been silent since the sender appeared. The sender then
    /// only has to wait until that broker times out.
    pub(super) fn record_duplicate(&mut self, report: &ReportMemberRequest<'_>) -> bool {
        let set = self.sets.get_mut(report.broker_name);
        set.and_then(|brokers| brokers.get_mut(&report.broker_id))
            .filter(|recorded| recorded.member.addr == report.broker_addr)
            .is_some_and(|recorded| {
                *recorded.duplicate.get_or_insert(DuplicateStore::Successor)
                    == DuplicateStore::Successor
            })
    }

    fn len(&self) -> usize {
        self.sets.values().map(BTreeMap::len).sum()
    }

    fn forget_silent(&mut self, now: i64) {
        for brokers in self.sets.values_mut() {
            brokers.retain(|_, broker| broker.is_alive(now));
        }
        self.sets.retain(|_, brokers| !brokers.is_empty());
        self.epochs.retain(|name, _| self.sets.contains_key(name));
        self.no_master_reasons
            .retain(|name, _| self.sets.contains_key(name));
        self.requested_masters
            .retain(|name, _| self.sets.contains_key(name));
    }

    pub(super) fn should_step_down(&self, report: &ReportMemberRequest<'_>, now: i64) -> bool {
        let requested = self.requested_masters.get(report.broker_name);
        requested.is_some_and(|requested| {
            requested.replaces == (report.broker_id, report.epoch) && now < requested.until_ms
        })
    }

    /// Records that the sender of `report` cannot write. Returns `true` if the sender is the master of `set` and
    /// another broker can replace it.
    pub(super) fn record_write_failure(
        &mut self,
        report: &ReportMemberRequest<'_>,
        set: &BrokerSet,
        now: i64,
    ) -> bool {
        let Some(brokers) = self.sets.get_mut(report.broker_name) else {
            return false;
        };
        if let Some(broker) = brokers.get_mut(&report.broker_id) {
            broker.heartbeat.last_write_failure_ms = Some(now);
        }
        // The sender itself never qualifies: `can_write` is false after the failure just recorded.
        let can_take_over = |id: &i64| {
            brokers.get(id).is_some_and(|broker| {
                let heartbeat = &broker.heartbeat;
                let is_ready = heartbeat.intact
                    && heartbeat.electable
                    && !heartbeat.leaving
                    && heartbeat.can_write();
                is_ready && broker.is_alive(now) && set.members.get(id) == Some(&broker.member)
            })
        };
        (set.master, set.epoch) == (Some(report.broker_id), report.epoch)
            && set.in_sync.iter().any(can_take_over)
    }

    /// The epoch that `set` has reached: the committed one, or a higher one in which a member is already master or
    /// slave. Unlike `Heartbeat::newest_epoch`, it ignores epochs that a store merely remembers.
    pub(super) fn newest_epoch(&self, name: &str, set: &BrokerSet) -> i64 {
        let brokers = self.sets.get(name).into_iter().flatten();
        let members = brokers.filter(|(id, broker)| set.members.get(id) == Some(&broker.member));
        members.fold(set.epoch, |newest, (_, broker)| {
            newest.max(broker.heartbeat.epoch)
        })
    }

    pub(super) fn is_alive(&self, set: &str, id: i64, now: i64) -> bool {
        let broker = self.sets.get(set).and_then(|brokers| brokers.get(&id));
        broker.is_some_and(|broker| broker.is_alive(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(id: i64, store: &'static str) -> ReportMemberRequest<'static> {
        ReportMemberRequest {
            broker_name: "a",
            broker_id: id,
            store_id: store,
            broker_addr: "127.0.0.1:10911",
            ha_server_addr: "127.0.0.1:10912",
            ..ReportMemberRequest::default()
        }
    }

    #[test]
    fn two_stores_with_one_id_are_refused_while_both_are_there() {
        let mut brokers = Brokers::default();
        brokers.hear(&report(0, "s"), None, 10_000).unwrap();
        let refused = brokers.hear(&report(0, "new"), None, 10_500).unwrap_err();
        let text = refused.to_string();
        assert!(
            text.contains("127.0.0.1:10911") && text.contains("own brokerId"),
            "{text}"
        );
        // The store that the Raft state has committed wins, even against a live one.
        let committed = Some("new");
        brokers.hear(&report(0, "new"), committed, 10_500).unwrap();
        assert!(brokers.hear(&report(0, "s"), committed, 10_500).is_err());
        brokers.hear(&report(0, "s"), Some("s"), 10_500).unwrap();
        // Any store may take the id once the recorded one has timed out.
        let later = 10_501 + HEARTBEAT_TIMEOUT_MS;
        brokers.hear(&report(0, "new"), None, later).unwrap();
        assert_eq!(brokers.sets["a"][&0].member.store, "new");
    }

    #[test]
    fn a_broker_is_lost_after_the_given_silence() {
        let mut brokers = Brokers::with_heartbeat_timeout(100);
        brokers.hear(&report(0, "s"), None, 1_000).unwrap();
        assert!(brokers.is_alive("a", 0, 1_100));
        assert!(!brokers.is_alive("a", 0, 1_101));
    }

    #[test]
    fn silent_brokers_make_room_for_others() {
        let mut brokers = Brokers::default();
        for id in 0..MAX_MEMBERS {
            let id = i64::try_from(id).unwrap();
            let now = id;
            brokers.hear(&report(id, "s"), None, now).unwrap();
        }
        let next = report(-1, "s");
        assert_eq!(brokers.hear(&next, None, 5_000), Err(Refused::Full));
        // The first ten brokers have timed out.
        brokers
            .hear(&next, None, HEARTBEAT_TIMEOUT_MS + 10)
            .unwrap();
        assert!(brokers.is_alive("a", -1, HEARTBEAT_TIMEOUT_MS + 10));
    }

    #[test]
    fn a_report_that_cannot_be_stored_is_refused() {
        let mut brokers = Brokers::default();
        let wrong = ReportMemberRequest {
            in_sync: Some("0;1".into()),
            ..report(0, "s")
        };
        let wrong = brokers.hear(&wrong, None, 0).unwrap_err();
        assert!(wrong.to_string().contains("0;1"));
        let long = "x".repeat(1 << 20);
        let long = ReportMemberRequest {
            broker_name: &long,
            ..report(0, "s")
        };
        assert_eq!(
            brokers.hear(&long, None, 0),
            Err(Refused::Text("brokerName"))
        );
    }
}
