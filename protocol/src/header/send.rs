//! Headers of the requests that send messages, return them for a retry, and list or recall timed messages.

use super::{EncodedFields, FieldSink, Header, HeaderError, header, header_fields};
use crate::code::request;
use crate::message::properties;
use crate::message::properties::PropertiesBuf;
use crate::wire::ext_fields::ExtFields;

header! {
    /// The header of a send. `SEND_MESSAGE` (10) and `SEND_REPLY_MESSAGE` (324) use the field names below.
    /// `SEND_MESSAGE_V2` (310), `SEND_BATCH_MESSAGE` (320) and `SEND_REPLY_MESSAGE_V2` (325) use one-letter names
    /// ([`SendMessageRequestV2`]). [`SendMessageRequest::decode_for`] reads either form.
    pub struct SendMessageRequest<'a> {
        producer_group: &'a str = b"producerGroup",
        topic: &'a str = b"topic",
        /// The topic whose settings are used if the topic must be created, usually `TBW102`.
        default_topic: &'a str = b"defaultTopic",
        /// The number of queues if the topic must be created.
        default_topic_queue_nums: i32 = b"defaultTopicQueueNums",
        /// Negative: the broker picks a write queue.
        queue_id: i32 = b"queueId",
        sys_flag: i32 = b"sysFlag",
        /// The sender's clock, ms.
        born_timestamp: i64 = b"bornTimestamp",
        /// The application's flag.
        flag: i32 = b"flag",
        /// The message's properties, encoded as one string.
        properties: Option<&'a str> = b"properties",
        /// How often the message has been redelivered. Absent means 0.
        reconsume_times: Option<i32> = b"reconsumeTimes",
        /// RocketMQ's client setting `unitMode`.
        unit_mode: bool = b"unitMode" or false,
        /// Overrides the consumer group's retry limit, for a message sent to a `%RETRY%` topic.
        max_reconsume_times: Option<i32> = b"maxReconsumeTimes",
        /// Whether the body is a batch. The broker goes by this field, not by the request code.
        batch: bool = b"batch" or false,
        bname: Option<&'a str> = b"bname",
    }

    /// The answer to a send whose message was stored. Sent with `SUCCESS`, `FLUSH_DISK_TIMEOUT`, `SLAVE_NOT_AVAILABLE`
    /// and `FLUSH_SLAVE_TIMEOUT`. Refusals have [`SendMessageRefusal`].
    pub struct SendMessageResponse<'a> {
        /// The offset id. For a batch, the ids are joined by `,`.
        msg_id: &'a str = b"msgId",
        /// The queue to which the message was sent.
        queue_id: i32 = b"queueId",
        /// Offset in that queue; for a batch, that of the first message.
        queue_offset: i64 = b"queueOffset",
        /// Brokers of 4.9.8 never set it.
        transaction_id: Option<&'a str> = b"transactionId",
        /// The broker's region, `DefaultRegion`.
        msg_region: Option<&'a str> = b"MSG_REGION",
        /// Whether clients may record message traces.
        trace_on: Option<bool> = b"TRACE_ON",
    }

    /// The variant of [`SendMessageResponse`] that brokers with support for timed messages write. It has
    /// `recall_handle` in place of `transaction_id`.
    pub struct SendMessageAnswer<'a> {
        /// The offset id. For a batch, the ids are joined by `,`.
        msg_id: &'a str = b"msgId",
        /// The queue to which the message was sent.
        queue_id: i32 = b"queueId",
        /// Offset in that queue, or in the internal queue in which the message awaits delivery.
        queue_offset: i64 = b"queueOffset",
        /// The handle for recalling a timed message.
        recall_handle: Option<&'a str> = b"recallHandle",
        /// The broker's region, `DefaultRegion`.
        msg_region: Option<&'a str> = b"MSG_REGION",
        /// Whether clients may record message traces.
        trace_on: Option<bool> = b"TRACE_ON",
    }

    /// Request `RECALL_MESSAGE` (370).
    pub struct RecallMessageRequest<'a> {
        producer_group: Option<&'a str> = b"producerGroup",
        /// Topic to which the message was sent.
        topic: &'a str = b"topic",
        /// From the answer to the send.
        recall_handle: &'a str = b"recallHandle",
    }

    /// Answer to `RECALL_MESSAGE` (370).
    pub struct RecallMessageResponse<'a> {
        /// Unique key of the message.
        msg_id: &'a str = b"msgId",
    }

    /// Request `GET_WAITING_MESSAGES` (31004), which lists the messages of a topic that await their delivery time.
    pub struct GetWaitingMessagesRequest<'a> {
        /// Topic to which the messages were sent.
        topic: &'a str = b"topic",
        /// Lists only the messages with this key or unique key.
        key: Option<&'a str> = b"key",
        /// The maximum number of messages to return.
        max_num: i32 = b"maxNum",
        /// For pagination: `lastTimestamp` of the previous answer.
        after_timestamp: i64 = b"afterTimestamp" or -1,
        /// For pagination: `lastOffset` of the previous answer.
        after_offset: i64 = b"afterOffset" or -1,
        /// Lists the open transactions instead, without pagination.
        transactions: bool = b"transactions" or false,
        /// Lists only the transactions of this producer group.
        producer_group: Option<&'a str> = b"producerGroup",
    }

    /// The ext fields in an answer to a send when nothing was stored.
    pub struct SendMessageRefusal<'a> {
        /// The broker's region, `DefaultRegion`.
        msg_region: Option<&'a str> = b"MSG_REGION",
        /// Whether clients may record message traces.
        trace_on: Option<bool> = b"TRACE_ON",
    }

    /// Request `CONSUMER_SEND_MSG_BACK` (36): a consumer returns a failed message for a retry.
    pub struct ConsumerSendMsgBackRequest<'a> {
        /// Commit-log offset of the message.
        offset: i64 = b"offset",
        group: &'a str = b"group",
        /// Negative: move the message to the dead-letter topic. 0: choose the delay by the number of deliveries.
        /// Otherwise: this delay level.
        delay_level: i32 = b"delayLevel",
        /// The id of the original message, before any retry.
        origin_msg_id: Option<&'a str> = b"originMsgId",
        /// The topic to which the original was sent.
        origin_topic: Option<&'a str> = b"originTopic",
        /// RocketMQ's client setting `unitMode`.
        unit_mode: bool = b"unitMode" or false,
        /// Overrides the group's retry limit, if the client's version is V3_4_9 or later.
        max_reconsume_times: Option<i32> = b"maxReconsumeTimes",
        bname: Option<&'a str> = b"bname",
    }
}

