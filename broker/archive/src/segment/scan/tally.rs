//! Counts the messages of a topic, and finds the holes between them.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeInclusive};

use super::{Fault, TopicFolder, Visitor};
use crate::manifest::TopicManifest;
use crate::segment::Segment;

/// After so many reads in a row without an answer, the whole place counts as out of reach.
const MAX_UNANSWERED: u32 = 3;

/// What a scan has found in one folder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The broker set and the topic.
    pub folder: TopicFolder,
    /// The number of objects.
    pub segments: u64,
    /// Their length.
    pub bytes: u64,
    /// Without duplicates.
    pub messages: u64,
    /// The lowest store time.
    pub first_ms: Option<i64>,
    /// The highest one.
    pub last_ms: Option<i64>,
    /// The number of offsets in holes.
    pub missing: u64,
    /// The number of objects and blocks that could not be read.
    pub unreadable: u64,
    /// Whether the offsets of a queue go back, as they do after a topic was made again or a broker was restored.
    pub repeats_offsets: bool,
}

/// Messages at consecutive offsets of a queue.
pub(super) struct Run {
    pub(super) queue_id: i32,
    pub(super) offsets: Range<i64>,
    pub(super) stored_ms: RangeInclusive<i64>,
    /// Whether several segments cover its part of the log.
    pub(super) is_in_overlap: bool,
}

pub(super) struct Tally<'v, V> {
    pub(super) visitor: &'v mut V,
    pub(super) summary: Summary,
    pub(super) note: TopicManifest,
    /// The offset with which each queue should go on.
    next: BTreeMap<i32, i64>,
    unanswered: u32,
}

impl<'v, V: Visitor> Tally<'v, V> {
    pub(super) fn new(folder: TopicFolder, visitor: &'v mut V) -> Self {
        Self {
            visitor,
            summary: Summary {
                folder,
                ..Summary::default()
            },
            note: TopicManifest::default(),
            next: BTreeMap::new(),
            unanswered: 0,
        }
    }

    pub(super) fn count(&mut self, run: &Run) {
        self.unanswered = 0;
        let expected = self.expect(run.queue_id, run.offsets.start);
        self.skip_to(run.queue_id, run.offsets.start);
        // Where two logs alternate, the step from the one that is behind to the other is no hole.
        if !run.is_in_overlap || run.offsets.end > expected {
            self.next.insert(run.queue_id, run.offsets.end);
        }
        let summary = &mut self.summary;
        summary.repeats_offsets |= run.offsets.start < expected;
        summary.messages += run.offsets.end.abs_diff(run.offsets.start);
        summary.first_ms = Some(
            summary
                .first_ms
                .unwrap_or(i64::MAX)
                .min(*run.stored_ms.start()),
        );
        summary.last_ms = summary.last_ms.max(Some(*run.stored_ms.end()));
    }

    /// The next offset of a queue. A new queue begins at `first`, unless the note knows of earlier messages that have not expired.
    pub(super) fn expect(&mut self, queue_id: i32, first: i64) -> i64 {
        *self.next.entry(queue_id).or_insert_with(|| {
            let noted = self
                .note
                .queues
                .get(&queue_id)
                .map_or(first, |offsets| offsets.start);
            noted
                .max(self.note.low_watermark.first_offset(queue_id))
                .min(first)
        })
    }

    /// `ends` has the offset with which each queue goes on.
    pub(super) fn end_segment(&mut self, segment: &Segment, ends: &[(i32, i64)]) {
        for &(queue_id, end) in ends {
            self.skip_to(queue_id, end);
        }
        self.summary.segments += 1;
        self.summary.bytes += segment.length;
        self.visitor.advance(segment.length);
    }

    /// Returns the error if the place is out of reach, as all further objects would fail too.
    pub(super) fn unreadable(&mut self, error: io::Error) -> io::Result<()> {
        self.unanswered += u32::from(error.kind() == io::ErrorKind::NotConnected);
        if self.unanswered == MAX_UNANSWERED {
            return Err(error);
        }
        self.summary.unreadable += 1;
        self.visitor
            .fault(&self.summary.folder, Fault::Unreadable(error));
        Ok(())
    }

    /// The note may know of messages behind the last segment.
    pub(super) fn finish(mut self) -> Summary {
        for (queue_id, offsets) in self.note.queues.clone() {
            self.skip_to(queue_id, offsets.end);
        }
        self.summary
    }

    fn skip_to(&mut self, queue_id: i32, offset: i64) {
        let offsets = self
            .expect(queue_id, offset)
            .max(self.note.low_watermark.first_offset(queue_id))..offset;
        if !offsets.is_empty() {
            self.next.insert(queue_id, offset);
            self.summary.missing += offset.abs_diff(offsets.start);
            self.visitor
                .fault(&self.summary.folder, Fault::Hole { queue_id, offsets });
        }
    }
}
