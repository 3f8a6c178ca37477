//! The position of a group in one queue, and how to move it.

use std::ops::RangeInclusive;

use minimq_client::{Delivery, Error, MessageQueue};
use minimq_protocol::body::ProcessQueueInfo;
use minimq_protocol::code::response;
use serde_json::json;

use crate::context::Context;
use crate::failure::Failure;
use crate::report::Report;
use crate::text;

/// The offset of the first message that a member has not finished.
pub(crate) fn first_unfinished(queue: &ProcessQueueInfo) -> i64 {
    // Ordered Java consumers count the messages in their handler apart from those that wait.
    let held = [
        (queue.cached_msg_count, queue.cached_msg_min_offset),
        (
            queue.transaction_msg_count,
            queue.transaction_msg_min_offset,
        ),
    ];
    let held = held.into_iter().filter(|(count, _)| *count > 0);
    let first = held.map(|(_, first)| first);
    let first = first.filter(|first| *first >= queue.commit_offset).min();
    first.unwrap_or(queue.commit_offset)
}

pub(crate) async fn message_at(
    cx: &Context,
    queue: &MessageQueue,
    offset: i64,
) -> Result<Option<Delivery>, Error> {
    let pulled = cx.admin.pull(queue, "*", offset, 1).await?;
    let mut messages = pulled.messages.into_iter();
    Ok(messages.find(|message| message.queue_offset() == offset))
}

/// `message ID (key K) at offset N`. A damaged message has only an offset.
pub(crate) fn named(message: Option<&Delivery>, offset: i64) -> String {
    let Some(message) = message else {
        return format!("the message at offset {offset}");
    };
    let keys = message.keys().collect::<Vec<_>>().join(" ");
    let keys = match &*keys {
        "" => "no key".to_owned(),
        keys => format!("key {keys}"),
    };
    let words = format!("message {} ({keys}) at offset {offset}", message.id());
    text::one_line(&words, usize::MAX)
}

/// Where a group is in one queue.
pub(crate) struct Position<'p> {
    pub(crate) group: &'p str,
    pub(crate) queue: MessageQueue,
    /// From its offset to its next message. Those between do not match its filter, or have expired.
    at: RangeInclusive<i64>,
    /// The ends of the queue.
    ends: RangeInclusive<i64>,
    is_running: bool,
    /// Whether it receives single messages. The broker then moves it at once.
    receives: bool,
}

impl<'p> Position<'p> {
    /// Asks the members first: the broker learns their progress seconds later.
    pub(crate) async fn of(cx: &'p Context) -> Result<Self, Failure> {
        let (group, topic) = (cx.text("group")?, cx.text("topic")?);
        let (broker, queue_id) = (cx.text("brokerName")?, cx.number("queueId")?);
        let unknown = || {
            Failure::NotFound(format!(
                "group {group} reads no queue {queue_id} of topic {topic} at {broker}: `mqadmin consumerProgress -g` shows its queues"
            ))
        };
        let mut brokers = cx.admin.brokers_of(topic).await?.into_iter();
        let found = brokers.find(|(name, addr)| name == broker || addr == broker);
        let (name, addr) = found.ok_or_else(unknown)?;
        let queue = MessageQueue::new(topic, name, queue_id);
        let stats = cx.admin.consume_stats_at(&addr, group, Some(topic)).await?;
        let stored = stats.offset_table.get(&queue).ok_or_else(unknown)?;
        let min = cx.admin.min_offset(&queue).await?;
        let members = match cx.admin.consumer_connections(group, Some(&addr)).await {
            Err(error) if error.code() == Some(response::CONSUMER_NOT_ONLINE) => Vec::new(),
            other => other?.connection_set,
        };
        let received = cx.admin.received_queues_at(&addr, group).await?;
        if let Some(one) = received.iter().find(|one| one.queue == queue) {
            let (at, ends) = (
                one.oldest_offset..=one.oldest_offset,
                min..=stored.broker_offset,
            );
            return Ok(Self {
                group,
                queue,
                at,
                ends,
                is_running: !members.is_empty(),
                receives: true,
            });
        }
        let told = cx.all(&members, |member| {
            cx.admin.running_info(group, &member.client_id, false)
        });
        let (mut held, mut silent) = (None, None);
        for answer in told.await {
            match answer {
                Ok(mut info) => held = held.or(info.mq_table.remove(&queue)),
                Err(error) => silent = Some(error),
            }
        }
        let at = match (held, silent) {
            (Some(held), _) if held.dropped => {
                return Err(Failure::Refused(format!(
                    "a member of group {group} is leaving that queue or moving in it: look again in half a minute"
                )));
            }
            (Some(held), _) => held.commit_offset..=first_unfinished(&held),
            (None, Some(error)) => {
                return Err(Failure::Refused(format!(
                    "a member of group {group} does not tell where it is; stop it first: {error}"
                )));
            }
            (None, None) => stored.consumer_offset..=stored.consumer_offset.max(min),
        };
        Ok(Self {
            group,
            queue,
            at,
            ends: min..=stored.broker_offset,
            is_running: !members.is_empty(),
            receives: false,
        })
    }

    fn elsewhere(&self, offset: i64) -> Failure {
        Failure::Refused(format!(
            "group {} is at offset {} of that queue, not at {offset}: nothing was changed",
            self.group,
            self.at.end()
        ))
    }

    /// The offset that `skipMessage` skips, and the message if it can be read.
    pub(crate) async fn skipped(&self, cx: &Context) -> Result<(i64, Option<Delivery>), Failure> {
        let offset = cx.number("offset")?;
        if offset != *self.at.end() {
            return Err(self.elsewhere(offset));
        }
        if offset >= *self.ends.end() {
            return Err(Failure::NotFound(format!(
                "no message waits at offset {offset}: the group is at the end of that queue"
            )));
        }
        Ok((offset, message_at(cx, &self.queue, offset).await?))
    }

    /// From where to where `setQueueOffset` moves the group.
    pub(crate) fn moved(&self, cx: &Context) -> Result<(i64, i64), Failure> {
        let (from, to) = (cx.number("from")?, cx.number_in("to", self.ends.clone())?);
        match self.at.contains(&from) {
            true => Ok((*self.at.end(), to)),
            false => Err(self.elsewhere(from)),
        }
    }

    pub(crate) fn report(&self, (from, to): (i64, i64), id: Option<String>) -> Report {
        let (group, queue) = (self.group, &self.queue);
        let json = json!({
            "group": group, "topic": queue.topic, "broker": queue.broker_name, "queueId": queue.queue_id,
            "from": from, "to": to, "online": self.is_running, "id": id,
        });
        let when = match self.is_running {
            true if self.receives => "Its members follow at once.",
            true => "Its member may take 10 s to follow.",
            false => "No member is connected.",
        };
        Report::new(json).line(format!(
            "Group {group} continues at offset {to} in queue {} of {} at {}. {when}",
            queue.queue_id, queue.topic, queue.broker_name
        ))
    }
}
