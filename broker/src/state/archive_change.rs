//! The changes of the archive's list, and their bytes. `broker/store/README.md` has the format.

use std::ops::Range;

use minimq_archive::{QueueRange, Segment};

use super::change::{Change, In, Out};
use super::floors::LowWatermark;

/// Which archive the list describes. Only a broker set whose id is in the archive's marker may write there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) id: u64,
    pub(crate) tenure: Tenure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tenure {
    /// The marker may not be written yet.
    Claimed = 0,
    /// The marker is written, so a place without it is the wrong one.
    Marked = 1,
    /// This log comes from a backup. The broker that it was taken from may still use the archive.
    Restored = 2,
}

impl Owner {
    pub(super) fn encode<'r, 'o>(&self, out: &'r mut Out<'o>) -> &'r mut Out<'o> {
        out.number(self.id as i64).number(self.tenure as i64)
    }

    pub(super) fn decode(read: &mut In<'_, '_>) -> Option<Self> {
        let id = read.number()? as u64;
        let tenure = match read.number()? {
            0 => Tenure::Claimed,
            1 => Tenure::Marked,
            2 => Tenure::Restored,
            _ => return None,
        };
        Some(Self { id, tenure })
    }
}

/// A change of one topic's entry.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ArchiveEdit {
    /// In a snapshot: the whole entry follows.
    Cleared,
    Hours(i64),
    /// Sets the archived offsets of some queues.
    Queues(Vec<(i32, Range<i64>)>),
    Added(Vec<Segment>),
    /// Nobody reads these segments any more.
    Retired(Vec<Segment>),
    /// The objects of the retired segments with these marks are gone.
    Deleted(Vec<u64>),
    Lost {
        skipped_to: i64,
        total: i64,
    },
    /// These offsets are among the lost ones, so readers skip them.
    Skipped(QueueRange),
    /// The archive has them again.
    Regained(QueueRange),
    /// Messages below this floor never come back.
    Purged(LowWatermark),
    /// A restore has dropped the topic's messages in this part of the log from the queues, because the archive has them and later ones.
    Restored(Range<i64>),
}

impl ArchiveEdit {
    /// The changes for these edits. None is longer than one with `most_queues` offsets may be.
    pub(crate) fn changes(
        topic: &str,
        edits: impl IntoIterator<Item = Self>,
        most_queues: usize,
    ) -> impl Iterator<Item = Change> {
        let parts = edits
            .into_iter()
            .flat_map(move |edit| edit.split(most_queues.div_ceil(2)));
        parts.map(|edit| Change::Archive {
            topic: topic.to_owned(),
            edit,
        })
    }

    fn split(self, most: usize) -> Vec<Self> {
        fn parts<T: Clone>(
            items: &[T],
            most: usize,
            edit: fn(Vec<T>) -> ArchiveEdit,
        ) -> Vec<ArchiveEdit> {
            items.chunks(most).map(|part| edit(part.to_vec())).collect()
        }
        match self {
            Self::Queues(queues) => parts(&queues, most, Self::Queues),
            Self::Added(segments) => parts(&segments, most, Self::Added),
            Self::Retired(segments) => parts(&segments, most, Self::Retired),
            Self::Deleted(marks) => parts(&marks, most, Self::Deleted),
            Self::Purged(floor) => floor.split(most).into_iter().map(Self::Purged).collect(),
            Self::Skipped(_)
            | Self::Regained(_)
            | Self::Restored(_)
            | Self::Cleared
            | Self::Hours(_)
            | Self::Lost { .. } => vec![self],
        }
    }

    pub(super) fn encode<'r, 'o>(&self, out: &'r mut Out<'o>) -> &'r mut Out<'o> {
        match self {
            Self::Purged(_) | Self::Skipped(_) | Self::Regained(_) => {
                unreachable!("it is stored in disguise")
            }
            Self::Restored(log) => out.number(7).number(log.start).number(log.end),
            Self::Cleared => out.number(0),
            Self::Hours(hours) => out.number(1).number(*hours),
            Self::Queues(queues) => out.number(2).list(queues.iter(), |out, (id, offsets)| {
                out.number((*id).into())
                    .number(offsets.start)
                    .number(offsets.end)
            }),
            Self::Added(segments) => encode_segments(out.number(3), segments),
            Self::Retired(segments) => encode_segments(out.number(4), segments),
            Self::Deleted(marks) => out
                .number(5)
                .list(marks.iter(), |out, mark| out.number(*mark as i64)),
            Self::Lost { skipped_to, total } => out.number(6).number(*skipped_to).number(*total),
        }
    }

    pub(super) fn decode(read: &mut In<'_, '_>) -> Option<Self> {
        Some(match read.number()? {
            0 => Self::Cleared,
            1 => Self::Hours(read.number()?),
            2 => Self::Queues(
                read.list(|read| Some((read.small()?, read.number()?..read.number()?)))?,
            ),
            3 => Self::Added(read.list(decode_segment)?),
            4 => Self::Retired(read.list(decode_segment)?),
            5 => Self::Deleted(read.list(|read| Some(read.number()? as u64))?),
            6 => Self::Lost {
                skipped_to: read.number()?,
                total: read.number()?,
            },
            7 => Self::Restored(read.number()?..read.number()?),
            _ => return None,
        })
    }
}

fn encode_segments<'r, 'o>(out: &'r mut Out<'o>, segments: &[Segment]) -> &'r mut Out<'o> {
    out.list(segments.iter(), |out, segment| {
        out.number(segment.from)
            .number(segment.to)
            .number(segment.upload_id as i64)
            .number(segment.first_ms)
            .number(segment.last_ms)
            .number(segment.length as i64)
            .number(segment.index_length.into())
    })
}

fn decode_segment(read: &mut In<'_, '_>) -> Option<Segment> {
    Some(Segment {
        from: read.number()?,
        to: read.number()?,
        upload_id: read.number()? as u64,
        first_ms: read.number()?,
        last_ms: read.number()?,
        length: read.number()?.try_into().ok()?,
        index_length: read.number()?.try_into().ok()?,
    })
}
