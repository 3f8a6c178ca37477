//! Counts a topic's messages during a scan of the archive, and reports holes: queue offsets that should be archived but
//! are in no segment.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeInclusive};

use super::{Fault, TopicFolder, Visitor};
use crate::manifest::TopicManifest;
use crate::segment::Segment;

/// After this many consecutive connection failures, the storage counts as unreachable.
const MAX_CONNECTION_FAILURES: u32 = 3;

/// What a scan has found in one folder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The broker set and the topic.
    pub folder: TopicFolder,
    /// The number of objects.
    pub segments: u64,
    /// The total size of the objects.
    pub bytes: u64,
    /// The number of messages, without duplicates.
    pub messages: u64,
    /// The lowest store time.
    pub first_ms: Option<i64>,
    /// The highest store time.
    pub last_ms: Option<i64>,
    /// The number of offsets in holes.
    pub missing: u64,
    /// The number of objects and blocks that could not be read.
    pub unreadable: u64,
    /// Whether a queue's offsets ever jump backwards, as they do after a topic was recreated or a broker was restored.
    pub repeats_offsets: bool,
}

/// Messages at consecutive offsets of a queue.
pub(super) struct OffsetRun {
    pub(super) queue_id: i32,
    pub(super) offsets: Range<i64>,
    pub(super) stored_ms: RangeInclusive<i64>,
    /// Whether several segments cover the commit log range of these messages.
    pub(super) is_in_overlap: bool,
}

pub(super) struct Tally<'v, V> {
    pub(super) visitor: &'v mut V,
    pub(super) summary: Summary,
    pub(super) manifest: TopicManifest,
    /// The offset that each queue's next message should have, by queue id.
    next_offsets: BTreeMap<i32, i64>,
    connection_failures: u32,
}

impl<'v, V: Visitor> Tally<'v, V> {
    pub(super) fn new(folder: TopicFolder, visitor: &'v mut V) -> Self {
        Self {
            visitor,
            summary: Summary {
                folder,
                ..Summary::default()
            },
            manifest: TopicManifest::default(),
            next_offsets: BTreeMap::new(),
            connection_failures: 0,
        }
    }

    pub(super) fn count_run(&mut self, run: &OffsetRun) {
        self.connection_failures = 0;
        let expected = self.expected_offset(run.queue_id, run.offsets.start);
        self.skip_to(run.queue_id, run.offsets.start);
        // The next run should normally start where this one ends. But overlapping segments may come from two diverged
        // commit logs, whose runs alternate. So within an overlap, the expected offset only moves forward. Otherwise
        // the next run from the log that is further ahead would seem to follow a hole.
        if !run.is_in_overlap || run.offsets.end > expected {
            self.next_offsets.insert(run.queue_id, run.offsets.end);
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

    /// Returns the offset that a queue's next message should have. The first call for a queue also records where the
    /// queue begins: at `first_seen`, or earlier if the manifest lists earlier messages that have not expired.
    pub(super) fn expected_offset(&mut self, queue_id: i32, first_seen: i64) -> i64 {
        *self.next_offsets.entry(queue_id).or_insert_with(|| {
            let manifest_start = self
                .manifest
                .queues
                .get(&queue_id)
                .map_or(first_seen, |offsets| offsets.start);
            manifest_start
                .max(self.manifest.low_watermark.first_offset(queue_id))
                .min(first_seen)
        })
    }

    /// Counts a finished segment. `ends` has the id of each queue, and its next offset after the segment.
    pub(super) fn end_segment(&mut self, segment: &Segment, ends: &[(i32, i64)]) {
        for &(queue_id, end) in ends {
            self.skip_to(queue_id, end);
        }
        self.summary.segments += 1;
        self.summary.bytes += segment.length;
        self.visitor.advance(segment.length);
    }

    /// Reports an unreadable object or block. If the storage is unreachable, returns the error instead, because all
    /// further objects would fail too.
    pub(super) fn record_unreadable(&mut self, error: io::Error) -> io::Result<()> {
        self.connection_failures += u32::from(error.kind() == io::ErrorKind::NotConnected);
        if self.connection_failures == MAX_CONNECTION_FAILURES {
            return Err(error);
        }
        self.summary.unreadable += 1;
        self.visitor
            .fault(&self.summary.folder, Fault::Unreadable(error));
        Ok(())
    }

    /// Returns the summary, after reporting as holes any offsets that the manifest records beyond the last segment.
    pub(super) fn finish(mut self) -> Summary {
        for (queue_id, offsets) in self.manifest.queues.clone() {
            self.skip_to(queue_id, offsets.end);
        }
        self.summary
    }

    /// Advances a queue to `offset`, and reports the skipped offsets above the low watermark as a hole.
    fn skip_to(&mut self, queue_id: i32, offset: i64) {
        let expected = self.expected_offset(queue_id, offset);
        let low_watermark = self.manifest.low_watermark.first_offset(queue_id);
        let offsets = expected.max(low_watermark)..offset;
        if !offsets.is_empty() {
            self.next_offsets.insert(queue_id, offset);
            self.summary.missing += offset.abs_diff(offsets.start);
            self.visitor
                .fault(&self.summary.folder, Fault::Hole { queue_id, offsets });
        }
    }
}
