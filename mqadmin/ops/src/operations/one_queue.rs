//! Reads and changes a consumer group's position in a single queue.

use std::ops::RangeInclusive;

use minimq_client::{Delivery, MessageQueue};
use minimq_protocol::body::MessageModel;
use minimq_protocol::code::response;

use crate::connection::context::Context;
use crate::failure::Failure;
use crate::options::values::check_range;
use crate::queries::one_queue::{first_unfinished, message_at};

/// An offset change that was validated against the group's position.
pub struct OffsetChange {
    pub from: i64,
    pub to: i64,
    /// The one message that is skipped, if it can be read.
    pub skipped: Option<Delivery>,
    pub makes_dead_letter: bool,
}

pub struct Position<'p> {
    pub group: &'p str,
    pub queue: MessageQueue,
    /// The offsets that count as the group's position: from its committed offset to the offset of its next message. The
    /// two ends differ if the messages in between do not match the group's filter, or have expired.
    current: RangeInclusive<i64>,
    /// The queue's minimum and maximum offsets.
    pub bounds: RangeInclusive<i64>,
    pub has_members: bool,
    /// Whether the group is in receive mode. An offset change then takes effect at once.
    pub uses_pop: bool,
}

impl<'p> Position<'p> {
    /// Prefers the report of the member that owns the queue, because the broker's stored offset is some seconds behind.
    pub async fn read(
        cx: &Context,
        group: &'p str,
        topic: &str,
        broker: &str,
        queue_id: i32,
    ) -> Result<Self, Failure> {
        let no_such_queue = || {
            Failure::NotFound(format!(
                "group {group} reads no queue {queue_id} of topic {topic} at {broker}: `mqadmin group describe \
                 {group}` shows its queues"
            ))
        };
        let mut brokers = cx.admin.brokers_of(topic).await?.into_iter();
        let found = brokers.find(|(name, addr)| name == broker || addr == broker);
        let (name, addr) = found.ok_or_else(no_such_queue)?;
        let queue = MessageQueue::new(topic, name, queue_id);
        let members = match cx.admin.consumer_connections(group, Some(&addr)).await {
            Err(error) if error.code() == Some(response::CONSUMER_NOT_ONLINE) => Vec::new(),
            Ok(online) if online.message_model == Some(MessageModel::Broadcasting) => {
                return Err(Failure::Refused(format!(
                    "group {group} broadcasts, so the broker keeps no offsets for it: `mqadmin group seek` moves all \
                     its members"
                )));
            }
            other => other?.connection_set,
        };
        let stats = cx.admin.consume_stats_at(&addr, group, Some(topic)).await?;
        let stored = stats.offset_table.get(&queue).ok_or_else(no_such_queue)?;
        let min = cx.admin.min_offset(&queue).await?;
        // In receive mode, the broker knows the position: the oldest unacknowledged message.
        let received = cx.admin.received_queues_at(&addr, group).await?;
        if let Some(progress) = received.iter().find(|progress| progress.queue == queue) {
            let (current, bounds) = (
                progress.oldest_offset..=progress.oldest_offset,
                min..=stored.broker_offset,
            );
            return Ok(Self {
                group,
                queue,
                current,
                bounds,
                has_members: !members.is_empty(),
                uses_pop: true,
            });
        }
        // Otherwise ask all members, to find the one that owns the queue.
        let with_thread_stacks = false;
        let answers = cx.map_concurrently(&members, |member| {
            cx.admin
                .running_info(group, &member.client_id, with_thread_stacks)
        });
        let (mut member_state, mut member_error) = (None, None);
        for answer in answers.await {
            match answer {
                Ok(mut info) => member_state = member_state.or(info.mq_table.remove(&queue)),
                Err(error) => member_error = Some(error),
            }
        }
        let current = match (member_state, member_error) {
            (Some(member_state), _) if member_state.dropped => {
                return Err(Failure::Refused(format!(
                    "a member of group {group} is leaving that queue or moving in it: look again in half a minute"
                )));
            }
            (Some(member_state), _) => member_state.commit_offset..=first_unfinished(&member_state),
            // The member that did not answer may own the queue, so the position is unknown.
            (None, Some(error)) => {
                return Err(Failure::Refused(format!(
                    "a member of group {group} does not tell where it is; stop it first: {error}"
                )));
            }
            // No member owns the queue, so the broker's stored offset is current.
            (None, None) => stored.consumer_offset..=stored.consumer_offset.max(min),
        };
        Ok(Self {
            group,
            queue,
            current,
            bounds: min..=stored.broker_offset,
            has_members: !members.is_empty(),
            uses_pop: false,
        })
    }

    fn offset_mismatch(&self, offset: i64) -> Failure {
        Failure::Refused(format!(
            "group {} is at offset {} of that queue, not at {offset}: nothing was changed",
            self.group,
            self.current.end()
        ))
    }

    pub fn offset(&self) -> i64 {
        *self.current.end()
    }

    /// Fails unless the group's next message is at `offset`.
    pub async fn plan_skip(
        &self,
        cx: &Context,
        offset: i64,
        makes_dead_letter: bool,
    ) -> Result<OffsetChange, Failure> {
        if offset != *self.current.end() {
            return Err(self.offset_mismatch(offset));
        }
        if offset >= *self.bounds.end() {
            return Err(Failure::NotFound(format!(
                "no message waits at offset {offset}: the group is at the end of that queue"
            )));
        }
        Ok(OffsetChange {
            from: offset,
            to: offset + 1,
            skipped: message_at(cx, &self.queue, offset).await?,
            makes_dead_letter,
        })
    }

    /// Fails unless the group is at `from`, and `to` is within the queue.
    pub fn plan_move(&self, from: i64, to: i64) -> Result<OffsetChange, Failure> {
        check_range(to, &self.bounds).map_err(|wrong| wrong.for_option("--to"))?;
        if !self.current.contains(&from) {
            return Err(self.offset_mismatch(from));
        }
        Ok(OffsetChange {
            from: self.offset(),
            to,
            skipped: None,
            makes_dead_letter: false,
        })
    }

    pub async fn apply(&self, cx: &Context, change: &OffsetChange) -> Result<(), Failure> {
        let Self { group, queue, .. } = self;
        if change.makes_dead_letter {
            cx.admin
                .move_to_dead_letters(group, queue, change.from)
                .await?;
        } else {
            cx.admin
                .move_queue_offset(group, queue, change.from, change.to)
                .await?;
        }
        Ok(())
    }
}
