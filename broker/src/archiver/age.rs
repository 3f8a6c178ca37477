//! Decides which segments are older than their topic's time, and moves the topic's floor past them.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_archive::Segment;

use crate::base::Refusal;
use crate::retention::{count_below, log_expiry};
use crate::state::{Change, LowWatermark};

use super::{Archiver, HOUR_MS};

impl Archiver {
    /// The last of the segments at a topic's start that are older than its time, unless the floor has passed it.
    fn last_expired(&self, topic: &str) -> Option<Segment> {
        let ages = self.log.expiry_clock.ages().ok()?;
        let kept_ms = self
            .hours(topic)
            .max(self.log.former_hours(topic))
            .saturating_mul(HOUR_MS);
        let segments = self.archived.segments(topic);
        let last = segments
            .iter()
            // A segment from the future had a wrong clock. It is older than those behind it, and goes with them.
            .filter(|segment| segment.last_ms <= ages.now_ms)
            .take_while(|segment| ages.age_ms(segment.from..segment.to, segment.last_ms) > kept_ms)
            .last()?;
        (last.to > self.log.tables().floors.below(topic)).then_some(*last)
    }

    /// Where each queue goes on after a segment. If that is damaged, the next one or the list tells.
    async fn offsets_after(
        &self,
        topic: &str,
        segment: &Segment,
    ) -> Result<BTreeMap<i32, i64>, Refusal> {
        let mut queues = self.queues_of(topic, segment).await?;
        if queues.is_empty() {
            let entry = self.entry(topic);
            if let Some(next) = entry.segments.iter().find(|next| next.from >= segment.to) {
                let later = self.queues_of(topic, next).await?.into_iter();
                return Ok(later.map(|(id, offsets)| (id, offsets.start)).collect());
            }
            queues = entry.queues;
        }
        Ok(queues
            .into_iter()
            .map(|(id, offsets)| (id, offsets.end))
            .collect())
    }

    /// Moves the floor by whole segments. That also works for topics without the attribute, and past damaged segments.
    pub(super) async fn raise_floor(self: &Arc<Self>, topic: &str) -> Result<(), Refusal> {
        // The catalog may have a longer time.
        if !self.log.catch_up.is_current() {
            return Ok(());
        }
        let Some(last) = self.last_expired(topic) else {
            return Ok(());
        };
        let floor = LowWatermark {
            below: last.to,
            before_ms: last.last_ms,
            first_offsets: self.offsets_after(topic, &last).await?,
        };
        let topic = topic.to_owned();
        self.blocking(move |archiver| {
            let mut writer = archiver.log.writer()?;
            // The topic may have got a longer time meanwhile, or have been deleted.
            if archiver.last_expired(&topic) != Some(last) {
                return Ok(());
            }
            let changes = Change::raising(&floor, &topic, writer.most_queues());
            let count = count_below(&archiver.store, &topic, &floor);
            writer.write(changes)?;
            log_expiry(&archiver.log, &topic, count);
            Ok(())
        })
        .await
    }
}
