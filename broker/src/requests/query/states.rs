//! Determines the delivery state of a stored record, for message searches. `Stage` says where the message is, and
//! `Consumption` says what one consumer group has done with it. Both come from the broker's tables, so they are also
//! known for offline groups.
//!
//! One message can have several records, because it is copied whenever it moves to another topic or is retried.

use std::collections::BTreeSet;

use minimq_common::acl::Rights;
use minimq_protocol::body::MessageModel;
use minimq_protocol::message::hash::tags_code;
use minimq_protocol::message::properties::name as property;
use minimq_protocol::message::timer::{added, stored_due_ms};
use minimq_protocol::report::locate::{Consumption, GroupState, Stage};
use minimq_protocol::{MessageView, name};

use crate::base::Refusal;
use crate::log::journal::Origin;
use crate::services::Broker;
use crate::waiting::WaitQueue;

pub(super) const WAITING_TOPICS: [&str; 4] = [
    name::TIMER_TOPIC,
    name::SCHEDULE_TOPIC,
    name::TRANS_HALF_TOPIC,
    name::TRANS_CHECK_MAX_TIME_TOPIC,
];

pub(super) struct RecordState<'r> {
    /// The topic to which the message was sent.
    pub(super) topic: &'r str,
    /// `None` if this record is no longer the message's current one, for example a timer that has fired.
    pub(super) stage: Option<Stage>,
    pub(super) due_ms: Option<i64>,
    /// For a retry or a dead letter: the group that failed to consume the message.
    pub(super) failed_group: Option<&'r str>,
    /// For a retry or a dead letter: the message's state in `failed_group`, as far as this record shows. A newer record
    /// of the message overrides it.
    pub(super) state_after_failure: Option<Consumption>,
}

impl<'r> RecordState<'r> {
    pub(super) fn of(broker: &Broker, record: &'r MessageView) -> Result<Self, Refusal> {
        let is_internal = WAITING_TOPICS.contains(&record.topic());
        // A record in an internal topic names its destination in a property that the broker has added.
        let target = added(record.properties(), property::REAL_TOPIC).filter(|_| is_internal);
        let target = target.unwrap_or(record.topic());
        let mut state = Self {
            topic: target,
            stage: stage(broker, record),
            due_ms: due_ms(broker, record),
            failed_group: name::group_of_retry_topic(target).or(name::group_of_dlq_topic(target)),
            state_after_failure: None,
        };
        let Some(group) = state.failed_group else {
            return Ok(state);
        };
        // The record is a retry or a dead letter. In an internal topic, it is still waiting for its backoff.
        let state_in_group = if is_internal {
            Consumption::Retrying
        } else {
            state_of_retry_or_dead_letter(broker, group, record)?
        };
        state.topic = record
            .properties()
            .get(property::RETRY_TOPIC)
            .unwrap_or(target);
        state.state_after_failure = Some(state_in_group);
        // Only a current record has a stage, and only while the retry or dead letter is still outstanding.
        state.stage = state.stage.and(match state_in_group {
            Consumption::Retrying => Some(Stage::Retry),
            Consumption::DeadLetter => Some(Stage::DeadLetter),
            _ => None,
        });
        Ok(state)
    }
}

fn stage(broker: &Broker, record: &MessageView) -> Option<Stage> {
    let is_wait_over = broker.log.is_wait_over(record) == Some(true);
    match record.topic() {
        name::TIMER_TOPIC if is_wait_over && is_recalled(broker, record) => Some(Stage::Recalled),
        _ if is_wait_over => None,
        name::TIMER_TOPIC | name::SCHEDULE_TOPIC => Some(Stage::Timer),
        // Each transaction check replaces a half message with a copy at the end of its queue, so only an unchecked
        // record is current.
        name::TRANS_HALF_TOPIC => {
            let unchecked =
                WaitQueue::half_messages(&broker.store)?.waiting_offsets(broker.log.tables());
            (record.queue_offset() >= unchecked.start).then_some(Stage::Transaction)
        }
        name::TRANS_CHECK_MAX_TIME_TOPIC => Some(Stage::AbandonedTransaction),
        _ => Some(Stage::Queued),
    }
}

/// Of the records of a timer that was moved, only the one that the producer sent counts.
fn is_recalled(broker: &Broker, timer: &MessageView) -> bool {
    let topic = added(timer.properties(), property::REAL_TOPIC);
    Origin::of(timer).is_none()
        && topic.is_some_and(|topic| broker.waiting.is_recalled(timer, topic).unwrap_or(false))
}

