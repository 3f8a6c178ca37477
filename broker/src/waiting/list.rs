//! Lists the timed messages that wait for a topic.

use std::collections::BTreeMap;

use minimq_protocol::body::{WaitingMessage, WaitingMessageList};
use minimq_protocol::header::GetWaitingMessagesRequest;
use minimq_protocol::message_id::OffsetId;
use minimq_protocol::name::TIMER_TOPIC;
use minimq_protocol::properties::name as property;
use minimq_protocol::timer::{RecallHandle, stored_due_ms};

use crate::base::Refusal;

use super::Waiting;
use super::queue::{WaitQueue, WaitingRecord};

/// The most messages in an answer.
const MOST_LISTED: usize = 256;
/// The most records that one request reads. Timers of all topics share the queue.
const MOST_READ: usize = 50_000;

impl Waiting {
    pub(crate) fn list(
        &self,
        header: &GetWaitingMessagesRequest<'_>,
    ) -> Result<WaitingMessageList, Refusal> {
        drop(self.log.journal.writer()?);
        let max = usize::try_from(header.max_num)
            .unwrap_or(0)
            .clamp(1, MOST_LISTED);
        let after = (header.after_timestamp, header.after_offset);
        let list = match (WaitQueue::timers(&self.store), header.key) {
            (None, _) => WaitingMessageList::default(),
            (Some(_), Some(key)) => self.with_key(header.topic, key, after, max)?,
            (Some(queue), None) => self.in_order(&queue, header.topic, after, max)?,
        };
        Ok(list)
    }

    fn with_key(
        &self,
        topic: &str,
        key: &str,
        after: (i64, i64),
        max: usize,
    ) -> Result<WaitingMessageList, Refusal> {
        let done = &self.log.tables().timers;
        let mut first = BTreeMap::new();
        for record in self.by_key(TIMER_TOPIC, key)? {
            let waiting = WaitingRecord::of(record?, &self.store).filter(|waiting| {
                waiting.topic == topic && !done.contains(waiting.record.queue_offset())
            });
            let Some(one) = waiting.map(|waiting| self.described(&waiting)) else {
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
        &self,
        queue: &WaitQueue<'_>,
        topic: &str,
        after: (i64, i64),
        max: usize,
    ) -> Result<WaitingMessageList, Refusal> {
        let done = &self.log.tables().timers;
        let mut schedule = self.timers.schedule.lock().clone();
        schedule.learn(queue, done)?;
        schedule.skip_to(after, queue, done)?;
        let mut messages = Vec::new();
        let mut read = 0;
        loop {
            let timers = schedule.take_due(i64::MAX, max, queue, done)?;
            if timers.is_empty() {
                return Ok(page(messages, None));
            }
            for timer in timers {
                let waiting = queue.messages(&[timer])?.pop().flatten();
                let waiting = waiting.filter(|waiting| waiting.topic == topic);
                messages.extend(waiting.map(|waiting| self.described(&waiting)));
                read += 1;
                if messages.len() == max || read == MOST_READ {
                    return Ok(page(messages, Some((timer.due_ms, timer.offset))));
                }
            }
        }
    }

    fn described(
        &self,
        WaitingRecord {
            record,
            topic,
            queue_id,
        }: &WaitingRecord,
    ) -> WaitingMessage {
        let properties = record.properties();
        let text = |name| properties.get(name).unwrap_or_default().to_owned();
        let due_ms = stored_due_ms(properties).unwrap_or(0);
        WaitingMessage {
            body_length: record.body().len() as i64,
            born_timestamp: record.born_timestamp(),
            broker_name: self.identity.name.clone(),
            due_timestamp: due_ms,
            id: text(property::UNIQ_KEY),
            keys: text(property::KEYS),
            offset_id: OffsetId {
                host: self.identity.store_host,
                physical_offset: record.physical_offset(),
            }
            .to_string(),
            queue_id: *queue_id,
            recall_handle: RecallHandle::text(topic, &self.identity.name, due_ms, properties),
            tags: text(property::TAGS),
            timer_offset: record.queue_offset(),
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
