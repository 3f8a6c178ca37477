//! Reads the listed segments, and looks for holes between them.

use std::sync::Arc;
use std::time::Duration;

use minimq_archive::Segment;
use minimq_protocol::body::{ArchiveCheck, ArchiveFault};
use tokio::time::Instant;

use crate::archive_reads::Hole;
use crate::base::Refusal;
use crate::state::Change;

use super::losses::{between, pass};
use super::relist::Queues;
use super::{Archiver, LONG_CALL, SHORT_CALL};

/// One call begins no further segment after this time, or after this many.
const PAGE_TIME: Duration = Duration::from_secs(2);
const PAGE_SEGMENTS: i64 = 256;

pub(super) fn fault(object: String, reason: String) -> ArchiveFault {
    let mut fault = ArchiveFault::default();
    fault.object = object;
    fault.reason = reason;
    fault
}

impl Archiver {
    /// Reads and checks the next segments of one topic, or of all. An outage is a refusal, and no fault of a segment.
    pub(crate) async fn verify(
        &self,
        only: Option<&str>,
        after: Option<&str>,
    ) -> Result<ArchiveCheck, Refusal> {
        self.place()?;
        let position = after.map_or(Ok(("", 0)), parse_position)?;
        let begun = Instant::now();
        let mut verified = ArchiveCheck::default();
        let mut topics = self.archived.topics();
        topics
            .retain(|topic| topic.as_str() >= position.0 && only.is_none_or(|only| only == topic));
        for topic in topics {
            let listed = self.archived.segments(&topic);
            let live = self.reads.unexpired(&topic, &listed).segments;
            let (done, rest) = live.split_at(
                live.partition_point(|segment| (topic.as_str(), segment.from) < position),
            );
            let mut passed = self.archive_starts(&topic);
            if let Some(last) = done.last() {
                pass(
                    &mut passed,
                    &self.queues_of(&topic, last).await.unwrap_or_default(),
                );
            }
            for segment in rest {
                if verified.segments >= PAGE_SEGMENTS
                    || verified.segments > 0 && begun.elapsed() >= PAGE_TIME
                {
                    verified.next = Some(format!("{topic}/{}", segment.from));
                    return Ok(verified);
                }
                let queues = self.verify_segment(&topic, segment, &mut verified).await?;
                verified
                    .faults
                    .extend(self.first_hole(&topic, &passed, &queues).await);
                pass(&mut passed, &queues);
            }
            verified.faults.extend(
                self.first_hole(&topic, &passed, &self.local_parts(&topic, &passed))
                    .await,
            );
        }
        Ok(verified)
    }

    /// Returns the segment's offsets, or none if it has a fault.
    async fn verify_segment(
        &self,
        topic: &str,
        segment: &Segment,
        verified: &mut ArchiveCheck,
    ) -> Result<Queues, Refusal> {
        let name = segment.name(topic);
        let mut queues = Queues::new();
        match self
            .read(
                LONG_CALL,
                minimq_archive::verify(self.place()?, topic, segment),
            )
            .await
        {
            Ok(Ok(description)) => {
                self.findings.lock().damaged.remove(&name);
                verified.messages += description.messages as i64;
                queues.extend(description.queues);
            }
            // It has expired meanwhile.
            _ if !self.archived.segments(topic).contains(segment) => return Ok(queues),
            Ok(Err(damage)) => {
                self.findings
                    .lock()
                    .damaged
                    .insert(name.clone(), (topic.to_owned(), *segment));
                verified.faults.push(fault(name, damage.to_string()));
            }
            Err(refusal) => {
                // If the archive answers, it refuses only this object.
                self.read_marker().await?;
                verified
                    .faults
                    .push(fault(name, refusal.remark.into_owned()));
            }
        }
        verified.segments += 1;
        verified.bytes += segment.length as i64;
        Ok(queues)
    }

    /// The fault for a hole between two neighbours. A segment that cannot be read has its own.
    async fn first_hole(
        &self,
        topic: &str,
        earlier: &Queues,
        later: &Queues,
    ) -> Option<ArchiveFault> {
        for absent in between(earlier, later) {
            let hole = Hole::first_of(&absent);
            if self.call(SHORT_CALL, self.reads.is_hole(topic, hole)).await == Ok(true) {
                return Some(fault(format!("{topic}/"), hole.explain(topic)));
            }
        }
        None
    }

    /// Names a hole, or a segment that was found missing or damaged and is still needed.
    pub(crate) fn damage(&self) -> Option<String> {
        if let Some((topic, hole)) = self.reads.holes().pop_first() {
            return Some(hole.explain(&topic));
        }
        loop {
            let (topic, segment) = self.findings.lock().damaged.values().next()?.clone();
            let name = segment.name(&topic);
            if self
                .reads
                .unexpired(&topic, &self.archived.segments(&topic))
                .segments
                .contains(&segment)
            {
                return Some(format!(
                    "the segment {name} of the archive is missing or damaged: put it back from a copy and run `mqadmin archive verify`. \
                     To give its messages up, delete it and run `mqadmin archive adopt`"
                ));
            }
            self.findings.lock().damaged.remove(&name);
        }
    }

    /// A master that was replaced without knowing it has an old list. Its slaves do not confirm this record, which changes nothing.
    pub(super) async fn confirm_leading(self: &Arc<Self>) -> Result<(), Refusal> {
        self.blocking(|archiver| {
            let mut writer = archiver.log.writer()?;
            writer.write([Change::TopicsVersion(
                archiver.log.tables().topics.version(),
            )])
        })
        .await?;
        self.until_safe().await
    }
}

fn parse_position(text: &str) -> Result<(&str, i64), Refusal> {
    let position = text
        .split_once('/')
        .and_then(|(topic, from)| Some((topic, from.parse().ok()?)));
    position.ok_or_else(|| {
        Refusal::error("the position to go on from is not one that this broker has returned")
    })
}
