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
        let next = match self.first_ending_after(topic, 0, queue_id, offset).await? {
            Some((_, opened)) if opened.index.starts_at_or_before(queue_id, offset) => {
                return Ok(None);
            }
            Some((number, _)) => number,
            None => topic.segments.len(),
        };
        let Some(previous) = topic.segments[..next].last() else {
            return Ok(Some(Gap::AtStart));
        };
        // The queue's last message before the gap may be in a much earlier segment.
        let last = self
            .loader
            .open(topic.name, previous)
            .await?
            .index
            .end_of(queue_id)
            - 1;
        Ok(Some(
            match self.first_ending_after(topic, 0, queue_id, last).await? {
                Some((number, opened))
                    if number > 0 || opened.index.starts_at_or_before(queue_id, last) =>
                {
                    Gap::After(topic.segments[number].to)
                }
                _ => Gap::AtStart,
            },
        ))
    }
}
