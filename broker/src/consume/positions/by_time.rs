//! Finds the exact queue offset for a store time. The store's own search returns only the nearest message, as RocketMQ
//! 4.x does.

use minimq_store::{QueueOffset, StoreError};

use super::Positions;

impl Positions {
    /// The offset of the first message that was stored at or after a time, or else the end of the queue.
    pub(crate) fn first_offset_at_or_after(
        &self,
        topic: &str,
        queue_id: i32,
        time_ms: i64,
    ) -> Result<i64, StoreError> {
        let reader = self.store.reader();
        let queue = self.store.reader().tiered_queue(topic, queue_id);
        // Read the local start before searching the archive, because the log cleaner may meanwhile move the boundary
        // between the local log and the archive.
        let mut low = queue.local().start.max(0);
        if let Some(offset) = queue.archived_since(time_ms)? {
            return Ok(offset);
        }
        let mut high = reader.max_offset(topic, queue_id).get();
        while low < high {
            let middle = low + (high - low) / 2;
            // A damaged message has no store time, so the next intact message decides.
            let stored_ms = (middle..high)
                .find_map(|offset| {
                    reader
                        .store_time(topic, queue_id, QueueOffset(offset))
                        .transpose()
                })
                .transpose()?;
            if stored_ms.is_some_and(|stored_ms| stored_ms < time_ms) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }

    /// The offset of the last message that was stored at or before a time, or else the start of the queue.
    pub(crate) fn last_offset_at_or_before(
        &self,
        topic: &str,
        queue_id: i32,
        time_ms: i64,
    ) -> Result<i64, StoreError> {
        let start = self.first_offset(topic, queue_id);
        let next = self.first_offset_at_or_after(topic, queue_id, time_ms.saturating_add(1))?;
        Ok(start.max(next - 1))
    }
}
