//! Reads a queue for one member of a group whose filters differ. The group has one offset in the queue, so a message
//! that this reader drops is lost to all members. The read therefore stops before a message that another one wants.

use std::sync::Arc;

use bytes::Bytes;
use minimq_protocol::message::RecordRef;
use minimq_protocol::message::properties::Properties;
use minimq_store::consume_queue::ExtUnit;
use minimq_store::{
    Blocking, GetRequest, GetResult, GetStatus, MessageFilter, QueueOffset, ReadError, Store,
};
use tokio::time::Instant;

use super::subscription::Subscription;

/// The filters that decide about one reader's messages.
#[derive(Debug)]
pub(crate) struct Contest {
    /// The reader's filter, or each filter that it may have. It gets the messages that all of these take.
    pub(super) reader: Vec<Arc<Subscription>>,
    pub(super) others: Others,
}

#[derive(Debug)]
pub(super) enum Others {
    Known(Vec<Arc<Subscription>>),
    /// Some members may not have reached this broker yet, and they may want any message.
    Unheard,
}

enum Taker {
    Reader,
    Others,
    Nobody,
}

impl Contest {
    fn judge(&self, message: Properties<'_>) -> Taker {
        let takes = |subscription: &Arc<Subscription>| subscription.takes(message);
        match &self.others {
            _ if self.reader.iter().all(takes) => Taker::Reader,
            Others::Known(others) if !others.iter().any(takes) => Taker::Nobody,
            Others::Known(_) | Others::Unheard => Taker::Others,
        }
    }

    /// Whether the reader would drop a message that another member wants.
    pub(crate) fn is_for_others(&self, message: Properties<'_>) -> bool {
        matches!(self.judge(message), Taker::Others)
    }

    /// Reads the reader's messages into `records`, up to the deadline or the first message that is for others. If that
    /// is the very first one, the result is that of a queue that ends there, so that the reader waits.
    pub(crate) fn read_until(
        &self,
        deadline: Instant,
        store: &Store,
        request: &GetRequest<'_>,
        blocking: Blocking,
        records: &mut Vec<Bytes>,
    ) -> Result<GetResult, ReadError> {
        let mut scan = Scan {
            contest: self,
            deadline,
            has_judged: false,
            stopped_at: None,
        };
        let mut result = store.reader().get(request, &mut scan, blocking, records)?;
        result.next_begin_offset = scan.stopped_at.unwrap_or(result.next_begin_offset);
        if scan.stopped_at == Some(request.offset) {
            result.status = GetStatus::OffsetOverflowOne;
        }
        Ok(result)
    }
}

struct Scan<'c> {
    contest: &'c Contest,
    deadline: Instant,
    /// The first message is judged even after the deadline, so that each read makes progress.
    has_judged: bool,
    stopped_at: Option<QueueOffset>,
}

impl MessageFilter for Scan<'_> {
    fn matches_entry(&mut self, tags_code: Option<i64>, _: Option<&ExtUnit>) -> bool {
        let may_be_wanted = match (&self.contest.others, tags_code) {
            (Others::Known(others), Some(code)) => {
                let all = self.contest.reader.iter().chain(others);
                all.filter_map(|subscription| subscription.filter.as_deref())
                    .any(|filter| filter.may_match(code))
            }
            (Others::Unheard, _) | (_, None) => true,
        };
        self.stopped_at.is_none() && may_be_wanted
    }

    fn matches_record(&mut self, record: &[u8]) -> bool {
        let (None, Ok(message)) = (self.stopped_at, RecordRef::parse_slice(record)) else {
            return false;
        };
        let is_late =
            std::mem::replace(&mut self.has_judged, true) && Instant::now() >= self.deadline;
        match (!is_late).then(|| self.contest.judge(message.properties())) {
            Some(Taker::Reader) => true,
            Some(Taker::Nobody) => false,
            Some(Taker::Others) | None => {
                self.stopped_at = Some(QueueOffset(message.queue_offset()));
                false
            }
        }
    }
}
