//! Remembers the answers that may not have reached their consumers yet, so that `lost_answers.rs` can requeue their
//! messages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use minimq_remoting::Connection;

use super::exchange::{ReceiveRequest, ReceivedBatch};
use super::settlement::DeliveryHandle;

pub(super) const MAX_ATTEMPT_IDS: usize = 1024;

/// A proxy that has not forwarded an answer within this time is assumed to hang. A slow client cannot be the cause,
/// since a working proxy disconnects a client that leaves an answer unread for two minutes.
pub(super) const FORWARD_TIMEOUT_MS: i64 = 150_000;

/// A queue id and an offset.
pub(super) type MessagePosition = (i32, i64);

pub(crate) struct Answer {
    pub(super) pop_ms: i64,
    /// When the messages become due for redelivery. `None` if the broker renews their invisible time.
    pub(super) due_ms: Option<i64>,
    pub(super) positions: Vec<MessagePosition>,
}

impl Answer {
    pub(super) fn new(request: &ReceiveRequest, batch: &ReceivedBatch) -> Self {
        Self {
            pop_ms: batch.pop_ms,
            due_ms: (!request.auto_renew).then_some(batch.pop_ms + request.invisible_ms),
            positions: batch.positions.clone(),
        }
    }
}

pub(super) struct ProxiedAnswer {
    pub(super) answer: Answer,
    pub(super) connection: Connection,
    /// Whether the connection was already closed at the previous periodic check.
    pub(super) was_closed: bool,
}

#[derive(Default)]
pub(super) struct RecentAnswers {
    /// The answers to requests with a `ReceiveRequest::attempt_id`, the newest first.
    pub(super) by_attempt_id: VecDeque<(String, Answer)>,
    /// The answers that proxies have yet to forward to their clients, by delivery time and first message.
    pub(super) at_proxies: BTreeMap<(i64, MessagePosition), ProxiedAnswer>,
    /// The messages whose answer is held back until the journal record of their delivery is durable. No consumer has
    /// them yet, so they must not be redelivered.
    pub(super) unconfirmed: BTreeSet<MessagePosition>,
}

impl RecentAnswers {
    pub(super) fn add(&mut self, request: &ReceiveRequest, batch: &ReceivedBatch) {
        let answer = || Answer::new(request, batch);
        if let Some(id) = &request.attempt_id {
            self.by_attempt_id.truncate(MAX_ATTEMPT_IDS - 1);
            self.by_attempt_id.push_front((id.clone(), answer()));
        }
        if request.sdk_client.is_some()
            && let Some(first) = batch.positions.first()
        {
            let at_proxy = ProxiedAnswer {
                answer: answer(),
                connection: request.connection.clone(),
                was_closed: false,
            };
            self.at_proxies.insert((batch.pop_ms, *first), at_proxy);
        }
    }

    pub(super) fn mark_forwarded(&mut self, first: DeliveryHandle) {
        self.at_proxies
            .remove(&(first.pop_ms, (first.queue_id, first.offset)));
    }

    pub(super) fn remove_unconfirmed(&mut self, answer: &Answer) {
        for position in &answer.positions {
            self.unconfirmed.remove(position);
        }
    }

    /// The worker must keep running until this is true.
    pub(super) fn are_all_sent(&self) -> bool {
        self.at_proxies.is_empty() && self.unconfirmed.is_empty()
    }
}
