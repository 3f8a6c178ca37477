//! The core of `mqbroker --restore-archive`: attaches an archive to a store that is empty or comes from an older
//! backup. No message is copied. The journal gets each topic's settings and list of segments. The commit log and the
//! queues are advanced, so that new messages get offsets after the archived ones.
//!
//! The steps of `Archiver::restore` are:
//!
//! 1. Make a `RestorePlan` for each topic of the `Inventory`. This changes nothing.
//! 2. Become the archive's owner.
//! 3. Write each topic's settings and segment list to the journal, and advance its queues. The settings come from the
//!    topic's manifest, which is merged with what a store from a backup already knows.
//! 4. Pad the commit log, and make the store durable.
//! 5. Update the manifests.

mod inventory;
mod plan;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use inventory::Inventory;
use inventory::StoredTopic;
use minimq_archive::Segment;
use minimq_protocol::body::TopicConfig;
use minimq_store::numbering::next_offsets;
use minimq_store::padding::pad_log;
use minimq_store::{PhysicalOffset, StoreError};
use plan::RestorePlan;
use tokio::time::Instant;

use super::relist::{overlaps, queue_ends, unlist_edits, widen_ranges};
use super::{Archiver, write_edits};
use crate::base::{Refusal, StartError};
use crate::config::BrokerConfig;
use crate::state::{ArchiveEdit, Change, LowWatermark, Ownership};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The commit log is padded in steps of this many bytes, with a progress report for each.
const PADDING_STEP: i64 = 1 << 30;

/// The flag file that keeps the broker from starting during a restore. Until the log is padded, segments may reach
/// beyond its end, so new messages would get log offsets that count as archived, and never be uploaded.
fn unfinished_file(config: &BrokerConfig) -> PathBuf {
    config.store.store_path_root_dir.join("archive.unfinished")
}

pub(crate) fn refuse_unfinished_restore(config: &BrokerConfig) -> Result<(), StartError> {
    if unfinished_file(config).exists() {
        return Err(StartError::Setting(
            "`mqbroker --restore-archive` has not finished this store: run it again".to_owned(),
        ));
    }
    Ok(())
}

struct Progress<'r> {
    report: &'r mut dyn FnMut(String),
    done: usize,
    total: usize,
    reported_at: Instant,
}

impl Progress<'_> {
    fn advance(&mut self, segments: usize) {
        self.done += segments;
        if segments > 0
            && (self.done == self.total || self.reported_at.elapsed() >= REPORT_INTERVAL)
        {
            self.reported_at = Instant::now();
            (self.report)(format!("Read {} of {} segments", self.done, self.total));
        }
    }
}

impl Archiver {
    /// Restores all topics of the inventory. Needs exclusive use of the broker, and blocks on disk I/O. May be repeated
    /// after a failure.
    pub(crate) async fn restore(
        self: &Arc<Self>,
        inventory: Inventory,
        report: &mut dyn FnMut(String),
    ) -> Result<(), Refusal> {
        let log_end = inventory.log_end();
        self.check_disk_space(log_end)?;
        let plans = self.plan_topics(inventory, report).await?;

        // Changes begin here.
        let file = unfinished_file(&self.config.get());
        let created = std::fs::File::create(&file).and_then(|file| file.sync_all());
        created.map_err(|error| StoreError::io(&file, "create", error))?;
        // Take over the archive. `mqadmin restore` leaves a file in the store that makes the archive read-only.
        // `record_restore` replaces that file with a journal record, which `write_owner` then overrides.
        let restored_end = i64::MAX; // Only a slave uses this.
        self.record_restore(restored_end)?;
        self.read_marker().await?;
        self.write_owner(self.put_marker().await?, Ownership::Marked)
            .await?;
        self.init_purge_watermarks()?;
        for plan in &plans {
            self.restore_topic(plan).await?;
        }
        // Pad the commit log up to the archive's end, so that no archived log offset is reused.
        while self.log.end() < log_end {
            report(format!(
                "Extending the log by {} bytes",
                log_end - self.log.end()
            ));
            pad_log(&self.store, log_end.min(self.log.end() + PADDING_STEP))?;
        }
        // Make the store durable before updating the manifests in the archive.
        self.log.journal.snapshot()?;
        self.store.log_store().flush()?;
        for plan in &plans {
            self.restore_manifest(plan).await?;
        }
        self.check_owner().await?;
        std::fs::remove_file(&file).map_err(|error| StoreError::io(&file, "remove", error))?;
        for plan in &plans {
            self.report_topic(plan, report);
        }
        Ok(())
    }

    /// Checks that padding the log leaves half of the free space. Otherwise the cleaner could delete the restored log
    /// to make room.
    fn check_disk_space(&self, log_end: i64) -> Result<(), Refusal> {
        let needed = (log_end - self.log.end()).saturating_mul(2);
        let room = self.store.free_log_bytes();
        if needed <= room.max(0) {
            return Ok(());
        }
        Err(Refusal::error(format!(
            "to continue behind the archive, this log needs {needed} free bytes, and the disk has {room}. Restore a \
             newer backup, or move the store away: an empty one needs no room"
        )))
    }

