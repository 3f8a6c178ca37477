//! Counts the messages that would be lost if this broker set, or some of its queues, were removed. These *remains* are
//! unconsumed, in-flight, delayed, uncommitted and dead-lettered messages, and the messages of archived topics.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::MessageQueue;
use minimq_protocol::report::remains::{RemainingMessages, Remains, RemainsKind, RemainsQuery};
use minimq_protocol::{Command, name};

use super::broadcasters::BroadcastOffsets;
use super::context::{Handled, success};
use crate::base::{Refusal, block_on};
use crate::services::Broker;
use crate::state::MAX_QUEUES;
use crate::waiting::Census;

const DISPATCH_WAIT: Duration = Duration::from_secs(2);
/// Short, so that a stalled archive does not hold up other admin requests.
const ARCHIVE_WAIT: Duration = Duration::from_secs(3);
const HOUR_MS: i64 = 3_600_000;

/// For each topic to count, the lowest queue id that is counted.
type FirstQueues = BTreeMap<String, i32>;

/// Answers with the counts by kind, topic and group. An item's `ends_ms` is when its last message is due or expires.
pub(super) fn count(broker: &Arc<Broker>, request: &Command) -> Handled {
    broker.log.refuse_on_slave()?;
    let query = RemainsQuery::from_json(&request.body).map_err(Refusal::invalid_query)?;
    let is_whole_set = query.first_queues.is_none();
    let mut topics = query.first_queues.unwrap_or_else(|| all_topics(broker));
    let mut counter = RemainsCounter {
        broker,
        // Members of broadcasting groups keep their own offsets, so they have to be asked.
        broadcasters: BroadcastOffsets::ask(broker, |topic| topics.contains_key(topic)),
        stored_queues: if query.with_removed_queues {
            broker.store.log_store().queue_counts()
        } else {
            BTreeMap::new()
        },
        items: Vec::new(),
    };
    if query.only_lag {
        counter.count_unconsumed(&topics);
    } else {
        topics.extend(retry_and_dlq_topics_of_pop_groups(broker, &topics));
        let is_counted = |topic: &str, queue_id| {
            topics
                .get(topic)
                .map_or(is_whole_set, |first_queue_id| queue_id >= *first_queue_id)
        };
        // A message may move during the count: from a delay queue to its topic, back to a delay queue as a retry, and
        // to the dead letters. Count these places in the same order, so that a message may be counted twice but is
        // never missed. The second `extend_census` adds only the messages that have begun to wait since the first.
        let mut waiting_census = Census::default();
        wait_for_dispatch(broker)?;
        broker
            .waiting
            .extend_census(&mut waiting_census, &is_counted)?;
        counter.count_unconsumed(&topics);
        wait_for_dispatch(broker)?;
        broker
            .waiting
            .extend_census(&mut waiting_census, &is_counted)?;
        counter.items.extend(waiting_census.into_items());
        counter.count_retained(&topics)?;
        if is_whole_set || topics.keys().any(|topic| needs_archive(broker, topic)) {
            counter.report_unlisted_in_archive();
        }
        if is_whole_set {
            counter.report_wiped_store();
            // Transactions that the broker has stopped checking are reported as dead letters.
            let first_queue_id = 0;
            counter.count_all(
                RemainsKind::DeadLetters,
                name::TRANS_CHECK_MAX_TIME_TOPIC,
                first_queue_id,
            );
        }
    }
    let is_broadcast = |topic: &String| counter.broadcasters.groups_of(topic).next().is_some();
    topics.retain(|topic, _| is_broadcast(topic));
    let mut remains = Remains::default();
    remains.broadcast_topics = topics.into_keys().collect();
    remains.items = counter.items;
    Ok(success(request).with_body(remains.to_wire()))
}

fn wait_for_dispatch(broker: &Broker) -> Result<(), Refusal> {
    let end = broker.store.log().max_offset();
    if broker.store.dispatcher().wait_for(end, DISPATCH_WAIT) {
        return Ok(());
    }
    Err(Refusal::error(
        "the newest messages still wait for the slaves or the disk, so try again",
    ))
}

/// Whether the topic is archived, or would be if this broker had an archive.
fn needs_archive(broker: &Broker, topic: &str) -> bool {
    broker.log.tables().recorded_retention_hours(topic) > 0
        || broker.catalog.lacks_archive_for(topic)
}

