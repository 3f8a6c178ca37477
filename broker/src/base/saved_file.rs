//! Reads and writes the files in the store's `config/` folder. A file is replaced atomically, with a backup, and only
//! when its content has changed.

use std::path::{Path, PathBuf};

use minimq_common::atomic_file;
use minimq_common::atomic_file::AtomicFileError;
use minimq_protocol::json::{BodyError, FromValue, Limits, decode_with};

use super::{Mutex, rank};

#[derive(Debug)]
pub(crate) struct SavedFile {
    path: PathBuf,
    last_written: Mutex<Vec<u8>, { rank::FILE }>,
}

/// Decodes a saved table from JSON.
///
/// The parser limits the number of JSON values (`nodes`) to guard against oversized requests, and a full table can
/// exceed that limit. Each value takes at least two bytes, so a limit of half the input length admits any table.
pub(crate) fn decode_table<T: FromValue>(json: &[u8]) -> Result<T, BodyError> {
    let limits = Limits {
        nodes: Limits::LARGE.nodes.max(json.len() / 2),
        ..Limits::LARGE
    };
    decode_with(json, limits)
}

/// Reads a file, or its backup if the file is damaged or missing. `None` if neither exists.
pub(crate) fn read_saved<V, E: std::fmt::Display>(
    path: &Path,
    parse: impl FnMut(&[u8]) -> Result<V, E>,
) -> Result<Option<V>, AtomicFileError> {
    let read = atomic_file::read_with_fallback(path, parse)?;
    Ok(read.map(|read| {
        if read.origin != atomic_file::Origin::Main {
            tracing::warn!(path = %path.display(), "the file was damaged or missing, its backup is used");
        }
        read.value
    }))
}

impl SavedFile {
    pub(crate) fn new(root: &Path, name: &str) -> Self {
        Self {
            path: root.join("config").join(name),
            last_written: Mutex::default(),
        }
    }

    pub(crate) fn read<V, E: std::fmt::Display>(
        &self,
        parse: impl FnMut(&[u8]) -> Result<V, E>,
    ) -> Result<Option<V>, AtomicFileError> {
        read_saved(&self.path, parse)
    }

    /// Writes the result of `content`, unless the file already has it. `content` is called under the file's lock, so
    /// that an older state never replaces a newer one. A failure is logged.
    pub(crate) fn write_or_log(&self, content: impl FnOnce() -> Vec<u8>) {
        let mut written = self.last_written.lock();
        let bytes = content();
        if *written != bytes {
            match atomic_file::write_with_backup(&self.path, &bytes) {
                Ok(()) => *written = bytes,
                Err(error) => tracing::error!(%error, "cannot save"),
            }
        }
    }
}
