//! The manifest of a backup. It is written last and replaced atomically, so an interrupted run changes nothing.

use std::fmt::Write as _;
use std::ops::{Range, RangeInclusive};

use minimq_archive::{ObjectLookup, StoredObject};
use minimq_ops::failure::Failure;
use minimq_protocol::CompressionType;
use minimq_protocol::header::LONGEST_LOG_READ;

use super::files::{BackupStorage, METADATA_LENGTH_RANGE};

pub(super) const FILE_NAME: &str = "manifest";
/// The file in which an unfinished run lists the parts stored so far. Its format is that of a manifest without runs.
pub(super) const PROGRESS_FILE: &str = "progress";
const FORMAT: &str = "mini-MQ backup 1";
/// The commit log file sizes that a broker allows.
const FILE_SIZES: RangeInclusive<i64> = 512..=i32::MAX as i64;
/// No real log reaches this offset, and sums of lower offsets cannot overflow.
const MAX_OFFSET: i64 = 1 << 61;
const MAX_QUEUE_LIST_BYTES: usize = 1 << 30;

/// Whether a commit log with files of `file_size` bytes can span the offsets `log`.
pub(super) fn is_valid_log_range(file_size: i64, log: Range<i64>) -> bool {
    FILE_SIZES.contains(&file_size)
        && (0..log.end).contains(&log.start)
        && log.start % file_size == 0
        && log.end <= MAX_OFFSET
}

/// A range of commit log offsets within one commit log file, with the CRC-32 of its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) from: i64,
    pub(super) to: i64,
    pub(super) checksum: u32,
}

impl Part {
    pub(super) fn from_bytes(from: i64, bytes: &[u8]) -> Self {
        Self {
            from,
            to: from + bytes.len() as i64,
            checksum: crc32fast::hash(bytes),
        }
    }

    pub(super) fn length(&self) -> u64 {
        (self.to - self.from) as u64
    }

    pub(super) fn name(&self) -> String {
        Self::name_of(self.from..self.to)
    }

    /// Offsets are zero-padded, so that names sort in offset order.
    pub(super) fn name_of(range: Range<i64>) -> String {
        format!("log/{:020}-{:020}", range.start, range.end)
    }
}

/// A completed run. At `time` (ms since 1970), the broker's commit log had the offsets `log_start..log_end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) log_start: i64,
    pub(super) log_end: i64,
    pub(super) time: i64,
    pub(super) queue_list_checksum: u32,
}

impl Run {
    /// Runs with the same queue list share its file.
    pub(super) fn queue_list_name(&self) -> String {
        format!("queues/{:020}-{}", self.log_start, self.queue_list_checksum)
    }

    pub(super) async fn read_queue_list(&self, storage: &BackupStorage) -> Result<String, Failure> {
        let name = self.queue_list_name();
        let compressed = storage
            .get_verified(&name, METADATA_LENGTH_RANGE, self.queue_list_checksum)
            .await?;
        unpack_queue_list(&compressed)
            .ok_or_else(|| storage.damage_error(&name, "cannot be unpacked"))
    }
}

