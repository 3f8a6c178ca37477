//! The admin request that shows a consumer group's progress as times (`AdminBrokerProcessor` of RocketMQ 4.9.8).

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::body::{MessageQueue, QueryConsumeTimeSpanBody, QueueTimeSpan};
use minimq_protocol::header::QueryConsumeTimeSpanRequest;

use crate::base::Refusal;
use crate::services::Broker;

use super::super::context::{Handled, success};
use super::consumption::{queues_in_use, store_time};

const UNKNOWN: i64 = -1;

/// For each queue, returns the store times of the first, the last and the last consumed message, and the age of the
/// next message to consume.
pub(crate) fn time_span(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: QueryConsumeTimeSpanRequest<'_> = request.header()?;
    let topic = header.topic;
    let group = header.group;
    let settings = broker
        .topics
        .get(topic)
        .ok_or_else(|| Refusal::no_topic(topic))?;
    let spans = (0..queues_in_use(&settings)).map(|id| span_of(broker, topic, group, id));
    let body = QueryConsumeTimeSpanBody {
        consume_time_span_set: spans.collect(),
    };
    Ok(success(request).with_body(body.to_wire()))
}

fn span_of(broker: &Broker, topic: &str, group: &str, queue_id: i32) -> QueueTimeSpan {
    let reader = broker.store.reader();
    let min_offset = reader.min_offset(topic, queue_id).get();
    let max_offset = reader.max_offset(topic, queue_id).get();
    let store_time_at = |offset| store_time(broker, topic, queue_id, offset).unwrap_or(UNKNOWN);
    let first_time = store_time_at(min_offset);
    let last_time = store_time_at(max_offset - 1);
    let consumer_offset = broker.positions.position(group, topic, queue_id);
    let last_consumed_time = if consumer_offset > 0 {
        store_time_at(consumer_offset - 1)
    } else {
        first_time
    };
    let next_message_age_ms = match consumer_offset {
        _ if consumer_offset >= max_offset => 0,
        _ => match store_time_at(consumer_offset) {
            UNKNOWN => UNKNOWN,
            stored_at => broker.clock.now_ms() - stored_at,
        },
    };
    QueueTimeSpan {
        consume_time_stamp: last_consumed_time,
        consume_time_stamp_str: Some(format_time(last_consumed_time)),
        delay_time: next_message_age_ms,
        max_time_stamp: last_time,
        max_time_stamp_str: Some(format_time(last_time)),
        message_queue: MessageQueue::new(topic, &broker.identity.name, queue_id),
        min_time_stamp: first_time,
        min_time_stamp_str: Some(format_time(first_time)),
    }
}

/// `yyyy-MM-dd#HH:mm:ss:SSS` in the machine's time zone.
fn format_time(ms: i64) -> String {
    let time = jiff::Timestamp::from_millisecond(ms).unwrap_or_default();
    let zoned = time.to_zoned(minimq_protocol::time_zone::local());
    format!(
        "{}:{:03}",
        zoned.strftime("%Y-%m-%d#%H:%M:%S"),
        ms.rem_euclid(1000)
    )
}
