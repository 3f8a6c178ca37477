//! Ends a filtered read of a queue at a deadline. The store's limit on scanned messages is not enough, because a long
//! SQL expression can take milliseconds for each message.

use bytes::Bytes;
use minimq_protocol::message::RecordRef;
use minimq_store::consume_queue::ExtUnit;
use minimq_store::{Blocking, GetRequest, GetResult, MessageFilter, QueueOffset, ReadError, Store};
use tokio::time::Instant;

use super::matcher::PullMatcher;

/// The deadline is checked only once in this many records, because reading the clock costs nearly as much as a short
/// filter expression. It is also checked after 1, 2, 4 and 8 records, to stop a slow filter early.
const RECORDS_PER_CHECK: usize = 16;

impl PullMatcher<'_> {
    /// Reads the messages that match this filter into `records`. If the deadline passes, the read stops early, and the
    /// result's `next_begin_offset` is that of the first message that was not evaluated.
    pub(crate) fn read_until(
        &mut self,
        deadline: Instant,
        store: &Store,
        request: &GetRequest<'_>,
        blocking: Blocking,
        records: &mut Vec<Bytes>,
    ) -> Result<GetResult, ReadError> {
        if self.matches_all() {
            return store.reader().get(request, self, blocking, records);
        }
        let mut deadline_filter = DeadlineFilter {
            filter: self,
            deadline,
            evaluated: 0,
            stopped_at: None,
        };
        let mut result = store
            .reader()
            .get(request, &mut deadline_filter, blocking, records)?;
        result.next_begin_offset = deadline_filter
            .stopped_at
            .unwrap_or(result.next_begin_offset);
        Ok(result)
    }
}

/// Wraps a filter and rejects everything after the deadline, so that the store reads no further records. The first
/// record is always evaluated.
struct DeadlineFilter<'a, 'f> {
    filter: &'a mut PullMatcher<'f>,
    deadline: Instant,
    evaluated: usize,
    /// Once the deadline has passed: the offset of the first message that was not evaluated.
    stopped_at: Option<QueueOffset>,
}

impl MessageFilter for DeadlineFilter<'_, '_> {
    fn matches_entry(&mut self, tags_code: Option<i64>, extension: Option<&ExtUnit>) -> bool {
        self.stopped_at.is_none() && self.filter.matches_entry(tags_code, extension)
    }

    fn matches_record(&mut self, record: &[u8]) -> bool {
        let is_check_due = self.evaluated > 0
            && (self.evaluated.is_power_of_two()
                || self.evaluated.is_multiple_of(RECORDS_PER_CHECK));
        if is_check_due
            && Instant::now() >= self.deadline
            && let Ok(message) = RecordRef::parse_slice(record)
        {
            self.stopped_at = Some(QueueOffset(message.queue_offset()));
            return false;
        }
        self.evaluated += 1;
        self.filter.matches_record(record)
    }
}