fn all_topics(broker: &Broker) -> FirstQueues {
    let (_version, topics) = broker.topics.snapshot();
    let names = topics.into_iter().map(|topic| topic.topic_name.clone());
    // Leave out the system topics, whose names `check_name` refuses.
    names
        .filter(|topic| broker.metadata.check_name(topic).is_ok())
        .map(|topic| (topic, 0))
        .collect()
}

/// A group in receive mode fetches its retries and replayed dead letters only from sets that have the original topic.
/// So if a topic loses all its queues here, the group's retry and dead-letter topics must be counted too.
fn retry_and_dlq_topics_of_pop_groups(broker: &Broker, topics: &FirstQueues) -> FirstQueues {
    let mut found = FirstQueues::new();
    for (topic, _) in topics
        .iter()
        .filter(|(_, first_queue_id)| **first_queue_id == 0)
    {
        for group in broker.offsets.groups_of(topic) {
            if broker.log.tables().consumes_by_pop(&group, topic) {
                found.extend([(name::retry_topic(&group), 0), (name::dlq_topic(&group), 0)]);
            }
        }
    }
    found
}

struct RemainsCounter<'b> {
    broker: &'b Broker,
    broadcasters: BroadcastOffsets,
    /// The number of queues that the store has for each topic, including queues that were removed from the topic.
    stored_queues: BTreeMap<String, i32>,
    items: Vec<RemainingMessages>,
}

struct QueueRange {
    id: i32,
    offsets: Range<i64>,
}