    /// Plans the restore of each topic, and reports the topics that are skipped. A manifest without settings marks a
    /// deleted topic, and a manifest with 0 hours marks a topic that is no longer archived.
    async fn plan_topics(
        self: &Arc<Self>,
        inventory: Inventory,
        report: &mut dyn FnMut(String),
    ) -> Result<Vec<RestorePlan>, Refusal> {
        let total = inventory
            .0
            .values()
            .map(|stored| stored.objects.len())
            .sum();
        let mut progress = Progress {
            report,
            done: 0,
            total,
            reported_at: Instant::now(),
        };
        let mut plans = Vec::new();
        for (topic, stored) in inventory.0 {
            let has_segments =
                |gone_below| stored.objects.iter().any(|object| object.to > gone_below);
            let skip_reason = match &stored.manifest {
                Some(manifest)
                    if manifest.settings.is_none() && self.log.tables().topics.contains(&topic) =>
                {
                    "was deleted, but this store still has it: see `mqadmin topic delete`"
                }
                Some(manifest) if manifest.settings.is_none() => "was deleted, and is not restored",
                Some(manifest) if manifest.hours == 0 && !has_segments(manifest.gone_below) => {
                    "was no longer archived, and is not restored"
                }
                _ if self.was_removed_locally(&topic, &stored) => {
                    "this store has removed its archived messages, so they are not restored"
                }
                _ => {
                    plans.push(self.plan_restore(topic, stored, &mut progress).await?);
                    continue;
                }
            };
            (progress.report)(format!("{topic}: {skip_reason}"));
            progress.advance(stored.objects.len());
        }
        Ok(plans)
    }

    /// Whether the topic was deleted or purged in this store while the archive was unreachable. The archive then still
    /// has the objects, and restoring them would bring removed messages back.
    fn was_removed_locally(&self, topic: &str, stored: &StoredTopic) -> bool {
        let newest_segment = match &stored.manifest {
            Some(manifest) => manifest.boundary_segments.last(),
            None => stored.objects.last(),
        };
        let retired = self.entry(topic).retired;
        let is_retired = |segment: &Segment| retired.contains_key(&segment.upload_id);
        // A removal retires all listed segments, so the newest must be retired. The outage may also have left uploads
        // that were never listed, and so never retired. Such an upload counts as removed if it predates the topic's
        // deletion.
        newest_segment.is_some_and(is_retired)
            && stored.objects.iter().all(|object| {
                is_retired(object)
                    || self
                        .store
                        .is_topic_deleted(topic, PhysicalOffset(object.from))
            })
    }

    async fn restore_topic(self: &Arc<Self>, plan: &RestorePlan) -> Result<(), Refusal> {
        self.restore_settings(plan)?;
        self.restore_segment_list(plan)?;
        self.store.log_store().flush()?;
        // The plan leaves out listed segments that are missing or damaged. Upload those again if the local log still
        // has their messages.
        let is_faulty = |segment: &Segment| !overlaps(&plan.segments, segment);
        let faulty = Vec::from_iter(
            self.archived
                .segments(&plan.topic)
                .iter()
                .copied()
                .filter(is_faulty),
        );
        self.refill(&plan.topic, &faulty).await?;
        if plan.is_archive_ahead {
            self.advance_queues_past_archive(plan)?;
        }
        Ok(())
    }

    /// Saves a topic's manifest with fresh grace periods, and without the `abandoned` marks that an earlier adoption
    /// may have put on the restored segments.
    async fn restore_manifest(self: &Arc<Self>, plan: &RestorePlan) -> Result<(), Refusal> {
        let mut manifests = self.manifests.lock().await;
        let cached = self.load_manifest(&mut manifests, &plan.topic).await?;
        for segment in &plan.segments {
            cached.manifest.abandoned.remove(&segment.upload_id);
        }
        cached.manifest.expired.clear();
        self.save_manifest(&plan.topic, cached).await
    }

    /// Writes a topic's settings, taken from the manifest, or else from the store, or else from the defaults. All
    /// archived queues are made readable.
    fn restore_settings(&self, plan: &RestorePlan) -> Result<(), Refusal> {
        let queue_count = plan.queues.keys().last().map_or(1, |id| id + 1);
        self.write_topic(&plan.topic, plan.retention_hours, |existing| {
            let mut settings = plan
                .manifest
                .settings
                .clone()
                .or(existing)
                .unwrap_or_else(|| TopicConfig {
                    topic_name: plan.topic.clone(),
                    read_queue_nums: queue_count,
                    write_queue_nums: queue_count,
                    ..TopicConfig::default()
                });
            settings.read_queue_nums = settings.read_queue_nums.max(queue_count);
            Some(settings)
        })
    }

