//! The first step of expiry in the archive: raises a topic's low watermark past the segments that are older than its
//! retention time.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_archive::Segment;

use crate::base::Refusal;
use crate::retention::{count_below, log_expiry};
use crate::state::{Change, LowWatermark};

use super::{Archiver, HOUR_MS};

impl Archiver {
    /// The last of the consecutive expired segments at the topic's start. `None` if there is none, or if the low
    /// watermark has already passed it.
    fn last_expired(&self, topic: &str) -> Option<Segment> {
        // Nothing expires while the broker distrusts its wall clock.
        let ages = self.log.expiry_clock.ages().ok()?;
        // If `fileReservedTime` was lowered, the former, longer value may still apply to the oldest messages.
        let retention_ms = self
            .retention_hours(topic)
            .max(self.log.former_retention_hours(topic))
            .saturating_mul(HOUR_MS);
        let segments = self.archived.segments(topic);
        let last = segments
            .iter()
            // A segment with a future timestamp was written under a wrong clock. Its age is unknown, so it expires with
            // the next segment that has a valid time.
            .filter(|segment| segment.last_ms <= ages.now_ms)
            .take_while(|segment| {
                ages.age_ms(segment.from..segment.to, segment.last_ms) > retention_ms
            })
            .last()?;
        (last.to > self.log.tables().low_watermarks.log_offset(topic)).then_some(*last)
    }

    /// The next offset of each queue after a segment. If the segment is missing or damaged, falls back to the start
    /// offsets of the next segment, or, if none follows, to the queue ends in the archive's table.
    async fn offsets_after(
        &self,
        topic: &str,
        segment: &Segment,
    ) -> Result<BTreeMap<i32, i64>, Refusal> {
        let mut queues = self.queues_of(topic, segment).await?;
        if queues.is_empty() {
            let entry = self.entry(topic);
            if let Some(next) = entry.segments.iter().find(|next| next.from >= segment.to) {
                let next_queues = self.queues_of(topic, next).await?.into_iter();
                return Ok(next_queues
                    .map(|(id, offsets)| (id, offsets.start))
                    .collect());
            }
            queues = entry.queues;
        }
        Ok(queues
            .into_iter()
            .map(|(id, offsets)| (id, offsets.end))
            .collect())
    }

    /// Expires the topic's old segments. This works even if the topic has no retention time of its own
    /// (`reserve.time`), or if segments are damaged.
    pub(super) async fn raise_low_watermark(self: &Arc<Self>, topic: &str) -> Result<(), Refusal> {
        // Do nothing until this broker has the current catalog, which may have a longer retention time.
        if !self.log.catch_up.is_current() {
            return Ok(());
        }
        let Some(last) = self.last_expired(topic) else {
            return Ok(());
        };
        let low_watermark = LowWatermark {
            below: last.to,
            before_ms: last.last_ms,
            first_offsets: self.offsets_after(topic, &last).await?,
        };
        let topic = topic.to_owned();
        self.run_blocking(move |archiver| {
            let mut writer = archiver.log.writer()?;
            // Meanwhile the retention time may have been raised, or the topic deleted.
            if archiver.last_expired(&topic) != Some(last) {
                return Ok(());
            }
            let changes =
                Change::raise_low_watermark(&low_watermark, &topic, writer.max_queues_per_change());
            let expired_messages = count_below(&archiver.store, &topic, &low_watermark);
            writer.write(changes)?;
            log_expiry(&archiver.log, &topic, expired_messages);
            Ok(())
        })
        .await
    }
}
