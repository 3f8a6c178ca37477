//! Reads the change logs of mini-MQ 0.1.1 and earlier, for upgrades. Those releases saved the topic and group tables as
//! `topics.json` and `subscriptionGroup.json` (the *table files*), and appended later changes to `NAME.journal-1`,
//! `NAME.journal-2`, … beside them. These *journal files* are unrelated to the journal in the commit log. After a crash
//! they remain, and have to be replayed.
//!
//! Each line is one change: `CHECKSUM COUNTER TIMESTAMP SIGN JSON`. The checksum has 8 hex digits. Counter and
//! timestamp are the table's version before the change. The sign is `+` (set) or `-` (remove). The JSON has the table
//! file's format, with the changed items and the version after the change.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use minimq_common::atomic_file::AtomicFileError;
use minimq_protocol::body::DataVersion;
use minimq_protocol::message::crc::body_crc;

use crate::state::{Entries, Item};

struct Line<'l> {
    /// The table's version before the change.
    before: DataVersion,
    removes: bool,
    json: &'l [u8],
}

impl<'l> Line<'l> {
    fn parse(line: &'l [u8]) -> Option<Self> {
        let (checksum, text) = line.split_at_checked(9)?;
        let checksum = std::str::from_utf8(checksum).ok()?.strip_suffix(' ')?;
        if i32::from_str_radix(checksum, 16) != Ok(body_crc(text)) {
            return None;
        }
        let mut parts = text.splitn(4, |byte| *byte == b' ');
        let mut number = || std::str::from_utf8(parts.next()?).ok()?.parse().ok();
        let before = DataVersion {
            counter: number()?,
            timestamp: number()?,
        };
        let removes = parts.next()? == b"-";
        let json = parts.next()?;
        Some(Self {
            before,
            removes,
            json,
        })
    }
}

/// Applies the journal files of `table_file` to `items`, and skips the changes that the table file already contains.
/// `version` is the table file's version, if that file exists. Returns the version after the last change.
pub(crate) fn replay<V: Item>(
    table_file: &Path,
    mut version: Option<DataVersion>,
    items: &mut Entries<V>,
) -> Result<Option<DataVersion>, AtomicFileError> {
    let mut has_reached_new_changes = version.is_none();
    for path in journal_paths(table_file)? {
        let content = fs::read(&path).map_err(|error| io_error("read", &path, error))?;
        // Ignore a last line that a crash left incomplete. Its change was never acknowledged.
        let complete_len = content.iter().rposition(|byte| *byte == b'\n').unwrap_or(0);
        let lines = content[..complete_len].split(|byte| *byte == b'\n');
        for (index, line) in lines.enumerate().filter(|(_, line)| !line.is_empty()) {
            let parsed = Line::parse(line).and_then(|line| Some((V::read(line.json).ok()?, line)));
            let Some(((version_after, changed), line)) = parsed else {
                tracing::error!(path = %path.display(), line = index + 1, "the line is damaged: its change is lost");
                continue;
            };
            has_reached_new_changes |= Some(line.before) == version;
            if !has_reached_new_changes {
                continue;
            }
            version = Some(version_after);
            if line.removes {
                changed.keys().for_each(|name| _ = items.remove(name))
            } else {
                items.extend(changed)
            }
        }
    }
    Ok(version)
}

pub(crate) fn exists(table_file: &Path) -> Result<bool, AtomicFileError> {
    Ok(!journal_paths(table_file)?.is_empty())
}

pub(crate) fn remove(table_file: &Path) -> Result<(), AtomicFileError> {
    let remove =
        |path: PathBuf| fs::remove_file(&path).map_err(|error| io_error("remove", &path, error));
    journal_paths(table_file)?.into_iter().try_for_each(remove)
}

/// The existing journal files of `table_file`, in order.
fn journal_paths(table_file: &Path) -> Result<Vec<PathBuf>, AtomicFileError> {
    let folder = table_file.parent().unwrap_or(Path::new("."));
    let name = table_file.file_name().unwrap_or_default().to_string_lossy();
    let prefix = format!("{name}.journal-");
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| io_error("list", folder, error))?,
    };
    let number_and_path = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let number: u64 = name.strip_prefix(&prefix)?.parse().ok()?;
        Some((number, entry.path()))
    };
    let numbered: BTreeMap<_, _> = entries.flatten().filter_map(number_and_path).collect();
    Ok(numbered.into_values().collect())
}

pub(crate) fn io_error(step: &'static str, path: &Path, source: io::Error) -> AtomicFileError {
    let path = path.into();
    AtomicFileError::Io { step, path, source }
}
