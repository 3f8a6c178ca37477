//! Reads the files `NAME.journal-1`, `NAME.journal-2`, … that mini-MQ 0.1.1 and earlier leave beside `topics.json` and
//! `subscriptionGroup.json` after a crash.
//!
//! A line is one change: checksum, the table's version before the change, `+` or `-`, and the items that were set or
//! removed with the version after it, in the JSON of the file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use minimq_common::atomic_file::AtomicFileError;
use minimq_protocol::body::DataVersion;
use minimq_protocol::crc::body_crc;

use crate::state::{Entries, Item};

/// One line.
struct Line<'l> {
    /// Version of the table before it.
    before: DataVersion,
    removes: bool,
    json: &'l [u8],
}

impl<'l> Line<'l> {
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
        let removes = parts.next()? == b"-";
        let json = parts.next()?;
        Some(Self {
            before,
            removes,
            json,
        })
    }
}

/// Applies the changes beside a table's file. `version` is that of the file, if there is one: it holds the changes before
/// that version. Returns the version after the last change.
pub(crate) fn replay<V: Item>(
    beside: &Path,
    mut version: Option<DataVersion>,
    items: &mut Entries<V>,
) -> Result<Option<DataVersion>, AtomicFileError> {
    let mut follows = version.is_none();
    for path in paths(beside)? {
        let content = fs::read(&path).map_err(|error| failed("read", &path, error))?;
        // What a crash cut off was never acknowledged.
        let whole = content.iter().rposition(|byte| *byte == b'\n').unwrap_or(0);
        let lines = content[..whole].split(|byte| *byte == b'\n');
        for (index, line) in lines.enumerate().filter(|(_, line)| !line.is_empty()) {
            let read = Line::parse(line).and_then(|line| Some((V::read(line.json).ok()?, line)));
            let Some(((after, changed), line)) = read else {
                tracing::error!(path = %path.display(), line = index + 1, "the line is damaged: its change is lost");
                continue;
            };
            follows |= Some(line.before) == version;
            if !follows {
                continue;
            }
            version = Some(after);
            if line.removes {
                changed.keys().for_each(|name| _ = items.remove(name))
            } else {
                items.extend(changed)
            }
        }
    }
    Ok(version)
}

pub(crate) fn exists(beside: &Path) -> Result<bool, AtomicFileError> {
    Ok(!paths(beside)?.is_empty())
}

pub(crate) fn remove(beside: &Path) -> Result<(), AtomicFileError> {
    let remove =
        |path: PathBuf| fs::remove_file(&path).map_err(|error| failed("remove", &path, error));
    paths(beside)?.into_iter().try_for_each(remove)
}

pub(crate) fn failed(step: &'static str, path: &Path, source: io::Error) -> AtomicFileError {
    let path = path.into();
    AtomicFileError::Io { step, path, source }
}

/// The files that are there, in order.
fn paths(beside: &Path) -> Result<Vec<PathBuf>, AtomicFileError> {
    let folder = beside.parent().unwrap_or(Path::new("."));
    let name = beside.file_name().unwrap_or_default().to_string_lossy();
    let prefix = format!("{name}.journal-");
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| failed("list", folder, error))?,
    };
    let numbered = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let number: u64 = name.strip_prefix(&prefix)?.parse().ok()?;
        Some((number, entry.path()))
    };
    let numbered: BTreeMap<_, _> = entries.flatten().filter_map(numbered).collect();
    Ok(numbered.into_values().collect())
}
