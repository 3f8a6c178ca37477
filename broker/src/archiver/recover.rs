//! Implements `mqadmin archive recover`. During their grace period, expired segments are only hidden by their topic's
//! low watermark. Lowering it makes their messages readable again. Purged messages cannot be recovered.

use std::sync::Arc;

use minimq_archive::{Reader, Topic};
use minimq_protocol::body::{ArchiveRecovery, TopicConfig};
use minimq_protocol::name::{DLQ_PREFIX, RETRY_PREFIX};
use minimq_protocol::settings::attributes::RESERVE_TIME;

use super::{Archiver, CHECK_CACHE_BYTES, HOUR_MS, SHORT_TIMEOUT, write_edits};
use crate::base::Refusal;
use crate::state::{ArchiveEdit, ArchivedTopic, Change, LowWatermark, topic_retention_hours};

/// Added to a retention time that is computed from the age of old messages, so that they do not expire again before the
/// operator has chosen a permanent value.
const MARGIN_HOURS: i64 = 24;

impl Archiver {
    /// Recovers the messages that expired under a shorter retention time than the topic has now. Messages that are too
    /// old for the new retention time stay hidden, since they would expire again. If given, `hours` raises the
    /// retention time first.
    pub(crate) async fn recover(
        self: &Arc<Self>,
        topic: &str,
        hours: Option<i64>,
    ) -> Result<ArchiveRecovery, Refusal> {
        let _write_guard = self.write_lock.lock().await;
        let mut manifests = self.manifests.lock().await;
        // Fail if this broker has no archive.
        self.storage()?;
        self.confirm_leading().await?;
        let current_hours = self.retention_hours(topic);
        if let Some(hours) = hours {
            if hours < current_hours {
                return Err(Refusal::error(format!(
                    "topic {topic} keeps its messages for {current_hours} hours, and {hours} would be fewer: give a \
                     longer time, or none"
                )));
            }
            self.raise_retention(topic, hours).await?;
        }
        let mut recovery = ArchiveRecovery::default();
        recovery.hours = self.retention_hours(topic);
        let entry = self.entry(topic);
        if let Some((oldest_segment, watermark)) = entry
            .segments
            .first()
            .zip(self.log.tables().low_watermarks.get(topic))
        {
            self.check_owner().await?;
            let since_ms = self
                .clock
                .now_ms()
                .saturating_sub(recovery.hours.saturating_mul(HOUR_MS));
            let lowered = self
                .lowest_watermark(topic, &entry, &watermark, since_ms)
                .await?;
            // If a longer retention time would recover more, tell the operator that time.
            let without_age_limit = self.lowest_watermark(topic, &entry, &watermark, 0).await?;
            recovery.hours_for_all = (without_age_limit.first_offsets != lowered.first_offsets)
                .then(|| self.hours_to_keep(oldest_segment.first_ms));
            recovery.messages = lowered
                .first_offsets
                .iter()
                .map(|(id, first)| watermark.first_offset(*id) - first)
                .sum();
            if recovery.messages > 0 {
                // Clear the elapsed grace time of the recovered range, so that these messages get a whole new grace
                // period if they expire again.
                let cached = self.load_manifest(&mut manifests, topic).await?;
                cached
                    .manifest
                    .expired
                    .retain(|end, _| *end <= lowered.below);
                self.save_manifest(topic, cached).await?;
                let name = topic.to_owned();
                self.run_blocking(move |archiver| {
                    archiver.lower_watermark(&name, &entry, &watermark, &lowered)
                })
                .await?;
                // Save again, now with the lowered watermark.
                self.save_manifest(topic, cached).await?;
                // Messages that expired before their upload leave gaps between segments. Upload those that the commit
                // log still has.
                let no_faulty_segments = &[];
                self.refill(topic, no_faulty_segments).await?;
                tracing::warn!(
                    topic,
                    recovery.messages,
                    "expired messages brought back on request"
                );
            }
        }
        self.wait_until_durable().await?;
        Ok(recovery)
    }

