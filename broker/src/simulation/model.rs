//! What is right, by what clients and operators did and were answered. Nothing here comes from a broker's log or tables.
//!
//! `SEND_OK` is a promise that each group gets the message. Only a recall, or a [`Removal`] that may have met the message, ends it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use minimq_protocol::message::MessageView;

use super::actors::ActorState;
use super::now_ms;
use super::scenario::{Scenario, Selector};

/// It has `dedup.window`, and is of type PRIORITY.
pub(super) const KEPT: &str = "Kept";
/// It is deleted and made again.
pub(super) const DELETED: &str = "Deleted";
pub(super) const TOPICS: [&str; 2] = [KEPT, DELETED];

pub(super) const PULLING: &str = "Pulling";
pub(super) const RECEIVING: &str = "Receiving";
pub(super) const ORDERED: &str = "Ordered";
/// It has a deployed filter, and both pulls and receives.
pub(super) const FILTERED: &str = "Filtered";
/// It both pulls and receives, and is deleted and made again.
pub(super) const CHANGING: &str = "Changing";
pub(super) const GROUPS: [&str; 5] = [PULLING, RECEIVING, ORDERED, FILTERED, CHANGING];
/// How often each group tries a message again.
pub(super) const RETRIES: i32 = 2;

/// The property with the index of a message in [`Model::messages`].
pub(super) const NUMBER: &str = "number";
/// How long a fault may have effects after its end.
const AFTERMATH_MS: i64 = 3_000;

pub(super) fn number_of<B: AsRef<[u8]>>(record: &MessageView<B>) -> Option<usize> {
    record.properties().get(NUMBER)?.parse().ok()
}

/// Whether the group's consumers would start at the end of a queue. Such a group has read the topic since the first set got it.
pub(super) fn starts_at_end(group: &str, topic: &str) -> bool {
    topic == KEPT && group != CHANGING
}

/// What the sender of a request knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Unknown,
    Acknowledged,
    Refused,
}

#[derive(Debug, Default)]
pub(super) struct Message {
    pub(super) topic: &'static str,
    pub(super) priority: Option<i32>,
    pub(super) first_sent_ms: i64,
    /// How many of its sends were neither refused nor recalled.
    pub(super) sends: usize,
    /// When the last send began that binds the broker, and when that was answered.
    pub(super) promise: Option<RangeInclusive<i64>>,
    /// It cannot be in its topic before this time. `None`: nobody has committed it.
    pub(super) due_ms: Option<i64>,
    /// Whether each of its transactions is to commit.
    pub(super) commits: Vec<bool>,
    pub(super) may_be_recalled: bool,
    pub(super) groups: BTreeMap<&'static str, Consumption>,
}

/// What one group has done with a message.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Consumption {
    pub(super) deliveries: i32,
    /// It was handled, or an operator has seen its dead letter.
    pub(super) is_finished: bool,
    /// Since then, it may be in the group's retry topic or among its dead letters, which have no archive.
    pub(super) failed_ms: Option<i64>,
    /// When its dead letter was replayed, until it comes again.
    pub(super) replayed_ms: Option<i64>,
}

/// An operator's attempt to purge or delete a topic, unless it was refused.
#[derive(Debug)]
pub(super) struct Removal {
    pub(super) topic: &'static str,
    pub(super) reach: Reach,
    pub(super) begun_ms: i64,
    pub(super) answered_ms: Option<i64>,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// A deletion also ends the messages that wait.
    Everything,
    Arrived,
    ArrivedBefore(i64),
}

/// What a producer was told of a stored message.
pub(super) struct Receipt {
    pub(super) log_offset: i64,
    pub(super) answered_ms: i64,
}

/// What retention may have deleted.
#[derive(Default)]
pub(super) struct Expiry {
    pub(super) log_offset: i64,
    /// All that was stored after this time is still there.
    stored_ms: i64,
}

