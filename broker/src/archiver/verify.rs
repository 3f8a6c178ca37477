//! Implements `mqadmin archive verify`: reads and checks the unexpired listed segments, one page per request, and looks
//! for holes between them.

use std::sync::Arc;
use std::time::Duration;

use minimq_archive::Segment;
use minimq_protocol::body::{ArchiveCheck, ArchiveFault};
use tokio::time::Instant;

use crate::archive_reads::Hole;
use crate::base::Refusal;
use crate::state::Change;

use super::losses::{advance_past, gaps_between};
use super::relist::QueueRanges;
use super::{Archiver, LONG_TIMEOUT, SHORT_TIMEOUT};

/// A page is the run of segments that one request verifies. It ends after this time, or after `MAX_PAGE_SEGMENTS`.
const MAX_PAGE_TIME: Duration = Duration::from_secs(2);
const MAX_PAGE_SEGMENTS: i64 = 256;

pub(super) fn fault(object: String, reason: String) -> ArchiveFault {
    let mut fault = ArchiveFault::default();
    fault.object = object;
    fault.reason = reason;
    fault
}

impl Archiver {
    /// Verifies the next page of segments, of one topic or of all. `after` is the previous page's continuation token. A
    /// storage outage fails the request, and is not reported as a segment's fault.
    pub(crate) async fn verify(
        &self,
        only_topic: Option<&str>,
        after: Option<&str>,
    ) -> Result<ArchiveCheck, Refusal> {
        // Fails if there is no archive storage.
        self.storage()?;
        let (start_topic, start_log_offset) = after.map_or(Ok(("", 0)), parse_position)?;
        let started = Instant::now();
        let mut report = ArchiveCheck::default();
        let mut topics = self.archived.topics();
        topics.retain(|topic| {
            topic.as_str() >= start_topic && only_topic.is_none_or(|only_topic| only_topic == topic)
        });
        for topic in topics {
            let listed = self.archived.segments(&topic);
            let unexpired = self.reads.unexpired(&topic, &listed).segments;
            let (verified, unverified) = unexpired.split_at(unexpired.partition_point(|segment| {
                (topic.as_str(), segment.from) < (start_topic, start_log_offset)
            }));
            // For each queue, `covered` ends at the offset at which the next segment should start. Initially that is
            // the queue's first archived offset or, on a later page, the end of the last verified segment.
            let mut covered = self.archive_starts(&topic);
            if let Some(last) = verified.last() {
                advance_past(
                    &mut covered,
                    &self.queues_of(&topic, last).await.unwrap_or_default(),
                );
            }
            for segment in unverified {
                if report.segments >= MAX_PAGE_SEGMENTS
                    || report.segments > 0 && started.elapsed() >= MAX_PAGE_TIME
                {
                    report.next = Some(format!("{topic}/{}", segment.from));
                    return Ok(report);
                }
                let queues = self.verify_segment(&topic, segment, &mut report).await?;
                report
                    .faults
                    .extend(self.first_hole(&topic, &covered, &queues).await);
                advance_past(&mut covered, &queues);
            }
            // Also check between the last segment and the messages in the local log.
            report.faults.extend(
                self.first_hole(&topic, &covered, &self.local_ranges(&topic, &covered))
                    .await,
            );
        }
        Ok(report)
    }

    /// Verifies one segment, and returns its queue ranges. They are empty if the segment has a fault.
    async fn verify_segment(
        &self,
        topic: &str,
        segment: &Segment,
        report: &mut ArchiveCheck,
    ) -> Result<QueueRanges, Refusal> {
        let name = segment.name(topic);
        let mut queues = QueueRanges::new();
        // The inner error is a missing or damaged object. The outer one is any other failure, such as a timeout.
        match self
            .read_with_timeout(
                LONG_TIMEOUT,
                minimq_archive::verify(self.storage()?, topic, segment),
            )
            .await
        {
            Ok(Ok(description)) => {
                self.state.lock().damaged_segments.remove(&name);
                report.messages += description.messages as i64;
                queues.extend(description.queues);
            }
            // The segment has expired meanwhile.
            _ if !self.archived.segments(topic).contains(segment) => return Ok(queues),
            Ok(Err(error)) => {
                self.state
                    .lock()
                    .damaged_segments
                    .insert(name.clone(), (topic.to_owned(), *segment));
                report.faults.push(fault(name, error.to_string()));
            }
            Err(refusal) => {
                // Probe the storage by reading another object. If that works, there is no outage, and the fault lies
                // with this segment.
                self.read_marker().await?;
                report.faults.push(fault(name, refusal.remark.into_owned()));
            }
        }
        report.segments += 1;
        report.bytes += segment.length as i64;
        Ok(queues)
    }

    /// Returns the first hole between the queue offsets `earlier` and `later`, as a fault, and records it for
    /// `damage_problem`. Read errors are ignored, because `verify_segment` reports unreadable segments.
    async fn first_hole(
        &self,
        topic: &str,
        earlier: &QueueRanges,
        later: &QueueRanges,
    ) -> Option<ArchiveFault> {
        for gap in gaps_between(earlier, later) {
            let hole = Hole::first_of(&gap);
            if self
                .with_timeout(SHORT_TIMEOUT, self.reads.check_and_record_hole(topic, hole))
                .await
                == Ok(true)
            {
                return Some(fault(format!("{topic}/"), hole.error_message(topic)));
            }
        }
        None
    }

    /// Describes a known hole, or an unexpired segment that was found missing or damaged.
    pub(crate) fn damage_problem(&self) -> Option<String> {
        if let Some((topic, hole)) = self.reads.holes().pop_first() {
            return Some(hole.error_message(&topic));
        }
        // Report the first damaged segment that is still in use, and forget those that have expired or were replaced.
        loop {
            let (topic, segment) = self.state.lock().damaged_segments.values().next()?.clone();
            let name = segment.name(&topic);
            if self
                .reads
                .unexpired(&topic, &self.archived.segments(&topic))
                .segments
                .contains(&segment)
            {
                return Some(format!(
                    "the segment {name} of the archive is missing or damaged: put it back from a copy and run `mqadmin \
                     archive verify`. To give its messages up, delete it and run `mqadmin archive adopt -b SET`"
                ));
            }
            self.state.lock().damaged_segments.remove(&name);
        }
    }

    /// Confirms that this broker is still master, and so has the current segment list. Commands that change the archive
    /// need this.
    ///
    /// The check replicates a journal record that changes nothing. If the broker was replaced without knowing it, its
    /// slaves do not acknowledge the record.
    pub(super) async fn confirm_leading(self: &Arc<Self>) -> Result<(), Refusal> {
        self.run_blocking(|archiver| {
            let mut writer = archiver.log.writer()?;
            writer.write([Change::TopicsVersion(
                archiver.log.tables().topics.version(),
            )])
        })
        .await?;
        self.wait_until_durable().await
    }
}

/// Parses a continuation token: `TOPIC/LOG_OFFSET`.
fn parse_position(text: &str) -> Result<(&str, i64), Refusal> {
    let position = text
        .split_once('/')
        .and_then(|(topic, from)| Some((topic, from.parse().ok()?)));
    position.ok_or_else(|| {
        Refusal::error("the position to go on from is not one that this broker has returned")
    })
}
