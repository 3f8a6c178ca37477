//! Sends the messages of `send`. Those of one exported queue go to one queue, in their order, with their ids and born times.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use minimq_client::{Error, Message, MessageQueue, Producer, SendReceipt};
use minimq_protocol::hash::java_string_hash;

use super::send_speed::SendSpeed;
use crate::connection::context::Context;

/// What a line of `consume --each json` says about the message that it was made of.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Original {
    pub(crate) id: Option<String>,
    pub(crate) born_ms: Option<i64>,
    pub(crate) broker: Option<String>,
    pub(crate) queue_id: Option<i32>,
}

impl Original {
    /// The same queue of the new topic if it has that one, and otherwise always the same other one.
    fn queue_among<'q>(&self, queues: &'q [MessageQueue]) -> Option<&'q MessageQueue> {
        let (broker, id) = (self.broker.as_deref().unwrap_or_default(), self.queue_id?);
        let same = queues
            .iter()
            .find(|queue| queue.broker_name == broker && queue.queue_id == id);
        let other = java_string_hash(broker).wrapping_add(id).unsigned_abs() as usize;
        same.or_else(|| queues.get(other.checked_rem(queues.len())?))
    }
}

/// Sends to one topic.
pub(crate) struct Import<'g> {
    pub(crate) cx: &'g Context,
    pub(crate) producer: &'g Producer,
    /// The queue for all messages.
    pub(crate) only: Option<MessageQueue>,
    /// The topic's queues. They are looked up once, so that no exported queue moves to another one.
    pub(crate) queues: Option<Vec<MessageQueue>>,
    /// Queues in which a send has failed. Later messages would overtake that one.
    pub(crate) stopped: BTreeSet<MessageQueue>,
    pub(super) speed: &'g RefCell<SendSpeed>,
}

impl Import<'_> {
    /// Sends the messages for one queue one after the other, and others at the same time. `None`: a message was held back.
    pub(crate) async fn send(
        &mut self,
        messages: Vec<(Message, Original)>,
    ) -> Result<Vec<Option<Result<SendReceipt, Error>>>, Error> {
        if let (None, None, Some((first, _))) = (
            &self.queues,
            &self.only,
            messages
                .iter()
                .find(|(_, original)| original.queue_id.is_some()),
        ) {
            self.queues = Some(self.producer.queues(first.topic()).await?);
        }
        let (mut rows, mut by_queue) = (Vec::new(), BTreeMap::<_, Vec<usize>>::new());
        for (at, (_, original)) in messages.iter().enumerate() {
            match self
                .only
                .as_ref()
                .or_else(|| original.queue_among(self.queues.as_ref()?))
            {
                Some(queue) => by_queue.entry(queue).or_default().push(at),
                None => rows.push((None, vec![at])),
            }
        }
        rows.extend(by_queue.into_iter().map(|(queue, row)| (Some(queue), row)));
        let (producer, stopped, messages) = (self.producer, &self.stopped, &messages);
        let speed = self.speed;
        let sent = self.cx.all(&rows, |(queue, row)| async move {
            let mut outcomes = Vec::new();
            for &at in row
                .iter()
                .filter(|_| !queue.is_some_and(|queue| stopped.contains(queue)))
            {
                let (
                    message,
                    Original {
                        id,
                        born_ms,
                        queue_id,
                        ..
                    },
                ) = &messages[at];
                let start = Instant::now();
                let outcome = producer
                    .send_copy(*queue, message.clone(), id.as_deref(), *born_ms)
                    .await;
                if outcome.is_ok() {
                    speed
                        .borrow_mut()
                        .record(message.body().len(), start.elapsed());
                }
                let stops = outcome.is_err() && queue_id.is_some();
                outcomes.push((at, outcome));
                if stops {
                    return (outcomes, queue.cloned());
                }
            }
            (outcomes, None)
        });
        let mut all: Vec<_> = messages.iter().map(|_| None).collect();
        for (outcomes, stops) in sent.await {
            self.stopped.extend(stops);
            for (at, outcome) in outcomes {
                all[at] = Some(outcome);
            }
        }
        Ok(all)
    }
}
