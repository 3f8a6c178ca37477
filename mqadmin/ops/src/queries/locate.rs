//! Finds the messages with a key, wherever they are (queues, timers, transactions, retries or dead letters), and their
//! state in each consumer group. Sends one request to each broker set.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use minimq_client::{Delivery, Error, FilterTrial, MessageQueue};
use minimq_protocol::report::locate::{
    Consumption, FailedDelivery, GroupState, LocateQuery, Location, Stage, original_message_key,
};

use super::answers::is_unsupported_request;
use super::lag::is_user_group;
use super::messages::MAX_LOOKUP_RESULTS;
use super::one_queue::message_at;
use super::selection::Selection;
use crate::connection::context::{BrokerAddress, Context};
use crate::failure::Failure;
use crate::output::text;

/// Maximum number of pairs of message and group for which a search runs the group's filter again. Each run takes
/// several requests.
const MAX_FILTER_RUNS: usize = 64;

pub struct KeySearch<'s> {
    /// A message key, or a message id assigned by the producer.
    pub key: &'s str,
    /// `None`: all topics that the account may read.
    pub topic: Option<&'s str>,
    pub selection: &'s Selection,
    pub max: usize,
}

pub struct Located {
    pub broker: BrokerAddress,
    pub message: Delivery,
    /// The message's stage (queue, timer and so on), and its state in each group.
    pub location: Location,
}

#[derive(Default)]
pub struct KeyMatches {
    /// The newest first.
    pub messages: Vec<Located>,
    /// Whether older messages may have the key too.
    pub is_truncated: bool,
    /// Whether some broker does not support the request.
    pub is_unsupported: bool,
    /// Errors that say what could not be searched.
    pub unsearched: Vec<String>,
}

impl KeySearch<'_> {
    pub async fn run(&self, cx: &Context) -> Result<KeyMatches, Failure> {
        if self.key.is_empty() || self.key.contains(' ') {
            return Err(Failure::Usage(
                "give one key, without spaces: a space separates the keys of a message".to_owned(),
            ));
        }
        if let Some(topic) = self.topic {
            // Fail for an unknown topic.
            cx.admin.topic_route(topic).await?;
        }
        let mut query = LocateQuery::default();
        query.key = self.key.to_owned();
        query.begin_ms = self.selection.since_ms.unwrap_or(0);
        query.end_ms = self.selection.until_ms.unwrap_or(i64::MAX);
        // Request extra messages, because the selection may filter some out.
        query.max = i32::try_from(self.max.max(MAX_LOOKUP_RESULTS)).unwrap_or(i32::MAX);
        let mut found = ask_each_set(cx, self.topic, &query).await?;
        found
            .messages
            .retain(|located| self.selection.matches(&located.message));
        found.is_truncated |= found.messages.len() > self.max;
        found.messages.truncate(self.max);
        mark_filtered_messages(cx, &mut found.messages).await;
        Ok(found)
    }
}

/// The state of one message in each group that reads its topic. Empty if its broker cannot tell.
pub async fn group_states(cx: &Context, message: &Delivery) -> Vec<GroupState> {
    let mut query = LocateQuery::default();
    query.key = message.id().to_string();
    query.begin_ms = message.stored_ms();
    query.end_ms = message.stored_ms().saturating_add(1);
    query.max = MAX_LOOKUP_RESULTS as i32;
    let found = ask_each_set(cx, Some(message.record().topic()), &query).await;
    let mut same_message = found.unwrap_or_default().messages;
    same_message.retain(|located| located.message.offset_id() == message.offset_id());
    mark_filtered_messages(cx, &mut same_message).await;
    same_message
        .pop()
        .map(|located| located.location.groups)
        .unwrap_or_default()
}

