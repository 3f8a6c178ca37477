//! The expected state of one broker set. Nothing here comes from a broker's log or tables.
//!
//! An acknowledged send is a *promise* that each consumer group gets the message. Only a recall, or a [`Removal`] that
//! may have covered the message, cancels the promise.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use minimq_protocol::message::MessageView;

use super::actors::ActorState;
use super::now_ms;
use super::scenario::{Scenario, Selector};

/// A topic of type PRIORITY with `dedup.window`. It is never deleted.
pub(super) const DEDUP_TOPIC: &str = "Kept";
/// A topic that is deleted and recreated.
pub(super) const RECREATED_TOPIC: &str = "Deleted";
pub(super) const TOPICS: [&str; 2] = [DEDUP_TOPIC, RECREATED_TOPIC];

pub(super) const PULL_GROUP: &str = "Pulling";
pub(super) const RECEIVE_GROUP: &str = "Receiving";
pub(super) const ORDERED_GROUP: &str = "Ordered";
/// A group with a server-side filter. It both pulls and receives.
pub(super) const FILTERED_GROUP: &str = "Filtered";
/// A group that both pulls and receives, and is deleted and recreated.
pub(super) const RECREATED_GROUP: &str = "Changing";
pub(super) const GROUPS: [&str; 5] = [
    PULL_GROUP,
    RECEIVE_GROUP,
    ORDERED_GROUP,
    FILTERED_GROUP,
    RECREATED_GROUP,
];
/// The `retry_max_times` of the groups whose retries are limited.
pub(super) const RETRIES: i32 = 2;

pub(super) const NUMBER_PROPERTY: &str = "number";
/// How long a fault may have effects after its end.
const AFTERMATH_MS: i64 = 3_000;

pub(super) fn number_of<B: AsRef<[u8]>>(record: &MessageView<B>) -> Option<usize> {
    record.properties().get(NUMBER_PROPERTY)?.parse().ok()
}

/// Whether the group's consumers start at the end of a queue for which they have no offset. This is true if neither the
/// group nor the topic is ever deleted.
pub(super) fn starts_at_end(group: &str, topic: &str) -> bool {
    topic == DEDUP_TOPIC && group != RECREATED_GROUP
}

/// The result of a request, as far as its sender knows.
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
    /// Number of sends of this message that were neither refused nor recalled.
    pub(super) effective_sends: usize,
    /// The start and answer times of the last send that obliges the broker to deliver the message.
    pub(super) promise: Option<RangeInclusive<i64>>,
    /// The earliest time at which the message may appear in its topic. `None` while no transaction has committed it.
    pub(super) due_ms: Option<i64>,
    /// For each transaction that carries the message, whether it will commit.
    pub(super) transaction_will_commit: Vec<bool>,
    pub(super) may_be_recalled: bool,
    pub(super) groups: BTreeMap<&'static str, Consumption>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Consumption {
    pub(super) deliveries: i32,
    /// Whether the group has processed the message, or an operator has seen its dead letter.
    pub(super) is_finished: bool,
    /// Since when the message may be in the group's retry or dead-letter topic. Those topics are not archived.
    pub(super) failed_ms: Option<i64>,
    /// Whether an operator has tried to replay a dead letter of the message.
    pub(super) may_be_replayed: bool,
    /// When the message's dead letter was replayed. Cleared at the next delivery.
    pub(super) replayed_ms: Option<i64>,
}

