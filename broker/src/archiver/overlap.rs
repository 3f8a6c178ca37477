//! Recovers messages from an archive segment that was lost and has been put back. While it was lost, the part that the
//! commit log still had was uploaded again. The returned segment overlaps that upload, so it cannot rejoin the topic's
//! segment list. Instead, its non-overlapping prefix is copied into a new segment.

use std::sync::Arc;

use minimq_archive::{Segment, copy_prefix};

use crate::base::Refusal;

use super::{Archiver, LONG_TIMEOUT, SHORT_TIMEOUT};

impl Archiver {
    /// Adds the prefixes of overlapping `objects` to the segment list, and returns the number of new segments. The
    /// caller must hold `write_lock` and own the archive.
    pub(super) async fn recover_prefixes(
        self: &Arc<Self>,
        topic: &str,
        objects: &[Segment],
    ) -> Result<i64, Refusal> {
        let listed = self.archived.segments(topic);
        let mut count = 0;
        for object in objects {
            let Some(next) =
                listed.get(listed.partition_point(|segment| segment.to <= object.from))
            else {
                continue;
            };
            // `from..to` is a segment's commit log range. The object must begin in a gap of the list and reach into the
            // next listed segment, and that gap must not have expired.
            let begins_in_gap = object.from < next.from && next.from < object.to;
            if !begins_in_gap || next.from <= self.log.tables().low_watermarks.log_offset(topic) {
                continue;
            }
            let Some(prefix) = self.upload_prefix(topic, object, next.from).await? else {
                continue;
            };
            // List the copy if its queue offsets fit between its neighbours. Otherwise delete it again.
            let objects = [objects, &[prefix]].concat();
            let repair = self.plan_repair(topic, &objects).await?;
            if repair.found.contains(&prefix) {
                self.run_blocking(move |archiver| archiver.write_repair(repair))
                    .await?;
                count += 1;
            } else {
                self.with_timeout(SHORT_TIMEOUT, self.storage()?.delete(&prefix.name(topic)))
                    .await?;
            }
        }
        Ok(count)
    }

    /// Copies an object's records below a log offset to a new segment. Returns `None` if the object is missing or
    /// corrupt.
    async fn upload_prefix(
        &self,
        topic: &str,
        object: &Segment,
        below: i64,
    ) -> Result<Option<Segment>, Refusal> {
        let Some(original) = self.describe(topic, object).await? else {
            return Ok(None);
        };
        let copy = copy_prefix(self.storage()?, &original, below, fastrand::u64(..));
        let Ok((bytes, prefix)) = self.read_with_timeout(LONG_TIMEOUT, copy).await? else {
            return Ok(None);
        };
        self.store_object(&prefix.name(topic), vec![bytes]).await?;
        self.check_owner().await?;
        Ok(Some(prefix))
    }
}
