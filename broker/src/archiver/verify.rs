//! Compares the list with the objects, in both directions.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use minimq_archive::Object;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::state::Change;

use super::marker::MARKER;
use super::{Archiver, LONG_CALL, SHORT_CALL};

/// One call begins no further segment after this time, or after this many.
const PAGE_TIME: Duration = Duration::from_secs(2);
const PAGE_SEGMENTS: usize = 256;

/// The result of checking some segments.
#[derive(Debug, Default)]
pub(crate) struct Verified {
    pub(crate) segments: usize,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// The objects that are missing or damaged, each with the reason.
    pub(crate) faults: Vec<(String, String)>,
    /// If there are more segments: `after` for the next call.
    pub(crate) next: Option<String>,
}

impl Archiver {
    /// Reads and checks the next segments of one topic, or of all. An outage is a refusal, and no fault of a segment.
    pub(crate) async fn verify(
        &self,
        only: Option<&str>,
        after: Option<&str>,
    ) -> Result<Verified, Refusal> {
        let place = self.place()?;
        let position = after.map_or(Ok(("", 0)), parse_position)?;
        let begun = Instant::now();
        let mut verified = Verified::default();
        let mut topics = self.archived.topics();
        topics.retain(|topic| only.is_none_or(|only| only == topic));
        for topic in topics {
            for segment in self.archived.segments(&topic).iter() {
                if (topic.as_str(), segment.from) < position {
                    continue;
                }
                if verified.segments >= PAGE_SEGMENTS
                    || verified.segments > 0 && begun.elapsed() >= PAGE_TIME
                {
                    verified.next = Some(format!("{topic}/{}", segment.from));
                    return Ok(verified);
                }
                match self
                    .read(LONG_CALL, minimq_archive::verify(place, &topic, segment))
                    .await?
                {
                    Ok(description) => {
                        self.findings.lock().damaged.remove(&segment.name(&topic));
                        verified.messages += description.messages;
                    }
                    // It has expired meanwhile.
                    Err(_) if !self.archived.segments(&topic).contains(segment) => continue,
                    Err(fault) => {
                        let name = segment.name(&topic);
                        self.findings
                            .lock()
                            .damaged
                            .insert(name.clone(), (topic.clone(), *segment));
                        verified.faults.push((name, fault.to_string()));
                    }
                }
                verified.segments += 1;
                verified.bytes += segment.length;
            }
        }
        Ok(verified)
    }

    /// Names a segment that has failed its last verification, and is still listed.
    pub(crate) fn damage(&self) -> Option<String> {
        loop {
            let (topic, segment) = self.findings.lock().damaged.values().next()?.clone();
            let name = segment.name(&topic);
            if self.archived.segments(&topic).contains(&segment) {
                return Some(format!(
                    "the segment {name} of the archive is missing or damaged: put it back from a copy and run `mqadmin archiveVerify`. \
                     While the log has its messages, `mqadmin consume --each json` can save them"
                ));
            }
            self.findings.lock().damaged.remove(&name);
        }
    }

    /// Names and lengths of the objects that the list lacks, such as an upload before a crash. Only the owner may `remove` them.
    pub(crate) async fn orphans(
        self: &Arc<Self>,
        remove: bool,
    ) -> Result<Vec<(String, u64)>, Refusal> {
        let place = self.place()?;
        let _turn = self.turn.lock().await;
        let objects = self.call(LONG_CALL, place.list("")).await?;
        if remove && !objects.is_empty() {
            self.check_owner().await?;
            self.confirm_leading().await?;
        }
        let orphans = self.unlisted(objects);
        if remove {
            for orphan in &orphans {
                self.call(SHORT_CALL, place.delete(&orphan.name)).await?;
                tracing::info!(
                    object = orphan.name,
                    "orphan deleted from the archive on request"
                );
            }
        }
        Ok(orphans
            .into_iter()
            .map(|orphan| (orphan.name, orphan.length))
            .collect())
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

    pub(super) fn unlisted(&self, mut objects: Vec<Object>) -> Vec<Object> {
        let mut known = HashSet::from([MARKER.to_owned()]);
        for topic in self.archived.topics() {
            let entry = self.archived.look(&topic, Clone::clone).unwrap_or_default();
            let segments = entry.segments.iter().chain(entry.retired.values());
            known.extend(segments.map(|segment| segment.name(&topic)));
        }
        objects.retain(|object| !known.contains(&object.name));
        objects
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
