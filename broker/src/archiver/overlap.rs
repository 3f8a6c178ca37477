//! Recovers messages from a missing segment that has come back, but overlaps a listed one. Listed segments must not
//! overlap.
//!
//! Suppose that segment 100..300 goes missing while the commit log still has 200..300, so the broker uploads that part
//! again. If the missing object is then restored, it overlaps the new upload and cannot rejoin the list. Instead, its
//! prefix 100..200 is copied into a new segment.

use std::sync::Arc;

use minimq_archive::{Segment, copy_prefix};

use crate::base::Refusal;

use super::{Archiver, LONG_TIMEOUT, SHORT_TIMEOUT};

impl Archiver {
    /// Recovers the prefix of each of the stored `objects` that overlaps a listed segment, and returns the number of
    /// segments added to the list. The caller must hold `write_lock`, and this broker must be the archive's owner.
    pub(super) async fn recover_prefixes(
        self: &Arc<Self>,
        topic: &str,
        objects: &[Segment],
    ) -> Result<i64, Refusal> {
        let listed = self.archived.segments(topic);
        let mut recovered_count = 0;
        for object in objects {
            let Some(next_listed) =
                listed.get(listed.partition_point(|segment| segment.to <= object.from))
            else {
                continue;
            };
            let begins_in_gap = object.from < next_listed.from && next_listed.from < object.to;
            // A prefix that lies wholly below the low watermark has only hidden messages.
            if !begins_in_gap
                || next_listed.from <= self.log.tables().low_watermarks.log_offset(topic)
            {
                continue;
            }
            let Some(prefix) = self.upload_prefix(topic, object, next_listed.from).await? else {
                continue;
            };
            let objects_with_prefix = [objects, &[prefix]].concat();
            let repair = self.plan_repair(topic, &objects_with_prefix).await?;
            if repair.found.contains(&prefix) {
                self.run_blocking(move |archiver| archiver.write_repair(repair))
                    .await?;
                recovered_count += 1;
            } else {
                self.with_timeout(SHORT_TIMEOUT, self.storage()?.delete(&prefix.name(topic)))
                    .await?;
            }
        }
        Ok(recovered_count)
    }

    /// Copies an object's records below a log offset to a new segment. Returns `None` if the object is missing or
    /// damaged.
    async fn upload_prefix(
        &self,
        topic: &str,
        object: &Segment,
        below: i64,
    ) -> Result<Option<Segment>, Refusal> {
        let Some(original) = self.describe(topic, object).await? else {
            return Ok(None);
        };
        let (storage, upload_id) = (self.storage()?, fastrand::u64(..));
        let copy = copy_prefix(storage, &original, below, upload_id);
        let Ok((bytes, prefix)) = self.read_with_timeout(LONG_TIMEOUT, copy).await? else {
            return Ok(None);
        };
        self.store_object(&prefix.name(topic), vec![bytes]).await?;
        // Fail if another broker has taken over the archive during the upload.
        self.check_owner().await?;
        Ok(Some(prefix))
    }
}
