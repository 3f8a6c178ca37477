//! Finds out why the archive (tiered storage) has no message at a queue offset.
//!
//! A topic is archived as a list of segments, each covering a range of the commit log. A missing message either lies in
//! a gap that no segment covers, or lies within a segment that omitted it as corrupt.

use std::io;

use super::{Reader, Topic};

/// The position in the commit log of messages that no segment contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// Before the queue's first archived message.
    AtStart,
    /// After the segment that ends at this log offset.
    After(i64),
}

impl Reader {
    /// Returns the gap in which a queue offset lies, or `None` if a segment covers the offset.
    pub async fn gap_at(
        &self,
        topic: Topic<'_>,
        queue_id: i32,
        offset: i64,
    ) -> io::Result<Option<Gap>> {
        // Search from segment 0 for the first segment in which the queue ends after `offset`. If the queue's range in
        // that segment starts at or before `offset`, the segment covers it.
        let next_segment = match self.first_ending_after(topic, 0, queue_id, offset).await? {
            Some((_, opened)) if opened.index.starts_at_or_before(queue_id, offset) => {
                return Ok(None);
            }
            Some((position, _)) => position,
            None => topic.segments.len(),
        };
        let Some(previous) = topic.segments[..next_segment].last() else {
            return Ok(Some(Gap::AtStart));
        };
        // The gap follows the segment with the queue's last message before `offset`. `previous` may have no message of
        // this queue, but its index still records where the queue ended. Take the last message's offset from there,
        // then search for the segment that holds it.
        let last_before_gap = self
            .loader
            .open(topic.name, previous)
            .await?
            .index
            .end_of(queue_id)
            - 1;
        Ok(Some(
            match self
                .first_ending_after(topic, 0, queue_id, last_before_gap)
                .await?
            {
                Some((position, opened))
                    if position > 0
                        || opened.index.starts_at_or_before(queue_id, last_before_gap) =>
                {
                    Gap::After(topic.segments[position].to)
                }
                // That message is older than the first segment, or does not exist.
                _ => Gap::AtStart,
            },
        ))
    }
}
