//! Counts what a group has not finished in a topic, by the state of each message. Autoscalers ask for that while the
//! group has no member, and may never have had one.

use minimq_protocol::name;
use minimq_protocol::report::lag::GroupBacklog;

use super::connection::NO_HOLDER;
use super::due::{Due, TopicHash};
use super::read::read_refusal;
use super::retries::origin_of;
use super::service::ReceiveService;
use crate::base::Refusal;
use crate::log::records::message_in_queue;
use crate::state::{InFlightQueue, MAX_QUEUES};

/// Only the record of an unread retry names its topic. Those of a queue beyond this number count in each topic.
const MAX_RETRIES_READ: usize = 1_000;

impl ReceiveService {
    /// Includes the topic's messages in the group's retry topic, such as replayed dead letters. Reads the disk.
    pub(crate) fn backlog(&self, group: &str, topic: &str) -> Result<GroupBacklog, Refusal> {
        let mut count = Count {
            backlog: GroupBacklog::default(),
            topic,
            now_ms: self.clock.now_ms(),
        };
        let retry_topic = Some(name::retry_topic(group)).filter(|retries| retries != topic);
        for source in [Some(topic), retry_topic.as_deref()].into_iter().flatten() {
            for queue_id in 0..self.topics.queue_count(source).min(MAX_QUEUES) {
                self.count_queue(&mut count, (group, source), queue_id)?;
            }
        }
        let letters = self.retries.unhandled_letters(group)?;
        count.backlog.dead = letters.iter().map(|range| range.end - range.start).sum();
        Ok(count.backlog)
    }

    fn count_queue(
        &self,
        count: &mut Count<'_>,
        (group, topic): (&str, &str),
        queue_id: i32,
    ) -> Result<(), Refusal> {
        let first = self.positions.first_offset(topic, queue_id);
        let received =
            (self.log.tables()).with_in_flight_queue((group, topic), queue_id, |queue| {
                (count.add_pending(queue, first), queue.cursor().max(first))
            });
        let (oldest_pending, unread_from) = received.unwrap_or_else(|| {
            let position = self.positions.known_position(group, topic, queue_id);
            (None, position.unwrap_or(first))
        });
        let mut unread = unread_from..self.store.reader().max_offset(topic, queue_id).get();
        let mut oldest = oldest_pending;
        let is_retry_queue = topic != count.topic;
        if is_retry_queue {
            for offset in unread.by_ref().take(MAX_RETRIES_READ) {
                let retry = message_in_queue(&self.store, topic, queue_id, offset)?;
                let origin = retry.as_ref().and_then(origin_of);
                if origin.is_none_or(|origin| origin == count.topic) {
                    count.backlog.waiting += 1;
                    oldest.get_or_insert(offset);
                }
            }
        }
        count.backlog.waiting += (unread.end - unread.start).max(0);
        let Some(oldest) = oldest.or(unread.min()) else {
            return Ok(());
        };
        let stored_ms = (self.archive_reads)
            .store_time_or_estimate(&self.store, topic, queue_id, oldest)
            .map_err(|error| read_refusal(topic, queue_id, &error))?;
        let age_ms = stored_ms.map_or(0, |stored_ms| count.now_ms - stored_ms);
        count.backlog.oldest_age_ms = count.backlog.oldest_age_ms.max(age_ms);
        Ok(())
    }
}

struct Count<'t> {
    backlog: GroupBacklog,
    topic: &'t str,
    now_ms: i64,
}

impl Count<'_> {
    /// Counts the pending messages from the offset `first` on. Returns the first one that waits or is in flight.
    fn add_pending(&mut self, queue: &InFlightQueue, first: i64) -> Option<i64> {
        let own_topic = TopicHash::of(self.topic);
        let mut oldest = None;
        for (start, run) in queue.runs() {
            let offsets = start.max(first)..start + i64::from(run.len);
            let len = (offsets.end - offsets.start).max(0);
            let is_hidden = match Due::from_stored(run.due_ms) {
                Due::Parked(topic) if topic != own_topic => continue,
                // The broker renews a holder's messages only once they are due.
                Due::At(due_ms) => due_ms >= self.now_ms || run.holder != NO_HOLDER,
                Due::Parked(_) | Due::AfterPredecessors => false,
            };
            match (is_hidden, run.is_with_consumer()) {
                (true, false) => {
                    self.backlog.delayed += len;
                    continue;
                }
                (true, true) => self.backlog.in_flight += len,
                (false, _) => self.backlog.waiting += len,
            }
            oldest = oldest.or(offsets.min());
        }
        oldest
    }
}