#[derive(Debug)]
pub(super) struct Removal {
    pub(super) topic: &'static str,
    pub(super) scope: RemovalScope,
    pub(super) started_ms: i64,
    pub(super) answered_ms: Option<i64>,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RemovalScope {
    /// A topic deletion, which also drops waiting messages such as timers.
    Everything,
    /// A purge of all messages that have reached the topic.
    Arrived,
    /// A purge of the messages that reached the topic before this time.
    ArrivedBefore(i64),
}

pub(super) struct AcknowledgedSend {
    pub(super) log_offset: i64,
    pub(super) answered_ms: i64,
}

#[derive(Default)]
pub(super) struct Expiry {
    /// Some broker has deleted its commit log below this offset.
    pub(super) log_offset: i64,
    /// Everything stored after this time is still in the log.
    stored_ms: i64,
}

pub(super) struct Model {
    pub(super) scenario: Scenario,
    pub(super) is_set_up: bool,
    pub(super) is_filter_server_down: bool,
    /// The master's host id.
    pub(super) master: Option<usize>,
    /// The last time with a fault, or without a master.
    pub(super) last_fault_ms: i64,
    /// For how long each host has stalled so far, by host id.
    pub(super) stalled_ms: [i64; 3],
    /// The range of all clock skews so far.
    pub(super) skews_ms: RangeInclusive<i64>,
    pub(super) messages: Vec<Message>,
    pub(super) acknowledged_sends: Vec<AcknowledgedSend>,
    pub(super) removals: Vec<Removal>,
    pub(super) expiry: Expiry,
    /// The log offset below which each topic is known to be purged, derived from the sends acknowledged before a
    /// successful purge.
    pub(super) purged_below: BTreeMap<&'static str, i64>,
    /// The groups for which an operator has tried to replay a dead letter.
    pub(super) replayed: BTreeSet<&'static str>,
    /// Locks that keep two actors from doing the same job at once, such as pulling one queue for one group. The key
    /// names the job.
    pub(super) actor_locks: BTreeMap<String, Arc<tokio::sync::Mutex<()>>>,
    pub(super) actor_state: ActorState,
}

impl Model {
    pub(super) fn new(scenario: Scenario) -> Self {
        Self {
            scenario,
            is_set_up: false,
            is_filter_server_down: false,
            master: None,
            last_fault_ms: 0,
            stalled_ms: [0; 3],
            skews_ms: 0..=0,
            messages: Vec::new(),
            acknowledged_sends: Vec::new(),
            removals: Vec::new(),
            expiry: Expiry::default(),
            purged_below: BTreeMap::new(),
            replayed: BTreeSet::new(),
            actor_locks: BTreeMap::new(),
            actor_state: ActorState::default(),
        }
    }

    pub(super) fn log_event(&self, event: String) {
        super::log_event(format_args!("{}: {event}", self.scenario.name));
    }

    pub(super) fn is_fault_free_since(&self, since_ms: i64) -> bool {
        self.last_fault_ms + AFTERMATH_MS < since_ms
    }

    /// The largest possible difference between two brokers' clocks.
    pub(super) fn clock_error_ms(&self) -> i64 {
        self.skews_ms.end() - self.skews_ms.start()
    }

    pub(super) fn expire_below(&mut self, log_offset: i64) {
        if log_offset > self.expiry.log_offset {
            // Convert the offset to a time, using the first acknowledged send that is still in the log.
            let first_kept_send = self
                .acknowledged_sends
                .iter()
                .find(|send| send.log_offset >= log_offset);
            let stored_ms = first_kept_send.map_or(now_ms(), |send| send.answered_ms);
            self.expiry = Expiry {
                log_offset,
                stored_ms,
            };
        }
    }

    pub(super) fn is_in_order(&self, group: &str, topic: &str) -> bool {
        group == ORDERED_GROUP || self.scenario.orders_by_default && topic == RECREATED_TOPIC
    }

    /// A group that consumes in order stays at a failing message, unless its retries were limited on purpose.
    pub(super) fn retries_without_limit(&self, group: &str) -> bool {
        self.scenario.orders_by_default && group == ORDERED_GROUP
    }

    pub(super) fn selector_of(&self, group: &str) -> Selector {
        match group {
            PULL_GROUP => self.scenario.pull_selector,
            RECEIVE_GROUP | ORDERED_GROUP => self.scenario.receive_selector,
            _ => Selector::All,
        }
    }

    pub(super) fn passes_filters(&self, group: &str, number: usize) -> bool {
        self.selector_of(group).matches(number)
            && (group != FILTERED_GROUP || self.scenario.filter.passes(number))
    }

    pub(super) fn consumption_mut(
        &mut self,
        group: &'static str,
        number: usize,
    ) -> &mut Consumption {
        self.messages[number].groups.entry(group).or_default()
    }

    /// Returns the message's number.
    pub(super) fn record_delivery(&mut self, group: &'static str, record: &MessageView) -> usize {
        let number = number_of(record).unwrap();
        self.log_event(format!(
            "{group} gets message {number} from {}",
            record.physical_offset()
        ));
        assert!(
            self.passes_filters(group, number),
            "message {number} was not filtered for {group}"
        );
        self.check_may_arrive(number);
        // A message that one group has got must reach the others too, even if its send was not acknowledged. That does
        // not hold in scenarios where a power cut can lose a delivered message before it is flushed.
        if !self.scenario.relies_on_flush() {
            let message = &mut self.messages[number];
            message
                .promise
                .get_or_insert(message.first_sent_ms..=now_ms());
        }
        let consumption = self.consumption_mut(group, number);
        consumption.deliveries += 1;
        consumption.replayed_ms = None;
        // Remember the earliest time at which the message may be a dead letter. Becoming one normally takes `RETRIES +
        // 1` deliveries, but a broker crash may use up an attempt without a delivery. The broker acted before the
        // client saw the delivery, so the time is backdated by a quiet tick, the longer tick that is used while no
        // faults are injected.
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
            message.effective_sends > 0,
            "message {number} was refused or recalled: {message:?}"
        );
        assert!(
            self.may_be_due(message, now_ms()),
            "message {number} is early or not committed: {message:?}"
        );
    }

