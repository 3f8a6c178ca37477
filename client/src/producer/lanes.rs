//! Batches that keep the order of keys. Each queue has a lane of waiting messages, and at most one batch in flight.

use std::collections::HashSet;
use std::sync::Arc;

use dashmap::DashMap;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::message_id::MAX_ID_LEN;
use minimq_protocol::name;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::batch::size;
use super::batching::Batching;
use super::lane_table::{Lane, Lanes, Ticket};
use super::open_batches::BatchReceipt;
use super::outgoing::{Outgoing, Target};
use super::receipt::SendReceipt;
use super::send::acquire;
use super::shared::Shared;
use crate::error::{Error, Result};
use crate::message::Message;

impl Lanes {
    /// `most` is the number of sends that may be in flight.
    pub(super) fn new(batching: Batching, most: usize) -> Self {
        let room = batching.max_messages.saturating_mul(2).max(most);
        Self {
            batching,
            entrances: DashMap::new(),
            room: Arc::new(Semaphore::new(room.min(Semaphore::MAX_PERMITS))),
            lanes: Mutex::default(),
        }
    }
}

impl Lane {
    fn is_filled(&self, batching: Batching) -> bool {
        self.waiting.len() >= batching.max_messages || self.bytes >= batching.max_bytes
    }

    /// Removes the first message, and those after it that can be in a batch with it.
    fn take(&mut self, batching: Batching) -> (Vec<Message>, Vec<Ticket>) {
        let (mut messages, mut tickets, mut bytes) = (Vec::<Message>::new(), Vec::new(), 0);
        while let Some((message, ticket)) = self.waiting.pop_front_if(|(next, _)| {
            messages.first().is_none_or(|first| {
                first.may_be_batched()
                    && next.may_be_batched()
                    && first.waits() == next.waits()
                    && messages.len() < batching.max_messages
                    && bytes + size(next) <= batching.max_bytes
            })
        }) {
            bytes += size(&message);
            messages.push(message);
            tickets.push(ticket);
        }
        self.bytes -= bytes;
        (messages, tickets)
    }
}

/// Adds a message to the lane of its key's queue, and waits for its receipt.
pub(super) async fn send(
    shared: &Arc<Shared>,
    key: &str,
    mut message: Message,
) -> Result<SendReceipt> {
    let (lanes, topic) = (&shared.lanes, shared.core.wrap(&message.topic));
    // Checked here, so that a wrong message does not make its batch fail.
    shared.complete(&mut message);
    message.check(shared.settings.max_message_size)?;
    message.properties(&"0".repeat(MAX_ID_LEN))?;
    name::check_topic(&topic)?;
    name::check_send_allowed(&topic)?;
    let entrance = lanes.entrances.entry(topic.clone()).or_default().clone();
    let (answer, receipt) = oneshot::channel();
    let enter = async {
        // A task that has used up its budget would otherwise lose its place.
        let _turn = unconstrained(entrance.lock()).await;
        let queue = shared.queue_of_key(&topic, key).await?;
        let Ok(room) = lanes.room.clone().acquire_owned().await else {
            return Err(Error::Closed);
        };
        let mut all = lanes.lanes.lock();
        if shared.ending.is_cancelled() {
            return Err(Error::Closed);
        }
        let lane = all.entry(queue).or_insert_with_key(|queue| {
            shared
                .batching
                .spawn_on(run(shared.clone(), queue.clone()), &shared.core.runtime);
            Lane::default()
        });
        lane.bytes += size(&message);
        lane.waiting.push_back((
            message,
            Ticket {
                key: key.to_owned(),
                since: Instant::now(),
                answer,
                _room: room,
            },
        ));
        if lane.is_filled(lanes.batching) {
            lane.filled.notify_one();
        }
        Ok(())
    };
    let what =
        || "there was no route, or no batch was sent to make room for another message".to_owned();
    acquire(async { Ok(enter.await) }, shared.settings.timeout, what).await??;
    receipt.await.unwrap_or(Err(Error::Closed))
}

/// Sends the batches of a lane until it is empty.
async fn run(shared: Arc<Shared>, queue: MessageQueue) {
    let Lanes {
        batching, lanes, ..
    } = &shared.lanes;
    // If the runtime ends, the senders get an error.
    let mut end = End(&shared, Some(&queue));
    loop {
        let next = {
            let mut all = lanes.lock();
            let lane = all
                .get_mut(&queue)
                .expect("only this task removes its lane");
            let Some((_, first)) = lane.waiting.front() else {
                all.remove(&queue);
                end.1 = None;
                return;
            };
            let left = batching.linger.saturating_sub(first.since.elapsed());
            match left.is_zero() || lane.is_filled(*batching) || shared.ending.is_cancelled() {
                true => Ok(lane.take(*batching)),
                false => Err((left, lane.filled.clone())),
            }
        };
        match next {
            Ok((messages, tickets)) => send_batch(&shared, &queue, messages, tickets).await,
            Err((left, filled)) => {
                _ = tokio::time::timeout(left, shared.ending.run_until_cancelled(filled.notified()))
                    .await
            }
        }
    }
}

struct End<'e>(&'e Shared, Option<&'e MessageQueue>);

impl Drop for End<'_> {
    fn drop(&mut self) {
        if let Some(queue) = self.1 {
            self.0.lanes.lanes.lock().remove(queue);
        }
    }
}

async fn send_batch(
    shared: &Shared,
    queue: &MessageQueue,
    mut messages: Vec<Message>,
    tickets: Vec<Ticket>,
) {
    let outgoing = match messages.len() {
        1 => Outgoing::single(shared, messages.remove(0)),
        _ => Outgoing::batch(shared, messages),
    };
    let sent = async { shared.send(&outgoing?, Target::Queue(queue)).await }.await;
    let sent = sent.map(|all| BatchReceipt::new(all, tickets.len()));
    if let Err(error) = &sent {
        fail_followers(
            shared,
            queue,
            tickets.iter().map(|ticket| &*ticket.key).collect(),
            error,
        );
    }
    for (at, ticket) in tickets.into_iter().enumerate() {
        // Its sender may have stopped waiting.
        let _ = ticket.answer.send(
            sent.as_ref()
                .map(|receipt| receipt.receipt(at))
                .map_err(Error::clone),
        );
    }
}

/// The messages that wait with the keys of a failed batch would overtake it.
fn fail_followers(shared: &Shared, queue: &MessageQueue, keys: HashSet<&str>, error: &Error) {
    let mut all = shared.lanes.lanes.lock();
    let Some(lane) = all.get_mut(queue) else {
        return;
    };
    for (message, ticket) in std::mem::take(&mut lane.waiting) {
        if keys.contains(&*ticket.key) {
            lane.bytes -= size(&message);
            let _ = ticket.answer.send(Err(Error::EarlierFailed {
                source: Box::new(error.clone()),
            }));
        } else {
            lane.waiting.push_back((message, ticket));
        }
    }
}
