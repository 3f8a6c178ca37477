//! Sends one text message for a command or the web console, optionally with a trace record.

use std::time::Instant;

use minimq_client::admin::SendTrace;
use minimq_client::{Error, Message, MessageQueue, SendReceipt, UnconfirmedReason};

use crate::connection::context::Context;
use crate::failure::Failure;
use crate::output::text;
use crate::queries::traces::TRACE_TOPIC;

pub const PRODUCER_GROUP: &str = "MQADMIN_PRODUCER";

pub struct TextMessage<'m> {
    pub topic: &'m str,
    pub body: &'m str,
    /// The message keys, separated by whitespace.
    pub keys: &'m str,
    /// Empty for a message without a tag.
    pub tag: &'m str,
    /// `None` lets the producer choose.
    pub queue: Option<MessageQueue>,
    pub is_traced: bool,
}

/// A message that a master has stored. As RocketMQ's tool does, the commands count it as sent even if its flush or
/// replication is not confirmed, and say so.
pub struct Stored {
    pub receipt: SendReceipt,
    pub unconfirmed: Option<UnconfirmedReason>,
}

impl Stored {
    pub fn of(sent: Result<SendReceipt, Error>) -> Result<Self, Error> {
        let (receipt, unconfirmed) = match sent {
            Ok(receipt) => (receipt, None),
            Err(Error::Unconfirmed { reason, receipt }) => (*receipt, Some(reason)),
            Err(error) => return Err(error),
        };
        Ok(Self {
            receipt,
            unconfirmed,
        })
    }

    /// RocketMQ's name for the status of the send.
    pub fn status_name(&self) -> &'static str {
        match self.unconfirmed {
            None => "SEND_OK",
            Some(UnconfirmedReason::FlushTimeout) => "FLUSH_DISK_TIMEOUT",
            Some(UnconfirmedReason::SlaveTimeout) => "FLUSH_SLAVE_TIMEOUT",
            Some(UnconfirmedReason::NoSlave) => "SLAVE_NOT_AVAILABLE",
        }
    }
}

pub struct Sent {
    pub stored: Stored,
    /// Set if the message was sent, but sending its trace record failed.
    pub trace_error: Option<Error>,
}

pub fn chosen_queue(
    topic: &str,
    broker: Option<&str>,
    queue_id: Option<i32>,
) -> Result<Option<MessageQueue>, Failure> {
    if queue_id.is_some() && broker.is_none() {
        return Err(Failure::Usage(
            "Broker name must be set if the queue is chosen!".to_owned(),
        ));
    }
    Ok(broker.map(|broker| MessageQueue::new(topic, broker, queue_id.unwrap_or(0))))
}

/// `keys` is separated by whitespace. An empty `tag` adds no tag.
pub fn with_keys_and_tag(message: Message, keys: &str, tag: &str) -> Message {
    let message = keys.split_whitespace().fold(message, Message::key);
    if tag.is_empty() {
        message
    } else {
        message.tag(tag)
    }
}

impl TextMessage<'_> {
    /// `None` in a dry run, which sends nothing.
    pub async fn send(&self, cx: &Context) -> Result<Option<Sent>, Failure> {
        if cx.dry_run {
            return Ok(None);
        }
        let Self {
            topic,
            body,
            keys,
            tag,
            ..
        } = *self;
        let message = with_keys_and_tag(Message::new(topic, body.to_owned()), keys, tag);
        let producer = cx.client.producer(PRODUCER_GROUP).build().await?;
        let (start_time_ms, stopwatch) = (text::now_ms(), Instant::now());
        let stored = Stored::of(match &self.queue {
            Some(queue) => producer.send_to(queue, message).await,
            None => producer.send(message).await,
        })?;
        let receipt = &stored.receipt;
        let mut trace_error = None;
        if self.is_traced {
            let mut trace = SendTrace::default();
            trace.group = PRODUCER_GROUP.to_owned();
            trace.topic = topic.to_owned();
            trace.tags = tag.to_owned();
            trace.keys = keys.to_owned();
            trace.store_host = receipt.queue.broker_name.clone();
            trace.time = start_time_ms;
            trace.cost_ms = i64::try_from(stopwatch.elapsed().as_millis()).unwrap_or(i64::MAX);
            trace.success = true;
            let record = trace.record(&receipt.id, &receipt.offset_id, body.len());
            let written = producer
                .send(Message::new(TRACE_TOPIC, record).key(&receipt.id))
                .await;
            trace_error = Stored::of(written).err();
        }
        producer.shutdown().await;
        Ok(Some(Sent {
            stored,
            trace_error,
        }))
    }
}
