//! Finds out whether a queue offset lies in a *gap*, which is a range of offsets that no segment covers.

use std::io;

use super::{Reader, Topic};

/// Where a gap lies in the commit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// Before the queue's first archived message.
    AtStart,
    /// The gap follows the segment that ends at this log offset. That segment has the queue's last message before the
    /// gap.
    After(i64),
}

impl Reader {
    /// Returns the gap in which a queue offset lies, or `None` if a segment covers the offset. A covered offset may
    /// still lack its message, because damaged messages are left out of segments.
    pub async fn gap_at(
        &self,
        topic: Topic<'_>,
        queue_id: i32,
        offset: i64,
    ) -> io::Result<Option<Gap>> {
        let search_start = 0;
        // Only the first segment in which the queue ends after `offset` can cover the offset.
        let next_position = match self
            .first_ending_after(topic, search_start, queue_id, offset)
            .await?
        {
            Some((_, opened)) if opened.index.starts_at_or_before(queue_id, offset) => {
                return Ok(None);
            }
            Some((position, _)) => position,
            None => topic.segments.len(),
        };
        let Some(previous) = topic.segments[..next_position].last() else {
            return Ok(Some(Gap::AtStart));
        };
        // The previous segment knows where the queue ended before the gap, but may have no record of the queue. So
        // search again, for the segment with the last message before the gap.
        let last_before_gap = self
            .loader
            .open(topic.name, previous)
            .await?
            .index
            .end_of(queue_id)
            - 1;
        Ok(Some(
            match self
                .first_ending_after(topic, search_start, queue_id, last_before_gap)
                .await?
            {
                Some((position, opened))
                    if position > 0
                        || opened.index.starts_at_or_before(queue_id, last_before_gap) =>
                {
                    Gap::After(topic.segments[position].to)
                }
                // The last message before the gap is older than the first segment, or does not exist.
                _ => Gap::AtStart,
            },
        ))
    }
}
