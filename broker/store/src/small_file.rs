//! Reads and atomically replaces the small metadata files in the store's root folder. The text files among them end
//! with a checksum line: `sum`, a tab, and the CRC-32 of the preceding lines.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use minimq_common::atomic_file::lacks_space;

use crate::error::StoreError;
use crate::io::{Disk, DiskFile};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChecksumStatus {
    Valid,
    Mismatch,
    /// The file has no checksum line, because it was written by hand or by an earlier release.
    Missing,
}

pub(crate) fn with_checksum(lines: &str) -> String {
    format!("{lines}sum\t{:08x}\n", crc32fast::hash(lines.as_bytes()))
}

/// Returns the lines before the checksum line, and the result of verifying it.
pub(crate) fn split_checksum(text: &str) -> (&str, ChecksumStatus) {
    let last_line_at = text.trim_end().rfind('\n').map_or(0, |at| at + 1);
    let (lines, last_line) = text.split_at(last_line_at);
    // A line of the file `queues` begins with a topic name, which may be `sum`. Such a line has more than two fields,
    // so it is not mistaken for the checksum.
    let after_sum = last_line.trim_end().strip_prefix("sum\t");
    let Some(checksum_hex) = after_sum.filter(|fields| !fields.contains('\t')) else {
        return (text, ChecksumStatus::Missing);
    };
    match u32::from_str_radix(checksum_hex, 16) == Ok(crc32fast::hash(lines.as_bytes())) {
        true => (lines, ChecksumStatus::Valid),
        false => (lines, ChecksumStatus::Mismatch),
    }
}

pub(crate) fn read_text(disk: &dyn Disk, path: &Path) -> Result<Option<String>, StoreError> {
    if !disk.exists(path) {
        return Ok(None);
    }
    let bytes = disk.open(path).and_then(|file| read_all(&file));
    let bytes = bytes.map_err(|error| StoreError::io(path, "read", error))?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

pub(crate) fn read_all(file: &Arc<dyn DiskFile>) -> std::io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(file.len()?).unwrap_or(0)];
    let len = file.read_at(&mut bytes, 0)?;
    bytes.truncate(len);
    Ok(bytes)
}

/// Replaces a small file. After a crash, either the old or the new content is there. A full disk is no error if the
/// file has this content already.
pub fn replace_file(disk: &dyn Disk, path: &Path, content: &[u8]) -> Result<(), StoreError> {
    let temporary = temporary_path(path);
    let folder = path.parent().unwrap_or(Path::new("."));
    let replace = || {
        let file = disk.create(&temporary)?;
        // Write before truncating, so that the write uses the blocks that `reserve_room` has allocated.
        file.write_all_at(content, 0)?;
        file.set_len(content.len() as u64)?;
        file.sync_data()?;
        disk.rename(&temporary, path)
    };
    let is_unchanged = || {
        disk.open(path)
            .and_then(|file| read_all(&file))
            .is_ok_and(|bytes| bytes == content)
    };
    match replace() {
        Ok(()) => disk.sync_folder(folder),
        Err(error) if lacks_space(&error) && is_unchanged() => disk.sync_folder(folder),
        Err(error) => Err(error),
    }
    .map_err(|error| StoreError::io(path, "replace", error))
}

/// Preallocates `len` bytes for the next [`replace_file`], so that it succeeds on a full disk. Best effort.
pub(crate) fn reserve_room(disk: &dyn Disk, path: &Path, len: usize) {
    let temporary = disk.create(&temporary_path(path));
    let _ = temporary.and_then(|file| file.allocate(0, len as u64));
}

fn temporary_path(path: &Path) -> PathBuf {
    path.with_extension("tmp")
}