fn due_ms(broker: &Broker, record: &MessageView) -> Option<i64> {
    match record.topic() {
        name::TIMER_TOPIC => stored_due_ms(record.properties()),
        name::SCHEDULE_TOPIC => {
            // Queue 0 holds delay level 1.
            let delay_ms = broker
                .delay_levels
                .delay_ms(record.queue_id().saturating_add(1))?;
            Some(record.store_timestamp().saturating_add(delay_ms))
        }
        _ => None,
    }
}

/// A replayed dead letter counts as discarded here; its newer copy has the real state.
fn state_of_retry_or_dead_letter(
    broker: &Broker,
    group: &str,
    record: &MessageView,
) -> Result<Consumption, Refusal> {
    Ok(if record.topic().starts_with(name::RETRY_PREFIX) {
        match progress(broker, group, record) {
            Consumption::Passed => Consumption::ConsumedOnRetry,
            Consumption::Skipped => Consumption::Skipped,
            _ => Consumption::Retrying,
        }
    } else if broker
        .retries
        .is_unhandled_letter(group, record.queue_offset())?
    {
        Consumption::DeadLetter
    } else {
        Consumption::Discarded
    })
}

pub(super) fn group_states(
    broker: &Broker,
    record: &MessageView,
    rights: &Rights,
) -> Vec<GroupState> {
    let topic = record.topic();
    let mut groups = BTreeSet::from_iter(broker.offsets.groups_of(topic));
    // A deleted group may have left its offsets behind.
    groups.retain(|group| broker.groups.contains(group));
    groups.extend(broker.clients.groups_subscribing(topic));
    groups.retain(|group| {
        rights.sees_group(group) && !broker.positions.has_unsubscribed(group, topic)
    });
    let states = groups.into_iter().map(|group| {
        let mut state = GroupState::default();
        state.state = consumption(broker, &group, record);
        state.is_online = broker.clients.is_online(&group);
        state.has_filter = broker.deployed.attached(&group, topic).is_some();
        state.sought_ms = broker.positions.lag_history.sought_at(&group, record);
        state.group = group;
        state
    });
    states.collect()
}

fn consumption(broker: &Broker, group: &str, record: &MessageView) -> Consumption {
    let (model, _) = broker
        .clients
        .subscription(group, record.topic())
        .unwrap_or_default();
    let filter = broker.positions.last_filter(group, record.topic());
    let is_match = filter.map(|filter| {
        filter.may_match(tags_code(record.tags()))
            && filter.matches_record(&record.clone().into_raw())
    });
    match (is_match, progress(broker, group, record)) {
        (Some(false), _) => Consumption::FilteredOut,
        _ if model == Some(MessageModel::Broadcasting) => Consumption::Broadcast,
        // `Passed` means consumed or filtered out. Only the group's filter can tell which, so the state stays `Passed`
        // if the filter is unknown.
        (Some(true), Consumption::Passed) => Consumption::Consumed,
        (_, progress) => progress,
    }
}

/// Whether a record waits for the group or for its retry, is in flight, or lies before the group's position (`Passed` or `Skipped`).
fn progress(broker: &Broker, group: &str, record: &MessageView) -> Consumption {
    let (topic, queue_id, offset) = (record.topic(), record.queue_id(), record.queue_offset());
    let tables = broker.log.tables();
    let is_skipped = tables.skips.contains((group, topic), queue_id, offset);
    let state_at_position = |position: i64| {
        if offset >= position {
            Consumption::Waiting
        } else if is_skipped {
            Consumption::Skipped
        } else {
            Consumption::Passed
        }
    };
    let pop_state = tables.with_in_flight_queue((group, topic), queue_id, |queue| {
        match queue.pending_at(offset) {
            Some(run) if run.waits_for_retry() => Consumption::Retrying,
            Some(run) if run.was_delivered() => Consumption::InFlight,
            Some(_) => Consumption::Waiting,
            None => state_at_position(queue.cursor()),
        }
    });
    // A group in pull mode has no `pop_state`, so its consumer offset decides. Without an offset, it has consumed
    // nothing.
    let position = || broker.positions.known_position(group, topic, queue_id);
    pop_state.unwrap_or_else(|| state_at_position(position().unwrap_or(0)))
}
