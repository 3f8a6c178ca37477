//! Implements `mqadmin archive adopt`, by which an operator makes this broker the owner of its archive. That is needed
//! after a restore from a backup, or after metadata or objects were lost.
//!
//! Adoption repairs the segment lists to match the stored objects, and rewrites the marker. A previous owner then finds
//! a different id there, and becomes read-only. If the marker did not have this broker's id before, the adoption is a
//! *takeover*.
//!
//! A list and the objects can differ in three ways:
//!
//! * A *found* segment is stored but not listed, and fits into the list. It is added.
//! * A *missing* segment is listed, but its object is gone. Its messages are recovered from other objects or from the
//!   commit log, or else recorded as lost.
//! * An *abandoned* segment was uploaded by the previous owner, and ends beyond the repaired list. The manifest notes
//!   it, so that a restore prefers the new owner's segments.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use minimq_archive::Segment;
use minimq_protocol::body::ArchiveAdoption;
use minimq_store::PhysicalOffset;

use crate::base::Refusal;
use crate::state::{Ownership, requested_retention_hours};

use super::manifest::ManifestCache;
use super::marker::{MARKER, encode_marker, new_owner_id};
use super::relist::Repair;
use super::{Archiver, SHORT_TIMEOUT};

const MAX_ABANDONED: usize = 10_000;
const DISPATCH_TIMEOUT: Duration = Duration::from_secs(2);

