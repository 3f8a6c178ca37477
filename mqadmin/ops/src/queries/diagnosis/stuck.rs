//! Finds messages that a consumer's handler does not finish. Each member is *watched* for a while: it is asked
//! repeatedly for its state, and each answer is a *look*. A queue is *still* if its first unfinished message is the
//! same at every look.
//!
//! A member's queues share its threads, so a still queue may only be waiting for its turn. A message is therefore
//! blamed only if it has been in a handler for the time of `--stuck`. In addition, the member must either finish other
//! messages, or have enough threads and exactly one still queue. If no message can be blamed, a member without progress
//! gets a general finding.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_client::Delivery;
use minimq_protocol::Command;
use minimq_protocol::body::{
    ConsumeProgress, ConsumerRunningInfo, MessageModel, MessageQueue, ProcessQueueInfo,
    ReceivedQueue,
};
use minimq_protocol::code::request;

use super::{Blocker, Finding, Severity, Thresholds, finding};
use crate::connection::context::Context;
use crate::output::text;
use crate::queries::one_queue::{describe_message, first_unfinished, message_at};
use crate::queries::progress::GroupProgress;

/// The number of looks within the time of `--stuck`.
const LOOKS: u32 = 10;
/// The watch is extended by at most this many looks, so that a message that reaches a handler late is still watched for
/// the full time of `--stuck`.
const EXTRA_LOOKS: u32 = LOOKS / 2;
/// A message counts as stuck only once it has taken this many times as long as the handler usually does. Until then it
/// is merely slow.
const SLOWDOWN_FACTOR: f64 = 2.0;

/// A message that is received in order blocks its message group once it has been handed out this often.
const BLOCKING_ATTEMPTS: i64 = 4;

/// By client id.
pub(super) type MemberReports = BTreeMap<String, ConsumerRunningInfo>;
/// For each group in receive mode, the queues from which it receives.
pub(super) type ReceivedByGroup<'g> = BTreeMap<&'g str, Vec<ReceivedQueue>>;

/// Concurrently watches each member of the groups in pull mode, and each group in receive mode. `reports` has the first
/// look at each member. Paused groups are skipped, because their members hold messages on purpose.
pub(super) async fn examine(
    cx: &Context,
    groups: &[GroupProgress],
    reports: &[(&GroupProgress, MemberReports)],
    received: &ReceivedByGroup<'_>,
    limits: Thresholds,
) -> Vec<Finding> {
    let members = reports
        .iter()
        .filter(|(group, _)| !group.is_paused)
        .flat_map(|(group, members)| {
            members
                .iter()
                .map(move |(id, report)| watch_member(cx, group, id, report, limits.stuck_after()))
        });
    let receivers = groups
        .iter()
        .filter(|group| !group.is_paused)
        .filter_map(|group| {
            Some(watch_receivers(
                cx,
                group,
                received.get(group.group.as_str())?,
                limits,
            ))
        });
    let (members, receivers) = tokio::join!(join_all(members), join_all(receivers));
    members.into_iter().chain(receivers).flatten().collect()
}

pub(super) fn queue_name(queue: &MessageQueue) -> String {
    format!("{}-{}-{}", queue.topic, queue.broker_name, queue.queue_id)
}

/// The queues in which a member has unfinished messages.
fn queues_with_messages(
    info: &ConsumerRunningInfo,
) -> impl Iterator<Item = (&MessageQueue, &ProcessQueueInfo)> {
    let holds = |queue: &ProcessQueueInfo| {
        !queue.dropped && (queue.cached_msg_count > 0 || queue.transaction_msg_count > 0)
    };
    info.mq_table.iter().filter(move |(_, queue)| holds(queue))
}

fn property<'r>(report: &'r ConsumerRunningInfo, key: &str) -> &'r str {
    report.properties.get(key).map_or("", String::as_str)
}

fn is_ordered(report: &ConsumerRunningInfo) -> bool {
    property(report, ConsumerRunningInfo::CONSUME_ORDERLY) == "true"
}

