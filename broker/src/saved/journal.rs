//! The changes of a table since its file was written, in `NAME.journal-1`, `NAME.journal-2`, … beside it. Changes are
//! appended to the newest journal; the others are removed once the file holds their changes.
//!
//! A line is one change: checksum, the table's version before the change, `+` or `-`, and the items that were set or
//! removed with the version after it, in the JSON of the file. A start skips lines up to the one that begins at the
//! file's version: the file holds their changes.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use minimq_common::atomic_file::AtomicFileError;
use minimq_protocol::body::DataVersion;
use minimq_protocol::crc::body_crc;

/// What happened to the items of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Set,
    Removed,
}

/// One line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Change<'l> {
    /// Version of the table before it.
    pub(super) before: DataVersion,
    pub(super) kind: Kind,
    pub(super) json: &'l [u8],
}

impl<'l> Change<'l> {
    /// Adds the change to what is to be appended.
    pub(super) fn write(&self, lines: &mut Vec<u8>) {
        let DataVersion { counter, timestamp } = self.before;
        let sign = match self.kind {
            Kind::Set => '+',
            Kind::Removed => '-',
        };
        let mut text = format!("{counter} {timestamp} {sign} ").into_bytes();
        text.extend_from_slice(self.json);
        lines.extend_from_slice(format!("{:08x} ", body_crc(&text)).as_bytes());
        lines.extend_from_slice(&text);
        lines.push(b'\n');
    }

    /// `None`: the line is damaged.
    fn parse(line: &'l [u8]) -> Option<Self> {
        let (sum, text) = line.split_at_checked(9)?;
        let sum = std::str::from_utf8(sum).ok()?.strip_suffix(' ')?;
        if i32::from_str_radix(sum, 16) != Ok(body_crc(text)) {
            return None;
        }
        let mut parts = text.splitn(4, |byte| *byte == b' ');
        let mut number = || std::str::from_utf8(parts.next()?).ok()?.parse().ok();
        let before = DataVersion {
            counter: number()?,
            timestamp: number()?,
        };
        let kind = match parts.next()? {
            b"+" => Kind::Set,
            b"-" => Kind::Removed,
            _ => return None,
        };
        let json = parts.next()?;
        Some(Self { before, kind, json })
    }
}

/// The journals beside one file.
#[derive(Debug)]
pub(super) struct Journal {
    /// The table's file.
    beside: PathBuf,
    /// The oldest that may be there.
    oldest: u64,
    /// The one that is written.
    newest: u64,
    /// Open once something was written to it.
    file: Option<File>,
    /// How much of it counts.
    len: u64,
}

impl Journal {
    /// Hands each change that the journals hold to `apply`, in their order. Later ones go to a journal of their own.
    pub(super) fn open(
        beside: PathBuf,
        mut apply: impl FnMut(Change<'_>),
    ) -> Result<Self, AtomicFileError> {
        let there = numbers(&beside)?;
        for number in &there {
            let path = path_of(&beside, *number);
            let content = fs::read(&path).map_err(|error| failed("read", &path, error))?;
            // What a crash cut off was never acknowledged.
            let whole = content.iter().rposition(|byte| *byte == b'\n').unwrap_or(0);
            let lines = content.get(..whole).unwrap_or_default();
            for (index, line) in lines.split(|byte| *byte == b'\n').enumerate() {
                match Change::parse(line) {
                    Some(change) => apply(change),
                    None if line.is_empty() => {}
                    None => tracing::error!(
                        path = %path.display(), line = index + 1,
                        "the line is damaged: the change it told of is lost"
                    ),
                }
            }
        }
        let newest = there.last().map_or(1, |last| last + 1);
        Ok(Self {
            beside,
            oldest: there.first().copied().unwrap_or(newest),
            newest,
            file: None,
            len: 0,
        })
    }

    /// Appends lines; when this returns they are on the disk. After a failure they may be appended again.
    pub(super) fn append(&mut self, lines: &[u8]) -> Result<(), AtomicFileError> {
        let path = path_of(&self.beside, self.newest);
        // Not kept after a failure: what may have got to the disk is cut off before the next try.
        let mut file = match self.file.take() {
            Some(file) => file,
            None => self.create(&path)?,
        };
        file.write_all(lines)
            .map_err(|error| failed("write", &path, error))?;
        file.sync_data()
            .map_err(|error| failed("sync", &path, error))?;
        self.len += lines.len() as u64;
        self.file = Some(file);
        Ok(())
    }

    fn create(&self, path: &Path) -> Result<File, AtomicFileError> {
        let folder = folder_of(path);
        fs::create_dir_all(folder).map_err(|error| failed("create the folder", folder, error))?;
        let file = OpenOptions::new().append(true).create(true).open(path);
        let file = file.map_err(|error| failed("open", path, error))?;
        file.set_len(self.len)
            .map_err(|error| failed("cut", path, error))?;
        File::open(folder)
            .and_then(|folder| folder.sync_all())
            .map_err(|error| failed("sync the folder", folder, error))?;
        Ok(file)
    }

    /// Starts the next journal for later changes, and returns its number.
    pub(super) fn begin_next(&mut self) -> u64 {
        self.newest += 1;
        self.file = None;
        self.len = 0;
        self.newest
    }

    /// Removes the journals before this one.
    pub(super) fn remove_before(&mut self, number: u64) -> Result<(), AtomicFileError> {
        while self.oldest < number {
            let path = path_of(&self.beside, self.oldest);
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(failed("remove", &path, error));
                }
                _ => self.oldest += 1,
            }
        }
        Ok(())
    }
}

fn failed(step: &'static str, path: &Path, source: io::Error) -> AtomicFileError {
    AtomicFileError::Io {
        step,
        path: path.into(),
        source,
    }
}

fn folder_of(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("."))
}

fn prefix_of(beside: &Path) -> String {
    let name = beside.file_name().unwrap_or_default();
    format!("{}.journal-", name.to_string_lossy())
}

fn path_of(beside: &Path, number: u64) -> PathBuf {
    beside.with_file_name(format!("{}{number}", prefix_of(beside)))
}

/// The numbers of the journals that are there, in order.
fn numbers(beside: &Path) -> Result<Vec<u64>, AtomicFileError> {
    let (folder, prefix) = (folder_of(beside), prefix_of(beside));
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| failed("list", folder, error))?,
    };
    let number = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        name.strip_prefix(&prefix)?.parse().ok()
    };
    let mut numbers: Vec<u64> = entries.flatten().filter_map(number).collect();
    numbers.sort_unstable();
    Ok(numbers)
}
