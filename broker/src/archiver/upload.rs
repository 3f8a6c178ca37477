//! Decides when a topic gets its next segment, stores the object, and lists it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_archive::Segment;
use minimq_store::PhysicalOffset;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::state::{ArchiveEdit, ArchivedTopic, Change, LowWatermark};

use super::backlog::Backlog;
use super::build::Built;
use super::losses::{count, loss_edits};
use super::rounds::{Backoff, Job};
use super::{Archiver, HOUR_MS, SHORT_CALL, write_edits};

/// So many bytes of an object must get through within [`PART_CALL`].
const PART_LEN: usize = 8 << 20;
const PART_CALL: Duration = Duration::from_secs(60);
/// While producers send, an upload that is not urgent waits this many times as long as the last segment took to build.
const REST_FACTOR: u32 = 15;
/// With `fileReservedTime=0`, a segment still gathers the messages of this time.
const LEAST_HALF_MS: i64 = 1_000;

/// What the uploads remember from round to round.
#[derive(Default)]
pub(super) struct Uploads {
    rest_until: Option<Instant>,
    /// The topics whose last upload has failed.
    failing: BTreeMap<String, Backoff>,
    /// The last upload, if it was not listed. Its object may exist even if the archive has reported a failure.
    unlisted: Option<(String, Segment)>,
}

impl Archiver {
    /// Uploads one segment of each topic that is due, the oldest first.
    pub(super) async fn upload_due(self: &Arc<Self>, uploads: &mut Uploads) -> Result<(), Refusal> {
        let backlogs = self.findings.lock().backlogs.clone();
        let mut due: Vec<_> = backlogs
            .iter()
            .filter(|(_, backlog)| self.is_due(backlog, uploads))
            .collect();
        due.sort_by_key(|(_, backlog)| backlog.first_at);
        uploads
            .failing
            .retain(|topic, _| backlogs.contains_key(topic));
        self.retain_faults(Job::Upload, |topic| backlogs.contains_key(topic));
        due.retain(|(topic, _)| uploads.failing.get(*topic).is_none_or(Backoff::is_over));
        for (topic, backlog) in due {
            // The survey may be older than the topic's last segment.
            if backlog.from != self.waits_from(topic) || !self.is_due(backlog, uploads) {
                continue;
            }
            let _turn = self.turn.lock().await;
            self.check_owner().await?;
            self.delete_unlisted(uploads).await;
            let outcome = self.upload(topic, uploads).await;
            match &outcome {
                Ok(()) => _ = uploads.failing.remove(topic),
                Err(refusal) if refusal.is_transient() => return outcome,
                Err(_) => uploads.failing.entry(topic.clone()).or_default().fail(),
            }
            self.show_outcome(Job::Upload, topic, outcome);
        }
        if uploads.unlisted.is_some() {
            let _turn = self.turn.lock().await;
            self.check_owner().await?;
            self.delete_unlisted(uploads).await;
        }
        Ok(())
    }

    fn is_due(&self, backlog: &Backlog, uploads: &Uploads) -> bool {
        let config = self.config.get();
        let half_ms = (config.store.file_reserved_time * HOUR_MS / 2).max(LEAST_HALF_MS);
        let delay_ms = config.archive.delay_ms.min(half_ms);
        let age_ms = |first_ms: i64| self.clock.now_ms().saturating_sub(first_ms).max(0);
        let is_old = backlog
            .first_ms
            .is_none_or(|first_ms| age_ms(first_ms) >= delay_ms);
        let holds_back = self
            .log
            .wants_to_delete()
            .max(self.log.slave_wants_to_delete())
            > Some(backlog.first_at);
        let is_full = backlog.bytes >= config.archive.segment_bytes.0;
        let has_rested = uploads
            .rest_until
            .is_none_or(|until| until <= Instant::now());
        backlog.first_at < self.safe_end() && (is_old || holds_back || is_full && has_rested)
    }

