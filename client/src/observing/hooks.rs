//! Application code that runs before and after each send and each call of a consumer's handler, and at the end of
//! transactions (`SendMessageHook` of RocketMQ 4.9.8). Hooks run inline, so they must be quick. The topic and group
//! names that they see include the client's namespace.

use std::time::Duration;

use minimq_protocol::body::MessageQueue;
use minimq_protocol::message::properties::{Properties, name as property};
use minimq_protocol::message::timer::Wish as RequestedDeliveryTime;

use crate::error::{Error, Result};
use crate::message::Message;
use crate::message::delivery::Delivery;
use crate::message::transaction_state::TransactionState;
use crate::receipt::SendReceipt;

/// What kind of message is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MessageKind {
    /// Delivered at once.
    Normal,
    /// Delivered only when its transaction is committed.
    Half,
    /// Delivered later.
    Delayed,
}

impl MessageKind {
    fn of(properties: Properties<'_>) -> Self {
        if properties.get(property::TRAN_MSG) == Some("true") {
            Self::Half
        } else if properties.get(property::DELAY).is_some()
            || RequestedDeliveryTime::of(properties).is_some()
        {
            Self::Delayed
        } else {
            Self::Normal
        }
    }
}

/// An attempt to send a message or batch.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Sending<'a> {
    /// The producer's group.
    pub group: &'a str,
    /// The destination queue.
    pub queue: &'a MessageQueue,
    /// The broker's address.
    pub broker_addr: &'a str,
    /// The message's unique id. For a batch, the ids are joined by `,`.
    pub id: &'a str,
    /// The kind of message.
    pub kind: MessageKind,
    /// Bytes of the body as it is sent.
    pub body_len: usize,
    /// The message's properties, including its tag and keys.
    pub properties: Properties<'a>,
}

impl<'a> Sending<'a> {
    pub(crate) fn new(
        group: &'a str,
        queue: &'a MessageQueue,
        broker_addr: &'a str,
        outgoing: &'a crate::message::outgoing::Outgoing,
    ) -> Self {
        let properties = outgoing.properties.properties();
        Self {
            group,
            queue,
            broker_addr,
            id: &outgoing.unique_keys,
            kind: MessageKind::of(properties),
            body_len: outgoing.body.len(),
            properties,
        }
    }
}

/// Result of an attempt to send.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Sent<'a> {
    /// The receipt, or the error of the attempt.
    pub result: Result<&'a SendReceipt, &'a Error>,
    /// Time taken.
    pub elapsed: Duration,
    /// The broker's region.
    pub region: &'a str,
    /// Whether the broker has message tracing enabled.
    pub traced: bool,
}

/// The end of a transaction, as it is reported to the broker.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct TransactionEnd<'a> {
    /// The producer's group.
    pub group: &'a str,
    /// The message's topic.
    pub topic: &'a str,
    /// The broker's address.
    pub broker_addr: &'a str,
    /// The message's unique id.
    pub id: &'a str,
    /// The broker's id of the transaction.
    pub transaction_id: Option<&'a str>,
    /// The outcome of the transaction.
    pub state: TransactionState,
    /// Whether this is the answer to a broker's transaction check.
    pub checked: bool,
    /// The message's properties.
    pub properties: Properties<'a>,
}

/// Observes the sends of a producer.
pub trait SendHook: Send + Sync {
    /// Returns properties to add to a message. A property that the message already has keeps its value. Called once for
    /// each message, in the task that sends it.
    fn properties(&self, message: &Message) -> Vec<(String, String)> {
        let _ = message;
        Vec::new()
    }

    /// Called before each attempt. An error prevents the send, which then fails with this reason and is not repeated.
    fn before(&self, sending: &Sending<'_>) -> Result<(), String> {
        let _ = sending;
        Ok(())
    }

    /// Called after each attempt, whether or not the broker has answered. Not called for one-way sends.
    fn after(&self, sending: &Sending<'_>, sent: &Sent<'_>) {
        let _ = (sending, sent);
    }

    /// Called when the end of a transaction is reported to the broker.
    fn transaction_ended(&self, end: &TransactionEnd<'_>) {
        let _ = end;
    }
}

/// A call of a handler.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Consuming<'a> {
    /// The consumer's group.
    pub group: &'a str,
    /// Where the messages come from.
    pub queue: &'a MessageQueue,
    /// A unique id of this handler call.
    pub id: &'a str,
    /// The messages.
    pub deliveries: &'a [Delivery],
}

/// How a call of a handler ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum HandlerEnd {
    /// All messages were consumed.
    Done,
    /// Some messages were not consumed and are delivered again.
    Failed,
    /// The handler was stopped after its time limit.
    TimedOut,
    /// The handler panicked.
    Panicked,
}

/// Observes the handler of a consumer.
pub trait ConsumeHook: Send + Sync {
    /// The span in which the handler runs. If several hooks return a span, the first is used.
    fn span(&self, consuming: &Consuming<'_>) -> Option<tracing::Span> {
        let _ = consuming;
        None
    }

    /// Called before the handler.
    fn before(&self, consuming: &Consuming<'_>) {
        let _ = consuming;
    }

    /// Called after the handler. `elapsed` is the time it took.
    fn after(&self, consuming: &Consuming<'_>, end: HandlerEnd, elapsed: Duration) {
        let _ = (consuming, end, elapsed);
    }
}