/// Sends the query to every set, because a set without the topic may still have its retries and dead letters.
async fn ask_each_set(
    cx: &Context,
    topic: Option<&str>,
    query: &LocateQuery,
) -> Result<KeyMatches, Failure> {
    let mut brokers = cx.list_brokers(None).await?;
    // Keep one broker of each set: the first, which is its master if it has one.
    brokers.dedup_by(|a, b| a.broker_name == b.broker_name);
    let addrs = Vec::from_iter(brokers.iter().map(|broker| broker.addr.clone()));
    let (answers, unsearched) = cx
        .fan_out(&addrs, async |addr| {
            match cx.admin.locate_at(addr, topic, query).await {
                Err(error) if is_unsupported_request(&error) => Ok::<_, Error>(None),
                answer => answer.map(Some),
            }
        })
        .await?;
    let mut answers = BTreeMap::from_iter(answers);
    let mut found = KeyMatches {
        unsearched,
        ..KeyMatches::default()
    };
    let mut failed_deliveries = Vec::new();
    for broker in &brokers {
        let set = &broker.broker_name;
        // `Some(None)`: the broker does not support the request. `None`: the request failed, which `unsearched` already
        // says.
        match answers.remove(broker.addr.as_str()) {
            Some(Some(answer)) => {
                found.is_truncated |= answer.is_cut;
                found
                    .unsearched
                    .extend(answer.gaps.iter().map(|gap| format!("{set}: {gap}")));
                failed_deliveries.extend(answer.failures);
                for location in answer.messages {
                    found.add(cx, broker, location);
                }
            }
            Some(None) => {
                found.is_unsupported = true;
                found.unsearched.push(format!(
                    "{set} can search only the queues of one topic: use `mqadmin topic search TOPIC --key KEY`, or \
                     upgrade it"
                ));
            }
            None => {}
        }
    }
    found
        .messages
        .sort_by_key(|located| Reverse(located.message.stored_ms()));
    apply_failures(&mut found.messages, failed_deliveries);
    Ok(found)
}

impl KeyMatches {
    fn add(&mut self, cx: &Context, broker: &BrokerAddress, mut location: Location) {
        location.groups.retain(|state| is_user_group(&state.group));
        match cx.admin.take_message(&broker.addr, &mut location) {
            Ok(message) => self.messages.push(Located {
                broker: broker.clone(),
                message,
                location,
            }),
            Err(error) => self.unsearched.push(Failure::from(error).describe()),
        }
    }
}

/// Corrects the states of messages that a group has failed to consume. The group's offset advances past a failed
/// message as past a consumed one, so only the newest retry or dead-letter copy shows the outcome.
fn apply_failures(messages: &mut [Located], mut failures: Vec<FailedDelivery>) {
    failures.sort_by_key(|failure| Reverse(failure.stored_ms));
    for Located {
        message, location, ..
    } in messages
    {
        let original_key = original_message_key(&location.topic, message.record());
        let matching = Vec::from_iter(
            failures
                .iter()
                .filter(|failure| failure.original == original_key),
        );
        for state in &mut location.groups {
            let newest = matching.iter().find(|failure| failure.group == state.group);
            // After a seek, the group has got the message anew. A retry or a dead letter that is open stays so.
            let is_outdated = |failure: &FailedDelivery| {
                state.sought_ms >= Some(failure.stored_ms)
                    && !matches!(
                        failure.state,
                        Consumption::Retrying | Consumption::DeadLetter
                    )
            };
            if let Some(newest) = newest.filter(|failure| !is_outdated(failure)) {
                state.state = newest.state;
            }
        }
    }
}

/// Marks the messages that a group's filter drops. Brokers do not record filter results, so the filters are run again.
async fn mark_filtered_messages(cx: &Context, messages: &mut [Located]) {
    let (mut states, mut runs) = (Vec::new(), Vec::new());
    for Located {
        broker,
        message,
        location,
    } in messages
    {
        for state in &mut location.groups {
            let depends_on_filter = matches!(
                state.state,
                Consumption::Waiting | Consumption::Consumed | Consumption::Passed
            );
            if state.has_filter && depends_on_filter {
                runs.push((&*broker, state.clone(), &*message));
                states.push(state);
            }
        }
    }
    runs.truncate(MAX_FILTER_RUNS);
    let trials = cx.map_concurrently(&runs, |(broker, state, message)| {
        run_filter(cx, broker, state, message)
    });
    let mut trials = trials.await.into_iter();
    for state in states {
        // `None` if the filter could not be run, or `MAX_FILTER_RUNS` was reached.
        let trial = trials.next().flatten();
        let passes_filter = trial.as_ref().and_then(|trial| trial.is_delivered);
        match (passes_filter, state.state) {
            (Some(false), _) => state.state = Consumption::FilteredOut,
            // Without a verdict, it is only known that the group's offset has passed the message.
            (None, Consumption::Consumed) => state.state = Consumption::Passed,
            (_, Consumption::Waiting) => {
                state.blocking_filter = trial.and_then(|trial| trial.blocking_filter)
            }
            _ => {}
        }
    }
}

