//! The journal's changes to the table of archived segments (a topic's old messages, uploaded to object storage or a
//! folder), and their binary encoding. `broker/store/README.md` has the format.

use std::ops::Range;

use minimq_archive::{QueueRange, Segment};

use super::change::{Change, Decoder, Encoder};
use super::low_watermarks::LowWatermark;

/// Identifies the archive that the table describes. A broker set (a master and its slaves) may write to an archive only
/// if the archive's marker object holds this id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ArchiveOwner {
    pub(crate) id: u64,
    pub(crate) ownership: Ownership,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ownership {
    /// The id is chosen, but the marker is possibly not written yet.
    Claimed = 0,
    /// The marker is written, so a storage location without it is the wrong one.
    Marked = 1,
    /// This log comes from a backup. The broker that it was taken from may still use the archive.
    Restored = 2,
}

impl ArchiveOwner {
    pub(super) fn encode<'r, 'o>(&self, out: &'r mut Encoder<'o>) -> &'r mut Encoder<'o> {
        out.number(self.id as i64).number(self.ownership as i64)
    }

    pub(super) fn decode(decoder: &mut Decoder<'_, '_>) -> Option<Self> {
        let id = decoder.number()? as u64;
        let ownership = match decoder.number()? {
            0 => Ownership::Claimed,
            1 => Ownership::Marked,
            2 => Ownership::Restored,
            _ => return None,
        };
        Some(Self { id, ownership })
    }
}

/// A change of one topic's entry.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ArchiveEdit {
    /// Resets the entry. In a snapshot, the whole entry follows.
    Cleared,
    /// Sets the topic's retention in the archive.
    RetentionHours(i64),
    /// Sets the archived offsets of some queues.
    Queues(Vec<(i32, Range<i64>)>),
    /// These segments are uploaded, and can be read.
    Added(Vec<Segment>),
    /// These segments are no longer read, and their objects are to be deleted.
    Retired(Vec<Segment>),
    /// The objects of the retired segments with these upload ids are deleted.
    Deleted(Vec<u64>),
    /// Messages below the log offset `skipped_to` will not be uploaded. `total` counts all lost messages.
    Lost { skipped_to: i64, total: i64 },
    /// Locates messages that `Lost` only counts: readers skip these queue offsets.
    Skipped(QueueRange),
    /// The archive has these previously lost messages again.
    Regained(QueueRange),
    /// Messages below this low watermark can never be brought back.
    Purged(LowWatermark),
    /// A restore has dropped the topic's messages in this part of the log from the queues, because the archive has them and later ones.
    Restored(Range<i64>),
}

impl ArchiveEdit {
    /// Converts edits to journal changes, split so that none is larger than a change with `max_queues` offsets.
    pub(crate) fn changes(
        topic: &str,
        edits: impl IntoIterator<Item = Self>,
        max_queues: usize,
    ) -> impl Iterator<Item = Change> {
        // Allow half as many items, since they are larger than queue offsets.
        let parts = edits
            .into_iter()
            .flat_map(move |edit| edit.split(max_queues.div_ceil(2)));
        parts.map(|edit| Change::Archive {
            topic: topic.to_owned(),
            edit,
        })
    }

    fn split(self, max_items: usize) -> Vec<Self> {
        fn parts<T: Clone>(
            items: &[T],
            max_items: usize,
            edit: fn(Vec<T>) -> ArchiveEdit,
        ) -> Vec<ArchiveEdit> {
            items
                .chunks(max_items)
                .map(|part| edit(part.to_vec()))
                .collect()
        }
        match self {
            Self::Queues(queues) => parts(&queues, max_items, Self::Queues),
            Self::Added(segments) => parts(&segments, max_items, Self::Added),
            Self::Retired(segments) => parts(&segments, max_items, Self::Retired),
            Self::Deleted(upload_ids) => parts(&upload_ids, max_items, Self::Deleted),
            Self::Purged(watermark) => watermark
                .split(max_items)
                .into_iter()
                .map(Self::Purged)
                .collect(),
            Self::Skipped(_)
            | Self::Regained(_)
            | Self::Restored(_)
            | Self::Cleared
            | Self::RetentionHours(_)
            | Self::Lost { .. } => vec![self],
        }
    }

    pub(super) fn encode<'r, 'o>(&self, out: &'r mut Encoder<'o>) -> &'r mut Encoder<'o> {
        match self {
            // `Change::encode` has already converted these to older kinds of change, which earlier releases can read.
            Self::Purged(_) | Self::Skipped(_) | Self::Regained(_) => {
                unreachable!("it is stored in disguise")
            }
            Self::Restored(log) => out.number(7).number(log.start).number(log.end),
            Self::Cleared => out.number(0),
            Self::RetentionHours(hours) => out.number(1).number(*hours),
            Self::Queues(queues) => out.number(2).list(queues.iter(), |out, (id, offsets)| {
                out.number((*id).into())
                    .number(offsets.start)
                    .number(offsets.end)
            }),
            Self::Added(segments) => encode_segments(out.number(3), segments),
            Self::Retired(segments) => encode_segments(out.number(4), segments),
            Self::Deleted(upload_ids) => out.number(5).list(upload_ids.iter(), |out, upload_id| {
                out.number(*upload_id as i64)
            }),
            Self::Lost { skipped_to, total } => out.number(6).number(*skipped_to).number(*total),
        }
    }

    pub(super) fn decode(decoder: &mut Decoder<'_, '_>) -> Option<Self> {
        Some(match decoder.number()? {
            0 => Self::Cleared,
            1 => Self::RetentionHours(decoder.number()?),
            2 => Self::Queues(decoder.list(|decoder| {
                Some((decoder.number_i32()?, decoder.number()?..decoder.number()?))
            })?),
            3 => Self::Added(decoder.list(decode_segment)?),
            4 => Self::Retired(decoder.list(decode_segment)?),
            5 => Self::Deleted(decoder.list(|decoder| Some(decoder.number()? as u64))?),
            6 => Self::Lost {
                skipped_to: decoder.number()?,
                total: decoder.number()?,
            },
            7 => Self::Restored(decoder.number()?..decoder.number()?),
            _ => return None,
        })
    }
}

fn encode_segments<'r, 'o>(out: &'r mut Encoder<'o>, segments: &[Segment]) -> &'r mut Encoder<'o> {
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

fn decode_segment(decoder: &mut Decoder<'_, '_>) -> Option<Segment> {
    Some(Segment {
        from: decoder.number()?,
        to: decoder.number()?,
        upload_id: decoder.number()? as u64,
        first_ms: decoder.number()?,
        last_ms: decoder.number()?,
        length: decoder.number()?.try_into().ok()?,
        index_length: decoder.number()?.try_into().ok()?,
    })
}
