//! Changes of the broker's archive table, and their encoding. The table has the archive's owner, and for each topic an
//! entry that lists its segments.

use std::ops::Range;

use minimq_archive::{LowWatermark, QueueRange, Segment};

use crate::change::{Change, Decoder, Encoder};

/// Identifies the archive that the table describes. A broker set may write to the archive only if the archive's
/// *marker* object holds this `id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchiveOwner {
    pub id: u64,
    pub ownership: Ownership,
}

/// How far this broker set has established that it owns the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// The id is chosen, but the marker may not be written yet.
    Claimed = 0,
    /// The marker is written. From now on, a missing marker means that the setting `archiveLocation` is wrong.
    Marked = 1,
    /// This store was restored from a backup. The broker that was backed up may still be using the archive.
    Restored = 2,
}

impl ArchiveOwner {
    pub(crate) fn encode<'r, 'o>(&self, out: &'r mut Encoder<'o>) -> &'r mut Encoder<'o> {
        out.number(self.id as i64).number(self.ownership as i64)
    }

    pub(crate) fn decode(decoder: &mut Decoder<'_, '_>) -> Option<Self> {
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
pub enum ArchiveEdit {
    /// Resets the entry. A snapshot writes this first, and then the edits that rebuild the entry.
    Cleared,
    /// Sets the topic's retention in the archive.
    RetentionHours(i64),
    /// Sets the archived offsets of some queues.
    Queues(Vec<(i32, Range<i64>)>),
    /// These segments are uploaded, and can be read.
    Added(Vec<Segment>),
    /// These segments are no longer read, and their objects are to be deleted.
    Retired(Vec<Segment>),
    /// Forgets the retired segments with these upload ids, normally because their objects have been deleted.
    Deleted(Vec<u64>),
    /// `total` counts all *lost* messages, which the archive should have but does not. The broker has given up
    /// uploading the messages below the log offset `skipped_to`.
    Lost { skipped_to: i64, total: i64 },
    /// The messages at these queue offsets are lost.
    Skipped(QueueRange),
    /// The archive has these previously lost messages again.
    Regained(QueueRange),
    /// The messages below this point were purged, so the topic's low watermark can never be lowered past it.
    Purged(LowWatermark),
    /// The topic's messages in this range of log offsets are read from the archive. A restore has dropped them from the
    /// local consume queues, so that the queues can continue after the archive's newer messages.
    Restored(Range<i64>),
}

impl ArchiveEdit {
    /// Converts edits to journal changes, and splits an edit with a long list into several. `max_queues` gives the size
    /// limit of a change: it has room for that many pairs of a queue id and an offset.
    pub fn to_journal_changes(
        topic: &str,
        edits: impl IntoIterator<Item = Self>,
        max_queues: usize,
    ) -> impl Iterator<Item = Change> {
        // An item of an edit's list can be larger than such a pair, so allow only half as many items.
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

    pub(crate) fn encode<'r, 'o>(&self, out: &'r mut Encoder<'o>) -> &'r mut Encoder<'o> {
        match self {
            // `Change::encode` writes these edits as older kinds of change, so that earlier releases can read the
            // journal.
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

    pub(crate) fn decode(decoder: &mut Decoder<'_, '_>) -> Option<Self> {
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