pub(super) fn unpack_queue_list(compressed: &[u8]) -> Option<String> {
    let plain = CompressionType::Zlib.decompress(compressed, MAX_QUEUE_LIST_BYTES);
    String::from_utf8(plain.ok()?).ok()
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Manifest {
    pub(super) broker: String,
    /// The size of each of the broker's commit log files.
    pub(super) file_size: i64,
    /// In ascending order of offset, as are `runs`.
    pub(super) parts: Vec<Part>,
    pub(super) runs: Vec<Run>,
}

impl Manifest {
    pub(super) fn empty(broker: &str, file_size: i64) -> Self {
        Self {
            broker: broker.to_owned(),
            file_size,
            parts: Vec::new(),
            runs: Vec::new(),
        }
    }

    pub(super) async fn read(storage: &BackupStorage) -> Result<Option<Self>, Failure> {
        let stored = storage.get(FILE_NAME, METADATA_LENGTH_RANGE).await?;
        stored
            .map(|stored| Self::from_stored(storage, &stored))
            .transpose()
    }

    /// An unfinished run's list of parts only saves time, so a damaged list is treated as missing.
    pub(super) async fn read_progress(storage: &BackupStorage) -> Result<Option<Self>, Failure> {
        let ObjectLookup::Whole(stored) =
            storage.find(PROGRESS_FILE, METADATA_LENGTH_RANGE).await?
        else {
            return Ok(None);
        };
        let progress = str::from_utf8(&stored.bytes).ok().and_then(Self::parse);
        Ok(progress.filter(Self::is_valid))
    }

    /// Stores this manifest by compare-and-swap. Fails if the stored manifest is no longer `expected` (`None`: no
    /// manifest).
    pub(super) async fn replace(
        &self,
        storage: &BackupStorage,
        expected: Option<&Self>,
    ) -> Result<(), Failure> {
        let text = self.to_text();
        if !METADATA_LENGTH_RANGE.contains(&(text.len() as u64)) {
            return Err(Failure::Refused(format!(
                "the manifest of {storage} is full. The backup is unchanged; begin a new one in another place"
            )));
        }
        let stored = storage.get(FILE_NAME, METADATA_LENGTH_RANGE).await?;
        let current = stored
            .as_ref()
            .map(|stored| Self::from_stored(storage, stored));
        if current.transpose()?.as_ref() == expected
            && storage
                .put_if(FILE_NAME, text.into(), stored.as_ref())
                .await?
        {
            return Ok(());
        }
        Err(Failure::Refused(format!(
            "another run has written to {storage} meanwhile. The backup has that run, and not this one: run the \
             command again"
        )))
    }

    fn from_stored(storage: &BackupStorage, stored: &StoredObject) -> Result<Self, Failure> {
        let text = minimq_common::user_text::read(&stored.bytes).unwrap_or_default();
        // A first line that differs from `FORMAT` only in its version comes from a later release.
        if text
            .lines()
            .next()
            .is_some_and(|first| first != FORMAT && first.starts_with(FORMAT.trim_end_matches('1')))
        {
            return Err(Failure::Refused(format!(
                "{storage} is a backup of a later release: use the mqadmin of that release"
            )));
        }
        match Self::parse(&text) {
            None => Err(storage.damage_error(FILE_NAME, "does not match its checksum")),
            Some(manifest) if manifest.runs.is_empty() || !manifest.is_valid() => {
                Err(storage.damage_error(FILE_NAME, "has offsets or lengths that no log has"))
            }
            Some(manifest) => Ok(manifest),
        }
    }

    /// Whether `backup` could have written these offsets and sizes. All other methods assume a valid manifest.
    pub(super) fn is_valid(&self) -> bool {
        let size = self.file_size;
        // A part is not empty, fits into one read request, and does not cross the end of a commit log file.
        let fits = |part: &Part| {
            (1..=LONGEST_LOG_READ.min(size - part.from % size)).contains(&(part.to - part.from))
        };
        FILE_SIZES.contains(&size)
            && self.parts.iter().all(fits)
            && self.parts.is_sorted_by(|part, next| part.to <= next.from)
            && self
                .runs
                .iter()
                .all(|run| run.time >= 0 && is_valid_log_range(size, run.log_start..run.log_end))
            && self.runs.is_sorted_by_key(|run| run.log_end)
    }

    pub(super) fn parts_in(&self, log: Range<i64>) -> &[Part] {
        let from_start = &self.parts[self.parts.partition_point(|part| part.from < log.start)..];
        &from_start[..from_start.partition_point(|part| part.to <= log.end)]
    }

    /// The ranges within `log` that no part covers.
    pub(super) fn gaps(&self, log: Range<i64>) -> Vec<Range<i64>> {
        let parts = self.parts_in(log.clone());
        let starts = std::iter::once(log.start).chain(parts.iter().map(|part| part.to));
        let ends = parts.iter().map(|part| part.from).chain([log.end]);
        let between = starts.zip(ends).map(|(start, end)| start..end);
        between.filter(|gap| !gap.is_empty()).collect()
    }

    pub(super) fn add(&mut self, parts: &[Part]) {
        self.parts.extend(parts);
        self.parts.sort_by_key(|part| part.from);
    }

    pub(super) fn to_text(&self) -> String {
        let mut text = format!(
            "{FORMAT}\nbroker {}\nfile-size {}\n",
            self.broker, self.file_size
        );
        for Part { from, to, checksum } in &self.parts {
            let _ = writeln!(text, "part {from} {to} {checksum}");
        }
        for Run {
            log_start,
            log_end,
            time,
            queue_list_checksum,
        } in &self.runs
        {
            let _ = writeln!(
                text,
                "run {log_start} {log_end} {time} {queue_list_checksum}"
            );
        }
        format!("{text}sum {}\n", crc32fast::hash(text.as_bytes()))
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines().skip(1);
        let broker = lines.next()?.strip_prefix("broker ")?;
        let file_size = lines.next()?.strip_prefix("file-size ")?.parse().ok()?;
        let mut manifest = Self::empty(broker, file_size);
        for (kind, numbers) in lines.filter_map(|line| line.split_once(' ')) {
            let numbers: Vec<i64> = numbers
                .split(' ')
                .map(|number| number.parse().ok().filter(|n| *n >= 0))
                .collect::<Option<_>>()?;
            match (kind, &numbers[..]) {
                ("part", &[from, to, checksum]) => manifest.parts.push(Part {
                    from,
                    to,
                    checksum: checksum as u32,
                }),
                ("run", &[log_start, log_end, time, checksum]) => manifest.runs.push(Run {
                    log_start,
                    log_end,
                    time,
                    queue_list_checksum: checksum as u32,
                }),
                _ => {}
            }
        }
        // Serializing again gives the same lines only if each line was understood and the checksum matches.
        let is_intact = manifest.to_text().lines().eq(text.trim_end().lines());
        is_intact.then_some(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_changed_byte_is_noticed_and_line_ends_do_not_count() {
        let manifest = Manifest {
            broker: "broker a".to_owned(),
            file_size: 1000,
            parts: vec![
                Part {
                    from: 0,
                    to: 1000,
                    checksum: u32::MAX,
                },
                Part {
                    from: 1000,
                    to: 1017,
                    checksum: 7,
                },
            ],
            runs: vec![Run {
                log_start: 0,
                log_end: 1017,
                time: 1_800_000_000_000,
                queue_list_checksum: 9,
            }],
        };
        let text = manifest.to_text();
        assert_eq!(Manifest::parse(&text.replace('\n', "\r\n")), Some(manifest));
        for at in 0..text.len() - 1 {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            assert_eq!(
                Manifest::parse(str::from_utf8(&bytes).unwrap()),
                None,
                "byte {at} changed"
            );
            assert_eq!(Manifest::parse(&text[..at]), None, "truncated at {at}");
        }
    }
}
