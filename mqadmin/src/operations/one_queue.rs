//! The position of a group in one queue, and how to move it.

use std::ops::RangeInclusive;

use minimq_client::{Delivery, MessageQueue};
use minimq_protocol::code::response;

use crate::connection::context::Context;
use crate::failure::Failure;
use crate::options::values::check_range;
use crate::queries::one_queue::{first_unfinished, message_at};

/// A move that was checked against the group's position.
pub(crate) struct Step {
    pub(crate) from: i64,
    pub(crate) to: i64,
    /// The one message that is skipped, if it can be read.
    pub(crate) skipped: Option<Delivery>,
    pub(crate) makes_dead_letter: bool,
}

/// Where a group is in one queue.
pub(crate) struct Position<'p> {
    pub(crate) group: &'p str,
    pub(crate) queue: MessageQueue,
    /// From its offset to its next message. Those between do not match its filter, or have expired.
    at: RangeInclusive<i64>,
    /// The ends of the queue.
    pub(crate) ends: RangeInclusive<i64>,
    pub(crate) is_running: bool,
    /// Whether it receives single messages. The broker then moves it at once.
    pub(crate) receives: bool,
}

impl<'p> Position<'p> {
    /// Asks the members first: the broker learns their progress seconds later.
    pub(crate) async fn of(
        cx: &Context,
        group: &'p str,
        topic: &str,
        broker: &str,
        queue_id: i32,
    ) -> Result<Self, Failure> {
        let unknown = || {
            Failure::NotFound(format!(
                "group {group} reads no queue {queue_id} of topic {topic} at {broker}: `mqadmin group describe {group}` shows its queues"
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
        let told = cx.map_concurrently(&members, |member| {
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

    /// The offset of the group's next message.
    pub(crate) fn offset(&self) -> i64 {
        *self.at.end()
    }

    /// The step past the message at which the group stands.
    pub(crate) async fn step_past(
        &self,
        cx: &Context,
        offset: i64,
        makes_dead_letter: bool,
    ) -> Result<Step, Failure> {
        if offset != *self.at.end() {
            return Err(self.elsewhere(offset));
        }
        if offset >= *self.ends.end() {
            return Err(Failure::NotFound(format!(
                "no message waits at offset {offset}: the group is at the end of that queue"
            )));
        }
        Ok(Step {
            from: offset,
            to: offset + 1,
            skipped: message_at(cx, &self.queue, offset).await?,
            makes_dead_letter,
        })
    }

    pub(crate) fn step_to(&self, from: i64, to: i64) -> Result<Step, Failure> {
        check_range(to, &self.ends).map_err(|wrong| wrong.of("--to"))?;
        if !self.at.contains(&from) {
            return Err(self.elsewhere(from));
        }
        Ok(Step {
            from: self.offset(),
            to,
            skipped: None,
            makes_dead_letter: false,
        })
    }

    pub(crate) async fn take(&self, cx: &Context, step: &Step) -> Result<(), Failure> {
        let Self { group, queue, .. } = self;
        if step.makes_dead_letter {
            cx.admin
                .move_to_dead_letters(group, queue, step.from)
                .await?;
        } else {
            cx.admin
                .move_queue_offset(group, queue, step.from, step.to)
                .await?;
        }
        Ok(())
    }
}
