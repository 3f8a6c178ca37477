//! Classifies a queue offset for which the archive has no message. Either it lies in a gap between segments (the
//! archive's objects, each covering a range of the commit log), or it lies within a segment, which omitted the record
//! as corrupt.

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
    /// The gap in which a queue offset lies. `None`: it lies within a segment.
    pub async fn gap_at(
        &self,
        topic: Topic<'_>,
        queue_id: i32,
        offset: i64,
    ) -> io::Result<Option<Gap>> {
        // Find the first segment in which the queue ends after `offset`. If the queue also starts there at or before
        // `offset`, there is no gap.
        let next_segment = match self.first_ending_after(topic, 0, queue_id, offset).await? {
            Some((_, opened)) if opened.index.starts_at_or_before(queue_id, offset) => {
                return Ok(None);
            }
            Some((number, _)) => number,
            None => topic.segments.len(),
        };
        let Some(previous) = topic.segments[..next_segment].last() else {
            return Ok(Some(Gap::AtStart));
        };
        // The gap follows the segment with the queue's last message before `offset`. That need not be `previous`: each
        // index stores the end offsets of all queues, even of those without a record in its segment.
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
                Some((number, opened))
                    if number > 0
                        || opened.index.starts_at_or_before(queue_id, last_before_gap) =>
                {
                    Gap::After(topic.segments[number].to)
                }
                // That message is older than the first segment, or does not exist.
                _ => Gap::AtStart,
            },
        ))
    }
}