/// How many unfinished messages the member holds. `transaction_msg_count` counts those in handlers. Unlike Java's
/// ordered consumer, our client includes them in `cached_msg_count` too, so a sum would count them twice.
fn held_count(queue: &ProcessQueueInfo) -> i64 {
    queue
        .cached_msg_count
        .max(queue.transaction_msg_count)
        .into()
}

/// Whether the member has a thread for each message that it holds, or for each queue if it consumes in order.
fn has_enough_threads(report: &ConsumerRunningInfo) -> bool {
    let needed = queues_with_messages(report).map(|(_, queue)| {
        if is_ordered(report) {
            1
        } else {
            held_count(queue)
        }
    });
    let threads = property(report, ConsumerRunningInfo::THREADPOOL_CORE_SIZE).parse();
    threads.is_ok_and(|threads| needed.sum::<i64>() <= threads)
}

struct StillQueue {
    state: ProcessQueueInfo,
    /// The first look that showed the queue's first unfinished message to be in a handler.
    in_handler_since: Option<u32>,
}

/// What the looks at one member have shown.
struct Watch {
    still: BTreeMap<MessageQueue, StillQueue>,
    /// Whether any of the member's handlers has returned during the watch.
    is_active: bool,
    last_report: ConsumerRunningInfo,
}

impl Watch {
    fn begin(report: &ConsumerRunningInfo) -> Self {
        let still = queues_with_messages(report).map(|(queue, state)| {
            (
                queue.clone(),
                StillQueue {
                    state: *state,
                    in_handler_since: None,
                },
            )
        });
        let mut watch = Self {
            still: still.collect(),
            is_active: false,
            last_report: report.clone(),
        };
        watch.add(0, report.clone());
        watch
    }

    fn add(&mut self, look: u32, report: ConsumerRunningInfo) {
        let has_handler_returned = |before: &ProcessQueueInfo, now: &ProcessQueueInfo| {
            before.last_consume_timestamp != now.last_consume_timestamp
        };
        self.is_active |= report.mq_table.iter().any(|(queue, now)| {
            (self.last_report.mq_table.get(queue))
                .is_some_and(|before| has_handler_returned(before, now))
        });
        let held = BTreeMap::from_iter(queues_with_messages(&report));
        let has_enough_threads = has_enough_threads(&report);
        self.still.retain(|queue, still| {
            let Some(&now) = held
                .get(queue)
                .filter(|now| first_unfinished(now) == first_unfinished(&still.state))
            else {
                return false;
            };
            // Handlers get a queue's messages in order. So if a handler has returned for a later message, the first
            // unfinished one has reached a handler too.
            if has_enough_threads
                || now.transaction_msg_count > 0
                || has_handler_returned(&still.state, now)
            {
                still.in_handler_since.get_or_insert(look);
            }
            still.state = *now;
            true
        });
        self.last_report = report;
    }

    /// The number of looks after which the watch has a result.
    fn looks_needed(&self) -> u32 {
        let since = self
            .still
            .values()
            .filter_map(|still| still.in_handler_since);
        LOOKS + since.filter(|look| *look <= EXTRA_LOOKS).max().unwrap_or(0)
    }

    /// Whether the member has finished later messages of a still queue. If so, it holds fewer messages than it has
    /// pulled since the first unfinished one.
    ///
    /// `pulled_to` has the offset of each queue's next pull. It must be read before the last look. Otherwise, messages
    /// pulled after that look would count as finished.
    fn has_overtaken(&self, pulled_to: &BTreeMap<MessageQueue, i64>) -> bool {
        // With a filter, the member also holds fewer messages than it has pulled, so only unfiltered topics count.
        let is_unfiltered = |topic: &str| {
            let mut subscriptions = self.last_report.subscription_set.iter();
            subscriptions
                .any(|one| one.topic == topic && one.sub_string == "*" && !one.class_filter_mode)
        };
        self.still.iter().any(|(queue, StillQueue { state, .. })| {
            let pulled_to = pulled_to.get(queue).unwrap_or(&0);
            !is_ordered(&self.last_report)
                && is_unfiltered(&queue.topic)
                && pulled_to - first_unfinished(state) > held_count(state)
        })
    }