/// Runs a group's filter on a message. For an unconsumed message, also runs it on the message at the group's committed
/// offset, because an error there can block the queue.
async fn run_filter(
    cx: &Context,
    broker: &BrokerAddress,
    state: &GroupState,
    message: &Delivery,
) -> Option<FilterTrial> {
    let mut trial = cx
        .admin
        .try_attached_filter(&broker.addr, &state.group, message)
        .await?;
    if state.state == Consumption::Waiting && trial.blocking_filter.is_none() {
        let record = message.record();
        let queue = MessageQueue::new(record.topic(), &broker.broker_name, record.queue_id());
        trial.blocking_filter = blocking_filter(cx, &broker.addr, &state.group, &queue).await;
    }
    Some(trial)
}

/// The filter that blocks a queue at the group's committed offset, if there is one.
async fn blocking_filter(
    cx: &Context,
    addr: &str,
    group: &str,
    queue: &MessageQueue,
) -> Option<String> {
    let stats = cx
        .admin
        .consume_stats_at(addr, group, Some(&queue.topic))
        .await
        .ok()?;
    let offset = stats.offset_table.get(queue)?.consumer_offset;
    let next = message_at(cx, queue, offset).await.ok()??;
    cx.admin
        .try_attached_filter(addr, group, &next)
        .await?
        .blocking_filter
}

impl Located {
    /// Describes where the message is, as a phrase to print after its topic's name.
    pub fn stage_text(&self) -> String {
        let group = self.location.owner.as_deref().unwrap_or_default();
        let stage = match self.location.stage {
            Stage::Queued => format!(
                "in queue {} of {}, at offset {}",
                self.message.record().queue_id(),
                self.broker.broker_name,
                self.message.queue_offset()
            ),
            Stage::Timer => "a timed message".to_owned(),
            Stage::Recalled => return "a timed message that was recalled".to_owned(),
            Stage::Transaction => "in an open transaction".to_owned(),
            Stage::AbandonedTransaction => {
                "in a transaction that the broker has given up".to_owned()
            }
            Stage::Retry => format!("a retry for group {group}"),
            Stage::DeadLetter => format!("a dead letter of group {group}"),
        };
        match self.location.due_ms {
            Some(due_ms) => format!("{stage}, due at {}", text::time_or_na(due_ms)),
            None => stage,
        }
    }
}

pub fn consumption_text(state: Consumption) -> &'static str {
    match state {
        Consumption::Waiting => "not consumed yet",
        Consumption::InFlight => "received, not acknowledged",
        Consumption::Consumed => "consumed",
        Consumption::FilteredOut => "skipped: the group's filter does not match",
        Consumption::Skipped => "skipped: the group was moved past it, or started later",
        Consumption::Passed => "consumed, unless filtered out",
        Consumption::Retrying => "failed: it waits for a retry",
        Consumption::ConsumedOnRetry => "consumed on a retry",
        Consumption::DeadLetter => "failed: it is a dead letter",
        Consumption::Discarded => "failed: its dead letter was discarded",
        Consumption::Broadcast => "unknown: the group broadcasts",
        Consumption::Unknown => "unknown",
    }
}

/// Says which filter keeps a group from reaching the message, if one does.
pub fn blocking_text(state: &GroupState) -> Option<String> {
    let filter = state.blocking_filter.as_ref()?;
    Some(format!(
        "the group's filter ({filter}) fails on this message or an earlier one, and blocks the queue"
    ))
}
