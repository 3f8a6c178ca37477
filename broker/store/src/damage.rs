//! The list of damaged parts of the log. They are reported and never served, also after a restart.
//!
//! The file `damaged` under the root has a line for each: first offset, end offset, topic, queue id, queue offset (`-`
//! if unknown) and reason, separated by tabs. RocketMQ ignores this file.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use minimq_protocol::message::{Damage, RecordRef, Verdict, VerifyBody, check};
use parking_lot::RwLock;

use crate::error::StoreError;
use crate::io::{Disk, DiskFile};
use crate::offset::{PhysicalOffset, QueueOffset};

/// Disks write or lose whole sectors. So if a write was incomplete, at least this many zero bytes follow each other, or
/// they reach the start or end of the text.
pub(crate) const SECTOR: usize = 512;

/// More zeros in a row than the head of a record has.
const LONG_ZEROS: usize = 32;
/// Zeros at the start or the end of a record that no record has.
const EDGE_ZEROS: [u8; 4] = [0; 4];

/// Whether damaged bytes have the zeros that a write leaves which was not completed.
pub(crate) fn has_unwritten_parts(bytes: &[u8]) -> bool {
    bytes.starts_with(&EDGE_ZEROS)
        || bytes.ends_with(&EDGE_ZEROS)
        || bytes
            .split(|byte| *byte != 0)
            .any(|zeros| zeros.len() >= LONG_ZEROS)
}

/// Whether properties look like an incomplete write: they are not UTF-8, start or end with a zero byte, or contain a
/// whole sector of them. Other zero bytes are unusual, but a producer may have sent them.
#[must_use]
pub fn is_torn(properties: &[u8]) -> bool {
    if simdutf8::basic::from_utf8(properties).is_err() {
        return true;
    }
    if memchr::memchr(0, properties).is_none() {
        return false;
    }
    let at_border = properties.first() == Some(&0) || properties.last() == Some(&0);
    at_border
        || properties
            .split(|byte| *byte != 0)
            .any(|zeros| zeros.len() >= SECTOR)
}

/// Returns what is wrong with bytes that should be the record at `at`; `None` if they are correct. Checks all bytes.
pub(crate) fn fault_of(bytes: &[u8], at: i64) -> Option<String> {
    match check(bytes, VerifyBody::Crc) {
        Verdict::Whole(record) if record.physical_offset() == at => None,
        Verdict::Damaged {
            record: Some(record),
            damage: Damage::Properties(_),
            ..
        } if record.physical_offset() == at && !is_torn(record.properties().as_bytes()) => None,
        Verdict::Whole(_) => Some("a record of another offset".into()),
        Verdict::Blank { .. } => Some("an end mark".into()),
        Verdict::Damaged { damage, .. } => Some(damage.to_string()),
        Verdict::NotARecord(error) => Some(error.to_string()),
    }
}

/// A damaged part of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRange {
    /// Its first byte, which is that of a record.
    pub from: PhysicalOffset,
    /// The first byte after it, which is that of the next whole record.
    pub to: PhysicalOffset,
    /// The record, if its head is valid.
    pub record: Option<DamagedRecord>,
    /// What is wrong.
    pub reason: String,
}

impl DamagedRange {
    pub(crate) fn place(&self) -> Range<i64> {
        self.from.get()..self.to.get()
    }
}

/// Data in the head of a damaged record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRecord {
    /// Its topic.
    pub topic: String,
    /// Its queue.
    pub queue_id: i32,
    /// Its number in the queue.
    pub queue_offset: QueueOffset,
}

impl DamagedRecord {
    pub(crate) fn of(record: &RecordRef<'_>) -> Self {
        Self {
            topic: record.topic().to_owned(),
            queue_id: record.queue_id(),
            queue_offset: QueueOffset(record.queue_offset()),
        }
    }
}

/// All damaged parts, sorted by offset.
#[derive(Debug)]
pub struct DamageList {
    path: PathBuf,
    any: AtomicBool,
    ranges: RwLock<Vec<DamagedRange>>,
}

impl DamageList {
    /// Reads the file, if it exists. Ignores invalid lines.
    pub(crate) fn load(disk: &dyn Disk, root: &Path) -> Result<Self, StoreError> {
        let path = root.join("damaged");
        let mut ranges = Vec::new();
        if disk.exists(&path) {
            let file = disk
                .open(&path)
                .map_err(|error| StoreError::io(&path, "open", error))?;
            let text = read_all(&file).map_err(|error| StoreError::io(&path, "read", error))?;
            ranges = Self::parse(&text);
        }
        ranges.sort_by_key(|range| range.from);
        Ok(Self {
            path,
            any: AtomicBool::new(!ranges.is_empty()),
            ranges: RwLock::new(ranges),
        })
    }

    /// Parses the content of the file.
    pub(crate) fn parse(text: &[u8]) -> Vec<DamagedRange> {
        let text = String::from_utf8_lossy(text);
        text.lines().filter_map(parse_line).collect()
    }

    /// Empties the list.
    pub(crate) fn forget(&self) {
        self.ranges.write().clear();
        self.any.store(false, Ordering::Release);
    }

    /// Whether the record at `at` must not be served. Only one load while there is no damage.
    #[must_use]
    pub fn contains(&self, at: PhysicalOffset) -> bool {
        if !self.any.load(Ordering::Acquire) {
            return false;
        }
        let ranges = self.ranges.read();
        let index = ranges.partition_point(|range| range.to <= at);
        ranges.get(index).is_some_and(|range| range.from <= at)
    }

    /// All damaged parts, sorted.
    #[must_use]
    pub fn ranges(&self) -> Vec<DamagedRange> {
        self.ranges.read().clone()
    }