/// An ext field of mini-MQ in request `CONSUMER_SEND_MSG_BACK` (36): why the consumer has failed. The broker keeps it
/// as the property `LAST_ERROR`.
pub const LAST_ERROR: &str = "lastError";

/// In bytes.
const MAX_ERROR_LEN: usize = 1024;

/// Truncates a consumer's error text to `MAX_ERROR_LEN` bytes, and puts it on one line.
#[must_use]
pub fn error_text(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_ERROR_LEN)]
        .replace(char::is_control, " ")
        .trim()
        .to_owned()
}

/// Sets `LAST_ERROR` in the properties of a retry or dead letter. The text is truncated if it would make the properties
/// too long.
#[must_use]
pub fn with_error(properties: PropertiesBuf, text: &str) -> PropertiesBuf {
    /// Room for the properties that a broker adds while the message awaits delivery.
    const RESERVED_LEN: usize = 1024;
    let (mut updated, text) = (PropertiesBuf::new(), error_text(text));
    updated.extend(properties.properties(), |name| {
        name != properties::name::LAST_ERROR
    });
    let room = properties::MAX_PROPERTIES_LEN.saturating_sub(updated.as_str().len() + RESERVED_LEN);
    let text = &text[..text.floor_char_boundary(room)];
    if !text.is_empty() {
        updated.push(properties::name::LAST_ERROR, text);
    }
    updated
}

impl<'a> SendMessageRequest<'a> {
    /// Decodes a header with one-letter field names (codes 310, 320, 325).
    pub fn decode_v2(ext: &'a ExtFields) -> Result<Self, HeaderError> {
        SendMessageRequestV2::decode(ext).map(|header| header.0)
    }

    /// Decodes a header with long or one-letter field names, depending on the request code.
    pub fn decode_for(code: i32, ext: &'a ExtFields) -> Result<Self, HeaderError> {
        match code {
            request::SEND_MESSAGE_V2
            | request::SEND_BATCH_MESSAGE
            | request::SEND_REPLY_MESSAGE_V2 => Self::decode_v2(ext),
            _ => Self::decode(ext),
        }
    }
}

/// [`SendMessageRequest`] with names of one letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendMessageRequestV2<'a>(pub SendMessageRequest<'a>);

impl<'a> Header<'a> for SendMessageRequestV2<'a> {
    fn decode(ext: &'a ExtFields) -> Result<Self, HeaderError> {
        Ok(Self(header_fields!(@decode ext, SendMessageRequest,
            producer_group: &str = b"a",
            topic: &str = b"b",
            default_topic: &str = b"c",
            default_topic_queue_nums: i32 = b"d",
            queue_id: i32 = b"e",
            sys_flag: i32 = b"f",
            born_timestamp: i64 = b"g",
            flag: i32 = b"h",
            properties: Option<&str> = b"i",
            reconsume_times: Option<i32> = b"j",
            unit_mode: bool = b"k" or false,
            max_reconsume_times: Option<i32> = b"l",
            batch: bool = b"m" or false,
            bname: Option<&str> = b"n",
        )))
    }

    fn write(&self, sink: &mut impl FieldSink) {
        write_leading_fields(&self.0, sink);
        header_fields!(@write self.0, sink, born_timestamp = b"g", flag = b"h", properties = b"i",);
        write_trailing_fields(&self.0, sink);
    }
}

