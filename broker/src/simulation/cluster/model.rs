//! What operators and producers were told, and how much of it each broker has to know.

use std::collections::BTreeMap;

use crate::simulation::catalog_server::MAX_DELAY_MS;
use crate::simulation::model::Outcome;
use crate::simulation::now_ms;
use crate::simulation::world::QUIET_TICK;

use super::settings::Setting;

/// A running master obeys a change within this time.
const OBEYS_WITHIN_MS: i64 = 1_000;
/// The default of `catalogWaitMillis`.
const CATALOG_WAIT_MS: i64 = 10_000;
/// A mark also deletes what a set has stored within this time after it.
pub(super) const MARK_GRACE_MS: i64 = 10_000;
/// Later than any run, with room for sums.
pub(super) const NEVER_MS: i64 = i64::MAX / 2;

/// A request, as its sender sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) begun_ms: i64,
    /// It takes no effect in the catalog after this time.
    pub(super) ended_ms: i64,
    pub(super) outcome: Outcome,
}

impl Attempt {
    pub(super) fn begin() -> Self {
        Self {
            begun_ms: now_ms(),
            ended_ms: NEVER_MS,
            outcome: Outcome::Unknown,
        }
    }

    pub(super) fn end(&mut self, outcome: Outcome) {
        self.outcome = outcome;
        self.ended_ms = now_ms();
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
    /// `None`: at all sets, with a mark.
    pub(super) set: Option<&'static str>,
    pub(super) attempt: Attempt,
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) topic: &'static str,
    pub(super) set: &'static str,
    pub(super) attempt: Attempt,
    /// The [horizon](Term::horizon_ms) of the master that has taken it.
    pub(super) horizon_ms: i64,
    pub(super) log_offset: i64,
}

/// The name servers have lost the catalog, or its newer part.
#[derive(Debug)]
pub(super) struct Loss {
    /// They have gone back to a backup from this time. `None`: they are empty.
    pub(super) backup_ms: Option<i64>,
    /// When all sets had joined the next catalog.
    pub(super) mended_ms: i64,
}

/// The time for which a broker has run in its present role.
#[derive(Clone, Copy, Debug)]
pub(super) struct Term {
    pub(super) begun_ms: i64,
    pub(super) starts: u32,
    pub(super) is_master: bool,
    /// It has to obey what was acknowledged before this time, or wait.
    pub(super) awaited_ms: i64,
    pub(super) waits_for_ever: bool,
    /// It has had time to obey what was acknowledged before this time.
    pub(super) followed_ms: i64,
    /// When something last kept it from following the catalog.
    pub(super) disturbed_ms: i64,
}

impl Term {
    /// If the broker serves now, it obeys all that was acknowledged before this time.
    pub(super) fn horizon_ms(&self) -> i64 {
        if self.waits_for_ever || now_ms() < self.begun_ms + CATALOG_WAIT_MS {
            self.followed_ms.max(self.awaited_ms)
        } else {
            self.followed_ms
        }
    }

    pub(super) fn pass_tick(&mut self, can_follow: bool) {
        if !can_follow {
            self.disturbed_ms = now_ms();
        } else if now_ms() > self.disturbed_ms + MAX_DELAY_MS + OBEYS_WITHIN_MS {
            self.followed_ms = now_ms() - OBEYS_WITHIN_MS;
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
    pub(super) losses: Vec<Loss>,
    /// Of the running brokers, by node.
    pub(super) terms: BTreeMap<usize, Term>,
}

impl ClusterModel {
    pub(super) fn is_catalog_lost(&self) -> bool {
        self.losses
            .last()
            .is_some_and(|loss| loss.mended_ms == NEVER_MS)
    }

    /// The horizon for a request that has begun in this term, and is answered now.
    pub(super) fn horizon_ms(&self, node: usize, term: Option<Term>) -> i64 {
        let lasts = |term: &Term| {
            self.terms
                .get(&node)
                .is_some_and(|now| now.begun_ms == term.begun_ms)
        };
        let Some(term) = term.filter(lasts) else {
            return 0;
        };
        // A broker does not wait for a catalog that is lost.
        if self.losses_after(term.begun_ms).next().is_some() {
            term.followed_ms
        } else {
            term.horizon_ms()
        }
    }

    fn losses_after(&self, at_ms: i64) -> impl Iterator<Item = &Loss> {
        self.losses
            .iter()
            .filter(move |loss| loss.mended_ms >= at_ms)
    }

    /// What a master has acknowledged is in its copy, and so outlives empty name servers. But a set that lags may take a backup for
    /// the catalog and change it, and only one of the two histories is rebuilt.
    fn may_be_lost(&self, write: &Write) -> bool {
        self.losses_after(write.attempt.begun_ms)
            .any(|loss| match loss.backup_ms {
                Some(backup_ms) => backup_ms <= write.attempt.ended_ms,
                None => matches!(write.setting, Setting::Drained(_)),
            })
    }

    /// The values that a setting may have at a broker with this horizon.
    pub(super) fn possible_values(&self, setting: Setting, horizon_ms: i64) -> Vec<i64> {
        let writes = self
            .writes
            .iter()
            .filter(|write| write.setting == setting && write.attempt.outcome != Outcome::Refused);
        let binding = writes.clone().filter(|write| {
            write.attempt.is_acknowledged_before(horizon_ms) && !self.may_be_lost(write)
        });
        let last_begun_ms = binding.map(|write| write.attempt.begun_ms).max();
        writes
            .filter(|write| Some(write.attempt.ended_ms) >= last_begun_ms)
            .map(|write| write.value)
            .chain(last_begun_ms.is_none().then_some(Setting::ABSENT))
            .collect()
    }

    fn deletions_of(&self, message: &Message) -> impl Iterator<Item = &Deletion> {
        self.deletions.iter().filter(|deletion| {
            deletion.topic == message.topic
                && deletion.set.is_none_or(|set| set == message.set)
                && deletion.attempt.outcome != Outcome::Refused
        })
    }

    pub(super) fn must_keep(&self, message: &Message) -> bool {
        let spares = |Deletion { set, attempt, .. }: &Deletion| match set {
            Some(_) => attempt.ended_ms < message.attempt.begun_ms,
            None => {
                attempt.ended_ms < message.horizon_ms
                    || attempt.ended_ms + MARK_GRACE_MS < message.attempt.begun_ms
            }
        };
        message.attempt.outcome == Outcome::Acknowledged && self.deletions_of(message).all(spares)
    }

    pub(super) fn must_be_gone(&self, message: &Message) -> bool {
        self.deletions_of(message)
            .any(|Deletion { set, attempt, .. }| {
                attempt.outcome == Outcome::Acknowledged
                    && message.attempt.is_acknowledged_before(attempt.begun_ms)
                    && (set.is_some() || !self.may_skip_mark(attempt, message))
            })
    }

    /// A rebuilt catalog has no marks, and a set keeps a topic in which it has stored messages while it did not know of the mark.
    fn may_skip_mark(&self, mark: &Attempt, Message { topic, set, .. }: &Message) -> bool {
        let is_later = |later: &Message| {
            (later.topic, later.set) == (*topic, *set)
                && later.attempt.outcome != Outcome::Refused
                && later.attempt.ended_ms >= mark.begun_ms
                && later.horizon_ms <= mark.ended_ms
        };
        self.losses_after(mark.begun_ms).next().is_some() || self.messages.iter().any(is_later)
    }
}
