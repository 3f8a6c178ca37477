//! An in-memory stand-in for the commit log, for unit tests and the election simulation. Each entry takes one offset.
//! There are no consume queues or files, so the `JournalLog` methods for those are stubs.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use minimq_protocol::refusal::RefusalKind;
use minimq_store::StoreError;

use crate::base::Refusal;
use crate::selector::registered::RegisteredFilters;
use crate::state::{Change, Tables};

use super::log::RecordBody;
use super::{Journal, JournalLog, Origin, ReadLimit};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Content {
    Journal(Bytes),
    Damaged,
    /// A message: `(topic, number in the test, origin)`. Only the copy of a waiting message has an origin.
    Message(&'static str, u32, Option<Origin>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Entry {
    /// Two logs are equal up to the last offset at which their entries have the same epoch.
    pub(crate) epoch: i64,
    pub(crate) content: Content,
}

#[derive(Debug, Default)]
pub(crate) struct MemoryLogState {
    pub(crate) entries: Vec<Entry>,
    /// The number of confirmed entries. `None` means all of them.
    pub(crate) confirmed: Option<usize>,
    /// Appends fail when the log has this length.
    pub(crate) max_entries: usize,
    pub(crate) epoch: i64,
    pub(crate) max_body_len: usize,
    /// `(topic, log offset)` pairs: the topic's messages below that offset are deleted.
    pub(crate) deleted: Vec<(String, i64)>,
}

impl MemoryLogState {
    /// Once the log has `max_entries`, this fails as it would on a broker that is no longer master.
    pub(crate) fn push(&mut self, content: Content) -> Result<Range<i64>, Refusal> {
        let offset = self.entries.len();
        let epoch = self.epoch;
        if offset >= self.max_entries {
            return Err(Refusal::unavailable(RefusalKind::NotMaster, "shut"));
        }
        self.entries.push(Entry { epoch, content });
        Ok(offset as i64..offset as i64 + 1)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryLog(pub(crate) Rc<RefCell<MemoryLogState>>);

impl MemoryLog {
    /// Opens the journal as a starting broker does, with empty metadata tables. All entries then count as confirmed.
    pub(crate) fn open_journal(&self) -> Journal<Self> {
        self.0.borrow_mut().confirmed = None;
        Journal::open(
            self.clone(),
            Tables::empty(RegisteredFilters::unsaved().into()),
        )
        .unwrap()
    }
}

impl JournalLog for MemoryLog {
    fn start(&self) -> i64 {
        0
    }

    fn end(&self) -> i64 {
        self.0.borrow().entries.len() as i64
    }

    fn max_body_len(&self) -> usize {
        self.0.borrow().max_body_len
    }

    fn free_bytes(&self) -> i64 {
        i64::MAX
    }

    fn copy_scan_len(&self) -> i64 {
        64
    }

    fn append(&self, body: &[u8], _deletes: Option<&str>) -> Result<Range<i64>, Refusal> {
        self.0
            .borrow_mut()
            .push(Content::Journal(Bytes::copy_from_slice(body)))
    }

    fn record_ranges(&self, from: i64, limit: ReadLimit) -> Result<Vec<Range<i64>>, StoreError> {
        let memory = self.0.borrow();
        let end = memory
            .confirmed
            .filter(|_| limit == ReadLimit::Confirmed)
            .unwrap_or(usize::MAX);
        let entries = memory
            .entries
            .iter()
            .enumerate()
            .take(end)
            .skip(from.max(0) as usize);
        let records = entries.filter(|(_, entry)| !matches!(entry.content, Content::Message(..)));
        Ok(records
            .map(|(offset, _)| offset as i64..offset as i64 + 1)
            .collect())
    }

    fn last_below(&self, below: i64) -> Result<Option<Range<i64>>, StoreError> {
        Ok(self
            .record_ranges(0, ReadLimit::Confirmed)?
            .into_iter()
            .rfind(|range| range.start < below))
    }

    /// Always `None`, because this log has no crash recovery that could truncate a record.
    fn lost_tail(&self) -> Option<Range<i64>> {
        None
    }

    fn body(&self, range: &Range<i64>) -> Result<RecordBody, StoreError> {
        Ok(
            match &self.0.borrow().entries[range.start as usize].content {
                Content::Journal(body) => RecordBody::Intact(body.clone()),
                Content::Damaged => RecordBody::Damaged,
                Content::Message(..) => RecordBody::Foreign,
            },
        )
    }

    fn topics_with_offsets(&self) -> Vec<String> {
        Vec::new()
    }

    fn queue_ends(&self, _topic: &str) -> Vec<(i32, i64)> {
        Vec::new()
    }

    fn restore_queue_ends(&self, _topic: &str, _ends: &[(i32, i64)], _at: i64) {}

    fn scan_progress(
        &self,
        range: Range<i64>,
        visit: &mut dyn FnMut(Change),
    ) -> Result<(), StoreError> {
        for entry in &self.0.borrow().entries[range.start as usize..range.end as usize] {
            if let Content::Message(topic, _, Some(origin)) = entry.content {
                let queue_offset = 0;
                origin
                    .implied_change(topic, queue_offset)
                    .into_iter()
                    .for_each(&mut *visit);
            }
        }
        Ok(())
    }

    fn delete_messages(&self, topic: &str, below: i64) -> Result<(), StoreError> {
        let deleted = &mut self.0.borrow_mut().deleted;
        deleted.retain(|(other, _)| other != topic);
        deleted.push((topic.to_owned(), below));
        Ok(())
    }

    fn set_low_watermark(&self, _topic: &str, _below: i64) -> Result<(), StoreError> {
        Ok(())
    }

    fn deleted_topics(&self) -> Vec<(String, i64)> {
        self.0.borrow().deleted.clone()
    }

    fn min_half_offset(&self) -> i64 {
        0
    }

    fn mark_exports_covered(&self) -> Result<(), Refusal> {
        Ok(())
    }
}