/// Writes the fields `a` to `f`. They precede the per-message fields: time, flag and properties.
fn write_leading_fields(request: &SendMessageRequest<'_>, sink: &mut impl FieldSink) {
    header_fields!(@write request, sink,
        producer_group = b"a",
        topic = b"b",
        default_topic = b"c",
        default_topic_queue_nums = b"d",
        queue_id = b"e",
        sys_flag = b"f",
    );
}

/// Writes the fields `j` to `n`, which follow the per-message fields.
fn write_trailing_fields(request: &SendMessageRequest<'_>, sink: &mut impl FieldSink) {
    header_fields!(@write request, sink,
        reconsume_times = b"j",
        unit_mode = b"k",
        max_reconsume_times = b"l",
        batch = b"m",
        bname = b"n",
    );
}

/// The fields that all sends to a queue have in common, encoded once.
#[derive(Clone, Debug)]
pub struct SendMessageTemplate {
    leading: EncodedFields,
    trailing: EncodedFields,
}

impl SendMessageTemplate {
    /// Encodes all fields of `request` except time, flag and properties.
    pub fn new(request: &SendMessageRequest<'_>) -> Self {
        let (mut leading, mut trailing) = (EncodedFields::default(), EncodedFields::default());
        write_leading_fields(request, &mut leading);
        write_trailing_fields(request, &mut trailing);
        Self { leading, trailing }
    }
}

/// A template together with the per-message fields. It encodes to the same bytes as [`SendMessageRequestV2`].
#[derive(Clone, Debug)]
pub struct SendMessageFilled<'a> {
    pub template: &'a SendMessageTemplate,
    /// The sender's clock, ms.
    pub born_timestamp: i64,
    /// The application's flag.
    pub flag: i32,
    /// The message's properties, encoded as one string.
    pub properties: &'a str,
}

impl<'a> Header<'a> for SendMessageFilled<'a> {
    /// Always fails: this header can only be written.
    fn decode(_: &'a ExtFields) -> Result<Self, HeaderError> {
        Err(HeaderError::Missing { field: "template" })
    }

    fn write(&self, sink: &mut impl FieldSink) {
        sink.put_encoded(&self.template.leading);
        header_fields!(@write self, sink, born_timestamp = b"g", flag = b"h", properties = b"i",);
        sink.put_encoded(&self.template.trailing);
    }
}

/// In a batch send: the born time of each message in ms, comma-separated. Without it, all have that of the header.
pub const BORN_TIMES_FIELD: &str = "bornTimes";

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::{SerializeType, encode_request_head};

    #[test]
    fn a_filled_template_is_written_as_the_whole_header() {
        let request = SendMessageRequest {
            producer_group: "gr\"oup",
            topic: "topic",
            default_topic: "TBW102",
            default_topic_queue_nums: 4,
            queue_id: 3,
            sys_flag: 1,
            born_timestamp: 1_700_000_000_000,
            flag: -7,
            properties: Some("WAIT\u{1}true\u{2}a\u{1}\\b\u{2}"),
            reconsume_times: Some(0),
            unit_mode: false,
            max_reconsume_times: Some(5),
            batch: true,
            bname: Some("broker\n"),
        };
        let template = SendMessageTemplate::new(&request);
        let filled = SendMessageFilled {
            template: &template,
            born_timestamp: request.born_timestamp,
            flag: request.flag,
            properties: request.properties.unwrap(),
        };
        let mut fields = ExtFields::new();
        filled.write(&mut fields);
        assert_eq!(
            SendMessageRequest::decode_v2(&fields).as_ref(),
            Ok(&request)
        );
        let whole = SendMessageRequestV2(request);
        let (code, opaque, body_len) = (crate::code::request::SEND_MESSAGE_V2, 9, 100);
        for serialize in [SerializeType::Json, SerializeType::Rocketmq] {
            let (mut whole_bytes, mut filled_bytes) = (BytesMut::new(), BytesMut::new());
            encode_request_head(&mut whole_bytes, serialize, code, opaque, &whole, body_len);
            encode_request_head(
                &mut filled_bytes,
                serialize,
                code,
                opaque,
                &filled,
                body_len,
            );
            assert_eq!(whole_bytes, filled_bytes);
        }
    }
}
