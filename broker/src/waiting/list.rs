//! Answers the admin request that lists a topic's waiting timers, optionally only those with a given key. Results are
//! paginated in the order of due time and offset in the internal timer queue. The same request lists open transactions.

use std::collections::BTreeSet;

use minimq_protocol::body::{WaitingMessage, WaitingMessageList};
use minimq_protocol::header::GetWaitingMessagesRequest;
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::properties::name as property;
use minimq_protocol::message::timer::{RecallHandle, stored_due_ms};
use minimq_protocol::name::TIMER_TOPIC;

use super::Waiting;
use super::listings::PageCursor;
use super::queue::{WaitQueue, WaitingRecord};
use super::schedule::Timer;
use crate::base::Refusal;
use crate::log::journal::first_half_offset;
use crate::state::TIMERS_PER_BLOCK;

const MAX_PAGE_SIZE: usize = 256;
const MAX_LISTED_TRANSACTIONS: usize = 10_000;
/// The timers of all topics share one queue, so a request may read many records before it has filled a page.
const MAX_RECORDS_READ: usize = 50_000;
/// Maximum number of timers with one key that are cached for later pages.
const MAX_CACHED_MATCHES: usize = 100_000;

impl Waiting {
    pub(crate) fn list(
        &self,
        header: &GetWaitingMessagesRequest<'_>,
    ) -> Result<WaitingMessageList, Refusal> {
        // Refuse the request on a slave, which has no in-memory schedule of timers. Only a master can lock the journal.
        drop(self.log.journal.writer()?);
        let max = usize::try_from(header.max_num)
            .unwrap_or(0)
            .clamp(1, MAX_PAGE_SIZE);
        self.metadata.check_topic_length(header.topic)?;
        if header.transactions {
            return Ok(build_page(self.list_transactions(header)?, None));
        }
        let cursor = PageCursor {
            topic: header.topic.to_owned(),
            key: header.key.map(str::to_owned),
            after: (header.after_timestamp, header.after_offset),
        };
        match (WaitQueue::timers(&self.store), header.key) {
            (None, _) => Ok(WaitingMessageList::default()),
            (Some(queue), Some(key)) => self.list_by_key(&queue, key, cursor, max),
            (Some(queue), None) => self.list_by_due_time(&queue, cursor, max),
        }
    }

    /// Reads the half messages that the next round of checks reads too.
    fn list_transactions(
        &self,
        header: &GetWaitingMessagesRequest<'_>,
    ) -> Result<Vec<WaitingMessage>, Refusal> {
        let mut messages = Vec::new();
        let Some(queue) = WaitQueue::half_messages(&self.store) else {
            return Ok(messages);
        };
        let max = usize::try_from(header.max_num)
            .unwrap_or(0)
            .clamp(1, MAX_LISTED_TRANSACTIONS);
        // A running round leaves two copies of a half message in the waiting range.
        let mut listed = BTreeSet::new();
        let offsets = queue.waiting_offsets(self.log.tables());
        for start in offsets.clone().step_by(TIMERS_PER_BLOCK as usize) {
            for entry in queue.range(start..offsets.end.min(start + TIMERS_PER_BLOCK))? {
                let Some(half) = queue.messages(&[entry?])?.pop().flatten() else {
                    continue;
                };
                if half.topic != header.topic || self.log.is_wait_over(&half.record) == Some(true) {
                    continue;
                }
                let group = half
                    .record
                    .properties()
                    .get(property::PGROUP)
                    .unwrap_or_default();
                let message = WaitingMessage {
                    due_timestamp: 0,
                    producer_group: Some(group.to_owned()),
                    recall_handle: None,
                    ..self.to_list_item(&half)
                };
                if header.producer_group.is_none_or(|wanted| wanted == group)
                    && header.key.is_none_or(|key| has_key(&message, key))
                    && listed.insert(first_half_offset(&half.record))
                {
                    messages.push(message);
                }
                if messages.len() == max {
                    return Ok(messages);
                }
            }
        }
        Ok(messages)
    }

