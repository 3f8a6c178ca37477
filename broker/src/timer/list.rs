//! Lists the timed messages that wait for a topic: code 31004.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::body::{WaitingMessage, WaitingMessageList};
use minimq_protocol::header::GetWaitingMessagesRequest;
use minimq_protocol::message_id::OffsetId;
use minimq_protocol::name::TIMER_TOPIC;
use minimq_protocol::properties::name as property;
use minimq_protocol::timer::{RecallHandle, stored_due_ms};

use crate::broker::Broker;
use crate::request::{Handled, Refusal, success};
use crate::waiting::{Queue, Waiting};

/// The most messages in an answer.
const MOST_LISTED: usize = 256;
/// The most records that one request reads. Timers of all topics share the queue.
const MOST_READ: usize = 50_000;

/// Code 31004.
pub(crate) fn list(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: GetWaitingMessagesRequest<'_> = request.header()?;
    drop(broker.journal.writer()?);
    let max = usize::try_from(header.max_num)
        .unwrap_or(0)
        .clamp(1, MOST_LISTED);
    let after = (header.after_timestamp, header.after_offset);
    let list = match (Queue::timers(&broker.store), header.key) {
        (None, _) => WaitingMessageList::default(),
        (Some(_), Some(key)) => with_key(broker, header.topic, key, after, max)?,
        (Some(queue), None) => in_order(broker, &queue, header.topic, after, max)?,
    };
    Ok(success(request).with_body(list.to_wire()))
}

fn with_key(
    broker: &Broker,
    topic: &str,
    key: &str,
    after: (i64, i64),
    max: usize,
) -> Result<WaitingMessageList, Refusal> {
    let done = &broker.journal.tables().timers;
    let mut first = BTreeMap::new();
    for record in broker.by_key(TIMER_TOPIC, key)? {
        let waiting = Waiting::of(record?, &broker.store).filter(|waiting| {
            waiting.topic == topic && !done.contains(waiting.record.queue_offset())
        });
        let Some(one) = waiting.map(|waiting| described(broker, &waiting)) else {
            continue;
        };
        if (one.id == key || one.keys.split(' ').any(|own| own == key)) && place(&one) > after {
            first.insert(place(&one), one);
        }
        // One more than a page shows that there is another page.
        if first.len() > max + 1 {
            first.pop_last();
        }
    }
    let mut messages: Vec<_> = first.into_values().collect();
    let last = (messages.len() > max).then(|| place(&messages[max - 1]));
    messages.truncate(max);
    Ok(page(messages, last))
}

fn in_order(
    broker: &Broker,
    queue: &Queue<'_>,
    topic: &str,
    after: (i64, i64),
    max: usize,
) -> Result<WaitingMessageList, Refusal> {
    let done = &broker.journal.tables().timers;
    let mut schedule = broker.timers.schedule.lock().clone();
    schedule.learn(queue, done)?;
    schedule.skip_to(after, queue, done)?;
    let (mut messages, mut read) = (Vec::new(), 0);
    loop {
        let timers = schedule.take_due(i64::MAX, max, queue, done)?;
        if timers.is_empty() {
            return Ok(page(messages, None));
        }
        for timer in timers {
            let waiting = queue.messages(&[timer])?.pop().flatten();
            let waiting = waiting.filter(|waiting| waiting.topic == topic);
            messages.extend(waiting.map(|waiting| described(broker, &waiting)));
            read += 1;
            if messages.len() == max || read == MOST_READ {
                return Ok(page(messages, Some((timer.due_ms, timer.offset))));
            }
        }
    }
}

fn place(message: &WaitingMessage) -> (i64, i64) {
    (message.due_timestamp, message.timer_offset)
}

fn page(messages: Vec<WaitingMessage>, last: Option<(i64, i64)>) -> WaitingMessageList {
    WaitingMessageList {
        last_offset: last.map(|(_, offset)| offset),
        last_timestamp: last.map(|(due, _)| due),
        messages,
    }
}

fn described(
    broker: &Broker,
    Waiting {
        record,
        topic,
        queue_id,
    }: &Waiting,
) -> WaitingMessage {
    let properties = record.properties();
    let text = |name| properties.get(name).unwrap_or_default().to_owned();
    let due_ms = stored_due_ms(properties).unwrap_or(0);
    WaitingMessage {
        body_length: record.body().len() as i64,
        born_timestamp: record.born_timestamp(),
        broker_name: broker.identity.name.clone(),
        due_timestamp: due_ms,
        id: text(property::UNIQ_KEY),
        keys: text(property::KEYS),
        offset_id: OffsetId {
            host: broker.identity.store_host,
            physical_offset: record.physical_offset(),
        }
        .to_string(),
        queue_id: *queue_id,
        recall_handle: RecallHandle::text(topic, &broker.identity.name, due_ms, properties),
        tags: text(property::TAGS),
        timer_offset: record.queue_offset(),
    }
}