    /// Whether the message may have reached its topic by `at_ms`. Clock skew can make a delayed message arrive early,
    /// but not the message of a transaction.
    fn may_be_due(&self, message: &Message, at_ms: i64) -> bool {
        message.due_ms.is_some_and(|due_ms| {
            let error_ms = if message.transaction_will_commit.is_empty() {
                self.clock_error_ms()
            } else {
                0
            };
            message.first_sent_ms.max(due_ms - error_ms) <= at_ms
        })
    }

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

    /// Whether deduplication may legitimately have missed a resend of this message.
    pub(super) fn may_arrive_twice(&self, message: &Message) -> bool {
        let since_ms = message.first_sent_ms;
        // After a fault, the broker may still be reloading its deduplication window. The commit of a transaction
        // waits only briefly for that, so it can store a duplicate.
        let may_have_missed_window =
            !message.transaction_will_commit.is_empty() && !self.is_fault_free_since(since_ms);
        // The first copy may have expired or been removed, leaving nothing to match a resend against.
        let may_be_gone = since_ms <= self.expiry.stored_ms
            || self
                .removals_since(message.topic, since_ms)
                .next()
                .is_some();
        message.effective_sends > 1
            && (may_have_missed_window || may_be_gone || message.may_be_recalled)
    }

    pub(super) fn must_arrive(&self, message: &Message) -> bool {
        message.promise.as_ref().is_some_and(|promise| {
            self.removals_since(message.topic, *promise.start())
                .all(|removal| removal.scope != RemovalScope::Everything)
        })
    }

    /// Whether the message may have been in its topic in time for a purge or deletion to remove it.
    fn may_be_purged(&self, message: &Message) -> bool {
        let since_ms = message
            .promise
            .as_ref()
            .map_or(0, |promise| *promise.start());
        self.removals_since(message.topic, since_ms).any(|removal| {
            // An unanswered removal may still take effect at any time.
            let mut covered_until_ms = removal.answered_ms.unwrap_or(i64::MAX);
            if let RemovalScope::ArrivedBefore(before_ms) = removal.scope {
                covered_until_ms = covered_until_ms.min(before_ms + self.clock_error_ms());
            }
            self.may_be_due(message, covered_until_ms)
        })
    }

    /// Whether a group still has to get a message, or to have it as a dead letter.
    pub(super) fn must_still_deliver(&self, group: &str, number: usize) -> bool {
        let message = &self.messages[number];
        let consumption = message.groups.get(group).copied().unwrap_or_default();
        let expired_ms = self.expiry.stored_ms;
        // The dead letter was replayed, and the replayed copy cannot have expired, so it must be delivered again.
        if consumption.replayed_ms > Some(expired_ms) {
            return self.must_arrive(message);
        }
        // If the group's filter fails on this message, the scenario may require it to become a dead letter.
        let must_become_dead_letter =
            group == FILTERED_GROUP && self.scenario.filter.makes_dead_letter(number);
        if consumption.is_finished
            || !must_become_dead_letter && !self.passes_filters(group, number)
        {
            return false;
        }
        // The archive protects a message from log retention, but not its copies in the retry and dead-letter topics.
        let is_safe_from_expiry = self.scenario.uses_archive
            && !must_become_dead_letter
            && consumption
                .failed_ms
                .is_none_or(|failed_ms| failed_ms > expired_ms);
        let may_have_expired = !is_safe_from_expiry && self.may_be_due(message, expired_ms);
        !may_have_expired && self.must_arrive(message) && !self.may_be_purged(message)
    }

    /// A dead letter stays until it is replayed, however much of the log is deleted.
    pub(super) fn must_keep_dead_letter(&self, group: &str, number: usize) -> bool {
        let consumption = self.messages[number].groups.get(group);
        !consumption.is_some_and(|consumption| consumption.may_be_replayed)
    }

    /// Describes the first message that a group must still get, if any.
    pub(super) fn unmet_expectation(&self) -> Option<String> {
        self.messages
            .iter()
            .enumerate()
            .find_map(|(number, message)| {
                let group = GROUPS
                    .into_iter()
                    .find(|group| self.must_still_deliver(group, number))?;
                Some(format!(
                    "message {number} never reaches group {group}: {message:?}"
                ))
            })
    }
}
