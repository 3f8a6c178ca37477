//! Brings back the messages of expired segments that are still listed, by lowering their topic's floor.

use std::sync::Arc;

use minimq_archive::{Reader, Topic};
use minimq_protocol::body::{ArchiveRecovery, FullTopic};
use minimq_protocol::internal::attributes::RESERVE_TIME;
use minimq_protocol::name::{DLQ_PREFIX, RETRY_PREFIX};

use crate::base::Refusal;
use crate::state::{ArchiveEdit, ArchivedTopic, Change, LowWatermark, own_hours};

use super::{Archiver, CHECK_CACHE_BYTES, HOUR_MS, SHORT_CALL, write_edits};

/// A time that is chosen for old messages leaves the operator so long to set the right one.
const RESPITE_HOURS: i64 = 24;

impl Archiver {
    /// Takes only messages that the topic's time covers, since others would expire again. `hours` raises that time first.
    pub(crate) async fn recover(
        self: &Arc<Self>,
        topic: &str,
        hours: Option<i64>,
    ) -> Result<ArchiveRecovery, Refusal> {
        let _turn = self.turn.lock().await;
        let mut notes = self.notes.lock().await;
        self.place()?;
        self.confirm_leading().await?;
        let present = self.hours(topic);
        if let Some(hours) = hours {
            if hours < present {
                return Err(Refusal::error(format!(
                    "topic {topic} keeps its messages for {present} hours, and {hours} would be fewer: give a longer time, or none"
                )));
            }
            self.raise_time(topic, hours).await?;
        }
        let mut recovery = ArchiveRecovery::default();
        recovery.hours = self.hours(topic);
        let entry = self.entry(topic);
        if let Some((oldest, floor)) = entry
            .segments
            .first()
            .zip(self.log.tables().floors.get(topic))
        {
            self.check_owner().await?;
            let since_ms = self
                .clock
                .now_ms()
                .saturating_sub(recovery.hours.saturating_mul(HOUR_MS));
            let lowered = self.lowest_floor(topic, &entry, &floor, since_ms).await?;
            let lowest = self.lowest_floor(topic, &entry, &floor, 0).await?;
            recovery.hours_for_all = (lowest.first_offsets != lowered.first_offsets)
                .then(|| self.hours_to_keep(oldest.first_ms));
            recovery.messages = lowered
                .first_offsets
                .iter()
                .map(|(id, first)| floor.first_offset(*id) - first)
                .sum();
            if recovery.messages > 0 {
                // If they expire again, they get a whole grace period.
                let open = self.open_note(&mut notes, topic).await?;
                open.note.expired.retain(|end, _| *end <= lowered.below);
                self.save_note(topic, open).await?;
                let name = topic.to_owned();
                self.blocking(move |archiver| {
                    archiver.lower_floor(&name, &entry, &floor, &lowered)
                })
                .await?;
                self.save_note(topic, open).await?;
                // Messages that expired before their upload may lie between segments.
                self.refill(topic, &[]).await?;
                tracing::warn!(
                    topic,
                    recovery.messages,
                    "expired messages brought back on request"
                );
            }
        }
        self.until_safe().await?;
        Ok(recovery)
    }

    /// The floor, not above the `present` one, that hides only what is purged, unlisted, or older than a time.
    async fn lowest_floor(
        &self,
        name: &str,
        entry: &ArchivedTopic,
        present: &LowWatermark,
        since_ms: i64,
    ) -> Result<LowWatermark, Refusal> {
        let purged = entry.purged.as_ref().unwrap_or(present);
        let reader = Reader::new(self.place()?.clone(), CHECK_CACHE_BYTES);
        let candidates = entry
            .segments
            .iter()
            .filter(|segment| segment.to > purged.below && segment.last_ms >= since_ms);
        let mut floor = present.clone();
        for segment in Vec::from_iter(candidates.take_while(|segment| segment.from < present.below))
        {
            if self.queues_of(name, segment).await?.is_empty() {
                continue;
            }
            floor.below = segment.from.max(purged.below);
            floor.before_ms = since_ms.max(purged.before_ms).min(present.before_ms);
            let topic = Topic {
                name,
                segments: std::slice::from_ref(segment),
            };
            for (id, first) in &mut floor.first_offsets {
                let since = self
                    .call(SHORT_CALL, reader.first_since(topic, *id, since_ms))
                    .await?;
                let start = entry.queues.get(id).map_or(0, |offsets| offsets.start);
                *first = since
                    .unwrap_or(0)
                    .max(start)
                    .max(purged.first_offset(*id))
                    .min(*first);
            }
            break;
        }
        Ok(floor)
    }

    fn lower_floor(
        &self,
        topic: &str,
        planned: &ArchivedTopic,
        from: &LowWatermark,
        to: &LowWatermark,
    ) -> Result<(), Refusal> {
        let mut writer = self.log.writer()?;
        if self.entry(topic).purged != planned.purged
            || self.log.tables().floors.get(topic).as_ref() != Some(from)
        {
            return Err(Refusal::error(format!(
                "topic {topic} has changed meanwhile: repeat the command"
            )));
        }
        let parts = to.split(writer.most_queues()).into_iter();
        writer.write(parts.map(|part| Change::FloorLowered(topic.to_owned(), part)))
    }

    /// A time with which a message does not expire at once.
    pub(super) fn hours_to_keep(&self, stored_ms: i64) -> i64 {
        self.clock.now_ms().saturating_sub(stored_ms).max(0) / HOUR_MS + 1 + RESPITE_HOURS
    }

    /// Gives a topic at least this time, if the topic exists.
    pub(super) async fn raise_time(
        self: &Arc<Self>,
        topic: &str,
        hours: i64,
    ) -> Result<(), Refusal> {
        let name = topic.to_owned();
        self.blocking(move |archiver| {
            archiver.write_topic(&name, hours, |known| {
                known.filter(|_| archiver.hours(&name) < hours)
            })
        })
        .await
    }

    /// Stores what `change` makes of a topic's settings, if anything, with this time.
    pub(super) fn write_topic(
        &self,
        topic: &str,
        hours: i64,
        change: impl FnOnce(Option<FullTopic>) -> Option<FullTopic>,
    ) -> Result<(), Refusal> {
        let mut writer = self.log.writer()?;
        let topics = &self.log.tables().topics;
        let Some(mut settings) = change(topics.entry(topic)) else {
            return Ok(());
        };
        let is_long = hours > self.config.get().store.file_reserved_time;
        // An attribute would keep these from following their group's topics, or `deadLetterReserveTime`.
        let inherits = own_hours(&settings).is_none()
            && (topic.starts_with(RETRY_PREFIX) || topic.starts_with(DLQ_PREFIX));
        if !(is_long && inherits) {
            let attributes = settings.extras.attributes.get_or_insert_default();
            attributes.insert(RESERVE_TIME.key.to_owned(), hours.to_string());
        }
        let listed = if is_long { hours } else { 0 };
        writer.write([Change::Topic(
            topics.version().next(self.clock.now_ms()),
            settings,
        )])?;
        tracing::info!(topic, hours, "time set for the messages in the archive");
        write_edits(&mut writer, topic, [ArchiveEdit::Hours(listed)])
    }
}
