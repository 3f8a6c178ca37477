//! The expected state of the cluster simulation. From the answers that operators and producers got, it derives which
//! settings a broker may report and which messages must survive.

use std::collections::BTreeMap;

use crate::simulation::model::Outcome;
use crate::simulation::network::MAX_DELAY_MS;
use crate::simulation::now_ms;
use crate::simulation::world::QUIET_TICK;

use super::settings::Setting;

/// A running master applies a catalog change within this time.
const MAX_APPLY_LAG_MS: i64 = 1_000;
/// How long a broker normally waits for the catalog before it serves anyway: the default of `catalogWaitMillis`.
const CATALOG_WAIT_MS: i64 = 10_000;
/// A tombstone also deletes the messages that a set stored up to this long after the deletion.
pub(super) const TOMBSTONE_GRACE_MS: i64 = 10_000;
/// A time after the end of any run, small enough that adding to it cannot overflow.
pub(super) const NEVER_MS: i64 = i64::MAX / 2;

/// A request, as its sender sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) started_ms: i64,
    /// The latest time at which the request can take effect in the catalog.
    pub(super) ended_ms: i64,
    pub(super) outcome: Outcome,
}

impl Attempt {
    pub(super) fn begin() -> Self {
        Self {
            started_ms: now_ms(),
            ended_ms: NEVER_MS,
            outcome: Outcome::Unknown,
        }
    }

    pub(super) fn end(&mut self, outcome: Outcome) {
        self.outcome = outcome;
        self.ended_ms = now_ms();
        // A request with an unknown outcome may still be in the network, and take effect later.
        if outcome == Outcome::Unknown {
            self.ended_ms += MAX_DELAY_MS + QUIET_TICK.as_millis() as i64;
        }
    }

    fn is_acknowledged_before(&self, at_ms: i64) -> bool {
        self.outcome == Outcome::Acknowledged && self.ended_ms < at_ms
    }
}

#[derive(Debug)]
pub(super) struct Write {
    pub(super) setting: Setting,
    pub(super) value: i64,
    pub(super) attempt: Attempt,
}

#[derive(Debug)]
pub(super) struct Deletion {
    pub(super) topic: &'static str,
    /// The set on which the topic is deleted. `None` means all sets, with a tombstone.
    pub(super) set: Option<&'static str>,
    pub(super) attempt: Attempt,
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) topic: &'static str,
    pub(super) set: &'static str,
    pub(super) attempt: Attempt,
    /// The horizon of the master that accepted the message.
    pub(super) horizon_ms: i64,
    pub(super) log_offset: i64,
}

/// The name servers have lost the catalog, or its newer part.
#[derive(Debug)]
pub(super) struct CatalogLoss {
    /// When the restored backup was taken. `None` if the name servers restarted empty.
    pub(super) backup_ms: Option<i64>,
    /// When all sets had joined the rebuilt catalog, or `NEVER_MS` until then.
    pub(super) rebuilt_ms: i64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RoleTerm {
    pub(super) started_ms: i64,
    /// How often the broker had started when the term began.
    pub(super) starts: u32,
    pub(super) is_master: bool,
    /// The horizon that the broker waits to reach at the start of the term, before it serves requests.
    pub(super) initial_horizon_ms: i64,
    /// Whether that wait is unlimited, instead of ending after `CATALOG_WAIT_MS`.
    pub(super) waits_for_ever: bool,
    /// The horizon that the broker has had enough time to reach by following the catalog.
    pub(super) followed_horizon_ms: i64,
    /// When the broker was last unable to follow the catalog.
    pub(super) disturbed_ms: i64,
}

impl RoleTerm {
    /// If the broker serves requests now, it must have applied all changes acknowledged before the returned time.
    pub(super) fn horizon_ms(&self) -> i64 {
        if self.waits_for_ever || now_ms() < self.started_ms + CATALOG_WAIT_MS {
            self.followed_horizon_ms.max(self.initial_horizon_ms)
        } else {
            self.followed_horizon_ms
        }
    }

    /// Called on each simulation tick. Advances the horizon if the broker has been able to follow the catalog for long
    /// enough to finish a delayed call and apply its result.
    pub(super) fn pass_tick(&mut self, can_follow: bool) {
        if !can_follow {
            self.disturbed_ms = now_ms();
        } else if now_ms() > self.disturbed_ms + MAX_DELAY_MS + MAX_APPLY_LAG_MS {
            self.followed_horizon_ms = now_ms() - MAX_APPLY_LAG_MS;
        }
    }
}

#[derive(Default)]
pub(super) struct ClusterModel {
    pub(super) scaling: super::scaling::Traffic,
    pub(super) is_initialized: bool,
    pub(super) writes: Vec<Write>,
    pub(super) deletions: Vec<Deletion>,
    pub(super) messages: Vec<Message>,
    pub(super) losses: Vec<CatalogLoss>,
    /// The current term of each running broker, by network node.
    pub(super) terms: BTreeMap<usize, RoleTerm>,
}

impl ClusterModel {
    pub(super) fn is_catalog_lost(&self) -> bool {
        self.losses
            .last()
            .is_some_and(|loss| loss.rebuilt_ms == NEVER_MS)
    }

