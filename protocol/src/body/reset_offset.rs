//! JSON bodies for resetting and querying the offsets of running consumers (`ResetOffsetBody` of RocketMQ 4.9.8).

use super::{BodyError, Flavour, MessageQueue, body};
use crate::json::{FromValue, ToJson, Value, Writer, encode};
use std::collections::BTreeMap;

/// New offsets: request `RESET_CONSUMER_CLIENT_OFFSET` (220) and the answer to `INVOKE_BROKER_TO_RESET_OFFSET` (222).
///
/// The table is written as a map whose keys are queue objects. C++ clients need an array instead:
/// [`ResetOffsetBody::to_json_for_cpp`]. Reading accepts both, and also the `[[queue, offset], …]` form of the Go
/// client.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ResetOffsetBody {
    /// Queue → offset.
    pub offset_table: BTreeMap<MessageQueue, i64>,
}

super::body_methods!(ResetOffsetBody, Fastjson);

body! {
    /// One entry of the form for C++ clients.
    #[derive(Eq)]
    pub struct MessageQueueForC: Fastjson {
        /// Name of the broker.
        broker_name: String = "brokerName";
        /// The offset.
        offset: i64 = "offset";
        /// Number of the queue.
        queue_id: i32 = "queueId";
        /// Topic.
        topic: String = "topic";
    }
}

body! {
    /// Request `RESET_CONSUMER_CLIENT_OFFSET` (220) in the form for C++ clients.
    #[derive(Eq)]
    pub struct ResetOffsetBodyForC: Fastjson {
        /// One entry for each queue.
        offset_table: Vec<MessageQueueForC> = "offsetTable";
    }
}

impl ResetOffsetBody {
    /// The array form, the only one C++ clients read.
    pub fn to_json_for_cpp(&self) -> Vec<u8> {
        let entry = |(queue, offset): (&MessageQueue, &i64)| MessageQueueForC {
            broker_name: queue.broker_name.clone(),
            offset: *offset,
            queue_id: queue.queue_id,
            topic: queue.topic.clone(),
        };
        let body = ResetOffsetBodyForC {
            offset_table: self.offset_table.iter().map(entry).collect(),
        };
        encode(&body, Flavour::Fastjson)
    }
}

impl FromValue for ResetOffsetBody {
    fn from_value(value: &Value<'_>) -> Result<Option<Self>, BodyError> {
        if value.is_absent() {
            return Ok(None);
        }
        let mut offset_table = BTreeMap::new();
        match value.members()?.get(&["offsetTable"]) {
            None => {}
            Some(Value::Array(entries)) => {
                for entry in entries {
                    let read =
                        array_entry(entry).map_err(|error| error.with_parent("offsetTable"))?;
                    offset_table.extend(read);
                }
            }
            Some(table) => {
                let read = BTreeMap::from_value(table)
                    .map_err(|error| error.with_parent("offsetTable"))?;
                offset_table = read.unwrap_or_default();
            }
        }
        Ok(Some(ResetOffsetBody { offset_table }))
    }
}

/// Parses one entry of an array form: C++'s `MessageQueueForC` object, or Go's `[queue, offset]` pair.
fn array_entry(entry: &Value<'_>) -> Result<Option<(MessageQueue, i64)>, BodyError> {
    if let Value::Array(pair) = entry {
        let [queue, offset] = pair.as_slice() else {
            return Err(entry.mismatch("a queue and an offset"));
        };
        return Ok(MessageQueue::from_value(queue)?.zip(i64::from_value(offset)?));
    }
    let Some(entry) = MessageQueueForC::from_value(entry)? else {
        return Ok(None);
    };
    Ok(Some((
        MessageQueue::new(entry.topic, entry.broker_name, entry.queue_id),
        entry.offset,
    )))
}

impl ToJson for ResetOffsetBody {
    fn write(&self, writer: &mut Writer) {
        let mut object = writer.object();
        object.field("offsetTable", &self.offset_table);
        object.end();
    }
}

body! {
    /// The current offsets of running consumers: a client's answer to the broker (221), and the broker's answer to an
    /// admin tool (223). Each answer fills only one of the two tables. Java writes the unused one as `{}`.
    #[derive(Eq)]
    pub struct GetConsumerStatusBody: Fastjson, large {
        /// Client id → queue → offset, in the answer to `INVOKE_BROKER_TO_GET_CONSUMER_STATUS` (223).
        consumer_table: BTreeMap<String, BTreeMap<MessageQueue, i64>> = "consumerTable";
        /// Queue → offset, in the answer to `GET_CONSUMER_STATUS_FROM_CLIENT` (221).
        message_queue_table: BTreeMap<MessageQueue, i64> = "messageQueueTable";
    }
}