impl RemainsCounter<'_> {
    fn count_unconsumed(&mut self, topics: &FirstQueues) {
        for (topic, &first_queue_id) in topics {
            let queues = self.nonempty_queues(topic, first_queue_id);
            if queues.is_empty() {
                continue;
            }
            let mut groups = self.broker.positions.consumers_of(topic);
            groups.extend(self.broadcasters.groups_of(topic).cloned());
            groups.retain(|group| !name::is_system_group(group));
            groups.sort();
            groups.dedup();
            for group in &groups {
                self.count_group(group, topic, &queues);
            }
            // Without any group, all messages are unconsumed. Dead letters are counted by `count_retained`.
            if groups.is_empty() && !topic.starts_with(name::DLQ_PREFIX) {
                self.count_all(kind_of_lag(topic), topic, first_queue_id);
            }
        }
    }

    fn count_group(&mut self, group: &str, topic: &str, queues: &[QueueRange]) {
        let Broker {
            positions,
            log,
            clients,
            ..
        } = self.broker;
        let mut lag = RemainingMessages::default();
        lag.kind = kind_of_lag(topic);
        lag.topic = Some(topic.to_owned());
        lag.group = Some(group.to_owned());
        lag.has_members = clients.subscribes(group, topic) == Some(true);
        let mut in_flight = lag.clone();
        in_flight.kind = RemainsKind::InFlight;
        for queue in queues {
            let Range { start, end } = queue.offsets;
            let undispatched =
                (end - self.broker.store.reader().max_offset(topic, queue.id).get()).max(0);
            let unread = match positions.receive_stats(group, topic, queue.id) {
                // `pop_stats` lacks the messages that are not dispatched yet, so they are added below.
                Some(pop_stats) => {
                    // When the last message in flight becomes visible again.
                    let due_ms =
                        log.tables()
                            .with_in_flight_queue((group, topic), queue.id, |pending| {
                                pending.runs().map(|(_, run)| run.due_ms).max()
                            });
                    in_flight.count += pop_stats.in_flight;
                    in_flight.ends_ms =
                        in_flight.ends_ms.max(due_ms.flatten().filter(|ms| *ms > 0));
                    pop_stats.waiting + undispatched
                }
                None => {
                    let message_queue =
                        MessageQueue::new(topic, &self.broker.identity.name, queue.id);
                    let broadcast_position = self.broadcasters.min_offset(group, &message_queue);
                    let position = broadcast_position
                        .unwrap_or_else(|| positions.position(group, topic, queue.id));
                    end - position.max(start)
                }
            };
            if unread > 0 {
                lag.count += unread;
                lag.ends_ms = lag.ends_ms.max(self.expiry_ms(topic, queue.id, end - 1));
            }
        }
        self.add_if_nonempty(lag);
        self.add_if_nonempty(in_flight);
    }

    /// Counts dead letters and the messages of archived topics, which must be kept although no consumer waits for them.
    fn count_retained(&mut self, topics: &FirstQueues) -> Result<(), Refusal> {
        for (topic, &first_queue_id) in topics {
            if let Some(group) = name::group_of_dlq_topic(topic) {
                let unhandled_ranges = self.broker.retries.unhandled_letters(group)?;
                let mut item = RemainingMessages::default();
                item.kind = RemainsKind::DeadLetters;
                item.topic = Some(topic.clone());
                item.count = unhandled_ranges
                    .iter()
                    .map(|range| range.end - range.start)
                    .sum();
                let (config, tables) = (self.broker.config.to_arc(), self.broker.log.tables());
                let expires = (self.broker.topics.get(topic))
                    .is_some_and(|entry| !tables.keeps_until_handled(&config, &entry));
                item.ends_ms = unhandled_ranges
                    .last()
                    .filter(|_| expires)
                    .and_then(|last| self.expiry_ms(topic, 0, last.end - 1));
                self.add_if_nonempty(item);
                // The broker writes dead letters only to queue 0, but a producer may have sent directly to the others.
                self.count_all(RemainsKind::DeadLetters, topic, 1);
            } else if needs_archive(self.broker, topic) && !topic.starts_with(name::RETRY_PREFIX) {
                self.count_all(RemainsKind::Archived, topic, first_queue_id);
            }
        }
        Ok(())
    }

    /// Reports an unknown count if the archive may hold messages that this broker's tables do not list.
    fn report_unlisted_in_archive(&mut self) {
        if block_on(
            self.broker
                .archiver
                .may_have_unlisted_messages(ARCHIVE_WAIT),
        ) {
            self.add_unknown(RemainsKind::Archived);
        }
    }

    /// Reports an unknown count if this set's store was wiped, since the former store may have had unconsumed messages.
    fn report_wiped_store(&mut self) {
        let Broker { log, identity, .. } = self.broker;
        if log
            .tables()
            .catalog
            .broker_set(&identity.name)
            .is_some_and(|set| set.wiped)
        {
            self.add_unknown(RemainsKind::Lag);
        }
    }

    fn add_unknown(&mut self, kind: RemainsKind) {
        let mut item = RemainingMessages::default();
        item.kind = kind;
        item.is_count_unknown = true;
        self.items.push(item);
    }

    fn count_all(&mut self, kind: RemainsKind, topic: &str, first_queue_id: i32) {
        let queues = self.nonempty_queues(topic, first_queue_id);
        let mut item = RemainingMessages::default();
        item.kind = kind;
        item.topic = Some(topic.to_owned());
        item.count = queues
            .iter()
            .map(|queue| queue.offsets.end - queue.offsets.start)
            .sum();
        item.ends_ms = queues
            .iter()
            .filter_map(|queue| self.expiry_ms(topic, queue.id, queue.offsets.end - 1))
            .max();
        self.add_if_nonempty(item);
    }

    fn add_if_nonempty(&mut self, item: RemainingMessages) {
        if item.count > 0 {
            self.items.push(item);
        }
    }

    fn nonempty_queues(&self, topic: &str, first_queue_id: i32) -> Vec<QueueRange> {
        let Broker { store, topics, .. } = self.broker;
        let count = topics
            .queue_count(topic)
            .max(self.stored_queues.get(topic).copied().unwrap_or(0));
        let queue = |id| {
            // Ask the commit log, which also counts messages that are not dispatched yet.
            let end = store.log_store().next_queue_offset(topic, id).get();
            QueueRange {
                id,
                offsets: store.reader().min_offset(topic, id).get().max(0)..end,
            }
        };
        (first_queue_id.max(0)..count.min(MAX_QUEUES))
            .map(queue)
            .filter(|queue| !queue.offsets.is_empty())
            .collect()
    }

    /// The Unix time at which retention expires the message at `offset`. For an archived message this is an estimate.
    fn expiry_ms(&self, topic: &str, queue_id: i32, offset: i64) -> Option<i64> {
        let broker = self.broker;
        let is_dispatched = offset < broker.store.reader().max_offset(topic, queue_id).get();
        // A message that is not in its queue yet cannot be looked up, but it was stored only a moment ago.
        let stored_ms = if is_dispatched {
            broker
                .archive_reads
                .estimated_store_time(&broker.store, topic, queue_id, offset)?
        } else {
            broker.clock.now_ms()
        };
        let hours = broker
            .log
            .tables()
            .effective_retention_hours(&broker.config.get(), topic);
        Some(stored_ms.saturating_add(hours.saturating_mul(HOUR_MS)))
    }
}

fn kind_of_lag(topic: &str) -> RemainsKind {
    match name::group_of_retry_topic(topic) {
        Some(_) => RemainsKind::Retries,
        None => RemainsKind::Lag,
    }
}
