//! Gives an empty or restored store the messages of an archive that a longer log has written. The segments stay where they are: the
//! store gets their list, and its log and queues go on behind them.

mod inventory;
mod plan;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use minimq_archive::Segment;
use minimq_protocol::body::TopicConfig;
use minimq_store::{PhysicalOffset, StoreError, internal};
use tokio::time::Instant;

use crate::base::{Refusal, StartError};
use crate::config::BrokerConfig;
use crate::state::{ArchiveEdit, Change, LowWatermark, Tenure};

use super::relist::{overlaps, queue_ends, unlist, widen};
use super::{Archiver, write_edits};

pub(crate) use inventory::Inventory;
use inventory::StoredTopic;
use plan::Plan;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Progress is reported after so many bytes of padding.
const PADDING_STEP: i64 = 1 << 30;

/// It exists while the list may go further than the log. New messages would then never be archived.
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

/// How many segments have been looked at.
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
    /// Nothing else may use the broker meanwhile, and this waits for the disk. After a failure it may be repeated.
    pub(crate) async fn restore(
        self: &Arc<Self>,
        inventory: Inventory,
        report: &mut dyn FnMut(String),
    ) -> Result<(), Refusal> {
        let log_end = inventory.log_end();
        self.check_room(log_end)?;
        let plans = self.plan_topics(inventory, report).await?;

        let file = unfinished_file(&self.config.get());
        let created = std::fs::File::create(&file).and_then(|file| file.sync_all());
        created.map_err(|error| StoreError::io(&file, "create", error))?;
        self.note_restore(i64::MAX)?;
        self.read_marker().await?;
        self.write_owner(self.put_marker().await?, Tenure::Marked)
            .await?;
        self.tell_purges_from_expiry()?;
        for plan in &plans {
            self.restore_topic(plan).await?;
        }
        while self.log.end() < log_end {
            report(format!(
                "Extending the log by {} bytes",
                log_end - self.log.end()
            ));
            internal::pad_log(&self.store, log_end.min(self.log.end() + PADDING_STEP))?;
        }
        self.log.journal.snapshot()?;
        self.store.log_store().flush()?;
        for plan in &plans {
            self.restore_note(plan).await?;
        }
        self.check_owner().await?;
        std::fs::remove_file(&file).map_err(|error| StoreError::io(&file, "remove", error))?;
        for plan in &plans {
            self.report_topic(plan, report);
        }
        Ok(())
    }

    /// Half of the free space has to stay, or the cleaner could delete the restored log to make room.
    fn check_room(&self, log_end: i64) -> Result<(), Refusal> {
        let needed = (log_end - self.log.end()).saturating_mul(2);
        let room = internal::room(&self.store);
        if needed <= room.max(0) {
            return Ok(());
        }
        Err(Refusal::error(format!(
            "to continue behind the archive, this log needs {needed} free bytes, and the disk has {room}. Restore a newer backup, or \
             move the store away: an empty one needs no room"
        )))
    }

    async fn plan_topics(
        self: &Arc<Self>,
        inventory: Inventory,
        report: &mut dyn FnMut(String),
    ) -> Result<Vec<Plan>, Refusal> {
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
            let fate = match &stored.note {
                Some(note)
                    if note.settings.is_none() && self.log.tables().topics.contains(&topic) =>
                {
                    "was deleted, but this store still has it: see `mqadmin topic delete`"
                }
                Some(note) if note.settings.is_none() => "was deleted, and is not restored",
                Some(note) if note.hours == 0 && !has_segments(note.gone_below) => {
                    "was no longer archived, and is not restored"
                }
                _ if self.has_removed(&topic, &stored) => {
                    "this store has removed its archived messages, so they are not restored"
                }
                _ => {
                    plans.push(self.plan_restore(topic, stored, &mut progress).await?);
                    continue;
                }
            };
            (progress.report)(format!("{topic}: {fate}"));
            progress.advance(stored.objects.len());
        }
        Ok(plans)
    }

    /// Whether the store knows of a deletion or a purge that an outage has kept from the archive.
    fn has_removed(&self, topic: &str, stored: &StoredTopic) -> bool {
        let last = match &stored.note {
            Some(note) => note.boundary_segments.last(),
            None => stored.objects.last(),
        };
        let retired = self.entry(topic).retired;
        let is_retired = |segment: &Segment| retired.contains_key(&segment.upload_id);
        // The outage may have left uploads that were never listed.
        last.is_some_and(is_retired)
            && stored.objects.iter().all(|object| {
                is_retired(object)
                    || internal::is_topic_deleted(&self.store, topic, PhysicalOffset(object.from))
            })
    }

    async fn restore_topic(self: &Arc<Self>, plan: &Plan) -> Result<(), Refusal> {
        self.restore_settings(plan)?;
        self.restore_list(plan)?;
        self.store.log_store().flush()?;
        let is_lost = |segment: &Segment| !overlaps(&plan.segments, segment);
        let lost = Vec::from_iter(
            self.archived
                .segments(&plan.topic)
                .iter()
                .copied()
                .filter(is_lost),
        );
        self.refill(&plan.topic, &lost).await?;
        if plan.is_ahead {
            self.continue_queues(plan)?;
        }
        Ok(())
    }

    async fn restore_note(self: &Arc<Self>, plan: &Plan) -> Result<(), Refusal> {
        let mut notes = self.notes.lock().await;
        let open = self.open_note(&mut notes, &plan.topic).await?;
        for segment in &plan.segments {
            open.note.abandoned.remove(&segment.upload_id);
        }
        open.note.expired.clear();
        self.save_note(&plan.topic, open).await
    }

    fn restore_settings(&self, plan: &Plan) -> Result<(), Refusal> {
        let queues = plan.queues.keys().last().map_or(1, |id| id + 1);
        self.write_topic(&plan.topic, plan.hours, |known| {
            let mut settings = plan.note.settings.clone().or(known).unwrap_or_else(|| {
                TopicConfig {
                    topic_name: plan.topic.clone(),
                    read_queue_nums: queues,
                    write_queue_nums: queues,
                    ..TopicConfig::default()
                }
                .into()
            });
            let base = Arc::make_mut(&mut settings.base);
            base.read_queue_nums = base.read_queue_nums.max(queues);
            Some(settings)
        })
    }

    /// A listed segment whose object is lost stays, so that readers stop at it.
    fn restore_list(&self, plan: &Plan) -> Result<(), Refusal> {
        let Plan {
            topic,
            note,
            segments,
            ..
        } = plan;
        let mut writer = self.log.writer()?;
        let most_queues = writer.most_queues();
        let mut entry = self.entry(topic);
        let mut outdated = entry.segments.to_vec();
        outdated.retain(|segment| segment.to <= note.gone_below || overlaps(segments, segment));
        widen(&mut entry.queues, plan.queues.clone());
        let mut purged = entry
            .purged
            .or_else(|| self.log.tables().floors.get(topic))
            .unwrap_or_default();
        purged.raise(note.purged.clone());
        purged.below = purged.below.max(LowWatermark::LOWEST);
        let mut lost = note.boundary_segments.clone();
        lost.retain(|segment| {
            !overlaps(segments, segment)
                && !overlaps(&entry.segments, segment)
                && !entry.retired.contains_key(&segment.upload_id)
        });
        let queues = ArchiveEdit::Queues(entry.queues.into_iter().collect());
        let edits = [
            ArchiveEdit::Added(lost),
            ArchiveEdit::Purged(purged),
            ArchiveEdit::Lost {
                skipped_to: entry.skipped_to.max(note.skipped_to),
                total: entry.lost.max(note.lost),
            },
        ];
        // New messages take the offsets of those that were dropped behind the archive's end.
        let skipped = plan
            .queues
            .iter()
            .flat_map(|(id, offsets)| note.losses.within(*id, 0..offsets.end));
        // Those that stay are never retired, not even until the next record.
        outdated.retain(|old| {
            segments
                .binary_search_by_key(&(old.from, old.upload_id), |new| (new.from, new.upload_id))
                .is_err()
        });
        write_edits(
            &mut writer,
            topic,
            unlist(outdated)
                .into_iter()
                .chain([queues])
                .chain(
                    segments
                        .chunks(most_queues)
                        .map(|some| ArchiveEdit::Added(some.to_vec())),
                )
                .chain(edits)
                .chain(skipped.map(ArchiveEdit::Skipped)),
        )?;
        if note.low_watermark.below > 0 {
            let changes = Change::raising(&note.low_watermark, topic, writer.most_queues());
            writer.write(changes)?;
        }
        Ok(())
    }

    /// A queue cannot skip offsets, so it drops its entries, which the archive has too, and begins anew.
    fn continue_queues(&self, plan: &Plan) -> Result<(), Refusal> {
        let topic = &plan.topic;
        let mut writer = self.log.writer()?;
        let mut queues = plan.queues.clone();
        let local = internal::next_offsets(&self.store, topic).into_iter();
        widen(&mut queues, local.map(|(id, next)| (id, next..next)));
        let mut deletions = self.store.queues().deleted_topics().into_iter();
        let deleted_below = deletions.find_map(|(name, below)| (*name == **topic).then_some(below));
        let start = self
            .entry(topic)
            .restored
            .map(|log| log.start)
            .or(deleted_below);
        let below = self.log.end();
        write_edits(
            &mut writer,
            topic,
            [ArchiveEdit::Restored(start.unwrap_or(0)..below)],
        )?;
        writer.write([Change::MessagesDeleted {
            topic: topic.clone(),
            below,
        }])?;
        let ends = queue_ends(topic, &queues, writer.most_queues());
        writer.write(ends)
    }

    fn report_topic(&self, plan: &Plan, report: &mut dyn FnMut(String)) {
        let status = self.topic_status(&plan.topic, None);
        report(format!(
            "{}: {} messages in {} segments, kept for {} hours",
            plan.topic,
            (status.messages - plan.absent).max(0),
            status.segments,
            status.hours
        ));
        let absent = (plan.absent > 0).then(|| {
            format!(
                "no object has {} more messages: run `mqadmin archive verify`",
                plan.absent
            )
        });
        let expired = (status.expired_segments > 0).then(|| {
            format!(
                "{} more segments had expired: see `mqadmin archive recover`",
                status.expired_segments
            )
        });
        for warning in plan.warnings.iter().chain(&absent).chain(&expired) {
            report(format!("  warning: {warning}"));
        }
    }
}
