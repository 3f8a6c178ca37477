//! Sends the messages that `mqadmin topic produce` has read. Messages exported by `consume --each json` keep their ids and born
//! timestamps. Those from the same source queue go to the same target queue, in their original order. But a message of
//! a message group goes to the queue of that group.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use futures_util::{StreamExt, stream};
use minimq_client::{Error, Message, MessageCopy, MessageQueue, Producer};
use minimq_ops::connection::context::Context;
use minimq_ops::operations::sending::Stored;
use minimq_protocol::message::hash::java_string_hash;

use super::send_speed::SendSpeed;

/// The sends in flight without `--parallel`. Each must be answered within its timeout, so there are few under a quota,
/// and no more than `MAX_BYTES_IN_FLIGHT` allows.
const FEW_IN_FLIGHT: usize = 16;
const MANY_IN_FLIGHT: usize = 256;
const MAX_BYTES_IN_FLIGHT: usize = 4 << 20;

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
    /// The value of `--parallel`.
    pub(crate) parallel: Option<usize>,
    pub(crate) producer: &'g Producer,
    /// If set, all messages go to this queue.
    pub(crate) fixed_queue: Option<MessageQueue>,
    /// By topic. They are looked up only once, so that each source queue keeps the same target queue.
    pub(crate) queues: BTreeMap<String, Vec<MessageQueue>>,
    /// Queues in which a send has failed. They get no more messages, because a later message would overtake the failed
    /// one.
    pub(crate) failed_queues: BTreeSet<MessageQueue>,
    pub(crate) speed: &'g RefCell<SendSpeed>,
}

/// Messages that are sent in their order: all those for one queue, or a single one that may go to any queue.
#[derive(Default)]
struct Sequence {
    queue: Option<MessageQueue>,
    copies: Vec<MessageCopy>,
    /// One for each of `copies`.
    places: Vec<Place>,
}

struct Place {
    /// Among the messages of all sequences.
    index: usize,
    /// Order matters only for message groups and for exported messages (those with a source queue), so only their
    /// failure stops the queue.
    is_ordered: bool,
}

impl Sequence {
    fn is_stopped_by(&self, outcomes: &[Result<Stored, Error>]) -> bool {
        let mut sent = self.places.iter().zip(outcomes);
        sent.any(|(place, outcome)| place.is_ordered && outcome.is_err())
    }
}

impl<'g> TopicSender<'g> {
    pub(crate) fn new(cx: &Context, producer: &'g Producer, speed: &'g RefCell<SendSpeed>) -> Self {
        Self {
            parallel: cx.common.parallel,
            producer,
            fixed_queue: None,
            queues: BTreeMap::new(),
            failed_queues: BTreeSet::new(),
            speed,
        }
    }

    /// Sends one batch at a time to each queue, and to the queues concurrently. Returns one outcome per message: `None`
    /// if it was not sent because an earlier send to its queue failed.
    pub(crate) async fn send(
        &mut self,
        messages: Vec<(Message, MessageOrigin)>,
    ) -> Result<Vec<Option<Result<Stored, Error>>>, Error> {
        let mut results: Vec<_> = messages.iter().map(|_| None).collect();
        let sequences = self.split(messages).await?;
        let in_flight = match self.parallel {
            Some(parallel) => parallel,
            None => self.default_in_flight(&sequences).await,
        };
        let sending = stream::iter(&sequences).map(|sequence| self.send_sequence(sequence));
        let all_outcomes: Vec<_> = sending.buffered(in_flight).collect().await;
        for (sequence, outcomes) in sequences.into_iter().zip(all_outcomes) {
            if sequence.is_stopped_by(&outcomes) {
                self.failed_queues.extend(sequence.queue);
            }
            for (place, outcome) in sequence.places.iter().zip(outcomes) {
                results[place.index] = Some(outcome);
            }
        }
        Ok(results)
    }

    /// Leaves out the messages for `failed_queues`.
    async fn split(
        &mut self,
        messages: Vec<(Message, MessageOrigin)>,
    ) -> Result<Vec<Sequence>, Error> {
        let (mut sequences, mut by_queue) = (Vec::new(), BTreeMap::<_, Sequence>::new());
        for (index, (message, origin)) in messages.into_iter().enumerate() {
            let (queue, is_ordered) = self.target_of(&message, &origin).await?;
            let sequence = match &queue {
                Some(queue) if self.failed_queues.contains(queue) => continue,
                Some(queue) => by_queue.entry(queue.clone()).or_default(),
                None => {
                    sequences.push(Sequence::default());
                    sequences.last_mut().expect("one was just pushed")
                }
            };
            let MessageOrigin { id, born_ms, .. } = origin;
            sequence.queue = queue;
            sequence.copies.push(MessageCopy {
                message,
                id,
                born_ms,
            });
            sequence.places.push(Place { index, is_ordered });
        }
        sequences.extend(by_queue.into_values());
        Ok(sequences)
    }

    /// The message's queue, unless any will do, and whether its order matters.
    async fn target_of(
        &mut self,
        message: &Message,
        origin: &MessageOrigin,
    ) -> Result<(Option<MessageQueue>, bool), Error> {
        let is_exported = origin.queue_id.is_some();
        if self.fixed_queue.is_some() {
            return Ok((self.fixed_queue.clone(), is_exported));
        }
        if let Some(queue) = self.producer.queue_of_message_group(message).await? {
            return Ok((Some(queue), true));
        }
        let topic = message.topic();
        if is_exported && !self.queues.contains_key(topic) {
            let queues = self.producer.queues(topic).await?;
            self.queues.insert(topic.to_owned(), queues);
        }
        let queues = self.queues.get(topic).map_or(&[][..], Vec::as_slice);
        Ok((origin.target_queue(queues).cloned(), is_exported))
    }

    async fn default_in_flight(&self, sequences: &[Sequence]) -> usize {
        let copies = sequences.iter().flat_map(|sequence| &sequence.copies);
        let largest = copies
            .map(|copy| &copy.message)
            .max_by_key(|message| message.body().len());
        match largest {
            Some(largest)
                if sequences.len() > FEW_IN_FLIGHT
                    && self.producer.takes_bursts(largest.topic()).await =>
            {
                (MAX_BYTES_IN_FLIGHT / largest.body().len().max(1))
                    .clamp(FEW_IN_FLIGHT, MANY_IN_FLIGHT)
            }
            _ => FEW_IN_FLIGHT,
        }
    }

    /// Returns the outcomes up to the batch whose failure has stopped the queue.
    async fn send_sequence(&self, sequence: &Sequence) -> Vec<Result<Stored, Error>> {
        let mut outcomes = Vec::new();
        while outcomes.len() < sequence.copies.len() && !sequence.is_stopped_by(&outcomes) {
            let (unsent, start) = (&sequence.copies[outcomes.len()..], Instant::now());
            let results = self
                .producer
                .send_copies(sequence.queue.as_ref(), unsent)
                .await;
            let latency = start.elapsed();
            for (copy, sent) in unsent.iter().zip(results) {
                let outcome = Stored::of(sent);
                if outcome.is_ok() {
                    self.speed
                        .borrow_mut()
                        .record(copy.message.body().len(), latency);
                }
                outcomes.push(outcome);
            }
        }
        outcomes
    }
}