    /// The queue and offset of each message that has been in a handler for `stuck_after`.
    fn hanging(&self, stuck_after: Duration) -> Vec<(&MessageQueue, i64)> {
        let hanging = self.still.iter().filter(|(queue, still)| {
            let status = self.last_report.status_table.get(&queue.topic);
            let usual_ms = status.map_or(0.0, |status| status.consume_rt);
            still
                .in_handler_since
                .is_some_and(|look| look <= EXTRA_LOOKS)
                && usual_ms * SLOWDOWN_FACTOR < stuck_after.as_millis() as f64
        });
        Vec::from_iter(hanging.map(|(queue, still)| (queue, first_unfinished(&still.state))))
    }
}

/// The offset of the group's next pull in each queue, from the masters that answer.
async fn pull_offsets(cx: &Context, group: &GroupProgress) -> BTreeMap<MessageQueue, i64> {
    let mut offsets = BTreeMap::new();
    for master in group.connections.keys() {
        let request =
            Command::request(request::GET_CONSUME_STATS).with_ext("consumerGroup", &group.group);
        let answer = cx.admin.raw(master, request).await.ok();
        let progress = answer.and_then(|answer| ConsumeProgress::from_json(&answer.body).ok());
        let queues = progress.unwrap_or_default().offset_table.into_iter();
        offsets.extend(queues.map(|(queue, progress)| (queue, progress.pull_offset)));
    }
    offsets
}

/// Watches a member that pulls, until each of its queues has moved on or the time is over.
async fn watch_member(
    cx: &Context,
    group: &GroupProgress,
    id: &str,
    first_report: &ConsumerRunningInfo,
    stuck_after: Duration,
) -> Vec<Finding> {
    let name = &group.group;
    let (mut watch, mut pulled_to, mut look) = (Watch::begin(first_report), BTreeMap::new(), 0);
    while !watch.still.is_empty() && look < watch.looks_needed() {
        look += 1;
        if look == LOOKS && !group.lag.has_deployed_filter {
            pulled_to = pull_offsets(cx, group).await;
        }
        tokio::time::sleep(stuck_after / LOOKS).await;
        let with_thread_stacks = false;
        // A member that has left is not stuck.
        let Ok(report) = cx.admin.running_info(name, id, with_thread_stacks).await else {
            return Vec::new();
        };
        watch.add(look, report);
    }
    let hanging = watch.hanging(stuck_after);
    let is_message_at_fault = watch.is_active
        || watch.still.len() == 1 && has_enough_threads(&watch.last_report)
        || watch.has_overtaken(&pulled_to);
    // A broadcasting member gets only the general finding below, because `group skip`, the remedy for a blocked queue,
    // cannot move its offsets.
    if is_message_at_fault && !hanging.is_empty() && group.model == Some(MessageModel::Clustering) {
        return cx
            .map_concurrently(&hanging, |(queue, offset)| {
                blocked_queue_finding(cx, name, (queue, *offset), Some(id))
            })
            .await;
    }
    if watch.still.is_empty() || watch.is_active && hanging.is_empty() {
        return Vec::new();
    }
    let queues = watch
        .still
        .iter()
        .map(|(queue, still)| format!("{} of {}", held_count(&still.state), queue_name(queue)));
    let without_progress = finding(
        Severity::Warning,
        "member without progress",
        format!(
            "{id} in group {name} holds messages: {}",
            Vec::from_iter(queues).join(", ")
        ),
        format!(
            "it has not got past the first of them within {} s, and those behind them wait",
            stuck_after.as_secs()
        ),
        format!(
            "see what its handler waits for: `mqadmin consumerStatus -g {} -i {} -s` shows the threads of Java clients",
            text::quoted(name),
            text::quoted(id)
        ),
    );
    vec![without_progress.with_group(name)]
}

/// A message that waits for its retry holds up only the messages that must follow it.
fn may_block(queue: &ReceivedQueue) -> bool {
    queue.oldest_is_ordered || !queue.oldest_waits_for_retry
}

fn keeps_failing_in_order(queue: &ReceivedQueue) -> bool {
    queue.oldest_is_ordered && queue.oldest_attempts >= BLOCKING_ATTEMPTS
}

