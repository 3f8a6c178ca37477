//! An operator makes this broker the owner of the archive: after a restore, or after the journal or objects were lost. The list is
//! made to match the objects, and the earlier owner finds another id in the marker and only reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use minimq_archive::Segment;
use minimq_protocol::body::ArchiveAdoption;
use minimq_store::PhysicalOffset;

use crate::base::Refusal;
use crate::state::{Tenure, asked_hours};

use super::marker::{MARKER, marker_of, new_id};
use super::note::Notes;
use super::relist::Repair;
use super::{Archiver, SHORT_CALL};

/// A note names at most so many abandoned segments, so that it stays a small object.
const MAX_ABANDONED: usize = 10_000;
const DISPATCH_TIMEOUT: Duration = Duration::from_secs(2);

impl Archiver {
    /// It is durable on return. After a failure it may be repeated.
    pub(crate) async fn adopt(self: &Arc<Self>) -> Result<ArchiveAdoption, Refusal> {
        let place = self.place()?;
        let _turn = self.turn.lock().await;
        let mut notes = self.notes.lock().await;
        let log_end = self.store.log().max_offset();
        self.confirm_leading().await?;
        self.blocking(move |archiver| archiver.wait_until_readable(log_end))
            .await?;
        self.blocking(|archiver| archiver.note_restore(i64::MAX))
            .await?;
        let has_marker = self.read_marker().await?.is_some();
        let mut objects = self.list_objects().await?;
        let mut adopted = ArchiveAdoption::default();
        let archived_end = objects.values().flatten().map(|object| object.to).max();
        if !has_marker && archived_end.is_none() && self.archived.owner().is_none() {
            return Ok(adopted);
        }
        if self.is_list_lost() && archived_end > Some(self.log.end()) {
            return Err(Refusal::error(format!(
                "{place} has segments of another log. To get their messages, stop this broker and run `mqbroker --restore-archive` with \
                 its options. Otherwise give it another archiveLocation"
            )));
        }
        let mut repairs = Vec::new();
        for (topic, objects) in &mut objects {
            let retired = self.entry(topic).retired;
            objects.retain(|object| !retired.contains_key(&object.upload_id));
            if self.log.tables().topics.contains(topic) {
                let repair = self.plan_repair(topic, objects).await?;
                self.check_repair(&repair, has_marker)?;
                repairs.push(repair);
            } else if !objects.is_empty() {
                adopted.skipped_topics.push(topic.clone());
            }
        }
        let is_takeover = !self.has_seen_own_marker();
        let id = self.put_marker().await?;
        let mut missing = BTreeMap::new();
        for repair in repairs {
            let topic = repair.topic.clone();
            adopted.added += repair.found.len() as i64;
            adopted.dropped += repair.missing.len() as i64;
            let segments = self
                .blocking(move |archiver| archiver.write_repair(repair))
                .await?;
            if is_takeover {
                adopted.abandoned += self
                    .inherit_note(&mut notes, &topic, &objects[&topic])
                    .await?;
            }
            missing.insert(topic, segments);
        }
        // Only now, so that nothing is uploaded or deleted by a list that is half repaired.
        self.write_owner(id, Tenure::Marked).await?;
        self.check_owner().await?;
        for (topic, segments) in missing {
            if self.is_in_use(&topic) {
                let open = self.open_note(&mut notes, &topic).await?;
                self.find_unknown_starts(&topic, &open.note).await?;
            }
            adopted.added += self.list_beginnings(&topic, &objects[&topic]).await?;
            self.refill(&topic, &segments).await?;
            adopted.lost_messages += self.give_up(&topic, segments).await?;
            if self.is_in_use(&topic) {
                self.save_note(&topic, self.open_note(&mut notes, &topic).await?)
                    .await?;
            }
        }
        notes
            .0
            .retain(|topic, _| !is_takeover || self.is_in_use(topic));
        self.until_safe().await?;
        self.show_failure(None);
        tracing::warn!(%place, adopted.added, adopted.dropped, adopted.lost_messages, "archive adopted on request");
        Ok(adopted)
    }

    /// A master that has just started hides the end of its log until a slave has it. Lost objects could not be uploaded again from
    /// there, and their messages would be given up.
    fn wait_until_readable(&self, end: PhysicalOffset) -> Result<(), Refusal> {
        if self.store.dispatcher().wait_for(end, DISPATCH_TIMEOUT) && self.safe_end() >= end.get() {
            return Ok(());
        }
        Err(Refusal::error(
            "nothing is adopted: the newest messages still wait for the slaves or the disk, so try again",
        ))
    }

    /// Shuts any other owner out. Returns the id for the journal.
    pub(super) async fn put_marker(&self) -> Result<u64, Refusal> {
        let owner = self.archived.owner().filter(|_| self.has_seen_own_marker());
        let id = owner.map_or_else(new_id, |owner| owner.id);
        self.call(SHORT_CALL, self.place()?.create()).await?;
        self.call(SHORT_CALL, self.place()?.put(MARKER, marker_of(id)))
            .await?;
        Ok(id)
    }

    /// Keeps the former owner's time if that is longer. Returns how many of its segments lie beyond this broker's list.
    async fn inherit_note(
        self: &Arc<Self>,
        notes: &mut Notes,
        topic: &str,
        objects: &[Segment],
    ) -> Result<i64, Refusal> {
        notes.0.remove(topic);
        let note = &mut self.open_note(notes, topic).await?.note;
        self.raise_time(topic, note.hours).await?;
        let end = self.entry(topic).end();
        let later = objects.iter().filter(|object| object.to > end);
        let room = MAX_ABANDONED.saturating_sub(note.abandoned.len());
        note.abandoned.extend(
            later
                .clone()
                .rev()
                .take(room)
                .map(|object| (object.upload_id, end)),
        );
        note.expired.clear();
        Ok(later.count() as i64)
    }

    /// Refuses a repair that would lose messages by a mistake in the settings.
    fn check_repair(&self, repair: &Repair, has_marker: bool) -> Result<(), Refusal> {
        let topic = &repair.topic;
        let tables = self.log.tables();
        let is_only_copy = |segment: &Segment| {
            segment.from < self.store.log().min_offset().get()
                && segment.to > tables.floors.below(topic)
        };
        if !has_marker && repair.missing.iter().any(is_only_copy) {
            return Err(Refusal::error(format!(
                "{} has neither the marker nor all segments of topic {topic}: check archiveLocation. If the archive is lost for good, \
                 create an empty file {MARKER} there and repeat the command. That gives up only the messages that the log no longer has",
                self.place()?
            )));
        }
        let asked = tables
            .topics
            .entry(topic)
            .and_then(|entry| asked_hours(&self.config.get(), &entry));
        if !repair.found.is_empty() && asked.or_else(|| self.listed_hours(topic)).is_none() {
            return Err(Refusal::error(format!(
                "topic {topic} has messages in the archive, but no reserve.time, so they would expire at once: set it with `mqadmin \
                 topic alter {topic} --set reserve.time=TIME` first"
            )));
        }
        Ok(())
    }
}
