//! Persists the list of damaged commit-log ranges in two text files, which RocketMQ ignores. Each file has one line of
//! tab-separated fields per range, and a line `sum` with the file's checksum.
//!
//! - `damaged` lists the ranges that the consume queues omit. Fields: first offset, end offset, topic, queue id, queue
//!   offset, reason. An unknown topic, queue id or queue offset is written as `-`.
//! - `unrepaired` lists the ranges that are *waiting* for a copy from another replica. They may lie beyond the end of
//!   the log. Fields: first offset, end offset.
//!
//! A range that is in `damaged` but not in `unrepaired` is given up for good.

use std::io;
use std::ops::Range;
use std::path::Path;

use super::{DamagedRange, DamagedRecord};
use crate::error::StoreError;
use crate::io::Disk;
use crate::offset::{PhysicalOffset, QueueOffset};
use crate::small_file::{ChecksumStatus, read_text, replace_file, split_checksum, with_checksum};

pub(crate) const DAMAGED: &str = "damaged";
const UNREPAIRED: &str = "unrepaired";

/// The first line of `damaged` while some of its ranges are also in `unrepaired`. It lets `read` notice the loss of the
/// file `unrepaired`.
const WAITING_MARKER: &str = "waiting\n";

const WRONG_CHECKSUM: &str = "its checksum is wrong. Remove both `damaged` and `unrepaired`, and the broker finds the \
    damage again. If you have edited the file, remove its line `sum` instead";
const INCOMPLETE: &str = "it is missing or incomplete. Remove both `damaged` and `unrepaired`, and the broker finds \
    the damage again. If you have edited it, remove the lines `waiting` and `sum` from `damaged` instead";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DamageFiles {
    pub(super) damaged: Vec<DamagedRange>,
    pub(super) unrepaired: Vec<Range<i64>>,
}

impl DamageFiles {
    /// Reads both files. Ignores invalid lines, but fails on a wrong checksum.
    pub(super) fn read(disk: &dyn Disk, root: &Path) -> Result<Self, StoreError> {
        let text = |name| read_text(disk, &root.join(name)).map(Option::unwrap_or_default);
        let (damaged, unrepaired) = (text(DAMAGED)?, text(UNREPAIRED)?);
        let (damaged, damaged_sum) = split_checksum(&damaged);
        let (unrepaired, unrepaired_sum) = split_checksum(&unrepaired);
        let read_error =
            |name, reason| StoreError::io(root.join(name), "read", io::Error::other(reason));
        match (damaged_sum, unrepaired_sum) {
            // Refuse the file, because a wrong offset in it would make readers skip intact records.
            (ChecksumStatus::Mismatch, _) => Err(read_error(DAMAGED, WRONG_CHECKSUM)),
            (_, ChecksumStatus::Mismatch) => Err(read_error(UNREPAIRED, WRONG_CHECKSUM)),
            // `damaged` says that ranges are waiting, but `unrepaired` is missing or truncated. Continuing would give
            // those ranges up.
            (_, ChecksumStatus::Missing) if damaged.starts_with(WAITING_MARKER) => {
                Err(read_error(UNREPAIRED, INCOMPLETE))
            }
            _ => Ok(Self {
                damaged: parse_damaged(damaged),
                unrepaired: unrepaired.lines().filter_map(parse_range).collect(),
            }),
        }
    }

    /// `old` is what the files contain now.
    pub(super) fn write(&self, disk: &dyn Disk, root: &Path, old: &Self) -> Result<(), StoreError> {
        let write = |name: &str, lines: String| {
            replace_file(disk, &root.join(name), with_checksum(&lines).as_bytes())
        };
        // Write `unrepaired` first. Otherwise a crash between the two writes could leave a waiting range only in
        // `damaged`, where it counts as given up.
        if self != old {
            let line = |range: &Range<i64>| format!("{}\t{}\n", range.start, range.end);
            write(UNREPAIRED, self.unrepaired.iter().map(line).collect())?;
        }
        if self.damaged != old.damaged || self.has_waiting_ranges() != old.has_waiting_ranges() {
            let marker_line = self.has_waiting_ranges().then(|| WAITING_MARKER.to_owned());
            write(
                DAMAGED,
                marker_line
                    .into_iter()
                    .chain(self.damaged.iter().map(format_line))
                    .collect(),
            )?;
        }
        Ok(())
    }

    pub(super) fn is_waiting(&self, range: &DamagedRange) -> bool {
        self.unrepaired
            .iter()
            .any(|unrepaired| unrepaired.contains(&range.from.get()))
    }

    fn has_waiting_ranges(&self) -> bool {
        self.damaged.iter().any(|range| self.is_waiting(range))
    }
}

pub(crate) fn parse_damaged(text: &str) -> Vec<DamagedRange> {
    text.lines().filter_map(parse_line).collect()
}

fn parse_range(line: &str) -> Option<Range<i64>> {
    let (from, to) = line.split_once('\t')?;
    Some(from.parse().ok()?..to.parse().ok()?)
}

fn format_line(range: &DamagedRange) -> String {
    let record = range.record.as_ref();
    let topic = record.map_or("-", |record| &record.topic);
    let queue_id = record.map_or("-".into(), |record| record.queue_id.to_string());
    let queue_offset = record.map_or("-".into(), |record| record.queue_offset.to_string());
    let reason = range.reason.replace(['\t', '\n', '\r'], " ");
    format!(
        "{}\t{}\t{topic}\t{queue_id}\t{queue_offset}\t{reason}\n",
        range.from, range.to
    )
}

fn parse_line(line: &str) -> Option<DamagedRange> {
    let mut fields = line.splitn(6, '\t');
    let from: i64 = fields.next()?.parse().ok()?;
    let to: i64 = fields.next()?.parse().ok()?;
    let (topic, queue_id, queue_offset) = (fields.next()?, fields.next()?, fields.next()?);
    let record =
        queue_id
            .parse()
            .ok()
            .zip(queue_offset.parse().ok())
            .map(|(queue_id, queue_offset)| DamagedRecord {
                topic: topic.into(),
                queue_id,
                queue_offset: QueueOffset(queue_offset),
            });
    let reason = fields.next().unwrap_or_default().to_owned();
    (from < to).then_some(DamagedRange {
        from: PhysicalOffset(from),
        to: PhysicalOffset(to),
        record,
        reason,
    })
}
