//! While an object is lost, the part of it that the log still has is uploaded again. If the object returns, it overlaps that upload
//! and cannot be listed. Its beginning then becomes a segment of its own.

use std::sync::Arc;

use minimq_archive::{Segment, copy_prefix};

use crate::base::Refusal;

use super::{Archiver, LONG_CALL, SHORT_CALL};

impl Archiver {
    /// Returns the number of new segments. The caller has the turn, and owns the archive.
    pub(super) async fn list_beginnings(
        self: &Arc<Self>,
        topic: &str,
        objects: &[Segment],
    ) -> Result<i64, Refusal> {
        let listed = self.archived.segments(topic);
        let mut count = 0;
        for object in objects {
            let Some(next) = listed.get(listed.partition_point(|known| known.to <= object.from))
            else {
                continue;
            };
            let begins_in_gap = object.from < next.from && next.from < object.to;
            if !begins_in_gap || next.from <= self.log.tables().floors.below(topic) {
                continue;
            }
            let Some(beginning) = self.store_beginning(topic, object, next.from).await? else {
                continue;
            };
            let objects = [objects, &[beginning]].concat();
            let repair = self.plan_repair(topic, &objects).await?;
            if repair.found.contains(&beginning) {
                self.blocking(move |archiver| archiver.write_repair(repair))
                    .await?;
                count += 1;
            } else {
                self.call(SHORT_CALL, self.place()?.delete(&beginning.name(topic)))
                    .await?;
            }
        }
        Ok(count)
    }

    /// Copies an object's records below a log offset to a new one. `None` if the object is missing or damaged.
    async fn store_beginning(
        &self,
        topic: &str,
        object: &Segment,
        below: i64,
    ) -> Result<Option<Segment>, Refusal> {
        let Some(whole) = self.describe(topic, object).await? else {
            return Ok(None);
        };
        let copy = copy_prefix(self.place()?, &whole, below, fastrand::u64(..));
        let Ok((bytes, beginning)) = self.read(LONG_CALL, copy).await? else {
            return Ok(None);
        };
        self.store_object(&beginning.name(topic), vec![bytes])
            .await?;
        self.check_owner().await?;
        Ok(Some(beginning))
    }
}