    /// Writes a topic's segment list, losses and low watermark to the journal. A segment whose object is missing stays
    /// listed, so that readers get an error there instead of skipping messages.
    fn restore_segment_list(&self, plan: &RestorePlan) -> Result<(), Refusal> {
        let RestorePlan {
            topic,
            manifest,
            segments,
            ..
        } = plan;
        let mut writer = self.log.writer()?;
        let max_queues = writer.max_queues_per_change();
        let mut entry = self.entry(topic);
        // Remove the store's segments that the archive has deleted for good, or that restored segments replace.
        let mut outdated = entry.segments.to_vec();
        outdated.retain(|segment| segment.to <= manifest.gone_below || overlaps(segments, segment));
        widen_ranges(&mut entry.queues, plan.queues.clone());
        let mut purged = entry
            .purged
            .or_else(|| self.log.tables().low_watermarks.get(topic))
            .unwrap_or_default();
        purged.raise(manifest.purged.clone());
        // A `below` of 0 would mean that the extent of purges is unknown, so no expired message could be recovered.
        // `LOWEST` hides no message.
        purged.below = purged.below.max(LowWatermark::LOWEST);
        // List the first and the last segment even if their objects are missing, because no gap between neighbours
        // would reveal their loss.
        let mut missing_boundaries = manifest.boundary_segments.clone();
        missing_boundaries.retain(|segment| {
            !overlaps(segments, segment)
                && !overlaps(&entry.segments, segment)
                && !entry.retired.contains_key(&segment.upload_id)
        });
        let queues_edit = ArchiveEdit::Queues(entry.queues.into_iter().collect());
        let other_edits = [
            ArchiveEdit::Added(missing_boundaries),
            ArchiveEdit::Purged(purged),
            ArchiveEdit::Lost {
                skipped_to: entry.skipped_to.max(manifest.skipped_to),
                total: entry.lost.max(manifest.lost),
            },
        ];
        // Keep only the losses below each queue's archived end, since new messages will reuse the offsets beyond it.
        let lost_offsets = plan
            .queues
            .iter()
            .flat_map(|(id, offsets)| manifest.losses.within(*id, 0..offsets.end));
        // A listed segment that is restored unchanged overlaps itself, and so is in `outdated`. Do not remove such a
        // segment and add it again: removal briefly retires it, and a crash between two journal records could leave it
        // marked for deletion.
        outdated.retain(|old| {
            segments
                .binary_search_by_key(&(old.from, old.upload_id), |new| (new.from, new.upload_id))
                .is_err()
        });
        write_edits(
            &mut writer,
            topic,
            unlist_edits(outdated)
                .into_iter()
                .chain([queues_edit])
                .chain(
                    segments
                        .chunks(max_queues)
                        .map(|chunk| ArchiveEdit::Added(chunk.to_vec())),
                )
                .chain(other_edits)
                .chain(lost_offsets.map(ArchiveEdit::Skipped)),
        )?;
        if manifest.low_watermark.below > 0 {
            let changes = Change::raise_low_watermark(
                &manifest.low_watermark,
                topic,
                writer.max_queues_per_change(),
            );
            writer.write(changes)?;
        }
        Ok(())
    }

    /// Makes the local queues continue after the archived offsets, if the archive is ahead of the store. A queue cannot
    /// skip offsets, so if it ends at 100 and the archive at 150, the queue drops its entries and restarts at 150. The
    /// archive has the dropped messages too.
    fn advance_queues_past_archive(&self, plan: &RestorePlan) -> Result<(), Refusal> {
        let topic = &plan.topic;
        let mut writer = self.log.writer()?;
        let mut queues = plan.queues.clone();
        let local = next_offsets(&self.store, topic).into_iter();
        widen_ranges(&mut queues, local.map(|(id, next)| (id, next..next)));
        // Record the log range whose messages are now read from the archive. It begins at the start of an earlier
        // restore's range, or else at the topic's last deletion, or else at 0.
        let mut deletions = self.store.queues().deleted_topics().into_iter();
        let deleted_below = deletions.find_map(|(name, below)| (*name == **topic).then_some(below));
        let start = self
            .entry(topic)
            .restored
            .map(|log| log.start)
            .or(deleted_below);
        let log_end = self.log.end();
        write_edits(
            &mut writer,
            topic,
            [ArchiveEdit::Restored(start.unwrap_or(0)..log_end)],
        )?;
        writer.write([Change::MessagesDeleted {
            topic: topic.clone(),
            below: log_end,
        }])?;
        let ends = queue_ends(topic, &queues, writer.max_queues_per_change());
        writer.write(ends)
    }

    fn report_topic(&self, plan: &RestorePlan, report: &mut dyn FnMut(String)) {
        let status = self.topic_status(&plan.topic, None);
        report(format!(
            "{}: {} messages in {} segments, kept for {} hours",
            plan.topic,
            (status.messages - plan.missing_messages).max(0),
            status.segments,
            status.hours
        ));
        let missing_warning = (plan.missing_messages > 0).then(|| {
            format!(
                "no object has {} more messages: run `mqadmin archive verify`",
                plan.missing_messages
            )
        });
        let expired_warning = (status.expired_segments > 0).then(|| {
            format!(
                "{} more segments had expired: see `mqadmin archive recover`",
                status.expired_segments
            )
        });
        for warning in plan
            .warnings
            .iter()
            .chain(&missing_warning)
            .chain(&expired_warning)
        {
            report(format!("  warning: {warning}"));
        }
    }
}