impl Archiver {
    /// The result is durable on return, and the call may be repeated after a failure.
    pub(crate) async fn adopt(self: &Arc<Self>) -> Result<ArchiveAdoption, Refusal> {
        let place = self.storage()?;
        self.log.refuse_while_fenced()?;
        let _write_guard = self.write_lock.lock().await;
        let mut manifests = self.manifests.lock().await;
        let log_end = self.store.log().max_offset();
        self.confirm_leading().await?;
        self.run_blocking(move |archiver| archiver.wait_until_readable(log_end))
            .await?;
        // If this store comes from a backup, record that in the journal first. Only a slave uses the offset passed.
        self.run_blocking(|archiver| archiver.record_restore(i64::MAX))
            .await?;
        let has_marker = self.read_marker().await?.is_some();
        let mut objects = self.list_objects().await?;
        let mut adopted = ArchiveAdoption::default();
        let archived_end = objects.values().flatten().map(|object| object.to).max();
        let is_archive_unused =
            !has_marker && archived_end.is_none() && self.archived.owner().is_none();
        if is_archive_unused {
            return Ok(adopted);
        }
        // If the journal has lost the segment lists, and the segments reach beyond the end of this commit log, they
        // come from another log.
        if self.is_list_lost() && archived_end > Some(self.log.end()) {
            return Err(Refusal::error(format!(
                "{place} has segments of another log. To get their messages, stop this broker and run `mqbroker \
                 --restore-archive` with its options. Otherwise give it another archiveLocation"
            )));
        }
        // Phase 1: plan and validate the repair of each topic's list, without changing anything.
        let mut repairs = Vec::new();
        for (topic, objects) in &mut objects {
            // Retired segments must not be listed again.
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
        // Phase 2: lock the previous owner out, and add the segments that were found to the lists.
        let is_takeover = !self.has_seen_own_marker();
        let id = self.put_marker().await?;
        let mut missing_by_topic = BTreeMap::new();
        for repair in repairs {
            let topic = repair.topic.clone();
            adopted.added += repair.found.len() as i64;
            adopted.dropped += repair.missing.len() as i64;
            let missing_segments = self
                .run_blocking(move |archiver| archiver.write_repair(repair))
                .await?;
            if is_takeover {
                adopted.abandoned += self
                    .inherit_manifest(&mut manifests, &topic, &objects[&topic])
                    .await?;
            }
            missing_by_topic.insert(topic, missing_segments);
        }
        // Record the ownership only now, so that no upload or deletion works from a half-repaired segment list.
        self.write_owner(id, Ownership::Marked).await?;
        self.check_owner().await?;
        // Phase 3: close the gaps that missing segments have left, first from objects that overlap a listed segment,
        // and then from the commit log. Record the rest as lost.
        for (topic, missing_segments) in missing_by_topic {
            if self.is_in_use(&topic) {
                // A loss of journal data may have erased each queue's first archived offset. The manifest still has
                // those offsets.
                let cached = self.load_manifest(&mut manifests, &topic).await?;
                self.find_unknown_starts(&topic, &cached.manifest).await?;
            }
            adopted.added += self.recover_prefixes(&topic, &objects[&topic]).await?;
            self.refill(&topic, &missing_segments).await?;
            adopted.lost_messages += self.record_as_lost(&topic, missing_segments).await?;
            if self.is_in_use(&topic) {
                self.save_manifest(&topic, self.load_manifest(&mut manifests, &topic).await?)
                    .await?;
            }
        }
        // A takeover has cached every topic's manifest. Drop those of unused topics, which expiry would rewrite.
        manifests
            .0
            .retain(|topic, _| !is_takeover || self.is_in_use(topic));
        self.wait_until_durable().await?;
        self.set_round_failure(None);
        tracing::warn!(%place, adopted.added, adopted.dropped, adopted.lost_messages, "archive adopted on request");
        Ok(adopted)
    }

    /// Waits until the commit log is readable up to `end`. A newly started master hides the end of its log until a
    /// slave has it. Adoption could not rebuild missing segments from that hidden part, and would record their messages
    /// as lost.
    fn wait_until_readable(&self, end: PhysicalOffset) -> Result<(), Refusal> {
        if self.store.dispatcher().wait_for(end, DISPATCH_TIMEOUT)
            && self.durable_end() >= end.get()
        {
            return Ok(());
        }
        Err(Refusal::error(
            "nothing is adopted: the newest messages still wait for the slaves or the disk, so try again",
        ))
    }

    /// Writes the owner marker, which locks any other owner out. Returns the owner id to record in the journal.
    pub(super) async fn put_marker(&self) -> Result<u64, Refusal> {
        // Keep the journal's owner id only if the marker has it. If this broker was restored from a backup, the
        // original broker has the same id in its journal, so only a new id locks it out.
        let owner = self.archived.owner().filter(|_| self.has_seen_own_marker());
        let id = owner.map_or_else(new_owner_id, |owner| owner.id);
        self.with_timeout(SHORT_TIMEOUT, self.storage()?.create())
            .await?;
        self.with_timeout(
            SHORT_TIMEOUT,
            self.storage()?.put(MARKER, encode_marker(id)),
        )
        .await?;
        Ok(id)
    }

    /// Takes over the previous owner's manifest, and its retention time if that is longer. Marks the segments that end
    /// beyond this broker's segment list as abandoned, and returns their number.
    async fn inherit_manifest(
        self: &Arc<Self>,
        manifests: &mut ManifestCache,
        topic: &str,
        objects: &[Segment],
    ) -> Result<i64, Refusal> {
        manifests.0.remove(topic);
        let manifest = &mut self.load_manifest(manifests, topic).await?.manifest;
        self.raise_retention(topic, manifest.hours).await?;
        let end = self.entry(topic).end();
        let abandoned = objects.iter().filter(|object| object.to > end);
        let free_slots = MAX_ABANDONED.saturating_sub(manifest.abandoned.len());
        manifest.abandoned.extend(
            abandoned
                .clone()
                .rev()
                .take(free_slots)
                .map(|object| (object.upload_id, end)),
        );
        // Restart the grace periods of the expired segments.
        manifest.expired.clear();
        Ok(abandoned.count() as i64)
    }

    /// Refuses a repair in the two cases in which a mistake in the settings would lose messages:
    ///
    /// * Irreplaceable segments are missing, and so is the marker. `archiveLocation` may just point to the wrong place.
    /// * Segments were found for a topic without a retention time for the archive, so they would expire at once.
    fn check_repair(&self, repair: &Repair, has_marker: bool) -> Result<(), Refusal> {
        let topic = &repair.topic;
        let tables = self.log.tables();
        let is_only_copy = |segment: &Segment| {
            segment.from < self.store.log().min_offset().get()
                && segment.to > tables.low_watermarks.log_offset(topic)
        };
        if !has_marker && repair.missing.iter().any(is_only_copy) {
            return Err(Refusal::error(format!(
                "{} has neither the marker nor all segments of topic {topic}: check archiveLocation. If the archive is \
                 lost for good, create an empty file {MARKER} there and repeat the command. That gives up only the \
                 messages that the log no longer has",
                self.storage()?
            )));
        }
        let configured_hours = tables
            .topics
            .get(topic)
            .and_then(|entry| requested_retention_hours(&self.config.get(), &entry));
        if !repair.found.is_empty()
            && configured_hours
                .or_else(|| self.recorded_hours(topic))
                .is_none()
        {
            return Err(Refusal::error(format!(
                "topic {topic} has messages in the archive, but no reserve.time, so they would expire at once: set it \
                 with `mqadmin topic alter {topic} --set reserve.time=TIME` first"
            )));
        }
        Ok(())
    }
}