pub(super) struct Model {
    pub(super) scenario: Scenario,
    pub(super) is_set_up: bool,
    pub(super) is_filter_server_away: bool,
    /// The member that a fresh route names.
    pub(super) master: Option<usize>,
    /// The last time with a fault, or without a master.
    pub(super) disturbed_ms: i64,
    /// For how long each host has stalled so far.
    pub(super) stalled_ms: [i64; 3],
    /// How far any clock has been off.
    pub(super) skews_ms: RangeInclusive<i64>,
    pub(super) messages: Vec<Message>,
    pub(super) receipts: Vec<Receipt>,
    pub(super) removals: Vec<Removal>,
    pub(super) expiry: Expiry,
    /// The log offset below which each topic was purged, by the receipts from before an acknowledged purge.
    pub(super) purged_below: BTreeMap<&'static str, i64>,
    /// The groups for which an operator has tried to replay a dead letter.
    pub(super) replayed: BTreeSet<&'static str>,
    pub(super) turns: BTreeMap<String, Arc<tokio::sync::Mutex<()>>>,
    pub(super) notes: ActorState,
}

impl Model {
    pub(super) fn new(scenario: Scenario) -> Self {
        Self {
            scenario,
            is_set_up: false,
            is_filter_server_away: false,
            master: None,
            disturbed_ms: 0,
            stalled_ms: [0; 3],
            skews_ms: 0..=0,
            messages: Vec::new(),
            receipts: Vec::new(),
            removals: Vec::new(),
            expiry: Expiry::default(),
            purged_below: BTreeMap::new(),
            replayed: BTreeSet::new(),
            turns: BTreeMap::new(),
            notes: ActorState::default(),
        }
    }

    pub(super) fn note(&self, event: String) {
        super::note(format_args!("{}: {event}", self.scenario.name));
    }

    pub(super) fn is_calm_since(&self, since_ms: i64) -> bool {
        self.disturbed_ms + AFTERMATH_MS < since_ms
    }

    pub(super) fn clock_error_ms(&self) -> i64 {
        self.skews_ms.end() - self.skews_ms.start()
    }

    /// An operator has had the files below this log offset deleted.
    pub(super) fn expire_below(&mut self, log_offset: i64) {
        if log_offset > self.expiry.log_offset {
            let kept = self
                .receipts
                .iter()
                .find(|receipt| receipt.log_offset >= log_offset);
            let stored_ms = kept.map_or(now_ms(), |receipt| receipt.answered_ms);
            self.expiry = Expiry {
                log_offset,
                stored_ms,
            };
        }
    }

    pub(super) fn selector_of(&self, group: &str) -> Selector {
        match group {
            PULLING => self.scenario.pull_selector,
            RECEIVING | ORDERED => self.scenario.receive_selector,
            _ => Selector::All,
        }
    }

    pub(super) fn wants(&self, group: &str, number: usize) -> bool {
        self.selector_of(group).matches(number)
            && (group != FILTERED || self.scenario.filter.passes(number))
    }

    pub(super) fn consumption(&mut self, group: &'static str, number: usize) -> &mut Consumption {
        self.messages[number].groups.entry(group).or_default()
    }

    /// A consumer has got a message. Returns its number.
    pub(super) fn delivered(&mut self, group: &'static str, record: &MessageView) -> usize {
        let number = number_of(record).unwrap();
        self.note(format!(
            "{group} gets message {number} from {}",
            record.physical_offset()
        ));
        assert!(
            self.wants(group, number),
            "message {number} was not filtered for {group}"
        );
        self.check_may_arrive(number);
        // What one group has got stays, whatever its producer was told. Only a power cut before the flush can take it.
        if !self.scenario.relies_on_flush() {
            let message = &mut self.messages[number];
            message
                .promise
                .get_or_insert(message.first_sent_ms..=now_ms());
        }
        let consumption = self.consumption(group, number);
        consumption.deliveries += 1;
        consumption.replayed_ms = None;
        // One attempt may have been lost with its broker.
        if consumption.deliveries >= RETRIES {
            consumption
                .failed_ms
                .get_or_insert(now_ms() - super::world::QUIET_TICK.as_millis() as i64);
        }
        number
    }