    async fn upload(self: &Arc<Self>, topic: &str, uploads: &mut Uploads) -> Result<(), Refusal> {
        let begun = Instant::now();
        let end_before = self.log.end();
        let name = topic.to_owned();
        let max_bytes = self.config.get().archive.segment_bytes.0 as usize;
        let build = move |archiver: &Self| {
            archiver.build(&name, archiver.waits_from(&name)..i64::MAX, max_bytes)
        };
        let Some(mut built) = self.blocking(build).await? else {
            return Ok(());
        };
        let rest_until =
            (self.log.end() > end_before).then(|| Instant::now() + begun.elapsed() * REST_FACTOR);
        if let Some(segment) = built.segment {
            uploads.unlisted = Some((topic.to_owned(), segment));
            self.store_object(&segment.name(topic), std::mem::take(&mut built.parts))
                .await?;
            // The folder may have been unmounted meanwhile, or another broker may have adopted it.
            self.check_owner().await?;
        }
        let name = topic.to_owned();
        let is_listed = self
            .blocking(move |archiver| archiver.list(&name, built))
            .await?;
        if let Some((_, segment)) = uploads.unlisted.take_if(|_| is_listed) {
            let mut findings = self.findings.lock();
            findings.uploaded_segments += 1;
            findings.uploaded_bytes += segment.length;
        }
        uploads.rest_until = rest_until;
        Ok(())
    }

    pub(super) async fn store_object(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Refusal> {
        let mut upload = self.place()?.upload(name);
        for mut part in parts {
            while !part.is_empty() {
                let bytes = part.split_to(part.len().min(PART_LEN));
                self.call(PART_CALL, upload.write(bytes)).await?;
            }
        }
        self.call(PART_CALL, upload.finish()).await
    }

    /// Puts an uploaded segment into the journal. Returns `false` if its topic has changed too much meanwhile.
    fn list(&self, topic: &str, built: Built) -> Result<bool, Refusal> {
        let mut writer = self.log.writer()?;
        let start = PhysicalOffset(built.log.start);
        // The store forgets a deletion together with that part of the log.
        let may_be_deleted =
            self.store.is_deleted(topic, start) || start < self.store.log().min_offset();
        let edits = self.archived.look(topic, |entry| {
            (entry.end() == built.follows).then(|| edits_for(entry, &built))
        });
        let Some(edits) = edits.flatten().filter(|_| !may_be_deleted) else {
            return Ok(false);
        };
        if let Some(floor) = self.floor_after_pause(topic, &built) {
            let changes = Change::raising(&floor, topic, writer.most_queues());
            writer.write(changes)?;
        }
        write_edits(&mut writer, topic, edits)?;
        if !built.damaged.is_empty() {
            tracing::error!(topic, messages = count(&built.damaged), log = ?built.log, "damaged messages are left out of the archive");
        }
        Ok(true)
    }

    /// While a topic was not archived, its messages went with the log. Behind expired segments, their offsets would look like a hole.
    fn floor_after_pause(&self, topic: &str, built: &Built) -> Option<LowWatermark> {
        let floor = self.log.tables().floors.get(topic)?;
        let entry = self.entry(topic);
        let mut firsts = BTreeMap::from_iter(
            built
                .queues
                .iter()
                .map(|(id, offsets)| (*id, offsets.start)),
        );
        firsts.retain(|id, start| {
            let first = floor.first_offset(*id);
            entry
                .queues
                .get(id)
                .is_some_and(|listed| listed.end <= first)
                && entry.losses.skip_lost(*id, first) < *start
        });
        (!firsts.is_empty()).then_some(LowWatermark {
            first_offsets: firsts,
            ..floor
        })
    }

    /// If this fails, the object stays as an orphan.
    async fn delete_unlisted(&self, uploads: &mut Uploads) {
        if let Some((topic, segment)) = uploads.unlisted.take()
            && let Some(place) = &self.place
            && self.archived.look(&topic, |entry| entry.has(&segment)) != Some(true)
        {
            let _ = self
                .call(SHORT_CALL, place.delete(&segment.name(&topic)))
                .await;
        }
    }
}

/// The queues come first. The edits may take several records, and the segment's record releases the log.
fn edits_for(entry: &ArchivedTopic, built: &Built) -> Vec<ArchiveEdit> {
    let queues = built.queues.iter().map(|(id, offsets)| {
        let first = entry
            .queues
            .get(id)
            .map_or(offsets.start, |known| known.start.min(offsets.start));
        (*id, first..offsets.end)
    });
    let mut edits = vec![
        ArchiveEdit::Queues(queues.collect()),
        ArchiveEdit::Added(Vec::from_iter(built.segment)),
    ];
    if !built.damaged.is_empty() {
        edits.extend(loss_edits(
            &built.damaged,
            built.log.end,
            entry.lost + count(&built.damaged),
        ));
    }
    edits
}
