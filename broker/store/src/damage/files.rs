//! The files that keep the list of damage. RocketMQ ignores them. Fields are separated by tabs.
//!
//! | file | a line for each part that | fields |
//! |---|---|---|
//! | `damaged` | the queues were built without | first offset, end offset, topic, queue id, queue offset (`-` if unknown), reason |
//! | `unrepaired` | waits for a copy, and may lie beyond the end of the log | first offset, end offset |

use std::ops::Range;
use std::path::Path;

use super::{DamagedRange, DamagedRecord};
use crate::error::StoreError;
use crate::io::Disk;
use crate::offset::{PhysicalOffset, QueueOffset};
use crate::small_file::{Sum, read_text, replace_file, split_sum, with_sum};

pub(crate) const DAMAGED: &str = "damaged";
const UNREPAIRED: &str = "unrepaired";

/// The content of both files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) damaged: Vec<DamagedRange>,
    pub(super) unrepaired: Vec<Range<i64>>,
}

impl Stored {
    /// Ignores invalid lines.
    pub(super) fn read(disk: &dyn Disk, root: &Path) -> Result<Self, StoreError> {
        let unrepaired = checked_lines(disk, &root.join(UNREPAIRED))?;
        Ok(Self {
            damaged: parse_damaged(&checked_lines(disk, &root.join(DAMAGED))?),
            unrepaired: unrepaired.lines().filter_map(parse_place).collect(),
        })
    }

    /// Writes the files that differ from `old`.
    pub(super) fn write(&self, disk: &dyn Disk, root: &Path, old: &Self) -> Result<(), StoreError> {
        let write = |name: &str, lines: String| {
            replace_file(disk, &root.join(name), with_sum(&lines).as_bytes())
        };
        // First, because a part that is only in `damaged` counts as given up.
        if self.unrepaired != old.unrepaired {
            let line = |part: &Range<i64>| format!("{}\t{}\n", part.start, part.end);
            write(UNREPAIRED, self.unrepaired.iter().map(line).collect())?;
        }
        if self.damaged != old.damaged {
            write(DAMAGED, self.damaged.iter().map(line).collect())?;
        }
        Ok(())
    }
}

/// A wrong offset in these files would hide sound records, so a wrong sum stops the start.
fn checked_lines(disk: &dyn Disk, path: &Path) -> Result<String, StoreError> {
    match split_sum(&read_text(disk, path)?.unwrap_or_default()) {
        (_, Sum::Wrong) => Err(StoreError::StrayFile {
            path: path.to_owned(),
            reason: "its checksum is wrong. If you have edited it, remove its line `sum`. Without this file the damage is found again",
        }),
        (lines, Sum::Right | Sum::Missing) => Ok(lines.to_owned()),
    }
}

pub(crate) fn parse_damaged(text: &str) -> Vec<DamagedRange> {
    text.lines().filter_map(parse_line).collect()
}

fn parse_place(line: &str) -> Option<Range<i64>> {
    let (from, to) = line.split_once('\t')?;
    Some(from.parse().ok()?..to.parse().ok()?)
}

fn line(range: &DamagedRange) -> String {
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