    pub(super) fn check_may_arrive(&self, number: usize) {
        let message = &self.messages[number];
        assert!(
            message.sends > 0,
            "message {number} was refused or recalled: {message:?}"
        );
        assert!(
            self.may_be_due(message, now_ms()),
            "message {number} is early or not committed: {message:?}"
        );
    }

    fn may_be_due(&self, message: &Message, at_ms: i64) -> bool {
        message.due_ms.is_some_and(|due_ms| {
            let error_ms = if message.commits.is_empty() {
                self.clock_error_ms()
            } else {
                0
            };
            message.first_sent_ms.max(due_ms - error_ms) <= at_ms
        })
    }

    /// The removals in a topic that may have taken effect after a time.
    pub(super) fn removals_since(
        &self,
        topic: &str,
        since_ms: i64,
    ) -> impl Iterator<Item = &Removal> {
        self.removals.iter().filter(move |removal| {
            removal.topic == topic
                && removal.outcome != Outcome::Refused
                && removal
                    .answered_ms
                    .is_none_or(|answered_ms| answered_ms > since_ms)
        })
    }

    /// Whether deduplication may have found no first copy for a repeat.
    pub(super) fn may_arrive_twice(&self, message: &Message) -> bool {
        let since_ms = message.first_sent_ms;
        // A commit does not wait for a window that is loading.
        let is_in_doubt = !message.commits.is_empty() && !self.is_calm_since(since_ms);
        let may_be_gone = since_ms <= self.expiry.stored_ms
            || self
                .removals_since(message.topic, since_ms)
                .next()
                .is_some();
        message.sends > 1 && (is_in_doubt || may_be_gone || message.may_be_recalled)
    }

    /// Whether the message has to reach its topic.
    pub(super) fn must_arrive(&self, message: &Message) -> bool {
        message.promise.as_ref().is_some_and(|promise| {
            self.removals_since(message.topic, *promise.start())
                .all(|removal| removal.reach != Reach::Everything)
        })
    }

    fn may_be_purged(&self, message: &Message) -> bool {
        let since_ms = message
            .promise
            .as_ref()
            .map_or(0, |promise| *promise.start());
        self.removals_since(message.topic, since_ms).any(|removal| {
            let mut last_ms = removal.answered_ms.unwrap_or(i64::MAX);
            if let Reach::ArrivedBefore(before_ms) = removal.reach {
                last_ms = last_ms.min(before_ms + self.clock_error_ms());
            }
            self.may_be_due(message, last_ms)
        })
    }

    /// Whether a group still has to get a message, or to have it as a dead letter.
    pub(super) fn owes(&self, group: &str, number: usize) -> bool {
        let message = &self.messages[number];
        let consumption = message.groups.get(group).copied().unwrap_or_default();
        let expired_ms = self.expiry.stored_ms;
        if consumption.replayed_ms > Some(expired_ms) {
            return self.must_arrive(message);
        }
        let is_letter = group == FILTERED && self.scenario.filter.makes_dead_letter(number);
        if consumption.is_finished || !is_letter && !self.wants(group, number) {
            return false;
        }
        let is_archived = self.scenario.uses_archive
            && !is_letter
            && consumption
                .failed_ms
                .is_none_or(|failed_ms| failed_ms > expired_ms);
        let may_have_expired = !is_archived && self.may_be_due(message, expired_ms);
        !may_have_expired && self.must_arrive(message) && !self.may_be_purged(message)
    }

    /// The first thing that has to happen and has not.
    pub(super) fn missing(&self) -> Option<String> {
        self.messages
            .iter()
            .enumerate()
            .find_map(|(number, message)| {
                let group = GROUPS.into_iter().find(|group| self.owes(group, number))?;
                Some(format!(
                    "message {number} never reaches group {group}: {message:?}"
                ))
            })
    }
}
