//! Sends the messages that `mqadmin send` has read. Messages exported by `consume --each json` keep their ids and born
//! timestamps. Those from the same source queue go to the same target queue, in their original order.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use minimq_client::{Error, Message, MessageQueue, Producer, SendReceipt};
use minimq_protocol::hash::java_string_hash;

use super::send_speed::SendSpeed;
use crate::connection::context::Context;

/// The identity and source queue of a message that `consume --each json` has exported. Empty for other input.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MessageOrigin {
    pub(crate) id: Option<String>,
    pub(crate) born_ms: Option<i64>,
    pub(crate) broker: Option<String>,
    pub(crate) queue_id: Option<i32>,
}

impl MessageOrigin {
    /// The queue with the same broker and id as the source queue. If the topic has no such queue, a hash of the broker
    /// and id picks one. `None` if the source queue is unknown.
    fn target_queue<'q>(&self, queues: &'q [MessageQueue]) -> Option<&'q MessageQueue> {
        let (broker, id) = (self.broker.as_deref().unwrap_or_default(), self.queue_id?);
        let same = queues
            .iter()
            .find(|queue| queue.broker_name == broker && queue.queue_id == id);
        let hash = java_string_hash(broker).wrapping_add(id).unsigned_abs() as usize;
        same.or_else(|| queues.get(hash.checked_rem(queues.len())?))
    }
}

pub(crate) struct TopicSender<'g> {
    pub(crate) cx: &'g Context,
    pub(crate) producer: &'g Producer,
    /// If set, all messages go to this queue.
    pub(crate) fixed_queue: Option<MessageQueue>,
    /// The topic's queues. They are looked up only once, so that each source queue keeps the same target queue.
    pub(crate) queues: Option<Vec<MessageQueue>>,
    /// Queues in which a send has failed. They get no more messages, because a later message would overtake the failed
    /// one.
    pub(crate) failed_queues: BTreeSet<MessageQueue>,
    pub(super) speed: &'g RefCell<SendSpeed>,
}

impl TopicSender<'_> {
    /// Sends sequentially within a queue, and concurrently across queues. Returns one outcome per message: `None` if it
    /// was not sent because an earlier send to its queue failed.
    pub(crate) async fn send(
        &mut self,
        messages: Vec<(Message, MessageOrigin)>,
    ) -> Result<Vec<Option<Result<SendReceipt, Error>>>, Error> {
        let first_exported = messages
            .iter()
            .find(|(_, origin)| origin.queue_id.is_some());
        if self.queues.is_none()
            && self.fixed_queue.is_none()
            && let Some((message, _)) = first_exported
        {
            self.queues = Some(self.producer.queues(message.topic()).await?);
        }
        // Split the messages into sequences that are sent concurrently: one per target queue, and one for each message
        // that may go to any queue.
        let (mut sequences, mut by_queue) = (Vec::new(), BTreeMap::<_, Vec<usize>>::new());
        for (index, (_, origin)) in messages.iter().enumerate() {
            match self
                .fixed_queue
                .as_ref()
                .or_else(|| origin.target_queue(self.queues.as_ref()?))
            {
                Some(queue) => by_queue.entry(queue).or_default().push(index),
                None => sequences.push((None, vec![index])),
            }
        }
        sequences.extend(
            by_queue
                .into_iter()
                .map(|(queue, indexes)| (Some(queue), indexes)),
        );
        let (producer, failed_queues, messages) = (self.producer, &self.failed_queues, &messages);
        let speed = self.speed;
        let sending = self
            .cx
            .map_concurrently(&sequences, |(queue, indexes)| async move {
                let mut outcomes = Vec::new();
                // Skip the whole sequence if its queue has failed in an earlier call.
                for &index in indexes
                    .iter()
                    .filter(|_| !queue.is_some_and(|queue| failed_queues.contains(queue)))
                {
                    let (message, origin) = &messages[index];
                    let start = Instant::now();
                    let outcome = producer
                        .send_copy(
                            *queue,
                            message.clone(),
                            origin.id.as_deref(),
                            origin.born_ms,
                        )
                        .await;
                    if outcome.is_ok() {
                        speed
                            .borrow_mut()
                            .record(message.body().len(), start.elapsed());
                    }
                    // Order matters only for exported messages (those with a source queue), so only their failure stops
                    // the queue.
                    let blocks_queue = outcome.is_err() && origin.queue_id.is_some();
                    outcomes.push((index, outcome));
                    if blocks_queue {
                        return (outcomes, queue.cloned());
                    }
                }
                (outcomes, None)
            });
        let mut results: Vec<_> = messages.iter().map(|_| None).collect();
        for (outcomes, failed_queue) in sending.await {
            self.failed_queues.extend(failed_queue);
            for (index, outcome) in outcomes {
                results[index] = Some(outcome);
            }
        }
        Ok(results)
    }
}