/// Watches a group in receive mode. The broker cannot see handlers, and a job may take long by design. So a message is
/// reported only if it is older than `--late`, stays unacknowledged during the watch, and at some look is its queue's
/// only message in flight. A message that is received in order and keeps failing is reported whatever else is in flight.
async fn watch_receivers(
    cx: &Context,
    group: &GroupProgress,
    queues: &[ReceivedQueue],
    limits: Thresholds,
) -> Vec<Finding> {
    let late_since_ms = text::now_ms() - limits.late_after().as_millis() as i64;
    let is_late = |queue: &&ReceivedQueue| {
        queue.in_flight > 0
            && may_block(queue)
            && (1..=late_since_ms).contains(&queue.oldest_timestamp)
            || keeps_failing_in_order(queue)
    };
    // In each entry, `in_flight` is the smallest number seen at any look.
    let mut still = Vec::from_iter(queues.iter().filter(is_late).cloned());
    for _ in 0..LOOKS {
        if still.is_empty() {
            break;
        }
        tokio::time::sleep(limits.stuck_after() / LOOKS).await;
        let mut current = Vec::new();
        for master in group.connections.keys() {
            current.extend(
                cx.admin
                    .received_queues_at(master, &group.group)
                    .await
                    .unwrap_or_default(),
            );
        }
        still.retain_mut(|before| {
            let mut same = current.iter().filter(|now| {
                now.queue == before.queue && now.oldest_offset == before.oldest_offset
            });
            let Some(now) = same.next().filter(|now| may_block(now)) else {
                return false;
            };
            before.cursor = now.cursor;
            before.recipients.clone_from(&now.recipients);
            before.oldest_attempts = now.oldest_attempts;
            before.oldest_waits_for_retry = now.oldest_waits_for_retry;
            before.in_flight = before.in_flight.min(now.in_flight);
            true
        });
    }
    // With several still queues, also require that the broker's delivery position, `cursor`, has passed later messages.
    let is_only_still_queue = still.len() == 1;
    still.retain(|queue| {
        keeps_failing_in_order(queue)
            || queue.in_flight == 1
                && (is_only_still_queue || queue.cursor - queue.oldest_offset > 1)
    });
    cx.map_concurrently(&still, |queue| {
        // Only if a single message is in flight is its recipient certainly that of the oldest.
        let consumer = match &*queue.recipients {
            [only] if queue.in_flight == 1 && !queue.oldest_waits_for_retry => Some(&*only.name),
            _ => None,
        };
        let position = (&queue.queue, queue.oldest_offset);
        blocked_queue_finding(cx, &group.group, position, consumer)
    })
    .await
}

async fn blocked_queue_finding(
    cx: &Context,
    group: &str,
    (queue, offset): (&MessageQueue, i64),
    consumer: Option<&str>,
) -> Finding {
    // Ignore read errors: the remedy needs only the offset.
    let message = message_at(cx, queue, offset).await.ok().flatten();
    let message = message.as_ref();
    let [quoted_group, topic, broker] = [group, &queue.topic, &queue.broker_name].map(text::quoted);
    let command = format!(
        "mqadmin group skip {quoted_group} -t {topic} -b {broker} --queue {} --offset {offset} --dead-letter",
        queue.queue_id
    );
    let keys = message.into_iter().flat_map(Delivery::keys);
    let blocker = Blocker {
        queue: queue.clone(),
        offset,
        id: message.map(Delivery::id),
        keys: keys.map(str::to_owned).collect(),
    };
    let blocked_finding = finding(
        Severity::Warning,
        "blocked queue",
        format!(
            "group {group}: {} blocks {}",
            describe_message(message, offset),
            queue_name(queue)
        ),
        format!(
            "its handler{} fails again and again, or does not return",
            consumer
                .map(|name| format!(" in {name}"))
                .unwrap_or_default()
        ),
        format!("mend the handler, or move the message to the dead letters: `{command}`"),
    );
    Finding {
        blocker: Some(blocker),
        ..blocked_finding.with_group(group)
    }
}
