//! Encodes several messages as one batch, and splits lists of messages that exceed a size limit.

use bytes::{Bytes, BytesMut};
use minimq_protocol::code::request;
use minimq_protocol::message::batch::{BATCH_RECORD_OVERHEAD, BatchRecord};
use minimq_protocol::message::id::MAX_ID_LEN;
use minimq_protocol::message::properties::{PropertiesBuf, name as property};
use minimq_protocol::name;

use super::shared::ProducerState;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::message::outgoing::Outgoing;
use crate::system::clock::now_ms;

/// An estimate of the bytes that this library's own properties add to a message.
const SYSTEM_PROPERTIES_BYTES: usize = 96;

/// Divides messages into batches of up to `max_bytes` and keeps their order. A message that is larger gets a batch of
/// its own.
pub fn split_batch(messages: Vec<Message>, max_bytes: usize) -> Vec<Vec<Message>> {
    let mut batches: Vec<Vec<Message>> = Vec::new();
    let mut bytes = 0;
    for message in messages {
        let len = estimated_size(&message);
        match batches.last_mut() {
            Some(batch) if bytes + len <= max_bytes => batch.push(message),
            _ => {
                batches.push(vec![message]);
                bytes = 0;
            }
        }
        bytes += len;
    }
    batches
}

pub(super) fn estimated_size(message: &Message) -> usize {
    BATCH_RECORD_OVERHEAD + message.body.len() + message.properties_len() + SYSTEM_PROPERTIES_BYTES
}

impl Outgoing {
    pub(crate) fn batch(producer: &ProducerState, messages: Vec<Message>) -> Result<Self> {
        let Some(first) = messages.first() else {
            return Err(Error::invalid("batch", "it has no message"));
        };
        let first_topic = first.topic.clone();
        let dedup_id = messages
            .iter()
            .find_map(Message::get_dedup_id)
            .map(str::to_owned);
        let topic = producer.core.add_namespace(&first_topic);
        let refuse = |reason: String| Error::Message {
            topic: topic.clone(),
            reason,
        };
        name::check_send_allowed(&topic)?;
        if topic.starts_with(name::RETRY_PREFIX) {
            return Err(refuse("a batch cannot be sent to a retry topic".to_owned()));
        }
        let now = now_ms();
        let mut body = BytesMut::with_capacity(messages.iter().map(estimated_size).sum());
        let mut unique_keys = String::with_capacity(messages.len() * (MAX_ID_LEN + 1));
        for mut message in messages {
            producer.add_producer_properties(&mut message);
            if message.topic != first_topic {
                return Err(refuse(
                    "all messages of a batch must have the same topic".to_owned(),
                ));
            }
            if message.is_delayed() {
                return Err(refuse("a batch cannot contain delayed messages".to_owned()));
            }
            if message.has_priority() {
                return Err(refuse(
                    "a batch has one queue, so its messages cannot have priorities: send them one by one".to_owned(),
                ));
            }
            message.topic.clone_from(&topic);
            message.check(producer.settings.max_message_size)?;
            let key = producer.core.unique_keys.next(now);
            let properties = message.properties(&key)?;
            let record = BatchRecord {
                flag: message.flag,
                body: &message.body,
                properties: properties.as_str().as_bytes(),
            };
            record
                .encode(&mut body)
                .map_err(|error| refuse(error.to_string()))?;
            if !unique_keys.is_empty() {
                unique_keys.push(',');
            }
            unique_keys.push_str(&key);
        }
        let max_bytes = producer.settings.max_message_size;
        if body.len() > max_bytes {
            return Err(refuse(format!(
                "the batch has {} bytes, at most {max_bytes} are allowed",
                body.len()
            )));
        }
        Ok(Self {
            dedup_id,
            ..Self::from_records(topic, body.freeze(), unique_keys)
        })
    }

    /// `unique_keys` are the messages' ids, joined by `,`.
    pub(super) fn from_records(topic: String, body: Bytes, unique_keys: String) -> Self {
        let mut properties = PropertiesBuf::new();
        properties.push(property::WAIT, "true");
        Self {
            code: request::SEND_BATCH_MESSAGE,
            properties,
            body,
            unique_keys,
            is_batch: true,
            topic,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_keeps_order_and_size() {
        let messages: Vec<_> = (0..50u8).map(|n| Message::new("t", vec![n; 100])).collect();
        let batches = split_batch(messages.clone(), 1000);
        assert!(batches.len() > 5);
        assert!(
            batches
                .iter()
                .all(|batch| batch.iter().map(estimated_size).sum::<usize>() <= 1000)
        );
        assert_eq!(batches.concat(), messages);
        assert_eq!(
            split_batch(vec![Message::new("t", vec![0; 5000])], 1000).len(),
            1
        );
        assert!(split_batch(Vec::new(), 10).is_empty());
    }
}