    fn list_by_key(
        &self,
        queue: &WaitQueue<'_>,
        key: &str,
        cursor: PageCursor,
        max: usize,
    ) -> Result<WaitingMessageList, Refusal> {
        let finished = &self.log.tables().timers;
        // The previous page has cached its remaining matches. They are used only if both of these hold:
        //
        // - More than a page is left. The cache may be truncated, so its end need not be the end of the listing.
        // - No timer on this page is finished. A finished timer may have been moved, and may now wait at another
        //   offset.
        let is_cache_usable = |remaining: &BTreeSet<Timer>| {
            remaining.len() > max
                && !remaining
                    .iter()
                    .take(max)
                    .any(|timer| finished.contains(timer.offset))
        };
        let mut remaining = match self
            .timers
            .listings_by_key
            .take(&cursor)
            .filter(is_cache_usable)
        {
            Some(remaining) => remaining,
            None => self.find_with_key(key, &cursor)?,
        };
        let mut messages = Vec::new();
        let mut after = cursor.after;
        for timer in std::iter::from_fn(|| remaining.pop_first()).take(max) {
            messages.extend(self.read_if_for_topic(queue, timer, &cursor.topic)?);
            after = (timer.due_ms, timer.offset);
        }
        if remaining.is_empty() {
            return Ok(build_page(messages, None));
        }
        self.timers
            .listings_by_key
            .insert(PageCursor { after, ..cursor }, remaining);
        Ok(build_page(messages, Some(after)))
    }

    /// The topic's earliest waiting timers after the cursor that have `key` as their id or among their keys.
    fn find_with_key(&self, key: &str, cursor: &PageCursor) -> Result<BTreeSet<Timer>, Refusal> {
        let finished = &self.log.tables().timers;
        let mut matches = BTreeSet::new();
        for record in self.records_by_key(TIMER_TOPIC, key)? {
            let waiting = WaitingRecord::of(record?, &self.store).filter(|waiting| {
                waiting.topic == cursor.topic && !finished.contains(waiting.record.queue_offset())
            });
            let Some(waiting) = waiting else {
                continue;
            };
            let message = self.to_list_item(&waiting);
            // The key index compares only hashes, so check the key itself.
            if has_key(&message, key) && sort_key(&message) > cursor.after {
                matches.insert(Timer {
                    due_ms: message.due_timestamp,
                    offset: message.timer_offset,
                    log_offset: waiting.record.physical_offset(),
                    size: waiting.record.size() as i64,
                });
            }
            if matches.len() > MAX_CACHED_MATCHES {
                matches.pop_last();
            }
        }
        Ok(matches)
    }

    fn list_by_due_time(
        &self,
        queue: &WaitQueue<'_>,
        cursor: PageCursor,
        max: usize,
    ) -> Result<WaitingMessageList, Refusal> {
        let finished = &self.log.tables().timers;
        let full_schedule = || self.timers.schedule.lock().clone();
        let topic = cursor.topic.clone();
        let mut messages = Vec::new();
        let mut records_read = 0;
        let last = self.timers.listings_by_time.visit_page(
            cursor,
            full_schedule,
            queue,
            finished,
            |timer| {
                messages.extend(self.read_if_for_topic(queue, timer, &topic)?);
                records_read += 1;
                let ends_page = messages.len() == max || records_read == MAX_RECORDS_READ;
                Ok(ends_page)
            },
        )?;
        Ok(build_page(messages, last))
    }

    /// The message of a timer, if it waits for this topic.
    fn read_if_for_topic(
        &self,
        queue: &WaitQueue<'_>,
        timer: Timer,
        topic: &str,
    ) -> Result<Option<WaitingMessage>, Refusal> {
        let waiting = queue.messages(&[timer])?.pop().flatten();
        let waiting = waiting.filter(|waiting| waiting.topic == topic);
        Ok(waiting.map(|waiting| self.to_list_item(&waiting)))
    }

    fn to_list_item(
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
            producer_group: None,
            queue_id: *queue_id,
            recall_handle: RecallHandle::text(topic, &self.identity.name, due_ms, properties),
            tags: text(property::TAGS),
            timer_offset: record.queue_offset(),
        }
    }
}

fn has_key(message: &WaitingMessage, key: &str) -> bool {
    message.id == key || message.keys.split(' ').any(|own| own == key)
}

fn sort_key(message: &WaitingMessage) -> (i64, i64) {
    (message.due_timestamp, message.timer_offset)
}

/// `last` is the due time and offset after which the next page begins, or `None` on the last page.
fn build_page(messages: Vec<WaitingMessage>, last: Option<(i64, i64)>) -> WaitingMessageList {
    WaitingMessageList {
        last_offset: last.map(|(_, offset)| offset),
        last_timestamp: last.map(|(due, _)| due),
        messages,
    }
}
