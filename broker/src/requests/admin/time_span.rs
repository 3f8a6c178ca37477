//! The admin request that shows a consumer group's progress as times (`AdminBrokerProcessor` of RocketMQ 4.9.8).

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::body::{MessageQueue, QueryConsumeTimeSpanBody, QueueTimeSpan};
use minimq_protocol::header::QueryConsumeTimeSpanRequest;

use crate::base::Refusal;
use crate::services::Broker;

use super::super::context::{Handled, success};
use super::consumption::{queues_in_use, store_time};

/// A time that is not known.
const UNKNOWN: i64 = -1;

/// Code 303: for each queue, the store times of the first, the last and the last consumed message, and the age of the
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
    let min = reader.min_offset(topic, queue_id).get();
    let max = reader.max_offset(topic, queue_id).get();
    let time = |offset| store_time(broker, topic, queue_id, offset).unwrap_or(UNKNOWN);
    let first = time(min);
    let last = time(max - 1);
    let position = broker.positions.position(group, topic, queue_id);
    let consumed = if position > 0 {
        time(position - 1)
    } else {
        first
    };
    let delay = match position {
        _ if position >= max => 0,
        _ => match time(position) {
            UNKNOWN => UNKNOWN,
            at => broker.clock.now_ms() - at,
        },
    };
    QueueTimeSpan {
        consume_time_stamp: consumed,
        consume_time_stamp_str: Some(format_time(consumed)),
        delay_time: delay,
        max_time_stamp: last,
        max_time_stamp_str: Some(format_time(last)),
        message_queue: MessageQueue::new(topic, &broker.identity.name, queue_id),
        min_time_stamp: first,
        min_time_stamp_str: Some(format_time(first)),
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