    /// The horizon for a request that started in `term` and is answered now. Returns 0, which requires nothing, if the
    /// term has ended.
    pub(super) fn horizon_ms(&self, node: usize, term: Option<RoleTerm>) -> i64 {
        let is_current = |term: &RoleTerm| {
            self.terms
                .get(&node)
                .is_some_and(|current| current.started_ms == term.started_ms)
        };
        let Some(term) = term.filter(is_current) else {
            return 0;
        };
        // A broker does not wait for a catalog that is lost.
        if self.losses_after(term.started_ms).next().is_some() {
            term.followed_horizon_ms
        } else {
            term.horizon_ms()
        }
    }

    /// The catalog losses that happened after `at_ms`, or were not yet repaired then.
    fn losses_after(&self, at_ms: i64) -> impl Iterator<Item = &CatalogLoss> {
        self.losses
            .iter()
            .filter(move |loss| loss.rebuilt_ms >= at_ms)
    }

    /// Whether a loss of the catalog may have undone this write. A lost catalog is rebuilt from the masters' copies.
    ///
    /// If the name servers restarted empty, a write made through a master survives in that master's copy. If they were
    /// restored from a backup, a lagging set may take the backup for current and change it. The history then forks,
    /// only one branch survives, and so any write after the backup may be lost.
    fn may_be_lost(&self, write: &Write) -> bool {
        self.losses_after(write.attempt.started_ms)
            .any(|loss| match loss.backup_ms {
                Some(backup_ms) => backup_ms <= write.attempt.ended_ms,
                // Only this setting is written directly to the name servers, and so may be in no master's copy.
                None => matches!(write.setting, Setting::Drained(_)),
            })
    }

    /// The values that a setting may have at a broker with this horizon.
    pub(super) fn possible_values(&self, setting: Setting, horizon_ms: i64) -> Vec<i64> {
        let writes = self
            .writes
            .iter()
            .filter(|write| write.setting == setting && write.attempt.outcome != Outcome::Refused);
        let must_be_applied = writes.clone().filter(|write| {
            write.attempt.is_acknowledged_before(horizon_ms) && !self.may_be_lost(write)
        });
        // Of the writes that must be applied, the one that started last overwrites all writes that ended before its
        // start. If no write must be applied, the setting may also still be unset.
        let last_started_ms = must_be_applied.map(|write| write.attempt.started_ms).max();
        writes
            .filter(|write| Some(write.attempt.ended_ms) >= last_started_ms)
            .map(|write| write.value)
            .chain(last_started_ms.is_none().then_some(Setting::ABSENT))
            .collect()
    }

    fn deletions_of(&self, message: &Message) -> impl Iterator<Item = &Deletion> {
        self.deletions.iter().filter(|deletion| {
            deletion.topic == message.topic
                && deletion.set.is_none_or(|set| set == message.set)
                && deletion.attempt.outcome != Outcome::Refused
        })
    }

    /// Whether the message was acknowledged, and no deletion of its topic can have removed it.
    pub(super) fn must_keep(&self, message: &Message) -> bool {
        let cannot_affect_message = |Deletion { set, attempt, .. }: &Deletion| match set {
            Some(_) => attempt.ended_ms < message.attempt.started_ms,
            None => {
                // A tombstone spares a message if the master had already applied the tombstone, or if the message was
                // sent after the grace period.
                attempt.ended_ms < message.horizon_ms
                    || attempt.ended_ms + TOMBSTONE_GRACE_MS < message.attempt.started_ms
            }
        };
        message.attempt.outcome == Outcome::Acknowledged
            && self.deletions_of(message).all(cannot_affect_message)
    }

    /// Whether an acknowledged deletion began after the message was acknowledged, and the message's set cannot have
    /// ignored that deletion.
    pub(super) fn must_be_gone(&self, message: &Message) -> bool {
        self.deletions_of(message)
            .any(|Deletion { set, attempt, .. }| {
                attempt.outcome == Outcome::Acknowledged
                    && message.attempt.is_acknowledged_before(attempt.started_ms)
                    && (set.is_some() || !self.may_skip_tombstone(attempt, message))
            })
    }

    /// Whether the message's set may ignore a tombstone. A rebuilt catalog has no tombstones, and a set keeps a topic
    /// in which it stored messages while it did not know of the tombstone.
    fn may_skip_tombstone(
        &self,
        tombstone: &Attempt,
        Message { topic, set, .. }: &Message,
    ) -> bool {
        let may_be_stored_unaware = |later: &Message| {
            (later.topic, later.set) == (*topic, *set)
                && later.attempt.outcome != Outcome::Refused
                && later.attempt.ended_ms >= tombstone.started_ms
                && later.horizon_ms <= tombstone.ended_ms
        };
        self.losses_after(tombstone.started_ms).next().is_some()
            || self.messages.iter().any(may_be_stored_unaware)
    }
}