    /// Computes how far the `current` low watermark can be lowered, without changing anything. Messages stay hidden if
    /// they are purged, are in no segment of `entry`, or were stored before `since_ms`. A `since_ms` of 0 sets no age
    /// limit.
    async fn lowest_watermark(
        &self,
        name: &str,
        entry: &ArchivedTopic,
        current: &LowWatermark,
        since_ms: i64,
    ) -> Result<LowWatermark, Refusal> {
        // Earlier releases keep no record of purges. Any hidden message may then have been purged, so treat all as
        // purged.
        let purged = entry.purged.as_ref().unwrap_or(current);
        let reader = Reader::new(self.storage()?.clone(), CHECK_CACHE_BYTES);
        let candidates = entry
            .segments
            .iter()
            .filter(|segment| segment.to > purged.below && segment.last_ms >= since_ms);
        let mut watermark = current.clone();
        // The oldest readable candidate determines the new watermark.
        for segment in Vec::from_iter(candidates.take_while(|segment| segment.from < current.below))
        {
            // A missing or damaged segment has no queues.
            if self.queues_of(name, segment).await?.is_empty() {
                continue;
            }
            watermark.below = segment.from.max(purged.below);
            watermark.before_ms = since_ms.max(purged.before_ms).min(current.before_ms);
            let topic = Topic {
                name,
                segments: std::slice::from_ref(segment),
            };
            // Move each queue's start back to its first message since `since_ms`, but never to a message that is purged
            // or was not archived.
            for (id, first) in &mut watermark.first_offsets {
                let first_since = self
                    .with_timeout(SHORT_TIMEOUT, reader.first_since(topic, *id, since_ms))
                    .await?;
                let archive_start = entry.queues.get(id).map_or(0, |offsets| offsets.start);
                *first = first_since
                    .unwrap_or(0)
                    .max(archive_start)
                    .max(purged.first_offset(*id))
                    .min(*first);
            }
            break;
        }
        Ok(watermark)
    }

    /// Persists the watermark `lowered`. Refuses if a purge or expiry has happened since `expected_entry` and
    /// `expected_watermark` were read.
    fn lower_watermark(
        &self,
        topic: &str,
        expected_entry: &ArchivedTopic,
        expected_watermark: &LowWatermark,
        lowered: &LowWatermark,
    ) -> Result<(), Refusal> {
        let mut writer = self.log.writer()?;
        if self.entry(topic).purged != expected_entry.purged
            || self.log.tables().low_watermarks.get(topic).as_ref() != Some(expected_watermark)
        {
            return Err(Refusal::error(format!(
                "topic {topic} has changed meanwhile: repeat the command"
            )));
        }
        let parts = lowered.split(writer.max_queues_per_change()).into_iter();
        writer.write(parts.map(|part| Change::LowWatermarkLowered(topic.to_owned(), part)))
    }

    /// A retention time under which a message stored at `stored_ms` does not expire at once.
    pub(super) fn hours_to_keep(&self, stored_ms: i64) -> i64 {
        self.clock.now_ms().saturating_sub(stored_ms).max(0) / HOUR_MS + 1 + MARGIN_HOURS
    }

    /// Does nothing if the topic does not exist, or already keeps its messages for at least `hours`.
    pub(super) async fn raise_retention(
        self: &Arc<Self>,
        topic: &str,
        hours: i64,
    ) -> Result<(), Refusal> {
        let name = topic.to_owned();
        self.run_blocking(move |archiver| {
            archiver.write_topic(&name, hours, |existing| {
                existing.filter(|_| archiver.retention_hours(&name) < hours)
            })
        })
        .await
    }

    /// Sets a topic's retention time to `hours`, normally in two places: the topic's attribute `reserve.time`, and the
    /// archive table.
    ///
    /// `change` gets the topic's current settings, or `None` if the topic does not exist. It returns the settings to
    /// store, or `None` to write nothing.
    pub(super) fn write_topic(
        &self,
        topic: &str,
        hours: i64,
        change: impl FnOnce(Option<TopicConfig>) -> Option<TopicConfig>,
    ) -> Result<(), Refusal> {
        let mut writer = self.log.writer()?;
        let topics = &self.log.tables().topics;
        let Some(mut settings) = change(topics.get(topic).as_deref().cloned()) else {
            return Ok(());
        };
        let needs_archive = hours > self.config.get().store.file_reserved_time;
        // A retry or dead-letter topic without the attribute `reserve.time` inherits its retention from its group's
        // topics or from `deadLetterReserveTime`. Setting the attribute would end the inheritance, so if such a topic
        // is archived, only the archive table gets the time.
        let inherits = topic_retention_hours(&settings).is_none()
            && (topic.starts_with(RETRY_PREFIX) || topic.starts_with(DLQ_PREFIX));
        if !(needs_archive && inherits) {
            let attributes = settings.attributes.get_or_insert_default();
            attributes.insert(RESERVE_TIME.key.to_owned(), hours.to_string());
        }
        // 0 means that the topic is not archived.
        let archive_hours = if needs_archive { hours } else { 0 };
        writer.write([Change::Topic(
            topics.version().next(self.clock.now_ms()),
            settings.into(),
        )])?;
        tracing::info!(topic, hours, "time set for the messages in the archive");
        write_edits(
            &mut writer,
            topic,
            [ArchiveEdit::RetentionHours(archive_hours)],
        )
    }
}