    /// Adds a part, unless it begins in a listed one. The file does not get it, so that readers try it again after a restart.
    pub(crate) fn add(&self, mut part: DamagedRange) {
        if self.contains(part.from) {
            return;
        }
        let mut ranges = self.ranges.write();
        let index = ranges.partition_point(|range| range.from < part.from);
        if let Some(next) = ranges.get(index) {
            part.to = part.to.min(next.from);
        }
        ranges.insert(index, part);
        self.any.store(true, Ordering::Release);
    }

    /// Takes a range off the list. What a part has before and after it stays.
    pub(crate) fn remove(&self, disk: &dyn Disk, mended: &Range<i64>) -> Result<(), StoreError> {
        let mut ranges = self.ranges.write();
        let (start, end) = (PhysicalOffset(mended.start), PhysicalOffset(mended.end));
        let around = |range: &DamagedRange| {
            let before = DamagedRange {
                to: range.to.min(start),
                ..range.clone()
            };
            let after = DamagedRange {
                from: range.from.max(end),
                record: range.record.clone().filter(|_| range.from >= end),
                ..range.clone()
            };
            [before, after]
        };
        *ranges = ranges
            .iter()
            .flat_map(around)
            .filter(|range| range.from < range.to)
            .collect();
        let text: String = ranges.iter().map(line).collect();
        replace_file(disk, &self.path, text.as_bytes())
    }

    /// Adds the damage found by a scan of `scanned_from..end`. Removes old damage in that range, after the end of the
    /// log, and below `min`.
    pub(crate) fn update(
        &self,
        disk: &dyn Disk,
        found: &[DamagedRange],
        (min, scanned_from, end): (i64, i64, i64),
    ) -> Result<(), StoreError> {
        let mut ranges = self.ranges.write();
        let before = ranges.clone();
        ranges.retain(|range| {
            let seen_again = found.iter().any(|new| new.from == range.from);
            range.to.get() > min && range.from.get() < scanned_from.min(end) && !seen_again
        });
        // Data after the new end of the log will be new.
        for range in ranges.iter_mut() {
            range.to = range.to.min(PhysicalOffset(end));
        }
        ranges.extend_from_slice(found);
        ranges.sort_by_key(|range| range.from);
        self.any.store(!ranges.is_empty(), Ordering::Release);
        if *ranges == before && disk.exists(&self.path) != ranges.is_empty() {
            return Ok(());
        }
        let text: String = ranges.iter().map(line).collect();
        replace_file(disk, &self.path, text.as_bytes())
    }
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

/// Reads a small file.
pub(crate) fn read_all(file: &Arc<dyn DiskFile>) -> std::io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(file.len()?).unwrap_or(0)];
    let len = file.read_at(&mut bytes, 0)?;
    bytes.truncate(len);
    Ok(bytes)
}

/// Replaces a small file. After a crash, either the old or the new content is there.
pub(crate) fn replace_file(disk: &dyn Disk, path: &Path, content: &[u8]) -> Result<(), StoreError> {
    let temporary = path.with_extension("tmp");
    let folder = path.parent().unwrap_or(Path::new("."));
    (|| {
        let file = disk.create(&temporary)?;
        file.set_len(0)?;
        file.write_all_at(content, 0)?;
        file.sync_data()?;
        disk.rename(&temporary, path)?;
        disk.sync_folder(folder)
    })()
    .map_err(|error| StoreError::io(path, "replace", error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::SimulatedDisk;

    fn range(from: i64, to: i64, record: Option<DamagedRecord>) -> DamagedRange {
        DamagedRange {
            from: PhysicalOffset(from),
            to: PhysicalOffset(to),
            record,
            reason: "body\tCRC".into(),
        }
    }

    #[test]
    fn properties_are_torn_if_zeros_are_at_an_end_or_fill_a_sector() {
        let sector = [b"a".as_slice(), &[0; 512], b"b"].concat();
        for torn in [b"\0a\x01b".as_slice(), b"a\x01b\0", b"a\x01\xff", &sector] {
            assert!(is_torn(torn), "{torn:?}");
        }
        for sound in [
            b"".as_slice(),
            b"a\x01b\x02c\x01d\x02",
            b"a\x01b\0b",
            "名\u{1}值".as_bytes(),
        ] {
            assert!(!is_torn(sound), "{sound:?}");
        }
    }

    #[test]
    fn damage_is_remembered_until_it_is_cut_or_deleted() {
        let disk = SimulatedDisk::new();
        let root = Path::new("/s");
        disk.create_folder(root).unwrap();
        let list = DamageList::load(&disk, root).unwrap();
        let record = DamagedRecord {
            topic: "T".into(),
            queue_id: 3,
            queue_offset: QueueOffset(7),
        };
        list.update(
            &disk,
            &[range(100, 200, Some(record.clone())), range(500, 900, None)],
            (0, 0, 1000),
        )
        .unwrap();

        let again = DamageList::load(&disk, root).unwrap();
        let at = |offset| again.contains(PhysicalOffset(offset));
        assert_eq!(
            [at(99), at(100), at(199), at(200), at(899), at(900)],
            [false, true, true, false, true, false]
        );
        assert_eq!(again.ranges()[0].record, Some(record));
        assert_eq!(again.ranges()[0].reason, "body CRC");

        // A later scan from 400 on finds no damage there. The older damage is removed when its log file is deleted.
        again.update(&disk, &[], (150, 400, 1000)).unwrap();
        assert_eq!(again.ranges().len(), 1);
        again.update(&disk, &[], (200, 400, 1000)).unwrap();
        assert_eq!(DamageList::load(&disk, root).unwrap().ranges(), []);
    }
}
